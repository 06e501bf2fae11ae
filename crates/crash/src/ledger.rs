//! The ledger: a text log of a process's requests and acknowledgements, which stays valid if the
//! process is killed.
//!
//! Each event is one line, written with one system call. A pipe therefore holds a line completely
//! or not at all, and keeps it after the process dies. The submission (`offered`) is written before
//! the append, so every batch that may be stored is listed. An acknowledgement is written after it
//! arrives, so every listed one was really given.
//!
//! ```text
//! 1700000000000000 offered 0/1/2 3 4294967296 written
//! 1700000000000250 acked 0/1/2 3 4294967296 written 17 2 1700000000000100
//! ```
//!
//! The first number is the time, in microseconds since the Unix epoch, which is comparable between
//! processes. `0/1/2` is the stream, topic and partition. The producer, sequence number and
//! acknowledgement level follow, and for `acked` also the base offset, message count and base
//! timestamp.

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::time::SystemTime;

use corelog::{Ack, Appended, PartitionId};

use crate::batch_generator::BatchKey;
use crate::changes::{AdminChange, StreamSnapshot, format_snapshot, parse_snapshot};
use crate::setup::JournalStats;

/// Something that happened in the process under test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The engine is about to be opened.
    EngineOpening,
    /// The end of a partition's log after recovery, before this run has appended anything.
    Recovered {
        /// The partition.
        partition: PartitionId,
        /// The offset after the last message.
        end_offset: u64,
    },
    /// The engine is open, and the workload may start.
    EngineOpened,
    /// A batch is about to be submitted. From now on it may be stored.
    AppendSubmitted {
        /// The target partition.
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
        /// The requested acknowledgement level.
        level: Ack,
    },
    /// An append was acknowledged.
    AppendAcked {
        /// The target partition.
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
        /// The requested acknowledgement level.
        level: Ack,
        /// The engine's acknowledgement.
        appended: Appended,
    },
    /// An append was rejected, and the batch is certainly not stored. It may be submitted again.
    Refused {
        /// The target partition.
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
    },
    /// An append failed, and the batch may or may not be stored.
    AppendOutcomeUnknown {
        /// The target partition.
        partition: PartitionId,
        /// The batch's key.
        key: BatchKey,
    },
    /// A flush or a watermark confirmed that everything below `end_offset` has reached `level`.
    AckLevelReached {
        /// The partition.
        partition: PartitionId,
        /// The offset after the last message that has reached `level`.
        end_offset: u64,
        /// The acknowledgement level that was reached.
        level: Ack,
    },
    /// A poll has served everything below `end_offset`.
    PollServed {
        /// The partition.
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The time in microseconds since the Unix epoch. It is taken before a request is sent, or
    /// after a response arrives.
    pub timestamp_us: u64,
    /// What happened.
    pub event: Event,
}

/// The entries of one run of a process, in the order in which they were written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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

    /// Returns the entries up to `at_us`, against which a crash at that time must be checked.
    #[must_use]
    pub fn entries_until(&self, at_us: u64) -> Ledger {
        let entries =
            self.entries.iter().filter(|entry| entry.timestamp_us <= at_us).cloned().collect();
        Ledger { entries }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = partition_name;
        let name = level_name;
        write!(f, "{} ", self.timestamp_us)?;
        match &self.event {
            Event::EngineOpening => f.write_str("opening"),
            Event::EngineOpened => f.write_str("opened"),
            Event::AppendSubmitted { partition, key, level } => {
                let level = name(*level);
                let BatchKey { producer, number } = key;
                write!(f, "offered {} {producer} {number} {level}", of(partition))
            }
            Event::AppendAcked { partition, key, level, appended } => {
                let level = name(*level);
                let BatchKey { producer, number } = key;
                let Appended { base_offset, base_timestamp, message_count } = appended;
                write!(f, "acked {} {producer} {number} {level} ", of(partition))?;
                write!(f, "{base_offset} {message_count} {base_timestamp}")
            }
            Event::Refused { partition, key: BatchKey { producer, number } } => {
                write!(f, "refused {} {producer} {number}", of(partition))
            }
            Event::AppendOutcomeUnknown { partition, key: BatchKey { producer, number } } => {
                write!(f, "failed {} {producer} {number}", of(partition))
            }
            Event::AckLevelReached { partition, end_offset: end, level } => {
                write!(f, "reached {} {end} {}", of(partition), name(*level))
            }
            Event::Recovered { partition, end_offset: end } => {
                write!(f, "recovered {} {end}", of(partition))
            }
            Event::PollServed { partition, end_offset: end } => {
                write!(f, "served {} {end}", of(partition))
            }
            Event::AdminChangeRequested(change) => write!(f, "changing {change}"),
            Event::AdminChangeAcked { change, start_offset_after_trim: start } => {
                write!(f, "changed {start} {change}")
            }
            Event::SnapshotReadAfterStartup(found) => write!(f, "found{}", format_snapshot(found)),
            Event::TrustedSnapshotImported(found) => write!(f, "told{}", format_snapshot(found)),
            Event::JournalStatsDelta(JournalStats {
                journaled_batches: batches,
                wraparounds: laps,
                replayed_batches: replayed,
            }) => {
                write!(f, "journaled {batches} {laps} {replayed}")
            }
            Event::EngineClosing => f.write_str("closing"),
            Event::EngineClosed => f.write_str("closed"),
            Event::Violation(what) => write!(f, "broken {}", what.replace('\n', " | ")),
        }
    }
}

impl FromStr for Entry {
    type Err = InvalidEntry;

