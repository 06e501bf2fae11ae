//! The ledger's text format for changes and snapshots.

use std::fmt;
use std::str::FromStr;

use super::{AdminChange, BatchLocation, PartitionSnapshot, StreamSnapshot, TopicSnapshot};
use crate::batch_generator::BatchKey;
use crate::ledger::{level_name, parse_ack_level, parse_partition_id, partition_name};

impl fmt::Display for AdminChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AdminChange::CreateTopic { topic, name, partitions, enforce_fsync } => {
                write!(f, "create {topic} {name} {partitions} {enforce_fsync}")
            }
            AdminChange::RenameTopic { topic, name } => write!(f, "rename {topic} {name}"),
            AdminChange::PurgeTopic { topic } => write!(f, "purge {topic}"),
            AdminChange::DeleteTopic { topic } => write!(f, "delete {topic}"),
            AdminChange::AddPartitions { topic, count } => write!(f, "add {topic} {count}"),
            AdminChange::RemovePartitions { topic, count } => write!(f, "remove {topic} {count}"),
            AdminChange::StoreOffset { partition, consumer_id, offset, level } => {
                let partition = partition_name(partition);
                let level = level_name(*level);
                match offset {
                    Some(offset) => write!(f, "store {partition} {consumer_id} {level} {offset}"),
                    None => write!(f, "forget {partition} {consumer_id} {level}"),
                }
            }
            AdminChange::Trim { partition, count } => {
                write!(f, "trim {} {count}", partition_name(partition))
            }
        }
    }
}

impl AdminChange {
    /// Parses the `Display` format. Returns `None` for invalid input.
    pub(crate) fn parse<'a>(words: &mut impl Iterator<Item = &'a str>) -> Option<AdminChange> {
        let verb = words.next()?;
        Some(match verb {
            "create" => AdminChange::CreateTopic {
                topic: parse_next(words)?,
                name: parse_next(words)?,
                partitions: parse_next(words)?,
                enforce_fsync: parse_next(words)?,
            },
            "rename" => {
                AdminChange::RenameTopic { topic: parse_next(words)?, name: parse_next(words)? }
            }
            "purge" => AdminChange::PurgeTopic { topic: parse_next(words)? },
            "delete" => AdminChange::DeleteTopic { topic: parse_next(words)? },
            "add" => {
                AdminChange::AddPartitions { topic: parse_next(words)?, count: parse_next(words)? }
            }
            "remove" => AdminChange::RemovePartitions {
                topic: parse_next(words)?,
                count: parse_next(words)?,
            },
            "store" | "forget" => {
                let partition = parse_partition_id(words.next()?)?;
                let consumer_id = parse_next(words)?;
                let level = parse_ack_level(words.next()?)?;
                let offset = if verb == "store" { Some(parse_next(words)?) } else { None };
                AdminChange::StoreOffset { partition, consumer_id, offset, level }
            }
            "trim" => AdminChange::Trim {
                partition: parse_partition_id(words.next()?)?,
                count: parse_next(words)?,
            },
            _ => return None,
        })
    }
}

fn parse_next<'a, T: FromStr>(words: &mut impl Iterator<Item = &'a str>) -> Option<T> {
    words.next()?.parse().ok()
}

/// Formats a snapshot as words. A keyword precedes each topic, partition, batch and stored offset,
/// so no counts are needed.
pub(crate) fn format_snapshot(snapshot: &StreamSnapshot) -> String {
    let mut text = String::new();
    let mut write = |words: fmt::Arguments<'_>| {
        let _ = fmt::Write::write_fmt(&mut text, words);
    };
    for (topic, TopicSnapshot { name_suffix: name, enforce_fsync, partitions }) in &snapshot.topics
    {
        write(format_args!(" topic {topic} {name} {enforce_fsync}"));
        for PartitionSnapshot {
            start_offset: start,
            end_offset: end,
            batches,
            offsets_by_consumer: offsets,
        } in partitions
        {
            write(format_args!(" partition {start} {end}"));
            for BatchLocation { key, base, end, time } in batches {
                let BatchKey { producer, number } = key;
                write(format_args!(" batch {producer} {number} {base} {end} {time}"));
            }
            for (consumer_id, offset) in offsets {
                write(format_args!(" stored {consumer_id} {offset}"));
            }
        }
    }
    text
}

