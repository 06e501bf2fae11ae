//! Computes the repair plan for a partition from the contents of its files, without changing them.
//!
//! Each file consists of runs of batches with consecutive offsets. A file that is a single run from
//! its start, followed by nothing but zeros, is left unchanged. In any other file, each run becomes
//! a segment named after its first offset. Every segment then matches its name again, and offsets
//! are missing only between segments, where readers expect gaps.

use std::ops::Range;
use std::path::PathBuf;

use corelog_format::{BatchHeader, Manifest, Mark, gap_file_name, segment_file_name};

use crate::commands::verify::partition_report::OffsetRange;
use crate::failure::{EscapedPath, Failure};
use crate::scan::durable_mark::{self, DurableState};
use crate::scan::index_check::{IndexChecker, IndexState, IndexStatus};
use crate::scan::tiered::TieringState;
use crate::scan::visible_start::visible_start;
use crate::scan::walk::{Flow, SegmentExpectations, Verdict, WalkEvent, walk};
use crate::source::discover::{Partition, Segment};
use crate::source::{AccessOptions, Source};

/// A file that is fragmented into more [`ContiguousBatchRun`]s than this is left for manual
/// recovery.
const BATCH_RUNS_PER_FILE_MAX: usize = 10_000;

/// Adjacent batches in one file with consecutive offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContiguousBatchRun {
    pub(crate) byte_range: Range<u64>,
    /// The offsets of the messages.
    pub(crate) offsets: Range<u64>,
    pub(crate) batches: u64,
    pub(crate) last_timestamp: u64,
}

/// The result of scanning one segment file.
#[derive(Debug, Default)]
struct SegmentScan {
    verdict: Verdict,
    batch_runs: Vec<ContiguousBatchRun>,
    /// Whether the file has more than `BATCH_RUNS_PER_FILE_MAX` runs.
    is_too_fragmented: bool,
    file_len: u64,
    index: IndexStatus,
    /// The end offset of the last batch whose timestamp is not later than its predecessor's.
    last_time_regression_end_offset: Option<u64>,
    /// Whether a batch ends exactly at the durable mark's position and offset.
    has_batch_ending_at_durable_mark: bool,
    /// A description of the first damage.
    first_damage: Option<String>,
    has_unreadable_bytes: bool,
    /// The id of another partition whose batches the file holds.
    mismatched_partition_id: Option<u64>,
}

/// The planned replacement of one damaged file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileReplacement {
    pub(crate) path: PathBuf,
    /// The base offset in the file's name.
    pub(crate) offset_in_name: u64,
    pub(crate) original_len: u64,
    /// The runs to salvage, each as a segment of its own.
    pub(crate) salvaged_runs: Vec<ContiguousBatchRun>,
    /// A description of the first damage.
    pub(crate) reason: String,
}

/// The changes that repair a partition.
#[derive(Debug, Default)]
pub(crate) struct RepairPlan {
    /// The files to replace, sorted by name.
    pub(crate) replacements: Vec<FileReplacement>,
    /// The base offsets of the unchanged segments that get a new index.
    pub(crate) segments_to_reindex: Vec<u64>,
    /// The base offset of an empty segment to create, so that no offset is assigned twice.
    pub(crate) new_empty_segment_offset: Option<u64>,
    /// The new manifest, with its durable mark at the new end of the log.
    pub(crate) new_manifest: Option<Manifest>,
    /// The offsets that no batch holds after the repair, although the log continues beyond them.
    pub(crate) lost_offsets: Vec<OffsetRange>,
    /// The lost offset ranges that still need a `.gap` file, which lets consumers skip them.
    pub(crate) gap_files_to_create: Vec<Range<u64>>,
    /// Descriptions of the problems that the repair leaves unresolved.
    pub(crate) unresolved_problems: Vec<String>,
    /// Set if the partition is damaged, but someone else must act first. Such a plan changes
    /// nothing.
    pub(crate) deferral: Option<Deferral>,
}

/// Who must act before a partition can be repaired.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Deferral {
    /// The broker can restore the damaged data from the bucket.
    ToBroker,
    /// The end of the log depends on a misplaced file, which the operator must rename or move.
    ToOperator,
}

impl RepairPlan {
    fn deferred(to: Deferral, unresolved_problems: Vec<String>) -> RepairPlan {
        RepairPlan { unresolved_problems, deferral: Some(to), ..RepairPlan::default() }
    }

