//! Decides which byte ranges a poll reads, and from which source. It does no I/O. `select` decides
//! which messages of a batch are returned.
//!
//! A batch must be in a single buffer to be verified and shared, and batches are not block-aligned.
//! The index records the start of a batch about every 16 KiB, so read windows end at index entries
//! and are rounded out to blocks. Each window then holds whole batches, and adjacent windows share
//! at most one block.
//!
//! For example, take entries at 0, 70,000 and 140,000, and windows of 128 KiB. A reader at 0 gets
//! `0..70,000`, because 140,000 is beyond 131,072. Its buffer covers the blocks `0..73,728`, and
//! the next buffer begins at 69,632.
//!
//! The index is not trusted. If an entry is wrong, the batch that it splits is read again as a
//! whole, and readers continue after that batch.

use corelog_io::{BLOCK, align_down, align_up};

use super::From;
use crate::config::SharedLimits;
use crate::resources::read_window::WindowBounds;
use crate::segment::index::SparseIndex;

/// The minimum size of a read window, unless less data remains.
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// Where a poll begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollStart {
    /// At this offset.
    Offset(u64),
    /// At the first batch at or after this time, which has yet to be looked up.
    Time(u64),
}

/// Returns where a poll begins in a log that is retained from `start` and readable up to `end`.
pub(crate) fn resolve_start(from: From, start: u64, end: u64) -> PollStart {
    match from {
        From::Offset(offset) => PollStart::Offset(offset.max(start)),
        From::First => PollStart::Offset(start),
        From::Last(count) => PollStart::Offset(end.saturating_sub(u64::from(count)).max(start)),
        From::Timestamp(time) => PollStart::Time(time),
        From::Next(_) => unreachable!("the caller has resolved the consumer's stored offset"),
    }
}

/// The source that serves an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollSource {
    /// No source: the offset is at or beyond the readable end.
    EndOfLog,
    /// The tail buffer, which also holds all later offsets.
    TailBuffer,
    /// The backlog of batches that are in the journal and not yet in a segment.
    Backlog,
    /// The file of the segment that begins at this offset.
    Segment(u64),
    /// The offset's file is missing. The first existing file begins at this offset.
    MissingBeforeSegment(u64),
    /// The bucket. The first local file begins at this offset.
    BucketBelowOffset(u64),
}

/// Returns the source for `offset` in a log that is readable up to `end`. `memory` is the first
/// offset in the tail buffer, if any. `segment` is the last segment that begins at or below
/// `offset`, and `first` is the log's first segment.
pub(crate) fn choose_poll_source(
    offset: u64,
    end: u64,
    memory: Option<u64>,
    segment: Option<u64>,
    first: u64,
) -> PollSource {
    if offset >= end {
        return PollSource::EndOfLog;
    }
    if memory.is_some_and(|from| from <= offset) {
        return PollSource::TailBuffer;
    }
    segment.map_or(PollSource::MissingBeforeSegment(first), PollSource::Segment)
}

/// How much a reader that is at the start of a batch needs to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadDemand {
    /// The number of bytes that the poll may still return.
    pub(crate) reply_bytes_left: u64,
    /// The first offset that the poll does not return.
    pub(crate) until_offset: u64,
    /// The maximum number of bytes between an index entry and the first batch that the poll
    /// returns.
    pub(crate) leading_bytes_to_skip_max: u64,
    /// The bytes that the reader has recently read in sequence, or 0 if it is not known to be
    /// sequential.
    pub(crate) sequentially_read_bytes: u64,
    /// The scan stops before a batch of more than this many bytes, unless that batch has been read
    /// already.
    pub(crate) batch_bytes_max: u64,
}

/// The window size and read-ahead distance for a reader: see [`ReadDemand::window_limits`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowLimits {
    /// The normal size of a window in bytes, in whole blocks.
    window_bytes: u64,
    /// The size in bytes up to which a window may grow in order to reach the next index entry, for
    /// example across one long batch.
    window_bytes_for_large_batch: u64,
    /// How many bytes to read ahead of the reader's position.
    read_ahead_bytes: u64,
    /// The first offset that need not be read.
    until_offset: u64,
    /// If set, windows have this length instead of ending at index entries, which are too far
    /// apart.
    fixed_window_bytes: Option<u64>,
    /// Whether the reader's batches are known to fit into `window_bytes`.
    batches_fit_in_window: bool,
}

impl WindowLimits {
    /// Limits the window size to `size` bytes, rounded up to a power of two.
    pub(crate) fn with_size_at_most(self, size: u64) -> WindowLimits {
        WindowLimits {
            window_bytes: self.window_bytes.min(size.next_power_of_two().max(BLOCK as u64)),
            ..self
        }
    }

    /// Adjusts the limits for a reader that may keep `share` bytes in the cache, and whose last
    /// batch had `batch` bytes (0 if unknown). Buffer sizes are powers of two, so a window may cost
    /// twice its length.
    pub(crate) fn fit_to_cache_share(self, share: u64, batch: u64) -> WindowLimits {
        let whole = 1 << share.max(WINDOW_BYTES_MIN / 2).ilog2();
        if whole <= WINDOW_BYTES_MIN && batch > 0 {
            let stride = Some(((whole - BLOCK as u64) / batch).max(1) * batch);
            return WindowLimits { fixed_window_bytes: stride, read_ahead_bytes: 0, ..self };
        }
        let size = self.window_bytes.min((whole / 2).max(2 * WINDOW_BYTES_MIN));
        let cost = size.max((batch + BLOCK as u64).next_power_of_two());
        let ahead = (share / cost).saturating_sub(1) * cost / 2;
        WindowLimits {
            window_bytes: size,
            read_ahead_bytes: self.read_ahead_bytes.min(ahead),
            batches_fit_in_window: batch > 0 && cost == size,
            ..self
        }
    }
}

