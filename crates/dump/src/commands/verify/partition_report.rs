//! The report of `verify` on a partition as a whole.

use std::fmt::{self, Display};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use corelog_format::{Manifest, Mark, OffsetFileError};
use schemars::JsonSchema;
use serde::Serialize;

use crate::commands::verify::continuity::{
    current_first_offset, was_segment_created_since_listing,
};
use crate::commands::verify::report::SegmentReport;
use crate::failure::EscapedPath;
use crate::output::finding::Finding;
use crate::output::json;
use crate::output::line_wrap::WrappedLine;
use crate::output::topic_names::{self, TopicNames};
use crate::scan::durable_mark::DurableState;
use crate::scan::gap_detection::AcceptedLosses;
use crate::scan::journal::backlog::{Backlog, RecordSummary};
use crate::scan::metadata_files::{
    self, IggyConsumerOffsets, RecordStatus, StoredOffsets, TwoSlotRecord,
};
use crate::scan::tiered::TieringState;
use crate::scan::walk::Verdict;
use crate::source::discover::Partition;

/// The maximum number of offset gaps, overlaps, ignored directory entries and findings that are
/// listed.
const ITEMS_PER_LIST_MAX: usize = 1_000;

/// The offsets `from..to`. `to` is null if the end is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct OffsetRange {
    pub(crate) from: u64,
    pub(crate) to: Option<u64>,
}

impl From<&Range<u64>> for OffsetRange {
    fn from(offsets: &Range<u64>) -> OffsetRange {
        OffsetRange { from: offsets.start, to: Some(offsets.end) }
    }
}

impl Display for OffsetRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to {
            Some(to) => write!(f, "offsets {} to {}", self.from, to.saturating_sub(1)),
            None => write!(f, "offsets {} and later", self.from),
        }
    }
}

impl OffsetRange {
    /// Whether all of these offsets are known to be below `offset`.
    pub(crate) fn is_below(&self, offset: u64) -> bool {
        self.to.is_some_and(|to| to <= offset)
    }
}

/// The report on a partition.
#[derive(Debug)]
pub(crate) struct PartitionReport {
    pub(super) path: PathBuf,
    pub(super) names: Option<Arc<TopicNames>>,
    id: Option<u64>,
    manifest: TwoSlotRecord<Manifest>,
    consumer_offsets: StoredOffsets,
    iggy_consumer_offsets: IggyConsumerOffsets,
    ignored_dir_entries: Vec<String>,
    /// Offset ranges that no readable batch holds, although later offsets exist or were durable.
    pub(crate) offset_gaps: Vec<OffsetRange>,
    /// The entries of `offset_gaps` that a `.gap` file records as lost.
    pub(super) accepted_losses: Vec<OffsetRange>,
    /// Offsets that two files hold.
    overlaps: Vec<OffsetRange>,
    findings: Vec<Finding>,
    /// The path of the journal, and a summary of the batches that are only in that journal.
    pub(super) backlog: Option<(PathBuf, RecordSummary)>,
    /// Offsets that were synced to a journal and are lost.
    lost_in_journal: Vec<OffsetRange>,
    /// The offsets that are still retained, but were evicted and are only in the bucket.
    pub(super) bucket_only_offsets: Range<u64>,
    /// The messages below this offset are deleted, although they may still be stored. 0 if there
    /// are none.
    visible_start: u64,
}

impl PartitionReport {
    /// Creates the report by reading the manifest and the consumer offsets of `partition`.
    pub(crate) fn read(partition: &Partition) -> PartitionReport {
        let path = partition.dir.clone();
        let manifest = metadata_files::read_manifest(&path);
        let incarnation = manifest.value().map(|manifest| manifest.incarnation);
        PartitionReport {
            manifest,
            consumer_offsets: metadata_files::read_stored_offsets(&path, incarnation),
            iggy_consumer_offsets: metadata_files::read_iggy_consumer_offsets(&path),
            path,
            names: partition.names.clone(),
            id: partition.id,
            ignored_dir_entries: partition.ignored_entry_messages.clone(),
            offset_gaps: Vec::new(),
            accepted_losses: Vec::new(),
            overlaps: Vec::new(),
            findings: Vec::new(),
            backlog: None,
            lost_in_journal: Vec::new(),
            bucket_only_offsets: 0..0,
            visible_start: 0,
        }
    }

