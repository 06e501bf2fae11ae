//! Serves a poll with verified batches from segment files, one segment at a time.

use std::rc::Rc;

use corelog_io::Platform;

use super::BatchSlicer;
use super::LogView;
use super::cursor::{Cursor, CursorBatch};
use super::damage::{self, ended_early_error};
use super::reader_hints::ReaderHint;
use super::plan::ReadDemand;
use super::select::{BatchDecision, Selection};
use super::segment_source::{ReadPosition, SegmentSource};
use crate::error::PollError;
use crate::resources::window_cache::IDLE_TICKS;
use crate::resources::{BytesOf, HeldBuffers};

/// The minimum and maximum number of bytes to verify in advance for a reader's next poll. Fewer are
/// not worthwhile, and more would delay other tasks.
const VERIFY_AHEAD_BYTES_MIN_MAX: [u64; 2] = [64 << 10, 2 << 20];

/// Serves at least one batch from `segment`, which holds the selection's next offset, or returns an
/// error.
pub(super) async fn serve<P: Platform>(
    view: &Rc<LogView<P>>,
    segment: u64,
    selection: &mut Selection<BytesOf<P>>,
    held: &mut HeldBuffers<P>,
) -> Result<(), PollError> {
    let wanted = selection.next();
    let hint = view.hints.borrow_mut().take(wanted, segment);
    let _reading = view.hints.borrow().begin_reading();
    let (mut looked_up, mut reader) = (hint.is_none(), resume_reader(view, hint));
    let source = SegmentSource::resume(view, segment, &reader).await?;
    let start = match looked_up {
        true => source.start_from_index(|index| index.at_offset(wanted)),
        false => ReadPosition {
            position: reader.position,
            offset: reader.base_offset,
            is_from_index: false,
        },
    };
    let skip_bytes = if start.is_from_index { view.config.index_step } else { 0 };
    let mut want = read_demand(selection, skip_bytes, &reader);
    let mut cursor = Cursor::new(source, start);
    let mut found = next_batch(&mut cursor, &want, wanted).await?;
    let after = view.segments.borrow().after(segment);
    let (mut resume_at, run_before) = (None, reader.sequential_bytes);
    while let Some(batch) = found {
        let (begin, end) = (cursor.at.position - batch.header.batch_length, cursor.at.position);
        let taken = select_from_batch(selection, &view.slicer, &batch, cursor.window_cost(), held);
        if taken > 0 && std::mem::take(&mut looked_up) {
            view.record_index_lookup(
                segment,
                begin - cursor.scan_start.position,
                cursor.rejected_entries > 0,
            );
        }
        let next = selection.next();
        (reader.sequential_bytes, reader.recent_bytes) =
            (reader.sequential_bytes + taken, reader.recent_bytes + taken);
        reader.batch_bytes = batch.header.batch_length;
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
            cursor.release_consumed_window(reader.sequential_bytes, is_last);
        }
        if is_last || selection.is_done() || should_end_poll(selection, &cursor, held) {
            break;
        }
        // The selected part of the batch is accounted for in `held`, so this reference can be
        // released.
        drop(batch);
        cursor.has_served = next > wanted;
        want = self::read_demand(selection, 0, &reader);
        found = self::next_batch(&mut cursor, &want, wanted).await?;
    }
    if let Some(len) = cursor.oversized_batch_len {
        selection.stop_at_oversized_batch(len);
    }
    let next = selection.next();
    if let Some((base_offset, position)) = resume_at {
        if reader.is_counted {
            cursor.read_ahead(&ReadDemand {
                bytes: 0,
                sequential_bytes: reader.recent_bytes,
                ..want
            });
            // Verifying the next poll's batches in advance uses the shard's idle time while a
            // single reader processes its reply. With several readers, the shard spends that time
            // serving the others.
            let served = reader.sequential_bytes - run_before;
            if view.shared.sequential_readers() == 1
                && view.config.verify_reads
                && served >= VERIFY_AHEAD_BYTES_MIN_MAX[0]
            {
                cursor.source.verify_ahead(cursor.at, served.min(VERIFY_AHEAD_BYTES_MIN_MAX[1]));
            }
        }
        let index = cursor.source.index_excerpt(position);
        view.hints.borrow_mut().put(ReaderHint {
            next,
            segment,
            position,
            base_offset,
            index,
            ..reader
        });
    }
    if next > wanted || selection.is_done() {
        return Ok(());
    }
    Err(ended_early_error(segment, cursor.at.position, after))
}

