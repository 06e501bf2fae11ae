//! The state machine of one consumer group: its members and their partition assignments. It does no
//! I/O and reads no clock. While the group has members, every partition has exactly one owner, and
//! at most one member may poll it.
//!
//! | event | effect |
//! | --- | --- |
//! | a client joins | cooperative rebalance (`rebalance`): members without partitions receive some from members with too many |
//! | a member leaves, or partitions are added or removed | full rebalance (`rebalance`), even of partitions with uncommitted messages |
//! | the owner of a partition with a pending handover has committed what it polled, has never polled, or times out | the partition moves to its new owner |
//! | the topic is purged | poll progress is reset; members and owners are unchanged |
//!
//! The generation increases with every change of members or owners, so a client can detect a stale
//! assignment.

mod rebalance;

use std::collections::HashMap;

use super::progress::{BegunPoll, Delivery, PartitionProgress, StoredOffsetState};
use super::{Assignment, ClientId, MemberInfo};

/// The owner of a partition that is not assigned to any member.
const NO_OWNER: u32 = u32::MAX;

/// The runtime state of a consumer group.
#[derive(Debug)]
pub(crate) struct Group {
    /// The members, indexed by slot. A member's slot is also its id.
    members: Vec<Option<Member>>,
    member_slots_by_client: HashMap<ClientId, u32>,
    partition_count: u32,
    /// The state of each partition. Empty while the group has no members.
    partition_states: Vec<PartitionState>,
    generation: u64,
    /// The most recently issued ownership epoch.
    last_ownership_epoch: u64,
    /// The earliest deadline of a pending handover, or `u64::MAX` if there is none.
    next_handover_deadline_us: u64,
    handover_timeout_us: u64,
}

#[derive(Debug)]
struct Member {
    client: ClientId,
    /// The partitions that the member owns, in order of assignment, including any with a pending
    /// handover.
    owned_partitions: Vec<u32>,
    /// The partitions that the member will receive when their pending handovers complete.
    incoming_partitions: Vec<u32>,
}

#[derive(Debug)]
struct PartitionState {
    owner_member_id: u32,
    handover: Option<PendingHandover>,
    progress: PartitionProgress,
    /// The current ownership epoch. Polls and stores that began in an earlier epoch do not count as
    /// progress.
    ownership_epoch: u64,
}

/// A pending move of a partition to another member. The old owner may no longer poll the partition,
/// but keeps it until it has committed its messages or times out.
#[derive(Debug, Clone, Copy)]
struct PendingHandover {
    target_member_id: u32,
    started_at_us: u64,
}

/// The reason why a client may not poll a partition or store its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FencingReason {
    NotMember,
    NotOwner,
    /// The member owns the partition, but it is being handed over to another member.
    PendingHandover,
}

/// Identifies a period in which one member owns a partition. A new owner or a purge starts a new
/// epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnershipEpoch(u64);

/// The state of a partition that is not being reassigned. The owner's polls and offset stores need
/// nothing else from the group.
pub(super) struct FastPathPartitionState {
    pub(super) owner: ClientId,
    pub(super) epoch: OwnershipEpoch,
    pub(super) progress: PartitionProgress,
}

