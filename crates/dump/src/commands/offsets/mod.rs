//! `offsets`: the stored offsets of consumers and groups, with their lag.

pub(crate) mod args;
pub(crate) mod print;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use corelog_format::checksum::xxh32;
use corelog_format::names;
use corelog_format::{ConsumerKind, OffsetEntry};

use self::args::OffsetsArgs;
use crate::commands::topic_args::report_discovery_problems;
use crate::failure::{EscapedPath, Failure};
use crate::output::topic_names::TopicNames;
use crate::scan::metadata_files::{self, TwoSlotRecord};
use crate::scan::tiered::local_manifest;
use crate::scan::visible_start::retained_offsets;
use crate::session::Session;
use crate::source::discover::{AcceptedInputs, Partition};

/// Identifies a consumer or a group within its topic: its kind, its id and its name hash.
type ConsumerKindAndId = (ConsumerKind, u32, u32);

/// A partition, with the offsets that the selected consumers and groups have stored in it.
struct PartitionConsumerOffsets<'a> {
    partition: &'a Partition,
    retained_offsets: Range<u64>,
    stored_offsets: BTreeMap<ConsumerKindAndId, u64>,
}

impl PartitionConsumerOffsets<'_> {
    /// Returns the lag of a consumer or group in this partition. A group reads all partitions of
    /// its topic, so it has a lag even without a stored offset. A consumer chooses its partitions,
    /// so it has no lag without one.
    fn lag(&self, key: ConsumerKindAndId) -> Option<u64> {
        let next = match self.stored_offsets.get(&key) {
            Some(offset) => offset.saturating_add(1),
            None => group_name(self.partition.names.as_deref(), key).and(Some(0))?,
        };
        Some(self.retained_offsets.end.saturating_sub(next.max(self.retained_offsets.start)))
    }
}

pub(crate) fn run(session: &mut Session, args: &OffsetsArgs) -> Result<(), Failure> {
    let partitions = report_discovery_problems(
        session,
        args.topics.discover_partitions(&args.paths, AcceptedInputs::PlainFileSegments),
    )?;
    let unused = args.topics.never_used_partitions(&args.paths, &partitions);
    let mut logs = Vec::new();
    let mut kinds = BTreeSet::new();
    for (number, partition) in partitions.iter().chain(&unused).enumerate() {
        if !partition.has_all_segments {
            let why = "offsets are not stored in segments; pass the partition's directory";
            session.report_failure(Failure::unusable_path(&partition.dir, why))?;
        } else if let Some(entries) = read_stored_offsets(session, &partition.dir)? {
            let stored = entries.into_iter().map(|it| (it.sort_key(), it.offset));
            let stored = stored.filter(|(key, _)| args.selects_consumer(partition, *key)).collect();
            let mut log = PartitionConsumerOffsets {
                partition,
                retained_offsets: 0..0,
                stored_offsets: stored,
            };
            if args.consumer_keys(&log).next().is_some() {
                kinds.extend(args.consumer_keys(&log).map(|(kind, ..)| kind));
                if number < partitions.len() {
                    log.retained_offsets = retained_offsets(session, partition)?;
                }
                logs.push(log);
            }
        }
    }
    match args.json {
        true => print::print_json(&mut session.out, args, &logs)?,
        false => print::print_table(&mut session.out, session.style, args, &logs)?,
    }
    let is_group = |key: &ConsumerKindAndId| key.0 == ConsumerKind::ConsumerGroup;
    if logs
        .iter()
        .any(|log| log.partition.names.is_none() && log.stored_offsets.keys().any(is_group))
    {
        session.print_diagnostic(
            "without a readable catalog, a group is listed only where it has stored an offset, so \
             its total may be too low",
        )?;
    }
    match (&args.group, &args.consumer) {
        _ if session.has_failed() => Ok(()),
        (Some(group), _) if !kinds.contains(&ConsumerKind::ConsumerGroup) => {
            let hint = match partitions.iter().any(|it| it.names.is_none()) {
                true => "names need a readable catalog, so omit --group to list the ids",
                false => "omit --group to list them",
            };
            let why = format!("no group has the name or id {group:?}; {hint}");
            session.report_failure(Failure::unusable_path(&args.paths[0], why))
        }
        // Consumers are not registered, so a misspelled name is indistinguishable from a new
        // consumer.
        (_, Some(consumer)) if !kinds.contains(&ConsumerKind::Consumer) => session
            .print_diagnostic(format_args!(
                "no consumer with the name or id {consumer:?} has stored an offset"
            )),
        _ if logs.is_empty() && !args.json && session.is_exit_code_zero() => {
            session.print_diagnostic("no groups or stored offsets found")
        }
        _ => Ok(()),
    }
}

