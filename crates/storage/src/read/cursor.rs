//! Iterates over the verified batches of one segment, one read window at a time.
//!
//! A batch is verified once per window. The window records that, and later readers only check the
//! batch's offset.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::{BATCH_HEADER_LEN, BatchHeader, FormatError, Scan, Step, first_nonzero};
use corelog_io::{IoError, Platform, Spawn};

use super::damage::premature_end_error;
use super::plan::ReadDemand;
use super::segment_source::{ReadPosition, SegmentSource};
use crate::resources::BytesOf;
use crate::resources::read_window::ReadWindow;
use crate::resources::scheduler::Urgency;
use crate::resources::window_cache::WindowUsageState;
use crate::segment::scanner::{ReadFault, scan_expectation_for_offset, truncation_error};

/// The amount of verification between two yields to other tasks, in bytes: about 100 us. Each
/// message counts as `VERIFY_COST_PER_MESSAGE` extra bytes, so a 1 MiB batch of 1,000 messages uses
/// up the whole budget.
const VERIFY_COST_BETWEEN_YIELDS: u64 = 1 << 20;
const VERIFY_COST_PER_MESSAGE: u64 = 512;
/// The work charged for an already verified batch. A poll may pass tens of thousands of them, so it
/// yields after every 512.
const COST_PER_ALREADY_VERIFIED_BATCH: u64 = VERIFY_COST_BETWEEN_YIELDS / 512;

/// A batch that passed verification and has the expected offset.
pub(super) struct CursorBatch<S> {
    pub(super) header: BatchHeader,
    pub(super) bytes: S,
    pub(super) range_in_buffer: Range<usize>,
}

/// An iterator over the batches of a segment. It is always at a batch boundary.
pub(super) struct Cursor<P: Platform> {
    pub(super) source: SegmentSource<P>,
    /// Where the scan began, and how many index entries it has rejected.
    pub(super) scan_start: ReadPosition,
    pub(super) rejected_index_entries: u32,
    /// The position of the next batch, or where the scan stopped. If the position comes from the
    /// index, which may be wrong, the batch there is verified even if the window lists it as
    /// verified.
    pub(super) next_batch_at: ReadPosition,
    window: Option<Rc<ReadWindow<BytesOf<P>>>>,
    verify_cost_since_yield: u64,
    /// The length of the batch that ended the scan because it exceeds
    /// `ReadDemand::batch_bytes_max`.
    pub(super) oversized_batch_len: Option<u64>,
    /// If the poll already holds batches, it returns them when it meets damage, instead of waiting
    /// for a buffer to confirm the damage with a second read.
    pub(super) has_poll_collected_batches: bool,
}

impl<P: Platform> Cursor<P> {
    pub(super) fn new(source: SegmentSource<P>, start: ReadPosition) -> Self {
        Cursor {
            source,
            scan_start: start,
            rejected_index_entries: 0,
            next_batch_at: start,
            window: None,
            verify_cost_since_yield: 0,
            oversized_batch_len: None,
            has_poll_collected_batches: false,
        }
    }

    pub(super) fn seek(&mut self, to: ReadPosition) {
        (self.next_batch_at, self.window) = (to, None);
    }

    /// Whether the scan began at an index entry, and has not passed a batch yet.
    pub(super) fn is_at_starting_index_entry(&self) -> bool {
        self.scan_start.is_from_index && self.next_batch_at.position == self.scan_start.position
    }

    /// Rejects the index entry at which the scan began, and restarts from an earlier entry.
    pub(super) fn restart_at_earlier_index_entry(&mut self) {
        self.rejected_index_entries += 1;
        self.scan_start =
            self.source.start_at_earlier_index_entry(self.scan_start, self.rejected_index_entries);
        self.seek(self.scan_start);
    }

    /// Returns the memory used by the window that holds the last batch.
    pub(super) fn window_memory_bytes(&self) -> usize {
        self.window.as_ref().map_or(0, |window| window.memory_bytes())
    }

