//! The checker: opens a data directory with the engine, reads everything, and checks it against the
//! recorded history of submissions and acknowledgements.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;
use std::path::Path;
use std::time::{Duration, Instant};

use corelog::error::{OpenError, PollError};
use corelog::internal::LockError;
use corelog::{Ack, Client, Engine, EngineBuilder, Limits, PartitionId, Poll};
use serde::{Deserialize, Serialize};

use crate::changes::read_snapshot;
use crate::damage_events;
use crate::history::{History, Violation};
use crate::ledger::Event;
use crate::setup::{JournalStats, Setup};
use crate::stored_names;

/// The producer id of the batches that the checker itself appends.
const CHECKER_PRODUCER_ID: u32 = u32::MAX;
/// The maximum number of bytes requested per poll.
const MAX_POLL_BYTES: usize = 1 << 20;
/// How long to wait for the directory's lock. A killed process holds it until the kernel has
/// completed the process's last I/O.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// How the checker opens the engine, and what it checks in addition to reading everything.
#[derive(Debug, Clone, Copy)]
pub struct CheckOptions {
    /// How the engine is opened. The startup report omits lazily opened partitions, so damage in
    /// them is detected only if [`damage_events::install_subscriber`] was called.
    pub setup: Setup,
    /// Whether to append a durable batch to each partition and read it back.
    pub append_and_read_back: bool,
    /// If set, the engine is closed and reopened with this setup (but never lazily), and must serve
    /// the same data.
    pub reopen_setup: Option<Setup>,
}

/// The statistics of a successful check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStats {
    /// The number of batches read after the first startup.
    pub batches_read: u64,
    /// The number of partitions in which recovery found batches above the durable mark.
    pub partitions_with_recovered_tail: u64,
    /// The number of bytes of torn writes that recovery truncated.
    pub truncated_bytes: u64,
    /// The number of files moved to quarantine.
    pub quarantined_files: u64,
    /// The number of batches replayed from a journal.
    pub replayed_batches: u64,
}

impl AddAssign for CheckStats {
    fn add_assign(&mut self, other: CheckStats) {
        self.batches_read += other.batches_read;
        self.partitions_with_recovered_tail += other.partitions_with_recovered_tail;
        self.truncated_bytes += other.truncated_bytes;
        self.quarantined_files += other.quarantined_files;
        self.replayed_batches += other.replayed_batches;
    }
}

/// Returns limits small enough for many engines to run on one machine.
pub fn small_limits() -> Limits {
    Limits {
        registered_bytes: 1 << 20,
        write_bytes: 16 << 20,
        read_bytes: 136 << 20,
        cache_bytes: 4 << 20,
        lease_bytes: 4 << 20,
        leases: 256,
        // A single file thread tests that one hung operation does not block the others.
        file_threads: 1,
        ..Limits::default()
    }
}

/// Returns a builder for the small engine that the harnesses use.
pub fn small_engine_builder(dir: &Path, shards: usize) -> EngineBuilder {
    let limits = small_limits();
    let builder = Engine::builder(dir).runtime(crate::runtime::chosen());
    builder.shards(shards).pin(false).huge_pages(false).limits(limits)
}

/// Opens the engine, retrying while a dying process still holds the lock.
///
/// # Errors
/// The errors of `EngineBuilder::open`.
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

/// Opens the engine in `dir` after the last crash recorded in `history`, checks the guarantees of
/// docs/durability.md, and closes the engine. Afterwards `history` reflects the recovered data, so
/// another run or another check can follow.
///
/// A partition may be missing because its topic's creation was interrupted, but only if no append
/// to it was acknowledged.
///
/// # Errors
/// The first violation. The directory stays as the engine left it.
pub fn check_directory(
    history: &mut History,
    dir: &Path,
    options: CheckOptions,
) -> Result<CheckStats, Violation> {
    check_directory_with_progress(history, dir, options, &mut |_| ())
}

