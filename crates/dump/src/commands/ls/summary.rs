//! `ls --summary`: the size of each topic, and the total.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;

use super::PartitionListing;
use super::disk_usage::{self, DiskUsageMeter};
use super::outside_topics::OutsideTopics;
use super::summary_table::{NARROW_WIDTH, Row, SummaryTable};
use crate::failure::{EscapedPath, Failure};
use crate::output::json::{self, DynWriter};
use crate::output::style::Style;
use crate::output::topic_names::{self, TopicNames};
use crate::output::units::HumanBytes;
use crate::scan::tiered::local_manifest;
use crate::session::Session;
use crate::source::discover::{Partition, topic_dir};
use crate::source::input::is_stdin;

/// The number of other files that the text names. It gives one sum for the smaller ones.
const OTHER_FILES_NAMED_MAX: usize = 5;

struct Column {
    title: &'static str,
    unit: Unit,
    /// Returns `None` if the value is unknown.
    value: fn(&UsageTotals) -> Option<u64>,
}

enum Unit {
    Count,
    Bytes,
}

const COLUMNS: [Column; 8] = [
    Column { title: "PARTS", unit: Unit::Count, value: |it| Some(it.partitions) },
    Column { title: "SEGS", unit: Unit::Count, value: |it| Some(it.segments) },
    Column { title: "MESSAGES", unit: Unit::Count, value: |it| Some(it.messages) },
    Column { title: "MSG BYTES", unit: Unit::Bytes, value: |it| Some(it.message_bytes) },
    Column { title: "PREALLOC", unit: Unit::Bytes, value: |it| Some(it.preallocated_bytes) },
    Column { title: "ON DISK", unit: Unit::Bytes, value: |it| Some(it.disk_bytes) },
    Column { title: "JOURNALED", unit: Unit::Bytes, value: |it| Some(it.journaled_bytes) },
    Column { title: "EVICTED", unit: Unit::Bytes, value: |it| it.evicted_bytes.0 },
];

/// The totals over a set of partitions.
#[derive(Clone, Copy, Default, Serialize, JsonSchema)]
struct UsageTotals {
    /// Including those that have no directory yet.
    partitions: u64,
    segments: u64,
    /// In segments and journals.
    messages: u64,
    /// Those messages with their headers.
    message_bytes: u64,
    /// Zeros after the last batch of a segment.
    preallocated_bytes: u64,
    /// The space allocated to all files of the partitions, including indexes and quarantine.
    disk_bytes: u64,
    /// The part of `messages` that is only in a journal.
    journaled_messages: u64,
    /// The part of `message_bytes` that is only in a journal.
    journaled_bytes: u64,
    /// Only in the bucket, and not included in `messages`.
    evicted_messages: u64,
    /// Null without a copy of the bucket's manifest.
    evicted_bytes: EvictedBytes,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
struct EvictedBytes(Option<u64>);

impl Default for EvictedBytes {
    fn default() -> EvictedBytes {
        EvictedBytes(Some(0))
    }
}

#[derive(Serialize, JsonSchema)]
struct TopicTotals {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    #[serde(flatten, serialize_with = "topic_names::serialize_shared")]
    names: Option<Arc<TopicNames>>,
    #[serde(flatten)]
    sums: UsageTotals,
}

#[derive(Serialize, JsonSchema)]
struct NonTopicDiskUsage {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    disk_bytes: u64,
    #[serde(skip)]
    data_dir: PathBuf,
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct UsageSummary {
    /// Largest on disk first. A log outside a topic's directory is a topic of its own.
    topics: Vec<TopicTotals>,
    total: UsageTotals,
    /// The journals, cluster files, trash and catalog of each named data directory. Not in the total.
    shared: Vec<NonTopicDiskUsage>,
    /// Everything else in each named data directory, largest first. Its own path stands for the
    /// directories that lead to the partitions. Not in the total.
    other: Vec<NonTopicDiskUsage>,
    /// The `disk_bytes` of `total`, `shared` and `other` together.
    all_disk_bytes: u64,
    #[serde(skip)]
    meter: DiskUsageMeter,
    /// The index in `topics` for each key (topic directory, whether its names are known from the
    /// catalog).
    #[serde(skip)]
    rows: HashMap<(PathBuf, bool), usize>,
    /// The partition directories that were added, so that a directory that is named twice counts
    /// only once.
    #[serde(skip)]
    added: HashSet<PathBuf>,
}

impl UsageSummary {
    pub(super) fn add(
        &mut self,
        session: &mut Session,
        partition: &Partition,
        listing: &PartitionListing,
    ) -> Result<(), Failure> {
        let Partition { dir, names, .. } = partition;
        if partition.has_all_segments && !self.added.insert(canonical_path(dir)) {
            return Ok(());
        }
        let path = match topic_dir(dir) {
            Some(topic) if topic == Path::new(".") => canonical_path(&topic),
            topic => topic.unwrap_or_else(|| dir.clone()),
        };
        let sums = UsageTotals::of_partition(session, &mut self.meter, partition, listing)?;
        let row = *self.rows.entry((canonical_path(&path), names.is_some())).or_insert_with(|| {
            self.topics.push(TopicTotals {
                path,
                names: names.clone(),
                sums: UsageTotals::default(),
            });
            self.topics.len() - 1
        });
        self.topics[row].sums.add(sums);
        self.total.add(sums);
        Ok(())
    }

