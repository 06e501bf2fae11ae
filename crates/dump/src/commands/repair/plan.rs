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
use crate::scan::index_check::{IndexCheck, IndexState};
use crate::scan::tiered::TieringState;
use crate::scan::walk::{Flow, SegmentFacts, Verdict, WalkEvent, walk};
use crate::source::discover::{Partition, Segment};
use crate::source::{AccessOptions, Source};

/// A file that is fragmented into more [`BatchRun`]s than this is left for manual recovery.
const RUNS_MAX: usize = 10_000;

/// Adjacent batches in one file with consecutive offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchRun {
    pub(crate) range: Range<u64>,
    /// The offsets of the messages.
    pub(crate) offsets: Range<u64>,
    pub(crate) batches: u64,
    pub(crate) last_timestamp: u64,
}

/// The result of scanning one segment file.
#[derive(Debug)]
struct SegmentScan {
    verdict: Verdict,
    runs: Vec<BatchRun>,
    /// Whether the file has more than `RUNS_MAX` runs.
    has_too_many_runs: bool,
    len: u64,
    index: IndexState,
    /// The end offset of the last batch whose timestamp is not later than its predecessor's.
    time_regression_end: Option<u64>,
    /// Whether a batch ends exactly at the durable mark's position and offset.
    matches_mark: bool,
    /// A description of the first damage.
    first_damage: Option<String>,
    unreadable: bool,
    /// The id of another partition whose batches the file holds.
    foreign_partition: Option<u64>,
}

/// The planned replacement of one damaged file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileReplacement {
    pub(crate) path: PathBuf,
    /// The base offset in the file's name.
    pub(crate) named_offset: u64,
    pub(crate) len: u64,
    /// The runs to salvage, each as a segment of its own.
    pub(crate) runs: Vec<BatchRun>,
    /// A description of the first damage.
    pub(crate) reason: String,
}

impl FileReplacement {
    /// Whether the replacement only truncates the file.
    pub(crate) fn is_truncation(&self) -> bool {
        matches!(&self.runs[..], [run] if run.range.start == 0 && run.offsets.start == self.named_offset)
    }
}

/// The changes that repair a partition.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The files to replace, sorted by name.
    pub(crate) replacements: Vec<FileReplacement>,
    /// The base offsets of the unchanged segments that get a new index.
    pub(crate) reindex: Vec<u64>,
    /// The base offset of an empty segment to create, so that no offset is assigned twice.
    pub(crate) empty_segment: Option<u64>,
    /// The new manifest, with its durable mark at the new end of the log.
    pub(crate) manifest: Option<Manifest>,
    /// The offsets that no batch holds after the repair, although the log continues beyond them.
    pub(crate) lost: Vec<OffsetRange>,
    /// The lost offset ranges that still need a `.gap` file, which lets consumers skip them.
    pub(crate) gaps: Vec<Range<u64>>,
    /// Descriptions of the problems that the repair leaves unresolved.
    pub(crate) unresolved: Vec<String>,
    /// Whether the repair is left to the broker, which can restore the damaged data from the
    /// bucket. Such a plan changes nothing.
    pub(crate) is_deferred: bool,
}

impl Plan {
    /// Returns this plan or, if it would lose offsets that the bucket may have, a deferred plan
    /// without changes.
    pub(crate) fn defer_if_in_bucket(self, tiered: &TieringState) -> Plan {
        let remedy = |lost: &OffsetRange| tiered.recovery_advice(&(lost.from..lost.to?));
        let mut unresolved: Vec<_> = self.lost.iter().filter_map(remedy).collect();
        if unresolved.is_empty() {
            return self;
        }
        unresolved.push(
            "then run this command again for any other damage; add --ignore-bucket only if the \
             bucket has no sound copy"
                .to_owned(),
        );
        Plan { unresolved, is_deferred: true, ..Plan::default() }
    }

    /// Whether the plan changes nothing.
    pub(crate) fn is_empty(&self) -> bool {
        let Plan { replacements, reindex, empty_segment, manifest, gaps, .. } = self;
        gaps.is_empty()
            && replacements.is_empty()
            && reindex.is_empty()
            && empty_segment.is_none()
            && manifest.is_none()
    }
}

/// A segment as it will be after the repair.
struct PlannedSegment {
    offsets: Range<u64>,
    len: u64,
    last_timestamp: u64,
}