/// Like [`check_directory`], but passes the history to `on_progress` after reading everything,
/// before submitting the checker's own appends, and after they are acknowledged. The engine is
/// running at each call, so the caller can inject another crash there.
///
/// # Errors
/// The first violation.
pub fn check_directory_with_progress(
    history: &mut History,
    dir: &Path,
    options: CheckOptions,
    on_progress: &mut dyn FnMut(&History),
) -> Result<CheckStats, Violation> {
    check_stored_names(history, dir)?;
    let engine = open_engine(history, dir, options.setup)?;
    let mut stats = check_startup_reports(history, &engine)?;
    let client = engine.client();
    let served = served_partitions(history, &client)?;
    for id in &served {
        stats.batches_read += check_partition(history, &client, *id)?;
    }
    check_admin_workload_stream(history, &client)?;
    check_no_damage_reported(history)?;
    on_progress(history);
    if options.append_and_read_back {
        check_appends(history, &client, &served, on_progress)?;
        on_progress(history);
    }
    close_engine(history, engine)?;
    if let Some(setup) = options.reopen_setup {
        let engine = open_engine(history, dir, setup.with_eager_opening())?;
        if let Some((id, opened)) = engine.opened().not_clean.first() {
            let found = format!("{opened:?}");
            let violation = history.violation("a clean startup after a clean shutdown", found);
            return Err(Violation { partition: Some(*id), ..violation });
        }
        // The first pass recorded every batch's offset and timestamp in the history, so this second
        // pass fails if reopening changed any of them.
        for id in &served {
            check_partition(history, &engine.client(), *id)?;
        }
        check_admin_workload_stream(history, &engine.client())?;
        close_engine(history, engine)?;
    }
    check_no_damage_reported(history)?;
    check_stored_names(history, dir)?;
    Ok(stats)
}

fn check_stored_names(history: &History, dir: &Path) -> Result<(), Violation> {
    let checked = stored_names::check(dir, &BTreeSet::new());
    checked.map_err(|found| history.violation("only the files of docs/format.md", found))
}

fn check_no_damage_reported(history: &History) -> Result<(), Violation> {
    let violation = |event| Err(history.violation("no corruption after a crash", event));
    damage_events::take_first_report().map_or(Ok(()), violation)
}

fn open_engine(history: &History, dir: &Path, setup: Setup) -> Result<Engine, Violation> {
    let opened = open_after_crash(&setup.apply(small_engine_builder(dir, setup.shards)));
    opened.map_err(|error| history.violation("an engine that opens after a crash", error))
}

/// Checks the startup's reports: a crash must not corrupt a partition, make it read-only or prevent
/// it from opening.
fn check_startup_reports(history: &History, engine: &Engine) -> Result<CheckStats, Violation> {
    let replayed = JournalStats::at_startup(engine).replayed_batches;
    let mut stats = CheckStats { replayed_batches: replayed, ..CheckStats::default() };
    for (id, opened) in &engine.opened().not_clean {
        let in_partition = |violation| Violation { partition: Some(*id), ..violation };
        let report = opened.as_ref().map_err(|error| {
            in_partition(history.violation("a partition that opens after a crash", error))
        })?;
        if !report.damage.is_empty() || report.altered.is_some() || report.read_only {
            return Err(in_partition(
                history.violation("no corruption after a crash", format!("{report:?}")),
            ));
        }
        stats.partitions_with_recovered_tail += u64::from(report.recovered_batches > 0);
        stats.truncated_bytes += report.cut_bytes;
        stats.quarantined_files += report.quarantined.len() as u64;
    }
    Ok(stats)
}