/// Returns the reader's state for this poll. A reader counts as sequential if it continues soon
/// after its previous poll.
fn resume_reader<P: Platform>(view: &LogView<P>, hint: Option<ReaderHint>) -> ReaderHint {
    let tick = view.shared.advance_read_tick();
    let Some(hint) = hint else { return ReaderHint { tick, ..ReaderHint::default() } };
    let idle = tick - hint.tick;
    if idle >= IDLE_TICKS {
        return ReaderHint { tick, recent_bytes: 0, is_counted: false, ..hint };
    }
    if idle > 0 || !hint.is_counted {
        view.shared.count_reader();
    }
    ReaderHint { tick, recent_bytes: (hint.recent_bytes >> idle).max(1), is_counted: true, ..hint }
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
            Err(fault) if !fault.is_localised() => {
                return Err(damage::poll_error(cursor, fault, None));
            }
            Err(_) if cursor.is_at_index_entry() => cursor.step_back(),
            Err(fault) => match damage::next_intact_batch(cursor).await? {
                Some(start) if start.offset <= wanted => cursor.seek(start),
                resume => return Err(damage::poll_error(cursor, fault, resume)),
            },
        }
    }
}

fn read_demand<S: corelog_io::SharedBytes>(
    selection: &Selection<S>,
    skip_bytes: u64,
    reader: &ReaderHint,
) -> ReadDemand {
    let (bytes, until_offset) = (selection.bytes_left() as u64, selection.until_offset());
    // A poll's byte limit is a poor estimate of how much it will read. A sequential reader's recent
    // rate is a better one.
    let (bytes, sequential_bytes) = if reader.is_counted {
        (bytes.min(reader.recent_bytes), reader.recent_bytes)
    } else {
        (bytes, 0)
    };
    ReadDemand { bytes, until_offset, skip_bytes, sequential_bytes, batch_max: selection.batch_max }
}

/// Adds the selected part of `batch` to the reply, and returns its length in bytes.
fn select_from_batch<P: Platform>(
    selection: &mut Selection<BytesOf<P>>,
    slices: &BatchSlicer,
    batch: &CursorBatch<BytesOf<P>>,
    cost: usize,
    held: &mut HeldBuffers<P>,
) -> u64 {
    let header = &batch.header;
    let had = selection.pieces();
    let start = batch.range.start;
    let range = match selection.take(header.base_offset, header.message_count, header.batch_length)
    {
        BatchDecision::Whole => batch.range.clone(),
        BatchDecision::Part(messages) => {
            let bytes = &batch.bytes.as_ref()[batch.range.clone()];
            let slice =
                slices.slice(messages, |at, into| into.copy_from_slice(&bytes[at..][..into.len()]));
            selection.push_header(&slice);
            start + slice.frames.start..start + slice.frames.end
        }
        BatchDecision::Skip | BatchDecision::Stop => return 0,
    };
    selection.push_view(&batch.bytes, range.clone());
    if selection.pieces() > had {
        held.add(cost);
    }
    range.len() as u64
}

/// Whether the poll has enough data, or should not wait for more.
fn should_end_poll<P: Platform>(
    selection: &mut Selection<BytesOf<P>>,
    cursor: &Cursor<P>,
    held: &HeldBuffers<P>,
) -> bool {
    let len = cursor.peek_len();
    if len.is_none() && held.is_over_limit() {
        selection.stop();
    }
    selection.stop_before(len)
}
