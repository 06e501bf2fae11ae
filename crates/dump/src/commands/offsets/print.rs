//! The table and the JSON document of `offsets`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use corelog_format::ConsumerKind;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OffsetsArgs;
use super::{ConsumerKindAndId, PartitionConsumerOffsets};
use crate::failure::EscapedPath;
use crate::output::json::{DynWriter, ListWriter};
use crate::output::line_wrap::WrappedLine;
use crate::output::style::{Colour, Style};
use crate::output::topic_names::TopicNames;
use crate::source::discover::{Partition, topic_dir};

/// A consumer or group, and the directory of the partition or topic that it reads.
#[derive(Serialize, JsonSchema)]
struct ConsumerInfo<'a> {
    path: String,
    #[serde(flatten)]
    names: Option<&'a TopicNames>,
    #[schemars(extend("enum" = ["consumer", "group"]))]
    kind: &'static str,
    id: u32,
    /// A consumer's name is known only from `--consumer`.
    name: Option<&'a str>,
}

impl<'a> ConsumerInfo<'a> {
    fn new(
        args: &'a OffsetsArgs,
        dir: &Path,
        partition: &'a Partition,
        key: ConsumerKindAndId,
    ) -> Self {
        ConsumerInfo {
            path: dir.to_string_lossy().into_owned(),
            names: partition.names.as_deref(),
            kind: if key.0 == ConsumerKind::Consumer { "consumer" } else { "group" },
            id: key.1,
            name: args.consumer_name(partition, key),
        }
    }
}

/// The position of a consumer or group in one partition.
#[derive(Serialize, JsonSchema)]
struct ConsumerPosition {
    partition_id: Option<u64>,
    /// Null where a group has stored nothing.
    stored_offset: Option<u64>,
    /// The first offset that is not deleted.
    first_offset: u64,
    /// The end of the log.
    next_offset: u64,
    /// The number of retained offsets after `stored_offset`.
    lag: u64,
}

impl ConsumerPosition {
    fn new(log: &PartitionConsumerOffsets<'_>, key: ConsumerKindAndId) -> Option<ConsumerPosition> {
        Some(ConsumerPosition {
            partition_id: log.partition.id,
            stored_offset: log.stored_offsets.get(&key).copied(),
            first_offset: log.retained_offsets.start,
            next_offset: log.retained_offsets.end,
            lag: log.lag(key)?,
        })
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct StoredOffset<'a> {
    #[serde(flatten)]
    reader: ConsumerInfo<'a>,
    #[serde(flatten)]
    #[schemars(required)]
    position: Option<ConsumerPosition>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct TopicLag<'a> {
    #[serde(flatten)]
    reader: ConsumerInfo<'a>,
    lag: u64,
    partitions: Vec<ConsumerPosition>,
}

/// Returns the total lag of each consumer or group in each topic. A directory outside any topic is
/// treated as a topic of its own.
fn lag_per_topic<'a>(
    args: &'a OffsetsArgs,
    logs: &'a [PartitionConsumerOffsets<'a>],
) -> impl Iterator<Item = TopicLag<'a>> {
    let mut topics =
        BTreeMap::<PathBuf, BTreeMap<Option<u64>, &PartitionConsumerOffsets<'_>>>::new();
    for log in logs {
        let Partition { dir, id, .. } = log.partition;
        let topic = id.and_then(|_| topic_dir(dir)).unwrap_or_else(|| dir.clone());
        topics.entry(topic).or_default().insert(*id, log);
    }
    topics.into_iter().flat_map(move |(dir, logs)| {
        let mut keys = BTreeSet::new();
        keys.extend(logs.values().flat_map(|log| args.consumer_keys(log)));
        keys.into_iter().filter_map(move |key| {
            let first = logs.values().find(|log| log.lag(key).is_some())?.partition;
            let partitions =
                Vec::from_iter(logs.values().filter_map(|it| ConsumerPosition::new(it, key)));
            let lag = partitions.iter().map(|it| it.lag).fold(0, u64::saturating_add);
            Some(TopicLag { reader: ConsumerInfo::new(args, &dir, first, key), lag, partitions })
        })
    })
}

pub(super) fn print_json(
    out: &mut impl Write,
    args: &OffsetsArgs,
    logs: &[PartitionConsumerOffsets<'_>],
) -> io::Result<()> {
    let mut list = ListWriter::begin(out, true, "offsets")?;
    for log in logs {
        for &key in log.stored_offsets.keys() {
            let reader = ConsumerInfo::new(args, &log.partition.dir, log.partition, key);
            list.write_item(
                out,
                &StoredOffset { reader, position: ConsumerPosition::new(log, key) },
            )?;
        }
    }
    list.write_next_list(out, "totals", lag_per_topic(args, logs))?;
    list.end(out)
}

pub(super) fn print_table(
    out: DynWriter<'_>,
    style: Style,
    args: &OffsetsArgs,
    logs: &[PartitionConsumerOffsets<'_>],
) -> io::Result<()> {
    let row = |cells: [&str; 4]| cells.map(|cell| format!("{cell:>12}")).join(" ");
    if !logs.is_empty() {
        let title = row(["PARTITION", "STORED", "NEXT", "LAG"]);
        writeln!(out, "{}", style.paint(Colour::Title, title))?;
    }
    for TopicLag { reader, lag, partitions } in lag_per_topic(args, logs) {
        let topic = reader.names.map(|names| format!("{names}, ")).unwrap_or_default();
        let name = reader.name.map(|name| format!(" {name:?}")).unwrap_or_default();
        let description = format!("{topic}{} {}{name}", reader.kind, reader.id);
        let heading = WrappedLine(EscapedPath(Path::new(&reader.path)).to_string(), description);
        writeln!(out, "{}", style.paint(Colour::FieldName, heading))?;
        for it in partitions {
            let cells = [it.partition_id, it.stored_offset, Some(it.next_offset), Some(it.lag)];
            let cells = cells.map(|cell| cell.map_or("-".to_owned(), |it| it.to_string()));
            writeln!(out, "{}", row(cells.each_ref().map(String::as_str)))?;
        }
        writeln!(out, "{}", row(["total", "", "", &lag.to_string()]))?;
    }
    Ok(())
}