impl ReadDemand {
    /// Returns window limits that cover this poll and, for a sequential reader, its next polls.
    /// Read-ahead is limited to what was already read in sequence, so a reader that stops early
    /// wastes little. `index_step` is the log's index step.
    pub(crate) fn window_limits(&self, limits: &SharedLimits, index_step: u64) -> WindowLimits {
        let window_max = limits.read_bytes as u64;
        let ahead_max = limits.read_ahead_bytes as u64;
        let size = self
            .reply_bytes_left
            .saturating_add(self.leading_bytes_to_skip_max)
            .max(self.sequentially_read_bytes);
        let size =
            size.clamp(WINDOW_BYTES_MIN, window_max.max(WINDOW_BYTES_MIN)).next_power_of_two();
        let until_offset =
            if self.sequentially_read_bytes > 0 { u64::MAX } else { self.until_offset };
        let read_ahead_bytes = self
            .reply_bytes_left
            .saturating_add(self.leading_bytes_to_skip_max)
            .max(self.sequentially_read_bytes)
            .min(ahead_max);
        let size = size.min(window_max.next_power_of_two()).max(BLOCK as u64);
        // Index entries that are further apart than a window usually enclose one long batch. That
        // must be read whole anyway, so the window may grow. But the configured index interval,
        // `index_step`, may itself exceed a window. Then the window grows only for a reader that
        // has already read that much in sequence.
        let extended_size = if index_step <= size.max(self.sequentially_read_bytes) {
            (4 * ahead_max).max(size)
        } else {
            size
        };
        WindowLimits {
            window_bytes: size,
            window_bytes_for_large_batch: extended_size,
            read_ahead_bytes,
            until_offset,
            fixed_window_bytes: None,
            batches_fit_in_window: false,
        }
    }
}

/// Returns the window to read for the batch at `position`, which is known to be `at_least` bytes
/// long. `end` is the end of the readable bytes.
pub(crate) fn plan_window(
    index: &SparseIndex,
    end: u64,
    position: u64,
    at_least: u64,
    window_limits: WindowLimits,
) -> WindowBounds {
    let base = align_down(position);
    let entries = index.entries();
    let entries = &entries[entries.partition_point(|entry| entry.position <= position)..];
    let unwanted =
        entries.get(entries.partition_point(|e| e.base_offset < window_limits.until_offset));
    let stop = unwanted.map_or(end, |entry| entry.position.min(end));
    let fits = |to: u64, len: u64| align_up(to).saturating_sub(base) <= len;
    let first = entries.first().map(|entry| entry.position).filter(|first| *first < end);
    let fitting = entries
        .partition_point(|e| e.position <= stop && fits(e.position, window_limits.window_bytes));
    let bounds = if let Some(stride) = window_limits.fixed_window_bytes {
        WindowBounds {
            start_position: position,
            end_position: (position + stride).min(end),
            ends_at_batch_boundary: false,
        }
    } else if fits(stop, window_limits.window_bytes) {
        WindowBounds { start_position: position, end_position: stop, ends_at_batch_boundary: true }
    } else if let Some(last) = fitting.checked_sub(1) {
        WindowBounds {
            start_position: position,
            end_position: entries[last].position,
            ends_at_batch_boundary: true,
        }
    } else if let Some(first) =
        first.filter(|first| fits(*first, window_limits.window_bytes_for_large_batch))
    {
        WindowBounds { start_position: position, end_position: first, ends_at_batch_boundary: true }
    } else {
        // A batch as long as the window may begin and end inside a block, so allow one more block
        // on each side.
        let slack = if window_limits.batches_fit_in_window { 0 } else { 2 * BLOCK as u64 };
        let to = (base + window_limits.window_bytes + slack).min(end);
        WindowBounds { start_position: position, end_position: to, ends_at_batch_boundary: false }
    };
    let need = position.saturating_add(at_least).min(end);
    if bounds.end_position < need {
        WindowBounds { start_position: position, end_position: need, ends_at_batch_boundary: true }
    } else {
        bounds
    }
}

/// Returns the longest window at `position`, of at most `size` bytes, that the poll will read to
/// its end.
pub(crate) fn largest_window_within_demand(
    index: &SparseIndex,
    end: u64,
    position: u64,
    demand: &ReadDemand,
    size: u64,
) -> Option<WindowBounds> {
    let limit =
        position.saturating_add(demand.reply_bytes_left).min(align_down(position) + size).min(end);
    let entries = index.entries();
    let count =
        entries.partition_point(|e| e.position <= limit && e.base_offset <= demand.until_offset);
    let to = entries[..count].last()?.position;
    (to > position).then_some(WindowBounds {
        start_position: position,
        end_position: to,
        ends_at_batch_boundary: true,
    })
}

/// Returns the next window to read ahead for a reader at `position`, after the windows that are
/// already cached. `cached_at(position)` returns the cached window with a batch at `position`.
pub(crate) fn next_read_ahead(
    index: &SparseIndex,
    end: u64,
    position: u64,
    window_limits: WindowLimits,
    mut cached_at: impl FnMut(u64) -> Option<WindowBounds>,
) -> Option<WindowBounds> {
    let horizon = position.saturating_add(window_limits.read_ahead_bytes).min(end);
    let mut at = position;
    while at < horizon {
        match cached_at(at) {
            Some(cached) if cached.ends_at_batch_boundary && cached.end_position > at => {
                at = cached.end_position
            }
            Some(_) => return None,
            None => {
                let wanted = index
                    .entry_at_or_below_position(at)
                    .is_none_or(|e| e.base_offset < window_limits.until_offset);
                return wanted.then(|| plan_window(index, end, at, 0, window_limits));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests;