impl OffsetsArgs {
    /// Returns the name of a consumer or group, if it is known. Only the hash of a consumer's name
    /// is stored, so that name can come only from `--consumer`.
    fn consumer_name<'a>(
        &'a self,
        partition: &'a Partition,
        key: ConsumerKindAndId,
    ) -> Option<&'a str> {
        let matches_hash = |name: &&str| {
            (key.0, key.1) == (ConsumerKind::Consumer, xxh32(name.as_bytes()))
                && [0, OffsetEntry::hash_name(name)].contains(&key.2)
        };
        self.consumer
            .as_deref()
            .filter(matches_hash)
            .or(group_name(partition.names.as_deref(), key))
    }

    fn selects_consumer(&self, partition: &Partition, key: ConsumerKindAndId) -> bool {
        match if key.0 == ConsumerKind::Consumer { &self.consumer } else { &self.group } {
            Some(wanted) => {
                self.consumer_name(partition, key) == Some(wanted) || wanted.parse() == Ok(key.1)
            }
            None => self.consumer.is_none() && self.group.is_none(),
        }
    }

    /// The selected consumers and groups that have a lag in `log`. A key may occur twice.
    fn consumer_keys(
        &self,
        log: &PartitionConsumerOffsets<'_>,
    ) -> impl Iterator<Item = ConsumerKindAndId> {
        let groups = log.partition.names.iter().flat_map(|names| names.groups.keys());
        let groups = groups.map(|id| (ConsumerKind::ConsumerGroup, *id, 0));
        groups
            .filter(|key| self.selects_consumer(log.partition, *key))
            .chain(log.stored_offsets.keys().copied())
    }
}

fn group_name(names: Option<&TopicNames>, (kind, id, _): ConsumerKindAndId) -> Option<&str> {
    names?.groups.get(&id).filter(|_| kind == ConsumerKind::ConsumerGroup).map(String::as_str)
}

/// Reads the entries of the offset table in `dir` or, if there is no table, of Iggy's offset files.
/// Returns `None` if the table cannot be read, so that the lag is unknown.
fn read_stored_offsets(
    session: &mut Session,
    dir: &Path,
) -> Result<Option<Vec<OffsetEntry>>, Failure> {
    let incarnation = local_manifest(dir).map(|it| it.local.incarnation);
    let stored = metadata_files::read_stored_offsets(dir, incarnation);
    let mut problems = stored.record.problems();
    let entries = match stored.record {
        TwoSlotRecord::Missing => {
            let files = metadata_files::read_iggy_consumer_offsets(dir);
            problems = files.problems;
            files.entries
        }
        TwoSlotRecord::Slots(_, Some(table)) if stored.error.is_none() => table.entries,
        TwoSlotRecord::Slots(..) => {
            problems.push("no valid table for this partition".to_owned());
            Vec::new()
        }
        TwoSlotRecord::Unreadable(why) => {
            session.report_failure(Failure::unusable_path(
                &dir.join(names::CONSUMER_OFFSETS_FILE),
                why,
            ))?;
            return Ok(None);
        }
    };
    for why in problems {
        session.record_damage();
        let dir = EscapedPath(dir);
        let why = EscapedPath(Path::new(&why));
        session.print_diagnostic(format_args!(
            "{dir}: stored offsets may be missing or outdated: {why}"
        ))?;
    }
    Ok(Some(entries))
}
