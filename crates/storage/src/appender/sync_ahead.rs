//! Syncs a segment while it grows, so that its seal finds little in the device's cache.
//!
//! Appends wait for the seal's sync, but not for these. A producer that is faster than the cache drains would
//! still reach the end with much unsynced. So during one sync it may fill a third of the rest of the segment,
//! and is paced beyond that: the syncs get shorter towards the end, and no append waits for a whole one.

use corelog_io::Disk;

use super::Appender;

/// Bytes between syncs: the most while they are slow, the most while they are quick, and the least.
const STEP_SLOW: u64 = 32 << 20;
const STEP_QUICK: u64 = 256 << 20;
const STEP_MIN: u64 = 8 << 20;
/// A sync that takes less found little to flush.
const QUICK_US: u64 = 8_000;
/// Bytes that a paced partition gains per retry, which is about one per millisecond.
const PACE_BYTES: u64 = 128 << 10;

pub(super) struct SyncAhead {
    step: u64,
    /// During a sync, batches that begin after this position are paced.
    limit: u64,
}

impl Default for SyncAhead {
    fn default() -> Self {
        SyncAhead { step: STEP_SLOW, limit: 0 }
    }
}

impl SyncAhead {
    /// A sync begins while the log ends at `end`, `left` bytes before the end of the segment.
    pub(super) fn began(&mut self, end: u64, left: u64) {
        self.limit = end + (left / 3).max(STEP_MIN);
    }

    /// A sync has made `bytes` durable.
    pub(super) fn ended(&mut self, bytes: u64, took_us: u64) {
        self.step = match took_us {
            ..QUICK_US => (2 * bytes).clamp(self.step, STEP_QUICK),
            _ => STEP_SLOW.max(self.step / 2),
        };
    }

    pub(super) fn waited(&mut self) {
        self.limit += PACE_BYTES;
    }
}

impl<D: Disk, A> Appender<D, A> {
    pub(super) fn segment_left(&self) -> u64 {
        self.config.segment_bytes.saturating_sub(self.tail.end())
    }

    pub(super) fn is_sync_ahead_due(&self) -> bool {
        let unsynced = self.written.position.saturating_sub(self.durable.position);
        let is_growing = self.lifecycle.is_open() && !self.roll.blocks();
        is_growing && unsynced >= (self.segment_left() / 3).clamp(STEP_MIN, self.sync_ahead.step)
    }

    pub(super) fn outruns_sync(&self) -> bool {
        self.busy.syncing && self.tail.end() > self.sync_ahead.limit
    }
}
