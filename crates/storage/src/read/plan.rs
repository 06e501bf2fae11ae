//! What a poll reads from where: pure decisions, no I/O. What it takes of a batch is `select`'s.
//!
//! A batch must stand in one buffer to be verified and lent out, and batches are not aligned. The
//! index knows where a batch begins about every 64 KiB, so windows are cut there and rounded out
//! to blocks: each holds whole batches, and neighbours share a block at most. With entries at
//! 0, 70,000 and 140,000 and windows of 128 KiB a reader at 0 gets `0..70,000`, as 140,000 lies
//! beyond 131,072; its buffer is the blocks `0..73,728`, and the next one begins at 69,632.
//!
//! Nothing here is believed of the index. Where an entry lies, the batch that it cuts in two is
//! read again as a whole, and the readers go on behind it.

use corelog_io::{BLOCK, align_down, align_up};

use super::From;
use crate::config::SharedLimits;
use crate::resources::window::WindowBounds;
use crate::segment::index::SparseIndex;

/// Windows are not cut smaller than this where there is more to read.
const WINDOW_MIN: u64 = 64 << 10;

/// Where a poll begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollStart {
    /// At this offset.
    At(u64),
    /// At the first batch at or after this time: to be looked for.
    Time(u64),
}

/// Where a poll of `from` begins in a log that is retained from `start` and readable up to `end`.
pub(crate) fn resolve_start(from: From, start: u64, end: u64) -> PollStart {
    match from {
        From::Offset(offset) => PollStart::At(offset.max(start)),
        From::First => PollStart::At(start),
        From::Last(count) => PollStart::At(end.saturating_sub(u64::from(count)).max(start)),
        From::Timestamp(time) => PollStart::Time(time),
        From::Next(_) => unreachable!("what a consumer has stored was looked up before"),
    }
}

/// Who serves an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// Nobody: the poll is at its end.
    EndOfLog,
    /// The memory of the tail, and all behind it.
    Memory,
    /// The backlog of journaled batches.
    Backlog,
    /// The file of the segment that begins at this offset.
    Segment(u64),
    /// No file holds it, the first that is there begins at this offset: files are missing.
    Hole(u64),
    /// The bucket. The first local file begins at this offset.
    Remote(u64),
}

/// Who serves `offset` in a log that is readable up to `end`. Memory holds whole batches from
/// `memory` on, where it holds any; `segment` is the last one that begins at or below the offset,
/// `first` the first of all.
pub(crate) fn source(
    offset: u64,
    end: u64,
    memory: Option<u64>,
    segment: Option<u64>,
    first: u64,
) -> Source {
    if offset >= end {
        return Source::EndOfLog;
    }
    if memory.is_some_and(|from| from <= offset) {
        return Source::Memory;
    }
    segment.map_or(Source::Hole(first), Source::Segment)
}

/// What a reader at a batch's first byte wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadDemand {
    /// Bytes that the poll may still take.
    pub(crate) bytes: u64,
    /// First offset that it does not take.
    pub(crate) until: u64,
    /// Bytes on the way from an index entry to the first batch that it takes: these at most.
    pub(crate) skip_bytes: u64,
    /// Bytes that the reader has read in sequence recently; 0 where it is not known to be sequential.
    pub(crate) run: u64,
    /// The walk ends before a longer batch, unless that has been read already.
    pub(crate) batch_max: u64,
}

/// How to read for a reader: see [`Want::reach`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowLimits {
    /// Blocks of a window, bytes.
    size: u64,
    /// A window holds one step of the index, a long batch perhaps, up to this length, bytes.
    extended_size: u64,
    /// How far to read, counted from the reader's place, bytes.
    ahead: u64,
    /// Offset from which on nothing is wanted.
    until: u64,
    /// Windows have this length instead of ending at index entries, which lie too far apart.
    stride: Option<u64>,
    /// The reader's batches are known to fit into `size`.
    batches_fit: bool,
}

impl WindowLimits {
    /// This reach with windows of at most `size` bytes, rounded up to a power of two.
    pub(crate) fn at_most(self, size: u64) -> WindowLimits {
        WindowLimits { size: self.size.min(size.next_power_of_two().max(BLOCK as u64)), ..self }
    }

    /// This reach for a reader that may keep `share` bytes in the cache and whose last batch had
    /// `batch` bytes (0 if unknown). Buffers come in powers of two, so a window may cost twice its
    /// length.
    pub(crate) fn for_cache_share(self, share: u64, batch: u64) -> WindowLimits {
        let whole = 1 << share.max(WINDOW_MIN / 2).ilog2();
        if whole <= WINDOW_MIN && batch > 0 {
            let stride = Some(((whole - BLOCK as u64) / batch).max(1) * batch);
            return WindowLimits { stride, ahead: 0, ..self };
        }
        let size = self.size.min((whole / 2).max(2 * WINDOW_MIN));
        let cost = size.max((batch + BLOCK as u64).next_power_of_two());
        let ahead = (share / cost).saturating_sub(1) * cost / 2;
        WindowLimits {
            size,
            ahead: self.ahead.min(ahead),
            batches_fit: batch > 0 && cost == size,
            ..self
        }
    }
}

