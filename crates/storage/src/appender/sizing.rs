//! How long the tail's next window is. A full window is a write, so this decides the writes' shape.
//!
//! - What arrives together should be one write: a window has room for as much as came between the
//!   last two partial writes, a burst.
//! - A stream wants long writes: behind a full window comes one of twice its length.
//! - The longest writes end at multiples of their length in the file, so that they do not straddle the
//!   stripes, erase blocks or large pages of what is below.

use std::time::Duration;

use corelog_io::BLOCK;

/// Longest buffer that is taken on the guess that a burst comes again, bytes.
const BURST_BYTES_MAX: u64 = 64 << 10;

/// A wrong guess holds its buffer for `flush_after`, while other partitions may wait for one: there
/// is none where that is longer than this.
const SPECULATION_FLUSH_AFTER_MAX: Duration = Duration::from_millis(20);

pub(super) struct WindowSizing {
    max_write_bytes: usize,
    max_burst_bytes: u64,
    /// Bytes cut since the last partial window.
    current_burst_bytes: u64,
    /// What the next window is to hold behind its carry; 0 behind a full one.
    expected_burst_bytes: usize,
    /// Twice the last window, where that was full.
    doubled_window_bytes: usize,
}

impl WindowSizing {
    /// For writes of up to `largest` bytes, a power of two.
    pub(super) fn new(max_write_bytes: usize, flush_after: Duration) -> WindowSizing {
        let max_burst_bytes =
            if flush_after <= SPECULATION_FLUSH_AFTER_MAX { BURST_BYTES_MAX } else { 0 };
        WindowSizing {
            max_write_bytes,
            max_burst_bytes,
            current_burst_bytes: 0,
            expected_burst_bytes: 0,
            doubled_window_bytes: 0,
        }
    }

    /// A window in a buffer of `held` bytes was cut, with `new` bytes in it.
    pub(super) fn record_window(&mut self, new: u64, held: usize, was_full: bool) {
        self.current_burst_bytes += new;
        (self.expected_burst_bytes, self.doubled_window_bytes) = match was_full {
            true => (0, held * 2),
            false => (
                std::mem::take(&mut self.current_burst_bytes).min(self.max_burst_bytes) as usize,
                0,
            ),
        };
    }

    /// The longest write within `limit`, a power of two.
    pub(super) fn max_write_bytes(&self, limit: usize) -> usize {
        self.max_write_bytes.min(limit)
    }

    /// Bytes of the buffer for a window at position `start`, with `carry` bytes in front and `known`
    /// ones waiting; and how many of them the window may use.
    pub(super) fn next_window_size(
        &self,
        start: u64,
        carry: usize,
        known: usize,
        limit: usize,
    ) -> (usize, usize) {
        let largest = self.max_write_bytes(limit);
        let guessed = (carry + self.expected_burst_bytes).min(BURST_BYTES_MAX as usize);
        let wanted = (carry + known).max(guessed).max(self.doubled_window_bytes);
        let buffer = wanted.clamp(BLOCK, largest).next_power_of_two();
        // What fits one write is not made two.
        if (carry + known).max(self.doubled_window_bytes) <= largest {
            return (buffer, buffer);
        }
        (buffer, largest - (start % largest as u64) as usize)
    }
}
