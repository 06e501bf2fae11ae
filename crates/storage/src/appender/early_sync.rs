//! Syncs a segment while it grows, so that little unsynced data is left in the device's cache when
//! it is sealed.
//!
//! Appends wait for the seal's sync, but not for these early syncs. A producer that is faster than
//! the device can flush its cache would still reach the segment's end with much unsynced data.
//! During one sync it may therefore fill only a third of the remaining segment, and is throttled
//! beyond that. The syncs get shorter towards the end, and no append waits for a whole sync.

use corelog_io::Disk;

use super::Appender;

/// The minimum number of bytes between two early syncs.
const SYNC_INTERVAL_BYTES_MIN: u64 = 8 << 20;
/// The bytes by which a throttled partition may advance per retry. There is about one retry per
/// millisecond.
const THROTTLE_ALLOWANCE_BYTES_PER_RETRY: u64 = 128 << 10;

#[derive(Default)]
pub(super) struct EarlySyncState {
    /// During a sync, batches that begin after this position are throttled.
    append_position_limit_during_sync: u64,
    /// Whether the scheduler has requested a flush of the device's cache.
    is_requested: bool,
}

impl EarlySyncState {
    /// Records that a sync begins while the log ends at position `end`, with `left` bytes remaining
    /// in the segment.
    pub(super) fn on_sync_started(&mut self, end: u64, left: u64) {
        self.append_position_limit_during_sync = end + (left / 3).max(SYNC_INTERVAL_BYTES_MIN);
        self.is_requested = false;
    }

    pub(super) fn raise_append_position_limit(&mut self) {
        self.append_position_limit_during_sync += THROTTLE_ALLOWANCE_BYTES_PER_RETRY;
    }
}

impl<D: Disk, A> Appender<D, A> {
    pub(super) fn remaining_segment_bytes(&self) -> u64 {
        self.config.segment_bytes.saturating_sub(self.tail.end_position())
    }

    /// Whether an early sync is due. A device flush slows down concurrent writes, so unless a sync
    /// was requested, the unsynced bytes must reach half of the segment's remaining space, and at
    /// least `SYNC_INTERVAL_BYTES_MIN`. A large segment is thus first synced when it is a third
    /// full.
    pub(super) fn is_early_sync_due(&self) -> bool {
        let unsynced = self.written_end.position.saturating_sub(self.durable_end.position);
        let is_growing = self.lifecycle.is_open() && !self.roll.blocks_appends();
        let is_large =
            unsynced >= (self.remaining_segment_bytes() / 2).max(SYNC_INTERVAL_BYTES_MIN);
        is_growing && (is_large || self.early_sync.is_requested)
    }

    pub(crate) fn request_sync(&mut self) {
        self.early_sync.is_requested = true;
    }

    pub(super) fn is_throttled_by_sync(&self) -> bool {
        self.in_flight.syncing
            && self.tail.end_position() > self.early_sync.append_position_limit_during_sync
    }
}