impl PlannedSegment {
    /// Describes a file that the repair leaves unchanged. `runs` can have several entries if the
    /// file is damaged but cannot be repaired.
    fn unchanged(named_offset: u64, runs: &[BatchRun]) -> PlannedSegment {
        let start = runs.first().map_or(named_offset, |run| run.offsets.start);
        let end = runs.last().map_or(named_offset, |run| run.offsets.end);
        PlannedSegment {
            offsets: start..end,
            len: runs.last().map_or(0, |run| run.range.end),
            last_timestamp: runs.iter().map(|run| run.last_timestamp).max().unwrap_or(0),
        }
    }
}

/// Scans every file of the partition and computes the plan. If this process holds the locks,
/// `access` must have `ignore_locks` set.
pub(crate) fn plan(
    partition: &Partition,
    durable: &DurableState,
    access: AccessOptions,
) -> Result<Plan, Failure> {
    // Skip local files that remain from evicted segments. The engine compares such a file with its
    // object in the bucket, so it must stay unchanged.
    let (mut files, evicted) = (Vec::new(), TieringState::read(&partition.dir).evicted);
    for segment in &partition.segments {
        let Some(named_offset) =
            segment.named_offset.filter(|named_offset| !evicted.contains(named_offset))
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
        .flat_map(|(.., scan)| scan.runs.iter().map(|run| run.offsets.clone()))
        .collect();
    let (mut plan, mut after, mut pending) = (Plan::default(), Vec::new(), Vec::new());
    let mut mark_matches_data = durable.mark().is_none_or(|mark| mark.position == 0);
    let mut time_regression_end = None;
    for (segment, named_offset, mut scan) in files {
        if !scan.is_clean() && scan.runs.iter().any(|run| overlaps(&taken, &run.offsets)) {
            scan = self::scan_segment(partition, segment, (durable, access), &taken)?;
        }
        mark_matches_data |= scan.matches_mark;
        time_regression_end = time_regression_end.max(scan.time_regression_end);
        if scan.leave_if_unrepairable(&mut plan, segment) || scan.is_clean() {
            if scan.index != IndexState::Ok && !scan.runs.is_empty() {
                if scan.index.is_faulty() { &mut plan.reindex } else { &mut pending }
                    .push(named_offset);
            }
            after.push(PlannedSegment::unchanged(named_offset, &scan.runs));
            continue;
        }
        taken.extend(scan.runs.iter().map(|run| run.offsets.clone()));
        after.extend(scan.runs.iter().map(|run| PlannedSegment {
            offsets: run.offsets.clone(),
            len: run.range.end - run.range.start,
            last_timestamp: run.last_timestamp,
        }));
        plan.replacements.push(FileReplacement {
            path: segment.path.clone(),
            named_offset,
            len: scan.len,
            runs: scan.runs,
            reason: scan
                .first_damage
                .unwrap_or_else(|| "its batches belong to another segment".to_string()),
        });
    }
    plan.skip_name_conflicts();
    after.sort_by_key(|after| after.offsets.start);
    if let (Some(log_start), Some(first)) = (durable.first_retained(), after.first())
        && log_start < first.offsets.start
    {
        plan.lost.push(OffsetRange { from: log_start, to: Some(first.offsets.start) });
    }
    plan.record_gaps_and_overlaps(&after);
    if let Some(manifest) = durable.manifest() {
        plan.update_mark(manifest, &after, mark_matches_data, time_regression_end);
    }
    // Offsets before the first retained one are not lost, even if an interrupted trim or eviction
    // has left older files behind.
    plan.lost.retain_mut(|lost| {
        lost.from = lost.from.max(durable.first_retained().unwrap_or(0));
        lost.to.is_none_or(|to| lost.from < to)
    });
    // Record gaps only if nothing is unresolved, because a file that was left unchanged may still
    // hold the offsets that seem lost.
    if plan.unresolved.is_empty() {
        let lost = plan.lost.iter().filter_map(|lost| Some(lost.from..lost.to?));
        plan.gaps = lost.filter(|gap| !partition.dir.join(gap_file_name(gap)).exists()).collect();
    }
    // A pending index (one that the engine has not finished yet) does not need a repair by itself.
    // But a repair may seal its segment, so any repair also writes these indexes.
    if !plan.is_empty() {
        plan.reindex.extend(pending);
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
    fn leave_if_unrepairable(&self, plan: &mut Plan, segment: &Segment) -> bool {
        let why = if self.unreadable {
            "parts of it are unreadable, and the error may be temporary".to_string()
        } else if self.has_too_many_runs {
            "it has more than 10,000 fragments; use corelog-dump extract to recover data"
                .to_string()
        } else if let Some(foreign) = self.foreign_partition {
            format!("its batches belong to partition {foreign}, so it is in the wrong directory")
        } else {
            return false;
        };
        plan.unresolved.push(format!("{}: left unchanged: {why}", EscapedPath(&segment.path)));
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
        if overlaps(taken, &offsets) {
            return;
        }
        let end = at + header.batch_length;
        let last_timestamp = header.base_timestamp;
        let is_full = self.runs.len() == RUNS_MAX;
        match self.runs.last_mut() {
            Some(run) if run.range.end == at && run.offsets.end == offsets.start => {
                (run.range.end, run.offsets.end) = (end, offsets.end);
                run.last_timestamp = run.last_timestamp.max(last_timestamp);
                run.batches += 1;
            }
            _ if is_full => self.has_too_many_runs = true,
            _ => {
                let range = at..end;
                self.runs.push(BatchRun { range, offsets, batches: 1, last_timestamp });
            }
        }
        let is_first = self.runs.len() == 1 && self.runs[0].range.start == 0;
        if let Some(mark) = mark.filter(|_| is_first) {
            let run = &self.runs[0];
            self.matches_mark |=
                (run.range.end, run.offsets.end) == (mark.position, mark.next_offset);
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
    let mut index = IndexCheck::open(segment, durable, access);
    let mut source = Source::open_whole(&segment.path, segment.links, access)?;
    let mut scan = SegmentScan {
        verdict: Verdict::Clean,
        runs: Vec::new(),
        has_too_many_runs: false,
        len: source.len(),
        index: IndexState::Missing,
        time_regression_end: None,
        matches_mark: false,
        first_damage: None,
        unreadable: false,
        foreign_partition: None,
    };
    let mark = durable.mark().filter(|mark| Some(mark.segment) == segment.named_offset);
    let facts = SegmentFacts {
        durable_to: 0,
        time_rises_from: u64::MAX,
        ..durable_mark::segment_facts(partition, segment, durable)
    };
    let walked = walk(&mut source, facts, &mut |event| {
        match event {
            WalkEvent::Batch { at, batch, findings } => {
                let header = batch.header();
                index.check_batch(at, header);
                scan.add_batch(at, header, mark, taken);
                if partition.id.is_some_and(|id| id != header.partition_id) {
                    scan.foreign_partition = Some(header.partition_id);
                }
                if findings.time_went_back {
                    scan.time_regression_end = header.end_offset();
                }
            }
            WalkEvent::Damage { at, why, .. } => {
                index.record_damage(at);
                scan.first_damage.get_or_insert_with(|| format!("damage at {at}: {why}"));
            }
        }
        Ok(Flow::Continue)
    })?;
    scan.index = index.finish(walked.end).0;
    scan.unreadable = !source.unreadable().is_empty();
    scan.verdict = if scan.unreadable { Verdict::Corrupt } else { walked.verdict };
    Ok(scan)
}

impl Plan {
    /// Removes a file from the plan if a segment salvaged from it would get the file name of
    /// another damaged file. Installing that segment could overwrite the other file before its
    /// batches are salvaged.
    fn skip_name_conflicts(&mut self) {
        let names: Vec<u64> =
            self.replacements.iter().map(|replacement| replacement.named_offset).collect();
        let has_name_conflict = |replacement: &FileReplacement| {
            let mut starts = replacement.runs.iter().map(|run| run.offsets.start);
            starts.any(|start| start != replacement.named_offset && names.contains(&start))
        };
        let conflicting: Vec<FileReplacement>;
        (conflicting, self.replacements) =
            std::mem::take(&mut self.replacements).into_iter().partition(has_name_conflict);
        self.unresolved.extend(conflicting.iter().map(|replacement| {
            let path = EscapedPath(&replacement.path);
            format!(
                "{path}: left unchanged: its batches need the name of another damaged file; move \
                 one of the two out of the directory and run again"
            )
        }));
    }

    /// Records the offsets that will be missing between segments, or stored in two segments, after
    /// the repair.
    fn record_gaps_and_overlaps(&mut self, after: &[PlannedSegment]) {
        for pair in after.windows(2) {
            let (end, start) = (pair[0].offsets.end, pair[1].offsets.start);
            if end < start {
                self.lost.push(OffsetRange { from: end, to: Some(start) });
            } else if end > start {
                self.unresolved
                    .push(format!("offsets {start} to {} are stored in two files", end - 1));
            }
        }
    }

    /// Decides where the durable mark must be after the repair. The mark must not cover data that
    /// is gone, and no offset may be assigned twice. No segment after the mark may follow a gap,
    /// because recovery would quarantine it.
    fn update_mark(
        &mut self,
        manifest: &Manifest,
        after: &[PlannedSegment],
        mark_matches_data: bool,
        time_regression_end: Option<u64>,
    ) {
        let mark = manifest.mark;
        let at = after.partition_point(|after| after.offsets.start < mark.segment);
        let marked = after.get(at).filter(|after| after.offsets.start == mark.segment);
        let later = &after[at + usize::from(marked.is_some())..];
        let mut next = marked.map_or(mark.segment, |after| after.offsets.end);
        let continues = later.iter().all(|after| {
            let fits = after.offsets.start == next || after.len == 0;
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
                self.lost.push(OffsetRange { from: log_end, to: Some(mark.next_offset) });
            }
            return;
        }
        let last = after.iter().rfind(|after| after.len > 0);
        let end = last.map_or(0, |last| last.offsets.end);
        let next_offset = mark.next_offset.max(end);
        let named = after.iter().map(|after| after.offsets.start).max().unwrap_or(0);
        let next_offset = next_offset.max(named);
        let times = after.iter().map(|after| after.last_timestamp);
        let last_timestamp = times.max().unwrap_or(0).max(mark.last_timestamp);
        let (segment, position) = match last.filter(|last| last.offsets.end == next_offset) {
            Some(last) => (last.offsets.start, last.len),
            None => (next_offset, 0),
        };
        if position == 0 && !after.iter().any(|after| after.offsets.start == segment) {
            self.empty_segment = Some(segment);
        }
        let adopted_end = manifest.adopted_end.max(time_regression_end.unwrap_or(0));
        let mark = Mark { segment, position, next_offset, last_timestamp };
        let sequence = manifest.sequence + 1;
        self.manifest = Some(Manifest { sequence, adopted_end, mark, ..*manifest });
        let from = last.map_or(log_end, |_| end);
        if from < next_offset {
            self.lost.push(OffsetRange { from, to: Some(next_offset) });
        }
    }

    /// Describes the steps of the plan, one per line.
    pub(crate) fn describe_steps(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for replacement in &self.replacements {
            let path = EscapedPath(&replacement.path);
            lines.push(format!("{path}: {}", replacement.reason));
            lines.push(format!("{path}: quarantine the original ({} bytes)", replacement.len));
            for run in &replacement.runs {
                let (name, kept) = (segment_file_name(run.offsets.start), &run.range);
                let (from, to) = (run.offsets.start, run.offsets.end - 1);
                lines.push(format!(
                    "{path}: keep bytes {} to {} as {name}: {} batches, offsets {from} to {to}",
                    kept.start, kept.end, run.batches
                ));
            }
            if replacement.runs.is_empty() {
                lines.push(format!("{path}: no readable batches, so it is not replaced"));
            }
        }
        for log in &self.reindex {
            lines.push(format!("{}: rebuild the index", segment_file_name(*log)));
        }
        if let Some(begin) = self.empty_segment {
            let name = segment_file_name(begin);
            lines.push(format!("{name}: create an empty segment so that no offset is reused"));
        }
        for gap in &self.gaps {
            lines.push(format!(
                "{}: record the gap so that consumers can continue after it",
                gap_file_name(gap)
            ));
        }
        if let Some(manifest) = &self.manifest {
            let Mark { segment, position, next_offset, .. } = manifest.mark;
            lines.push(format!(
                "manifest: move the durable mark to byte {position} of {}, next offset \
                 {next_offset}",
                segment_file_name(segment)
            ));
        }
        lines
    }
}

fn overlaps(taken: &[Range<u64>], offsets: &Range<u64>) -> bool {
    taken.iter().any(|taken| taken.start < offsets.end && offsets.start < taken.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_that_is_left_unchanged_reports_its_latest_timestamp() {
        let runs = [
            BatchRun { range: 0..400, offsets: 0..2, batches: 1, last_timestamp: 10 },
            BatchRun { range: 800..1200, offsets: 4..6, batches: 1, last_timestamp: 30 },
        ];
        let segment = PlannedSegment::unchanged(0, &runs);
        assert_eq!((segment.offsets, segment.len, segment.last_timestamp), (0..6, 1200, 30));
    }
}
