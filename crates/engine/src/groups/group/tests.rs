//! Table-driven tests of how each operation changes a group's members, assignments and generation.

use super::*;

const HANDOVER_TIMEOUT_US: u64 = 30;

const A: ClientId = ClientId(0xA);
const B: ClientId = ClientId(0xB);
const C: ClientId = ClientId(0xC);
const D: ClientId = ClientId(0xD);

/// An operation on the group under test.
#[derive(Debug, Clone, Copy)]
enum GroupOperation {
    Join(ClientId),
    Leave(ClientId),
    SetPartitionCount(u32),
    /// The member polls the partition and receives messages up to the offset.
    Poll(ClientId, u32, u64),
    /// The member stores the offset for the partition.
    StoreOffset(ClientId, u32, u64),
    Purge(u32),
    /// The clock advances to this time, in microseconds.
    SetClockUs(u64),
}

use GroupOperation::{Join, Leave, Poll, Purge, SetClockUs, SetPartitionCount, StoreOffset};

/// An operation, the expected generation after it, and the partitions that each member may then
/// poll.
type OpWithExpectedGenerationAndAssignment<'a> = (GroupOperation, u64, &'a [(ClientId, &'a [u32])]);

fn apply_operation(group: &mut Group, step: GroupOperation, now_us: &mut u64) {
    match step {
        Join(client) => group.join(client, *now_us),
        Leave(client) => assert!(group.leave_if_member(client), "{client:?} is a member"),
        SetPartitionCount(count) => group.set_partition_count(count),
        Poll(client, partition, last) => {
            let epoch = group.begin_poll(client, partition).expect("it is the member's").epoch;
            assert!(group.end_poll_if_epoch_matches(partition, epoch, Delivery::Uncommitted(last)));
        }
        StoreOffset(client, partition, offset) => {
            let epoch = group.begin_offset_store(client, partition).expect("it is the member's");
            group.end_offset_store(partition, epoch, Some(Some(offset)));
        }
        Purge(partition) => group.on_purge(partition),
        SetClockUs(us) => {
            *now_us = us;
            group.complete_overdue_handovers(us);
        }
    }
}

fn apply_and_check_assignments(
    name: &str,
    partitions: u32,
    rows: &[OpWithExpectedGenerationAndAssignment<'_>],
) {
    let mut group = Group::new(partitions, HANDOVER_TIMEOUT_US);
    let mut now_us = 0;
    for (number, (step, generation, want)) in rows.iter().enumerate() {
        apply_operation(&mut group, *step, &mut now_us);
        let at = format!("{name}, step {number}: {step:?}");
        assert_eq!(group.generation(), *generation, "{at}");
        assert_eq!(group.member_infos().len(), want.len(), "{at}");
        for (client, partitions) in *want {
            let assignment = group.assignment(*client).expect("it is a member");
            assert_eq!((*client, &assignment.partitions[..]), (*client, *partitions), "{at}");
        }
    }
}

/// The example in the documentation of `rebalance_cooperatively`, followed by a leave.
#[test]
fn a_join_moves_only_excess_partitions_and_a_leave_reassigns_all() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1, 2, 3])]),
        (Join(B), 2, &[(A, &[0, 1]), (B, &[3, 2])]),
        (Join(C), 3, &[(A, &[0, 1]), (B, &[3]), (C, &[2])]),
        (Leave(A), 4, &[(B, &[0, 2]), (C, &[1, 3])]),
    ];
    apply_and_check_assignments("the worked example", 4, rows);
}

#[test]
fn a_second_join_of_a_client_changes_nothing() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1])]),
        (Join(B), 2, &[(A, &[0]), (B, &[1])]),
        (Join(A), 2, &[(A, &[0]), (B, &[1])]),
    ];
    apply_and_check_assignments("idempotent", 2, rows);
}

#[test]
fn members_get_no_partitions_if_the_topic_has_too_few() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[])]),
        (SetPartitionCount(1), 2, &[(A, &[0])]),
        (Join(B), 3, &[(A, &[0]), (B, &[])]),
        (Join(C), 4, &[(A, &[0]), (B, &[]), (C, &[])]),
        (SetPartitionCount(3), 5, &[(A, &[0]), (B, &[1]), (C, &[2])]),
        (SetPartitionCount(1), 6, &[(A, &[0]), (B, &[]), (C, &[])]),
        (Leave(A), 7, &[(B, &[0]), (C, &[])]),
        (Leave(C), 8, &[(B, &[0])]),
        (Leave(B), 9, &[]),
        (SetPartitionCount(2), 10, &[]),
        (Join(C), 11, &[(C, &[0, 1])]),
    ];
    apply_and_check_assignments("few partitions", 0, rows);
}

