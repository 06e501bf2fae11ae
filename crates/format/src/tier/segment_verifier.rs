//! Verifies a streamed segment, or a range of it, and finds the intact batches after damage.
//!
//! Polls, scrubs, repairs and uploads all use this code, so every copy of a segment serves the same
//! batches.
//!
//! The end of a damaged batch is computed from its header or its intact frames, and is trusted if
//! the next batch header is found there. Otherwise the following bytes are searched for a header. A
//! message payload may itself contain batches, so a run of consecutive batches found by searching
//! is accepted only if it:
//!
//! - includes a batch that the index lists,
//! - is longer than any payload can be, or
//! - is the last run in the data and ends at the expected end offset.

use std::ops::Range;

use crate::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, Expect, FormatError, FormatErrorKind, Frame,
    IndexEntry, Scan, Step, first_nonzero, may_follow, next_any_header, skip_sound_frames,
};

/// The number of bytes, from the current position, that the next step needs.
struct NeedBytes(usize);

/// An item reported by a [`Walk`]. Items are in offset order and leave no gaps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// A verified batch, and its position.
    Batch(BatchHeader, u64),
    /// Messages that cannot be read.
    Lost(Lost),
}

/// Messages that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lost {
    /// Their offsets.
    pub offsets: Range<u64>,
    /// The byte position at which the first lost batch should begin.
    pub position: u64,
    /// The error at that position.
    pub why: FormatError,
}

/// A streaming verifier for the batches in a given offset range and byte range. It runs in time
/// linear in the number of bytes.
#[derive(Debug)]
pub struct Walk {
    partition_id: u64,
    unreported_offsets: Range<u64>,
    /// The byte positions that have not been examined yet.
    unexamined_byte_range: Range<u64>,
    index_hints: Vec<IndexEntry>,
    /// The base offset that the batch at `unexamined_byte_range.start` should have. `None` while
    /// searching for a header after damage.
    expected_offset: Option<u64>,
    /// The damage that will be reported when the next intact batch, or the end, is reached.
    unreported_loss: Option<Lost>,
    /// Consecutive batches that were found by searching after damage, and the position of the first
    /// one. They are not reported yet, because they might be embedded in a message payload.
    unconfirmed_batches_after_damage: Option<(u64, Vec<Found>)>,
    /// Consecutive batches that were found by searching after damage and that end at the expected
    /// end offset. They might be embedded in a payload, so they are discarded if a different batch
    /// follows. Otherwise `finish` reports them.
    unconfirmed_batches_reaching_end_offset: Vec<Found>,
    /// The number of bytes that were hashed for batches that failed verification. It is counted to
    /// bound the work of searching for headers after damage.
    bytes_hashed_for_invalid_batches: u64,
    /// The byte range that has been passed to `feed`.
    received_byte_range: Range<u64>,
    /// Input that is buffered because the next step needs `bytes_needed` bytes, which have not all
    /// arrived.
    buffered_input: Vec<u8>,
    bytes_needed: usize,
}

impl Walk {
    /// Creates a walk. `index_hints` are index entries, ascending by position. They may be wrong.
    pub fn new(
        partition_id: u32,
        offsets: Range<u64>,
        positions: Range<u64>,
        index_hints: Vec<IndexEntry>,
    ) -> Self {
        Walk {
            partition_id: partition_id.into(),
            expected_offset: Some(offsets.start),
            received_byte_range: positions.start..positions.start,
            unreported_offsets: offsets,
            unexamined_byte_range: positions,
            index_hints,
            unreported_loss: None,
            unconfirmed_batches_after_damage: None,
            unconfirmed_batches_reaching_end_offset: Vec::new(),
            bytes_hashed_for_invalid_batches: 0,
            buffered_input: Vec::new(),
            bytes_needed: 0,
        }
    }

    /// Processes the next bytes. Buffers at most one batch, or twice the maximum batch size after
    /// damage.
    pub fn feed(&mut self, bytes: &[u8], found: &mut impl FnMut(Found)) {
        self.feed_dyn(bytes, found);
    }

