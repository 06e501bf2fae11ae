//! `offsets`: the stored offsets of consumers and groups, with their lag.

pub(crate) mod args;
mod print;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use corelog_format::checksum::xxh32;
use corelog_format::{ConsumerKind, OffsetEntry};

use self::args::OffsetsArgs;
use crate::commands::job::report_discovery;
use crate::failure::{EscapedPath, Failure};
use crate::output::topic_names::TopicNames;
use crate::scan::gap_detection::last_base_offset;
use crate::scan::cursor::Cursor;
use crate::scan::metadata_files::{self, StoredRecord};
use crate::scan::select::Selection;
use crate::scan::tiered::local_manifest;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{AcceptedInputs, Partition};

/// Identifies a consumer or a group within its topic.
type ConsumerKey = (ConsumerKind, u32);

/// A partition, with the offsets that the selected consumers and groups have stored in it.
struct PartitionOffsets<'a> {
    partition: &'a Partition,
    retained: Range<u64>,
    stored: BTreeMap<ConsumerKey, u64>,
}

impl PartitionOffsets<'_> {
    /// Returns the lag of a consumer or group in this partition. A group reads all partitions of
    /// its topic, so it has a lag even without a stored offset. A consumer chooses its partitions,
    /// so it has no lag without one.
    fn lag(&self, key: ConsumerKey) -> Option<u64> {
        let next = match self.stored.get(&key) {
            Some(offset) => offset.saturating_add(1),
            None => group_name(self.partition.names.as_deref(), key).and(Some(0))?,
        };
        Some(self.retained.end.saturating_sub(next.max(self.retained.start)))
    }
}

pub(crate) fn run(session: &mut Session, args: &OffsetsArgs) -> Result<(), Failure> {
    let partitions = report_discovery(
        session,
        args.topics.discover(&args.paths, AcceptedInputs::PlainSegments),
    )?;
    let unused = args.topics.unused_partitions(&args.paths, &partitions);
    let (mut logs, mut kinds) = (Vec::new(), BTreeSet::new());
    for (number, partition) in partitions.iter().chain(&unused).enumerate() {
        if !partition.is_whole_dir {
            let why = "offsets are not stored in segments; pass the partition's directory";
            session.fail(Failure::unusable_path(&partition.dir, why))?;
        } else if let Some(entries) = stored(session, &partition.dir)? {
            let stored = entries.into_iter().map(|it| ((it.kind, it.id), it.offset));
            let stored = stored.filter(|(key, _)| args.selects(partition, *key)).collect();
            let mut log = PartitionOffsets { partition, retained: 0..0, stored };
            if args.consumer_keys(&log).next().is_some() {
                kinds.extend(args.consumer_keys(&log).map(|(kind, _)| kind));
                if number < partitions.len() {
                    log.retained = retained(session, partition)?;
                }
                logs.push(log);
            }
        }
    }
    match args.json {
        true => print::json(&mut session.out, args, &logs)?,
        false => print::table(&mut session.out, session.style, args, &logs)?,
    }
    let is_group = |key: &ConsumerKey| key.0 == ConsumerKind::ConsumerGroup;
    if logs.iter().any(|log| log.partition.names.is_none() && log.stored.keys().any(is_group)) {
        session.report(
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
            session.fail(Failure::unusable_path(&args.paths[0], why))
        }
        // Consumers are not registered, so a misspelled name is indistinguishable from a new
        // consumer.
        (_, Some(consumer)) if !kinds.contains(&ConsumerKind::Consumer) => session.report(
            format_args!("no consumer with the name or id {consumer:?} has stored an offset"),
        ),
        _ if logs.is_empty() && !args.json && session.is_clean() => {
            session.report("no groups or stored offsets found")
        }
        _ => Ok(()),
    }
}

impl OffsetsArgs {
    /// Returns the name of a consumer or group, if it is known. Only the hash of a consumer's name
    /// is stored, so that name can come only from `--consumer`.
    fn consumer_name<'a>(&'a self, partition: &'a Partition, key: ConsumerKey) -> Option<&'a str> {
        let matches_hash = |name: &&str| key == (ConsumerKind::Consumer, xxh32(name.as_bytes()));
        self.consumer
            .as_deref()
            .filter(matches_hash)
            .or(group_name(partition.names.as_deref(), key))
    }

    fn selects(&self, partition: &Partition, key: ConsumerKey) -> bool {
        match if key.0 == ConsumerKind::Consumer { &self.consumer } else { &self.group } {
            Some(wanted) => {
                self.consumer_name(partition, key) == Some(wanted) || wanted.parse() == Ok(key.1)
            }
            None => self.consumer.is_none() && self.group.is_none(),
        }
    }

    /// The selected consumers and groups that have a lag in `log`. A key may occur twice.
    fn consumer_keys(&self, log: &PartitionOffsets<'_>) -> impl Iterator<Item = ConsumerKey> {
        let groups = log.partition.names.iter().flat_map(|names| names.groups.keys());
        let groups = groups.map(|id| (ConsumerKind::ConsumerGroup, *id));
        groups.filter(|key| self.selects(log.partition, *key)).chain(log.stored.keys().copied())
    }
}

fn group_name(names: Option<&TopicNames>, (kind, id): ConsumerKey) -> Option<&str> {
    names?.groups.get(&id).filter(|_| kind == ConsumerKind::ConsumerGroup).map(String::as_str)
}

/// Reads the entries of the offset table in `dir` or, if there is no table, of Iggy's offset files.
/// Returns `None` if the table cannot be read, so that the lag is unknown.
fn stored(session: &mut Session, dir: &Path) -> Result<Option<Vec<OffsetEntry>>, Failure> {
    let table = metadata_files::read_offset_table(dir);
    let incarnation = local_manifest(dir).map(|it| it.local.incarnation);
    let mut problems = table.problems();
    let entries = match table {
        StoredRecord::Missing => {
            let files = metadata_files::read_reference_offsets(dir);
            problems = files.problems;
            files.entries
        }
        StoredRecord::Slots(_, Some(table))
            if incarnation.is_none_or(|it| it == table.incarnation) =>
        {
            table.entries
        }
        StoredRecord::Slots(..) => {
            problems.push("no valid table for this partition".to_owned());
            Vec::new()
        }
        StoredRecord::Unreadable(why) => {
            session.fail(Failure::unusable_path(&dir.join("consumer_offsets"), why))?;
            return Ok(None);
        }
    };
    for why in problems {
        session.damage_found();
        let (dir, why) = (EscapedPath(dir), EscapedPath(Path::new(&why)));
        session.report(format_args!("{dir}: stored offsets may be missing or outdated: {why}"))?;
    }
    Ok(Some(entries))
}

/// The offsets from the start of the log to its end.
fn retained(session: &mut Session, partition: &Partition) -> Result<Range<u64>, Failure> {
    let manifest = local_manifest(&partition.dir);
    let start =
        manifest.map(|it| it.log_start).or_else(|| partition.segments.first()?.named_offset);
    let known =
        manifest.map(|it| it.local.mark.next_offset).max(last_base_offset(partition)).unwrap_or(0);
    let tail = Selection { offsets: known..u64::MAX, ..Selection::everything() };
    let last = Cursor::new(partition, &tail, Order::Backwards, 1).next(session)?;
    Ok(start.unwrap_or(0)..last.map_or(known, |it| it.offsets().end))
}