    /// Sorts the topics, and measures what `data_dirs` hold besides their partitions.
    pub(super) fn finish(
        &mut self,
        session: &mut Session,
        data_dirs: &BTreeSet<PathBuf>,
    ) -> Result<(), Failure> {
        self.topics.sort_by_key(|it| Reverse((it.sums.disk_bytes, it.sums.message_bytes)));
        let mut found = Vec::from_iter(data_dirs.iter().map(|it| (it, OutsideTopics::find(it))));
        for (data_dir, outside) in &mut found {
            for path in outside.shared.drain(..) {
                let disk_bytes = self.meter.bytes_on_disk(session, &path)?;
                self.shared.push(NonTopicDiskUsage {
                    path,
                    disk_bytes,
                    data_dir: data_dir.to_path_buf(),
                });
            }
        }
        // These come last, so that their hard links to the files above count nothing.
        for (data_dir, outside) in found {
            let row = |path, disk_bytes| NonTopicDiskUsage {
                path,
                disk_bytes,
                data_dir: data_dir.clone(),
            };
            let mut rows = vec![row(data_dir.clone(), outside.directory_bytes)];
            // A data directory inside this one has its own rows if it is listed too.
            for path in outside.other.into_iter().filter(|path| !data_dirs.contains(path)) {
                let disk_bytes = self.meter.further_bytes_on_disk(session, &path)?;
                rows.push(row(path, disk_bytes));
            }
            rows.sort_by_key(|it| Reverse(it.disk_bytes));
            self.other.extend(rows.into_iter().filter(|it| it.disk_bytes > 0));
        }
        let outside = self.shared.iter().chain(&self.other).map(|it| it.disk_bytes);
        self.all_disk_bytes = outside.fold(self.total.disk_bytes, u64::saturating_add);
        Ok(())
    }

