//! Finds valid batches after damage, to learn the next unused offset and what a truncation would
//! remove.
//!
//! Unlike the search that a poll performs, this search does not know the last offset, and must
//! overestimate it when unsure. A message's payload may itself contain a valid batch, however. So a
//! valid batch of this partition counts as part of the log only if:
//! - the skipped bytes could hold the skipped offsets, at 48 bytes or more per message, or
//! - it is too close to a known batch boundary to be inside a payload.
//!
//! This stops an embedded batch from moving the log's end far, and bounds what unreadable bytes may
//! hold. Other valid batches are *implausible*: they reserve no offsets, but a truncation
//! quarantines a copy of them.

use std::rc::Rc;

use corelog_format::{
    Anchor, BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, Continuity, Expect, FRAME_HEADER_LEN,
    FormatError, FormatErrorKind, Mark, SearchBudget, first_nonzero, may_be_payload,
    next_any_header,
};
use corelog_io::task::boxed;
use corelog_io::{BLOCK, File, IoError, align_down, align_up};

use super::walk::UnsyncedBatches;
use crate::config::SEGMENT_BYTES_MAX;
use crate::dir::extract_range_from_blocks;
use crate::dir::manifest::empty_segment_mark;
use crate::segment::scanner::{BatchWalker, Damage, ReadFault};

/// Blocks searched at once: 1 MiB.
const READ_AHEAD_BLOCKS: u64 = (1 << 20) / BLOCK as u64;

/// The number of a file's last sequences of valid batches that are rewritten. Each costs two syncs.
const UNSYNCED_RUNS_MAX: usize = 64;

/// The end offset and last timestamp of some batches. Unreadable batches count with the highest
/// offset that they could have. Their timestamps are estimated later, by the plan.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogEndBound {
    pub(crate) next_offset: u64,
    pub(crate) last_timestamp: u64,
}

impl LogEndBound {
    pub(crate) fn from_mark(mark: Mark) -> Self {
        LogEndBound { next_offset: mark.next_offset, last_timestamp: mark.last_timestamp }
    }

    pub(crate) fn from_offset(next_offset: u64) -> Self {
        LogEndBound { next_offset, last_timestamp: 0 }
    }

    /// Returns the higher offset and the higher timestamp of the two.
    pub(crate) fn max_with(self, other: LogEndBound) -> Self {
        LogEndBound {
            next_offset: self.next_offset.max(other.next_offset),
            last_timestamp: self.last_timestamp.max(other.last_timestamp),
        }
    }
}

/// The result of searching a file for valid batches.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BatchSearchResult {
    /// The end of the valid batches, or `None` if there are none. If bytes were unreadable or the
    /// search budget ran out, the highest offset that the unsearched bytes could reach.
    pub(crate) end_bound: Option<LogEndBound>,
    /// Whether a valid batch was found whose offset is too high for the bytes skipped since the
    /// damage. Also set if the budget for finding such batches ran out.
    pub(crate) has_implausible_offsets: bool,
    /// The position after the last non-zero or unreadable byte, or 0 if there is none.
    pub(crate) nonzero_data_end: u64,
    /// The position after the last valid batch.
    pub(crate) valid_batches_end: u64,
    /// The starting position and offset of the last sequence of valid batches. `None` if some bytes
    /// were not searched.
    pub(crate) last_valid_run_start_position_and_offset: Option<(u64, u64)>,
    /// The position of the first block that the device failed to read.
    pub(crate) first_unreadable_position: Option<u64>,
    /// The error for a batch of a newer format, if one was found where it cannot be part of a
    /// payload.
    pub(crate) newer_format: Option<FormatError>,
    pub(super) bytes_read: u64,
}

impl BatchSearchResult {
    fn raise_end_bound(&mut self, bound: LogEndBound) {
        self.end_bound = Some(self.end_bound.unwrap_or_default().max_with(bound));
    }

    /// Assumes that the bytes from `from` up to position `end` hold as many messages as fit.
    pub(super) fn assume_range_is_full_of_messages(&mut self, from: Mark, end: u64) {
        let messages = end.saturating_sub(from.position) / FRAME_HEADER_LEN as u64;
        self.raise_end_bound(LogEndBound::from_offset(from.next_offset.saturating_add(messages)));
    }
}

/// A segment file after the point where the walk stopped.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LaterSegmentFile {
    pub(crate) segment: u64,
    pub(crate) search_result: BatchSearchResult,
}

impl LaterSegmentFile {
    /// Whether the file contains only zeros.
    pub(crate) fn is_zero_filled(&self) -> bool {
        self.search_result.nonzero_data_end == 0
    }

    /// The end of the log that this file implies, by its name or by its contents.
    pub(crate) fn end_bound(&self) -> LogEndBound {
        LogEndBound::from_offset(self.segment)
            .max_with(self.search_result.end_bound.unwrap_or_default())
    }
}

/// The maximum size of a segment: a full segment plus one more batch. Data beyond this size is not
/// searched, because a sparse file of terabytes would take too long.
const SEGMENT_FILE_BYTES_MAX: u64 = SEGMENT_BYTES_MAX + BATCH_BYTES_MAX;

