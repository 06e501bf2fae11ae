//! Serving a poll from segment files: verified batches of one segment after the other.

use std::rc::Rc;

use corelog_io::Platform;

use super::LogView;
use super::Slices;
use super::cursor::{Cursor, Stored};
use super::damage::{self, ended_early};
use super::hints::Hint;
use super::plan::Want;
use super::select::{Selection, Take};
use super::source::{Source, Start};
use crate::error::PollError;
use crate::resources::windows::IDLE_TICKS;
use crate::resources::{BytesOf, Held};

/// The fewest bytes that are worth verifying before they are polled, and the most that may delay other tasks.
const VERIFY_AHEAD: [u64; 2] = [64 << 10, 2 << 20];

/// Serves batches from `segment`, which holds the selection's next offset: at least one, or the
/// reason why not.
pub(super) async fn serve<P: Platform>(
    view: &Rc<LogView<P>>,
    segment: u64,
    selection: &mut Selection<BytesOf<P>>,
    held: &mut Held<P>,
) -> Result<(), PollError> {
    let wanted = selection.next();
    let hint = view.hints.borrow_mut().take(wanted, segment);
    let _reading = view.hints.borrow().begin_reading();
    let (mut looked_up, mut reader) = (hint.is_none(), resumed(view, hint));
    let source = Source::resume(view, segment, &reader).await?;
    let start = match looked_up {
        true => source.start(|index| index.at_offset(wanted)),
        false => Start { position: reader.position, offset: reader.base_offset, hint: false },
    };
    let way = if start.hint { view.config.index_step } else { 0 };
    let mut want = want(selection, way, &reader);
    let mut cursor = Cursor::new(source, start);
    let mut found = next(&mut cursor, &want, wanted).await?;
    let after = view.segments.borrow().after(segment);
    let (mut goes_on, run_before) = (None, reader.run);
    while let Some(batch) = found {
        let (begin, end) = (cursor.at.position - batch.header.batch_length, cursor.at.position);
        let taken = take(selection, &view.slices, &batch, cursor.window_cost(), held);
        if taken > 0 && std::mem::take(&mut looked_up) {
            view.looked_up(segment, begin - cursor.began.position, cursor.rejected > 0);
        }
        let next = selection.next();
        (reader.run, reader.pace) = (reader.run + taken, reader.pace + taken);
        reader.batch_bytes = batch.header.batch_length;
        let is_finished = batch.header.end_offset() == Some(next);
        goes_on = match is_finished {
            true => Some((next, end)),
            false if next > batch.header.base_offset => Some((batch.header.base_offset, begin)),
            false => goes_on,
        };
        // A sealed file has no length of its own to stop at: its last batch ends it. A stray file may
        // begin inside a batch, and what is served must not depend on where the poll began.
        let is_last = after.is_some() && batch.header.end_offset() >= after;
        if is_finished {
            cursor.drop_behind(reader.run, is_last);
        }
        if is_last || selection.is_done() || ends_here(selection, &cursor, held) {
            break;
        }
        // What was taken of it is counted; the rest may go.
        drop(batch);
        cursor.has_served = next > wanted;
        want = self::want(selection, 0, &reader);
        found = self::next(&mut cursor, &want, wanted).await?;
    }
    if let Some(len) = cursor.refused {
        selection.refuse(len);
    }
    let next = selection.next();
    if let Some((base_offset, position)) = goes_on {
        if reader.is_counted {
            cursor.read_ahead(&Want { bytes: 0, run: reader.pace, ..want });
            // With more readers, the shard serves one while another consumes.
            let served = reader.run - run_before;
            if view.shared.readers() == 1 && view.config.verify_reads && served >= VERIFY_AHEAD[0] {
                cursor.source.verify_ahead(cursor.at, served.min(VERIFY_AHEAD[1]));
            }
        }
        let index = cursor.source.excerpt(position);
        view.hints.borrow_mut().put(Hint { next, segment, position, base_offset, index, ..reader });
    }
    if next > wanted || selection.is_done() {
        return Ok(());
    }
    Err(ended_early(segment, cursor.at.position, after))
}

/// The reader's state for this poll. It counts as sequential if it continues soon after its last one.
fn resumed<P: Platform>(view: &LogView<P>, hint: Option<Hint>) -> Hint {
    let tick = view.shared.read_tick();
    let Some(hint) = hint else { return Hint { tick, ..Hint::default() } };
    let idle = tick - hint.tick;
    if idle >= IDLE_TICKS {
        return Hint { tick, pace: 0, is_counted: false, ..hint };
    }
    if idle > 0 || !hint.is_counted {
        view.shared.count_reader();
    }
    Hint { tick, pace: (hint.pace >> idle).max(1), is_counted: true, ..hint }
}

/// The next batch. Wrong index entries, and damage that ends at or before offset `wanted`, are skipped.
async fn next<P: Platform>(
    cursor: &mut Cursor<P>,
    want: &Want,
    wanted: u64,
) -> Result<Option<Stored<BytesOf<P>>>, PollError> {
    loop {
        match cursor.next(want).await {
            Ok(found) => return Ok(found),
            Err(fault) if !fault.is_of_place() => return Err(damage::error(cursor, fault, None)),
            Err(_) if cursor.is_at_hint() => cursor.step_back(),
            Err(fault) => match damage::behind(cursor).await? {
                Some(start) if start.offset <= wanted => cursor.seek(start),
                resume => return Err(damage::error(cursor, fault, resume)),
            },
        }
    }
}

fn want<S: corelog_io::SharedBytes>(selection: &Selection<S>, way: u64, reader: &Hint) -> Want {
    let (bytes, until) = (selection.bytes_left() as u64, selection.until());
    // A poll's byte limit says little about what it will take; a sequential reader's pace does.
    let (bytes, run) =
        if reader.is_counted { (bytes.min(reader.pace), reader.pace) } else { (bytes, 0) };
    Want { bytes, until, way, run, batch_max: selection.batch_max }
}

/// The bytes that the poll took of the batch.
fn take<P: Platform>(
    selection: &mut Selection<BytesOf<P>>,
    slices: &Slices,
    batch: &Stored<BytesOf<P>>,
    cost: usize,
    held: &mut Held<P>,
) -> u64 {
    let header = &batch.header;
    let had = selection.pieces();
    let start = batch.range.start;
    let range = match selection.take(header.base_offset, header.message_count, header.batch_length)
    {
        Take::Whole => batch.range.clone(),
        Take::Part(messages) => {
            let bytes = &batch.bytes.as_ref()[batch.range.clone()];
            let slice =
                slices.cut(messages, |at, into| into.copy_from_slice(&bytes[at..][..into.len()]));
            selection.header(&slice);
            start + slice.frames.start..start + slice.frames.end
        }
        Take::Skip | Take::Stop => return 0,
    };
    selection.view(&batch.bytes, range.clone());
    if selection.pieces() > had {
        held.add(cost);
    }
    range.len() as u64
}

/// True where the poll has enough, or ought not to wait for more.
fn ends_here<P: Platform>(
    selection: &mut Selection<BytesOf<P>>,
    cursor: &Cursor<P>,
    held: &Held<P>,
) -> bool {
    let len = cursor.peek_len();
    if len.is_none() && held.is_too_much() {
        selection.stop();
    }
    selection.stop_before(len)
}
