//! The ledger: a text log of a process's requests and acknowledgements, which stays valid if the
//! process is killed.
//!
//! Each event is one line of JSON, written with one system call. A pipe therefore holds a line completely
//! or not at all, and keeps it after the process dies. The submission is written before
//! the append, so every batch that may be stored is listed. An acknowledgement is written after it
//! arrives, so every listed one was really given.

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::time::SystemTime;

use corelog::{Ack, Appended, PartitionId};
use serde::{Deserialize, Serialize};

use crate::batch_generator::BatchKey;
use crate::changes::{AdminChange, StreamSnapshot};
use crate::setup::JournalStats;

/// Something that happened in the process under test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The engine is about to be opened.
    EngineOpening,
    /// The end of a partition's log after recovery, before this run has appended anything.
    Recovered {
        /// The partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The offset after the last message.
        end_offset: u64,
    },
    /// The engine is open, and the workload may start.
    EngineOpened,
    /// A batch is about to be submitted. From now on it may be stored.
    AppendSubmitted {
        /// The target partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
        /// The requested acknowledgement level.
        #[serde(with = "AckVariants")]
        level: Ack,
    },
    /// An append was acknowledged.
    AppendAcked {
        /// The target partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
        /// The requested acknowledgement level.
        #[serde(with = "AckVariants")]
        level: Ack,
        /// The engine's acknowledgement.
        #[serde(with = "AppendedFields")]
        appended: Appended,
    },
    /// An append was rejected, and the batch is certainly not stored. It may be submitted again.
    Refused {
        /// The target partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
    },
    /// An append failed, and the batch may or may not be stored.
    AppendOutcomeUnknown {
        /// The target partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
    },
    /// A flush or a watermark confirmed that everything below `end_offset` has reached `level`.
    AckLevelReached {
        /// The partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The offset after the last message that has reached `level`.
        end_offset: u64,
        /// The acknowledgement level that was reached.
        #[serde(with = "AckVariants")]
        level: Ack,
    },
    /// A poll has served everything below `end_offset`.
    PollServed {
        /// The partition.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The offset after the last message that was served.
        end_offset: u64,
    },
    /// The simulated operator is about to request an administrative change.
    AdminChangeRequested(AdminChange),
    /// The operator's change was acknowledged.
    AdminChangeAcked {
        /// The change.
        change: AdminChange,
        /// For a trim, the first retained offset afterwards. Otherwise 0.
        start_offset_after_trim: u64,
    },
    /// A snapshot of the operator's stream after startup, before this run has changed it. It is
    /// checked against the history.
    SnapshotReadAfterStartup(StreamSnapshot),
    /// A snapshot of the simulated operator's stream, exported from another process's `History`.
    /// The history that records this event accepts the snapshot as its state without checking it.
    TrustedSnapshotImported(StreamSnapshot),
    /// An increase of the journal counters. It is only used for statistics.
    JournalStatsDelta(JournalStats),
    /// The engine is about to be closed.
    EngineClosing,
    /// The engine has shut down cleanly.
    EngineClosed,
    /// The process under test detected a violation itself.
    Violation(String),
}

/// An event and its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The time in microseconds since the Unix epoch. It is taken before a request is sent, or
    /// after a response arrives. It is comparable between processes.
    pub timestamp_us: u64,
    /// What happened.
    pub event: Event,
}

/// The entries of one run of a process, in the order in which they were written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// The entries.
    pub entries: Vec<Entry>,
}

/// The error for a line that is not a valid ledger entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid ledger entry: {line:?}")]
pub struct InvalidEntry {
    /// The invalid line.
    pub line: String,
}

/// Returns the current time in microseconds since the Unix epoch.
pub fn now_us() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.map_or(0, |since| since.as_micros() as u64)
}

impl Event {
    /// Writes this event with the current time to `out`, in a single write.
    ///
    /// # Errors
    /// The write's I/O error.
    pub fn write(self, out: &mut impl Write) -> io::Result<()> {
        let line = format!("{}\n", Entry { timestamp_us: now_us(), event: self });
        out.write_all(line.as_bytes())
    }

