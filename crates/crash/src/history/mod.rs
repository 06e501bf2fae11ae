//! The checker's model of one data directory across many runs, and the rules of docs/durability.md.
//! It does not use the engine: the caller reports what was submitted, acknowledged and read.
//!
//! | Guarantee in docs/durability.md | Checked by |
//! | --- | --- |
//! | a `written` batch survives a kill and a `durable` one a power cut, with all earlier batches | [`LogVerifier::finish`] checks the log's end |
//! | only a suffix is lost, never a batch from the middle | [`LogVerifier::check_batch`]: offsets are contiguous, and each acknowledged batch is at its offset; [`LogVerifier::finish`]: no producer's batch is missing before a later one |
//! | batches are unchanged, byte for byte | [`LogVerifier::check_batch`], using `BatchGenerator::identify_and_verify` |
//! | each producer's order is kept | [`LogVerifier::check_batch`] |
//! | timestamps strictly increase, also across restarts | [`LogVerifier::check_batch`], [`History::record_ledger`] |
//! | guaranteed offsets are not reassigned | [`History::record_ledger`] |
//! | a rejected or lost batch does not reappear | [`LogVerifier::check_batch`] |
//! | data served after recovery is durable | [`LogVerifier::finish`] requires it to survive the next crash |
//! | polls of `enforce_fsync` topics end at `durable` | [`Event::PollServed`] marks the data as durable |
//! | a catalog change is atomic, and durable once acknowledged; stored offsets and a log's start never move back | [`History::check_snapshot`] |
//!
//! After a crash, every partition must be verified before anything more is recorded. Alternatively,
//! each partition gets an [`Event::Recovered`]; the next run then continues, and a later
//! verification covers both runs.
//!
//! A history is cheap to clone. If one crash can leave several different disk images, each can
//! therefore be checked with its own clone.

mod log_model;
mod stream_model;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use corelog::{Ack, PartitionId};

use crate::batch_generator::{BatchGenerator, BatchKey};
use crate::changes::{self, StreamSnapshot};
use crate::ledger::{Event, Ledger};
use log_model::{LogModel, LogViolation};
use stream_model::{StreamModel, StreamViolation};

pub use log_model::LogVerifier;

/// The phrase that identifies a violation report about the loss of an acknowledged message.
pub(crate) const LOST_ACK_REPORT_PHRASE: &str = "which was acknowledged";

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The process died or shut down cleanly.
    Kill,
    /// The power failed.
    PowerCut,
}

/// Everything that is known about the partitions of a data directory.
#[derive(Debug, Clone)]
pub struct History {
    generator: BatchGenerator,
    replay_command: String,
    crash_count: u64,
    logs: BTreeMap<PartitionId, LogModel>,
    stream_model: StreamModel,
}

/// A violated guarantee, with the details needed to understand and reproduce it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The seed of the batch generator.
    pub seed: u64,
    /// The number of crashes before the violation.
    pub round: u64,
    /// The affected partition, if any.
    pub partition: Option<PartitionId>,
    /// The affected offset, if any.
    pub offset: Option<u64>,
    /// A description of the expected state.
    pub expected: String,
    /// A description of the actual state.
    pub found: String,
    /// The command that reproduces the run.
    pub replay_command: String,
}

impl History {
    /// Creates the history of an empty data directory. `replay_command` is the command that
    /// reproduces the run.
    pub fn new(generator: BatchGenerator, replay_command: impl Into<String>) -> History {
        let replay_command = replay_command.into();
        let logs = BTreeMap::new();
        let stream_model = StreamModel::default();
        History { generator, replay_command, crash_count: 0, logs, stream_model }
    }

    /// Sets the command that reproduces the run. Later violation reports include it.
    pub fn set_replay_command(&mut self, replay: impl Into<String>) {
        self.replay_command = replay.into();
    }

