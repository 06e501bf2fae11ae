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
const BURST_MAX: u64 = 64 << 10;

/// A wrong guess holds its buffer for `flush_after`, while other partitions may wait for one: there
/// is none where that is longer than this.
const GUESS_FOR: Duration = Duration::from_millis(20);

pub(super) struct Sizing {
    largest: usize,
    burst_max: u64,
    /// Bytes cut since the last partial window.
    gathered: u64,
    /// What the next window is to hold behind its carry; 0 behind a full one.
    burst: usize,
    /// Twice the last window, where that was full.
    doubled: usize,
}

impl Sizing {
    /// For writes of up to `largest` bytes, a power of two.
    pub(super) fn new(largest: usize, flush_after: Duration) -> Sizing {
        let burst_max = if flush_after <= GUESS_FOR { BURST_MAX } else { 0 };
        Sizing { largest, burst_max, gathered: 0, burst: 0, doubled: 0 }
    }

    /// A window in a buffer of `held` bytes was cut, with `new` bytes in it.
    pub(super) fn cut(&mut self, new: u64, held: usize, was_full: bool) {
        self.gathered += new;
        (self.burst, self.doubled) = match was_full {
            true => (0, held * 2),
            false => (std::mem::take(&mut self.gathered).min(self.burst_max) as usize, 0),
        };
    }

    /// The longest write within `limit`, a power of two.
    pub(super) fn largest(&self, limit: usize) -> usize {
        self.largest.min(limit)
    }

    /// Bytes of the buffer for a window at position `start`, with `carry` bytes in front and `known`
    /// ones waiting; and how many of them the window may use.
    pub(super) fn next(
        &self,
        start: u64,
        carry: usize,
        known: usize,
        limit: usize,
    ) -> (usize, usize) {
        let largest = self.largest(limit);
        let guessed = (carry + self.burst).min(BURST_MAX as usize);
        let wanted = (carry + known).max(guessed).max(self.doubled);
        let buffer = wanted.clamp(BLOCK, largest).next_power_of_two();
        // What fits one write is not made two.
        if (carry + known).max(self.doubled) <= largest {
            return (buffer, buffer);
        }
        (buffer, largest - (start % largest as u64) as usize)
    }
}
