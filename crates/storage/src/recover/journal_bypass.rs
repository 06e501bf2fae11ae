//! Preserves batches that bypassed the journal, when they follow damage above the durable mark.
//!
//! A batch is journaled only if every earlier batch is in the journal or durable in a segment. A
//! gap between journal records therefore proves that the segment was synced, even if the mark does
//! not show that yet.

use std::ops::Range;

use super::survey::batch_search::LaterSegmentFile;
use super::survey::walk::TailWalkResult;
use crate::journal::backlog::BacklogEntry;

/// The first range of offsets, from `next` on, that bypassed the journal and is therefore known to
/// be synced.
fn first_range_that_bypassed_journal(
    journaled: &[BacklogEntry],
    mut next: u64,
) -> Option<Range<u64>> {
    for entry in journaled
        .iter()
        .take_while(|entry| !entry.may_follow_torn_write && !entry.may_follow_lost_records)
    {
        if entry.base_offset > next {
            return Some(next..entry.base_offset);
        }
        next = next.max(entry.end_offset());
    }
    None
}

/// Whether the damage and the first of the log's trailing valid batches are in the same range of
/// offsets that bypassed the journal. That range was synced, so leaving the damage in place neither
/// hides a journaled batch nor keeps a torn write.
pub(super) fn journal_proves_tail_synced(
    journaled: &[BacklogEntry],
    walked: &TailWalkResult,
) -> bool {
    let stop = walked.intact_end.next_offset;
    let tail = walked.first_offset_of_trailing_valid_batches();
    let gap = first_range_that_bypassed_journal(journaled, stop).filter(|gap| gap.start == stop);
    gap.zip(tail).is_some_and(|(gap, first_offset)| gap.contains(&first_offset))
}

/// The journal's copies of the damaged batches, if batches that bypassed the journal follow them.
/// Truncating at the damage would lose those later batches, which the journal does not hold.
pub(super) fn journal_copies_of_damaged_batches(
    journaled: &[BacklogEntry],
    walked: &TailWalkResult,
) -> Option<Vec<u8>> {
    let stop = walked.intact_end.next_offset;
    let gap = first_range_that_bypassed_journal(journaled, stop)
        .filter(|gap| gap.start < walked.highest_possible_end.next_offset)?;
    let limit = walked.later_files.first().map_or(gap.start, |later| later.segment.min(gap.start));
    let mut bytes = Vec::new();
    let mut next = stop;
    for entry in journaled.iter().skip_while(|entry| entry.base_offset < stop) {
        if entry.base_offset != next || entry.end_offset() > limit || entry.bytes.is_empty() {
            break;
        }
        bytes.extend_from_slice(&entry.bytes);
        next = entry.end_offset();
    }
    (next > stop).then_some(bytes)
}

/// Whether the journal holds every offset and every byte that may be in use after the point where
/// the walk stopped. If so, truncating there loses nothing, whether or not those bytes were synced.
pub(super) fn is_rest_of_tail_in_journal(
    journaled: &[BacklogEntry],
    walked: &TailWalkResult,
) -> bool {
    let mut next = walked.intact_end.next_offset;
    let mut last_us = walked.intact_end.last_timestamp;
    let mut position = walked.intact_end.position;
    for entry in
        journaled.iter().skip_while(|entry| entry.base_offset < walked.intact_end.next_offset)
    {
        if entry.base_offset != next || entry.base_timestamp <= last_us || entry.bytes.is_empty() {
            break;
        }
        (next, last_us) = (entry.end_offset(), entry.base_timestamp);
        position += entry.bytes.len() as u64;
    }
    next > walked.intact_end.next_offset
        && next >= walked.lowest_possible_end.max_with(walked.highest_possible_end).next_offset
        && position >= walked.rest_of_file.nonzero_data_end
        && walked.later_files.iter().all(LaterSegmentFile::is_zero_filled)
}