    /// Registers a partition that may be appended to from now on.
    pub fn add_partition(&mut self, id: PartitionId, enforce_fsync: bool) {
        self.logs.entry(id).or_insert_with(|| LogModel::new(id, self.generator, enforce_fsync));
    }

    /// Returns the ids of the registered partitions.
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.logs.keys().copied().collect()
    }

    /// Returns the batch generator.
    pub fn generator(&self) -> BatchGenerator {
        self.generator
    }

    /// Returns the number of crashes so far.
    pub fn crash_count(&self) -> u64 {
        self.crash_count
    }

    /// Returns the offset after the last batch of `id` that was acknowledged or read.
    pub fn known_end_offset(&self, id: PartitionId) -> u64 {
        self.logs.get(&id).map_or(0, LogModel::known_end_offset)
    }

    /// Records all events of a run's ledger.
    ///
    /// # Errors
    /// An acknowledgement contradicts the earlier events.
    pub fn record_ledger(&mut self, ledger: &Ledger) -> Result<(), Violation> {
        ledger.entries.iter().try_for_each(|entry| self.record_event(&entry.event))
    }

    /// Records one event.
    ///
    /// # Errors
    /// The errors of [`History::record_ledger`].
    pub fn record_event(&mut self, event: &Event) -> Result<(), Violation> {
        match *event {
            // The previous run may have been killed, losing anything that was not yet written.
            Event::EngineOpening => {
                self.stream_model.record_crash(Crash::Kill);
                Ok(())
            }
            Event::EngineOpened | Event::JournalStatsDelta(_) | Event::EngineClosing => Ok(()),
            Event::EngineClosed => {
                self.logs.values_mut().for_each(LogModel::record_clean_shutdown);
                self.stream_model.record_clean_shutdown();
                Ok(())
            }
            Event::SnapshotReadAfterStartup(ref found) => self.check_snapshot(found),
            Event::TrustedSnapshotImported(ref found) => {
                self.stream_model.import_snapshot_unchecked(found);
                Ok(())
            }
            Event::AdminChangeRequested(_) | Event::AdminChangeAcked { .. } => {
                self.update_stream_model(|model| model.record_event(event))
            }
            Event::AppendSubmitted { partition, .. }
            | Event::AppendAcked { partition, .. }
            | Event::AppendOutcomeUnknown { partition, .. }
                if partition.stream == changes::ADMIN_WORKLOAD_STREAM_ID =>
            {
                self.update_stream_model(|model| model.record_event(event))
            }
            Event::Violation(ref what) => {
                Err(self.violation("no violation reported by the writer", what))
            }
            Event::Recovered { partition, end_offset: end } => {
                self.update_log_model(partition, |log| log.record_recovery(end))
            }
            Event::AppendSubmitted { partition, key, level } => {
                self.update_log_model(partition, |log| log.record_submission(key, level))
            }
            Event::AppendAcked { partition, key, appended, .. } => {
                self.update_log_model(partition, |log| log.record_ack(key, appended))
            }
            Event::Refused { partition, key } => {
                self.update_log_model(partition, |log| log.record_rejection(key))
            }
            Event::AppendOutcomeUnknown { partition, key } => {
                self.update_log_model(partition, |log| log.record_failure(key))
            }
            Event::AckLevelReached { partition, end_offset: end, level } => {
                self.update_log_model(partition, |log| {
                    log.record_ack_level_reached(end, level);
                    Ok(())
                })
            }
            Event::PollServed { partition, end_offset: end } => {
                self.update_log_model(partition, |log| {
                    log.record_polled_up_to(end);
                    Ok(())
                })
            }
        }
    }

    /// Checks a snapshot of the operator's stream that was taken after startup. From now on,
    /// everything in it must survive.
    ///
    /// # Errors
    /// The snapshot is not a state that the recorded events allow.
    pub fn check_snapshot(&mut self, snapshot: &StreamSnapshot) -> Result<(), Violation> {
        self.update_stream_model(|model| model.check_snapshot(snapshot))
    }

    /// Records that the current run has ended.
    pub fn record_crash(&mut self, crash: Crash) {
        self.crash_count += 1;
        self.logs.values_mut().for_each(|log| log.record_crash(crash));
        self.stream_model.record_crash(crash);
    }

    /// Starts verifying partition `id` after a startup. `start` is its first retained offset.
    ///
    /// # Errors
    /// `start` is not 0, although these partitions are never trimmed, or the partition is not
    /// registered.
    pub fn start_log_verification(
        &mut self,
        id: PartitionId,
        start: u64,
    ) -> Result<LogVerifier<'_>, Violation> {
        if start != 0 {
            let fault = LogViolation::at_offset(
                0,
                "the first retained offset, as nothing was trimmed",
                start,
            );
            return Err(self.partition_violation(id, fault));
        }
        let context = self.violation("a partition that was added", "none");
        match self.logs.get_mut(&id) {
            Some(log) => Ok(LogVerifier::new(log, context)),
            None => Err(Violation { partition: Some(id), ..context }),
        }
    }

    /// Returns a violation that refers to no particular partition.
    pub fn violation(&self, expected: impl fmt::Display, found: impl fmt::Display) -> Violation {
        Violation {
            seed: self.generator.seed(),
            round: self.crash_count,
            partition: None,
            offset: None,
            expected: expected.to_string(),
            found: found.to_string(),
            replay_command: self.replay_command.clone(),
        }
    }

    /// Returns a key of `producer` that has not been submitted to any partition, for the checker's
    /// own appends. The process under test derives its keys from its run number instead.
    pub fn next_unused_batch_key(&self, producer: u32) -> BatchKey {
        let highest =
            self.logs.values().filter_map(|log| log.highest_sequence_number(producer)).max();
        BatchKey { producer, number: highest.map_or(0, |number| number + 1) }
    }

    /// Returns events that rebuild this history in another process: the batches that are durably
    /// stored, and the batches that may be stored. Lost batches are omitted, so the other history
    /// treats them as never submitted.
    pub fn export_events(&self) -> Vec<Event> {
        let imported = Event::TrustedSnapshotImported(self.stream_model.snapshot());
        self.logs.values().flat_map(LogModel::export_events).chain([imported]).collect()
    }

    fn update_log_model(
        &mut self,
        id: PartitionId,
        act: impl FnOnce(&mut LogModel) -> Result<(), LogViolation>,
    ) -> Result<(), Violation> {
        let done = match self.logs.get_mut(&id) {
            Some(log) => act(log),
            None => Err(LogViolation::new("a partition that is known", "none")),
        };
        done.map_err(|fault| self.partition_violation(id, fault))
    }

    fn update_stream_model(
        &mut self,
        act: impl FnOnce(&mut StreamModel) -> Result<(), StreamViolation>,
    ) -> Result<(), Violation> {
        act(&mut self.stream_model).map_err(|(partition, fault)| match partition {
            Some(id) => self.partition_violation(id, fault),
            None => Violation {
                partition: None,
                ..self.partition_violation(PartitionId::new(0, 0, 0), fault)
            },
        })
    }

    fn partition_violation(&self, id: PartitionId, fault: LogViolation) -> Violation {
        fault.into_violation(id, self.violation("", ""))
    }
}

/// Returns the level that an acknowledgement guarantees: always `Durable` in an `enforce_fsync`
/// topic.
fn effective_ack_level(enforce_fsync: bool, level: Ack) -> Ack {
    if enforce_fsync { Ack::Durable } else { level }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { seed, round, partition, offset, expected, found, replay_command: replay } =
            self;
        write!(f, "guarantee violated: seed {seed:#x}, round {round}")?;
        if let Some(partition) = partition {
            write!(f, ", {partition}")?;
        }
        if let Some(offset) = offset {
            write!(f, ", offset {offset}")?;
        }
        write!(f, "\n  expected: {expected}\n  found:    {found}\n  replay:   {replay}")
    }
}

impl std::error::Error for Violation {}
