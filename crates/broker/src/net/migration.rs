//! Migrates a connection to the shard that owns the partition which it keeps using.
//!
//! The kernel assigns connections to shards at random. A request for another shard's partition
//! costs two wake-ups, and its bytes move between the CPUs' caches. After
//! [`REQUESTS_BEFORE_MIGRATION`] consecutive requests for one such partition, the connection
//! therefore migrates between two frames, with its login and its unread input. The client notices
//! nothing.
//!
//! The socket I/O of a busy partition must still be spread over all shards. Each partition
//! therefore has a quota of [`MIGRATION_QUOTA_PER_PARTITION`] units for migrated connections, and a
//! connection with larger requests uses more of it.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex};

use corelog::PartitionId;
use rustix::event::{EventfdFlags, eventfd};

use crate::net::socket::DetachedSocket;
use crate::session::Session;
use crate::sync::lock;

/// The number of consecutive requests for one partition that trigger a migration. It is high enough
/// to amortise the few system calls that a migration costs.
const REQUESTS_BEFORE_MIGRATION: u32 = 64;

/// A connection uses one unit of a partition's migration quota per this many bytes of its largest
/// request plus reply.
const REQUEST_BYTES_PER_QUOTA_UNIT: usize = 64 << 10;

/// Limits how many connections may migrate for one partition. Each uses at least one unit.
const MIGRATION_QUOTA_PER_PARTITION: usize = 4;

/// Tracks which partition a connection keeps using.
#[derive(Default)]
pub(crate) struct PartitionAffinity {
    /// The partition of the request that is being served.
    current_partition: Option<PartitionId>,
    /// The partition of the latest consecutive requests, and their count.
    same_partition_request_streak: Option<(PartitionId, u32)>,
    /// The migration quota that the connection would use, based on the largest of
    /// `same_partition_request_streak`.
    quota_units_needed: usize,
    /// The quota reserved from the partition that the connection last migrated for. It is released
    /// after [`REQUESTS_BEFORE_MIGRATION`] consecutive requests for another partition.
    reserved_quota: Option<MigrationQuotaReservation>,
}

impl PartitionAffinity {
    /// Records that the current request is a send to `partition` or a poll of it.
    pub(crate) fn record_request(&mut self, partition: PartitionId) {
        self.current_partition = Some(partition);
    }

    /// Records a request and its reply of `bytes` in total. Returns the partition after every
    /// [`REQUESTS_BEFORE_MIGRATION`] consecutive requests for it. Requests without a partition,
    /// such as heartbeats, neither count nor reset the count.
    pub(crate) fn record_response(&mut self, bytes: usize) -> Option<PartitionId> {
        let requested = self.current_partition.take()?;
        let before = self
            .same_partition_request_streak
            .take()
            .filter(|(partition, _)| *partition == requested);
        let units = bytes.div_ceil(REQUEST_BYTES_PER_QUOTA_UNIT);
        if units > MIGRATION_QUOTA_PER_PARTITION {
            return None;
        }
        let count = before.map_or(0, |(_, count)| count) + 1;
        self.quota_units_needed =
            if count == 1 { units } else { units.max(self.quota_units_needed) };
        self.same_partition_request_streak = Some((requested, count % REQUESTS_BEFORE_MIGRATION));
        self.reserved_quota.take_if(|reservation| {
            count == REQUESTS_BEFORE_MIGRATION && reservation.partition != requested
        });
        (count == REQUESTS_BEFORE_MIGRATION).then_some(requested)
    }

    /// Reserves the part of `partition`'s migration quota that this connection needs. Returns false
    /// if too little is left.
    pub(crate) fn try_reserve_migration_quota(
        &mut self,
        partition: PartitionId,
        quotas: &Arc<MigrationQuotas>,
    ) -> bool {
        let Some(reservation) = quotas.try_reserve(partition, self.quota_units_needed) else {
            return false;
        };
        self.reserved_quota = Some(reservation);
        true
    }
}

/// The units of each partition's migration quota that are in use. Unused entries are removed, so
/// there are no more entries than connections.
#[derive(Default)]
pub(crate) struct MigrationQuotas(Mutex<HashMap<PartitionId, usize>>);

/// The part of a partition's migration quota that one connection uses. It is released when this is
/// dropped.
struct MigrationQuotaReservation {
    quotas: Arc<MigrationQuotas>,
    partition: PartitionId,
    quota_units: usize,
}

impl MigrationQuotas {
    fn try_reserve(
        self: &Arc<Self>,
        partition: PartitionId,
        quota_units: usize,
    ) -> Option<MigrationQuotaReservation> {
        let mut all = lock(&self.0);
        let used = all.entry(partition).or_default();
        (*used + quota_units <= MIGRATION_QUOTA_PER_PARTITION).then(|| {
            *used += quota_units;
            MigrationQuotaReservation { quotas: Arc::clone(self), partition, quota_units }
        })
    }
}

impl Drop for MigrationQuotaReservation {
    fn drop(&mut self) {
        let mut all = lock(&self.quotas.0);
        if let Some(used) = all.remove(&self.partition).filter(|used| *used > self.quota_units) {
            all.insert(self.partition, used - self.quota_units);
        }
    }
}

/// A connection in transit between two shards. It stays registered, so connection limits and
/// shutdown still count it.
pub(crate) struct MigratingConnection {
    pub(crate) socket: DetachedSocket,
    pub(crate) session: Session,
}

