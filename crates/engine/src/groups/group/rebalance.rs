//! Assigns partitions to members, with the same two strategies as the Iggy server: a cooperative
//! rebalance after a join, and a full reassignment otherwise.

use super::{Group, NO_OWNER, PendingHandover};

impl Group {
    /// Rebalances after a member has joined. Unowned partitions go to the members that have none.
    /// Then members with more than their share give up the excess, from the end of their lists.
    ///
    /// Shares are counted as if all pending handovers had completed. If two members join in a row,
    /// a pending handover may therefore get a new target. Once all handovers have completed, the
    /// members' partition counts differ by at most one.
    ///
    /// Example with four partitions: A joins and gets `[0, 1, 2, 3]`. When B joins, the fair share
    /// is two, which gives A `[0, 1]` and B `[3, 2]`. When C joins, the fair share is one with a
    /// remainder of one, so the first member with too many keeps two: A `[0, 1]`, B `[3]`, C `[2]`.
    pub(super) fn rebalance_cooperatively(&mut self, now_us: u64) {
        let recipients = self.members_without_partitions();
        let unowned = (0..self.partition_count)
            .filter(|p| self.partition_states[*p as usize].owner_member_id == NO_OWNER);
        let unowned: Vec<u32> = unowned.collect();
        for (partition, to) in unowned.into_iter().zip(recipients.iter().cycle()) {
            self.assign(partition, *to);
        }
        let recipients = self.members_without_partitions();
        if recipients.is_empty() {
            return;
        }
        let excess = self.partitions_beyond_fair_share();
        for (partition, to) in excess.into_iter().zip(recipients.iter().cycle()) {
            self.start_handover(partition, *to, now_us);
        }
        self.prune_member_partition_lists();
    }

    /// Reassigns all partitions after a member has left or the partition count has changed.
    /// Partition `i` goes to member `i mod n`. A partition that keeps its owner keeps its progress;
    /// otherwise its uncommitted messages are delivered again to the new owner.
    pub(super) fn reassign_all(&mut self) {
        self.generation += 1;
        self.next_handover_deadline_us = u64::MAX;
        let occupied: Vec<u32> = self.occupied_member_slots().collect();
        if occupied.is_empty() {
            self.partition_states = Vec::new();
            return;
        }
        for slot in &occupied {
            let member = self.member_mut(*slot);
            member.owned_partitions.clear();
            member.incoming_partitions.clear();
        }
        for (partition, owner) in (0..self.partition_count).zip(occupied.iter().cycle()) {
            self.partition_states[partition as usize].handover = None;
            if self.partition_states[partition as usize].owner_member_id != *owner {
                self.begin_ownership_epoch(partition, *owner);
            }
            self.member_mut(*owner).owned_partitions.push(partition);
        }
    }

    fn occupied_member_slots(&self) -> impl Iterator<Item = u32> + '_ {
        (0..).zip(&self.members).filter_map(|(slot, member)| member.as_ref().map(|_| slot))
    }

    /// Returns the members that own no partition and have none incoming.
    fn members_without_partitions(&self) -> Vec<u32> {
        let has_none = |slot: &u32| self.member(*slot).owned_partitions.is_empty();
        let gets_none = |slot: &u32| self.member(*slot).incoming_partitions.is_empty();
        self.occupied_member_slots().filter(|slot| has_none(slot) && gets_none(slot)).collect()
    }

    /// Returns the partitions beyond each member's fair share, taken from the end of its list.
    fn partitions_beyond_fair_share(&self) -> Vec<u32> {
        let members =
            u32::try_from(self.member_slots_by_client.len()).expect("members are limited");
        let fair = (self.partition_count / members) as usize;
        let mut left_over = self.partition_count % members;
        let mut excess = Vec::new();
        for slot in self.occupied_member_slots() {
            let member = self.member(slot);
            let stays = |p: &&u32| self.partition_states[**p as usize].handover.is_none();
            let staying = member.owned_partitions.iter().filter(stays);
            let held: Vec<u32> = staying.chain(&member.incoming_partitions).copied().collect();
            if held.len() <= fair {
                continue;
            }
            let keeps = fair + usize::from(left_over > 0);
            left_over = left_over.saturating_sub(1);
            excess.extend(held[keeps..].iter().rev());
        }
        excess
    }

    /// Starts moving an owned partition to `to`. It moves at once if the owner has no uncommitted
    /// work in it. Stale entries remain in the members' lists until
    /// [`Group::prune_member_partition_lists`].
    fn start_handover(&mut self, partition: u32, to: u32, now_us: u64) {
        let entry = &mut self.partition_states[partition as usize];
        assert_ne!(entry.owner_member_id, to, "a recipient owns no partitions");
        if let Some(handover) = &mut entry.handover {
            handover.target_member_id = to;
            self.member_mut(to).incoming_partitions.push(partition);
        } else if entry.progress.has_uncommitted_work() {
            entry.handover = Some(PendingHandover { target_member_id: to, started_at_us: now_us });
            self.next_handover_deadline_us =
                self.next_handover_deadline_us.min(now_us.saturating_add(self.handover_timeout_us));
            self.member_mut(to).incoming_partitions.push(partition);
        } else {
            self.assign(partition, to);
        }
    }
}
