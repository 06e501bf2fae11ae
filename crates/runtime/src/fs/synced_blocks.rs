//! Tracks which blocks of a file were written and then synced with `fdatasync`. It performs no I/O.
//!
//! Only writes through the same handle count, so a file that was just opened has no such blocks.

use std::cell::{Cell, RefCell};
use std::ops::Range;

/// The maximum number of ranges. A log is written in order, so it has few gaps, and forgetting a
/// range costs only an extra sync.
const RANGES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct SyncedBlocks {
    /// Byte ranges that neither overlap nor touch, least recently extended first.
    byte_ranges: RefCell<Vec<Range<u64>>>,
    truncation_count: Cell<u64>,
}

impl SyncedBlocks {
    pub(super) fn covers(&self, bytes: &Range<u64>) -> bool {
        self.byte_ranges.borrow().iter().any(|it| it.start <= bytes.start && bytes.end <= it.end)
    }

    /// Forgets all blocks, including those of the writes in flight.
    pub(super) fn clear(&self) {
        self.byte_ranges.borrow_mut().clear();
        self.truncation_count.update(|count| count + 1);
    }

    /// Call this before writing `bytes`. Call the returned closure once the `fdatasync` after the
    /// write has succeeded.
    pub(super) fn prepare_to_mark_synced(&self, mut bytes: Range<u64>) -> impl FnOnce() {
        let clears = self.truncation_count.get();
        move || {
            if clears != self.truncation_count.get() {
                return;
            }
            let mut ranges = self.byte_ranges.borrow_mut();
            ranges.retain(|it| {
                let is_apart = it.end < bytes.start || bytes.end < it.start;
                if !is_apart {
                    bytes = bytes.start.min(it.start)..bytes.end.max(it.end);
                }
                is_apart
            });
            if ranges.len() == RANGES_MAX {
                ranges.remove(0);
            }
            ranges.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_counts_as_synced_only_if_written_and_synced_since_the_last_truncation() {
        let blocks = SyncedBlocks::default();
        blocks.prepare_to_mark_synced(0..10)();
        blocks.prepare_to_mark_synced(20..30)();
        let synced = blocks.prepare_to_mark_synced(10..20);
        assert!(blocks.covers(&(0..10)) && !blocks.covers(&(5..25)));
        synced();
        assert!(blocks.covers(&(0..30)) && !blocks.covers(&(29..31)));

        let synced = blocks.prepare_to_mark_synced(30..40);
        blocks.clear();
        synced();
        assert!(!blocks.covers(&(0..1)) && !blocks.covers(&(30..31)));

        (0..100).for_each(|index| blocks.prepare_to_mark_synced(2 * index..2 * index + 1)());
        assert_eq!(blocks.byte_ranges.borrow().len(), RANGES_MAX);
    }
}
