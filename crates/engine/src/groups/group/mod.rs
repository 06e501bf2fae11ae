//! One group's members and who of them has which partition: a machine without I/O and without a
//! clock. Every partition has one owner as soon as there are members, and at most one member may
//! poll it.
//!
//! | what happens | what it does |
//! | --- | --- |
//! | a client joins | deals cooperatively (`deal`): only those without partitions get some, from those with too many |
//! | a member leaves, partitions come or go | deals everything anew (`deal`), wherever messages are under way |
//! | the owner of a leaving partition has stored what it polled, or never polled, or its time is up | the partition goes to whom it is meant for |
//! | the topic is purged | nothing is under way in it any more; members and owners stay |
//!
//! The generation counts all of it, so that a client sees that what it knows is old.

mod rebalance;

use std::collections::HashMap;

use super::progress::{PartitionProgress, StoredOffsetState};
use super::{Assignment, ClientId, MemberInfo};

/// No slot: the owner of a partition in a group without members.
const NO_OWNER: u32 = u32::MAX;

/// A consumer group at work.
#[derive(Debug)]
pub(crate) struct Group {
    /// By slot, which is the member's id.
    members: Vec<Option<Member>>,
    slots_by_client: HashMap<ClientId, u32>,
    /// How many partitions the topic has.
    partition_count: u32,
    /// Those, as long as there are members.
    partition_states: Vec<PartitionState>,
    generation: u64,
    /// Number of the last turn that began.
    last_epoch: u64,
    /// When the first of the leaving partitions has to go; `u64::MAX` where none leaves.
    next_deadline_us: u64,
    handover_timeout_us: u64,
}

#[derive(Debug)]
struct Member {
    client: ClientId,
    /// In the order in which they came, those that leave included.
    owned: Vec<u32>,
    /// What will come, once it has left its owner.
    incoming: Vec<u32>,
}

#[derive(Debug)]
struct PartitionState {
    owner: u32,
    handover: Option<PendingHandover>,
    progress: PartitionProgress,
    /// Which owner's time this is: what began in an earlier turn has no say in this one.
    epoch: u64,
}

/// A partition that its owner may not poll any more, and keeps until it is done with it.
#[derive(Debug, Clone, Copy)]
struct PendingHandover {
    to: u32,
    since_us: u64,
}

/// Why a member may not do something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FencingReason {
    NotMember,
    NotOwner,
    /// Its own, but about to go to another member.
    PendingHandover,
}

/// An owner's time with a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnershipEpoch(u64);

/// The state of a partition that is not being reassigned. Its owner's polls and stores need no more.
pub(super) struct StablePartition {
    pub(super) owner: ClientId,
    pub(super) epoch: OwnershipEpoch,
    pub(super) progress: PartitionProgress,
}

impl Group {
    /// A group without members of a topic with `partitions` partitions. A leaving partition stays
    /// at most `timeout_us`.
    pub(crate) fn new(partitions: u32, handover_timeout_us: u64) -> Group {
        Group {
            members: Vec::new(),
            slots_by_client: HashMap::new(),
            partition_count: partitions,
            partition_states: Vec::new(),
            generation: 0,
            last_epoch: 0,
            next_deadline_us: u64::MAX,
            handover_timeout_us,
        }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn partition_count(&self) -> u32 {
        self.partition_count
    }

    pub(crate) fn has_member(&self, client: ClientId) -> bool {
        self.slots_by_client.contains_key(&client)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots_by_client.is_empty()
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = ClientId> + '_ {
        self.slots_by_client.keys().copied()
    }

    /// Makes `client` a member, in the lowest free slot. Nothing happens where it is one.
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
        self.members[free] = Some(Member { client, owned: Vec::new(), incoming: Vec::new() });
        self.slots_by_client.insert(client, slot);
        self.generation += 1;
        self.rebalance_cooperatively(now_us);
    }

    /// Ends a membership; false where there is none.
    pub(crate) fn leave(&mut self, client: ClientId) -> bool {
        let Some(slot) = self.slots_by_client.remove(&client) else { return false };
        self.members[slot as usize] = None;
        while self.members.last().is_some_and(Option::is_none) {
            self.members.pop();
        }
        self.reassign_all();
        true
    }

    /// Ends all memberships.
    pub(crate) fn clear(&mut self) {
        self.members.clear();
        self.slots_by_client.clear();
        self.reassign_all();
    }

