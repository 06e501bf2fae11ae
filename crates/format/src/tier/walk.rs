//! Verifies a segment, or a range of it, while its bytes stream by, and finds the batches after damage.
//!
//! Polls, scrubs, repairs and uploads all use this search, so every copy of a segment serves the same batches.
//! A damaged batch ends where its header or its sound frames say, if the next header is there. Otherwise the
//! bytes are searched. A payload may contain batches, so a run that the search finds counts only once it
//! reaches an index entry, is longer than any payload, or is the last and ends with the last offset.

use std::ops::Range;

use crate::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, Expect, FormatError, FormatErrorKind, Frame,
    IndexEntry, Scan, Step, first_nonzero, may_follow, next_any_header, skip_sound_frames,
};

/// A step needs this many bytes from the walk's position on.
struct NeedBytes(usize);

/// What a [`Walk`] finds, in offset order and without gaps.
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
    /// Where the first should be.
    pub position: u64,
    /// What is wrong there.
    pub why: FormatError,
}

/// A walk over the batches with given offsets, at given positions. Its time is linear in their length.
#[derive(Debug)]
pub struct Walk {
    partition_id: u64,
    /// The offsets that were not reported yet.
    offsets: Range<u64>,
    /// The bytes that were not examined yet.
    positions: Range<u64>,
    hints: Vec<IndexEntry>,
    /// The offset of the batch at `positions.start`; `None` during a search.
    expected_offset: Option<u64>,
    /// Damage after which nothing was reported yet.
    pending_loss: Option<Lost>,
    /// The position at which a search has found a run, and what the run holds, until it is proven.
    unconfirmed_run: Option<(u64, Vec<Found>)>,
    /// An unproven run that ends with the last offset. It counts unless a different batch follows it.
    final_run: Vec<Found>,
    /// Bytes spent on batches that did not verify.
    wasted_bytes: u64,
    /// The positions that were fed.
    fed_positions: Range<u64>,
    /// The last bytes that were fed, if the next step needs them, and how many it needs.
    carry: Vec<u8>,
    bytes_needed: usize,
}

impl Walk {
    /// `hints` are index entries, ascending by position. They may be wrong.
    pub fn new(
        partition_id: u32,
        offsets: Range<u64>,
        positions: Range<u64>,
        hints: Vec<IndexEntry>,
    ) -> Self {
        Walk {
            partition_id: partition_id.into(),
            expected_offset: Some(offsets.start),
            fed_positions: positions.start..positions.start,
            offsets,
            positions,
            hints,
            pending_loss: None,
            unconfirmed_run: None,
            final_run: Vec::new(),
            wasted_bytes: 0,
            carry: Vec::new(),
            bytes_needed: 0,
        }
    }

    /// Takes the next bytes. Keeps at most one batch of them, or two of the longest after damage.
    pub fn feed(&mut self, mut bytes: &[u8], found: &mut impl FnMut(Found)) {
        let mut carry = std::mem::take(&mut self.carry);
        while !carry.is_empty() {
            let missing = self.bytes_needed.saturating_sub(self.unexamined_len());
            let unfed = bytes;
            let more;
            (more, bytes) = bytes.split_at(missing.min(bytes.len()));
            carry.reserve(missing);
            carry.extend_from_slice(more);
            self.fed_positions.end += more.len() as u64;
            if more.len() < missing {
                self.carry = carry;
                return;
            }
            self.run(&carry, found);
            if self.unexamined_len() <= more.len() {
                // The rest is in the caller's bytes too, so the copying ends here.
                bytes = &unfed[more.len() - self.unexamined_len()..];
                self.fed_positions.end -= self.unexamined_len() as u64;
                carry.clear();
            } else if self.unexamined_len() <= carry.len() / 2 {
                // Moving a long carry after every short step would take quadratic time.
                carry.drain(..carry.len() - self.unexamined_len());
            }
        }
        self.fed_positions.end += bytes.len() as u64;
        self.run(bytes, found);
        carry.extend_from_slice(&bytes[bytes.len() - self.unexamined_len()..]);
        self.carry = carry;
    }

    /// Reports the offsets that the bytes did not reach.
    pub fn finish(mut self, found: &mut impl FnMut(Found)) {
        // An object that ends early: a damaged length must not hide the batches that did arrive.
        (self.positions.end, self.bytes_needed) =
            (self.positions.end.min(self.fed_positions.end), 0);
        self.feed(&[], found);
        for item in std::mem::take(&mut self.final_run) {
            self.report(item, found);
        }
        if !self.offsets.is_empty() {
            let (position, kind) =
                (self.positions.start, FormatErrorKind::Truncated { needed: 1, have: 0 });
            let why = FormatError::new(position, "batch_header", kind);
            let lost = self.pending_loss.unwrap_or(Lost { offsets: 0..0, position, why });
            found(Found::Lost(Lost { offsets: self.offsets, ..lost }));
        }
    }