    fn from_str(line: &str) -> Result<Entry, InvalidEntry> {
        parse_entry(line).ok_or_else(|| InvalidEntry { line: line.to_owned() })
    }
}

fn parse_entry(line: &str) -> Option<Entry> {
    let (at_us, rest) = line.split_once(' ')?;
    let at_us = at_us.parse().ok()?;
    let (verb, rest) = rest.split_once(' ').unwrap_or((rest, ""));
    if verb == "broken" {
        return Some(Entry { timestamp_us: at_us, event: Event::Violation(rest.to_owned()) });
    }
    let mut words = rest.split(' ').filter(|word| !word.is_empty());
    let event = match verb {
        "opening" => Event::EngineOpening,
        "opened" => Event::EngineOpened,
        "closing" => Event::EngineClosing,
        "closed" => Event::EngineClosed,
        "changing" => Event::AdminChangeRequested(AdminChange::parse(&mut words)?),
        "changed" => {
            let start = words.next()?.parse().ok()?;
            Event::AdminChangeAcked {
                change: AdminChange::parse(&mut words)?,
                start_offset_after_trim: start,
            }
        }
        "journaled" => {
            let mut number = || words.next()?.parse().ok();
            let batches = number()?;
            let laps = number()?;
            let replayed = number()?;
            Event::JournalStatsDelta(JournalStats {
                journaled_batches: batches,
                wraparounds: laps,
                replayed_batches: replayed,
            })
        }
        "found" => Event::SnapshotReadAfterStartup(parse_snapshot(&mut words)?),
        "told" => Event::TrustedSnapshotImported(parse_snapshot(&mut words)?),
        _ => parse_partition_event(verb, parse_partition_id(words.next()?)?, &mut words)?,
    };
    words.next().is_none().then_some(Entry { timestamp_us: at_us, event })
}

/// Parses the rest of a line whose event refers to a partition.
fn parse_partition_event<'a>(
    verb: &str,
    partition: PartitionId,
    words: &mut impl Iterator<Item = &'a str>,
) -> Option<Event> {
    fn parse_next<'a, T: FromStr>(words: &mut impl Iterator<Item = &'a str>) -> Option<T> {
        words.next()?.parse().ok()
    }
    if let "recovered" | "served" | "reached" = verb {
        let end = parse_next(words)?;
        return match verb {
            "recovered" => Some(Event::Recovered { partition, end_offset: end }),
            "served" => Some(Event::PollServed { partition, end_offset: end }),
            _ => Some(Event::AckLevelReached {
                partition,
                end_offset: end,
                level: parse_ack_level(words.next()?)?,
            }),
        };
    }
    let key = BatchKey { producer: parse_next(words)?, number: parse_next(words)? };
    match verb {
        "offered" => {
            Some(Event::AppendSubmitted { partition, key, level: parse_ack_level(words.next()?)? })
        }
        "refused" => Some(Event::Refused { partition, key }),
        "failed" => Some(Event::AppendOutcomeUnknown { partition, key }),
        "acked" => {
            let level = parse_ack_level(words.next()?)?;
            let base_offset = parse_next(words)?;
            let message_count = parse_next(words)?;
            let appended =
                Appended { base_offset, message_count, base_timestamp: parse_next(words)? };
            Some(Event::AppendAcked { partition, key, level, appended })
        }
        _ => None,
    }
}

/// Formats a partition id as `stream/topic/partition`.
pub(crate) fn partition_name(id: &PartitionId) -> String {
    format!("{}/{}/{}", id.stream, id.topic, id.partition)
}

/// Parses the output of [`partition_name`]. Returns `None` if `word` is invalid.
pub(crate) fn parse_partition_id(word: &str) -> Option<PartitionId> {
    let mut ids = word.split('/').map(|id| id.parse().ok());
    let id = PartitionId::new(ids.next()??, ids.next()??, ids.next()??);
    ids.next().is_none().then_some(id)
}

/// Returns the ledger's word for an acknowledgement level.
pub(crate) fn level_name(level: Ack) -> &'static str {
    match level {
        Ack::Appended => "appended",
        Ack::Written => "written",
        Ack::Durable => "durable",
    }
}

/// Parses the output of [`level_name`]. Returns `None` if `word` is invalid.
pub(crate) fn parse_ack_level(word: &str) -> Option<Ack> {
    [Ack::Appended, Ack::Written, Ack::Durable].into_iter().find(|level| level_name(*level) == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example_events() -> Vec<Event> {
        let partition = PartitionId::new(0, 1, 2);
        let key = BatchKey::new(3, 1, 7);
        let appended = Appended { base_offset: 17, base_timestamp: 99, message_count: 2 };
        let level = Ack::Durable;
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
            Event::TrustedSnapshotImported(StreamSnapshot::default()),
            Event::JournalStatsDelta(JournalStats {
                journaled_batches: 9,
                wraparounds: 2,
                replayed_batches: 4,
            }),
            Event::EngineClosing,
            Event::EngineClosed,
            Event::Violation("it said 1, not 2".to_owned()),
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
        for line in ["", "x opened", "1 offered", "1 acked 0/1 1 1 written 1 1 1", "1 opened 2"] {
            let error = Ledger::parse(&format!("{line}\n")).expect_err(line);
            assert_eq!(error.line, line);
        }
    }

    #[test]
    fn filtering_a_ledger_by_time_keeps_the_entries_up_to_and_including_that_time() {
        let entries =
            (0..5).map(|at_us| Entry { timestamp_us: at_us, event: Event::EngineOpened }).collect();
        assert_eq!(Ledger { entries }.entries_until(2).entries.len(), 3);
    }
}
