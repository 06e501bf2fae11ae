//! Consumer groups on the real engine: which member gets which messages, and which requests are
//! refused.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use corelog::error::PollError;
use corelog::internal::{
    ClientId, GroupError, GroupId, GroupOffsetError, GroupPollError, Member, OffsetError,
    Unavailable, storage,
};
use corelog::{Ack, Client, Engine, Limits, Poll, Records, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::*;

const GROUP: GroupId = GroupId::new(0, 0, 0);
const MEMBER_A: Member = Member { group: GROUP, client: ClientId(0xA) };
const MEMBER_B: Member = Member { group: GROUP, client: ClientId(0xB) };

/// Opens an engine with one topic of `partitions` partitions and the group [`GROUP`].
fn open_with_group(name: &str, shards: usize, partitions: u32) -> (Engine, Client) {
    let (engine, client) =
        open_with_topic(&fresh_dir(name), shards, default_partitions(partitions));
    let made = client.catalog().create_group(0, 0, "readers").wait().expect("it is new");
    assert_eq!(made, (0, 0, 0));
    (engine, client)
}

fn append(client: &Client, partition: u32, messages: u32) {
    let bytes = tagged_batch(u64::from(partition), messages, 10);
    client.append(GROUP.partition(partition), bytes, Ack::Written).wait().expect("it fits");
}

fn poll_from_group_offset() -> Poll {
    Poll::next(GROUP.consumer())
}

/// Polls as `member` from the group's stored offset, and returns the offsets of the messages.
fn poll_offsets(
    client: &Client,
    member: Member,
    partition: u32,
) -> Result<Vec<u64>, GroupPollError> {
    client
        .poll_as(member, partition, poll_from_group_offset())
        .wait()
        .map(|records| offsets(&records))
}

fn offsets(records: &Records) -> Vec<u64> {
    (records.first_offset().unwrap_or(records.next_offset())..records.next_offset()).collect()
}

fn assigned_partitions(client: &Client, member: Member) -> Vec<u32> {
    client.groups().sync(member).expect("it is a member").partitions
}

#[track_caller]
fn assert_poll_refused<T: std::fmt::Debug>(result: Result<T, GroupPollError>, want: GroupError) {
    match result {
        Err(GroupPollError::Group(error)) => assert_eq!(error, want),
        other => panic!("{other:?} is not {want:?}"),
    }
}

#[track_caller]
fn assert_offset_request_refused(result: Result<(), GroupOffsetError>, want: GroupError) {
    match result {
        Err(GroupOffsetError::Group(error)) => assert_eq!(error, want),
        other => panic!("{other:?} is not {want:?}"),
    }
}

/// The state that the members in [`each_message_goes_to_exactly_one_member`] share.
struct SharedConsumerState {
    auto_commit: bool,
    unconsumed_messages: AtomicI64,
    /// The members that have yet to join, in reverse order, as `(threshold, member)`. Each joins
    /// when `unconsumed_messages` falls to its threshold.
    members_to_join_at_unconsumed_count: Mutex<Vec<(i64, Member)>>,
}

/// Polls each partition assigned to `me` once, and returns the partition and offset of each
/// message.
fn consume_assigned_partitions_once(
    client: &Client,
    me: Member,
    progress: &SharedConsumerState,
) -> Vec<(u32, u64)> {
    let mut got = Vec::new();
    let partitions = match client.groups().sync(me) {
        Err(GroupError::NotMember(_)) => Vec::new(),
        assigned => assigned.expect("the group exists").partitions,
    };
    for partition in partitions {
        let poll = poll_from_group_offset().max_messages(7);
        let poll = if progress.auto_commit { poll.auto_commit(GROUP.consumer()) } else { poll };
        let offsets = match client.poll_as(me, partition, poll).wait() {
            Ok(records) => offsets(&records),
            Err(GroupPollError::Group(
                GroupError::NotOwner { .. } | GroupError::Leaving { .. },
            )) => break,
            Err(error) => panic!("{error}"),
        };
        let Some(last) = offsets.last() else { continue };
        got.extend(offsets.iter().map(|offset| (partition, *offset)));
        // Let the next member join between this poll and the storing of its offset.
        let is_due = |(at, _): &mut (i64, Member)| {
            progress.unconsumed_messages.load(Ordering::SeqCst) <= *at
        };
        if let Some((_, member)) =
            progress.members_to_join_at_unconsumed_count.lock().expect("no panic").pop_if(is_due)
        {
            client.groups().join(member).expect("there is room");
        }
        if !progress.auto_commit {
            client.store_offset_as(me, partition, *last, Ack::Appended).wait().expect("mine");
        }
        progress.unconsumed_messages.fetch_sub(offsets.len() as i64, Ordering::SeqCst);
    }
    got
}

/// Consumes until the group has consumed all messages, and returns the messages that `me` received.
fn consume_until_group_is_done(
    client: &Client,
    me: Member,
    progress: &SharedConsumerState,
) -> Vec<(u32, u64)> {
    let mut got = Vec::new();
    let left = || progress.unconsumed_messages.load(Ordering::SeqCst);
    while left() > 0 {
        let poll = || (consume_assigned_partitions_once(client, me, progress), left());
        got.extend(
            until("messages, or the end", poll, |(new, left)| !new.is_empty() || *left <= 0).0,
        );
    }
    got
}

/// Members join one at a time while messages are being consumed, and no message is delivered twice.
#[test]
fn each_message_goes_to_exactly_one_member() {
    for (members, auto_commit) in [(2_u64, false), (3, true), (6, false)] {
        let (engine, client) = open_with_group(&format!("groups_once_{members}"), 2, 6);
        let total = 6 * 300;
        let member = |number| Member { group: GROUP, client: ClientId(u128::from(number)) };
        let joining =
            (1..members).rev().map(|number| (total - 150 * number as i64, member(number)));
        let progress = SharedConsumerState {
            auto_commit,
            unconsumed_messages: total.into(),
            members_to_join_at_unconsumed_count: Mutex::new(joining.collect()),
        };
        client.groups().join(member(0)).expect("there is room");
        let got: Vec<Vec<_>> = thread::scope(|scope| {
            let client = &client;
            let progress = &progress;
            let members: Vec<_> = (0..members)
                .map(member)
                .map(|me| scope.spawn(move || consume_until_group_is_done(client, me, progress)))
                .collect();
            for round in 0..100 {
                // Append the last messages only when every member has its share of the partitions.
                if round == 99 {
                    let joined = || client.groups().details(GROUP).expect("it is there").members;
                    until("equal shares", joined, |joined| {
                        joined.len() == members.len()
                            && joined.iter().all(|it| it.partitions.len() == 6 / members.len())
                    });
                }
                (0..6).for_each(|partition| append(client, partition, 3));
            }
            members.into_iter().map(|member| member.join().expect("it consumes")).collect()
        });
        let mut times = BTreeMap::new();
        got.iter().flatten().for_each(|message| *times.entry(*message).or_insert(0) += 1);
        assert_eq!(times.len() as i64, total, "{members} members: messages were lost");
        let twice: Vec<_> = times.iter().filter(|(_, times)| **times > 1).collect();
        assert!(twice.is_empty(), "{members} members: {twice:?}");
        assert!(got.iter().all(|got| !got.is_empty()), "everybody gets some");
        let details = client.groups().details(GROUP).expect("it is there");
        let shares: Vec<_> = details.members.iter().map(|member| member.partitions.len()).collect();
        assert_eq!(shares, vec![6 / members as usize; members as usize]);
        engine.close_blocking().expect("nothing is wrong");
    }
}

#[test]
fn requests_of_non_members_and_non_owners_are_refused_with_the_reason() {
    let (engine, client) = open_with_group("groups_fences", 1, 2);
    let groups = client.groups();
    append(&client, 1, 3);
    let not_member = GroupError::NotMember(MEMBER_A);
    assert_eq!(groups.sync(MEMBER_A), Err(not_member.clone()));
    assert_eq!(groups.leave(MEMBER_A), Err(not_member.clone()));
    let assert_all_refused = |member, want: GroupError| {
        assert_poll_refused(poll_offsets(&client, member, 1), want.clone());
        let stored = client.store_offset_as(member, 1, 0, Ack::Durable).wait();
        assert_offset_request_refused(stored, want.clone());
        assert_offset_request_refused(
            client.delete_offset_as(member, 1, Ack::Durable).wait(),
            want,
        );
    };
    assert_all_refused(MEMBER_A, not_member);
    let elsewhere = Member { group: GroupId::new(0, 0, 1), ..MEMBER_A };
    assert_eq!(groups.join(elsewhere), Err(GroupError::Unknown(elsewhere.group)));
    assert_poll_refused(poll_offsets(&client, elsewhere, 0), GroupError::Unknown(elsewhere.group));

    assert_eq!(groups.join(MEMBER_A).expect("there is room").partitions, [0, 1]);
    assert_eq!(poll_offsets(&client, MEMBER_A, 1).expect("it is A's"), [0, 1, 2]);
    assert_eq!(groups.join(MEMBER_B).expect("there is room").partitions, [], "1 is under way");
    let leaving = GroupError::Leaving { member: MEMBER_A, partition: 1 };
    assert_poll_refused(poll_offsets(&client, MEMBER_A, 1), leaving);
    assert_all_refused(MEMBER_B, GroupError::NotOwner { member: MEMBER_B, partition: 1 });

    // The partition moves to B only after A has stored the offset of its last polled message.
    client.store_offset_as(MEMBER_A, 1, 1, Ack::Appended).wait().expect("it is A's");
    assert_eq!(assigned_partitions(&client, MEMBER_B), []);
    let error = client.store_offset_as(MEMBER_A, 1, 3, Ack::Appended).wait().unwrap_err();
    let GroupOffsetError::Offset(OffsetError::Storage(storage::OffsetError::OutOfRange { .. })) =
        error
    else {
        panic!("{error}")
    };
    assert_eq!(assigned_partitions(&client, MEMBER_B), [], "what was refused does not count");
    client.store_offset_as(MEMBER_A, 1, 2, Ack::Appended).wait().expect("it is A's");
    assert_eq!(assigned_partitions(&client, MEMBER_B), [1]);
    assert_eq!(poll_offsets(&client, MEMBER_B, 1).expect("it is B's"), [0; 0]);
    append(&client, 1, 1);
    assert_eq!(poll_offsets(&client, MEMBER_B, 1).expect("it is B's"), [3]);

    let missing = nth_partition(2);
    match client.poll_as(MEMBER_A, 2, poll_from_group_offset()).wait() {
        Err(GroupPollError::Poll(PollError::UnknownPartition(id))) => assert_eq!(id, missing),
        other => panic!("{other:?}"),
    }
    match client.store_offset_as(MEMBER_A, 2, 0, Ack::Durable).wait() {
        Err(GroupOffsetError::Offset(OffsetError::Unavailable(Unavailable::UnknownPartition(
            id,
        )))) => assert_eq!(id, missing),
        other => panic!("{other:?}"),
    }
    engine.close_blocking().expect("nothing is wrong");
}

/// B continues after A's stored offset, so it receives the messages that A polled but did not
/// commit.
#[test]
fn uncommitted_messages_of_a_disconnected_member_are_redelivered() {
    let (engine, client) = open_with_group("groups_again", 2, 2);
    (0..2).for_each(|partition| append(&client, partition, 4));
    let groups = client.groups();
    groups.join(MEMBER_A).expect("there is room");
    let poll = poll_from_group_offset().max_messages(2);
    for expected in [0, 2] {
        let records = client.poll_as(MEMBER_A, 1, poll).wait().expect("it is A's");
        assert_eq!(records.first_offset(), Some(expected));
        let last = records.next_offset() - 1;
        if expected == 0 {
            client.store_offset_as(MEMBER_A, 1, last, Ack::Written).wait().expect("it is A's");
        }
    }
    groups.join(MEMBER_B).expect("there is room");
    assert_eq!(assigned_partitions(&client, MEMBER_B), []);
    assert_eq!(groups.of(MEMBER_A.client), [GROUP]);
    assert_eq!(groups.disconnect(MEMBER_A.client), 1);
    assert_eq!((groups.of(MEMBER_A.client), groups.disconnect(MEMBER_A.client)), (vec![], 0));
    assert_eq!(assigned_partitions(&client, MEMBER_B), [0, 1]);
    assert_eq!(poll_offsets(&client, MEMBER_B, 1).expect("it is B's"), [2, 3]);
    assert_eq!(poll_offsets(&client, MEMBER_B, 0).expect("it is B's"), [0, 1, 2, 3]);
    assert_poll_refused(poll_offsets(&client, MEMBER_A, 1), GroupError::NotMember(MEMBER_A));
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_member_that_never_commits_loses_the_partition_after_the_timeout() {
    let timeout = Duration::from_millis(300);
    let limits = Limits { group_patience: timeout, group_members: 2, ..small_limits() };
    let builder = builder(&fresh_dir("groups_patience"), 1).limits(limits);
    let (engine, client) = open_and_create_topic(builder, default_partitions(2));
    client.catalog().create_group(0, 0, "readers").wait().expect("it is new");
    append(&client, 1, 1);
    let groups = client.groups();
    groups.join(MEMBER_A).expect("there is room");
    assert_eq!(poll_offsets(&client, MEMBER_A, 1).expect("it is A's"), [0]);
    let begun = Instant::now();
    groups.join(MEMBER_B).expect("there is room");
    let third = Member { client: ClientId(3), ..MEMBER_A };
    let error = groups.join(third).expect_err("two are the limit");
    assert!(matches!(error, GroupError::TooMany { max: 2, .. }), "{error}");
    until(
        "the partition moves",
        || assigned_partitions(&client, MEMBER_B),
        |owned| !owned.is_empty(),
    );
    assert!(begun.elapsed() >= timeout, "{:?}", begun.elapsed());
    let late = client.store_offset_as(MEMBER_A, 1, 0, Ack::Durable).wait();
    assert_offset_request_refused(late, GroupError::NotOwner { member: MEMBER_A, partition: 1 });
    assert_eq!(poll_offsets(&client, MEMBER_B, 1).expect("it is B's"), [0]);
    engine.close_blocking().expect("nothing is wrong");
}

/// A long poll delays the reassignment of its partition. If the partition moves anyway, the poll is
/// refused when messages arrive, and they belong to the new owner.
#[test]
fn a_long_poll_is_refused_after_its_partition_is_reassigned() {
    let (engine, client) = open_with_group("groups_in_flight", 1, 2);
    let groups = client.groups();
    let joined = |member| groups.join(member).expect("there is room").partitions;
    assert_eq!(joined(MEMBER_B), [0, 1]);
    assert_eq!(joined(MEMBER_A), [1]);
    let long = poll_from_group_offset().max_wait(Duration::from_secs(3_600));
    let waits = client.poll_as(MEMBER_A, 1, long);
    let stores = client.poll_as(MEMBER_A, 1, long.auto_commit(GROUP.consumer()));
    // When B leaves, partition 0 moves from B to A, and partition 1 from A to C.
    let c = Member { client: ClientId(0xC), ..MEMBER_A };
    assert_eq!(joined(c), []);
    groups.leave(MEMBER_B).expect("it is a member");
    assert_eq!(
        (assigned_partitions(&client, MEMBER_A), assigned_partitions(&client, c)),
        (vec![0], vec![1])
    );
    append(&client, 1, 1);
    // A has lost the partition, but its auto-committing poll has already advanced the group's
    // offset. That poll must still return its messages, because no other member will get them.
    assert_eq!(offsets(&stores.wait().expect("it is stored")), [0]);
    assert_poll_refused(waits.wait(), GroupError::NotOwner { member: MEMBER_A, partition: 1 });
    assert_eq!(poll_offsets(&client, c, 1).expect("it is C's"), [0; 0]);

    // A dropped poll no longer delays the reassignment.
    let dropped = client.poll_as(c, 1, long);
    groups.leave(MEMBER_A).expect("it is a member");
    assert_eq!(joined(MEMBER_B), []);
    drop(dropped);
    assert_eq!(assigned_partitions(&client, MEMBER_B), [1]);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_restart_clears_group_members_but_keeps_stored_offsets() {
    let dir = fresh_dir("groups_reopen");
    let (engine, client) = open_with_topic(&dir, 2, default_partitions(2));
    client.catalog().create_group(0, 0, "readers").wait().expect("it is new");
    (0..2).for_each(|partition| append(&client, partition, 10));
    for member in [MEMBER_A, MEMBER_B] {
        client.groups().join(member).expect("there is room");
    }
    client.store_offset_as(MEMBER_A, 0, 9, Ack::Appended).wait().expect("it is A's");
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    let groups = client.groups();
    let details = groups.details(GROUP).expect("the group is there");
    assert_eq!((details.generation, details.partitions, details.members), (0, 2, vec![]));
    assert_poll_refused(poll_offsets(&client, MEMBER_A, 0), GroupError::NotMember(MEMBER_A));
    assert_eq!(groups.of(MEMBER_A.client), []);
    assert_eq!(
        groups.join(MEMBER_B).expect("there is room").partitions,
        [0, 1],
        "no assignment survives the restart"
    );
    assert_eq!(poll_offsets(&client, MEMBER_B, 0).expect("it is B's"), [0; 0]);
    // B polls messages of partition 1 that are already committed. Only uncommitted messages delay a
    // reassignment, so A gets the partition as soon as it joins.
    append(&client, 1, 1);
    client
        .store_offset(GROUP.partition(1), GROUP.consumer(), 10, Ack::Appended)
        .wait()
        .expect("it fits");
    let again = client.poll_as(MEMBER_B, 1, Poll::offset(0)).wait().expect("it is B's");
    assert_eq!(offsets(&again).len(), 11);
    assert_eq!(groups.join(MEMBER_A).expect("there is room").partitions, [1], "it went at once");
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn assignments_follow_added_and_removed_partitions_and_survive_a_purge() {
    let (engine, client) = open_with_group("groups_partitions", 2, 2);
    let shares =
        || (assigned_partitions(&client, MEMBER_A), assigned_partitions(&client, MEMBER_B));
    let groups = client.groups();
    let catalog = client.catalog();
    for member in [MEMBER_A, MEMBER_B] {
        groups.join(member).expect("there is room");
    }
    assert_eq!(shares(), (vec![0], vec![1]));
    catalog.add_partitions(0, 0, 3).wait().expect("there is room");
    assert_eq!(shares(), (vec![0, 2, 4], vec![1, 3]));
    append(&client, 4, 2);
    assert_eq!(poll_offsets(&client, MEMBER_A, 4).expect("it is A's"), [0, 1]);
    let generation = groups.sync(MEMBER_A).expect("it is a member").generation;

    catalog.purge_topic(0, 0).wait().expect("it is there");
    assert_eq!(groups.sync(MEMBER_A).expect("members stay").generation, generation);
    assert_eq!(poll_offsets(&client, MEMBER_A, 4).expect("it is A's"), [0; 0]);
    append(&client, 4, 1);
    assert_eq!(poll_offsets(&client, MEMBER_A, 4).expect("it is A's"), [0]);

    catalog.remove_partitions(0, 0, 4).wait().expect("they are there");
    assert_eq!(shares(), (vec![0], vec![]));
    assert_eq!(groups.sync(MEMBER_A).expect("it is a member").generation, generation + 1);
    engine.close_blocking().expect("nothing is wrong");
}

/// A deleted group has no members and accepts no offsets. A new group that gets its id inherits no
/// members.
#[test]
fn a_deleted_group_is_gone_with_its_members_and_offsets() {
    let (engine, client) = open_with_group("groups_deleted", 1, 1);
    let groups = client.groups();
    let catalog = client.catalog();
    append(&client, 0, 5);
    groups.join(MEMBER_A).expect("there is room");
    client.store_offset_as(MEMBER_A, 0, 1, Ack::Durable).wait().expect("it is A's");
    let late = client.poll_as(MEMBER_A, 0, Poll::offset(5).max_wait(Duration::from_secs(3_600)));
    catalog.delete_group(0, 0, "readers").wait().expect("it is there");
    assert_eq!(groups.sync(MEMBER_A), Err(GroupError::Unknown(GROUP)));
    assert_eq!(groups.of(MEMBER_A.client), []);
    assert_eq!(client.offset(PARTITION, GROUP.consumer()).wait().expect("it is known"), None);
    let error =
        client.store_offset(PARTITION, GROUP.consumer(), 1, Ack::Appended).wait().unwrap_err();
    let OffsetError::Storage(storage::OffsetError::GroupIsGone { id: 0 }) = error else {
        panic!("{error}")
    };
    append(&client, 0, 1);
    assert_poll_refused(late.wait(), GroupError::NotMember(MEMBER_A));

    let (stream, topic, group) =
        catalog.create_group(0, 0, "readers").wait().expect("the name is free");
    assert_eq!((stream, topic, group), (0, 0, 1), "ids are not used again");
    let again = Member { group: GroupId { stream, topic, group }, ..MEMBER_A };
    groups.join(again).expect("there is room");
    client.store_offset_as(again, 0, 5, Ack::Durable).wait().expect("it is A's");
    // Topic ids are reused, and group ids restart at 0 in the new topic.
    catalog.delete_topic(0, 0).wait().expect("it is there");
    assert_eq!(groups.of(MEMBER_A.client), []);
    create_topic(&client, TopicConfig::default());
    catalog.create_group(0, 0, "readers").wait().expect("it is new");
    assert_eq!(groups.sync(MEMBER_A), Err(GroupError::NotMember(MEMBER_A)));
    assert_eq!(groups.details(GROUP).expect("it is there").members, []);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn group_membership_is_also_checked_for_code_on_a_shard() {
    let (engine, client) = open_with_group("groups_on_shard", 2, 2);
    (0..2).for_each(|partition| append(&client, partition, 3));
    let groups = client.groups();
    let polled_lengths = engine.run_on_shard(0, move |shard| async move {
        let mut polled_lengths = Vec::new();
        let mine = groups.join(MEMBER_A).expect("there is room").partitions;
        for partition in mine {
            let poll = || shard.poll_as(&groups, MEMBER_A, partition, poll_from_group_offset());
            let records = poll().await.expect("it is A's");
            let last = records.next_offset() - 1;
            let stored = shard.store_offset_as(&groups, MEMBER_A, partition, last, Ack::Durable);
            stored.await.expect("it is A's");
            polled_lengths.push(poll().await.expect("it is A's").len());
        }
        let deleted = shard.delete_offset_as(&groups, MEMBER_A, 0, Ack::Durable);
        deleted.await.expect("it is A's");
        let refused = shard.poll_as(&groups, MEMBER_B, 0, poll_from_group_offset()).await;
        assert_poll_refused(refused, GroupError::NotMember(MEMBER_B));
        polled_lengths
    });
    let polled_lengths = futures_lite::future::block_on(polled_lengths).expect("it ran");
    assert_eq!(polled_lengths, [0, 0]);
    assert_eq!(client.offset(PARTITION, GROUP.consumer()).wait().expect("it is known"), None);
    engine.close_blocking().expect("nothing is wrong");
}
