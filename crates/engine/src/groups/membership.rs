//! The group memberships of the whole engine: their limits, and the groups of each client.
//!
//! A [`GroupRoster`] holds one group's members under a lock. It is kept in the catalog's model,
//! next to the group's record. The memberships therefore end when the group is deleted, and the
//! group sees a change of its topic's partitions at the same moment as other readers of the
//! catalog.
//!
//! Locks are taken in this order: the catalog's model (for reading), a group, and then either the
//! membership registry or the group's slot map followed by one slot. No lock is held while waiting.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use corelog_io::counted::Mutex;

use super::group::{FencingReason, Group, OwnershipEpoch};
use super::progress::{BegunPoll, Delivery};
use super::{
    Assignment, ClientId, GroupDetails, GroupError, GroupId, Member, PartitionFastPathSlot,
    assignment_cache,
};

/// The engine-wide limits of consumer groups.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupLimits {
    /// The maximum number of memberships.
    pub(crate) total_members_max: usize,
    /// The maximum number of partitions, summed over all groups that have members.
    pub(crate) total_partitions_max: usize,
    /// How long a member may keep a partition that is being reassigned to another member.
    pub(crate) reassignment_timeout: Duration,
}

impl Default for GroupLimits {
    fn default() -> Self {
        GroupLimits {
            total_members_max: 16_384,
            total_partitions_max: 1 << 22,
            reassignment_timeout: Duration::from_secs(30),
        }
    }
}

/// The memberships of all groups.
pub(crate) struct MembershipRegistry {
    limits: GroupLimits,
    created_at: Instant,
    quota_usage: Mutex<MembershipQuotaUsage>,
}

#[derive(Debug, Default)]
struct MembershipQuotaUsage {
    member_count: usize,
    partition_count: usize,
    groups_by_client: HashMap<ClientId, BTreeSet<GroupId>>,
}

impl Default for MembershipRegistry {
    fn default() -> Self {
        MembershipRegistry::new(GroupLimits::default())
    }
}

impl MembershipRegistry {
    pub(crate) fn new(limits: GroupLimits) -> MembershipRegistry {
        MembershipRegistry { limits, created_at: Instant::now(), quota_usage: Mutex::default() }
    }

    /// The groups in which `client` is a member.
    pub(crate) fn groups_of(&self, client: ClientId) -> Vec<GroupId> {
        let usage = self.lock();
        usage.groups_by_client.get(&client).into_iter().flatten().copied().collect()
    }

    fn add_member(&self, member: Member) -> Result<(), GroupError> {
        let mut usage = self.lock();
        let max = self.limits.total_members_max;
        if usage.member_count >= max {
            return Err(GroupError::TooMany { what: "group members", max });
        }
        usage.member_count += 1;
        usage.groups_by_client.entry(member.client).or_default().insert(member.group);
        Ok(())
    }

    fn remove_member(&self, member: Member) {
        let mut usage = self.lock();
        usage.member_count -= 1;
        if let Some(groups) = usage.groups_by_client.get_mut(&member.client) {
            groups.remove(&member.group);
            if groups.is_empty() {
                usage.groups_by_client.remove(&member.client);
            }
        }
    }

    /// Changes a group's share of the partition total from `before` to `after`. Fails if an
    /// increase would exceed the limit.
    fn resize_partition_quota(&self, before: u32, after: u32) -> Result<(), GroupError> {
        let mut usage = self.lock();
        let others = usage.partition_count - before as usize;
        let sum = others + after as usize;
        let max = self.limits.total_partitions_max;
        if after > before && sum > max {
            return Err(GroupError::TooMany { what: "partitions in groups with members", max });
        }
        usage.partition_count = sum;
        Ok(())
    }

    fn elapsed_us(&self) -> u64 {
        u64::try_from(self.created_at.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, MembershipQuotaUsage> {
        self.quota_usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Omits the members, because they are not part of the catalog, whose `Debug` output includes this
/// type.
impl fmt::Debug for MembershipRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MembershipRegistry").finish_non_exhaustive()
    }
}

/// A group's members. Membership is not persisted, so clients must join again after a restart.
pub(crate) struct GroupRoster {
    id: GroupId,
    registry: Arc<MembershipRegistry>,
    /// Distinguishes the group from all others in the process, including deleted ones.
    unique_number: u64,
    group: Mutex<Group>,
    /// The generation of `group` when it was last unlocked.
    generation: AtomicU64,
    /// The slots of the partitions whose state was moved out of `group`, so that their polls and
    /// offset stores do not take the group's lock.
    fast_path_slots_by_partition: Mutex<HashMap<u32, Arc<PartitionFastPathSlot>>>,
}

/// A locked group. Dropping it publishes the group's generation.
struct LockedGroup<'a> {
    group: MutexGuard<'a, Group>,
    published_generation: &'a AtomicU64,
}

impl Deref for LockedGroup<'_> {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.group
    }
}