/// The connections that are migrating to one shard. Its eventfd is readable while the queue is not
/// empty.
pub(crate) struct MigrationQueue {
    waiting: Mutex<Vec<MigratingConnection>>,
    wakeup_eventfd: OwnedFd,
}

impl MigrationQueue {
    /// # Errors
    /// No file descriptor is available.
    pub(crate) fn new() -> io::Result<MigrationQueue> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(MigrationQueue { waiting: Mutex::default(), wakeup_eventfd: event })
    }

    /// Queues a connection and wakes the target shard. Any thread may call this.
    pub(crate) fn send(&self, connection: MigratingConnection) {
        lock(&self.waiting).push(connection);
        // The write fails only if the eventfd's counter overflows, and each `take_all` resets that
        // counter.
        let _ = rustix::io::write(&self.wakeup_eventfd, &1_u64.to_le_bytes());
    }

    /// Removes and returns all queued connections.
    pub(crate) fn take_all(&self) -> Vec<MigratingConnection> {
        // Reset the eventfd before draining the queue, so that a later connection signals it again.
        // The read fails harmlessly if the counter is 0.
        let _ = rustix::io::read(&self.wakeup_eventfd, &mut [0; 8]);
        std::mem::take(&mut lock(&self.waiting))
    }
}

impl AsFd for MigrationQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wakeup_eventfd.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_PARTITION: PartitionId = PartitionId::new(0, 0, 1);
    const SECOND_PARTITION: PartitionId = PartitionId::new(0, 0, 2);
    const MIGRATABLE_REQUEST_BYTES_MAX: usize =
        MIGRATION_QUOTA_PER_PARTITION * REQUEST_BYTES_PER_QUOTA_UNIT;

    /// Makes `count` requests, each followed by a heartbeat, and returns how many of them would
    /// trigger a migration.
    fn count_migration_triggers(
        affinity: &mut PartitionAffinity,
        partition: PartitionId,
        count: u32,
        bytes: usize,
    ) -> usize {
        let make_request = |_| {
            affinity.record_request(partition);
            [affinity.record_response(bytes), affinity.record_response(512)]
        };
        (0..count).flat_map(make_request).flatten().count()
    }

    #[test]
    fn only_consecutive_small_requests_for_one_partition_trigger_a_migration() {
        let mut affinity = PartitionAffinity::default();
        let enough = REQUESTS_BEFORE_MIGRATION;
        let max = MIGRATABLE_REQUEST_BYTES_MAX;
        for (step, partition, count, bytes, triggers) in [
            ("the first partition", FIRST_PARTITION, 3 * enough - 1, max, 2),
            ("another partition resets the count", SECOND_PARTITION, enough - 1, max, 0),
            ("large requests", SECOND_PARTITION, enough, max + 1, 0),
            ("a large request resets the count", SECOND_PARTITION, enough - 1, max, 0),
            ("one more", SECOND_PARTITION, 1, max, 1),
        ] {
            assert_eq!(
                count_migration_triggers(&mut affinity, partition, count, bytes),
                triggers,
                "{step}"
            );
        }
    }

    fn affinity_ready_to_migrate(bytes: usize) -> PartitionAffinity {
        let mut affinity = PartitionAffinity::default();
        let mut make =
            |count, bytes| count_migration_triggers(&mut affinity, FIRST_PARTITION, count, bytes);
        assert_eq!(make(1, bytes) + make(REQUESTS_BEFORE_MIGRATION - 1, 512), 1);
        affinity
    }

    #[test]
    fn fewer_connections_may_migrate_for_a_partition_if_their_requests_are_larger() {
        let all = Arc::default();
        for (bytes, expected) in
            [(REQUEST_BYTES_PER_QUOTA_UNIT, 4), (105_000, 2), (MIGRATABLE_REQUEST_BYTES_MAX, 1)]
        {
            let mut affinities: Vec<PartitionAffinity> =
                (0..9).map(|_| affinity_ready_to_migrate(bytes)).collect();
            affinities
                .retain_mut(|affinity| affinity.try_reserve_migration_quota(FIRST_PARTITION, &all));
            assert_eq!(affinities.len(), expected, "{bytes}");
        }
    }

    #[test]
    fn migration_quota_is_released_when_a_connection_switches_partition_or_closes() {
        let all = Arc::default();
        let mut affinities: Vec<PartitionAffinity> =
            (0..MIGRATION_QUOTA_PER_PARTITION).map(|_| affinity_ready_to_migrate(512)).collect();
        assert!(
            affinities
                .iter_mut()
                .all(|affinity| affinity.try_reserve_migration_quota(FIRST_PARTITION, &all))
        );
        assert!(!affinity_ready_to_migrate(512).try_reserve_migration_quota(FIRST_PARTITION, &all));
        assert!(affinities[0].try_reserve_migration_quota(SECOND_PARTITION, &all));
        assert!(affinity_ready_to_migrate(512).try_reserve_migration_quota(FIRST_PARTITION, &all));
        count_migration_triggers(
            &mut affinities[0],
            FIRST_PARTITION,
            REQUESTS_BEFORE_MIGRATION,
            MIGRATABLE_REQUEST_BYTES_MAX,
        );
        assert!(!lock(&all.0).contains_key(&SECOND_PARTITION));
        drop(affinities);
        assert!(lock(&all.0).is_empty());
    }
}
