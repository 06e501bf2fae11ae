//! Opens a data directory with the engine, reads everything, and holds it against a history.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use corelog::error::{LockError, OpenError, PollError};
use corelog::{Ack, Client, Engine, EngineBuilder, Limits, PartitionId, Poll};

use crate::changes::read_snapshot;
use crate::damage;
use crate::history::{History, Violation};
use crate::ledger::Event;
use crate::setup::{JournalStats, Setup};

/// The producer of the judge's own batches.
const CHECKER_PRODUCER_ID: u32 = u32::MAX;
/// Bytes a poll asks for.
const POLL_BYTES: usize = 1 << 20;
/// A process that was killed holds the directory's lock until the kernel has ended its last I/O.
/// So long that is waited for, and so often looked.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// What is done beside reading everything.
#[derive(Debug, Clone, Copy)]
pub struct CheckOptions {
    /// How the engine is opened. If lazily, only [`damage::listen`] shows what recovery found.
    pub setup: Setup,
    /// Append a batch to each partition, durably, and read it back.
    pub check_appends: bool,
    /// Close, open again in this way but never lazily, and find the same.
    pub reopen: Option<Setup>,
}

/// What was found, where all is in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckStats {
    /// Batches that were read at the first opening.
    pub batches: u64,
    /// Partitions in which recovery found something above the durable mark.
    pub recovered: u64,
    /// Bytes of interrupted writes that recovery cut.
    pub truncated_bytes: u64,
    /// Files that went to quarantine.
    pub quarantined: u64,
    /// Batches that were taken from a journal.
    pub replayed: u64,
}

/// Limits of which many fit on a machine.
pub fn small_limits() -> Limits {
    Limits {
        registered_bytes: 1 << 20,
        write_bytes: 16 << 20,
        read_bytes: 136 << 20,
        cache_bytes: 4 << 20,
        lease_bytes: 4 << 20,
        leases: 256,
        file_threads: 1,
        ..Limits::default()
    }
}

/// A small engine: what all rigs run.
pub fn small_engine(dir: &Path, shards: usize) -> EngineBuilder {
    let limits = small_limits();
    let builder = Engine::builder(dir).runtime(crate::runtime::chosen());
    builder.shards(shards).pin(false).huge_pages(false).limits(limits)
}

/// Opens `builder`; waits for the locks of a process that is dying.
///
/// # Errors
/// As `EngineBuilder::open`.
pub fn open_after_crash(builder: &EngineBuilder) -> Result<Engine, OpenError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match builder.clone().open() {
            Err(OpenError::Lock(LockError::Held { .. })) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_RETRY_INTERVAL);
            }
            opened => return opened,
        }
    }
}

/// Opens the engine in `dir` after the crash that `history` was told last, and demands what
/// docs/durability.md promises. Afterwards the history knows what is there: go on with another
/// life, or judge again. The engine is closed.
///
/// A partition that the engine does not know yet (its topic's creation was cut off) must not have
/// been promised anything.
///
/// # Errors
/// The first broken promise. The directory is as the engine left it.
pub fn check_directory(
    history: &mut History,
    dir: &Path,
    options: CheckOptions,
) -> Result<CheckStats, Violation> {
    check_directory_with_progress(history, dir, options, &mut |_| ())
}

/// [`judge`], which shows the history to `known` when everything was read, before anything new is
/// offered, and when that was answered: each time while the engine runs, and may be cut off.
///
/// # Errors
/// As there.
pub fn check_directory_with_progress(
    history: &mut History,
    dir: &Path,
    options: CheckOptions,
    on_progress: &mut dyn FnMut(&History),
) -> Result<CheckStats, Violation> {
    let engine = open(history, dir, options.setup)?;
    let mut stats = check_startup_reports(history, &engine)?;
    let client = engine.client();
    let served = served_partitions(history, &client)?;
    for id in &served {
        stats.batches += check_partition(history, &client, *id)?;
    }
    check_operator_stream(history, &client)?;
    check_no_damage_reported(history)?;
    on_progress(history);
    if options.check_appends {
        check_appends(history, &client, &served, on_progress)?;
        on_progress(history);
    }
    close(history, engine)?;
    if let Some(setup) = options.reopen {
        let engine = open(history, dir, setup.eager())?;
        if let Some((id, opened)) = engine.opened().not_clean.first() {
            let found = format!("{opened:?}");
            let violation = history.violation("a clean startup after a clean shutdown", found);
            return Err(Violation { partition: Some(*id), ..violation });
        }
        // The history knows each batch, its place and time by now, and allows nothing else.
        for id in &served {
            check_partition(history, &engine.client(), *id)?;
        }
        check_operator_stream(history, &engine.client())?;
        close(history, engine)?;
    }
    check_no_damage_reported(history)?;
    Ok(stats)
}

fn check_no_damage_reported(history: &History) -> Result<(), Violation> {
    let violation = |event| Err(history.violation("no corruption after a crash", event));
    damage::take_reported().map_or(Ok(()), violation)
}

