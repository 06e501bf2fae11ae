//! Turns the faults that affect only deleted messages into findings. The engine neither serves
//! these messages nor counts them as lost.

use corelog_format::Mark;

use super::continuity::MISSING_SEGMENT_FIELD;
use super::report::{SegmentFault, SegmentReport};
use crate::output::finding::{BatchPosition, Finding};
use crate::scan::walk::Verdict;

/// Downgrades the faults that are wholly below `visible_start`. A file without another fault
/// becomes clean, and the report on such a missing file is removed.
pub(super) fn downgrade_faults(reports: &mut Vec<SegmentReport>, visible_start: u64, mark: Mark) {
    // Recovery stops at damage above the mark, so such damage also affects the messages after it.
    let deleted_end = visible_start.min(mark.next_offset);
    let with_data = reports.iter().filter(|it| it.batches > 0).filter_map(|it| it.offset_in_name);
    let bases: Vec<u64> = with_data.chain([mark.segment]).collect();
    reports.retain_mut(|report| {
        let Some(base) = report.offset_in_name.filter(|base| *base < deleted_end) else {
            return true;
        };
        let is_deleted = |fault: &SegmentFault| {
            let end =
                fault.resumes_with.or_else(|| bases.iter().copied().filter(|it| *it > base).min());
            fault.offset.zip(end).is_some_and(|(from, to)| from < deleted_end && to <= deleted_end)
        };
        let deleted = report.faults.extract_if(is_deleted);
        let is_all_checked = report.not_checked.iter().all(|it| it.byte_range.is_none());
        if !deleted.is_empty() && report.faults.is_empty() && is_all_checked {
            report.verdict = Verdict::Clean;
            report.lost_offsets.clear();
        }
        for fault in &deleted {
            report.findings.push(Finding {
                kind: "only_deleted_messages_affected",
                batch: fault
                    .offset
                    .map(|offset| BatchPosition { position: fault.position, offset }),
                detail: format!("only deleted messages are affected: {}", fault.detail),
            });
        }
        !deleted.iter().any(|fault| fault.field == MISSING_SEGMENT_FIELD)
    });
}