    /// Returns the unverified length of the next batch, if that batch is available without waiting.
    pub(super) fn peek_batch_len(&self) -> Option<u64> {
        let header = BATCH_HEADER_LEN as u64;
        let window = match &self.window {
            Some(window) if window.covers(self.next_batch_at.position, header) => Rc::clone(window),
            _ => self.source.loaded_window(self.next_batch_at.position, header)?,
        };
        let bytes = window.bytes()?;
        let header = BatchHeader::parse(
            &bytes.as_ref()[window.buffer_range_from(&bytes, self.next_batch_at.position)],
        );
        let len = header.ok()?.batch_length;
        let is_there = window.covers(self.next_batch_at.position, len);
        (is_there || self.source.loaded_window(self.next_batch_at.position, len).is_some())
            .then_some(len)
    }

    /// Starts reading ahead for a reader whose poll ends at this position.
    pub(super) fn read_ahead(&self, demand: &ReadDemand) {
        if let Some(window) = &self.window {
            self.source.read_ahead(window, self.next_batch_at.position, demand);
        }
    }

    /// Releases the window if it has been read to its end, or if the batch `is_last` in its
    /// segment.
    ///
    /// `sequential_bytes` is the number of bytes that this reader has read sequentially. If that
    /// exceeds its share of the cache, and no other reader will soon need the window, the window is
    /// also evicted. This keeps other readers' data cached, and the device fills a few reused
    /// buffers faster than many different ones.
    pub(super) fn release_consumed_window(&self, sequential_bytes: u64, is_last: bool) {
        let SegmentSource { view, segment_base_offset: segment, .. } = &self.source;
        let cache = view.shared.limits().cache_bytes as u64;
        let Some(window) = self
            .window
            .as_ref()
            .filter(|w| is_last || self.next_batch_at.position >= w.bounds.end_position)
        else {
            return;
        };
        let hints = view.reader_hints.borrow();
        let readers = if hints.is_empty() { view.shared.sequential_readers() as u64 } else { 1 };
        let drops = sequential_bytes > cache / readers
            && !hints.has_reader_close_behind(*segment, self.next_batch_at.position, cache);
        drop(hints);
        match drops {
            true => view.partition_resources.remove_window(*segment, window),
            false => {
                view.partition_resources.touch_window(*segment, window, WindowUsageState::Consumed)
            }
        }
    }

