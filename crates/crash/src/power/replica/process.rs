//! The process that runs a replica's script, and the one that checks what a power cut has left.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::{fs, io};

use corelog::error::OpenError;
use corelog::{Ack, Engine, Poll, Topic, TopicConfig};

use super::ordinary_log;
use super::script::{LogState, PARTITION, ReplicaStep, SEGMENT_BYTES, Script, batch};
use crate::checker::small_engine_builder;
use crate::stored_names;
use crate::topics::create_topic;

/// If the checker finds a backup, it prints this line or `INCOMPLETE_BACKUP_LINE`.
pub(super) const COMPLETE_BACKUP_LINE: &str = "complete backup";
pub(super) const INCOMPLETE_BACKUP_LINE: &str = "incomplete backup";

type BoxResult<T = ()> = Result<T, Box<dyn Error>>;

fn open(script: &Script, dir: &Path) -> Result<Engine, OpenError> {
    let builder = small_engine_builder(dir, 1);
    match script.is_replica {
        true => builder.replica(true).open(),
        false => builder.journal(true).journal_bytes(256 << 10).journal_above(0).open(),
    }
}

fn handle(engine: &Engine) -> BoxResult<Topic> {
    Ok(engine.topics().wait()?.pop().ok_or("the topic is lost")?)
}

/// Runs the script of `seed` below `dir`. After each step it prints a line, and waits for a line on
/// standard input.
///
/// # Errors
/// A step fails.
pub fn run_recorded_replica(seed: u64, dir: &Path) -> Result<(), String> {
    run_script(&Script::generate(seed), dir).map_err(|error| error.to_string())
}

fn run_script(script: &Script, dir: &Path) -> BoxResult {
    let engine = open(script, &dir.join("data"))?;
    let client = engine.client();
    for (number, (step, after)) in script.steps.iter().enumerate() {
        let log = client.log(PARTITION);
        match *step {
            ReplicaStep::Create => {
                let config = TopicConfig {
                    partitions: 1,
                    segment_bytes: SEGMENT_BYTES,
                    enforce_fsync: script.enforce_fsync,
                    ..TopicConfig::default()
                };
                create_topic(&client, 0, 0, config)?;
            }
            ReplicaStep::Append(ack) if !script.is_replica => {
                ordinary_log::append(&handle(&engine)?, number as u128, ack)?
            }
            ReplicaStep::Truncate(end) if !script.is_replica => {
                handle(&engine)?.truncate(end).wait()?
            }
            ReplicaStep::Reset(start) if !script.is_replica => {
                handle(&engine)?.restart_at(start).wait()?
            }
            ReplicaStep::Trim(start) if !script.is_replica => {
                handle(&engine)?.trim(start).wait()?
            }
            ReplicaStep::Append(ack) => {
                log.append_stamped(batch(number as u128, after.end_offset() - 1), ack).wait()?;
            }
            ReplicaStep::Truncate(end) => _ = log.truncate_to(end).wait()?,
            ReplicaStep::Reset(offset) => _ = log.reset_to(offset).wait()?,
            ReplicaStep::Trim(offset) => {
                log.set_visible(offset).wait()?;
                client.trim_to(PARTITION, offset).wait()?;
            }
            ReplicaStep::Backup => {
                let options = corelog::backup::BackupOptions::default().link(true);
                client.backup_with(dir.join("backup"), options).wait()?;
            }
        }
        println!("{step:?}");
        io::stdin().read_line(&mut String::new())?;
    }
    Ok(engine.close_blocking()?)
}

/// Checks `dir` after a power cut, given how many of the script's steps had been acknowledged and
/// how many had started.
///
/// # Errors
/// The first violated guarantee.
pub(crate) fn verify_after_power_cut(
    seed: u64,
    dir: &Path,
    steps_acked: usize,
    steps_started: usize,
) -> Result<(), String> {
    let script = Script::generate(seed);
    for name in ["data", "backup"] {
        stored_names::check(&dir.join(name), &BTreeSet::new())?;
    }
    let checked = check_log(&script, &dir.join("data"), steps_acked, steps_started)
        .and_then(|()| check_backup(&script, &dir.join("backup"), steps_acked, steps_started));
    checked.map_err(|error| {
        let steps: Vec<ReplicaStep> =
            script.steps[..steps_started].iter().map(|(step, _)| *step).collect();
        format!(
            "guarantee violated: {error}\n  {steps_acked} of these were acknowledged: {steps:?}"
        )
    })
}