    /// The topic has so many partitions now; those that came or went are the last ones.
    pub(crate) fn set_partitions(&mut self, count: u32) {
        self.partition_count = count;
        if !self.is_empty() {
            self.partition_states.resize_with(count as usize, PartitionState::default);
        }
        self.reassign_all();
    }

    /// A partition was emptied, and what was stored for it is gone.
    pub(crate) fn on_purge(&mut self, partition: u32) {
        self.last_epoch += 1;
        if let Some(entry) = self.partition_states.get_mut(partition as usize) {
            entry.progress.reset_after_purge();
            entry.epoch = self.last_epoch;
            self.complete_handover_if_idle(partition);
        }
    }

    /// Time has passed: what had to leave until now is gone when this returns.
    pub(crate) fn expire_handovers(&mut self, now_us: u64) {
        if now_us < self.next_deadline_us {
            return;
        }
        let is_due = |entry: &PartitionState| {
            entry
                .handover
                .is_some_and(|l| l.since_us.saturating_add(self.handover_timeout_us) <= now_us)
        };
        let due: Vec<u32> = (0..self.partition_count)
            .filter(|p| is_due(&self.partition_states[*p as usize]))
            .collect();
        for partition in due {
            self.complete_handover(partition);
        }
        self.prune_member_lists();
        let since = self
            .partition_states
            .iter()
            .filter_map(|entry| entry.handover)
            .map(|l| l.since_us)
            .min();
        self.next_deadline_us =
            since.map_or(u64::MAX, |since| since.saturating_add(self.handover_timeout_us));
    }

    /// What `client` may poll, as of which generation.
    pub(crate) fn assignment(&self, client: ClientId) -> Result<Assignment, FencingReason> {
        let member = *self.slots_by_client.get(&client).ok_or(FencingReason::NotMember)?;
        let owned = self.member(member).owned.iter().copied();
        let stays = |partition: &u32| self.partition_states[*partition as usize].handover.is_none();
        let partitions = owned.filter(stays).collect();
        Ok(Assignment { member, generation: self.generation, partitions })
    }

    /// All members, by id.
    pub(crate) fn member_infos(&self) -> Vec<MemberInfo> {
        let members = self.members.iter().flatten();
        let info = |member: &Member| MemberInfo {
            id: self.slots_by_client[&member.client],
            client: member.client,
            partitions: member.owned.clone(),
        };
        members.map(info).collect()
    }

    /// `client` polls `partition`, or may not. What is stored there is told by [`Group::learn`]
    /// where the answer says that nobody here knows it.
    pub(crate) fn begin_poll(
        &mut self,
        client: ClientId,
        partition: u32,
    ) -> Result<(OwnershipEpoch, bool), FencingReason> {
        let entry = self.owned_partition(client, partition)?;
        if entry.handover.is_some() {
            return Err(FencingReason::PendingHandover);
        }
        Ok((OwnershipEpoch(entry.epoch), entry.progress.begin_poll()))
    }

    /// What was stored for the group when a poll of this turn began.
    pub(crate) fn record_offset_lookup(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
        stored: Option<u64>,
    ) {
        if let Some(entry) = self.partition_in_epoch(partition, epoch) {
            entry.progress.record_offset_lookup(stored);
        }
    }

    /// A poll is over. It has served messages up to `last`, and where it `has_stored` them they are
    /// done with. False where its turn was over before: the partition is another member's, who gets
    /// the same messages unless they are stored as done.
    pub(crate) fn end_poll(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
        last: Option<u64>,
        has_stored: bool,
    ) -> bool {
        let Some(entry) = self.partition_in_epoch(partition, epoch) else {
            return false;
        };
        entry.progress.end_poll(last, has_stored);
        self.complete_handover_if_idle(partition);
        true
    }

    /// `client` stores or deletes an offset of `partition`, or may not.
    pub(crate) fn begin_store(
        &mut self,
        client: ClientId,
        partition: u32,
    ) -> Result<OwnershipEpoch, FencingReason> {
        self.owned_partition(client, partition).map(|entry| OwnershipEpoch(entry.epoch))
    }

