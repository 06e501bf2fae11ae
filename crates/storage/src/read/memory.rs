//! Serves a poll from the tail buffer. Buffers that were submitted for writing are shared, and
//! bytes that were not are copied.

use std::ops::Range;

use bytes::Bytes;
use corelog_io::Platform;

use super::LogView;
use super::select::{BatchDecision, PollSelection};
use crate::resources::BytesOf;

/// A batch of up to this many bytes can be sliced in a few microseconds.
const LARGE_BATCH_THRESHOLD_BYTES: u64 = 64 << 10;

/// Whether `offset` is inside a long batch, so that slicing there may have to scan the whole batch.
pub(super) fn is_inside_large_batch<P: Platform>(view: &LogView<P>, offset: u64) -> bool {
    let tail = view.tail_cache.borrow();
    let batch = tail.batch_index_for_offset(offset).map(|index| tail.batches()[index]);
    batch.is_some_and(|batch| batch.base_offset < offset && batch.len > LARGE_BATCH_THRESHOLD_BYTES)
}

/// Adds batches from memory until the selection is full, if its next offset is in memory.
pub(super) fn serve_from_tail_buffer<P: Platform>(
    view: &LogView<P>,
    selection: &mut PollSelection<BytesOf<P>>,
) {
    let tail = view.tail_cache.borrow();
    let Some(first) = tail.batch_index_for_offset(selection.next_offset()) else { return };
    view.shared.record_tail_read();
    let start = tail.batches()[first].position;
    let mut run = start..start;
    for batch in tail.batches().range(first..) {
        match selection.offer_batch(batch.base_offset, batch.message_count, batch.len) {
            BatchDecision::Skip | BatchDecision::Stop => break,
            BatchDecision::Whole => run.end = batch.end_position(),
            BatchDecision::MessageRange(messages) => {
                let position = |at: usize| batch.position + at as u64;
                let slice = view
                    .slicer
                    .slice(messages, |at, into| copy_from_tail_buffer(view, position(at), into));
                add_byte_range_to_selection(view, selection, run);
                selection.push_slice_header(&slice);
                run = position(slice.frames.start)..position(slice.frames.end);
            }
        }
        if selection.is_done() {
            break;
        }
    }
    add_byte_range_to_selection(view, selection, run);
}

/// Adds the bytes at the file positions `positions` to the selection.
fn add_byte_range_to_selection<P: Platform>(
    view: &LogView<P>,
    selection: &mut PollSelection<BytesOf<P>>,
    positions: Range<u64>,
) {
    let tail = view.tail_cache.borrow();
    let rest = tail.visit_range(positions.start, positions.end, |bytes, range| {
        selection.push_shared_range(bytes, range)
    });
    if rest < positions.end {
        selection.push_copied(Bytes::copy_from_slice(
            &view.writer_view.unsubmitted_bytes(rest..positions.end),
        ));
    }
}

/// Fills `into` with the bytes at position `from`.
fn copy_from_tail_buffer<P: Platform>(view: &LogView<P>, from: u64, into: &mut [u8]) {
    let to = from + into.len() as u64;
    let mut filled = 0;
    let rest = view.tail_cache.borrow().visit_range(from, to, |bytes, range| {
        into[filled..][..range.len()].copy_from_slice(&bytes.as_ref()[range.clone()]);
        filled += range.len();
    });
    if rest < to {
        into[filled..].copy_from_slice(&view.writer_view.unsubmitted_bytes(rest..to));
    }
}

/// Returns the offset of the first batch at or after `time`, if it is in memory and no earlier
/// batch outside memory can match.
pub(super) fn offset_at_time<P: Platform>(view: &LogView<P>, time: u64, start: u64) -> Option<u64> {
    let tail = view.tail_cache.borrow();
    let found = tail.batch_index_for_time(time).map(|index| tail.batches()[index].base_offset);
    found.or_else(|| offset_at_time_if_buffered_from(view, time, start))
}

/// Returns the offset of the first batch in memory at or after `time`, if memory reaches back to
/// offset `from`. The caller knows that no batch before `from` matches.
pub(super) fn offset_at_time_if_buffered_from<P: Platform>(
    view: &LogView<P>,
    time: u64,
    from: u64,
) -> Option<u64> {
    let tail = view.tail_cache.borrow();
    let batches = tail.batches();
    batches.front().filter(|first| first.base_offset <= from)?;
    batches.get(batches.partition_point(|batch| batch.base_timestamp < time)).map(|b| b.base_offset)
}