    /// Adds the partition's batches that are in journals. Call it before
    /// [`PartitionReport::run_cross_file_checks`].
    pub(crate) fn add_backlog(&mut self, backlog: &Backlog) {
        self.backlog = backlog
            .journal_path_and_summary()
            .map(|(journal, extent)| (journal.to_path_buf(), extent));
        for lost in &backlog.lost_offsets {
            push_capped(&mut self.lost_in_journal, lost.into());
        }
    }

    /// True if one of the partition's `segments` is damaged, or if a manifest, stored offsets or
    /// journaled batches are lost. A torn manifest slot alone loses nothing.
    pub(crate) fn is_damaged_with(&self, segments: &[SegmentReport]) -> bool {
        segments.iter().any(|it| it.verdict != Verdict::Clean)
            || !self.lost_in_journal.is_empty()
            || self.findings.iter().any(|finding| match finding.kind {
                "manifest_damaged" => self.manifest.is_unrecoverable(),
                "tier_manifest_damaged" => true,
                what => what.starts_with("consumer_offsets_"),
            })
    }

    /// Returns the data directory that contains the partition.
    pub(crate) fn data_dir(&self) -> Option<PathBuf> {
        metadata_files::data_dir_of_partition(&self.path)
    }

    /// Runs the checks that need the reports on all files of the partition.
    pub(crate) fn run_cross_file_checks(
        &mut self,
        reports: &[SegmentReport],
        durable: &DurableState,
        visible_start: u64,
    ) {
        self.find_offset_gaps_and_overlaps(reports, durable);
        self.offset_gaps.retain(|gap| !gap.is_below(visible_start));
        if !self.offset_gaps.is_empty() {
            let losses = AcceptedLosses::read(&self.path);
            let is_accepted =
                |it: &OffsetRange| it.to.is_some_and(|to| losses.contains(&(it.from..to)));
            self.accepted_losses = self.offset_gaps.iter().copied().filter(is_accepted).collect();
        }
        let mut add_findings = |what, problems: Vec<String>| {
            self.findings.extend(problems.into_iter().map(|why| Finding::new(what, why)));
        };
        add_findings("manifest_damaged", self.manifest.problems());
        let tiered = TieringState::read(&self.path);
        let holes = self.offset_gaps.iter().filter_map(|hole| Some(hole.from..hole.to?));
        add_findings(
            "repairable_from_bucket",
            holes.filter_map(|hole| tiered.recovery_advice(&hole)).collect(),
        );
        let replace =
            |why| format!("tier-manifest {why}; start the broker with --tier to replace it");
        add_findings(
            "tier_manifest_damaged",
            tiered.cached_bucket_manifest_error.iter().map(replace).collect(),
        );
        let evicted = tiered.evicted_offsets;
        self.bucket_only_offsets = evicted.start.max(visible_start)..evicted.end;
        let mut problems = self.consumer_offsets.record.problems();
        if let Some(OffsetFileError::Blank) = self.consumer_offsets.error {
            problems.push("is empty".to_owned());
        }
        let named = problems.iter().map(|why| format!("consumer_offsets {why}"));
        add_findings("consumer_offsets_damaged", named.collect());
        add_findings(
            "consumer_offsets_damaged",
            std::mem::take(&mut self.iggy_consumer_offsets.problems),
        );
        let incarnation = self.manifest.value().map(|manifest| manifest.incarnation);
        if let (Some(OffsetFileError::OtherIncarnation(other)), Some(incarnation)) =
            (&self.consumer_offsets.error, incarnation)
        {
            let why = format!(
                "consumer offsets are from incarnation {other}, but the manifest has {incarnation}"
            );
            add_findings("consumer_offsets_of_another_life", vec![why]);
        }
        // Report a consumer offset beyond the end of the log, which the next startup clamps. Skip
        // this for a running engine: it also serves messages from memory, so its consumers may be
        // ahead of the files.
        let mark = self.manifest.value().map(|manifest| manifest.mark.next_offset);
        let end = reports.iter().filter_map(SegmentReport::next_offset).max().max(mark);
        let journaled = self.backlog.as_ref().map(|(_, extent)| extent.last_offset + 1);
        let end = end.max(journaled).max(self.lost_in_journal.last().and_then(|lost| lost.to));
        self.visible_start = visible_start.min(end.unwrap_or(0));
        self.lost_in_journal.retain(|lost| !lost.is_below(visible_start));
        let stored =
            self.consumer_offsets.record.value().into_iter().flat_map(|table| &table.entries);
        let highest =
            stored.map(|entry| entry.offset).max().max(self.iggy_consumer_offsets.highest_offset);
        if let (Some(highest), Some(end)) = (highest, end)
            && highest >= end.max(1)
            && !reports.iter().any(|report| report.may_be_written)
        {
            let why = format!("consumer offset {highest} is stored, but the log ends before {end}");
            add_findings("consumer_offset_beyond_the_end", vec![why]);
        }
    }