/// Searches a whole file. Also returns the valid batches after its first `synced_len` bytes.
pub(super) async fn search_later_file<F: File>(
    file: F,
    partition: u32,
    segment: u64,
    synced_len: u64,
) -> Result<(LaterSegmentFile, Vec<UnsyncedBatches>), IoError> {
    let len = file.len().await?;
    let start = empty_segment_mark(segment, 0);
    let end = len.min(SEGMENT_FILE_BYTES_MAX);
    let search = BatchSearch::new(Rc::new(file), partition, start, end, synced_len);
    let (mut search_result, mut unsynced) = boxed(search.run(start)).await?;
    if len > SEGMENT_FILE_BYTES_MAX {
        search_result.assume_range_is_full_of_messages(start, len);
        search_result.nonzero_data_end = len;
        unsynced.iter_mut().for_each(|batches| batches.file_len = len);
    }
    Ok((LaterSegmentFile { segment, search_result }, unsynced))
}

/// The state of a search for valid batches in one file.
pub(super) struct BatchSearch<F: File> {
    file: Rc<F>,
    partition_id: u64,
    /// The point where the intact log ends. A valid batch that does not continue the log may begin
    /// exactly there.
    start: Mark,
    end_position: u64,
    /// The bytes before this position are known to be synced.
    synced_len: u64,
    /// The end of the last batch that certainly belongs to the log, as opposed to being embedded in
    /// a message's payload, and the highest offset known there.
    last_trusted_batch_end: Mark,
    /// Limits on the bytes spent on candidates that fail verification. Candidates with an
    /// implausible offset use the second budget, so that they cannot exhaust the first.
    plausible_and_implausible_candidate_budgets: [SearchBudget; 2],
    /// The position of the first batch that could not be read to verify it, and so may be valid.
    first_unreadable_batch: Option<u64>,
    result: BatchSearchResult,
    unsynced: Vec<UnsyncedBatches>,
}

impl<F: File> BatchSearch<F> {
    pub(super) fn new(
        file: Rc<F>,
        partition_id: u32,
        start: Mark,
        end: u64,
        synced_len: u64,
    ) -> Self {
        let budgets = std::array::repeat(SearchBudget::of_file(end - start.position));
        let partition_id = partition_id.into();
        let result = BatchSearchResult::default();
        BatchSearch {
            file,
            partition_id,
            start,
            end_position: end,
            synced_len,
            last_trusted_batch_end: start,
            plausible_and_implausible_candidate_budgets: budgets,
            first_unreadable_batch: None,
            result,
            unsynced: Vec::new(),
        }
    }

    /// Searches the file. `known` is the last position whose offset is known. If some bytes cannot
    /// be searched, the offsets that they could hold are counted from there. Also returns the valid
    /// batches that may not be synced.
    pub(super) async fn run(
        mut self,
        known: Mark,
    ) -> Result<(BatchSearchResult, Vec<UnsyncedBatches>), IoError> {
        // `ahead` is the number of blocks to read beyond the current one.
        let mut at = self.start.position;
        let mut ahead = READ_AHEAD_BLOCKS;
        while at < self.end_position {
            let end = align_up((at + ahead * BLOCK as u64).max(at + 1)).min(self.end_position);
            let start = align_down(at);
            match self.file.read_at(start, (align_up(end) - start) as usize).await {
                Ok(blocks) => {
                    self.result.bytes_read += blocks.as_ref().len() as u64;
                    let window = extract_range_from_blocks(blocks.as_ref(), at..end);
                    if window.is_empty() {
                        break;
                    }
                    at = self.search_window(window, at).await?;
                    ahead = (ahead * 2).clamp(1, READ_AHEAD_BLOCKS);
                }
                Err(error) if !error.is_unreadable() => return Err(error),
                // Shorter reads isolate the unreadable block.
                Err(_) if ahead > 0 => ahead = u64::from(ahead > 1),
                Err(_) => {
                    self.result.first_unreadable_position.get_or_insert(start);
                    (self.result.nonzero_data_end, at, ahead) = (end, end, 1);
                }
            }
        }
        // An error that the reads above have not met was transient, but it has still hidden a batch.
        self.result.first_unreadable_position =
            self.result.first_unreadable_position.or(self.first_unreadable_batch);
        if self.result.first_unreadable_position.is_some()
            || self.plausible_and_implausible_candidate_budgets[0].is_used_up()
        {
            self.result.last_valid_run_start_position_and_offset = None;
            self.result.assume_range_is_full_of_messages(known, self.result.nonzero_data_end);
        }
        Ok((self.result, self.unsynced))
    }

    /// Searches a window that begins at position `at`. Returns the position of the next window.
    async fn search_window(&mut self, window: &[u8], at: u64) -> Result<u64, IoError> {
        if let Some(last) = last_nonzero(window) {
            self.result.nonzero_data_end = self.result.nonzero_data_end.max(at + last as u64 + 1);
        }
        // Windows overlap, so that no header is split between them.
        let end = at + window.len() as u64;
        let whole = window.len().saturating_sub(BATCH_HEADER_LEN - 1) as u64;
        let next = if end == self.end_position || whole == 0 { end } else { at + whole };
        let mut from = at;
        while from < next
            && !self.plausible_and_implausible_candidate_budgets[0].is_used_up()
            && let Some((skipped, header)) = next_any_header(&window[(from - at) as usize..])
        {
            from += skipped as u64;
            from = self.check_candidate(from, header).await?.unwrap_or(from + 1);
        }
        Ok(from.max(next))
    }

