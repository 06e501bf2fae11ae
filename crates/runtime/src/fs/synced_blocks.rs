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
    ranges: RefCell<Vec<Range<u64>>>,
    clear_count: Cell<u64>,
}

impl SyncedBlocks {
    pub(super) fn covers(&self, bytes: &Range<u64>) -> bool {
        self.ranges.borrow().iter().any(|it| it.start <= bytes.start && bytes.end <= it.end)
    }

    /// Forgets all blocks, including those of the writes in flight.
    pub(super) fn clear(&self) {
        self.ranges.borrow_mut().clear();
        self.clear_count.update(|count| count + 1);
    }

    /// Call this before writing `bytes`. Call the returned closure once the `fdatasync` after the
    /// write has succeeded.
    pub(super) fn begin_write(&self, mut bytes: Range<u64>) -> impl FnOnce() {
        let clears = self.clear_count.get();
        move || {
            if clears != self.clear_count.get() {
                return;
            }
            let mut ranges = self.ranges.borrow_mut();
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
    fn only_synced_writes_since_the_last_truncation_are_covered() {
        let blocks = SyncedBlocks::default();
        blocks.begin_write(0..10)();
        blocks.begin_write(20..30)();
        let synced = blocks.begin_write(10..20);
        assert!(blocks.covers(&(0..10)) && !blocks.covers(&(5..25)));
        synced();
        assert!(blocks.covers(&(0..30)) && !blocks.covers(&(29..31)));

        let synced = blocks.begin_write(30..40);
        blocks.clear();
        synced();
        assert!(!blocks.covers(&(0..1)) && !blocks.covers(&(30..31)));

        (0..100).for_each(|index| blocks.begin_write(2 * index..2 * index + 1)());
        assert_eq!(blocks.ranges.borrow().len(), RANGES_MAX);
    }
}
