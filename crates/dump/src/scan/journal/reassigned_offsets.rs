//! Gathers the evidence from which recovery decides that the log has assigned the offsets of journal
//! records again.

use std::ops::Range;
use std::path::Path;

use corelog_format::tier::Fork;
use corelog_format::{JournalRecord, ReassignmentEvidence, SegmentNote};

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
    has_tear: bool,
) -> Result<Option<u64>, Failure> {
    let Some((first, last)) = records.first().zip(records.last()) else { return Ok(None) };
    let entries = discover::sorted_dir_entries(dir)?.into_iter();
    let names = Vec::from_iter(entries.filter_map(|(it, _)| it.file_name().into_string().ok()));
    let mark = durable.mark();
    let evidence = ReassignmentEvidence {
        journaled_offsets: first.base_offset..end_offset(last),
        last_journaled_timestamp: last.base_timestamp,
        forks: names.iter().filter_map(|name| Some(Fork::parse(name)?.offset)).collect(),
        mark,
        first_local_offset: durable.first_local_offset().unwrap_or(0),
        has_mark_segment: mark
            .is_some_and(|mark| names.contains(&corelog_format::segment_file_name(mark.segment))),
        has_damage_marker: names
            .iter()
            .any(|name| matches!(SegmentNote::parse(name), Some((_, SegmentNote::Damaged)))),
        has_tear,
    };
    let look_up = |offsets| first_intact_timestamp(dir, durable, access, offsets);
    let stored: Vec<_> = evidence.offsets_to_look_up().map(look_up).collect::<Result<_, _>>()?;
    Ok(evidence.first_reassigned_offset(&stored))
}

/// The timestamp of the first intact local batch that holds any of `offsets`.
fn first_intact_timestamp(
    dir: &Path,
    durable: &DurableState,
    access: AccessOptions,
    offsets: Range<u64>,
) -> Result<Option<u64>, Failure> {
    let Some(partition) = discover::relist_partition(dir) else { return Ok(None) };
    let start = Some(offsets.start).max(durable.first_local_offset());
    let first = partition.segments.iter().rposition(|it| it.offset_in_name <= start);
    for segment in &partition.segments[first.unwrap_or(0)..] {
        let expectations = durable_mark::segment_expectations(&partition, segment, durable);
        let mut found = None;
        segment.open(access)?.retry_if_truncated(|source| {
            let start = BatchBoundary::segment_start(expectations);
            let walked = walk_from(source, expectations, start, &mut |event| match event {
                WalkEvent::Batch { batch, .. }
                    if batch.header().end_offset() > Some(offsets.start) =>
                {
                    found = Some(*batch.header());
                    Ok(Flow::Stop)
                }
                _ => Ok(Flow::Continue),
            });
            walked.map(drop)
        })?;
        if let Some(header) = found {
            return Ok((header.base_offset < offsets.end).then_some(header.base_timestamp));
        }
    }
    Ok(None)
}