    /// Returns this plan or, if it would lose offsets that the bucket may have, a deferred plan
    /// without changes.
    pub(crate) fn leave_to_broker_if_in_bucket(self, tiered: &TieringState) -> RepairPlan {
        let remedy = |lost: &OffsetRange| tiered.recovery_advice(&(lost.from..lost.to?));
        let mut unresolved: Vec<_> = self.lost_offsets.iter().filter_map(remedy).collect();
        if unresolved.is_empty() {
            return self;
        }
        unresolved.push(
            "then run this command again for any other damage; add --ignore-bucket only if the \
             bucket has no sound copy"
                .to_owned(),
        );
        RepairPlan::deferred(Deferral::ToBroker, unresolved)
    }

    /// Whether the partition needs a repair, by this plan or by someone else.
    pub(crate) fn is_needed(&self) -> bool {
        self.deferral.is_some() || !self.is_empty()
    }

    /// Whether the plan changes nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.gap_files_to_create.is_empty()
            && self.replacements.is_empty()
            && self.segments_to_reindex.is_empty()
            && self.new_empty_segment_offset.is_none()
            && self.new_manifest.is_none()
    }
}

/// A segment as it will be after the repair.
struct SegmentAfterRepair {
    offsets: Range<u64>,
    len_bytes: u64,
    last_timestamp: u64,
}

impl SegmentAfterRepair {
    /// Describes a file that the repair leaves unchanged. `runs` can have several entries if the
    /// file is damaged but cannot be repaired.
    fn from_unchanged_file(named_offset: u64, runs: &[ContiguousBatchRun]) -> SegmentAfterRepair {
        let start = runs.first().map_or(named_offset, |run| run.offsets.start);
        let end = runs.iter().map(|run| run.offsets.end).max().unwrap_or(named_offset);
        SegmentAfterRepair {
            offsets: start..end,
            len_bytes: runs.last().map_or(0, |run| run.byte_range.end),
            last_timestamp: runs.iter().map(|run| run.last_timestamp).max().unwrap_or(0),
        }
    }
}

/// A file that the repair leaves unchanged, although its batches do not belong under its name. The
/// durable mark may only move to a segment after it.
struct MisplacedFile {
    named_offset: u64,
    end_offset: u64,
}

impl MisplacedFile {
    fn is_before(&self, segment: u64) -> bool {
        self.named_offset < segment && self.end_offset <= segment
    }
}

