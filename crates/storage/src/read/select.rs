//! Decides how much of each batch a poll returns: nothing, all of it, or a range of its messages.

use std::ops::Range;

use bytes::Bytes;
use corelog_format::Slice;
use corelog_io::SharedBytes;

use super::{Piece, Polled, Served};
use crate::error::PollError;

/// If fewer bytes than this remain in its limit, a poll that already has messages ends instead of
/// reading more.
const MIN_BYTES_LEFT_FOR_ANOTHER_READ: usize = 64 << 10;

/// What to do with a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BatchDecision {
    /// The batch is before the poll's start offset.
    Skip,
    /// Return the whole batch.
    Whole,
    /// Return only the messages with these indexes.
    MessageRange(Range<u32>),
    /// Return nothing more, because a limit or the end of the log was reached.
    Stop,
}

/// Collects a reply within the limits of its query.
pub(crate) struct PollSelection<S> {
    next_offset: u64,
    log_end_offset: u64,
    messages_left: u32,
    bytes_left: usize,
    first_offset: Option<u64>,
    selected_message_count: u32,
    stopped: bool,
    reply_pieces: Vec<Piece<S>>,
    /// Whether a batch is returned whole if any of its messages is selected.
    pub(crate) keeps_batches_whole: bool,
    /// The poll ends before a batch of more than this many bytes, without reading it.
    pub(crate) batch_bytes_max: u64,
    oversized_batch_len: Option<u64>,
}

impl<S: SharedBytes> PollSelection<S> {
    pub(crate) fn new(from: u64, end: u64, max_messages: u32, max_bytes: usize) -> Self {
        PollSelection {
            next_offset: from,
            log_end_offset: end,
            messages_left: max_messages,
            bytes_left: max_bytes,
            first_offset: None,
            selected_message_count: 0,
            stopped: false,
            reply_pieces: Vec::new(),
            keeps_batches_whole: false,
            batch_bytes_max: u64::MAX,
            oversized_batch_len: None,
        }
    }