    fn is_done(&self) -> bool {
        self.offsets.is_empty() || self.positions.is_empty()
    }

    /// The number of bytes that were fed and are still needed.
    fn unexamined_len(&self) -> usize {
        if self.is_done() { 0 } else { (self.fed_positions.end - self.positions.start) as usize }
    }

    /// Walks through `bytes`, which are the last that were fed.
    fn run(&mut self, bytes: &[u8], found: &mut impl FnMut(Found)) {
        while !self.is_done() {
            let window = &bytes[bytes.len() - self.unexamined_len()..];
            let window = &window[..self.clamp_to_remaining(window.len())];
            let stepped = match self.expected_offset {
                Some(offset) => self.step(window, offset, found),
                None => self.search(window),
            };
            if let Err(NeedBytes(need)) = stepped {
                assert!(need > window.len(), "a step asks only for bytes that it lacks");
                self.bytes_needed = need;
                return;
            }
        }
    }

    /// `len`, or the length of the rest of the range.
    fn clamp_to_remaining(&self, len: usize) -> usize {
        (self.positions.end - self.positions.start).min(len as u64) as usize
    }

    /// The bytes of a header at `at`; fewer at the end of the range.
    fn header_at<'a>(&self, window: &'a [u8], at: usize) -> Result<&'a [u8], NeedBytes> {
        let end = self.clamp_to_remaining(at + BATCH_HEADER_LEN);
        window.get(at..end).ok_or(NeedBytes(end))
    }

    /// Passes the batch at the start of `window`, which should begin with `offset`.
    fn step(
        &mut self,
        window: &[u8],
        offset: u64,
        found: &mut impl FnMut(Found),
    ) -> Result<(), NeedBytes> {
        let position = self.positions.start;
        let (item, (len, next)) = match self.verify_batch(window, offset)? {
            Ok(header) => (
                Found::Batch(header, position),
                (header.batch_length as usize, header.end_offset()),
            ),
            Err(why) => {
                let extent = self.damaged_extent(window, offset)?;
                let stated = BatchHeader::parse_any(window).map_or(0, |header| header.batch_length);
                let frame =
                    window.get(extent.0.max(BATCH_HEADER_LEN)..).filter(|_| extent.1.is_none());
                let hashed = frame.and_then(Frame::stated).map_or(0, |(_, len)| len);
                self.wasted_bytes += stated.max(hashed).min(window.len() as u64);
                (Found::Lost(Lost { offsets: offset..offset, position, why }), extent)
            }
        };
        if let Found::Batch(header, _) = &item
            && !contains_batch(&self.final_run, header)
        {
            self.final_run.clear();
        }
        let is_confirmed = |(start, _): &(u64, _)| {
            position - start > BATCH_BYTES_MAX || self.matches_index_entry(position, offset)
        };
        if self.unconfirmed_run.as_ref().is_some_and(is_confirmed) {
            self.confirm_run(found);
        }
        match &mut self.unconfirmed_run {
            Some((_, run)) => run.push(item),
            None => self.report(item, found),
        }
        self.positions.start += len as u64;
        self.expected_offset = next.filter(|next| *next < self.offsets.end);
        if next == Some(self.offsets.end) {
            match self.unconfirmed_run.take() {
                Some((_, run)) if run.len() >= self.final_run.len() => self.final_run = run,
                // The last batches are stored twice.
                Some(_) => {}
                None => self.positions.end = self.positions.start,
            }
        }
        Ok(())
    }

    /// The header of the batch at the start of `window`, or why it does not verify.
    fn verify_batch(
        &self,
        window: &[u8],
        offset: u64,
    ) -> Result<Result<BatchHeader, FormatError>, NeedBytes> {
        let Range { start, end } = self.positions;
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
                let (found, max) =
                    (batch.header().end_offset().unwrap_or(u64::MAX), self.offsets.end);
                let kind = FormatErrorKind::OutOfRange { found, min: offset, max };
                let beyond = FormatError::new(start, "message_count", kind);
                Ok((found <= max).then_some(*batch.header()).ok_or(beyond))
            }
            Step::NeedBytes { len } => Err(NeedBytes(len as usize)),
            Step::Torn { why, .. } | Step::Corrupt { why, .. } => Ok(Err(why)),
            Step::End { .. } => unreachable!("a header was parsed"),
        }
    }

    /// The length of the damaged batch at the start of `window` and the offset after it. If its end is
    /// unknown, the number of bytes that need no search.
    fn damaged_extent(
        &self,
        window: &[u8],
        offset: u64,
    ) -> Result<(usize, Option<u64>), NeedBytes> {
        let header = BatchHeader::parse_any(window).ok();
        if let Some(header) = header.filter(|header| header.base_offset == offset)
            && let Some(end) = header.end_offset()
            && self.is_boundary(window, header.batch_length as usize, end)?
        {
            return Ok((header.batch_length as usize, Some(end)));
        }
        // A sound batch with another offset is a candidate itself.
        if let Some(header) = header.filter(|header| header.base_offset != offset)
            && self.verify_batch(window, header.base_offset)?.is_ok()
        {
            return Ok((0, None));
        }
        let limit = self.clamp_to_remaining(BATCH_BYTES_MAX as usize);
        let frames = skip_sound_frames(limit as u64, |at, len| {
            let end = self.clamp_to_remaining((at + len) as usize);
            // Doubling keeps the repeated checks of the same frames linear.
            window.get(at as usize..end).ok_or(NeedBytes(end.max(limit.min(2 * window.len()))))
        });
        let Some((at, count)) = frames? else { return Ok((1, None)) };
        let (at, end) = (at as usize, offset.saturating_add(count));
        Ok((at, self.is_boundary(window, at, end)?.then_some(end)))
    }

    /// True if a header at `at` states `offset`, or the range ends there with that offset.
    fn is_boundary(&self, window: &[u8], at: usize, offset: u64) -> Result<bool, NeedBytes> {
        if at > self.clamp_to_remaining(at) || offset > self.offsets.end {
            return Ok(false);
        }
        let bytes = self.header_at(window, at)?;
        Ok(match BatchHeader::parse_any(bytes) {
            Ok(header) => (header.partition_id, header.base_offset) == (self.partition_id, offset),
            // Preallocated space may follow the last batch.
            Err(_) => offset == self.offsets.end && first_nonzero(bytes).is_none(),
        })
    }

    /// Moves to the next header that may continue the log, or past `window`.
    fn search(&mut self, window: &[u8]) -> Result<(), NeedBytes> {
        let is_last = self.clamp_to_remaining(window.len() + 1) == window.len();
        let Some((at, header)) = next_any_header(window) else {
            let searched = if is_last {
                window.len()
            } else {
                window.len().saturating_sub(BATCH_HEADER_LEN - 1)
            };
            self.positions.start += searched as u64;
            return if searched > 0 {
                Ok(())
            } else {
                Err(NeedBytes(self.clamp_to_remaining(16 * BATCH_HEADER_LEN)))
            };
        };
        self.positions.start += at as u64;
        let (position, offset) = (self.positions.start, header.base_offset);
        let skipped =
            position - self.pending_loss.as_ref().expect("a search follows damage").position;
        let is_affordable =
            self.wasted_bytes / 4 <= position - self.fed_positions.start + BATCH_BYTES_MAX;
        let is_plausible =
            is_affordable && (skipped == 0 || may_follow(self.offsets.start, skipped, offset));
        if header.partition_id == self.partition_id
            && (self.offsets.start + 1..self.offsets.end).contains(&offset)
            && (is_plausible || self.matches_index_entry(position, offset))
        {
            (self.expected_offset, self.unconfirmed_run) =
                (Some(offset), Some((position, Vec::new())));
        } else {
            self.positions.start += 1;
        }
        Ok(())
    }

    fn matches_index_entry(&self, position: u64, offset: u64) -> bool {
        let at = self.hints.binary_search_by_key(&position, |hint| hint.position);
        at.is_ok_and(|at| self.hints[at].base_offset == offset)
    }

    /// Reports the run that a search has found.
    fn confirm_run(&mut self, found: &mut impl FnMut(Found)) {
        self.final_run.clear();
        for item in self.unconfirmed_run.take().into_iter().flat_map(|(_, run)| run) {
            self.report(item, found);
        }
    }

    /// Reports a batch, after the damage that precedes it.
    fn report(&mut self, item: Found, found: &mut impl FnMut(Found)) {
        match item {
            Found::Lost(new) => {
                let lost = self.pending_loss.get_or_insert(new.clone());
                // Adjacent damage must not hide that some of the range may not be repaired.
                lost.why = if new.why.is_newer_format() { new.why } else { lost.why };
            }
            Found::Batch(header, _) => {
                if let Some(lost) = self.pending_loss.take() {
                    found(Found::Lost(Lost {
                        offsets: self.offsets.start..header.base_offset,
                        ..lost
                    }));
                }
                self.offsets.start = header.base_offset + u64::from(header.message_count);
                found(item);
            }
        }
    }
}

/// True if `run` has this very batch.
fn contains_batch(run: &[Found], batch: &BatchHeader) -> bool {
    let at = run.partition_point(|item| match item {
        Found::Batch(header, _) => header.base_offset < batch.base_offset,
        Found::Lost(lost) => lost.offsets.start < batch.base_offset,
    });
    matches!(run.get(at), Some(Found::Batch(header, _)) if header == batch)
}