impl Group {
    /// Creates an empty group for a topic with `partitions` partitions. A handover waits at most
    /// `handover_timeout_us` for the old owner.
    pub(crate) fn new(partitions: u32, handover_timeout_us: u64) -> Group {
        Group {
            members: Vec::new(),
            member_slots_by_client: HashMap::new(),
            partition_count: partitions,
            partition_states: Vec::new(),
            generation: 0,
            last_ownership_epoch: 0,
            next_handover_deadline_us: u64::MAX,
            handover_timeout_us,
        }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The assignments do not change by themselves before this time.
    pub(crate) fn next_handover_deadline_us(&self) -> u64 {
        self.next_handover_deadline_us
    }

    pub(crate) fn partition_count(&self) -> u32 {
        self.partition_count
    }

    pub(crate) fn has_member(&self, client: ClientId) -> bool {
        self.member_slots_by_client.contains_key(&client)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.member_slots_by_client.is_empty()
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = ClientId> + '_ {
        self.member_slots_by_client.keys().copied()
    }

    /// Adds `client` as a member, in the lowest free slot. Does nothing if it is already a member.
    pub(crate) fn join(&mut self, client: ClientId, now_us: u64) {
        if self.has_member(client) {
            return;
        }
        if self.is_empty() {
            self.partition_states
                .extend((0..self.partition_count).map(|_| PartitionState::default()));
        }
        let free = self.members.iter().position(Option::is_none).unwrap_or(self.members.len());
        if free == self.members.len() {
            self.members.push(None);
        }
        let slot = u32::try_from(free).expect("members are limited");
        self.members[free] =
            Some(Member { client, owned_partitions: Vec::new(), incoming_partitions: Vec::new() });
        self.member_slots_by_client.insert(client, slot);
        self.generation += 1;
        self.rebalance_cooperatively(now_us);
    }

    /// Removes a member. Returns false if `client` is not a member.
    pub(crate) fn leave_if_member(&mut self, client: ClientId) -> bool {
        let Some(slot) = self.member_slots_by_client.remove(&client) else { return false };
        self.members[slot as usize] = None;
        while self.members.last().is_some_and(Option::is_none) {
            self.members.pop();
        }
        self.reassign_all();
        true
    }

    /// Removes all members.
    pub(crate) fn remove_all_members(&mut self) {
        self.members.clear();
        self.member_slots_by_client.clear();
        self.reassign_all();
    }

    /// Sets the topic's partition count. Partitions are added or removed at the end.
    pub(crate) fn set_partition_count(&mut self, count: u32) {
        self.partition_count = count;
        if !self.is_empty() {
            self.partition_states.resize_with(count as usize, PartitionState::default);
        }
        self.reassign_all();
    }

    /// Resets a partition's progress after a purge has deleted its messages and stored offsets.
    pub(crate) fn on_purge(&mut self, partition: u32) {
        self.last_ownership_epoch += 1;
        if let Some(entry) = self.partition_states.get_mut(partition as usize) {
            entry.progress.reset_after_purge();
            entry.ownership_epoch = self.last_ownership_epoch;
            self.complete_handover_if_idle(partition);
        }
    }

    /// Completes every pending handover whose timeout has expired at `now_us`.
    pub(crate) fn complete_overdue_handovers(&mut self, now_us: u64) {
        if now_us < self.next_handover_deadline_us {
            return;
        }
        let is_due = |entry: &PartitionState| {
            entry.handover.is_some_and(|pending| {
                pending.started_at_us.saturating_add(self.handover_timeout_us) <= now_us
            })
        };
        let due: Vec<u32> = (0..self.partition_count)
            .filter(|p| is_due(&self.partition_states[*p as usize]))
            .collect();
        for partition in due {
            self.complete_handover(partition);
        }
        self.prune_member_partition_lists();
        let since = self
            .partition_states
            .iter()
            .filter_map(|entry| entry.handover)
            .map(|pending| pending.started_at_us)
            .min();
        self.next_handover_deadline_us =
            since.map_or(u64::MAX, |since| since.saturating_add(self.handover_timeout_us));
    }

    /// Returns the partitions that `client` may poll, and the current generation.
    pub(crate) fn assignment(&self, client: ClientId) -> Result<Assignment, FencingReason> {
        let member = *self.member_slots_by_client.get(&client).ok_or(FencingReason::NotMember)?;
        let owned = self.member(member).owned_partitions.iter().copied();
        let stays = |partition: &u32| self.partition_states[*partition as usize].handover.is_none();
        let partitions = owned.filter(stays).collect();
        Ok(Assignment { member, generation: self.generation, partitions })
    }

    /// Describes all members, sorted by id.
    pub(crate) fn member_infos(&self) -> Vec<MemberInfo> {
        let members = self.members.iter().flatten();
        let info = |member: &Member| MemberInfo {
            id: self.member_slots_by_client[&member.client],
            client: member.client,
            partitions: member.owned_partitions.clone(),
        };
        members.map(info).collect()
    }

    /// Begins a poll of `partition`, if `client` may poll it.
    pub(crate) fn begin_poll(
        &mut self,
        client: ClientId,
        partition: u32,
    ) -> Result<BegunPoll, FencingReason> {
        let entry = self.owned_partition(client, partition)?;
        if entry.handover.is_some() {
            return Err(FencingReason::PendingHandover);
        }
        Ok(entry.progress.begin_poll(OwnershipEpoch(entry.ownership_epoch)))
    }

    /// Records the stored offset that a poll looked up, unless the poll's epoch has ended.
    pub(crate) fn record_offset_lookup(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
        stored: Option<u64>,
    ) {
        if let Some(entry) = self.partition_if_epoch_matches(partition, epoch) {
            entry.progress.record_offset_lookup(stored);
        }
    }

    /// Ends a poll. Returns false if its epoch has ended. The new owner then receives the same
    /// messages, unless they were committed.
    pub(crate) fn end_poll_if_epoch_matches(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
        delivery: Delivery,
    ) -> bool {
        let Some(entry) = self.partition_if_epoch_matches(partition, epoch) else {
            return false;
        };
        entry.progress.end_poll(delivery);
        self.complete_handover_if_idle(partition);
        true
    }

    /// Begins storing or deleting the offset of `partition`, if `client` owns it.
    pub(crate) fn begin_offset_store(
        &mut self,
        client: ClientId,
        partition: u32,
    ) -> Result<OwnershipEpoch, FencingReason> {
        self.owned_partition(client, partition).map(|entry| OwnershipEpoch(entry.ownership_epoch))
    }

    /// Ends a store. `stored` is the partition's offset afterwards: `Some(None)` if it was deleted,
    /// or `None` if the outcome is unknown.
    pub(crate) fn end_offset_store(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
        stored: Option<Option<u64>>,
    ) {
        let stored = match self.partition_if_epoch_matches(partition, epoch) {
            Some(_) => stored.map_or(StoredOffsetState::Unknown, StoredOffsetState::from),
            // The ownership epoch has ended, so this offset store may have raced with one by the
            // partition's next owner.
            None => StoredOffsetState::Unknown,
        };
        if let Some(entry) = self.partition_states.get_mut(partition as usize) {
            entry.progress.set_stored_offset(stored);
            self.complete_handover_if_idle(partition);
        }
    }

    /// Returns a copy of the partition's state, unless it is being reassigned. The caller must pass
    /// the copy to [`Group::restore_state_from_fast_path`] before any change of members or
    /// partitions, and before any other call for this partition.
    pub(super) fn copy_state_for_fast_path(
        &self,
        partition: u32,
    ) -> Option<FastPathPartitionState> {
        let entry = self
            .partition_states
            .get(partition as usize)
            .filter(|entry| entry.handover.is_none())?;
        let owner = self.member(entry.owner_member_id).client;
        Some(FastPathPartitionState {
            owner,
            epoch: OwnershipEpoch(entry.ownership_epoch),
            progress: entry.progress,
        })
    }

    pub(super) fn restore_state_from_fast_path(
        &mut self,
        partition: u32,
        state: &FastPathPartitionState,
    ) {
        let entry = self.partition_if_epoch_matches(partition, state.epoch);
        entry.expect("a partition is not reassigned while it is checked out").progress =
            state.progress;
    }

    fn member(&self, slot: u32) -> &Member {
        self.members[slot as usize].as_ref().expect("the slot is taken")
    }

    fn member_mut(&mut self, slot: u32) -> &mut Member {
        self.members[slot as usize].as_mut().expect("the slot is taken")
    }

    /// Returns the partition's state if `client` owns the partition.
    fn owned_partition(
        &mut self,
        client: ClientId,
        partition: u32,
    ) -> Result<&mut PartitionState, FencingReason> {
        let slot = *self.member_slots_by_client.get(&client).ok_or(FencingReason::NotMember)?;
        let entry = self.partition_states.get_mut(partition as usize);
        entry.filter(|entry| entry.owner_member_id == slot).ok_or(FencingReason::NotOwner)
    }

    fn partition_if_epoch_matches(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
    ) -> Option<&mut PartitionState> {
        self.partition_states
            .get_mut(partition as usize)
            .filter(|entry| entry.ownership_epoch == epoch.0)
    }

    /// Completes the partition's pending handover if its owner has no running polls and no
    /// uncommitted messages.
    fn complete_handover_if_idle(&mut self, partition: u32) {
        let entry = &self.partition_states[partition as usize];
        if entry.handover.is_none() || entry.progress.has_uncommitted_work() {
            return;
        }
        let owner = entry.owner_member_id;
        let to = self.complete_handover(partition);
        remove_partition(&mut self.member_mut(owner).owned_partitions, partition);
        remove_partition(&mut self.member_mut(to).incoming_partitions, partition);
    }

    /// Completes a pending handover and returns the new owner. The caller must remove the partition
    /// from the old owner's `owned_partitions` and the new owner's `incoming_partitions`.
    fn complete_handover(&mut self, partition: u32) -> u32 {
        let handover = self.partition_states[partition as usize].handover.take();
        let PendingHandover { target_member_id: to, .. } =
            handover.expect("the partition has a pending handover");
        self.generation += 1;
        self.assign(partition, to);
        to
    }

    /// Makes `member_id` the partition's owner, in a new epoch.
    fn assign(&mut self, partition: u32, member_id: u32) {
        self.begin_ownership_epoch(partition, member_id);
        self.member_mut(member_id).owned_partitions.push(partition);
    }

    fn begin_ownership_epoch(&mut self, partition: u32, owner: u32) {
        self.last_ownership_epoch += 1;
        let entry = &mut self.partition_states[partition as usize];
        entry.owner_member_id = owner;
        entry.ownership_epoch = self.last_ownership_epoch;
        entry.progress.reset_for_new_owner();
    }

    /// Removes from each member's lists the partitions that it no longer owns or will no longer
    /// receive.
    fn prune_member_partition_lists(&mut self) {
        let states = &self.partition_states;
        for (slot, member) in (0..).zip(&mut self.members) {
            let Some(member) = member else { continue };
            member.owned_partitions.retain(|p| states[*p as usize].owner_member_id == slot);
            member.incoming_partitions.retain(|p| {
                states[*p as usize].handover.is_some_and(|pending| pending.target_member_id == slot)
            });
        }
    }
}

/// Removes `partition` from `list`. Searches from the end, because handovers take partitions from
/// there.
fn remove_partition(list: &mut Vec<u32>, partition: u32) {
    let index = list.iter().rposition(|other| *other == partition);
    list.remove(index.expect("both members of a handover list the partition"));
}

impl Default for PartitionState {
    fn default() -> Self {
        PartitionState {
            owner_member_id: NO_OWNER,
            handover: None,
            progress: PartitionProgress::default(),
            ownership_epoch: 0,
        }
    }
}

#[cfg(test)]
mod randomized_tests;
#[cfg(test)]
mod tests;
