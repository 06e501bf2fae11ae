//! Finds sound batches after damage, to learn the next free offset and what a truncation would remove.
//!
//! Unlike a poll's search, this one does not know the last offset, and must overestimate it when in doubt. A sound batch
//! of this partition counts if the skipped bytes could hold the skipped offsets, at 48 bytes each, or if it is too close
//! to a known batch boundary to be a payload. That keeps a payload from moving the log's end far, and bounds what
//! unreadable bytes may hold. Other batches are *strays*: they take no offsets, but a truncation keeps a copy of them.

use std::rc::Rc;

use corelog_format::{
    Anchor, BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, Continuity, Expect, FRAME_HEADER_LEN,
    FormatError, FormatErrorKind, Mark, SearchBudget, first_nonzero, may_be_payload,
    next_any_header,
};
use corelog_io::{BLOCK, File, IoError, align_down, align_up};

use crate::config::SEGMENT_BYTES_MAX;
use crate::dir::manifest::empty_segment_mark;
use crate::dir::slice_of_blocks;
use crate::segment::scanner::{BatchWalker, Damage, ReadFault};

/// Blocks searched at once: 1 MiB.
const READ_AHEAD_BLOCKS: u64 = (1 << 20) / BLOCK as u64;

/// How far batches reach. Those that nobody could look at count by the offsets that they may have; of
/// their times the plan says what is assumed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EndBound {
    pub(crate) next_offset: u64,
    pub(crate) last_timestamp: u64,
}

impl EndBound {
    pub(crate) fn from_mark(mark: Mark) -> Self {
        EndBound { next_offset: mark.next_offset, last_timestamp: mark.last_timestamp }
    }

    pub(crate) fn from_offset(next_offset: u64) -> Self {
        EndBound { next_offset, last_timestamp: 0 }
    }

    /// The higher of each.
    pub(crate) fn max_with(self, other: EndBound) -> Self {
        EndBound {
            next_offset: self.next_offset.max(other.next_offset),
            last_timestamp: self.last_timestamp.max(other.last_timestamp),
        }
    }
}

/// What a search found.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BatchSearchResult {
    /// How far the batches that verify reach; `None` without one. Where bytes could not be read, or
    /// were made to cost too much, the furthest offset that they could reach.
    pub(crate) end_bound: Option<EndBound>,
    /// A batch that verifies has an offset that cannot be reached from the damage; assumed as well
    /// where looking for one was made to cost too much.
    pub(crate) has_strays: bool,
    /// End of the bytes that are not zero or could not be read; 0 where there are none.
    pub(crate) used_end: u64,
    /// End of the last batch that verifies.
    pub(crate) valid_end: u64,
    /// Position and offset of the run of batches that ends there; `None` if some bytes were not searched.
    pub(crate) last_run: Option<(u64, u64)>,
    /// The first block that the device did not give back.
    pub(crate) first_unreadable: Option<u64>,
    /// A batch of a newer format that cannot be part of a payload.
    pub(crate) newer_format: Option<FormatError>,
    pub(super) bytes_read: u64,
}

impl BatchSearchResult {
    fn extend_to(&mut self, reached: EndBound) {
        self.end_bound = Some(self.end_bound.unwrap_or_default().max_with(reached));
    }

    /// Assumes that the bytes from `from` up to position `end` hold as many messages as fit.
    pub(super) fn assume_full(&mut self, from: Mark, end: u64) {
        let messages = end.saturating_sub(from.position) / FRAME_HEADER_LEN as u64;
        self.extend_to(EndBound::from_offset(from.next_offset.saturating_add(messages)));
    }
}

/// A file behind the place where the walk stopped.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LaterFile {
    pub(crate) segment: u64,
    pub(crate) search_result: BatchSearchResult,
}

impl LaterFile {
    /// No byte in it is anything but zero.
    pub(crate) fn is_blank(&self) -> bool {
        self.search_result.used_end == 0
    }

    /// How far it says that the log reaches, by its name alone or by what stands in it.
    pub(crate) fn end_bound(&self) -> EndBound {
        EndBound::from_offset(self.segment)
            .max_with(self.search_result.end_bound.unwrap_or_default())
    }
}

/// No log is longer: a full segment may take one more batch. What lies behind in a file that is (a
/// hole of terabytes, perhaps) is not looked at, as looking would take for ever.
const LOG_BYTES_MAX: u64 = SEGMENT_BYTES_MAX + BATCH_BYTES_MAX;

/// Searches a whole file.
pub(super) async fn search_later_file<F: File>(
    file: F,
    partition: u32,
    segment: u64,
) -> Result<LaterFile, IoError> {
    let (len, start) = (file.len().await?, empty_segment_mark(segment, 0));
    let search = BatchSearch::new(Rc::new(file), partition, start, len.min(LOG_BYTES_MAX));
    let mut search_result = search.run(start).await?;
    if len > LOG_BYTES_MAX {
        search_result.assume_full(start, len);
        search_result.used_end = len;
    }
    Ok(LaterFile { segment, search_result })
}

/// The search of one file.
pub(super) struct BatchSearch<F: File> {
    file: Rc<F>,
    partition_id: u64,
    /// Where the log breaks off. A sound batch that does not continue it may begin there.
    start: Mark,
    end: u64,
    /// The end of the last batch that cannot be a payload, and the highest offset known there.
    anchor: Mark,
    /// The second is for strays, so that they cannot exhaust the first.
    budgets: [SearchBudget; 2],
    result: BatchSearchResult,
}