    fn feed_dyn(&mut self, mut bytes: &[u8], found: &mut dyn FnMut(Found)) {
        let mut carry = std::mem::take(&mut self.buffered_input);
        while !carry.is_empty() {
            let missing = self.bytes_needed.saturating_sub(self.received_unexamined_len());
            let unfed = bytes;
            let more;
            (more, bytes) = bytes.split_at(missing.min(bytes.len()));
            carry.reserve(missing);
            carry.extend_from_slice(more);
            self.received_byte_range.end += more.len() as u64;
            if more.len() < missing {
                self.buffered_input = carry;
                return;
            }
            self.examine_received_bytes(&carry, found);
            if self.received_unexamined_len() <= more.len() {
                // The unexamined bytes are all in the caller's slice too, so continue there without
                // copying.
                bytes = &unfed[more.len() - self.received_unexamined_len()..];
                self.received_byte_range.end -= self.received_unexamined_len() as u64;
                carry.clear();
            } else if self.received_unexamined_len() <= carry.len() / 2 {
                // Compact the buffer only when half of it is consumed. Compacting after every short
                // step would take quadratic time.
                carry.drain(..carry.len() - self.received_unexamined_len());
            }
        }
        self.received_byte_range.end += bytes.len() as u64;
        self.examine_received_bytes(bytes, found);
        carry.extend_from_slice(&bytes[bytes.len() - self.received_unexamined_len()..]);
        self.buffered_input = carry;
    }

    /// Ends the walk, and reports the remaining offsets as lost.
    pub fn finish(self, found: &mut impl FnMut(Found)) {
        self.finish_dyn(found);
    }

    fn finish_dyn(mut self, found: &mut dyn FnMut(Found)) {
        // The input may be shorter than expected. Shrink the byte range to what was received.
        // Otherwise a damaged length field could leave the walk waiting for more bytes, and the
        // intact batches that are already buffered would not be reported.
        (self.unexamined_byte_range.end, self.bytes_needed) =
            (self.unexamined_byte_range.end.min(self.received_byte_range.end), 0);
        self.feed_dyn(&[], found);
        for item in std::mem::take(&mut self.unconfirmed_batches_reaching_end_offset) {
            self.report_batch_or_defer_loss(item, found);
        }
        if !self.unreported_offsets.is_empty() {
            let position = self.unexamined_byte_range.start;
            let kind = FormatErrorKind::Truncated { needed: 1, have: 0 };
            let why = FormatError::new(position, "batch_header", kind);
            let lost = self.unreported_loss.unwrap_or(Lost { offsets: 0..0, position, why });
            found(Found::Lost(Lost { offsets: self.unreported_offsets, ..lost }));
        }
    }

    fn is_done(&self) -> bool {
        self.unreported_offsets.is_empty() || self.unexamined_byte_range.is_empty()
    }

    /// The number of bytes that were fed and are still needed.
    fn received_unexamined_len(&self) -> usize {
        if self.is_done() {
            0
        } else {
            (self.received_byte_range.end - self.unexamined_byte_range.start) as usize
        }
    }

    /// Advances as far as possible through `bytes`, which are the most recently fed bytes.
    fn examine_received_bytes(&mut self, bytes: &[u8], found: &mut dyn FnMut(Found)) {
        while !self.is_done() {
            let window = &bytes[bytes.len() - self.received_unexamined_len()..];
            let window = &window[..self.clamp_to_remaining(window.len())];
            let stepped = match self.expected_offset {
                Some(offset) => self.consume_batch(window, offset, found),
                None => self.search_for_header(window),
            };
            if let Err(NeedBytes(need)) = stepped {
                assert!(need > window.len(), "a step must request more bytes than it was given");
                self.bytes_needed = need;
                return;
            }
        }
    }

    /// Limits `len` to the number of bytes remaining in the range.
    fn clamp_to_remaining(&self, len: usize) -> usize {
        (self.unexamined_byte_range.end - self.unexamined_byte_range.start).min(len as u64) as usize
    }

