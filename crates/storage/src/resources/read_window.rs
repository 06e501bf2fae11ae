//! A read window: a range of a segment file that has been or is being read, shared by all readers
//! that need it.

use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::rc::Rc;

use corelog_io::{File, IoError, SharedBytes, align_down, align_up};

use crate::signal::Signal;

/// The exact file positions of a window, before they are rounded to blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowBounds {
    /// A batch begins here.
    pub(crate) start_position: u64,
    /// Where the next window begins.
    pub(crate) end_position: u64,
    /// Whether a batch begins at `end_position`, according to the index. If not, only the reader
    /// can find the next batch boundary, so nothing is read ahead after this window.
    pub(crate) ends_at_batch_boundary: bool,
}

/// A range of a segment that starts at a batch, rounded outwards to whole blocks.
///
/// | name | position |
/// | --- | --- |
/// | `buffer_file_position` | the start of the buffer, which is the block that contains `start_position` |
/// | `start_position` | where a batch is expected to begin |
/// | `end_position` | where the next window begins |
/// | `segment_written_end_position` | the written end of the file when the read was planned; later bytes are never served |
pub(crate) struct ReadWindow<S> {
    pub(crate) bounds: WindowBounds,
    segment_written_end_position: u64,
    /// Set when the read ends. It holds `None` if the read failed or was dropped.
    bytes: OnceCell<Option<S>>,
    error: Cell<Option<IoError>>,
    read_finished: Rc<Signal>,
    /// The file range of consecutive batches that have been verified, so that other readers need
    /// not verify them again.
    verified_position_range: Cell<(u64, u64)>,
}

impl<S: SharedBytes> ReadWindow<S> {
    /// Creates a window that is about to be read. Bytes at or after `written_end` are not served.
    pub(crate) fn new(bounds: WindowBounds, written_end: u64) -> Self {
        let (bytes, error, read_finished) = Default::default();
        ReadWindow {
            bounds,
            segment_written_end_position: written_end,
            bytes,
            error,
            read_finished,
            verified_position_range: Cell::new((bounds.start_position, bounds.start_position)),
        }
    }

    /// File position of the buffer's first byte.
    pub(crate) fn buffer_file_position(&self) -> u64 {
        align_down(self.bounds.start_position)
    }

    /// The length of the read in bytes, which is a whole number of blocks.
    pub(crate) fn len(&self) -> usize {
        (align_up(self.bounds.end_position) - self.buffer_file_position()) as usize
    }

    /// The memory that the window occupies. Buffer sizes are powers of two.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.len().next_power_of_two()
    }

    pub(crate) fn is_failed(&self) -> bool {
        matches!(self.bytes.get(), Some(None))
    }

    /// The window's bytes, once the read has succeeded.
    pub(crate) fn bytes(&self) -> Option<S> {
        self.bytes.get()?.clone()
    }

    /// Returns the range of the window's buffer `bytes` that may be served, starting at file
    /// position `position`.
    pub(crate) fn buffer_range_from(&self, bytes: &S, position: u64) -> Range<usize> {
        let end = (self.buffer_file_position() + bytes.as_ref().len() as u64)
            .min(self.segment_written_end_position);
        let from = position.clamp(self.buffer_file_position(), end);
        (from - self.buffer_file_position()) as usize..(end - self.buffer_file_position()) as usize
    }

    /// Whether the window will provide `len` bytes from `position`, or all the bytes up to an
    /// earlier end of the file.
    pub(crate) fn covers(&self, position: u64, len: u64) -> bool {
        let read_end = align_up(self.bounds.end_position).min(self.segment_written_end_position);
        let need = position.saturating_add(len);
        let is_short = matches!(self.bytes.get(), Some(Some(it)) if it.as_ref().len() < self.len());
        (self.bounds.start_position..read_end).contains(&position) && (need <= read_end || is_short)
    }

    /// Whether the batch at `range` has been verified. The caller must know that a batch begins
    /// there.
    pub(crate) fn is_verified(&self, range: &Range<u64>) -> bool {
        let (from, to) = self.verified_position_range.get();
        from <= range.start && range.end <= to
    }

    /// Records that the batch at `range` has been verified.
    pub(crate) fn mark_verified(&self, range: Range<u64>) {
        let (from, to) = self.verified_position_range.get();
        if range.start == to {
            self.verified_position_range.set((from, range.end));
        } else if from == to {
            self.verified_position_range.set((range.start, range.end));
        }
    }

    /// Reads the window, calls `on_completion`, and then wakes the waiting readers. They are woken
    /// even if the task is dropped. Returns the number of bytes read, or 0 after an error.
    pub(crate) async fn fill_from_file<F: File<Bytes = S>>(
        self: Rc<Self>,
        file: Rc<F>,
        on_completion: impl FnOnce(),
    ) -> usize {
        let _reading = WakeReadersOnDrop(&self);
        let read = file.read_at(self.buffer_file_position(), self.len()).await;
        on_completion();
        let len = read.as_ref().map_or(0, |bytes| bytes.as_ref().len());
        let _ = self.bytes.set(read.map_err(|error| self.error.set(Some(error))).ok());
        len
    }

    /// Waits until the read has succeeded or failed. Cancel-safe.
    pub(crate) async fn wait_until_read_finished(&self) {
        if self.bytes.get().is_none() {
            self.read_finished.wait().await;
        }
    }

    /// Takes the read's error. Only the first caller gets it.
    pub(crate) fn take_error(&self) -> Option<IoError> {
        self.error.take()
    }
}