    /// Finds missing and duplicated offsets between the files. `durable` was read before the files.
    /// A running engine may since have deleted old segments and created new ones; neither counts as
    /// a hole.
    fn find_offset_gaps_and_overlaps(&mut self, reports: &[SegmentReport], durable: &DurableState) {
        // The log starts at the manifest's first offset.
        let mut next = self.manifest.value().map(|manifest| manifest.first_offset);
        let lowest_offset = reports.iter().filter_map(|report| report.first_offset).min();
        if lowest_offset.is_some_and(|first| next.is_some_and(|next| first < next)) {
            // Segments remain from before the manifest's first offset. They are reported as
            // separate findings, so do not report them as overlaps too.
            next = None;
        }
        let start = current_first_offset(&self.path);
        for report in reports {
            for lost in &report.lost_offsets {
                push_capped(&mut self.offset_gaps, *lost);
            }
            let (Some(first), Some(last)) = (report.first_offset, report.last_offset) else {
                continue;
            };
            match next {
                Some(next) if first > next.max(start) => {
                    push_capped(
                        &mut self.offset_gaps,
                        OffsetRange { from: next.max(start), to: Some(first) },
                    );
                }
                Some(next) if first < next => {
                    let to = next.min(last.saturating_add(1));
                    push_capped(&mut self.overlaps, OffsetRange { from: first, to: Some(to) });
                }
                _ => {}
            }
            next = next.max(last.checked_add(1));
        }
        // The log must reach at least to the durable mark.
        let mark = durable.mark().map(|mark| mark.next_offset);
        let has_open_ended_hole = self.offset_gaps.iter().any(|hole| hole.to.is_none());
        if let (Some(from), Some(to), false) =
            (next.map(|it| it.max(start)), mark, has_open_ended_hole)
            && from < to
            && !was_segment_created_since_listing(reports, &self.path, from)
        {
            push_capped(&mut self.offset_gaps, OffsetRange { from, to: Some(to) });
        }
        self.offset_gaps.extend(&self.lost_in_journal);
        self.offset_gaps.sort_by_key(|hole| (hole.from, hole.to.unwrap_or(u64::MAX)));
        self.offset_gaps.dedup();
    }
}

