//! Decides when the ring doubles. No I/O.
//!
//! A position is stored at `position % size`. Doubling therefore moves no record if all records that
//! are needed are in one lap, and that lap begins at a multiple of the doubled size, as every second
//! lap does. A crash may leave either head until the new one is in both slots, so no group may come
//! near the end of that lap before then.

use corelog_format::{JOURNAL_GROUP_ROOM, JournalHead};
use corelog_io::align_down;

use super::ring::Ring;

/// A ring starts with at least this many bytes, and less than twice as many.
const FIRST_SIZE_BYTES: u64 = 2 << 20;
/// A ring with a lower limit starts with at least a quarter of it.
const FIRST_SIZE_DIVISOR_MAX: u64 = 4;

#[derive(Default)]
pub(super) struct Growth {
    bytes_max: u64,
    is_requested: bool,
    /// After a failure, the ring does not grow until it ends beyond this position.
    retry_position: u64,
}

impl Growth {
    pub(super) fn up_to(bytes_max: u64) -> Self {
        Growth { bytes_max, ..Growth::default() }
    }

    /// The size from which a ring can double until it has about `bytes_max`.
    pub(super) fn first_size(bytes_max: u64) -> u64 {
        let least = (bytes_max / FIRST_SIZE_DIVISOR_MAX)
            .clamp(corelog_format::JOURNAL_BYTES_MIN, FIRST_SIZE_BYTES);
        let doublings = (bytes_max / least).checked_ilog2().unwrap_or(0);
        align_down(bytes_max >> doublings)
    }

    pub(super) fn may_be_requested(&self, ring: &Ring) -> bool {
        !self.is_requested
            && 2 * ring.stored_file_header.size <= self.bytes_max
            && ring.end_position() >= self.retry_position
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    fn is_due_in_this_lap(&self, ring: &Ring) -> bool {
        self.is_requested
            && ring.current_lap().start.is_multiple_of(2 * ring.stored_file_header.size)
    }

    /// Whether the next record could make a group end where the two sizes continue differently.
    pub(super) fn blocks_appends(&self, ring: &Ring) -> bool {
        self.is_due_in_this_lap(ring)
            && ring.end_position() + 2 * JOURNAL_GROUP_ROOM > ring.current_lap().end
    }

    /// Returns `head`, which describes the ring now, with the doubled size, if the ring may grow.
    pub(super) fn doubled(&self, ring: &Ring, head: JournalHead) -> Option<JournalHead> {
        (self.is_due_in_this_lap(ring) && head.start >= ring.current_lap().start)
            .then_some(JournalHead { size: 2 * head.size, ..head })
    }

    /// Makes the next attempt wait for a lap.
    pub(super) fn postpone(&mut self, ring: &Ring) {
        self.retry_position = ring.end_position() + ring.stored_file_header.size;
    }

    pub(super) fn end(&mut self) {
        self.is_requested = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_starts_with_a_size_that_doubles_to_its_limit() {
        let sizes_kib = [(256, 256), (508, 508), (1024, 256), (256 << 10, 2048), (100 << 10, 3200)];
        for (limit_kib, first_kib) in sizes_kib {
            assert_eq!(Growth::first_size(limit_kib << 10), first_kib << 10);
        }
    }
}