/// Scans every file of the partition and computes the plan. If this process holds the locks,
/// `access` must have `ignore_locks` set.
pub(crate) fn plan_repair(
    partition: &Partition,
    durable: &DurableState,
    access: AccessOptions,
) -> Result<RepairPlan, Failure> {
    // Skip local files that remain from evicted segments. The engine compares such a file with its
    // object in the bucket, so it must stay unchanged.
    let mut files = Vec::new();
    let evicted = TieringState::read(&partition.dir).evicted_offsets;
    for segment in &partition.segments {
        let Some(named_offset) =
            segment.offset_in_name.filter(|named_offset| !evicted.contains(named_offset))
        else {
            continue;
        };
        files.push((
            segment,
            named_offset,
            scan_segment(partition, segment, (durable, access), &[])?,
        ));
    }
    let mut taken: Vec<Range<u64>> = files
        .iter()
        .filter(|(.., scan)| scan.is_clean())
        .flat_map(|(.., scan)| scan.batch_runs.iter().map(|run| run.offsets.clone()))
        .collect();
    let mut plan = RepairPlan::default();
    let mut after = Vec::new();
    let mut pending = Vec::new();
    let mut damaged_names = Vec::new();
    let mut misplaced = Vec::new();
    let mut mark_matches_data = durable.mark().is_none_or(|mark| mark.position == 0);
    let mut time_regression_end = None;
    for (segment, named_offset, mut scan) in files {
        if !scan.is_clean() && scan.batch_runs.iter().any(|run| overlaps_any(&taken, &run.offsets))
        {
            scan = self::scan_segment(partition, segment, (durable, access), &taken)?;
        }
        mark_matches_data |= scan.has_batch_ending_at_durable_mark;
        time_regression_end = time_regression_end.max(scan.last_time_regression_end_offset);
        damaged_names.extend((!scan.is_clean()).then_some(named_offset));
        if scan.record_if_unrepairable(&mut plan, segment) || scan.is_clean() {
            if scan.index.state != IndexState::Ok && !scan.batch_runs.is_empty() {
                if scan.index.is_faulty() { &mut plan.segments_to_reindex } else { &mut pending }
                    .push(named_offset);
            }
            let unchanged = SegmentAfterRepair::from_unchanged_file(named_offset, &scan.batch_runs);
            if unchanged.offsets.start != named_offset || scan.mismatched_partition_id.is_some() {
                misplaced.push(MisplacedFile { named_offset, end_offset: unchanged.offsets.end });
            }
            after.push(unchanged);
            continue;
        }
        taken.extend(scan.batch_runs.iter().map(|run| run.offsets.clone()));
        plan.replacements.push(FileReplacement {
            path: segment.path.clone(),
            offset_in_name: named_offset,
            original_len: scan.file_len,
            salvaged_runs: scan.batch_runs,
            reason: scan
                .first_damage
                .unwrap_or_else(|| "its batches belong to another segment".to_string()),
        });
    }
    for file in plan.take_replacements_with_name_conflicts(&damaged_names) {
        let named_offset = file.offset_in_name;
        let unchanged = SegmentAfterRepair::from_unchanged_file(named_offset, &file.salvaged_runs);
        misplaced.push(MisplacedFile { named_offset, end_offset: unchanged.offsets.end });
        after.push(unchanged);
    }
    let salvaged = plan.replacements.iter().flat_map(|replacement| &replacement.salvaged_runs);
    after.extend(salvaged.map(|run| SegmentAfterRepair {
        offsets: run.offsets.clone(),
        len_bytes: run.byte_range.end - run.byte_range.start,
        last_timestamp: run.last_timestamp,
    }));
    after.sort_by_key(|after| after.offsets.start);
    if let (Some(log_start), Some(first)) = (durable.first_local_offset(), after.first())
        && log_start < first.offsets.start
    {
        plan.lost_offsets.push(OffsetRange { from: log_start, to: Some(first.offsets.start) });
    }
    plan.record_gaps_and_overlaps(&after);
    if let Some(manifest) = durable.manifest() {
        plan.plan_durable_mark(manifest, &after, mark_matches_data, time_regression_end);
    }
    if let Some(Manifest { mark, .. }) = plan.new_manifest
        && !misplaced.iter().all(|file| file.is_before(mark.segment))
    {
        return Ok(RepairPlan::deferred(Deferral::ToOperator, plan.unresolved_problems));
    }
    // Offsets before the first retained one are not lost, even if an interrupted trim or eviction
    // has left older files behind. Neither is a gap in which all messages are deleted.
    let start = visible_start(partition);
    plan.lost_offsets.retain_mut(|lost| {
        lost.from = lost.from.max(durable.first_local_offset().unwrap_or(0));
        !lost.is_below(lost.from.max(start))
    });
    // Record gaps only if nothing is unresolved, because a file that was left unchanged may still
    // hold the offsets that seem lost.
    if plan.unresolved_problems.is_empty() {
        let lost = plan.lost_offsets.iter().filter_map(|lost| Some(lost.from..lost.to?));
        plan.gap_files_to_create =
            lost.filter(|gap| !partition.dir.join(gap_file_name(gap)).exists()).collect();
    }
    // A pending index (one that the engine has not finished yet) does not need a repair by itself.
    // But a repair may seal its segment, so any repair also writes these indexes.
    if !plan.is_empty() {
        plan.segments_to_reindex.extend(pending);
    }
    Ok(plan)
}

impl SegmentScan {
    /// Whether the file is empty, or a single run from its start that is followed only by zeros.
    fn is_clean(&self) -> bool {
        self.verdict == Verdict::Clean
    }

    /// Whether the file must be left unchanged even if it is damaged. If so, adds the reason to
    /// `plan`.
    fn record_if_unrepairable(&self, plan: &mut RepairPlan, segment: &Segment) -> bool {
        let why = if self.has_unreadable_bytes {
            "parts of it are unreadable, and the error may be temporary".to_string()
        } else if self.is_too_fragmented {
            "it has more than 10,000 fragments; use corelog-dump extract to recover data"
                .to_string()
        } else if let Some(foreign) = self.mismatched_partition_id {
            format!("its batches belong to partition {foreign}, so it is in the wrong directory")
        } else {
            return false;
        };
        plan.unresolved_problems
            .push(format!("{}: left unchanged: {why}", EscapedPath(&segment.path)));
        true
    }