impl DerefMut for LockedGroup<'_> {
    fn deref_mut(&mut self) -> &mut Group {
        &mut self.group
    }
}

impl Drop for LockedGroup<'_> {
    fn drop(&mut self) {
        self.published_generation.store(self.group.generation(), Ordering::Release);
    }
}

impl GroupRoster {
    pub(crate) fn new(
        id: GroupId,
        partitions: u32,
        registry: &Arc<MembershipRegistry>,
    ) -> Arc<GroupRoster> {
        static ROSTERS: AtomicU64 = AtomicU64::new(0);
        let timeout_us =
            u64::try_from(registry.limits.reassignment_timeout.as_micros()).unwrap_or(u64::MAX);
        let group = Mutex::new(Group::new(partitions, timeout_us));
        Arc::new(GroupRoster {
            id,
            registry: Arc::clone(registry),
            unique_number: ROSTERS.fetch_add(1, Ordering::Relaxed),
            group,
            generation: AtomicU64::new(0),
            fast_path_slots_by_partition: Mutex::default(),
        })
    }

    pub(crate) fn join(&self, client: ClientId) -> Result<Assignment, GroupError> {
        let mut group = self.lock_and_reclaim_all_fast_path_states();
        if !group.has_member(client) {
            self.registry.add_member(self.member(client))?;
            if group.is_empty()
                && let Err(error) = self.registry.resize_partition_quota(0, group.partition_count())
            {
                self.registry.remove_member(self.member(client));
                return Err(error);
            }
            group.join(client, self.registry.elapsed_us());
        }
        Ok(group.assignment(client).expect("it is a member now"))
    }

    pub(crate) fn leave(&self, client: ClientId) -> Result<(), GroupError> {
        let mut group = self.lock_and_reclaim_all_fast_path_states();
        if !group.leave_if_member(client) {
            return Err(GroupError::NotMember(self.member(client)));
        }
        self.registry.remove_member(self.member(client));
        if group.is_empty() {
            self.release_partition_quota(&group);
        }
        Ok(())
    }

    pub(crate) fn current_assignment(&self, client: ClientId) -> Result<Assignment, GroupError> {
        let key = (self.unique_number, client);
        let generation = self.generation.load(Ordering::Acquire);
        if let Some(cached) = assignment_cache::get(key, generation, self.registry.elapsed_us()) {
            return Ok(cached);
        }
        let group = self.lock_and_complete_overdue_handovers();
        let assignment =
            group.assignment(client).map_err(|_| GroupError::NotMember(self.member(client)))?;
        assignment_cache::insert(key, &assignment, group.next_handover_deadline_us());
        Ok(assignment)
    }

    pub(crate) fn details(&self) -> GroupDetails {
        let group = self.lock_and_complete_overdue_handovers();
        GroupDetails {
            generation: group.generation(),
            partitions: group.partition_count(),
            members: group.member_infos(),
        }
    }

    pub(crate) fn begin_poll(
        &self,
        client: ClientId,
        partition: u32,
    ) -> Result<BegunPoll, GroupError> {
        let begun = self.lock_and_reclaim_fast_path_state(partition).begin_poll(client, partition);
        begun.map_err(|reason| self.fencing_error(reason, client, partition))
    }

    pub(crate) fn record_offset_lookup(
        &self,
        partition: u32,
        epoch: OwnershipEpoch,
        stored: Option<u64>,
    ) {
        self.lock_and_reclaim_fast_path_state(partition)
            .record_offset_lookup(partition, epoch, stored);
    }

    /// Ends a poll. Fails if the partition was reassigned while the poll was in flight.
    pub(crate) fn end_poll(
        &self,
        client: ClientId,
        partition: u32,
        epoch: OwnershipEpoch,
        delivery: Delivery,
    ) -> Result<(), GroupError> {
        let mut group = self.lock_and_reclaim_fast_path_state(partition);
        if group.end_poll_if_epoch_matches(partition, epoch, delivery) {
            return Ok(());
        }
        let reason = if group.has_member(client) {
            FencingReason::NotOwner
        } else {
            FencingReason::NotMember
        };
        Err(self.fencing_error(reason, client, partition))
    }