/// Parses the output of [`format_snapshot`]. Returns `None` for invalid input.
pub(crate) fn parse_snapshot<'a>(
    words: &mut impl Iterator<Item = &'a str>,
) -> Option<StreamSnapshot> {
    let mut snapshot = StreamSnapshot::default();
    while let Some(keyword) = words.next() {
        match keyword {
            "topic" => {
                let id = parse_next(words)?;
                let name = parse_next(words)?;
                let enforce_fsync = parse_next(words)?;
                let topic =
                    TopicSnapshot { name_suffix: name, enforce_fsync, partitions: Vec::new() };
                snapshot.topics.insert(id, topic);
            }
            "partition" => {
                let start = parse_next(words)?;
                let end = parse_next(words)?;
                let partition = PartitionSnapshot {
                    start_offset: start,
                    end_offset: end,
                    ..PartitionSnapshot::default()
                };
                last_topic(&mut snapshot)?.partitions.push(partition);
            }
            "batch" => {
                let key = BatchKey { producer: parse_next(words)?, number: parse_next(words)? };
                let base = parse_next(words)?;
                let end = parse_next(words)?;
                let time = parse_next(words)?;
                let partition = last_topic(&mut snapshot)?.partitions.last_mut()?;
                partition.batches.push(BatchLocation { key, base, end, time });
            }
            "stored" => {
                let consumer_id = parse_next(words)?;
                let offset = parse_next(words)?;
                last_topic(&mut snapshot)?
                    .partitions
                    .last_mut()?
                    .offsets_by_consumer
                    .insert(consumer_id, offset);
            }
            _ => return None,
        }
    }
    Some(snapshot)
}

/// Returns the topic being parsed. Topics are listed by ascending id, so it is the last one.
fn last_topic(snapshot: &mut StreamSnapshot) -> Option<&mut TopicSnapshot> {
    snapshot.topics.values_mut().next_back()
}

#[cfg(test)]
mod tests {
    use corelog::{Ack, PartitionId};

    use super::*;

    #[test]
    fn changes_round_trip_through_text() {
        let partition = PartitionId::new(1, 2, 3);
        let topic = 4;
        let count = 2;
        let level = Ack::Written;
        let all = [
            AdminChange::CreateTopic { topic, name: 7, partitions: 0, enforce_fsync: true },
            AdminChange::RenameTopic { topic, name: 8 },
            AdminChange::PurgeTopic { topic },
            AdminChange::DeleteTopic { topic },
            AdminChange::AddPartitions { topic, count },
            AdminChange::RemovePartitions { topic, count },
            AdminChange::StoreOffset { partition, consumer_id: 1, offset: Some(9), level },
            AdminChange::StoreOffset { partition, consumer_id: 1, offset: None, level },
            AdminChange::Trim { partition, count },
        ];
        for change in all {
            let text = change.to_string();
            assert_eq!(AdminChange::parse(&mut text.split(' ')), Some(change), "{text}");
        }
        for other in ["", "create 1", "store 1/2/3 1 written", "trim 1/2 1", "erase 1"] {
            assert_eq!(AdminChange::parse(&mut other.split(' ')), None, "{other}");
        }
    }

    #[test]
    fn snapshots_round_trip_through_text() {
        let key = BatchKey::new(9, 1, 2);
        let full = PartitionSnapshot {
            start_offset: 3,
            end_offset: 8,
            batches: vec![
                BatchLocation { key, base: 3, end: 5, time: 10 },
                BatchLocation { key: BatchKey::new(9, 1, 3), base: 5, end: 8, time: 11 },
            ],
            offsets_by_consumer: [(0, 4), (2, 7)].into(),
        };
        let partitions = vec![PartitionSnapshot::default(), full];
        let one = TopicSnapshot { name_suffix: 6, enforce_fsync: false, partitions };
        let none = TopicSnapshot { name_suffix: 7, enforce_fsync: true, partitions: Vec::new() };
        for topics in [[].into(), [(2, one.clone())].into(), [(2, one), (5, none)].into()] {
            let snapshot = StreamSnapshot { topics };
            let text = format_snapshot(&snapshot);
            assert_eq!(parse_snapshot(&mut text.split_whitespace()), Some(snapshot), "{text}");
        }
        assert_eq!(parse_snapshot(&mut "partition 1 2".split(' ')), None, "no topic precedes it");
    }
}
