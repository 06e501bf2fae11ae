//! Chooses the length of the next tail buffer. A full buffer becomes one write, so this determines
//! the size and alignment of writes.
//!
//! - Batches that arrive together should share a write. A buffer is therefore as large as the last
//!   burst, which is the number of bytes between the last two writes of partly filled buffers.
//! - A continuous stream benefits from long writes, so a full buffer is followed by a buffer of
//!   twice its length.
//! - Writes of the maximum length end at multiples of that length in the file, so that they do not
//!   straddle the stripes, erase blocks or large pages of the underlying storage.

use std::time::Duration;

use corelog_io::BLOCK;

/// The longest buffer that is allocated speculatively for a burst that may recur, in bytes.
const SPECULATIVE_BUFFER_BYTES_MAX: u64 = 64 << 10;

/// Buffers are allocated speculatively only if `flush_after` is at most this long. An oversized
/// buffer is held for `flush_after`, while other partitions may be waiting for buffers.
const MAX_FLUSH_DELAY_FOR_SPECULATIVE_BUFFERS: Duration = Duration::from_millis(20);

/// The size of a tail buffer.
pub(super) struct BufferSize {
    pub(super) total_bytes: usize,
    /// How much of it may be filled.
    pub(super) usable_bytes: usize,
}

pub(super) struct TailBufferSizing {
    max_write_bytes: usize,
    max_burst_bytes: u64,
    /// The bytes queued for writing since a partly filled buffer was last queued.
    current_burst_bytes: u64,
    /// The number of new bytes that the next buffer is expected to hold; 0 after a full buffer.
    expected_burst_bytes: usize,
    /// Twice the length of the last buffer if it was full, and otherwise 0.
    doubled_last_buffer_bytes: usize,
}

impl TailBufferSizing {
    /// Creates the state for writes of up to `max_write_bytes`, which must be a power of two.
    pub(super) fn new(max_write_bytes: usize, flush_after: Duration) -> TailBufferSizing {
        let max_burst_bytes = if flush_after <= MAX_FLUSH_DELAY_FOR_SPECULATIVE_BUFFERS {
            SPECULATIVE_BUFFER_BYTES_MAX
        } else {
            0
        };
        TailBufferSizing {
            max_write_bytes,
            max_burst_bytes,
            current_burst_bytes: 0,
            expected_burst_bytes: 0,
            doubled_last_buffer_bytes: 0,
        }
    }

    /// Records that a buffer of `buffer_len` bytes, with `new_bytes` of new data, was queued for
    /// writing.
    pub(super) fn record_queued_buffer(
        &mut self,
        new_bytes: u64,
        buffer_len: usize,
        was_full: bool,
    ) {
        self.current_burst_bytes += new_bytes;
        (self.expected_burst_bytes, self.doubled_last_buffer_bytes) = match was_full {
            true => (0, buffer_len * 2),
            false => (
                std::mem::take(&mut self.current_burst_bytes).min(self.max_burst_bytes) as usize,
                0,
            ),
        };
    }

    /// The maximum length of a write: the configured maximum or `limit`, whichever is lower. Both
    /// are powers of two.
    pub(super) fn max_write_bytes(&self, limit: usize) -> usize {
        self.max_write_bytes.min(limit)
    }

    /// Returns the size of the tail buffer that begins at file position `start`. The buffer begins
    /// with the `partial_block_len` bytes of the file's last, partial block, and `waiting_bytes`
    /// are waiting to be copied into it.
    pub(super) fn next_buffer_size(
        &self,
        start: u64,
        partial_block_len: usize,
        waiting_bytes: usize,
        limit: usize,
    ) -> BufferSize {
        let largest = self.max_write_bytes(limit);
        let guessed = (partial_block_len + self.expected_burst_bytes)
            .min(SPECULATIVE_BUFFER_BYTES_MAX as usize);
        let wanted =
            (partial_block_len + waiting_bytes).max(guessed).max(self.doubled_last_buffer_bytes);
        let buffer = wanted.clamp(BLOCK, largest).next_power_of_two();
        // Do not split data that fits into one write just to align it.
        if (partial_block_len + waiting_bytes).max(self.doubled_last_buffer_bytes) <= largest {
            return BufferSize { total_bytes: buffer, usable_bytes: buffer };
        }
        BufferSize {
            total_bytes: buffer,
            usable_bytes: largest - (start % largest as u64) as usize,
        }
    }
}