/// A new member takes the lowest free slot, and a full rebalance assigns partitions in slot order.
#[test]
fn a_new_member_reuses_the_lowest_free_member_id() {
    let mut group = Group::new(3, HANDOVER_TIMEOUT_US);
    for client in [A, B, C] {
        group.join(client, 0);
    }
    group.leave_if_member(A);
    group.join(D, 0);
    let ids: Vec<_> = group.member_infos().iter().map(|info| (info.id, info.client)).collect();
    assert_eq!(ids, [(0, D), (1, B), (2, C)]);
    group.leave_if_member(B);
    assert_eq!(group.assignment(D).map(|a| (a.member, a.partitions)), Ok((0, vec![0, 2])));
    assert_eq!(group.assignment(C).map(|a| (a.member, a.partitions)), Ok((2, vec![1])));
}

#[test]
fn a_handover_waits_until_polled_messages_are_committed() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1, 2, 3])]),
        (Poll(A, 2, 9), 1, &[(A, &[0, 1, 2, 3])]),
        (Poll(A, 3, 5), 1, &[(A, &[0, 1, 2, 3])]),
        (StoreOffset(A, 3, 5), 1, &[(A, &[0, 1, 2, 3])]),
        // Partition 3 is committed and moves at once. Partition 2 stays with A, and no member may
        // poll it.
        (Join(B), 2, &[(A, &[0, 1]), (B, &[3])]),
        (StoreOffset(A, 2, 8), 2, &[(A, &[0, 1]), (B, &[3])]),
        (StoreOffset(A, 2, 9), 3, &[(A, &[0, 1]), (B, &[3, 2])]),
    ];
    apply_and_check_assignments("stored", 4, rows);
}

#[test]
fn a_handover_completes_on_timeout_without_a_commit() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1, 2, 3])]),
        (Poll(A, 2, 9), 1, &[(A, &[0, 1, 2, 3])]),
        (Poll(A, 3, 9), 1, &[(A, &[0, 1, 2, 3])]),
        (SetClockUs(100), 1, &[(A, &[0, 1, 2, 3])]),
        (Join(B), 2, &[(A, &[0, 1]), (B, &[])]),
        (SetClockUs(129), 2, &[(A, &[0, 1]), (B, &[])]),
        // Each completed handover increments the generation.
        (SetClockUs(130), 4, &[(A, &[0, 1]), (B, &[2, 3])]),
    ];
    apply_and_check_assignments("timeout", 4, rows);
}

/// A member that joins during pending handovers takes some of them over. Their timeouts are not
/// restarted.
#[test]
fn a_join_can_retarget_a_pending_handover() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1, 2, 3])]),
        (Poll(A, 2, 9), 1, &[(A, &[0, 1, 2, 3])]),
        (Poll(A, 3, 9), 1, &[(A, &[0, 1, 2, 3])]),
        (Join(B), 2, &[(A, &[0, 1]), (B, &[])]),
        (SetClockUs(20), 2, &[(A, &[0, 1]), (B, &[])]),
        (Join(C), 3, &[(A, &[0, 1]), (B, &[]), (C, &[])]),
        (StoreOffset(A, 3, 9), 4, &[(A, &[0, 1]), (B, &[3]), (C, &[])]),
        (SetClockUs(30), 5, &[(A, &[0, 1]), (B, &[3]), (C, &[2])]),
    ];
    apply_and_check_assignments("another target", 4, rows);
}

#[test]
fn a_leaving_member_cancels_all_pending_handovers() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1])]),
        (Poll(A, 1, 9), 1, &[(A, &[0, 1])]),
        (Join(B), 2, &[(A, &[0]), (B, &[])]),
        (Leave(B), 3, &[(A, &[0, 1])]),
        // A still has uncommitted messages in partition 1, so the handover waits again.
        (Join(C), 4, &[(A, &[0]), (C, &[])]),
        (Leave(A), 5, &[(C, &[0, 1])]),
        (SetClockUs(1_000), 5, &[(C, &[0, 1])]),
    ];
    apply_and_check_assignments("leaving", 2, rows);
}

#[test]
fn a_purge_completes_the_partitions_pending_handover() {
    let rows: &[OpWithExpectedGenerationAndAssignment<'_>] = &[
        (Join(A), 1, &[(A, &[0, 1])]),
        (Poll(A, 1, 9), 1, &[(A, &[0, 1])]),
        (Join(B), 2, &[(A, &[0]), (B, &[])]),
        (Purge(0), 2, &[(A, &[0]), (B, &[])]),
        (Purge(1), 3, &[(A, &[0]), (B, &[1])]),
    ];
    apply_and_check_assignments("purge", 2, rows);
}

/// Returns a group in which A owns partitions 0 and 1, and partition 1 is being handed over to B.
fn group_with_pending_handover() -> Group {
    let mut group = Group::new(2, HANDOVER_TIMEOUT_US);
    let mut now_us = 0;
    for step in [Join(A), Poll(A, 1, 9), Join(B)] {
        apply_operation(&mut group, step, &mut now_us);
    }
    group
}

