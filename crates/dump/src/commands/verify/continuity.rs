//! Checks a partition's segments against each other and against the manifest, to find faults that
//! no single file shows.

use std::path::Path;

use corelog_format::{Manifest, segment_file_name};

use crate::commands::verify::deleted_damage::downgrade_faults;
use crate::commands::verify::report::ExpectedOrFoundValue::{Nothing, Number, Words};
use crate::commands::verify::report::{SegmentFault, SegmentReport};
use crate::output::finding::Finding;
use crate::scan::durable_mark::DurableState;
use crate::scan::tiered::TieringState;
use crate::scan::walk::Verdict;

/// The `field` of the fault for a segment that does not exist.
pub(super) const MISSING_SEGMENT_FIELD: &str = "segment";

/// Updates the reports of one whole partition, sorted by base offset, according to these rules:
///
/// - A torn tail can only be at the end of the partition. Damage that is followed by a later
///   segment's batches is corruption.
/// - Up to the last batch, segments follow one another without gaps or overlaps.
/// - The log's first segment according to the manifest exists, and so does the segment that
///   contains the durable mark.
/// - If the mark is at the start of a segment, the preceding batches reach up to it.
/// - Segments that retention has deleted meanwhile do not count as missing.
/// - Damage and gaps that are wholly below `visible_start` are only findings.
pub(crate) fn check_continuity(
    reports: &mut Vec<SegmentReport>,
    dir: &Path,
    durable: &DurableState,
    visible_start: u64,
) {
    let mark = durable.mark().unwrap_or_default();
    // The checks below skip corrupt files, so a file must not count as corrupt for harmless damage.
    downgrade_faults(reports, visible_start, mark);
    let last_with_data = reports.iter().rposition(|report| report.batches > 0).unwrap_or(0);
    for at in 0..last_with_data {
        let start_offset = reports[at + 1].offset_in_name;
        let report = &mut reports[at];
        let end_offset = report.next_offset();
        let is_trimmed = || {
            end_offset
                .zip(start_offset)
                .is_some_and(|(from, to)| from < to && is_before_log_start(dir, to - 1))
        };
        if report.verdict == Verdict::Clean && end_offset != start_offset && !is_trimmed() {
            report.faults.push(discontinuity_fault(report, start_offset));
            report.verdict = Verdict::Corrupt;
        }
        if report.verdict == Verdict::TornTail {
            report.verdict = Verdict::Corrupt;
        }
    }
    check_log_reaches_durable_mark(reports, last_with_data, dir, durable);
    if let Some(first_retained) = durable.first_local_offset() {
        for report in reports.iter_mut() {
            if report.last_offset.is_some_and(|last| last < first_retained) {
                let detail = match report.last_offset.is_some_and(|last| TieringState::read(dir).evicted_offsets.contains(&last)) {
    true => "the segment was evicted; keep the file until the broker has verified its object".to_owned(),
    false => format!("the whole segment is below the first retained offset {first_retained}"),
};
                report.findings.push(Finding::new("not_retained", detail));
            }
        }
    }
    // Two segments must exist: the one that starts at the manifest's first offset (unless an
    // earlier segment is still present), and the one that contains the durable mark.
    let start_offset = reports.iter().filter_map(|report| report.offset_in_name).min();
    let first =
        durable.first_local_offset().filter(|first| start_offset.is_none_or(|at| at > *first));
    let marked = durable.durable_mark_segment_offset().filter(|marked| Some(*marked) != first);
    for offset in first.into_iter().chain(marked) {
        let path = dir.join(segment_file_name(offset));
        let is_missing =
            !is_file(&path) && !reports.iter().any(|r| r.offset_in_name == Some(offset));
        if is_missing && !is_before_log_start(dir, offset) {
            reports.push(missing_segment_report(&path, offset));
        }
    }
    downgrade_faults(reports, visible_start, mark);
}

/// Creates the fault for a segment whose successor does not start where the segment ends.
fn discontinuity_fault(report: &SegmentReport, start_offset: Option<u64>) -> SegmentFault {
    let end_offset = report.next_offset();
    let values = (end_offset.map_or(Nothing, Number), start_offset.map_or(Nothing, Number));
    let detail = match (end_offset, start_offset) {
        (Some(end_offset), Some(start_offset)) => {
            format!(
                "the next segment starts at offset {start_offset}, but this one ends before {end_offset}"
            )
        }
        _ => "the next segment is not contiguous with this one".to_string(),
    };
    let position = report.file_bytes - report.trailing_zero_bytes;
    SegmentFault::new(position, end_offset, "next_segment", values, detail)
}