impl ReadDemand {
    /// How to read for this reader: what its poll may take, and what a sequential one will ask for
    /// next. As much is read ahead as was read in sequence, so one that stops early cost little.
    /// `step` is the log's index step.
    pub(crate) fn window_limits(&self, limits: &SharedLimits, step: u64) -> WindowLimits {
        let (window_max, ahead_max) = (limits.read_bytes as u64, limits.read_ahead_bytes as u64);
        let size = self.bytes.saturating_add(self.skip_bytes).max(self.run);
        let size = size.clamp(WINDOW_MIN, window_max.max(WINDOW_MIN)).next_power_of_two();
        let until = if self.run > 0 { u64::MAX } else { self.until };
        let ahead = self.bytes.saturating_add(self.skip_bytes).max(self.run).min(ahead_max);
        let size = size.min(window_max.next_power_of_two()).max(BLOCK as u64);
        // A longer step is one long batch, which is read whole in any case; or steps are that long,
        // and then only who reads all of it wants it.
        let extended_size =
            if step <= size.max(self.run) { (2 * ahead_max).max(size) } else { size };
        WindowLimits { size, extended_size, ahead, until, stride: None, batches_fit: false }
    }
}

/// The window for a reader at `position`, where a batch begins that is `at_least` bytes long as far
/// as is known. `end` is the end of what may be read.
pub(crate) fn window(
    index: &SparseIndex,
    end: u64,
    position: u64,
    at_least: u64,
    window_limits: WindowLimits,
) -> WindowBounds {
    let base = align_down(position);
    let entries = index.entries();
    let entries = &entries[entries.partition_point(|entry| entry.position <= position)..];
    let unwanted = entries.get(entries.partition_point(|e| e.base_offset < window_limits.until));
    let stop = unwanted.map_or(end, |entry| entry.position.min(end));
    let fits = |to: u64, len: u64| align_up(to).saturating_sub(base) <= len;
    let first = entries.first().map(|entry| entry.position).filter(|first| *first < end);
    let fitting =
        entries.partition_point(|e| e.position <= stop && fits(e.position, window_limits.size));
    let cut = if let Some(stride) = window_limits.stride {
        WindowBounds { from: position, to: (position + stride).min(end), ends_at_batch: false }
    } else if fits(stop, window_limits.size) {
        WindowBounds { from: position, to: stop, ends_at_batch: true }
    } else if let Some(last) = fitting.checked_sub(1) {
        WindowBounds { from: position, to: entries[last].position, ends_at_batch: true }
    } else if let Some(first) = first.filter(|first| fits(*first, window_limits.extended_size)) {
        WindowBounds { from: position, to: first, ends_at_batch: true }
    } else {
        // A batch as long as the window begins and ends inside of blocks: one more on either side.
        let slack = if window_limits.batches_fit { 0 } else { 2 * BLOCK as u64 };
        let to = (base + window_limits.size + slack).min(end);
        WindowBounds { from: position, to, ends_at_batch: false }
    };
    let need = position.saturating_add(at_least).min(end);
    if cut.to < need { WindowBounds { from: position, to: need, ends_at_batch: true } } else { cut }
}

/// The longest window at `position`, of at most `size` bytes, that the poll reads to its end.
pub(crate) fn fully_consumed_window(
    index: &SparseIndex,
    end: u64,
    position: u64,
    want: &ReadDemand,
    size: u64,
) -> Option<WindowBounds> {
    let limit = position.saturating_add(want.bytes).min(align_down(position) + size).min(end);
    let entries = index.entries();
    let count = entries.partition_point(|e| e.position <= limit && e.base_offset <= want.until);
    let to = entries[..count].last()?.position;
    (to > position).then_some(WindowBounds { from: position, to, ends_at_batch: true })
}

/// The next window to read ahead for a reader at `position`, behind those that are there:
/// `there(position)` is the end of one that holds a batch at `position`, and whether it is whole.
pub(crate) fn next_read_ahead(
    index: &SparseIndex,
    end: u64,
    position: u64,
    window_limits: WindowLimits,
    mut cached_at: impl FnMut(u64) -> Option<(u64, bool)>,
) -> Option<WindowBounds> {
    let horizon = position.saturating_add(window_limits.ahead).min(end);
    let mut at = position;
    while at < horizon {
        match cached_at(at) {
            Some((to, true)) if to > at => at = to,
            Some(_) => return None,
            None => {
                let wanted =
                    index.at_position(at).is_none_or(|e| e.base_offset < window_limits.until);
                return wanted.then(|| window(index, end, at, 0, window_limits));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests;
