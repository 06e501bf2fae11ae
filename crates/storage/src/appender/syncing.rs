//! Decides when the active segment is synced.

use std::ops::Range;

use corelog_io::Disk;

use super::Appender;
use super::states::{JournalMode, RollState};
use super::waiting::Waiter;
use crate::batch::Ack;
use crate::error::AppendError;
use crate::signal::Promise;

impl<D: Disk, A> Appender<D, A> {
    /// The offsets of the segment that the sync timer is responsible for. A close and the writes of an
    /// `enforce_fsync` topic sync by themselves, and nothing is synced after a fault.
    pub(crate) fn unsynced_offsets(&self) -> Range<u64> {
        match self.config.enforce_fsync || self.fault.is_some() || !self.lifecycle.is_open() {
            true => 0..0,
            false => self.durable.next_offset..self.appended.next_offset,
        }
    }

    /// Makes [`Appender::unsynced`] durable, or drops `promise` if that is empty. Unlike a flush, this does not
    /// queue behind appends that wait for space.
    pub(crate) fn sync_segment(&mut self, promise: Promise<Result<(), AppendError>>) {
        if !self.unsynced_offsets().is_empty() {
            // A drain may already wait for batches that it has yet to copy.
            let end = self.appended.next_offset.max(self.waiters.highest_awaited_durable_offset());
            self.waiters.push(Ack::Durable, end, Waiter::Flush(promise));
        }
    }

    /// The next batch goes to the journal when the segment is durable.
    pub(super) fn awaits_sync(&self) -> bool {
        self.is_in_mode(JournalMode::AwaitsSync)
    }

    pub(super) fn is_sync_due(&self, has_file: bool) -> bool {
        // A sync that began now would complete no request, so another would have to follow.
        let is_early = self.waiters.lowest_awaited_durable_offset() > self.written.next_offset;
        let is_wanted = (self.waiters.highest_awaited_durable_offset() > self.durable.next_offset
            && !is_early)
            || (self.awaits_sync() && self.written == self.appended)
            || (has_file && self.is_sync_ahead_due());
        // A drain of several writes needs one sync.
        let splits_drain = is_early && self.ends_in_journal();
        !self.config.enforce_fsync
            && !self.in_flight.syncing
            // A seal syncs too. Of two syncs, one may succeed although the other has lost the data.
            && self.roll != RollState::Sealing
            && !splits_drain
            && is_wanted
            && self.written.next_offset > self.durable.next_offset
    }
}
