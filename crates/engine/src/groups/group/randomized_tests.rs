//! Applies seeded random operations to groups, and checks the invariants after each operation.

use fastrand::Rng;

use super::*;

const HANDOVER_TIMEOUT_US: u64 = 100;

/// A group under test, with its polls and offset stores in flight.
struct GroupHarness {
    rng: Rng,
    group: Group,
    now_us: u64,
    partitions_being_polled: Vec<(u32, OwnershipEpoch)>,
    partitions_storing_offsets: Vec<(u32, OwnershipEpoch)>,
    last_checked_generation: u64,
}

impl GroupHarness {
    fn new(seed: u64) -> GroupHarness {
        let mut rng = Rng::with_seed(seed);
        let group = Group::new(rng.u32(..12), HANDOVER_TIMEOUT_US);
        GroupHarness {
            rng,
            group,
            now_us: 0,
            partitions_being_polled: vec![],
            partitions_storing_offsets: vec![],
            last_checked_generation: 0,
        }
    }

    fn apply_random_operation(&mut self) {
        let client = ClientId(u128::from(self.rng.u64(..6)));
        let partition = self.rng.u32(..12);
        match self.rng.u64(..30) {
            0..=2 => {
                let before = (self.group.has_member(client), self.group.generation());
                self.group.join(client, self.now_us);
                let counted = self.group.generation() - before.1;
                assert_eq!(
                    counted,
                    u64::from(!before.0),
                    "only a first join changes the generation"
                );
            }
            3 => {
                let was = self.group.has_member(client);
                assert_eq!(self.group.leave_if_member(client), was);
            }
            4 if self.rng.u64(..4) == 0 => {
                let count = self.rng.u32(..12);
                self.group.set_partition_count(count);
            }
            4..=12 => {
                // Poll one of the client's assigned partitions, if it has any.
                let assigned = self.group.assignment(client).map(|assigned| assigned.partitions);
                let partition = take_random(&mut self.rng, &mut assigned.unwrap_or_default());
                let partition = partition.unwrap_or(11);
                if let Ok(BegunPoll { epoch, .. }) = self.group.begin_poll(client, partition) {
                    self.partitions_being_polled.push((partition, epoch));
                }
            }
            13..=20 => {
                if let Some((partition, epoch)) =
                    take_random(&mut self.rng, &mut self.partitions_being_polled)
                {
                    let last = (self.rng.u64(..3) > 0).then(|| self.rng.u64(..50));
                    let delivered = match self.rng.u64(..4) {
                        0 => Delivery::Committed,
                        _ => Delivery::Uncommitted,
                    };
                    let delivery = last.map_or(Delivery::Nothing, delivered);
                    self.group.end_poll_if_epoch_matches(partition, epoch, delivery);
                }
            }
            21..=23 => {
                if let Ok(epoch) = self.group.begin_offset_store(client, partition) {
                    self.partitions_storing_offsets.push((partition, epoch));
                }
            }
            24..=26 => {
                if let Some((partition, epoch)) =
                    take_random(&mut self.rng, &mut self.partitions_storing_offsets)
                {
                    let stored = match self.rng.u64(..8) {
                        0 => None,
                        1 => Some(None),
                        _ => Some(Some(self.rng.u64(..50))),
                    };
                    self.group.end_offset_store(partition, epoch, stored);
                }
            }
            27 if self.rng.u64(..8) == 0 => self.group.on_purge(partition),
            _ => self.now_us += self.rng.u64(..HANDOVER_TIMEOUT_US / 4),
        }
        self.group.complete_overdue_handovers(self.now_us);
    }