    /// Adds a batch to the runs, unless it overlaps `taken`, the offsets that other files already
    /// hold.
    fn add_batch(
        &mut self,
        at: u64,
        header: &BatchHeader,
        mark: Option<Mark>,
        taken: &[Range<u64>],
    ) {
        let offsets = header.base_offset..header.end_offset().unwrap_or(u64::MAX);
        if overlaps_any(taken, &offsets) {
            return;
        }
        let end = at + header.batch_length;
        let last_timestamp = header.base_timestamp;
        let is_full = self.batch_runs.len() == BATCH_RUNS_PER_FILE_MAX;
        match self.batch_runs.last_mut() {
            Some(run) if run.byte_range.end == at && run.offsets.end == offsets.start => {
                (run.byte_range.end, run.offsets.end) = (end, offsets.end);
                run.last_timestamp = run.last_timestamp.max(last_timestamp);
                run.batches += 1;
            }
            _ if is_full => self.is_too_fragmented = true,
            _ => {
                let run =
                    ContiguousBatchRun { byte_range: at..end, offsets, batches: 1, last_timestamp };
                self.batch_runs.push(run);
            }
        }
        let is_first = self.batch_runs.len() == 1 && self.batch_runs[0].byte_range.start == 0;
        if let Some(mark) = mark.filter(|_| is_first) {
            let run = &self.batch_runs[0];
            self.has_batch_ending_at_durable_mark |=
                (run.byte_range.end, run.offsets.end) == (mark.position, mark.next_offset);
        }
    }
}

/// Scans one file. The durable mark does not affect which batches are found.
fn scan_segment(
    partition: &Partition,
    segment: &Segment,
    (durable, access): (&DurableState, AccessOptions),
    taken: &[Range<u64>],
) -> Result<SegmentScan, Failure> {
    let mut index = IndexChecker::open(segment, durable, access);
    let mut source = Source::open_for_full_scan(&segment.path, segment.symlink_policy, access)?;
    let mut scan = SegmentScan { file_len: source.len(), ..SegmentScan::default() };
    let mark = durable.mark().filter(|mark| Some(mark.segment) == segment.offset_in_name);
    let expectations = SegmentExpectations {
        durable_len: 0,
        monotonic_time_from_position: u64::MAX,
        ..durable_mark::segment_expectations(partition, segment, durable)
    };
    let walked = walk(&mut source, expectations, &mut |event| {
        match event {
            WalkEvent::Batch { position: at, batch, findings } => {
                let header = batch.header();
                index.check_batch(at, header);
                scan.add_batch(at, header, mark, taken);
                if partition.id.is_some_and(|id| id != header.partition_id) {
                    scan.mismatched_partition_id = Some(header.partition_id);
                }
                if findings.time_went_back {
                    scan.last_time_regression_end_offset = header.end_offset();
                }
            }
            WalkEvent::Damage { position: at, why, .. } => {
                index.record_damage(at);
                scan.first_damage.get_or_insert_with(|| format!("damage at {at}: {why}"));
            }
        }
        Ok(Flow::Continue)
    })?;
    scan.index = index.finish(walked.valid_end_position).0;
    scan.has_unreadable_bytes = !source.unreadable_ranges().is_empty();
    scan.verdict = if scan.has_unreadable_bytes { Verdict::Corrupt } else { walked.verdict };
    Ok(scan)
}

impl RepairPlan {
    /// Removes and returns each file from which a segment would be salvaged under the name of
    /// another damaged file. Installing that segment could overwrite the other file before its
    /// batches are salvaged. `names` has the offsets in the names of all damaged files.
    fn take_replacements_with_name_conflicts(&mut self, names: &[u64]) -> Vec<FileReplacement> {
        let taken_name = |file: &FileReplacement| {
            let mut starts = file.salvaged_runs.iter().map(|run| run.offsets.start);
            starts.find(|start| *start != file.offset_in_name && names.contains(start))
        };
        let conflicting =
            Vec::from_iter(self.replacements.extract_if(.., |file| taken_name(file).is_some()));
        self.unresolved_problems.extend(conflicting.iter().filter_map(|file| {
            let path = EscapedPath(&file.path);
            let taken = taken_name(file)?;
            let remedy = match file.salvaged_runs[0].offsets.start == taken {
                true => "exchange the names of the two files once",
                false => "move that file out of the directory, which gives up any messages in it,",
            };
            let name = segment_file_name(taken);
            Some(format!(
                "{path}: left unchanged: its batches need the name of the damaged file {name}; \
                 {remedy} and run again"
            ))
        }));
        conflicting
    }

