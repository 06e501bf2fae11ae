//! Serves a poll with verified batches from segment files, one segment at a time.

use std::rc::Rc;

use corelog_io::Platform;

use super::BatchSlicer;
use super::LogView;
use super::cursor::{Cursor, CursorBatch};
use super::damage::{self, segment_ended_early_error};
use super::plan::ReadDemand;
use super::reader_hints::ReaderHint;
use super::segment_source::{ReadPosition, SegmentSource};
use super::select::{BatchDecision, PollSelection};
use crate::error::PollError;
use crate::resources::window_cache::READER_IDLE_AFTER_TICKS;
use crate::resources::{BuffersHeldByPoll, BytesOf};

/// The minimum and maximum number of bytes to verify in advance for a reader's next poll. Fewer are
/// not worthwhile, and more would delay other tasks.
const VERIFY_AHEAD_BYTES_MIN_MAX: [u64; 2] = [64 << 10, 2 << 20];

/// Serves at least one batch from `segment`, which holds the selection's next offset, or returns an
/// error.
pub(super) async fn serve_from_segment<P: Platform>(
    view: &Rc<LogView<P>>,
    segment: u64,
    selection: &mut PollSelection<BytesOf<P>>,
    held: &mut BuffersHeldByPoll<P>,
) -> Result<(), PollError> {
    let wanted = selection.next_offset();
    let hint = view.reader_hints.borrow_mut().take(wanted, segment);
    let _reading = view.reader_hints.borrow().track_active_poll();
    let mut looked_up = hint.is_none();
    let mut reader = refresh_reader_hint(view, hint);
    let source = SegmentSource::open_with_hint(view, segment, &reader).await?;
    let start = match looked_up {
        true => source.scan_start_from_index(|index| index.entry_at_or_below_offset(wanted)),
        false => ReadPosition {
            position: reader.position,
            offset: reader.batch_base_offset,
            is_from_index: false,
        },
    };
    let skip_bytes = if start.is_from_index { view.config.index_step } else { 0 };
    let mut want = estimate_read_demand(selection, skip_bytes, &reader);
    let mut cursor = Cursor::new(source, start);
    let mut found = next_batch(&mut cursor, &want, wanted).await?;
    let after = view.segments.borrow().next_base_offset(segment);
    let mut resume_at = None;
    let run_before = reader.sequentially_read_bytes;
    while let Some(batch) = found {
        let begin = cursor.next_batch_at.position - batch.header.batch_length;
        let end = cursor.next_batch_at.position;
        let taken =
            select_from_batch(selection, &view.slicer, &batch, cursor.window_memory_bytes(), held);
        if taken > 0 && std::mem::take(&mut looked_up) {
            view.flag_index_if_sparse_or_wrong(
                segment,
                begin - cursor.scan_start.position,
                cursor.rejected_index_entries > 0,
            );
        }
        let next = selection.next_offset();
        (reader.sequentially_read_bytes, reader.recently_read_bytes) =
            (reader.sequentially_read_bytes + taken, reader.recently_read_bytes + taken);
        reader.last_batch_bytes = batch.header.batch_length;
        let is_finished = batch.header.end_offset() == Some(next);
        resume_at = match is_finished {
            true => Some((next, end)),
            false if next > batch.header.base_offset => Some((batch.header.base_offset, begin)),
            false => resume_at,
        };
        // The length of a sealed segment's data is not known, so its last batch is recognised by
        // reaching `after`, the next segment's first offset. The comparison is `>=` because a stray
        // segment file may be named after an offset inside a batch. With `==`, the result would
        // then depend on where the poll began.
        let is_last = after.is_some() && batch.header.end_offset() >= after;
        if is_finished {
            cursor.release_consumed_window(reader.sequentially_read_bytes, is_last);
        }
        // The backlog may continue the segment's data, and serving it needs no read.
        if is_last
            || end >= cursor.source.end_position
            || selection.is_done()
            || should_end_poll(selection, &cursor, held, reader.last_batch_bytes)
        {
            break;
        }
        // The selected part of the batch is accounted for in `held`, so this reference can be
        // released.
        drop(batch);
        cursor.has_poll_collected_batches = next > wanted;
        want = self::estimate_read_demand(selection, 0, &reader);
        found = self::next_batch(&mut cursor, &want, wanted).await?;
    }
    if let Some(len) = cursor.oversized_batch_len {
        selection.stop_at_oversized_batch(len);
    }
    let next = selection.next_offset();
    if let Some((base_offset, position)) = resume_at {
        if reader.is_counted_as_sequential {
            cursor.read_ahead(&ReadDemand {
                reply_bytes_left: 0,
                sequentially_read_bytes: reader.recently_read_bytes,
                ..want
            });
            // Verifying the next poll's batches in advance uses the shard's idle time while a
            // single reader processes its reply. With several readers, the shard spends that time
            // serving the others.
            let served = reader.sequentially_read_bytes - run_before;
            if view.shared.sequential_readers() == 1
                && view.config.verify_reads
                && served >= VERIFY_AHEAD_BYTES_MIN_MAX[0]
            {
                cursor.source.spawn_verification_for_next_poll(
                    cursor.next_batch_at,
                    served.min(VERIFY_AHEAD_BYTES_MIN_MAX[1]),
                );
            }
        }
        let index = cursor.source.index_excerpt(position);
        view.reader_hints.borrow_mut().put(ReaderHint {
            next_offset: next,
            segment_base_offset: segment,
            position,
            batch_base_offset: base_offset,
            index_excerpt: index,
            ..reader
        });
    }
    if next > wanted || selection.is_done() {
        return Ok(());
    }
    Err(segment_ended_early_error(segment, cursor.next_batch_at.position, after))
}

