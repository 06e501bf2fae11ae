//! Serving a poll from memory: dispatched buffers by view, the tail's unsent bytes by copy.

use std::ops::Range;

use bytes::Bytes;
use corelog_io::Platform;

use super::select::{Selection, Take};
use crate::Answer;
use crate::memory::BatchPlace;
use crate::partition::{BytesOf, Inner};

/// Bytes of a batch up to which a part of it is made in a few microseconds.
const QUICK_TO_CUT: u64 = 64 << 10;

/// True where `offset` lies inside of a long batch: all of that may have to be walked.
pub(super) fn is_slow_to_cut<P: Platform, A: Answer>(inner: &Inner<P, A>, offset: u64) -> bool {
    let memory = inner.memory.borrow();
    let place = memory.find_offset(offset).map(|index| memory.batches()[index]);
    place.is_some_and(|place| place.base_offset < offset && place.len > QUICK_TO_CUT)
}

/// Serves as much as the selection takes, where its next offset is in memory. Memory reaches up to
/// the end of the log, so the poll is complete then.
pub(super) fn serve<P: Platform, A: Answer>(
    inner: &Inner<P, A>,
    selection: &mut Selection<BytesOf<P>>,
) {
    let memory = inner.memory.borrow();
    let Some(first) = memory.find_offset(selection.next()) else { return };
    inner.shared.tail_was_read();
    let mut run: Option<Range<u64>> = None;
    for place in memory.batches().range(first..) {
        match selection.take(place.base_offset, place.message_count, place.len) {
            Take::Skip => {}
            Take::Stop => break,
            Take::Whole => match &mut run {
                Some(run) => run.end = place.end(),
                None => run = Some(place.position..place.end()),
            },
            Take::Part(messages) => {
                if let Some(run) = run.take() {
                    add(inner, selection, run);
                }
                add_part(inner, selection, *place, messages);
            }
        }
        if selection.is_done() {
            break;
        }
    }
    if let Some(run) = run {
        add(inner, selection, run);
    }
}

/// Adds a run of whole batches.
fn add<P: Platform, A: Answer>(
    inner: &Inner<P, A>,
    selection: &mut Selection<BytesOf<P>>,
    run: Range<u64>,
) {
    let memory = inner.memory.borrow();
    let rest = memory.cover(run.start, run.end, |bytes, range| selection.view(bytes, range));
    selection.copied(with_unsent(inner, rest..run.end, Bytes::copy_from_slice));
}

/// Adds some messages of one batch.
fn add_part<P: Platform, A: Answer>(
    inner: &Inner<P, A>,
    selection: &mut Selection<BytesOf<P>>,
    place: BatchPlace,
    messages: Range<u32>,
) {
    let memory = inner.memory.borrow();
    let slice = inner.slices.cut(messages, |at, into| {
        let from = place.position + at as u64;
        let (to, mut filled) = (from + into.len() as u64, 0);
        let rest = memory.cover(from, to, |bytes, range| {
            into[filled..][..range.len()].copy_from_slice(&bytes.as_ref()[range.clone()]);
            filled += range.len();
        });
        with_unsent(inner, rest..to, |bytes| into[filled..].copy_from_slice(bytes));
    });
    selection.header(&slice);
    let position = |at: usize| place.position + at as u64;
    add(inner, selection, position(slice.frames.start)..position(slice.frames.end));
}

/// Bytes that no write covers yet. The borrow is short: nothing awaits while it is held.
fn with_unsent<P: Platform, A: Answer, T>(
    inner: &Inner<P, A>,
    positions: Range<u64>,
    look: impl FnOnce(&[u8]) -> T,
) -> T {
    if positions.is_empty() {
        return look(&[]);
    }
    let appender = inner.appender.borrow();
    let sent = appender.tail().sent();
    let range = (positions.start - sent) as usize..(positions.end - sent) as usize;
    look(&appender.tail().unsent()[range])
}

/// Offset of the first batch in memory at or after `time`, where no batch outside of memory can
/// be the first.
pub(super) fn first_at<P: Platform, A: Answer>(
    inner: &Inner<P, A>,
    time: u64,
    start: u64,
) -> Option<u64> {
    let memory = inner.memory.borrow();
    let first = memory.batches().front()?;
    if first.base_offset <= start && first.base_timestamp >= time {
        return Some(first.base_offset);
    }
    memory.find_time(time).map(|index| memory.batches()[index].base_offset)
}

/// Offset of the first batch in memory at or after `time`, where memory reaches back to offset
/// `from` and nothing before that qualifies.
pub(super) fn first_behind<P: Platform, A: Answer>(
    inner: &Inner<P, A>,
    time: u64,
    from: u64,
) -> Option<u64> {
    let memory = inner.memory.borrow();
    let batches = memory.batches();
    batches.front().filter(|first| first.base_offset <= from)?;
    batches.get(batches.partition_point(|batch| batch.base_timestamp < time)).map(|b| b.base_offset)
}