/// Returns the history's partitions that exist in the engine. A partition whose creation was
/// interrupted may be missing, provided that no append to it was acknowledged.
fn served_partitions(history: &History, client: &Client) -> Result<Vec<PartitionId>, Violation> {
    let mut served = Vec::new();
    for id in history.partitions() {
        match client.watermarks(id).wait() {
            Ok(_) => served.push(id),
            Err(PollError::UnknownPartition(_)) if history.known_end_offset(id) == 0 => {}
            Err(error) => {
                let violation = history.violation("a partition that is served", error);
                return Err(Violation { partition: Some(id), ..violation });
            }
        }
    }
    Ok(served)
}

/// Takes a snapshot of the stream that the simulated operator changes, and checks it against the
/// history.
fn check_admin_workload_stream(history: &mut History, client: &Client) -> Result<(), Violation> {
    let expected = "a state consistent with the changes made";
    let found = read_snapshot(client, history.generator())
        .map_err(|what| history.violation(expected, what))?;
    history.check_snapshot(&found)
}

/// Reads a whole partition and checks it against the history. Returns the number of batches.
///
/// # Errors
/// The first violation.
pub fn check_partition(
    history: &mut History,
    client: &Client,
    id: PartitionId,
) -> Result<u64, Violation> {
    let template = history.violation("everything readable after startup", "");
    let read_violation = |offset, error: &dyn fmt::Display| Violation {
        partition: Some(id),
        offset,
        found: error.to_string(),
        ..template.clone()
    };
    let marks = client.watermarks(id).wait().map_err(|error| read_violation(None, &error))?;
    if marks.durable() != marks.appended() {
        return Err(read_violation(None, &format!("not fully durable: {marks:?}")));
    }
    let mut verifier = history.start_log_verification(id, marks.start())?;
    loop {
        let next = verifier.next_offset();
        let polled = client.poll(id, Poll::offset(next).max_bytes(MAX_POLL_BYTES)).wait();
        let records = polled.map_err(|error| read_violation(Some(next), &error))?;
        if records.is_empty() {
            return verifier.finish(marks.appended());
        }
        for batch in records.batches() {
            let batch = batch.map_err(|error| read_violation(Some(next), &error))?;
            verifier.check_batch(batch.bytes())?;
        }
    }
}

/// Appends one batch to every partition concurrently. Each must get the next offset and be
/// readable.
fn check_appends(
    history: &mut History,
    client: &Client,
    partitions: &[PartitionId],
    on_progress: &mut dyn FnMut(&History),
) -> Result<(), Violation> {
    let key = history.next_unused_batch_key(CHECKER_PRODUCER_ID);
    let level = Ack::Durable;
    for &partition in partitions {
        history.record_event(&Event::AppendSubmitted { partition, key, level })?;
    }
    on_progress(history);
    let mut calls = Vec::new();
    for &partition in partitions {
        let batch = history.generator().batch(partition, key);
        calls.push((partition, client.append(partition, batch, level)));
    }
    for (partition, call) in calls {
        let end = history.known_end_offset(partition);
        let violation = |expected: &str, found: &dyn fmt::Display| Violation {
            partition: Some(partition),
            offset: Some(end),
            ..history.violation(expected, found)
        };
        let expected_success = "a successful, readable append after startup";
        let appended = call.wait().map_err(|error| violation(expected_success, &error))?;
        if appended.base_offset != end {
            let found = format!("the response {appended:?}");
            return Err(violation("the next offset for the first new batch", &found));
        }
        let records = client.poll(partition, Poll::offset(end)).wait();
        let records = records.map_err(|error| violation(expected_success, &error))?;
        let first = records.batches().next().and_then(Result::ok);
        let first =
            first.map(|batch| history.generator().identify_and_verify(partition, batch.bytes()));
        match first {
            Some(Ok(stored)) if stored.key == key && stored.header.base_offset == end => {}
            other => return Err(violation(expected_success, &format!("{other:?}"))),
        }
        history.record_event(&Event::AppendAcked { partition, key, level, appended })?;
    }
    Ok(())
}

fn close_engine(history: &History, engine: Engine) -> Result<(), Violation> {
    engine.close_blocking().map_err(|error| history.violation("a clean shutdown", error))
}
