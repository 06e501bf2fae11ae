//! Decides which writes of a sequential baseline are followed by a sync.

use super::ring::WriteSync;

/// The syncs to make during a sequential write, apart from the final one. Writes continue during a
/// sync.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SyncPlan {
    /// The total number of syncs for all rings. Each write is followed by at most one sync.
    pub(crate) sync_count: u64,
    /// The maximum number of syncs in flight per ring. Without a limit, concurrent syncs would
    /// merge into one device flush.
    pub(crate) in_flight_max: u64,
}

/// The sync schedule of one ring. The syncs are evenly spaced among the ring's blocks.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SyncSchedule {
    ring_plan: SyncPlan,
    started_syncs: u64,
    pub(super) completed_syncs: u64,
}

impl SyncSchedule {
    pub(super) fn new(
        overall_plan: SyncPlan,
        ring: usize,
        rings: usize,
        blocks: u64,
    ) -> SyncSchedule {
        let syncs =
            overall_plan.sync_count.saturating_sub(ring as u64).div_ceil(rings as u64).min(blocks);
        let ring_plan =
            SyncPlan { sync_count: syncs, in_flight_max: overall_plan.in_flight_max.max(1) };
        SyncSchedule { ring_plan, started_syncs: 0, completed_syncs: 0 }
    }

    /// Returns how to sync block `number` of `blocks`, or `None` if an earlier sync must complete
    /// first.
    pub(super) fn try_schedule_sync_for_block(
        &mut self,
        number: u64,
        blocks: u64,
    ) -> Option<WriteSync> {
        let SyncPlan { sync_count: syncs, in_flight_max } = self.ring_plan;
        if self.started_syncs == syncs
            || (number + 1) * (syncs + 1) < (self.started_syncs + 1) * blocks
        {
            return Some(WriteSync::Unsynced);
        }
        (self.in_flight() < in_flight_max).then(|| {
            self.started_syncs += 1;
            WriteSync::LinkedFdatasync
        })
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.started_syncs - self.completed_syncs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_evenly_spaced_and_a_due_sync_waits_for_the_previous_one() {
        let mut schedule = SyncSchedule::new(SyncPlan { sync_count: 2, in_flight_max: 1 }, 0, 1, 6);
        let plain = Some(WriteSync::Unsynced);
        let synced = Some(WriteSync::LinkedFdatasync);
        assert_eq!(
            [0, 1, 2, 3].map(|at| schedule.try_schedule_sync_for_block(at, 6)),
            [plain, synced, plain, None]
        );
        schedule.completed_syncs += 1;
        assert_eq!(
            [3, 4, 5].map(|at| schedule.try_schedule_sync_for_block(at, 6)),
            [synced, plain, plain]
        );
    }
}
