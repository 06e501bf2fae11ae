//! Syncs a segment while it grows, so that its seal finds little in the device's cache.
//!
//! Appends wait for the seal's sync, but not for these. A producer that is faster than the cache drains would
//! still reach the end with much unsynced. So during one sync it may fill a third of the rest of the segment,
//! and is paced beyond that: the syncs get shorter towards the end, and no append waits for a whole one.

use corelog_io::Disk;

use super::Appender;

/// The fewest bytes between two syncs.
const SYNC_INTERVAL_BYTES_MIN: u64 = 8 << 20;
/// Bytes that a paced partition gains per retry, which is about one per millisecond.
const THROTTLED_BYTES_PER_RETRY: u64 = 128 << 10;

#[derive(Default)]
pub(super) struct SyncAhead {
    /// During a sync, batches that begin after this position are paced.
    throttle_position: u64,
    /// The scheduler wants the device flushed.
    is_requested: bool,
}

impl SyncAhead {
    /// A sync begins while the log ends at `end`, `left` bytes before the end of the segment.
    pub(super) fn on_sync_started(&mut self, end: u64, left: u64) {
        self.throttle_position = end + (left / 3).max(SYNC_INTERVAL_BYTES_MIN);
        self.is_requested = false;
    }

    pub(super) fn on_retry(&mut self) {
        self.throttle_position += THROTTLED_BYTES_PER_RETRY;
    }
}

impl<D: Disk, A> Appender<D, A> {
    pub(super) fn remaining_segment_bytes(&self) -> u64 {
        self.config.segment_bytes.saturating_sub(self.tail.end())
    }

    /// A flush slows the writes beside it, so a burst is first synced after a third of the segment.
    pub(super) fn is_sync_ahead_due(&self) -> bool {
        let unsynced = self.written.position.saturating_sub(self.durable.position);
        let is_growing = self.lifecycle.is_open() && !self.roll.blocks_appends();
        let is_large =
            unsynced >= (self.remaining_segment_bytes() / 2).max(SYNC_INTERVAL_BYTES_MIN);
        is_growing && (is_large || self.sync_ahead.is_requested)
    }

    pub(crate) fn request_sync(&mut self) {
        self.sync_ahead.is_requested = true;
    }

    pub(super) fn is_throttled_by_sync(&self) -> bool {
        self.in_flight.syncing && self.tail.end() > self.sync_ahead.throttle_position
    }
}
