//! Consumer groups over sockets: joining, rebalancing partitions, and each way of leaving.

use corelog_testkit::wait::until;

use crate::client::{Client, PASSWORD, join};
use crate::messages::{
    PollFrom, encode_group_creation, encode_poll, encode_topic_path, encoded_group_path, parse_poll,
};
use crate::test_broker::TestBroker;

/// The wire encoding of group `g` as a consumer.
const ENCODED_GROUP_CONSUMER: &[u8] = &[2, 2, 1, b'g'];

fn start_broker_with_group(partitions: u32) -> (TestBroker, Client) {
    let broker = TestBroker::start();
    let mut client = broker.log_in_with_topic(partitions, &[]);
    client.execute(139, &encode_group_creation()).expect_ok();
    (broker, client)
}

/// Returns the partitions that are assigned to the client, or `None` if it is not a member.
fn assigned_partitions(client: &mut Client) -> Option<Vec<u32>> {
    let body = client.query(606, &encoded_group_path()).body;
    let numbers = body.get(12..)?.chunks(4);
    Some(numbers.map(|number| u32::from_le_bytes(number.try_into().unwrap())).collect())
}

#[test]
fn partitions_are_rebalanced_as_members_join_and_leave() {
    let (broker, mut a) = start_broker_with_group(4);
    assert_eq!(assigned_partitions(&mut a), None, "no member yet");
    a.execute(148, &encoded_group_path()).expect_ok();
    assert_eq!(assigned_partitions(&mut a), Some(vec![0, 1, 2, 3]));
    let mut b = broker.log_in();
    let mut c = broker.log_in();
    b.execute(148, &encoded_group_path()).expect_ok();
    b.execute(148, &encoded_group_path()).expect_ok();
    assert_eq!(
        (assigned_partitions(&mut a), assigned_partitions(&mut b)),
        (Some(vec![0, 1]), Some(vec![3, 2]))
    );
    c.execute(148, &encoded_group_path()).expect_ok();
    assert_eq!(assigned_partitions(&mut c), Some(vec![2]));
    a.execute(149, &encoded_group_path()).expect_ok();
    assert_eq!(a.execute(149, &encoded_group_path()).body_error_code(), 5006);
    assert_eq!(
        (assigned_partitions(&mut b), assigned_partitions(&mut c)),
        (Some(vec![0, 2]), Some(vec![1, 3]))
    );
    // A member that disconnects also leaves the group.
    drop(b);
    until("all partitions", || assigned_partitions(&mut c), |own| *own == Some(vec![0, 1, 2, 3]));
    // A member that logs out also leaves the group.
    c.execute(3, &[]);
    c.log_in(PASSWORD).expect_ok();
    assert_eq!(assigned_partitions(&mut c), None);
    let details = c.query(600, &encoded_group_path()).body;
    assert_eq!(details[8..12], [0; 4], "nobody is left");
}

#[test]
fn only_the_assigned_member_can_poll_and_commit_in_a_partition() {
    let (broker, mut a) = start_broker_with_group(2);
    let mut b = broker.log_in();
    for partition in [0, 1] {
        a.send_to(partition, &["x", "y"]);
    }
    a.execute(148, &encoded_group_path()).expect_ok();
    b.execute(148, &encoded_group_path()).expect_ok();
    let own = assigned_partitions(&mut a).unwrap()[0];
    let other = assigned_partitions(&mut b).unwrap()[0];
    let poll = |client: &mut Client, partition, from| {
        parse_poll(
            &client
                .query(100, &encode_poll(ENCODED_GROUP_CONSUMER, Some(partition), from, 1, false)),
        )
    };
    assert_eq!(poll(&mut a, own, PollFrom::Next).messages.len(), 1);
    let refused = poll(&mut a, other, PollFrom::Next);
    assert_eq!((refused.partition, refused.messages.len()), (u32::MAX, 0));
    let store = |partition: u32| {
        let numbered = join([&[1], &partition.to_le_bytes()]);
        join([ENCODED_GROUP_CONSUMER, &encode_topic_path(), &numbered, &0_u64.to_le_bytes(), &[1]])
    };
    a.execute(161, &store(own)).expect_ok();
    assert_eq!(a.execute(161, &store(other)).status(), 20);
    assert_eq!(poll(&mut a, own, PollFrom::Next).messages[0].0, 1, "after the stored offset");
    // A non-member gets no messages.
    let mut non_member = broker.log_in();
    assert_eq!(poll(&mut non_member, own, PollFrom::First).partition, u32::MAX);
}

/// Apache Iggy's server returns nothing if a poll names no partition. This broker picks one of the
/// member's partitions, round-robin.
#[test]
fn a_poll_without_a_partition_rotates_through_the_assigned_ones() {
    let (_broker, mut a) = start_broker_with_group(3);
    a.execute(148, &encoded_group_path()).expect_ok();
    for partition in [0, 2] {
        a.send_to(partition, &["x"]);
    }
    let body = encode_poll(ENCODED_GROUP_CONSUMER, None, PollFrom::Next, 10, true);
    let mut seen: Vec<u32> = (0..2)
        .map(|_| {
            let polled = parse_poll(&a.query(100, &body));
            assert_eq!(polled.messages.len(), 1);
            polled.partition
        })
        .collect();
    seen.sort_unstable();
    assert_eq!(seen, [0, 2]);
    assert!(parse_poll(&a.query(100, &body)).messages.is_empty(), "all messages were consumed");
}

/// One poll checks at most 64 partitions, so only the second poll reaches partition 99.
#[test]
fn a_round_robin_poll_resumes_after_the_last_partition_checked() {
    let (_broker, mut a) = start_broker_with_group(100);
    a.execute(148, &encoded_group_path()).expect_ok();
    a.send_to(99, &["x"]);
    let body = encode_poll(ENCODED_GROUP_CONSUMER, None, PollFrom::Next, 10, true);
    assert!(parse_poll(&a.query(100, &body)).messages.is_empty());
    assert_eq!(parse_poll(&a.query(100, &body)).partition, 99);
}
