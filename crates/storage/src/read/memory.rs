//! Serving a poll from memory: dispatched buffers by view, the tail's unsent bytes by copy.

use std::ops::Range;

use bytes::Bytes;
use corelog_io::Platform;

use super::LogView;
use super::select::{Selection, Take};
use crate::resources::BytesOf;

/// Bytes of a batch up to which a part of it is made in a few microseconds.
const QUICK_TO_CUT: u64 = 64 << 10;

/// True where `offset` lies inside of a long batch: all of that may have to be walked.
pub(super) fn is_slow_to_cut<P: Platform>(view: &LogView<P>, offset: u64) -> bool {
    let memory = view.memory.borrow();
    let place = memory.find_offset(offset).map(|index| memory.batches()[index]);
    place.is_some_and(|place| place.base_offset < offset && place.len > QUICK_TO_CUT)
}

/// Serves as much as the selection takes, where its next offset is in memory. Memory reaches up to
/// the end of the log, so the poll is complete then.
pub(super) fn serve<P: Platform>(view: &LogView<P>, selection: &mut Selection<BytesOf<P>>) {
    let memory = view.memory.borrow();
    let Some(first) = memory.find_offset(selection.next()) else { return };
    view.shared.tail_was_read();
    let start = memory.batches()[first].position;
    let mut run = start..start;
    for place in memory.batches().range(first..) {
        match selection.take(place.base_offset, place.message_count, place.len) {
            Take::Skip | Take::Stop => break,
            Take::Whole => run.end = place.end(),
            Take::Part(messages) => {
                let position = |at: usize| place.position + at as u64;
                let slice = view.slices.cut(messages, |at, into| copy(view, position(at), into));
                add(view, selection, run);
                selection.header(&slice);
                run = position(slice.frames.start)..position(slice.frames.end);
            }
        }
        if selection.is_done() {
            break;
        }
    }
    add(view, selection, run);
}

/// Adds the bytes at these positions.
fn add<P: Platform>(view: &LogView<P>, selection: &mut Selection<BytesOf<P>>, run: Range<u64>) {
    let memory = view.memory.borrow();
    let rest = memory.cover(run.start, run.end, |bytes, range| selection.view(bytes, range));
    if rest < run.end {
        selection.copied(Bytes::copy_from_slice(&view.end.unsent(rest..run.end)));
    }
}

/// Fills `into` with the bytes at position `from`.
fn copy<P: Platform>(view: &LogView<P>, from: u64, into: &mut [u8]) {
    let (to, mut filled) = (from + into.len() as u64, 0);
    let rest = view.memory.borrow().cover(from, to, |bytes, range| {
        into[filled..][..range.len()].copy_from_slice(&bytes.as_ref()[range.clone()]);
        filled += range.len();
    });
    if rest < to {
        into[filled..].copy_from_slice(&view.end.unsent(rest..to));
    }
}

/// Offset of the first batch in memory at or after `time`, where no batch outside of memory can
/// be the first.
pub(super) fn first_at<P: Platform>(view: &LogView<P>, time: u64, start: u64) -> Option<u64> {
    let memory = view.memory.borrow();
    let found = memory.find_time(time).map(|index| memory.batches()[index].base_offset);
    found.or_else(|| first_behind(view, time, start))
}

/// Offset of the first batch in memory at or after `time`, where memory reaches back to offset
/// `from` and nothing before that qualifies.
pub(super) fn first_behind<P: Platform>(view: &LogView<P>, time: u64, from: u64) -> Option<u64> {
    let memory = view.memory.borrow();
    let batches = memory.batches();
    batches.front().filter(|first| first.base_offset <= from)?;
    batches.get(batches.partition_point(|batch| batch.base_timestamp < time)).map(|b| b.base_offset)
}