    /// Examines the candidate `header` at position `at`. Returns the end of the batches that begin
    /// there, if they count as part of the log.
    async fn check_candidate(
        &mut self,
        at: u64,
        header: BatchHeader,
    ) -> Result<Option<u64>, IoError> {
        let skipped = at - self.last_trusted_batch_end.position;
        let next_offset = self.last_trusted_batch_end.next_offset;
        let anchor = Anchor { partition_id: self.partition_id, next_offset };
        let class = anchor.classify(&header, skipped);
        let is_certain = !may_be_payload(skipped);
        let is_implausible = !is_certain && class == Continuity::OutOfReach;
        if class == Continuity::OtherPartition
            || (!is_certain && header.base_offset < self.start.next_offset)
            || (is_implausible
                && (self.result.has_implausible_offsets || self.result.end_bound.is_some()))
            || header.batch_length > self.end_position - at
        {
            return Ok(None);
        }
        let (run, unsynced) = self.verify_consecutive_batches(at).await?;
        self.first_unreadable_batch = self.first_unreadable_batch.or(run.first_unreadable_position);
        let found = &mut self.result;
        let budget =
            &mut self.plausible_and_implausible_candidate_budgets[usize::from(is_implausible)];
        found.bytes_read += run.bytes_read;
        if run.end_bound.is_none() {
            budget.charge(run.bytes_read);
        }
        found.has_implausible_offsets |=
            is_implausible && (run.end_bound.is_some() || budget.is_used_up());
        let Some(bound) = run.end_bound.filter(|_| !is_implausible) else { return Ok(None) };
        if is_certain {
            found.newer_format = found.newer_format.or(run.newer_format);
            self.last_trusted_batch_end.position = run.valid_batches_end;
            self.last_trusted_batch_end.next_offset = next_offset.max(bound.next_offset);
        }
        found.raise_end_bound(bound);
        self.unsynced.extend(unsynced);
        self.unsynced.drain(..self.unsynced.len().saturating_sub(UNSYNCED_RUNS_MAX));
        found.last_valid_run_start_position_and_offset =
            run.newer_format.is_none().then_some((at, header.base_offset));
        (found.nonzero_data_end, found.valid_batches_end) =
            (found.nonzero_data_end.max(run.valid_batches_end), run.valid_batches_end);
        Ok(Some(run.valid_batches_end))
    }

    /// Verifies consecutive batches from position `from`. Stops after a batch of a newer format.
    /// Also returns those that may not be synced.
    async fn verify_consecutive_batches(
        &self,
        from: u64,
    ) -> Result<(BatchSearchResult, Option<UnsyncedBatches>), IoError> {
        let partition_id = Some(self.partition_id);
        let expect = Expect { partition_id, time_may_go_back: true, ..Expect::default() };
        let mut walker =
            BatchWalker::new(Rc::clone(&self.file), from, self.end_position, 0, expect, BLOCK);
        let mut run = BatchSearchResult::default();
        let mut unsynced = None;
        while run.newer_format.is_none() {
            match walker.next().await {
                Ok(Some(found)) => {
                    let next_offset = found.header.end_offset().unwrap_or(u64::MAX);
                    run.raise_end_bound(LogEndBound {
                        next_offset,
                        last_timestamp: found.header.base_timestamp,
                    });
                    let position = found.position;
                    let first_offset = found.header.base_offset;
                    run.valid_batches_end = walker.position();
                    if position >= self.synced_len {
                        let batches = unsynced.get_or_insert(UnsyncedBatches {
                            segment: self.start.segment,
                            first_offset,
                            positions: position..position,
                            file_len: self.end_position,
                        });
                        batches.positions.end = run.valid_batches_end;
                    }
                }
                Err(ReadFault::Damage(Damage { position: at, why, .. }))
                    if let FormatErrorKind::NewerFormat { len, end_offset } = why.kind =>
                {
                    run.raise_end_bound(LogEndBound::from_offset(end_offset));
                    (run.valid_batches_end, run.newer_format) = (at + len, Some(why));
                }
                Err(ReadFault::Io(error)) if !error.is_unreadable() => return Err(error),
                Err(ReadFault::Io(_)) => {
                    run.first_unreadable_position = Some(walker.position());
                    break;
                }
                Ok(None) | Err(ReadFault::Damage(_)) => break,
            }
        }
        Ok((BatchSearchResult { bytes_read: walker.bytes_read, ..run }, unsynced))
    }
}

/// Returns the index of the last non-zero byte. It scans forwards first, because that is fast if
/// all bytes are zero.
fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    first_nonzero(bytes)?;
    bytes.iter().rposition(|byte| *byte != 0)
}
