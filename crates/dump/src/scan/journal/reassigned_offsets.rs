//! Predicts which journal records recovery will set aside because the log has assigned their
//! offsets again.

use std::path::Path;

use corelog_format::tier::Fork;
use corelog_format::{JournalRecord, SegmentNote};

use super::backlog::end_offset;
use crate::failure::Failure;
use crate::scan::durable_mark::{self, DurableState};
use crate::scan::walk::{BatchBoundary, Flow, WalkEvent, walk_from};
use crate::source::{AccessOptions, discover};

/// Returns the offset above which the `records` of the partition in `dir` are obsolete, because a
/// restore or an accepted loss has caused their offsets to be reassigned.
pub(super) fn first_reassigned_offset(
    dir: &Path,
    durable: &DurableState,
    access: AccessOptions,
    records: &[JournalRecord],
    has_tears: bool,
) -> Result<Option<u64>, Failure> {
    let (Some(first), Some(last), Some(mark)) = (records.first(), records.last(), durable.mark())
    else {
        return Ok(None);
    };
    let entries = discover::sorted_dir_entries(dir)?.into_iter();
    let names = Vec::from_iter(entries.filter_map(|(it, _)| it.file_name().into_string().ok()));
    let mut forks = Vec::from_iter(names.iter().filter_map(|it| Some(Fork::parse(it)?.offset)));
    forks.sort_unstable();
    // If the durable mark's segment was started after data was lost, `mark.last_timestamp` is only
    // an upper bound and not the timestamp of a real batch. It then cannot show that offsets were
    // reassigned.
    let may_follow_loss = forks.last() >= Some(&mark.next_offset)
        || names.iter().any(|it| matches!(SegmentNote::parse(it), Some((_, SegmentNote::Damaged))));
    for fork in forks.into_iter().filter(|fork| *fork < end_offset(last)) {
        let reissued_us = match Some(fork) < durable.first_local_offset() {
            true => (first.base_offset <= fork && (mark.position > 0 || !may_follow_loss))
                .then_some(mark.last_timestamp),
            false => timestamp_at(dir, durable, access, fork)?,
        };
        if reissued_us > Some(last.base_timestamp) {
            return Ok(Some(fork));
        }
    }
    let contradicts_mark = mark.position > 0
        && end_offset(last) >= mark.next_offset
        && last.base_timestamp < mark.last_timestamp;
    Ok((contradicts_mark && !has_tears).then_some(0))
}

/// The timestamp of the batch that holds `offset`, if a segment has it intact.
fn timestamp_at(
    dir: &Path,
    durable: &DurableState,
    access: AccessOptions,
    offset: u64,
) -> Result<Option<u64>, Failure> {
    let Some(partition) = discover::relist_partition(dir) else { return Ok(None) };
    let mut segments = partition.segments.iter();
    let Some(segment) = segments.rfind(|it| it.offset_in_name.is_some_and(|first| first <= offset))
    else {
        return Ok(None);
    };
    let expectations = durable_mark::segment_expectations(&partition, segment, durable);
    let mut timestamp = None;
    segment.open(access)?.retry_if_truncated(|source| {
        let walked = walk_from(
            source,
            expectations,
            BatchBoundary::segment_start(expectations),
            &mut |event| match event {
                WalkEvent::Batch { batch, .. } if batch.header().end_offset() > Some(offset) => {
                    let header = batch.header();
                    timestamp = (header.base_offset <= offset).then_some(header.base_timestamp);
                    Ok(Flow::Stop)
                }
                _ => Ok(Flow::Continue),
            },
        );
        walked.map(drop)
    })?;
    Ok(timestamp)
}