    /// The next offset to serve.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next_offset
    }

    pub(crate) fn bytes_left(&self) -> usize {
        self.bytes_left
    }

    /// Returns an upper bound on the offsets that this poll serves, exclusive.
    pub(crate) fn offset_upper_bound(&self) -> u64 {
        self.log_end_offset.min(self.next_offset.saturating_add(u64::from(self.messages_left)))
    }

    /// Returns the number of pieces in the reply so far.
    pub(crate) fn piece_count(&self) -> usize {
        self.reply_pieces.len()
    }

    /// Ends the selection, unless it is still empty.
    pub(crate) fn stop_unless_empty(&mut self) {
        self.stopped |= self.has_messages();
    }

    /// Ends a non-empty selection if the next batch, of `len` bytes, would not fit. If `len` is
    /// unknown without another read, ends it if little of the byte limit remains. Returns whether
    /// the selection has ended.
    pub(crate) fn stop_unless_next_batch_fits(&mut self, len: Option<u64>) -> bool {
        let fits = match len {
            Some(len) => usize::try_from(len).is_ok_and(|len| len <= self.bytes_left),
            None => self.bytes_left >= MIN_BYTES_LEFT_FOR_ANOTHER_READ,
        };
        self.stopped |= self.has_messages() && !fits;
        self.stopped
    }

    /// Ends the poll before a batch of `len` bytes, which exceeds `batch_bytes_max`.
    pub(crate) fn stop_at_oversized_batch(&mut self, len: u64) {
        (self.stopped, self.oversized_batch_len) = (true, Some(len));
    }

    /// Returns the reply, or `BatchTooLong` if an oversized batch kept the poll from serving
    /// anything.
    pub(crate) fn into_reply(self, served: Served) -> Result<Polled<S>, PollError> {
        match self.oversized_batch_len.filter(|_| !self.has_messages()) {
            Some(len) => Err(PollError::BatchTooLong(len as usize)),
            None => Ok(Polled { served, ..self.finish() }),
        }
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.selected_message_count > 0
    }

    pub(crate) fn is_done(&self) -> bool {
        self.stopped || self.messages_left == 0 || self.next_offset >= self.log_end_offset
    }

    /// Decides how much to return of the batch with `count` messages from offset `base` and `len`
    /// bytes, and charges that to the limits. Batches must be passed in order.
    pub(crate) fn offer_batch(&mut self, base: u64, count: u32, len: u64) -> BatchDecision {
        let batch_end = base + u64::from(count);
        if batch_end <= self.next_offset {
            return BatchDecision::Skip;
        }
        let low = self.next_offset.max(base);
        let high = batch_end
            .min(self.log_end_offset)
            .min(low.saturating_add(u64::from(self.messages_left)));
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let too_long = self.has_messages() && len > self.bytes_left;
        if self.is_done() || low >= high || too_long {
            self.stopped = true;
            return BatchDecision::Stop;
        }
        if len as u64 > self.batch_bytes_max {
            self.stop_at_oversized_batch(len as u64);
            return BatchDecision::Stop;
        }
        let (low, high) = if self.keeps_batches_whole { (base, batch_end) } else { (low, high) };
        // Both differences are within one batch, so they fit in a `u32`.
        let from = (low - base) as u32;
        let to = (high - base) as u32;
        self.first_offset.get_or_insert(low);
        self.selected_message_count += to - from;
        self.messages_left = self.messages_left.saturating_sub(to - from);
        self.bytes_left = self.bytes_left.saturating_sub(len);
        self.next_offset = high;
        if to - from == count {
            BatchDecision::Whole
        } else {
            BatchDecision::MessageRange(from..to)
        }
    }

    /// Adds a range of a shared buffer. A range that is adjacent to the last piece extends that
    /// piece.
    pub(crate) fn push_shared_range(&mut self, bytes: &S, range: Range<usize>) {
        if let Some(Piece::View { bytes: last, range: before }) = self.reply_pieces.last_mut()
            && before.end == range.start
            && std::ptr::eq(last.as_ref(), bytes.as_ref())
        {
            before.end = range.end;
            return;
        }
        self.reply_pieces.push(Piece::View { bytes: bytes.clone(), range });
    }

    /// Adds bytes that are not shared.
    pub(crate) fn push_copied(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.reply_pieces.push(Piece::Copied(bytes));
        }
    }

    /// Adds the header of a slice; its frames follow.
    pub(crate) fn push_slice_header(&mut self, slice: &Slice) {
        self.reply_pieces.push(Piece::Header(Box::new(slice.header)));
    }

    pub(crate) fn finish(self) -> Polled<S> {
        Polled {
            pieces: self.reply_pieces,
            messages: self.selected_message_count,
            first_offset: self.first_offset,
            next_offset: self.next_offset,
            end_offset: self.log_end_offset,
            served: Served::FromMemory,
            commit: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    type TestSelection = PollSelection<Rc<[u8]>>;

    /// Offers the selection consecutive batches of 10 messages and 100 bytes, starting at offset 0.
    fn offer_batches_until_done(
        mut selection: TestSelection,
    ) -> (Vec<BatchDecision>, Polled<Rc<[u8]>>) {
        let mut takes = Vec::new();
        for base in (0..100).step_by(10) {
            if selection.is_done() {
                break;
            }
            takes.push(selection.offer_batch(base, 10, 100));
        }
        (takes, selection.finish())
    }

    #[test]
    fn a_selection_respects_its_start_end_message_and_byte_limits() {
        use BatchDecision::{MessageRange, Skip, Stop, Whole};
        // Columns: from, end, max_messages, max_bytes, expected decisions, expected next offset.
        let cases: Vec<(u64, u64, u32, usize, Vec<BatchDecision>, u64)> = vec![
            (0, 100, 10, 1000, vec![Whole], 10),
            (5, 100, 10, 1000, vec![MessageRange(5..10), MessageRange(0..5)], 15),
            (12, 100, 3, 1000, vec![Skip, MessageRange(2..5)], 15),
            (0, 100, 1000, 250, vec![Whole, Whole, Stop], 20),
            (0, 100, 1000, 0, vec![Whole, Stop], 10),
            (0, 20, 1000, 10_000, vec![Whole, Whole], 20),
            (0, 100, 0, 1000, vec![], 0),
            (100, 100, 5, 1000, vec![], 100),
            (30, 100, u32::MAX, 100, vec![Skip, Skip, Skip, Whole, Stop], 40),
        ];
        for (from, end, messages, bytes, expected, next) in cases {
            let (takes, polled) =
                offer_batches_until_done(TestSelection::new(from, end, messages, bytes));
            assert_eq!(takes, expected, "from {from} to {end}, {messages} messages, {bytes} bytes");
            assert_eq!(polled.next_offset, next);
        }
    }

    #[test]
    fn a_poll_stops_reading_if_the_next_batch_is_unlikely_to_fit_its_byte_limit() {
        let mut selection =
            TestSelection::new(0, 100, u32::MAX, MIN_BYTES_LEFT_FOR_ANOTHER_READ + 200);
        assert!(
            !selection.stop_unless_next_batch_fits(Some(u64::MAX)),
            "the first batch is served, however long"
        );
        selection.offer_batch(0, 10, 100);
        assert!(!selection.stop_unless_next_batch_fits(None));
        assert!(
            !selection
                .stop_unless_next_batch_fits(Some(MIN_BYTES_LEFT_FOR_ANOTHER_READ as u64 + 100))
        );
        selection.offer_batch(10, 10, 101);
        assert!(selection.stop_unless_next_batch_fits(None));
        assert!(selection.is_done());
    }

    #[test]
    fn adjacent_ranges_of_one_buffer_merge_into_one_piece() {
        let buffer: Rc<[u8]> = (0..100u8).collect();
        let other: Rc<[u8]> = (0..100u8).collect();
        let mut selection = TestSelection::new(0, 1, 1, 1);
        selection.push_shared_range(&buffer, 0..10);
        selection.push_shared_range(&buffer, 10..20);
        selection.push_shared_range(&other, 20..30);
        selection.push_shared_range(&other, 40..50);
        let ranges: Vec<_> = selection.finish().pieces.iter().map(|p| p.as_ref().len()).collect();
        assert_eq!(ranges, [20, 10, 10]);
    }
}
