//! Decides which writes of a sequential baseline are followed by a sync.

use super::ring::Sync;

/// Syncs during a sequential write, apart from the final one. Writes continue during a sync.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cadence {
    /// For all rings together. A write is followed by at most one.
    pub(crate) syncs: u64,
    /// The most that a ring has in flight. Without a bound, they would merge into one flush.
    pub(crate) concurrent: u64,
}

/// The syncs of one ring, which divide its blocks into equal parts.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SyncSchedule {
    share: Cadence,
    started: u64,
    pub(super) completed: u64,
}

impl SyncSchedule {
    pub(super) fn new(all: Cadence, ring: usize, rings: usize, blocks: u64) -> SyncSchedule {
        let syncs = all.syncs.saturating_sub(ring as u64).div_ceil(rings as u64).min(blocks);
        let share = Cadence { syncs, concurrent: all.concurrent.max(1) };
        SyncSchedule { share, started: 0, completed: 0 }
    }

    /// How to write block `number` of `blocks`; None if an earlier sync must complete first.
    pub(super) fn admit(&mut self, number: u64, blocks: u64) -> Option<Sync> {
        let Cadence { syncs, concurrent } = self.share;
        if self.started == syncs || (number + 1) * (syncs + 1) < (self.started + 1) * blocks {
            return Some(Sync::No);
        }
        (self.in_flight() < concurrent).then(|| {
            self.started += 1;
            Sync::LinkedFdatasync
        })
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.started - self.completed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_evenly_spaced_and_only_a_due_sync_waits() {
        let mut schedule = SyncSchedule::new(Cadence { syncs: 2, concurrent: 1 }, 0, 1, 6);
        let (plain, synced) = (Some(Sync::No), Some(Sync::LinkedFdatasync));
        assert_eq!([0, 1, 2, 3].map(|at| schedule.admit(at, 6)), [plain, synced, plain, None]);
        schedule.completed += 1;
        assert_eq!([3, 4, 5].map(|at| schedule.admit(at, 6)), [synced, plain, plain]);
    }
}