/// Adds a fault if the durable mark is at the start of a segment but the preceding batches end
/// before that offset, unless their file is already reported as corrupt. `last_with_data` is the
/// index of the last report that has batches.
fn check_log_reaches_durable_mark(
    reports: &mut [SegmentReport],
    last_with_data: usize,
    dir: &Path,
    durable: &DurableState,
) {
    let Some(Manifest { first_offset, mark, .. }) = durable.manifest() else { return };
    let Some(report) = reports.get(last_with_data) else { return };
    let end_offset = if report.batches > 0 { report.next_offset() } else { Some(*first_offset) };
    let Some(end_offset) =
        end_offset.filter(|end_offset| mark.position == 0 && *end_offset < mark.segment)
    else {
        return;
    };
    if report.verdict == Verdict::Corrupt
        || was_segment_created_since_listing(reports, dir, end_offset)
        || is_before_log_start(dir, end_offset)
    {
        return;
    }
    let start_offset = mark.segment;
    let report = &mut reports[last_with_data];
    report.verdict = Verdict::Corrupt;
    let position = report.file_bytes - report.trailing_zero_bytes;
    let values = (Number(start_offset), Number(end_offset));
    let detail = format!(
        "the log ends before offset {end_offset}, but offsets before {start_offset} were durable"
    );
    report.faults.push(SegmentFault::new(
        position,
        Some(end_offset),
        "next_segment",
        values,
        detail,
    ));
}

/// Whether a segment that starts at `offset` exists now but is not in `reports`, because it was
/// created after the directory was listed.
pub(super) fn was_segment_created_since_listing(
    reports: &[SegmentReport],
    dir: &Path,
    offset: u64,
) -> bool {
    !reports.iter().any(|report| report.offset_in_name == Some(offset))
        && is_file(&dir.join(segment_file_name(offset)))
}

/// Whether `path` is a regular file now. It may have been created after the directory was listed.
fn is_file(path: &Path) -> bool {
    std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_file())
}

/// Whether the log now starts after `offset`. Retention writes the new start to the manifest before
/// it deletes a file, so this is true for every segment that retention has deleted.
fn is_before_log_start(dir: &Path, offset: u64) -> bool {
    offset < current_first_offset(dir)
}

/// The first local offset according to the manifest as it is now, or 0 if that is unknown.
pub(super) fn current_first_offset(dir: &Path) -> u64 {
    DurableState::read_or_unknown(dir).first_local_offset().unwrap_or(0)
}

/// Creates the report for a segment that the manifest refers to but that does not exist.
fn missing_segment_report(path: &Path, offset: u64) -> SegmentReport {
    let mut report = SegmentReport::new(path, Some(offset));
    report.verdict = Verdict::Corrupt;
    let values = (Words("present".to_owned()), Words("missing".to_owned()));
    let detail = "the manifest refers to this segment, but the file is missing".to_owned();
    report.faults.push(SegmentFault::new(0, Some(offset), MISSING_SEGMENT_FIELD, values, detail));
    report
}

#[cfg(test)]
mod tests {
    use corelog_format::Mark;

    use super::*;

    /// Returns the base offsets of the segments that are reported as damaged. `read` lists the
    /// verified segments, which have ten messages each, and `marked` is the durable mark's segment
    /// and position. The start of the log moves from 0 to `start` during the verification.
    fn segments_reported_as_damaged(read: &[u64], marked: (u64, u64), start: u64) -> Vec<u64> {
        let dir = tempfile::tempdir().unwrap();
        let store = |first_offset| {
            let mark = Mark { segment: marked.0, position: marked.1, ..Mark::default() };
            let manifest =
                Manifest { sequence: 1, incarnation: 1, first_offset, adopted_end: 0, mark };
            std::fs::write(dir.path().join("manifest"), manifest.encode()).unwrap();
        };
        store(0);
        let (durable, _) = DurableState::read(dir.path()).unwrap();
        store(start);
        let report = |&first: &u64| {
            let empty = SegmentReport::new(&dir.path().join(segment_file_name(first)), Some(first));
            SegmentReport { batches: 1, last_offset: Some(first + 9), ..empty }
        };
        let mut reports: Vec<SegmentReport> = read.iter().map(report).collect();
        check_continuity(&mut reports, dir.path(), &durable, 0);
        reports.retain(|report| report.verdict != Verdict::Clean);
        reports.iter().filter_map(|report| report.offset_in_name).collect()
    }

    #[test]
    fn a_missing_segment_is_damage_unless_retention_has_dropped_it() {
        let cases: [(&[u64], _, _); 3] =
            [(&[10, 20], (20, 1), 10), (&[0, 20], (20, 1), 20), (&[0], (20, 0), 20)];
        for (read, marked, start) in cases {
            assert_eq!(segments_reported_as_damaged(read, marked, start - 10), [0], "{read:?}");
            assert_eq!(segments_reported_as_damaged(read, marked, start), [0; 0], "{read:?}");
        }
    }
}
