//! The fast path for a member's polls and offset stores. It writes no memory that other partitions
//! share.
//!
//! While a partition is not being reassigned, its state is checked out of the group into a slot
//! with its own lock. The group empties the slot permanently before it needs that state. Calls that
//! find the slot empty fall back to the group. Deleting the group or the partition also empties the
//! slot, so a thread that has cached a full slot need not consult the catalog.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::group::{FastPathPartitionState, Group};
use super::progress::{BegunPoll, Delivery, PartitionProgress, StoredOffsetState};
use super::{ClientId, GroupError, GroupId, GroupRoster, Member, OwnershipEpoch};

/// The maximum number of slots in one thread's cache. A full cache is cleared.
const CACHED_SLOTS_MAX: usize = 1 << 14;

/// The cache key: a catalog's identity, a group in that catalog, and a partition number.
type CatalogGroupPartitionKey = (usize, GroupId, u32);

thread_local! {
    static CACHE: RefCell<HashMap<CatalogGroupPartitionKey, Weak<PartitionFastPathSlot>>> = RefCell::default();
}

/// The state of one partition in one group, while it is checked out of the group for the fast path.
/// Its methods mirror those of [`GroupRoster`].
#[repr(align(128))]
pub(crate) struct PartitionFastPathSlot {
    roster: Weak<GroupRoster>,
    group: GroupId,
    partition: u32,
    state: Mutex<Option<FastPathPartitionState>>,
}

impl PartitionFastPathSlot {
    pub(super) fn new(
        roster: &Arc<GroupRoster>,
        group: GroupId,
        partition: u32,
        state: Option<FastPathPartitionState>,
    ) -> Arc<PartitionFastPathSlot> {
        let roster = Arc::downgrade(roster);
        let state = Mutex::new(state);
        Arc::new(PartitionFastPathSlot { roster, group, partition, state })
    }

    /// Returns the slot from this thread's cache if it is still current, and otherwise calls
    /// `find`.
    pub(crate) fn get_cached_or_find<E>(
        key: CatalogGroupPartitionKey,
        find: impl FnOnce() -> Result<Arc<PartitionFastPathSlot>, E>,
    ) -> Result<Arc<PartitionFastPathSlot>, E> {
        // The thread-local cache may already be destroyed if the thread is exiting.
        if let Ok(Some(slot)) = CACHE.try_with(|cache| cache.borrow().get(&key)?.upgrade())
            && slot.roster.strong_count() > 0
            && slot.lock().is_some()
        {
            return Ok(slot);
        }
        let slot = find()?;
        let _ = CACHE.try_with(|cache| {
            let mut cache = cache.borrow_mut();
            if cache.len() >= CACHED_SLOTS_MAX {
                cache.clear();
            }
            cache.insert(key, Arc::downgrade(&slot));
        });
        Ok(slot)
    }

    pub(super) fn return_state_to_group(&self, group: &mut Group) {
        if let Some(state) = self.lock().take() {
            group.restore_state_from_fast_path(self.partition, &state);
        }
    }

    pub(crate) fn begin_poll(&self, client: ClientId) -> Result<BegunPoll, GroupError> {
        let result =
            self.with_state_if_owner(client, |state| state.progress.begin_poll(state.epoch));
        result.map_or_else(|| self.roster(client)?.begin_poll(client, self.partition), Ok)
    }

    pub(crate) fn record_offset_lookup(&self, epoch: OwnershipEpoch, stored: Option<u64>) {
        if !self.update_if_epoch_matches(epoch, |progress| progress.record_offset_lookup(stored))
            && let Some(roster) = self.roster.upgrade()
        {
            roster.record_offset_lookup(self.partition, epoch, stored);
        }
    }

    pub(crate) fn end_poll(
        &self,
        client: ClientId,
        epoch: OwnershipEpoch,
        delivery: Delivery,
    ) -> Result<(), GroupError> {
        match self.update_if_epoch_matches(epoch, |progress| progress.end_poll(delivery)) {
            true => Ok(()),
            false => self.roster(client)?.end_poll(client, self.partition, epoch, delivery),
        }
    }

    pub(crate) fn begin_offset_store(
        &self,
        client: ClientId,
    ) -> Result<OwnershipEpoch, GroupError> {
        let result = self.with_state_if_owner(client, |state| state.epoch);
        result.map_or_else(|| self.roster(client)?.begin_offset_store(client, self.partition), Ok)
    }

    pub(crate) fn end_offset_store(&self, epoch: OwnershipEpoch, stored: Option<Option<u64>>) {
        let known = stored.map_or(StoredOffsetState::Unknown, StoredOffsetState::from);
        if !self.update_if_epoch_matches(epoch, |progress| progress.set_stored_offset(known))
            && let Some(roster) = self.roster.upgrade()
        {
            roster.end_offset_store(self.partition, epoch, stored);
        }
    }