    pub(super) fn print(&self, out: DynWriter<'_>, style: Style, is_wide: bool) -> io::Result<()> {
        let size =
            |bytes: u64| if is_wide { bytes.to_string() } else { HumanBytes(bytes).to_string() };
        let mut uses = HashMap::new();
        for names in self.topics.iter().filter_map(|it| it.names.as_ref()) {
            *uses.entry(names.to_string()).or_insert(0) += 1;
        }
        let columns = || COLUMNS.iter().filter(|column| (column.value)(&self.total) != Some(0));
        let row = |name, sums| {
            let cells = columns().map(|column| match ((column.value)(sums), &column.unit) {
                (None, _) => "unknown".to_owned(),
                (Some(count), Unit::Count) => count.to_string(),
                (Some(bytes), Unit::Bytes) => size(bytes),
            });
            Row { name, cells: cells.collect() }
        };
        let titles = columns().map(|column| column.title.to_owned()).collect();
        let mut rows = vec![Row { name: "STREAM/TOPIC".to_owned(), cells: titles }];
        rows.extend(self.topics.iter().map(|TopicTotals { path, names, sums }| {
            let name = match names.as_ref().map(ToString::to_string) {
                Some(names) if !is_wide && uses[&names] == 1 => names,
                Some(names) => format!("{names} {}", EscapedPath(path)),
                None => EscapedPath(path).to_string(),
            };
            row(name, sums)
        }));
        rows.push(row("total".to_owned(), &self.total));
        let width = if is_wide { usize::MAX } else { NARROW_WIDTH };
        let mut table = SummaryTable { out, style, width };
        table.print_rows(&rows)?;
        for (all, subject, named_max) in [
            (&self.shared, "on disk for all topics, not in the total", usize::MAX),
            (&self.other, "other files, not in the total", OTHER_FILES_NAMED_MAX),
        ] {
            for rows in all.chunk_by(|a, b| a.data_dir == b.data_dir) {
                let (named, rest) = rows.split_at(named_max.min(rows.len()));
                let mut entries = Vec::from_iter(
                    named.iter().map(|it| format!("{} {}", it.label(), size(it.disk_bytes))),
                );
                if !rest.is_empty() {
                    let bytes = rest.iter().map(|it| it.disk_bytes).sum();
                    entries.push(format!("{} more {}", rest.len(), size(bytes)));
                }
                let subject = match rows.len() == all.len() {
                    true => subject.to_owned(),
                    false => format!("{}: {subject}", EscapedPath(&rows[0].data_dir)),
                };
                table.print_note(&subject, &entries.join(", "))?;
            }
        }
        if self.all_disk_bytes > self.total.disk_bytes {
            table.print_note("on disk, the total and these", &size(self.all_disk_bytes))?;
        }
        Ok(())
    }
}

impl NonTopicDiskUsage {
    fn label(&self) -> String {
        match self.path.strip_prefix(&self.data_dir).unwrap_or(&self.path) {
            path if path.as_os_str().is_empty() => "directories".to_owned(),
            path => EscapedPath(path).to_string(),
        }
    }
}

impl UsageTotals {
    fn of_partition(
        session: &mut Session,
        meter: &mut DiskUsageMeter,
        partition: &Partition,
        listing: &PartitionListing,
    ) -> Result<UsageTotals, Failure> {
        let mut sums = UsageTotals { partitions: 1, ..UsageTotals::default() };
        if let Some((_, extent)) = listing.backlog.journal_path_and_summary() {
            (sums.journaled_messages, sums.journaled_bytes) = (extent.messages, extent.bytes);
            (sums.messages, sums.message_bytes) = (extent.messages, extent.bytes);
        }
        for listed in &listing.segments {
            sums.segments += 1;
            sums.messages += listed.messages;
            sums.message_bytes += listed.message_bytes;
            sums.preallocated_bytes = sums.preallocated_bytes.saturating_add(listed.zero_tail);
            if !partition.has_all_segments && !is_stdin(&listed.path) {
                sums.disk_bytes += meter.bytes_on_disk(session, &listed.path)?;
            }
        }
        if partition.has_all_segments {
            sums.disk_bytes = meter.bytes_on_disk(session, &partition.dir)?;
            if let Some(mut manifest) = local_manifest(&partition.dir) {
                // A segment that was listed and is being evicted counts as local.
                let first_listed = listing.segments.first().and_then(|it| it.offset_in_name);
                let first_local = &mut manifest.local.first_offset;
                *first_local = first_listed.map_or(*first_local, |it| it.min(*first_local));
                manifest.log_start = manifest.log_start.max(listing.visible_start);
                (sums.evicted_messages, sums.evicted_bytes.0) =
                    disk_usage::evicted_messages_and_bytes(&partition.dir, &manifest);
            }
        }
        Ok(sums)
    }

    fn add(&mut self, other: UsageTotals) {
        for (sum, value) in [
            (&mut self.partitions, other.partitions),
            (&mut self.segments, other.segments),
            (&mut self.messages, other.messages),
            (&mut self.message_bytes, other.message_bytes),
            (&mut self.preallocated_bytes, other.preallocated_bytes),
            (&mut self.disk_bytes, other.disk_bytes),
            (&mut self.journaled_messages, other.journaled_messages),
            (&mut self.journaled_bytes, other.journaled_bytes),
            (&mut self.evicted_messages, other.evicted_messages),
        ] {
            *sum = sum.saturating_add(value);
        }
        let known = self.evicted_bytes.0.zip(other.evicted_bytes.0);
        self.evicted_bytes.0 = known.map(|(sum, value)| sum.saturating_add(value));
    }
}

fn canonical_path(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
