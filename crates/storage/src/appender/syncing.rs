//! Decides when the active segment is synced.

use std::ops::Range;

use corelog_io::Disk;

use super::requests::Waiter;
use super::states::{JournalMode, RollState};
use super::{Appender, StepContext};
use crate::batch::Ack;
use crate::error::AppendError;
use crate::signal::Promise;

impl<D: Disk, A> Appender<D, A> {
    /// The segment's unsynced offsets, for which the periodic sync timer is responsible. The range
    /// is empty during a close, which syncs by itself, and after a fault, when nothing is synced.
    pub(crate) fn unsynced_offsets(&self) -> Range<u64> {
        match self.fault.is_some() || !self.lifecycle.is_open() {
            true => 0..0,
            false => self.durable_end.next_offset..self.appended_end.next_offset,
        }
    }

    /// Makes the offsets in [`Appender::unsynced_offsets`] durable, or drops `promise` if there are
    /// none. Unlike a flush, this does not wait for queued appends that lack disk space.
    pub(crate) fn sync_segment(&mut self, promise: Promise<Result<(), AppendError>>) {
        if !self.unsynced_offsets().is_empty() {
            // A drain may already be waiting for batches that it has yet to copy, and waiters must
            // stay in offset order.
            let end =
                self.appended_end.next_offset.max(self.waiters.highest_awaited_durable_offset());
            self.waiters.push(Ack::Durable, end, Waiter::Flush(promise));
        }
    }

    /// Whether an allocation must end with a sync.
    pub(crate) fn syncs_allocations(&self) -> bool {
        self.config.is_segment_length_evidence()
    }

    /// Whether batches must be synced before the file gets its exact length.
    pub(crate) fn must_sync_before_truncation(&self) -> bool {
        self.config.is_segment_length_evidence()
            && self.durable_end.next_offset < self.written_end.next_offset
    }

    /// Whether the next batch waits for the segment to be durable before it goes to the journal.
    pub(super) fn next_batch_awaits_sync(&self) -> bool {
        self.is_in_mode(JournalMode::AwaitsSegmentSync)
    }

    pub(super) fn is_sync_due(&self, context: &StepContext<'_, D>) -> bool {
        // True if the data that the first waiter needs is not written yet. A sync that started now
        // would then satisfy no waiter, and a second sync would have to follow.
        let is_early = self.waiters.lowest_awaited_durable_offset() > self.written_end.next_offset;
        let is_wanted = (self.waiters.highest_awaited_durable_offset()
            > self.durable_end.next_offset
            && !is_early)
            || (self.next_batch_awaits_sync() && self.written_end == self.appended_end);
        // A drain of several writes should be synced only once, after its last write.
        let splits_drain = is_early && self.is_last_batch_journaled();
        // A seal syncs too, and so may an allocation. If two syncs overlap, one may report success
        // although the other has failed and lost the data.
        let is_any_sync_in_flight = self.in_flight.syncing
            || self.roll == RollState::Sealing
            || (self.syncs_allocations() && self.in_flight.allocating);
        !is_any_sync_in_flight
            && !splits_drain
            && self.written_end.next_offset > self.durable_end.next_offset
            // The claim comes last, because the sync must follow it.
            && (is_wanted || self.try_claim_flush(context))
    }

    fn try_claim_flush(&self, context: &StepContext<'_, D>) -> bool {
        let is_growing = self.lifecycle.is_open() && !self.roll.blocks_appends();
        let unsynced_bytes = self.written_end.position.saturating_sub(self.durable_end.position);
        is_growing && context.is_file_open && context.scheduler.try_claim_flush(unsynced_bytes)
    }
}