    pub(crate) fn begin_offset_store(
        &self,
        client: ClientId,
        partition: u32,
    ) -> Result<OwnershipEpoch, GroupError> {
        let begun =
            self.lock_and_reclaim_fast_path_state(partition).begin_offset_store(client, partition);
        begun.map_err(|reason| self.fencing_error(reason, client, partition))
    }

    pub(crate) fn end_offset_store(
        &self,
        partition: u32,
        epoch: OwnershipEpoch,
        stored: Option<Option<u64>>,
    ) {
        self.lock_and_reclaim_fast_path_state(partition).end_offset_store(partition, epoch, stored);
    }

    fn fencing_error(&self, reason: FencingReason, client: ClientId, partition: u32) -> GroupError {
        let member = self.member(client);
        match reason {
            FencingReason::NotMember => GroupError::NotMember(member),
            FencingReason::NotOwner => GroupError::NotOwner { member, partition },
            FencingReason::PendingHandover => GroupError::Leaving { member, partition },
        }
    }

    /// Sets the partition count of the group's topic. If that exceeds the engine-wide limit, all
    /// members are removed, and get the limit error when they try to join again.
    pub(crate) fn set_partition_count(&self, count: u32) {
        let mut group = self.lock_and_reclaim_all_fast_path_states();
        if !group.is_empty()
            && self.registry.resize_partition_quota(group.partition_count(), count).is_err()
        {
            self.remove_all_members(&mut group);
        }
        group.set_partition_count(count);
    }

    /// Records that a partition of the group's topic was purged.
    pub(crate) fn on_purge(&self, partition: u32) {
        self.lock_and_reclaim_fast_path_state(partition).on_purge(partition);
    }

    /// Removes all members because the group was deleted. Calls in flight then fail with
    /// `NotMember`.
    pub(crate) fn on_group_deleted(&self) {
        let mut group = self.lock_and_reclaim_all_fast_path_states();
        if !group.is_empty() {
            self.remove_all_members(&mut group);
        }
    }

    fn remove_all_members(&self, group: &mut Group) {
        for client in group.clients() {
            self.registry.remove_member(self.member(client));
        }
        self.release_partition_quota(group);
        group.remove_all_members();
    }

    fn release_partition_quota(&self, group: &Group) {
        self.registry
            .resize_partition_quota(group.partition_count(), 0)
            .expect("a decrease cannot exceed the limit");
    }

    fn member(&self, client: ClientId) -> Member {
        Member { group: self.id, client }
    }

    /// Returns the slot of `partition`. The slot is empty unless the partition has an owner and is
    /// not being reassigned.
    pub(crate) fn fast_path_slot(self: &Arc<Self>, partition: u32) -> Arc<PartitionFastPathSlot> {
        let group = self.lock_and_complete_overdue_handovers();
        let new = |state| PartitionFastPathSlot::new(self, self.id, partition, state);
        match group.copy_state_for_fast_path(partition) {
            None => new(None),
            state => Arc::clone(
                self.lock_fast_path_slots().entry(partition).or_insert_with(|| new(state)),
            ),
        }
    }

    fn lock_fast_path_slots(&self) -> MutexGuard<'_, HashMap<u32, Arc<PartitionFastPathSlot>>> {
        self.fast_path_slots_by_partition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the group, after moving the state of all partitions from their slots back into it.
    fn lock_and_reclaim_all_fast_path_states(&self) -> LockedGroup<'_> {
        let mut group = self.lock_and_complete_overdue_handovers();
        std::mem::take(&mut *self.lock_fast_path_slots())
            .values()
            .for_each(|slot| slot.return_state_to_group(&mut group));
        group
    }

    /// Locks the group, after moving the state of `partition` from its slot back into it.
    fn lock_and_reclaim_fast_path_state(&self, partition: u32) -> LockedGroup<'_> {
        let mut group = self.lock_and_complete_overdue_handovers();
        if let Some(slot) = self.lock_fast_path_slots().remove(&partition) {
            slot.return_state_to_group(&mut group);
        }
        group
    }

    /// Locks the group, and completes the reassignments that have timed out.
    fn lock_and_complete_overdue_handovers(&self) -> LockedGroup<'_> {
        let mut group = self.group.lock().unwrap_or_else(PoisonError::into_inner);
        #[cfg(test)]
        LOCKS.set(LOCKS.get() + 1);
        group.complete_overdue_handovers(self.registry.elapsed_us());
        LockedGroup { group, published_generation: &self.generation }
    }
}