    /// Checks the invariants that must hold after every step.
    fn check_invariants(&mut self) {
        let Group {
            members,
            member_slots_by_client: slots_by_client,
            partition_states,
            partition_count,
            generation,
            ..
        } = &self.group;
        assert!(*generation >= self.last_checked_generation, "the generation never goes back");
        self.last_checked_generation = *generation;
        assert!(!members.last().is_some_and(Option::is_none), "the last member slot is occupied");
        let want = if slots_by_client.is_empty() { 0 } else { *partition_count as usize };
        assert_eq!(partition_states.len(), want, "partitions are owned where there are members");
        for (client, slot) in slots_by_client {
            assert_eq!(members[*slot as usize].as_ref().map(|member| member.client), Some(*client));
        }
        // Each partition is in the `owned_partitions` of exactly one member. With a pending
        // handover, it is also in the `incoming_partitions` of the member that will receive it.
        let lists = |of: fn(&Member) -> &Vec<u32>| {
            let mut all = Vec::new();
            for (slot, member) in (0u32..).zip(members) {
                all.extend(member.iter().flat_map(of).map(|partition| (*partition, slot)));
            }
            all.sort_unstable();
            all
        };
        let numbered = || (0u32..).zip(partition_states);
        let owners: Vec<_> =
            numbered().map(|(number, state)| (number, state.owner_member_id)).collect();
        assert_eq!(lists(|member| &member.owned_partitions), owners);
        let leaving: Vec<_> = numbered()
            .filter_map(|(number, state)| {
                state.handover.map(|pending| (number, pending.target_member_id))
            })
            .collect();
        assert_eq!(lists(|member| &member.incoming_partitions), leaving);
        for state in partition_states {
            let Some(PendingHandover { target_member_id: to, started_at_us: since_us }) =
                state.handover
            else {
                continue;
            };
            assert_ne!(to, state.owner_member_id);
            assert!(state.progress.has_uncommitted_work(), "an idle partition was not handed over");
            assert!(self.now_us < since_us + HANDOVER_TIMEOUT_US, "the handover has timed out");
            assert!(
                self.group.next_handover_deadline_us <= since_us + HANDOVER_TIMEOUT_US,
                "the next deadline is too late"
            );
        }
    }

    /// Checks that at most one member may poll each partition, and that each member may poll
    /// exactly its assignment.
    fn check_only_owners_can_poll(&mut self) {
        let clients: Vec<_> = self.group.clients().collect();
        let mut pollable = vec![0; 12];
        for client in clients {
            let assigned = self.group.assignment(client).expect("it is a member").partitions;
            for partition in 0..12 {
                let begun = self.group.begin_poll(client, partition);
                assert_eq!(begun.is_ok(), assigned.contains(&partition), "{client:?}, {partition}");
                if let Ok(BegunPoll { epoch, .. }) = begun {
                    pollable[partition as usize] += 1;
                    self.group.end_poll_if_epoch_matches(partition, epoch, Delivery::Nothing);
                }
            }
        }
        assert!(pollable.iter().all(|members| *members <= 1), "{pollable:?}");
    }

    /// Lets all handovers time out, and checks that the members' partition counts differ by at most
    /// one.
    fn check_balanced_after_timeout(&mut self) {
        self.now_us += HANDOVER_TIMEOUT_US;
        self.group.complete_overdue_handovers(self.now_us);
        assert_eq!(self.group.next_handover_deadline_us, u64::MAX, "no handover is pending");
        let owned = self.group.member_infos().into_iter().map(|info| info.partitions.len());
        let min = owned.clone().min();
        let max = owned.max();
        assert!(max.unwrap_or(0) - min.unwrap_or(0) <= 1, "{:?}", self.group.member_infos());
    }
}

fn take_random<T>(rng: &mut Rng, from: &mut Vec<T>) -> Option<T> {
    let index = (!from.is_empty()).then(|| rng.usize(..from.len()))?;
    Some(from.swap_remove(index))
}

#[test]
fn ownership_stays_exclusive_and_consistent_after_every_random_group_operation() {
    let mut steps_with_handover = 0;
    for seed in 1..=500 {
        let mut harness = GroupHarness::new(seed);
        for _ in 0..200 {
            harness.apply_random_operation();
            harness.check_invariants();
            harness.check_only_owners_can_poll();
            steps_with_handover += u64::from(harness.group.next_handover_deadline_us != u64::MAX);
            if harness.rng.u64(..60) == 0 {
                harness.check_balanced_after_timeout();
            }
        }
    }
    assert!(
        steps_with_handover > 5_000,
        "too few steps had a pending handover: {steps_with_handover}"
    );
}