/// Returns the reader's state for this poll. A reader counts as sequential if it continues soon
/// after its previous poll.
fn refresh_reader_hint<P: Platform>(view: &LogView<P>, hint: Option<ReaderHint>) -> ReaderHint {
    let tick = view.shared.advance_cache_clock();
    let Some(hint) = hint else {
        return ReaderHint { last_poll_tick: tick, ..ReaderHint::default() };
    };
    let idle = tick - hint.last_poll_tick;
    if idle >= READER_IDLE_AFTER_TICKS {
        return ReaderHint {
            last_poll_tick: tick,
            recently_read_bytes: 0,
            is_counted_as_sequential: false,
            ..hint
        };
    }
    if idle > 0 || !hint.is_counted_as_sequential {
        view.shared.record_sequential_reader();
    }
    ReaderHint {
        last_poll_tick: tick,
        recently_read_bytes: (hint.recently_read_bytes >> idle).max(1),
        is_counted_as_sequential: true,
        ..hint
    }
}

/// Returns the next batch. Skips wrong index entries, and damage that ends at or before offset
/// `wanted`.
async fn next_batch<P: Platform>(
    cursor: &mut Cursor<P>,
    want: &ReadDemand,
    wanted: u64,
) -> Result<Option<CursorBatch<BytesOf<P>>>, PollError> {
    loop {
        match cursor.next(want).await {
            Ok(found) => return Ok(found),
            Err(fault) if !fault.affects_only_requested_bytes() => {
                return Err(damage::fault_to_poll_error(cursor, fault, wanted, None));
            }
            Err(_) if cursor.is_at_starting_index_entry() => {
                cursor.restart_at_earlier_index_entry()
            }
            Err(fault) => match damage::next_intact_batch(cursor).await? {
                Some(start) if start.offset <= wanted => cursor.seek(start),
                resume => return Err(damage::fault_to_poll_error(cursor, fault, wanted, resume)),
            },
        }
    }
}

fn estimate_read_demand<S: corelog_io::SharedBytes>(
    selection: &PollSelection<S>,
    skip_bytes: u64,
    reader: &ReaderHint,
) -> ReadDemand {
    let bytes = selection.bytes_left() as u64;
    let until_offset = selection.offset_upper_bound();
    // A poll's byte limit is a poor estimate of how much it will read. A sequential reader's recent
    // rate is a better one.
    let (bytes, sequential_bytes) = if reader.is_counted_as_sequential {
        (bytes.min(reader.recently_read_bytes), reader.recently_read_bytes)
    } else {
        (bytes, 0)
    };
    ReadDemand {
        reply_bytes_left: bytes,
        until_offset,
        leading_bytes_to_skip_max: skip_bytes,
        sequentially_read_bytes: sequential_bytes,
        batch_bytes_max: selection.batch_bytes_max,
    }
}

/// Adds the selected part of `batch` to the reply, and returns its length in bytes.
fn select_from_batch<P: Platform>(
    selection: &mut PollSelection<BytesOf<P>>,
    slices: &BatchSlicer,
    batch: &CursorBatch<BytesOf<P>>,
    window_memory_bytes: usize,
    held: &mut BuffersHeldByPoll<P>,
) -> u64 {
    let header = &batch.header;
    let had = selection.piece_count();
    let start = batch.range_in_buffer.start;
    let range = match selection.offer_batch(
        header.base_offset,
        header.message_count,
        header.batch_length,
    ) {
        BatchDecision::Whole => batch.range_in_buffer.clone(),
        BatchDecision::MessageRange(messages) => {
            let bytes = &batch.bytes.as_ref()[batch.range_in_buffer.clone()];
            let slice =
                slices.slice(messages, |at, into| into.copy_from_slice(&bytes[at..][..into.len()]));
            selection.push_slice_header(&slice);
            start + slice.frames.start..start + slice.frames.end
        }
        BatchDecision::Skip | BatchDecision::Stop => return 0,
    };
    selection.push_shared_range(&batch.bytes, range.clone());
    if selection.piece_count() > had {
        held.add(window_memory_bytes);
    }
    range.len() as u64
}

/// Whether the poll has enough data, or should not wait for more.
fn should_end_poll<P: Platform>(
    selection: &mut PollSelection<BytesOf<P>>,
    cursor: &Cursor<P>,
    held: &BuffersHeldByPoll<P>,
    last_batch_bytes: u64,
) -> bool {
    let len = cursor.peek_batch_len();
    if len.is_none() && held.is_over_limit() {
        selection.stop_unless_empty();
    }
    // While reads queue, learning the next batch's length would cost a wait, and its window would
    // occupy the cache until the reader's next poll. The last batch serves as an estimate instead.
    if len.is_none() && cursor.source.view.shared.is_read_queue_saturated() {
        selection.stop_unless_next_batch_fits(Some(last_batch_bytes));
    }
    selection.stop_unless_next_batch_fits(len)
}