    /// What such a store has come to; `None` where nobody knows.
    pub(crate) fn end_store(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
        stored: Option<Option<u64>>,
    ) {
        let stored = match self.partition_in_epoch(partition, epoch) {
            Some(_) => stored.map_or(StoredOffsetState::Unknown, StoredOffsetState::from),
            // It may have crossed the next owner's.
            None => StoredOffsetState::Unknown,
        };
        if let Some(entry) = self.partition_states.get_mut(partition as usize) {
            entry.progress.set_stored(stored);
            self.complete_handover_if_idle(partition);
        }
    }

    /// A copy of the partition's state, if it is stable. [`Group::check_in`] must return it before a change
    /// of members or partitions, and before any call that names this partition.
    pub(super) fn check_out(&self, partition: u32) -> Option<StablePartition> {
        let entry = self
            .partition_states
            .get(partition as usize)
            .filter(|entry| entry.handover.is_none())?;
        let owner = self.member(entry.owner).client;
        Some(StablePartition {
            owner,
            epoch: OwnershipEpoch(entry.epoch),
            progress: entry.progress,
        })
    }

    pub(super) fn check_in(&mut self, partition: u32, state: &StablePartition) {
        let entry = self.partition_in_epoch(partition, state.epoch);
        entry.expect("a partition is not reassigned while it is checked out").progress =
            state.progress;
    }

    fn member(&self, slot: u32) -> &Member {
        self.members[slot as usize].as_ref().expect("the slot is taken")
    }

    fn member_mut(&mut self, slot: u32) -> &mut Member {
        self.members[slot as usize].as_mut().expect("the slot is taken")
    }

    /// The partition, where `client` owns it.
    fn owned_partition(
        &mut self,
        client: ClientId,
        partition: u32,
    ) -> Result<&mut PartitionState, FencingReason> {
        let slot = *self.slots_by_client.get(&client).ok_or(FencingReason::NotMember)?;
        let entry = self.partition_states.get_mut(partition as usize);
        entry.filter(|entry| entry.owner == slot).ok_or(FencingReason::NotOwner)
    }

    fn partition_in_epoch(
        &mut self,
        partition: u32,
        epoch: OwnershipEpoch,
    ) -> Option<&mut PartitionState> {
        self.partition_states.get_mut(partition as usize).filter(|entry| entry.epoch == epoch.0)
    }

    /// Lets a leaving partition go where nothing is under way in it any more.
    fn complete_handover_if_idle(&mut self, partition: u32) {
        let entry = &self.partition_states[partition as usize];
        if entry.handover.is_none() || entry.progress.has_uncommitted_work() {
            return;
        }
        let owner = entry.owner;
        let to = self.complete_handover(partition);
        remove_partition(&mut self.member_mut(owner).owned, partition);
        remove_partition(&mut self.member_mut(to).incoming, partition);
    }

    /// A leaving partition goes to whom this answers. The lists that it leaves have it still.
    fn complete_handover(&mut self, partition: u32) -> u32 {
        let handover = self.partition_states[partition as usize].handover.take();
        let PendingHandover { to, .. } = handover.expect("only a leaving partition goes");
        self.generation += 1;
        self.assign(partition, to);
        to
    }

    /// `to` owns it from now on, in a turn of its own.
    fn assign(&mut self, partition: u32, to: u32) {
        self.begin_epoch(partition, to);
        self.member_mut(to).owned.push(partition);
    }

    fn begin_epoch(&mut self, partition: u32, owner: u32) {
        self.last_epoch += 1;
        let entry = &mut self.partition_states[partition as usize];
        entry.owner = owner;
        entry.epoch = self.last_epoch;
        entry.progress.reset_for_new_owner();
    }

    /// Takes out of all lists what is another member's by now, or is to become another's.
    fn prune_member_lists(&mut self) {
        let parts = &self.partition_states;
        for (slot, member) in (0..).zip(&mut self.members) {
            let Some(member) = member else { continue };
            member.owned.retain(|p| parts[*p as usize].owner == slot);
            member.incoming.retain(|p| parts[*p as usize].handover.is_some_and(|l| l.to == slot));
        }
    }
}

/// What goes next stands near the end.
fn remove_partition(list: &mut Vec<u32>, partition: u32) {
    let index = list.iter().rposition(|other| *other == partition);
    list.remove(index.expect("what goes is in the lists of both"));
}

impl Default for PartitionState {
    fn default() -> Self {
        PartitionState {
            owner: NO_OWNER,
            handover: None,
            progress: PartitionProgress::default(),
            epoch: 0,
        }
    }
}

#[cfg(test)]
mod random;
#[cfg(test)]
mod tests;