    /// Returns the next batch. Returns `None` at the end of the written data, or if the batch
    /// exceeds the size limit. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        demand: &ReadDemand,
    ) -> Result<Option<CursorBatch<BytesOf<P>>>, ReadFault> {
        if self.verify_cost_since_yield >= VERIFY_COST_BETWEEN_YIELDS {
            self.verify_cost_since_yield = 0;
            self.source.view.shared.platform().spawn().yield_now().await;
        }
        let left = self.source.end_position.saturating_sub(self.next_batch_at.position);
        if left == 0 {
            return Ok(None);
        }
        let mut need = left.min(BATCH_HEADER_LEN as u64);
        let mut is_retry = false;
        loop {
            let window = self.load_window(need, demand).await.map_err(ReadFault::Io)?;
            let bytes = window.bytes().expect("the window is loaded");
            let range = window.buffer_range_from(&bytes, self.next_batch_at.position);
            let at = self.next_batch_at.position;
            let why = match self.parse_batch(&window, &bytes.as_ref()[range.clone()], left) {
                Ok(ParseResult::NeedBytes(len)) if len > demand.batch_bytes_max.max(need) => {
                    self.oversized_batch_len = Some(len);
                    return Ok(None);
                }
                Ok(ParseResult::NeedBytes(len)) if range.len() as u64 >= need => {
                    need = len;
                    continue;
                }
                Ok(ParseResult::NeedBytes(_))
                    if range.is_empty() && self.source.end_position == u64::MAX =>
                {
                    premature_end_error(at)
                }
                // A short read has reached the end of the file.
                Ok(ParseResult::NeedBytes(_)) => truncation_error(at, need, range.len() as u64),
                Ok(ParseResult::Batch(header)) => {
                    if is_retry {
                        self.source.view.counters.add(|c| &c.corrupt_reads, 1);
                    }
                    let range = range.start..range.start + header.batch_length as usize;
                    return Ok(Some(CursorBatch { header, bytes, range_in_buffer: range }));
                }
                Err(why) => why,
            };
            // Drop the window, so that a second read from disk confirms the damage. At an index
            // entry the entry itself may be wrong, so the caller retries from an earlier entry
            // instead.
            self.source
                .view
                .partition_resources
                .remove_window(self.source.segment_base_offset, &window);
            (self.window, need) = (None, left.min(BATCH_HEADER_LEN as u64));
            if std::mem::replace(&mut is_retry, true)
                || self.is_at_starting_index_entry()
                || self.has_poll_collected_batches
            {
                return Err(ReadFault::corrupt(at, why));
            }
        }
    }

    /// Returns a window with `need` bytes from the current position, or as many as the file has.
    async fn load_window(
        &mut self,
        need: u64,
        demand: &ReadDemand,
    ) -> Result<Rc<ReadWindow<BytesOf<P>>>, IoError> {
        if let Some(window) = &self.window
            && window.covers(self.next_batch_at.position, need)
        {
            return Ok(Rc::clone(window));
        }
        // Release the old window before waiting for the next one. Otherwise the poll would wait
        // while holding a buffer that `BuffersHeldByPoll` does not count.
        let urgency = if self.window.is_some() { Urgency::Urgent } else { Urgency::Normal };
        if let Some(left) = self.window.take() {
            self.source.view.partition_resources.touch_window(
                self.source.segment_base_offset,
                &left,
                WindowUsageState::Consumed,
            );
        }
        let window =
            self.source.load_window(self.next_batch_at.position, need, demand, urgency).await?;
        self.window = Some(Rc::clone(&window));
        Ok(window)
    }

    /// Parses and verifies the batch at the start of `rest`, and advances past it. `rest` is the
    /// window's bytes from the current position, and `left` is the number of bytes left in the
    /// segment.
    fn parse_batch(
        &mut self,
        window: &ReadWindow<BytesOf<P>>,
        rest: &[u8],
        left: u64,
    ) -> Result<ParseResult, FormatError> {
        let at = self.next_batch_at.position;
        let Some(header) = rest.get(..BATCH_HEADER_LEN) else {
            return Ok(ParseResult::NeedBytes(BATCH_HEADER_LEN as u64));
        };
        if first_nonzero(header).is_none() {
            return Err(truncation_error(at, BATCH_HEADER_LEN as u64, 0));
        }
        let header = BatchHeader::parse_any(rest).map_err(|why| why.inside(at))?;
        let len = header.batch_length;
        if (rest.len() as u64) < len && len <= left {
            return Ok(ParseResult::NeedBytes(len));
        }
        let positions = at..at.saturating_add(len);
        let is_known = !self.next_batch_at.is_from_index && window.is_verified(&positions);
        if !is_known || header.base_offset != self.next_batch_at.offset {
            self.verify_batch(rest)?;
            window.mark_verified(positions.clone());
            self.verify_cost_since_yield +=
                len + u64::from(header.message_count) * VERIFY_COST_PER_MESSAGE;
        } else {
            self.verify_cost_since_yield += COST_PER_ALREADY_VERIFIED_BATCH;
        }
        let offset = header.base_offset + u64::from(header.message_count);
        self.next_batch_at = ReadPosition { position: positions.end, offset, is_from_index: false };
        Ok(ParseResult::Batch(header))
    }

    /// Verifies the batch and its offset with the scanner that the whole engine uses.
    fn verify_batch(&self, rest: &[u8]) -> Result<(), FormatError> {
        let view = &self.source.view;
        let expect =
            scan_expectation_for_offset(view.location.partition_id, self.next_batch_at.offset);
        let scan =
            Scan::new(self.next_batch_at.position, self.source.end_position, u64::MAX, expect);
        let mut scan = if view.config.verify_reads { scan } else { scan.layout_only() };
        match scan.next(rest) {
            Step::Batch { .. } => Ok(()),
            Step::Torn { why, .. } | Step::Corrupt { why, .. } => Err(why),
            step @ (Step::NeedBytes { .. } | Step::End { .. }) => {
                unreachable!("a whole batch was given, not {step:?}")
            }
        }
    }
}

/// The result of parsing a batch at the cursor's position.
enum ParseResult {
    Batch(BatchHeader),
    /// This many bytes are needed to continue.
    NeedBytes(u64),
}
