//! Syncs a segment while it grows, so that its seal finds little in the device's cache.
//!
//! Appends wait for the seal's sync, but not for these. A producer that is faster than the cache drains would
//! still reach the end with much unsynced. So during one sync it may fill a third of the rest of the segment,
//! and is paced beyond that: the syncs get shorter towards the end, and no append waits for a whole one.

use corelog_io::Disk;

use super::Appender;

/// The fewest bytes between two syncs.
const STEP_MIN: u64 = 8 << 20;
/// Bytes that a paced partition gains per retry, which is about one per millisecond.
const PACE_BYTES: u64 = 128 << 10;

#[derive(Default)]
pub(super) struct SyncAhead {
    /// During a sync, batches that begin after this position are paced.
    limit: u64,
    /// The scheduler wants the device flushed.
    is_requested: bool,
}

impl SyncAhead {
    /// A sync begins while the log ends at `end`, `left` bytes before the end of the segment.
    pub(super) fn began(&mut self, end: u64, left: u64) {
        self.limit = end + (left / 3).max(STEP_MIN);
        self.is_requested = false;
    }

    pub(super) fn waited(&mut self) {
        self.limit += PACE_BYTES;
    }
}

impl<D: Disk, A> Appender<D, A> {
    pub(super) fn segment_left(&self) -> u64 {
        self.config.segment_bytes.saturating_sub(self.tail.end())
    }

    /// A flush slows the writes beside it, so a burst is first synced after a third of the segment.
    pub(super) fn is_sync_ahead_due(&self) -> bool {
        let unsynced = self.written.position.saturating_sub(self.durable.position);
        let is_growing = self.lifecycle.is_open() && !self.roll.blocks();
        let is_large = unsynced >= (self.segment_left() / 2).max(STEP_MIN);
        is_growing && (is_large || self.sync_ahead.is_requested)
    }

    pub(crate) fn request_sync(&mut self) {
        self.sync_ahead.is_requested = true;
    }

    pub(super) fn outruns_sync(&self) -> bool {
        self.busy.syncing && self.tail.end() > self.sync_ahead.limit
    }
}