    fn with_state_if_owner<T>(
        &self,
        client: ClientId,
        then: impl FnOnce(&mut FastPathPartitionState) -> T,
    ) -> Option<T> {
        self.lock().as_mut().filter(|state| state.owner == client).map(then)
    }

    fn update_if_epoch_matches(
        &self,
        epoch: OwnershipEpoch,
        then: impl FnOnce(&mut PartitionProgress),
    ) -> bool {
        let mut state = self.lock();
        state.as_mut().filter(|it| it.epoch == epoch).map(|it| then(&mut it.progress)).is_some()
    }

    /// Returns the group's roster, or `NotMember` if the group has been deleted.
    fn roster(&self, client: ClientId) -> Result<Arc<GroupRoster>, GroupError> {
        self.roster.upgrade().ok_or(GroupError::NotMember(Member { group: self.group, client }))
    }

    fn lock(&self) -> MutexGuard<'_, Option<FastPathPartitionState>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::groups::membership::LOCKS;
    use crate::groups::{GroupLimits, MembershipRegistry};

    const GROUP: GroupId = GroupId::new(0, 0, 0);

    fn new_roster() -> Arc<GroupRoster> {
        let limits = GroupLimits { reassignment_timeout: Duration::MAX, ..GroupLimits::default() };
        GroupRoster::new(GROUP, 4, &Arc::new(MembershipRegistry::new(limits)))
    }

    fn cached_fast_path_slot(
        roster: &Arc<GroupRoster>,
        partition: u32,
    ) -> Arc<PartitionFastPathSlot> {
        PartitionFastPathSlot::get_cached_or_find((0, GROUP, partition), || {
            Ok::<_, ()>(roster.fast_path_slot(partition))
        })
        .unwrap()
    }

    #[test]
    fn repeated_polls_without_a_rebalance_take_the_group_lock_once_per_partition() {
        let roster = new_roster();
        let client = ClientId(1);
        roster.join(client).unwrap();
        LOCKS.set(0);
        for number in 0..100 {
            let slot = cached_fast_path_slot(&roster, number % 4);
            let epoch = slot.begin_poll(client).unwrap().epoch;
            slot.record_offset_lookup(epoch, None);
            slot.end_poll(client, epoch, Delivery::Uncommitted(7)).unwrap();
            slot.end_offset_store(slot.begin_offset_store(client).unwrap(), Some(Some(7)));
        }
        assert_eq!(LOCKS.get(), 4);
    }

    #[test]
    fn a_group_behaves_the_same_with_and_without_the_fast_path() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let fast = new_roster();
            let plain = new_roster();
            let mut polls = Vec::new();
            let mut stores = Vec::new();
            for _ in 0..400 {
                let client = ClientId(rng.u128(..3));
                let partition = rng.u32(..4);
                let offset = rng.bool().then(|| rng.u64(..4));
                let flag = rng.bool();
                match rng.u32(..40) {
                    0..3 => assert_eq!(fast.join(client), plain.join(client)),
                    3 => assert_eq!(fast.leave(client), plain.leave(client)),
                    4 if flag => [&fast, &plain].iter().for_each(|it| it.on_purge(partition)),
                    4 => {
                        [&fast, &plain].iter().for_each(|it| it.set_partition_count(partition + 2))
                    }
                    5..18 => {
                        let slot = cached_fast_path_slot(&fast, partition);
                        let result = slot.begin_poll(client);
                        assert_eq!(result, plain.begin_poll(client, partition), "{seed}");
                        polls.extend(result.map(|poll| (slot, client, poll.epoch)));
                    }
                    18..26 => {
                        let slot = cached_fast_path_slot(&fast, partition);
                        let result = slot.begin_offset_store(client);
                        assert_eq!(result, plain.begin_offset_store(client, partition), "{seed}");
                        stores.extend(result.map(|epoch| (slot, epoch)));
                    }
                    26..34 => {
                        let Some((slot, client, epoch)) = polls.pop() else { continue };
                        slot.record_offset_lookup(epoch, None);
                        plain.record_offset_lookup(slot.partition, epoch, None);
                        let delivered =
                            if flag { Delivery::Committed } else { Delivery::Uncommitted };
                        let delivery = offset.map_or(Delivery::Nothing, delivered);
                        let expected = plain.end_poll(client, slot.partition, epoch, delivery);
                        assert_eq!(slot.end_poll(client, epoch, delivery), expected, "{seed}");
                    }
                    _ => {
                        let Some((slot, epoch)) = stores.pop() else { continue };
                        slot.end_offset_store(epoch, flag.then_some(offset));
                        plain.end_offset_store(slot.partition, epoch, flag.then_some(offset));
                    }
                }
                assert_eq!(fast.details(), plain.details(), "{seed}");
            }
        }
    }
}