fn open(history: &History, dir: &Path, setup: Setup) -> Result<Engine, Violation> {
    let opened = open_after_crash(&setup.apply(small_engine(dir, setup.shards)));
    opened.map_err(|error| history.violation("an engine that opens after a crash", error))
}

/// What the opening reports: no crash damages anything, or leaves a partition closed.
fn check_startup_reports(history: &History, engine: &Engine) -> Result<CheckStats, Violation> {
    let replayed = JournalStats::at_startup(engine).replayed;
    let mut stats = CheckStats { replayed, ..CheckStats::default() };
    for (id, opened) in &engine.opened().not_clean {
        let of = |violation| Violation { partition: Some(*id), ..violation };
        let report = opened.as_ref().map_err(|error| {
            of(history.violation("a partition that opens after a crash", error))
        })?;
        if !report.damage.is_empty() || report.altered.is_some() || report.read_only {
            return Err(
                of(history.violation("no corruption after a crash", format!("{report:?}"))),
            );
        }
        stats.recovered += u64::from(report.recovered_batches > 0);
        stats.truncated_bytes += report.cut_bytes;
        stats.quarantined += report.quarantined.len() as u64;
    }
    Ok(stats)
}

/// The history's partitions that the engine has. A creation that was cut off leaves none, but then
/// nothing was answered either.
fn served_partitions(history: &History, client: &Client) -> Result<Vec<PartitionId>, Violation> {
    let mut served = Vec::new();
    for id in history.partitions() {
        match client.watermarks_blocking(id) {
            Ok(_) => served.push(id),
            Err(PollError::UnknownPartition(_)) if history.known_end(id) == 0 => {}
            Err(error) => {
                let violation = history.violation("a partition that is served", error);
                return Err(Violation { partition: Some(id), ..violation });
            }
        }
    }
    Ok(served)
}

/// Looks at the stream whose topics come and go.
fn check_operator_stream(history: &mut History, client: &Client) -> Result<(), Violation> {
    let shown = "a state consistent with the changes made";
    let found =
        read_snapshot(client, history.content()).map_err(|what| history.violation(shown, what))?;
    history.check_snapshot(&found)
}

/// Reads a whole partition. Answers the number of batches.
fn check_partition(
    history: &mut History,
    client: &Client,
    id: PartitionId,
) -> Result<u64, Violation> {
    let template = history.violation("everything readable after startup", "");
    let unserved = |offset, error: &dyn fmt::Display| Violation {
        partition: Some(id),
        offset,
        found: error.to_string(),
        ..template.clone()
    };
    let marks = client.watermarks_blocking(id).map_err(|error| unserved(None, &error))?;
    if marks.durable() != marks.appended() {
        return Err(unserved(None, &format!("not fully durable: {marks:?}")));
    }
    let mut verifier = history.verify_log(id, marks.start())?;
    loop {
        let next = verifier.next_offset();
        let polled = client.poll_blocking(id, Poll::offset(next).max_bytes(POLL_BYTES));
        let records = polled.map_err(|error| unserved(Some(next), &error))?;
        if records.is_empty() {
            return verifier.finish(marks.appended());
        }
        for batch in records.batches() {
            let batch = batch.map_err(|error| unserved(Some(next), &error))?;
            verifier.check_batch(batch.bytes())?;
        }
    }
}

/// Appends to all partitions side by side: each answer is the next offset, and the batch is there.
fn check_appends(
    history: &mut History,
    client: &Client,
    partitions: &[PartitionId],
    on_progress: &mut dyn FnMut(&History),
) -> Result<(), Violation> {
    let (key, level) = (history.next_key(CHECKER_PRODUCER_ID), Ack::Durable);
    for &partition in partitions {
        history.record_event(&Event::Offered { partition, key, level })?;
    }
    on_progress(history);
    let mut calls = Vec::new();
    for &partition in partitions {
        let batch = history.content().batch(partition, key);
        calls.push((partition, client.append(partition, batch, level)));
    }
    for (partition, call) in calls {
        let end = history.known_end(partition);
        let violation = |expected: &str, found: &dyn fmt::Display| Violation {
            partition: Some(partition),
            offset: Some(end),
            ..history.violation(expected, found)
        };
        let works = "a successful, readable append after startup";
        let appended = call.wait().map_err(|error| violation(works, &error))?;
        if appended.base_offset != end {
            let found = format!("the response {appended:?}");
            return Err(violation("the next offset for the first new batch", &found));
        }
        let records = client.poll_blocking(partition, Poll::offset(end));
        let records = records.map_err(|error| violation(works, &error))?;
        let first = records.batches().next().and_then(Result::ok);
        let first = first.map(|batch| history.content().identify(partition, batch.bytes()));
        match first {
            Some(Ok(stored)) if stored.key == key && stored.header.base_offset == end => {}
            other => return Err(violation(works, &format!("{other:?}"))),
        }
        history.record_event(&Event::Acked { partition, key, level, appended })?;
    }
    Ok(())
}

fn close(history: &History, engine: Engine) -> Result<(), Violation> {
    engine.close_blocking().map_err(|error| history.violation("a clean shutdown", error))
}