fn check_log(script: &Script, dir: &Path, steps_acked: usize, steps_started: usize) -> BoxResult {
    let engine = open(script, dir)?;
    for (_, opened) in &engine.opened().not_clean {
        if !opened.as_ref().is_ok_and(|report| {
            report.damage.is_empty() && report.altered.is_none() && !report.read_only
        }) {
            return Err(format!("recovery reports {opened:?}").into());
        }
    }
    let client = engine.client();
    let found = read_log(script, &engine)?;
    let mut before = script.steps[steps_acked - 1].1.clone();
    let (step, after) = &script.steps[steps_started - 1];
    match *step {
        // An ordinary log changes completely or not at all.
        _ if !script.is_replica => {}
        ReplicaStep::Truncate(end) if steps_started > steps_acked => {
            before.durable = before.durable.min(end)
        }
        ReplicaStep::Reset(_) if steps_started > steps_acked => before.durable = before.start,
        _ => {}
    }
    let fits = |log: &LogState| {
        found.start == log.start
            && log.ids.starts_with(&found.ids)
            && found.end_offset() >= log.durable
    };
    if !fits(&before) && !fits(after) {
        return Err(format!("found {found:?}, expected a prefix of {before:?} or {after:?}").into());
    }
    // The recovered log must accept an append and a truncation. `check_backup` runs afterwards, so
    // it also verifies that they leave the backup unchanged.
    let log = client.log(PARTITION);
    let end = found.end_offset();
    if script.is_replica {
        log.append_stamped(batch(u128::MAX, end), Ack::Durable).wait()?;
        log.truncate_to(found.start + 1).wait()?;
    } else {
        ordinary_log::append(&handle(&engine)?, u128::MAX, Ack::Durable)?;
        handle(&engine)?.truncate(found.start + 1).wait()?;
    }
    Ok(engine.close_blocking()?)
}

fn check_backup(
    script: &Script,
    dir: &Path,
    steps_acked: usize,
    steps_started: usize,
) -> BoxResult {
    let number =
        script.steps[..steps_started].iter().position(|(step, _)| *step == ReplicaStep::Backup);
    let Some(number) = number else { return Ok(()) };
    let was_running = number == steps_acked;
    if fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none()) {
        return if was_running { Ok(()) } else { Err("the completed backup is lost".into()) };
    }
    let engine = match open(script, dir) {
        Err(OpenError::IncompleteBackup { .. }) if was_running => {
            println!("{INCOMPLETE_BACKUP_LINE}");
            return Ok(());
        }
        opened => opened?,
    };
    let opened = engine.opened();
    let expected = &script.steps[number].1;
    if !opened.not_clean.is_empty() || !opened.unlisted.is_empty() {
        return Err(format!("the backup does not open clean: {opened:?}").into());
    }
    let found = read_log(script, &engine)?;
    if (found.start, &found.ids) != (expected.start, &expected.ids) {
        return Err(format!("the backup holds {found:?}, expected {expected:?}").into());
    }
    println!("{COMPLETE_BACKUP_LINE}");
    Ok(engine.close_blocking()?)
}

/// Reads the whole log of an engine that has just opened, and checks each batch byte for byte.
fn read_log(script: &Script, engine: &Engine) -> BoxResult<LogState> {
    if !script.is_replica {
        return Ok(ordinary_log::read(&handle(engine)?)?);
    }
    let client = engine.client();
    let log = client.log(PARTITION);
    let bounds = log.bounds().wait()?;
    if !client.poll(PARTITION, Poll::first()).wait()?.is_empty() {
        return Err("a poll sees messages that were not made visible".into());
    }
    let mut found = LogState { start: bounds.start, ids: Vec::new(), durable: bounds.end };
    while found.end_offset() < bounds.end {
        let records = log.read_batches(Poll::offset(found.end_offset())).wait()?;
        if records.is_empty() {
            return Err(
                format!("nothing can be read at {} of {bounds:?}", found.end_offset()).into()
            );
        }
        for stored in records.batches() {
            let stored = stored?;
            let id = stored.verify()?.frames().next().map_or(0, |frame| frame.id());
            if stored.bytes() != batch(id, found.end_offset()) {
                return Err(
                    format!("the batch at {} is not as appended", found.end_offset()).into()
                );
            }
            found.ids.push(id);
        }
    }
    Ok(found)
}