#[test]
fn polls_and_offset_stores_by_non_members_or_non_owners_are_rejected() {
    let mut group = group_with_pending_handover();
    let polls = [
        (A, 0, None),
        (A, 1, Some(FencingReason::PendingHandover)),
        (A, 2, Some(FencingReason::NotOwner)),
        (B, 0, Some(FencingReason::NotOwner)),
        (B, 1, Some(FencingReason::NotOwner)),
        (C, 0, Some(FencingReason::NotMember)),
    ];
    for (client, partition, want) in polls {
        let got = group.begin_poll(client, partition).err();
        assert_eq!(got, want, "{client:?} polls {partition}");
    }
    let stores = [
        (A, 0, None),
        (A, 1, None),
        (A, 2, Some(FencingReason::NotOwner)),
        (B, 1, Some(FencingReason::NotOwner)),
        (C, 0, Some(FencingReason::NotMember)),
    ];
    for (client, partition, want) in stores {
        let got = group.begin_offset_store(client, partition).err();
        assert_eq!(got, want, "{client:?} stores in {partition}");
    }
    assert_eq!(group.assignment(C), Err(FencingReason::NotMember));
    assert!(!group.leave_if_member(C));
}

/// A running poll may still deliver messages, so the handover waits until the poll ends.
#[test]
fn a_running_poll_delays_the_handover_of_its_partition() {
    let mut group = Group::new(2, HANDOVER_TIMEOUT_US);
    group.join(A, 0);
    let first = group.begin_poll(A, 1).expect("it is A's").epoch;
    let second = group.begin_poll(A, 1).expect("it is A's").epoch;
    group.join(B, 0);
    assert!(group.end_poll_if_epoch_matches(1, first, Delivery::Nothing));
    assert_eq!(group.assignment(B).map(|a| a.partitions), Ok(vec![]));
    // This poll delivers messages and commits them.
    assert!(group.end_poll_if_epoch_matches(1, second, Delivery::Committed(3)));
    assert_eq!(group.assignment(B).map(|a| a.partitions), Ok(vec![1]));
    assert_eq!(group.generation(), 3);
}

#[test]
fn polls_and_offset_stores_begun_before_a_handover_do_not_count_as_progress() {
    let mut group = Group::new(2, HANDOVER_TIMEOUT_US);
    group.join(A, 0);
    let poll = group.begin_poll(A, 1).expect("it is A's").epoch;
    let store = group.begin_offset_store(A, 1).expect("it is A's");
    group.join(B, 0);
    group.complete_overdue_handovers(HANDOVER_TIMEOUT_US);
    let BegunPoll { epoch: later, needs_offset_lookup } =
        group.begin_poll(B, 1).expect("the handover has timed out");
    assert!(needs_offset_lookup, "the stored offset is unknown");
    group.record_offset_lookup(1, poll, Some(100));
    assert!(
        !group.end_poll_if_epoch_matches(1, poll, Delivery::Uncommitted(9)),
        "the poll's epoch has ended"
    );
    assert!(group.end_poll_if_epoch_matches(1, later, Delivery::Uncommitted(3)));
    // If this stale store counted as a commit, partition 1 would move to C at once.
    group.end_offset_store(1, store, Some(Some(9)));
    group.leave_if_member(A);
    group.join(C, HANDOVER_TIMEOUT_US);
    assert_eq!(group.assignment(C).map(|a| a.partitions), Ok(vec![]));
}

/// A poll from an explicit offset may deliver messages that were committed long ago.
#[test]
fn a_handover_is_immediate_if_the_stored_offset_already_covers_the_polled_messages() {
    for (stored, is_handed_over) in [(Some(9), true), (Some(8), false), (None, false)] {
        let mut group = Group::new(2, HANDOVER_TIMEOUT_US);
        group.join(A, 0);
        let BegunPoll { epoch, needs_offset_lookup } = group.begin_poll(A, 1).expect("it is A's");
        assert!(needs_offset_lookup);
        group.record_offset_lookup(1, epoch, stored);
        assert!(group.end_poll_if_epoch_matches(1, epoch, Delivery::Uncommitted(9)));
        let BegunPoll { epoch, needs_offset_lookup } = group.begin_poll(A, 1).expect("it is A's");
        assert!(!needs_offset_lookup, "it is known");
        assert!(group.end_poll_if_epoch_matches(1, epoch, Delivery::Nothing));
        group.join(B, 0);
        assert_eq!(
            group.assignment(B).map(|a| !a.partitions.is_empty()),
            Ok(is_handed_over),
            "{stored:?}"
        );
    }
}

#[test]
fn an_offset_store_with_an_unknown_outcome_makes_the_next_poll_look_up_the_offset() {
    let mut group = Group::new(1, HANDOVER_TIMEOUT_US);
    group.join(A, 0);
    let epoch = group.begin_offset_store(A, 0).expect("it is A's");
    group.end_offset_store(0, epoch, Some(Some(1)));
    assert_eq!(group.begin_poll(A, 0).map(|poll| poll.needs_offset_lookup), Ok(false));
    group.end_offset_store(0, epoch, None);
    assert_eq!(group.begin_poll(A, 0).map(|poll| poll.needs_offset_lookup), Ok(true));
}