/// Wakes all waiting readers when it is dropped.
struct WakeReadersOnDrop<'a, S>(&'a ReadWindow<S>);

impl<S> Drop for WakeReadersOnDrop<'_, S> {
    fn drop(&mut self) {
        self.0.bytes.get_or_init(|| None);
        self.0.read_finished.raise();
    }
}

#[cfg(test)]
impl ReadWindow<Rc<[u8]>> {
    /// An unread window of a sealed segment.
    pub(super) fn unread(start_position: u64, end_position: u64) -> Rc<Self> {
        let bounds = WindowBounds { start_position, end_position, ends_at_batch_boundary: true };
        Rc::new(ReadWindow::new(bounds, u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled_window(from: u64, to: u64, written_end: u64, bytes: usize) -> ReadWindow<Rc<[u8]>> {
        let window = ReadWindow::new(
            WindowBounds { start_position: from, end_position: to, ends_at_batch_boundary: true },
            written_end,
        );
        window.bytes.set(Some(vec![7; bytes].into())).unwrap();
        window
    }

    #[test]
    fn a_window_covers_whole_blocks_but_serves_only_written_bytes() {
        let whole = filled_window(5_000, 20_000, u64::MAX, 16 << 10);
        assert_eq!(
            (whole.buffer_file_position(), whole.len(), whole.memory_bytes()),
            (4_096, 16 << 10, 16 << 10)
        );
        let bytes = whole.bytes().unwrap();
        assert_eq!(whole.buffer_range_from(&bytes, 5_000), 904..16 << 10);
        // (position, length, whether the window covers that range)
        for (position, len, expected) in [
            (4_999, 1, false),
            (5_000, 15_480, true),
            (5_000, 15_481, false),
            (20_479, 1, true),
            (20_480, 1, false),
        ] {
            assert_eq!(whole.covers(position, len), expected, "{len} at {position}");
        }
        // The last block is written up to 20,000 only.
        let active = filled_window(5_000, 20_000, 20_000, 16 << 10);
        assert_eq!(active.buffer_range_from(&active.bytes().unwrap(), 19_000), 14_904..15_904);
        assert!(active.covers(19_000, 1_000) && !active.covers(19_000, 1_001));
        // The file was shorter than the read. The window still covers longer ranges, and the reader
        // notices the short buffer.
        let short = filled_window(5_000, 20_000, u64::MAX, 5_000);
        assert!(short.covers(6_000, 1_000_000));
        assert_eq!(short.buffer_range_from(&short.bytes().unwrap(), 6_000), 1_904..5_000);
        assert_eq!(short.buffer_range_from(&short.bytes().unwrap(), 12_000), 5_000..5_000);
    }

    #[test]
    fn only_a_contiguous_run_of_batches_counts_as_verified() {
        let window = filled_window(100, 20_000, u64::MAX, 20 << 10);
        window.mark_verified(300..400);
        assert!(!window.is_verified(&(100..300)) && window.is_verified(&(300..400)));
        window.mark_verified(500..600);
        assert!(!window.is_verified(&(500..600)), "400..500 is not known");
        window.mark_verified(400..500);
        assert!(window.is_verified(&(300..500)) && !window.is_verified(&(400..501)));
    }
}