fn push_capped(list: &mut Vec<OffsetRange>, one: OffsetRange) {
    if list.len() < ITEMS_PER_LIST_MAX {
        list.push(one);
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct PartitionJson {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    #[serde(flatten, serialize_with = "topic_names::serialize_shared")]
    names: Option<Arc<TopicNames>>,
    partition_id: Option<u64>,
    manifest: ManifestJson,
    consumer_offsets: ConsumerOffsetsJson,
    /// Offsets that no readable batch holds, although later offsets exist or were durable.
    holes: Vec<OffsetRange>,
    /// Offsets that two files hold.
    overlaps: Vec<OffsetRange>,
    ignored: Vec<String>,
    findings: Vec<Finding>,
    /// The file that holds `journal_only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    journal_only: Option<RecordSummary>,
    /// The messages below it are deleted, although they may still be stored.
    #[serde(skip_serializing_if = "json::is_zero")]
    visible_start: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    accepted_losses: Vec<OffsetRange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_only: Option<OffsetRange>,
}

#[derive(Serialize, JsonSchema)]
struct ManifestJson {
    #[serde(flatten)]
    status: RecordStatus,
    #[serde(flatten)]
    value: Option<ManifestValue>,
}

#[derive(Serialize, JsonSchema)]
struct ManifestValue {
    incarnation: u64,
    first_offset: u64,
    adopted_end: u64,
    #[serde(with = "DurableMark")]
    mark: Mark,
}

#[derive(Serialize, JsonSchema)]
#[serde(remote = "Mark")]
struct DurableMark {
    segment: u64,
    position: u64,
    next_offset: u64,
    last_timestamp: u64,
}

#[derive(Serialize, JsonSchema)]
struct ConsumerOffsetsJson {
    #[serde(flatten)]
    status: RecordStatus,
    entries: Option<usize>,
    incarnation: Option<u64>,
    /// The number of valid offset files of an Iggy server.
    reference_files: u64,
}

impl From<PartitionReport> for PartitionJson {
    fn from(report: PartitionReport) -> PartitionJson {
        let table = report.consumer_offsets.record.value();
        let manifest = report.manifest.value().map(
            |&Manifest { incarnation, first_offset, adopted_end, mark, .. }| ManifestValue {
                incarnation,
                first_offset,
                adopted_end,
                mark,
            },
        );
        PartitionJson {
            path: report.path,
            names: report.names,
            partition_id: report.id,
            manifest: ManifestJson { status: report.manifest.status(), value: manifest },
            consumer_offsets: ConsumerOffsetsJson {
                status: report.consumer_offsets.record.status(),
                entries: table.map(|table| table.entries.len()),
                incarnation: table.map(|table| table.incarnation),
                reference_files: report.iggy_consumer_offsets.valid_file_count,
            },
            holes: report.offset_gaps,
            overlaps: report.overlaps,
            ignored: report.ignored_dir_entries.into_iter().take(ITEMS_PER_LIST_MAX).collect(),
            findings: report.findings.into_iter().take(ITEMS_PER_LIST_MAX).collect(),
            journal: report.backlog.as_ref().map(|(path, _)| path.to_string_lossy().into_owned()),
            journal_only: report.backlog.map(|(_, summary)| summary),
            visible_start: report.visible_start,
            accepted_losses: report.accepted_losses,
            bucket_only: Some(&report.bucket_only_offsets)
                .filter(|it| !it.is_empty())
                .map(Into::into),
        }
    }
}

/// The report as text: one line each for the visible start, the journal backlog and every problem.
impl Display for PartitionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = EscapedPath(&self.path);
        if self.visible_start > 0 {
            let details = format!("the messages below offset {} are deleted", self.visible_start);
            writeln!(f, "{}", WrappedLine(format!("start     {path}"), details))?;
        }
        if let Some((_, extent)) = &self.backlog {
            let details = format!("{extent} only in the journal");
            writeln!(f, "{}", WrappedLine(format!("journal   {path}"), details))?;
        }
        if !self.bucket_only_offsets.is_empty() {
            let offsets = OffsetRange::from(&self.bucket_only_offsets);
            let details = format!("{offsets} only in the bucket, not checked");
            writeln!(f, "{}", WrappedLine(format!("bucket    {path}"), details))?;
        }
        for (what, list) in
            [("lost or unreadable", &self.offset_gaps), ("stored twice", &self.overlaps)]
        {
            for range in list {
                let note =
                    if self.accepted_losses.contains(range) { " (accepted loss)" } else { "" };
                writeln!(f, "          {path}: {range} {what}{note}")?;
            }
        }
        for Finding { detail, .. } in self.findings.iter().take(ITEMS_PER_LIST_MAX) {
            writeln!(f, "          {path}: finding: {detail}")?;
        }
        Ok(())
    }
}
