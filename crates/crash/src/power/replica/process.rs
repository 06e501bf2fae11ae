//! The process that runs a replica's script, and the one that checks what a power cut has left.

use std::error::Error;
use std::path::Path;
use std::{fs, io};

use corelog::error::OpenError;
use corelog::{Ack, Client, Engine, Poll, TopicConfig};

use super::script::{LogState, PARTITION, SEGMENT_BYTES, Script, Step, batch};
use crate::checker::small_engine;
use crate::topics::create_topic;

/// The checker prints one of these if it finds a backup.
pub(super) const COMPLETE_BACKUP_LINE: &str = "complete backup";
pub(super) const INCOMPLETE_BACKUP_LINE: &str = "incomplete backup";

type BoxResult<T = ()> = Result<T, Box<dyn Error>>;

fn open(dir: &Path) -> Result<Engine, OpenError> {
    small_engine(dir, 1).replica(true).open()
}

/// Runs the script of `seed` below `dir`. After each step it prints a line, and waits for a line on
/// standard input.
///
/// # Errors
/// A step fails.
pub fn write(seed: u64, dir: &Path) -> Result<(), String> {
    run(&Script::generate(seed), dir).map_err(|error| error.to_string())
}

fn run(script: &Script, dir: &Path) -> BoxResult {
    let engine = open(&dir.join("data"))?;
    let client = engine.client();
    for (number, (step, after)) in script.steps.iter().enumerate() {
        let log = client.log(PARTITION);
        match *step {
            Step::Create => {
                let config = TopicConfig {
                    partitions: 1,
                    segment_bytes: SEGMENT_BYTES,
                    enforce_fsync: script.enforce_fsync,
                    ..TopicConfig::default()
                };
                create_topic(&client, 0, 0, config)?;
            }
            Step::Append(ack) => {
                log.append_stamped(batch(number as u128, after.end() - 1), ack).wait()?;
            }
            Step::Truncate(end) => _ = log.truncate_to(end).wait()?,
            Step::Reset(offset) => _ = log.reset_to(offset).wait()?,
            Step::Trim(offset) => {
                log.set_visible(offset).wait()?;
                client.trim_to(PARTITION, offset).wait()?;
            }
            Step::Backup => _ = client.backup(dir.join("backup")).wait()?,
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
pub fn verify(seed: u64, dir: &Path, done: usize, begun: usize) -> Result<(), String> {
    let script = Script::generate(seed);
    let checked = check_log(&script, &dir.join("data"), done, begun)
        .and_then(|()| check_backup(&script, &dir.join("backup"), done, begun));
    checked.map_err(|error| {
        let steps: Vec<Step> = script.steps[..begun].iter().map(|(step, _)| *step).collect();
        format!("guarantee violated: {error}\n  {done} of these were acknowledged: {steps:?}")
    })
}

fn check_log(script: &Script, dir: &Path, done: usize, begun: usize) -> BoxResult {
    let engine = open(dir)?;
    for (_, opened) in &engine.opened().not_clean {
        if !opened.as_ref().is_ok_and(|report| {
            report.damage.is_empty() && report.altered.is_none() && !report.read_only
        }) {
            return Err(format!("recovery reports {opened:?}").into());
        }
    }
    let client = engine.client();
    let found = read_log(&client)?;
    let (mut before, (step, after)) = (script.steps[done - 1].1.clone(), &script.steps[begun - 1]);
    match *step {
        Step::Truncate(end) if begun > done => before.durable = before.durable.min(end),
        Step::Reset(_) if begun > done => before.durable = before.start,
        _ => {}
    }
    let fits = |log: &LogState| {
        found.start == log.start && log.ids.starts_with(&found.ids) && found.end() >= log.durable
    };
    if !fits(&before) && !fits(after) {
        return Err(format!("found {found:?}, expected a prefix of {before:?} or {after:?}").into());
    }
    // The recovered log must accept an append and a truncation. `check_backup` runs afterwards, so
    // it also verifies that they leave the backup unchanged.
    let (log, end) = (client.log(PARTITION), found.end());
    log.append_stamped(batch(u128::MAX, end), Ack::Durable).wait()?;
    log.truncate_to(found.start + 1).wait()?;
    Ok(engine.close_blocking()?)
}

fn check_backup(script: &Script, dir: &Path, done: usize, begun: usize) -> BoxResult {
    let number = script.steps[..begun].iter().position(|(step, _)| *step == Step::Backup);
    let Some(number) = number else { return Ok(()) };
    let was_running = number == done;
    if fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none()) {
        return if was_running { Ok(()) } else { Err("the completed backup is lost".into()) };
    }
    let engine = match open(dir) {
        Err(OpenError::IncompleteBackup { .. }) if was_running => {
            println!("{INCOMPLETE_BACKUP_LINE}");
            return Ok(());
        }
        opened => opened?,
    };
    let (opened, expected) = (engine.opened(), &script.steps[number].1);
    if !opened.not_clean.is_empty() || !opened.unlisted.is_empty() {
        return Err(format!("the backup does not open clean: {opened:?}").into());
    }
    let found = read_log(&engine.client())?;
    if (found.start, &found.ids) != (expected.start, &expected.ids) {
        return Err(format!("the backup holds {found:?}, expected {expected:?}").into());
    }
    println!("{COMPLETE_BACKUP_LINE}");
    Ok(engine.close_blocking()?)
}

/// Reads the whole log of an engine that has just opened, and checks each batch byte for byte.
fn read_log(client: &Client) -> BoxResult<LogState> {
    let log = client.log(PARTITION);
    let bounds = log.bounds().wait()?;
    if !client.poll_blocking(PARTITION, Poll::first())?.is_empty() {
        return Err("a poll sees messages that were not made visible".into());
    }
    let mut found = LogState { start: bounds.start, ids: Vec::new(), durable: bounds.end };
    while found.end() < bounds.end {
        let records = log.read_batches(Poll::offset(found.end())).wait()?;
        if records.is_empty() {
            return Err(format!("nothing can be read at {} of {bounds:?}", found.end()).into());
        }
        for stored in records.batches() {
            let stored = stored?;
            let id = stored.verify()?.frames().next().map_or(0, |frame| frame.id());
            if stored.bytes() != batch(id, found.end()) {
                return Err(format!("the batch at {} is not as appended", found.end()).into());
            }
            found.ids.push(id);
        }
    }
    Ok(found)
}