impl<F: File> BatchSearch<F> {
    pub(super) fn new(file: Rc<F>, partition_id: u32, start: Mark, end: u64) -> Self {
        let budgets = std::array::repeat(SearchBudget::of_file(end - start.position));
        let (partition_id, result) = (partition_id.into(), BatchSearchResult::default());
        BatchSearch { file, partition_id, start, end, anchor: start, budgets, result }
    }

    /// `known` is the last position with a known offset. If some bytes cannot be searched, offsets count from there.
    pub(super) async fn run(mut self, known: Mark) -> Result<BatchSearchResult, IoError> {
        // `ahead` is the number of blocks to read beyond the current one.
        let (mut at, mut ahead) = (self.start.position, READ_AHEAD_BLOCKS);
        while at < self.end {
            let end = align_up((at + ahead * BLOCK as u64).max(at + 1)).min(self.end);
            let start = align_down(at);
            match self.file.read_at(start, (align_up(end) - start) as usize).await {
                Ok(blocks) => {
                    self.result.bytes_read += blocks.as_ref().len() as u64;
                    let window = slice_of_blocks(blocks.as_ref(), at..end);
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
                    self.result.first_unreadable.get_or_insert(start);
                    (self.result.used_end, at, ahead) = (end, end, 1);
                }
            }
        }
        if self.result.first_unreadable.is_some() || self.budgets[0].is_used_up() {
            self.result.last_run = None;
            self.result.assume_full(known, self.result.used_end);
        }
        Ok(self.result)
    }

    /// Searches a window that begins at position `at`. Returns the position of the next window.
    async fn search_window(&mut self, window: &[u8], at: u64) -> Result<u64, IoError> {
        if let Some(last) = last_nonzero(window) {
            self.result.used_end = self.result.used_end.max(at + last as u64 + 1);
        }
        // Windows overlap, so that no header is split between them.
        let end = at + window.len() as u64;
        let whole = window.len().saturating_sub(BATCH_HEADER_LEN - 1) as u64;
        let next = if end == self.end || whole == 0 { end } else { at + whole };
        let mut from = at;
        while from < next
            && !self.budgets[0].is_used_up()
            && let Some((skipped, header)) = next_any_header(&window[(from - at) as usize..])
        {
            from += skipped as u64;
            from = self.check_candidate(from, header).await?.unwrap_or(from + 1);
        }
        Ok(from.max(next))
    }

    /// Examines the `header` at position `at`. Returns the end of the batches that begin there, if they count.
    async fn check_candidate(
        &mut self,
        at: u64,
        header: BatchHeader,
    ) -> Result<Option<u64>, IoError> {
        let (skipped, next_offset) = (at - self.anchor.position, self.anchor.next_offset);
        let anchor = Anchor { partition_id: self.partition_id, next_offset };
        let (class, is_certain) = (anchor.classify(&header, skipped), !may_be_payload(skipped));
        let is_stray = !is_certain && class == Continuity::OutOfReach;
        if class == Continuity::OtherPartition
            || (!is_certain && header.base_offset < self.start.next_offset)
            || (is_stray && (self.result.has_strays || self.result.end_bound.is_some()))
            || header.batch_length > self.end - at
        {
            return Ok(None);
        }
        let run = self.verify_run(at).await?;
        let (found, budget) = (&mut self.result, &mut self.budgets[usize::from(is_stray)]);
        found.bytes_read += run.bytes_read;
        if run.end_bound.is_none() {
            budget.charge(run.bytes_read);
        }
        found.has_strays |= is_stray && (run.end_bound.is_some() || budget.is_used_up());
        let Some(reached) = run.end_bound.filter(|_| !is_stray) else { return Ok(None) };
        if is_certain {
            found.newer_format = found.newer_format.or(run.newer_format);
            self.anchor.position = run.valid_end;
            self.anchor.next_offset = next_offset.max(reached.next_offset);
        }
        found.extend_to(reached);
        found.last_run = run.newer_format.is_none().then_some((at, header.base_offset));
        (found.used_end, found.valid_end) = (found.used_end.max(run.valid_end), run.valid_end);
        Ok(Some(run.valid_end))
    }

    /// Verifies the consecutive batches at `from`. A batch of a newer format is their last.
    async fn verify_run(&self, from: u64) -> Result<BatchSearchResult, IoError> {
        let partition_id = Some(self.partition_id);
        let expect = Expect { partition_id, time_may_go_back: true, ..Expect::default() };
        let mut walker = BatchWalker::new(Rc::clone(&self.file), from, self.end, 0, expect, BLOCK);
        let mut run = BatchSearchResult::default();
        while run.newer_format.is_none() {
            match walker.next().await {
                Ok(Some(found)) => {
                    let next_offset = found.header.end_offset().unwrap_or(u64::MAX);
                    run.extend_to(EndBound {
                        next_offset,
                        last_timestamp: found.header.base_timestamp,
                    });
                    run.valid_end = walker.position();
                }
                Err(ReadFault::Damage(Damage { at, why, .. }))
                    if let FormatErrorKind::NewerFormat { len, end_offset } = why.kind =>
                {
                    run.extend_to(EndBound::from_offset(end_offset));
                    (run.valid_end, run.newer_format) = (at + len, Some(why));
                }
                Err(ReadFault::Io(error)) if !error.is_unreadable() => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(BatchSearchResult { bytes_read: walker.bytes_read, ..run })
    }
}

/// Index of the last byte that is not zero. Asked forwards first, which is fast over zeros.
fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    first_nonzero(bytes)?;
    bytes.iter().rposition(|byte| *byte != 0)
}