    /// Records the offsets that will be missing between segments, or stored in two segments, after
    /// the repair.
    fn record_gaps_and_overlaps(&mut self, after: &[SegmentAfterRepair]) {
        for pair in after.windows(2) {
            let end = pair[0].offsets.end;
            let start = pair[1].offsets.start;
            if end < start {
                self.lost_offsets.push(OffsetRange { from: end, to: Some(start) });
            } else if end > start {
                self.unresolved_problems
                    .push(format!("offsets {start} to {} are stored in two files", end - 1));
            }
        }
    }

    /// Decides where the durable mark must be after the repair. The mark must not cover data that
    /// is gone, and no offset may be assigned twice. No segment after the mark may follow a gap,
    /// because recovery would quarantine it.
    fn plan_durable_mark(
        &mut self,
        manifest: &Manifest,
        after: &[SegmentAfterRepair],
        mark_matches_data: bool,
        time_regression_end: Option<u64>,
    ) {
        let mark = manifest.mark;
        let at = after.partition_point(|after| after.offsets.start < mark.segment);
        let marked = after.get(at).filter(|after| after.offsets.start == mark.segment);
        let later = &after[at + usize::from(marked.is_some())..];
        let mut next = marked.map_or(mark.segment, |after| after.offsets.end);
        let continues = later.iter().all(|after| {
            let fits = after.offsets.start == next || after.len_bytes == 0;
            next = next.max(after.offsets.end);
            fits
        });
        let mark_segment_exists = marked.is_some() || mark.position == 0;
        let regressions_are_below_mark =
            time_regression_end.is_none_or(|end| end <= mark.next_offset);
        // If no batch remains, the log still starts at the same offset.
        let log_end = after.iter().map(|after| after.offsets.end).max();
        let log_end = log_end.unwrap_or(manifest.first_offset);
        if mark_matches_data && mark_segment_exists && continues && regressions_are_below_mark {
            // The durable mark stays unchanged, even if it is at the start of a segment that does
            // not exist, because the engine creates that segment. Any offsets between the last
            // batch and the mark are lost.
            if log_end < mark.next_offset {
                self.lost_offsets.push(OffsetRange { from: log_end, to: Some(mark.next_offset) });
            }
            return;
        }
        let last = after.iter().rfind(|after| after.len_bytes > 0);
        let end = last.map_or(0, |last| last.offsets.end);
        let next_offset = mark.next_offset.max(end);
        let named = after.iter().map(|after| after.offsets.start).max().unwrap_or(0);
        let next_offset = next_offset.max(named);
        let times = after.iter().map(|after| after.last_timestamp);
        let last_timestamp = times.max().unwrap_or(0).max(mark.last_timestamp);
        let (segment, position) = match last.filter(|last| last.offsets.end == next_offset) {
            Some(last) => (last.offsets.start, last.len_bytes),
            None => (next_offset, 0),
        };
        if position == 0 && !after.iter().any(|after| after.offsets.start == segment) {
            self.new_empty_segment_offset = Some(segment);
        }
        let adopted_end = manifest.adopted_end.max(time_regression_end.unwrap_or(0));
        let mark = Mark { segment, position, next_offset, last_timestamp };
        let sequence = manifest.sequence + 1;
        self.new_manifest = Some(Manifest { sequence, adopted_end, mark, ..*manifest });
        let from = last.map_or(log_end, |_| end);
        if from < next_offset {
            self.lost_offsets.push(OffsetRange { from, to: Some(next_offset) });
        }
    }
}

fn overlaps_any(taken: &[Range<u64>], offsets: &Range<u64>) -> bool {
    taken.iter().any(|taken| taken.start < offsets.end && offsets.start < taken.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_of_a_file_left_unrepaired_spans_all_batches_and_has_the_latest_timestamp() {
        let runs =
            [(0..400, 0..2, 10), (800..1200, 4..6, 30)].map(|(byte_range, offsets, time)| {
                ContiguousBatchRun { byte_range, offsets, batches: 1, last_timestamp: time }
            });
        let segment = SegmentAfterRepair::from_unchanged_file(0, &runs);
        assert_eq!((segment.offsets, segment.len_bytes, segment.last_timestamp), (0..6, 1200, 30));
    }
}