    /// Returns the bytes of the batch header at `at`, which may be incomplete at the end of the
    /// range.
    fn header_at<'a>(&self, window: &'a [u8], at: usize) -> Result<&'a [u8], NeedBytes> {
        let end = self.clamp_to_remaining(at + BATCH_HEADER_LEN);
        window.get(at..end).ok_or(NeedBytes(end))
    }

    /// Verifies and skips the batch at the start of `window`, whose base offset should be `offset`.
    fn consume_batch(
        &mut self,
        window: &[u8],
        offset: u64,
        found: &mut dyn FnMut(Found),
    ) -> Result<(), NeedBytes> {
        let position = self.unexamined_byte_range.start;
        let (item, (len, next)) = match self.verify_batch(window, offset)? {
            Ok(header) => (
                Found::Batch(header, position),
                (header.batch_length as usize, header.end_offset()),
            ),
            Err(why) => {
                let extent = self.damaged_len_and_next_offset(window, offset)?;
                let declared_len =
                    BatchHeader::parse_any(window).map_or(0, |header| header.batch_length);
                let frame =
                    window.get(extent.0.max(BATCH_HEADER_LEN)..).filter(|_| extent.1.is_none());
                let hashed = frame.and_then(Frame::stated).map_or(0, |(_, len)| len);
                self.bytes_hashed_for_invalid_batches +=
                    declared_len.max(hashed).min(window.len() as u64);
                (Found::Lost(Lost { offsets: offset..offset, position, why }), extent)
            }
        };
        if let Found::Batch(header, _) = &item
            && !contains_batch(&self.unconfirmed_batches_reaching_end_offset, header)
        {
            self.unconfirmed_batches_reaching_end_offset.clear();
        }
        let is_confirmed = |(start, _): &(u64, _)| {
            position - start > BATCH_BYTES_MAX || self.matches_index_entry(position, offset)
        };
        if self.unconfirmed_batches_after_damage.as_ref().is_some_and(is_confirmed) {
            self.accept_unconfirmed_batches(found);
        }
        match &mut self.unconfirmed_batches_after_damage {
            Some((_, run)) => run.push(item),
            None => self.report_batch_or_defer_loss(item, found),
        }
        self.unexamined_byte_range.start += len as u64;
        self.expected_offset = next.filter(|next| *next < self.unreported_offsets.end);
        if next == Some(self.unreported_offsets.end) {
            match self.unconfirmed_batches_after_damage.take() {
                Some((_, run))
                    if run.len() >= self.unconfirmed_batches_reaching_end_offset.len() =>
                {
                    self.unconfirmed_batches_reaching_end_offset = run
                }
                // An earlier, longer run of batches also ends at the expected end offset. Keep that
                // run and discard this one.
                Some(_) => {}
                None => self.unexamined_byte_range.end = self.unexamined_byte_range.start,
            }
        }
        Ok(())
    }

    /// Verifies the batch at the start of `window`. Returns its header or the verification error.
    fn verify_batch(
        &self,
        window: &[u8],
        offset: u64,
    ) -> Result<Result<BatchHeader, FormatError>, NeedBytes> {
        let Range { start, end } = self.unexamined_byte_range;
        if let Err(why) = BatchHeader::parse_any(self.header_at(window, 0)?) {
            return Ok(Err(why.inside(start)));
        }
        let expect = Expect {
            partition_id: Some(self.partition_id),
            next_offset: Some(offset),
            after_timestamp: None,
            time_may_go_back: true,
        };
        match Scan::new(start, end, u64::MAX, expect).next(window) {
            Step::Batch { batch, .. } => {
                let found = batch.header().end_offset().unwrap_or(u64::MAX);
                let max = self.unreported_offsets.end;
                let kind = FormatErrorKind::OutOfRange { found, min: offset, max };
                let beyond = FormatError::new(start, "message_count", kind);
                Ok((found <= max).then_some(*batch.header()).ok_or(beyond))
            }
            Step::NeedBytes { len } => Err(NeedBytes(len as usize)),
            Step::Torn { why, .. } | Step::Corrupt { why, .. } => Ok(Err(why)),
            Step::End { .. } => unreachable!("a header was parsed"),
        }
    }

    /// Returns the length of the damaged batch at the start of `window`, and the offset after it.
    /// If its end is unknown, returns the number of bytes that the search can skip, and `None`.
    fn damaged_len_and_next_offset(
        &self,
        window: &[u8],
        offset: u64,
    ) -> Result<(usize, Option<u64>), NeedBytes> {
        let header = BatchHeader::parse_any(window).ok();
        if let Some(header) = header.filter(|header| header.base_offset == offset)
            && let Some(end) = header.end_offset()
        {
            let len = header.batch_length as usize;
            if self.is_batch_boundary(window, len, end)? {
                return Ok((len, Some(end)));
            }
            // A run also reaches the end offset if the data ends inside its last batch. Only the
            // header is skipped, so that a later run can still replace this one.
            if self.unconfirmed_batches_after_damage.is_some()
                && end == self.unreported_offsets.end
                && len > self.clamp_to_remaining(len)
            {
                return Ok((BATCH_HEADER_LEN, Some(end)));
            }
        }
        // The batch may be intact and merely have an unexpected offset. In that case skip no bytes,
        // so that the search for the next header considers this batch too.
        if let Some(header) = header.filter(|header| header.base_offset != offset)
            && self.verify_batch(window, header.base_offset)?.is_ok()
        {
            return Ok((0, None));
        }
        let limit = self.clamp_to_remaining(BATCH_BYTES_MAX as usize);
        let frames = skip_sound_frames(limit as u64, |at, len| {
            let end = self.clamp_to_remaining((at + len) as usize);
            // If the window is too short, the next call checks all frames again from the start.
            // Requesting twice the window's length keeps the total cost linear.
            window.get(at as usize..end).ok_or(NeedBytes(end.max(limit.min(2 * window.len()))))
        });
        let Some((at, count)) = frames? else { return Ok((1, None)) };
        let at = at as usize;
        let end = offset.saturating_add(count);
        Ok((at, self.is_batch_boundary(window, at, end)?.then_some(end)))
    }

    /// Whether byte `at` of `window` is a batch boundary for `offset`: either a header with that
    /// base offset is there, or the data ends there and `offset` is the end offset.
    fn is_batch_boundary(&self, window: &[u8], at: usize, offset: u64) -> Result<bool, NeedBytes> {
        if at > self.clamp_to_remaining(at) || offset > self.unreported_offsets.end {
            return Ok(false);
        }
        let bytes = self.header_at(window, at)?;
        Ok(match BatchHeader::parse_any(bytes) {
            Ok(header) => (header.partition_id, header.base_offset) == (self.partition_id, offset),
            // Preallocated space may follow the last batch.
            Err(_) => offset == self.unreported_offsets.end && first_nonzero(bytes).is_none(),
        })
    }

    /// Moves to the next header that may continue the log, or past `window`.
    fn search_for_header(&mut self, window: &[u8]) -> Result<(), NeedBytes> {
        let is_last = self.clamp_to_remaining(window.len() + 1) == window.len();
        let Some((at, header)) = next_any_header(window) else {
            let searched = if is_last {
                window.len()
            } else {
                window.len().saturating_sub(BATCH_HEADER_LEN - 1)
            };
            self.unexamined_byte_range.start += searched as u64;
            return if searched > 0 {
                Ok(())
            } else {
                Err(NeedBytes(self.clamp_to_remaining(16 * BATCH_HEADER_LEN)))
            };
        };
        self.unexamined_byte_range.start += at as u64;
        let position = self.unexamined_byte_range.start;
        let offset = header.base_offset;
        let skipped =
            position - self.unreported_loss.as_ref().expect("a search follows damage").position;
        let is_within_budget = self.bytes_hashed_for_invalid_batches / 4
            <= position - self.received_byte_range.start + BATCH_BYTES_MAX;
        let is_plausible = is_within_budget
            && (skipped == 0 || may_follow(self.unreported_offsets.start, skipped, offset));
        if header.partition_id == self.partition_id
            && (self.unreported_offsets.start + 1..self.unreported_offsets.end).contains(&offset)
            && (is_plausible || self.matches_index_entry(position, offset))
        {
            (self.expected_offset, self.unconfirmed_batches_after_damage) =
                (Some(offset), Some((position, Vec::new())));
        } else {
            self.unexamined_byte_range.start += 1;
        }
        Ok(())
    }

    fn matches_index_entry(&self, position: u64, offset: u64) -> bool {
        let at = self.index_hints.binary_search_by_key(&position, |hint| hint.position);
        at.is_ok_and(|at| self.index_hints[at].base_offset == offset)
    }

    /// Accepts the unconfirmed run of batches and reports its items.
    fn accept_unconfirmed_batches(&mut self, found: &mut dyn FnMut(Found)) {
        self.unconfirmed_batches_reaching_end_offset.clear();
        for item in
            self.unconfirmed_batches_after_damage.take().into_iter().flat_map(|(_, run)| run)
        {
            self.report_batch_or_defer_loss(item, found);
        }
    }

    /// Reports a batch, preceded by any pending damage. A `Lost` item is only added to the pending
    /// damage.
    fn report_batch_or_defer_loss(&mut self, item: Found, found: &mut dyn FnMut(Found)) {
        match item {
            Found::Lost(new) => {
                let lost = self.unreported_loss.get_or_insert(new.clone());
                // When merging damaged ranges, keep a newer-format error, because such data must
                // not be repaired.
                lost.why = if new.why.is_newer_format() { new.why } else { lost.why };
            }
            Found::Batch(header, _) => {
                if let Some(lost) = self.unreported_loss.take() {
                    found(Found::Lost(Lost {
                        offsets: self.unreported_offsets.start..header.base_offset,
                        ..lost
                    }));
                }
                self.unreported_offsets.start =
                    header.base_offset + u64::from(header.message_count);
                found(item);
            }
        }
    }
}

/// Whether `run` contains a batch with exactly this header.
fn contains_batch(run: &[Found], batch: &BatchHeader) -> bool {
    let at = run.partition_point(|item| match item {
        Found::Batch(header, _) => header.base_offset < batch.base_offset,
        Found::Lost(lost) => lost.offsets.start < batch.base_offset,
    });
    matches!(run.get(at), Some(Found::Batch(header, _)) if header == batch)
}