/// Omits the members, as the implementation for [`MembershipRegistry`] does.
impl fmt::Debug for GroupRoster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Roster").field("id", &self.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
thread_local! {
    /// How often this thread has locked a group.
    pub(super) static LOCKS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: ClientId = ClientId(1);

    fn two_rosters_with_limits(
        members: usize,
        partitions: usize,
    ) -> (Arc<MembershipRegistry>, [Arc<GroupRoster>; 2]) {
        let reassignment_timeout = Duration::from_secs(30);
        let registry = Arc::new(MembershipRegistry::new(GroupLimits {
            total_members_max: members,
            total_partitions_max: partitions,
            reassignment_timeout,
        }));
        let rosters = [0, 1].map(|group| GroupRoster::new(GroupId::new(0, 0, group), 4, &registry));
        (registry, rosters)
    }

    fn member_partition_and_client_counts(registry: &MembershipRegistry) -> (usize, usize, usize) {
        let usage = registry.lock();
        (usage.member_count, usage.partition_count, usage.groups_by_client.len())
    }

    #[test]
    fn the_member_limit_is_enforced_and_leaving_or_deleting_a_group_frees_capacity() {
        let (registry, [first, second]) = two_rosters_with_limits(3, 100);
        for client in [1, 2] {
            first.join(ClientId(client)).unwrap();
        }
        second.join(CLIENT).unwrap();
        second.join(CLIENT).expect("it is a member");
        assert_eq!(member_partition_and_client_counts(&registry), (3, 8, 2));
        let error = second.join(ClientId(4)).unwrap_err();
        assert!(matches!(error, GroupError::TooMany { max: 3, .. }), "{error}");
        assert_eq!(registry.groups_of(CLIENT), [first.id, second.id]);

        second.leave(CLIENT).unwrap();
        assert_eq!(
            (member_partition_and_client_counts(&registry), registry.groups_of(CLIENT)),
            ((2, 4, 2), vec![first.id])
        );
        first.on_group_deleted();
        assert_eq!(
            (member_partition_and_client_counts(&registry), registry.groups_of(CLIENT)),
            ((0, 0, 0), vec![])
        );
    }

    #[test]
    fn a_cached_assignment_always_equals_the_one_in_the_group() {
        for (seed, timeout) in (0..40).zip([Duration::ZERO, Duration::MAX].into_iter().cycle()) {
            let limits = GroupLimits { reassignment_timeout: timeout, ..GroupLimits::default() };
            let registry = Arc::new(MembershipRegistry::new(limits));
            let roster = GroupRoster::new(GroupId::new(0, 0, 0), 4, &registry);
            let mut rng = fastrand::Rng::with_seed(seed);
            for _ in 0..200 {
                let client = ClientId(rng.u128(..3));
                let partition = rng.u32(..4);
                match rng.u32(..12) {
                    0..3 => drop(roster.join(client)),
                    3 => drop(roster.leave(client)),
                    4 => roster.set_partition_count(partition + 2),
                    5 => roster.on_purge(partition),
                    6 if rng.bool() => roster.on_group_deleted(),
                    _ => drop(roster.begin_poll(client, partition)),
                }
                for client in (0..3).map(ClientId) {
                    let cached = roster.current_assignment(client).ok();
                    let group = roster.lock_and_complete_overdue_handovers();
                    assert_eq!(cached, group.assignment(client).ok(), "{seed}");
                }
            }
        }
    }

    #[test]
    fn a_group_that_outgrows_the_partition_limit_loses_its_members() {
        let (registry, [first, second]) = two_rosters_with_limits(10, 10);
        first.join(CLIENT).unwrap();
        first.join(ClientId(2)).unwrap();
        second.join(CLIENT).unwrap();
        second.set_partition_count(6);
        assert_eq!(member_partition_and_client_counts(&registry), (3, 10, 2));
        first.set_partition_count(5);
        assert_eq!(member_partition_and_client_counts(&registry), (1, 6, 1));
        assert_eq!(
            first.current_assignment(CLIENT),
            Err(GroupError::NotMember(first.member(CLIENT)))
        );
        let error = first.join(CLIENT).unwrap_err();
        assert!(matches!(error, GroupError::TooMany { max: 10, .. }), "{error}");
        assert_eq!(member_partition_and_client_counts(&registry), (1, 6, 1));
        second.set_partition_count(5);
        assert_eq!(first.join(CLIENT).unwrap().partitions, [0, 1, 2, 3, 4]);
    }
}