    /// Calls [`Event::write`] on standard output, which the harness reads. Exits the process if the
    /// harness has closed the pipe.
    pub fn print(self) {
        if self.write(&mut io::stdout().lock()).is_err() {
            std::process::exit(1);
        }
    }
}

impl Ledger {
    /// Parses the entries in `text`. A last line without a newline is ignored, because the process
    /// died while writing it.
    ///
    /// # Errors
    /// The first line that is not a valid entry.
    pub fn parse(text: &str) -> Result<Ledger, InvalidEntry> {
        let whole = text.rfind('\n').map_or("", |end| &text[..=end]);
        let entries = whole.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok(Ledger { entries })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_json(self))
    }
}

impl FromStr for Entry {
    type Err = InvalidEntry;

    fn from_str(line: &str) -> Result<Entry, InvalidEntry> {
        serde_json::from_str(line).map_err(|_| InvalidEntry { line: line.to_owned() })
    }
}

/// Encodes a value for another process of a harness, as one line.
pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("its keys are numbers, and its paths are UTF-8")
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PartitionId")]
pub(crate) struct PartitionIdFields {
    stream: u32,
    topic: u32,
    partition: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Ack")]
pub(crate) enum AckVariants {
    Appended,
    Written,
    Durable,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Appended")]
struct AppendedFields {
    base_offset: u64,
    base_timestamp: u64,
    message_count: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::{PartitionSnapshot, TopicSnapshot};

    fn example_events() -> Vec<Event> {
        let partition = PartitionId::new(0, 1, 2);
        let key = BatchKey::new(3, 1, 7);
        let appended = Appended { base_offset: 17, base_timestamp: 99, message_count: 2 };
        let level = Ack::Durable;
        let log = PartitionSnapshot { offsets_by_consumer: [(2, 7)].into(), ..Default::default() };
        let topic = TopicSnapshot { name_suffix: 6, enforce_fsync: true, partitions: vec![log] };
        vec![
            Event::EngineOpening,
            Event::Recovered { partition, end_offset: 17 },
            Event::EngineOpened,
            Event::AppendSubmitted { partition, key, level: Ack::Appended },
            Event::AppendAcked { partition, key, level: Ack::Written, appended },
            Event::Refused { partition, key },
            Event::AppendOutcomeUnknown { partition, key },
            Event::AckLevelReached { partition, end_offset: 19, level },
            Event::PollServed { partition, end_offset: 19 },
            Event::AdminChangeRequested(AdminChange::PurgeTopic { topic: 3 }),
            Event::AdminChangeAcked {
                change: AdminChange::Trim { partition, count: 1 },
                start_offset_after_trim: 17,
            },
            Event::SnapshotReadAfterStartup(StreamSnapshot::default()),
            Event::TrustedSnapshotImported(StreamSnapshot { topics: [(2, topic)].into() }),
            Event::JournalStatsDelta(JournalStats {
                journaled_batches: 9,
                wraparounds: 2,
                replayed_batches: 4,
            }),
            Event::EngineClosing,
            Event::EngineClosed,
            Event::Violation("it said 1,\nnot 2".to_owned()),
        ]
    }

    #[test]
    fn events_round_trip_and_a_truncated_last_line_is_ignored() {
        let mut text = Vec::new();
        for event in example_events() {
            event.write(&mut text).expect("writing to a Vec succeeds");
        }
        let text = String::from_utf8(text).expect("it is text");
        let events = |text: &str| -> Vec<Event> {
            let ledger = Ledger::parse(text).expect("these are entries");
            ledger.entries.into_iter().map(|entry| entry.event).collect()
        };
        assert_eq!(events(&text), example_events());
        for end in 0..text.len() {
            let whole = text[..end].matches('\n').count();
            assert_eq!(events(&text[..end]), example_events()[..whole], "cut at {end}");
        }
    }

    #[test]
    fn malformed_lines_are_rejected() {
        for line in
            ["", "x", r#"{"timestamp_us":1}"#, r#"{"timestamp_us":1,"event":"EngineOpened"} 2"#]
        {
            let error = Ledger::parse(&format!("{line}\n")).expect_err(line);
            assert_eq!(error.line, line);
        }
    }
}
