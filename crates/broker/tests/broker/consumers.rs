//! A consumer gets every message: new groups, lost replies, names with equal hashes, and one
//! consumer too many.

use corelog_testkit::wait::until;

use crate::client::{Client, encode_string_id, join};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, encode_group_creation, encode_poll, encode_topic_path,
    encoded_group_path, parse_poll,
};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::{
    encode_consumer_offset_path, encode_store_offset, parse_stored_offset,
};
use crate::test_broker::TestBroker;

const GROUP: &[u8] = &[2, 2, 1, b'g'];

/// Two consumers whose names have the same XXH32 hash.
fn colliding_consumers() -> [Vec<u8>; 2] {
    ["device-41588", "device-193075"].map(|name| join([&[1], &encode_string_id(name)]))
}

fn numbered_consumer(number: u32) -> Vec<u8> {
    join([&[1, 1, 4], &number.to_le_bytes()])
}

fn encode_next(consumer: &[u8], count: u32) -> Vec<u8> {
    encode_poll(consumer, Some(0), PollFrom::Next, count, true)
}

/// Polls with `auto_commit`, and returns the offsets.
fn poll_next(client: &mut Client, consumer: &[u8], count: u32) -> Vec<u64> {
    let polled = parse_poll(&client.query(100, &encode_next(consumer, count)));
    polled.messages.into_iter().map(|(offset, _)| offset).collect()
}

fn stored_offset(client: &mut Client, consumer: &[u8]) -> Option<u64> {
    parse_stored_offset(&client.query(120, &encode_consumer_offset_path(consumer)))
}

fn first_offset(client: &mut Client, partition: u32) -> u64 {
    client.poll(partition, PollFrom::First, 1).messages[0].0
}

/// Starts a broker with a topic whose partitions are limited to 2 MiB each.
fn start_limited(partitions: u32) -> (TestBroker, Client) {
    let broker = TestBroker::start();
    let mut client = broker.log_in();
    let limit = format!("{}MiB", 2 * partitions);
    client.create_test_topic(partitions, &[("segment_size", "1MiB"), ("max_topic_size", &limit)]);
    (broker, client)
}

/// Sends 8 MiB in 32 messages. Retention runs at each seal, so it has run when this returns.
fn send_backlog(client: &mut Client, partition: u32) {
    let payload = "x".repeat(1 << 18);
    for _ in 0..32 {
        client.send_ok(partition, &[&payload]);
    }
}

/// Polls with `auto_commit`, and waits until the reply has arrived, without reading it. Dropping the
/// client then resets the connection.
fn poll_without_reading(client: &mut Client, consumer: &[u8], count: u32) {
    client.send_raw(&client.encode_frame(2, 100, &encode_next(consumer, count)));
    client.socket().peek(&mut [0]).unwrap();
}

/// Drops `client`, and waits until the broker has only the connection of `observer`.
fn disconnect(client: Client, observer: &mut Client) {
    let mut listed_bytes = || observer.query(22, &[]).body.len();
    let with_client = listed_bytes();
    drop(client);
    until("the end of the connection", listed_bytes, |bytes| *bytes < with_client);
}

#[test]
fn a_new_group_holds_retention_in_all_partitions() {
    let (mut broker, mut client) = start_limited(2);
    client.execute(139, &encode_group_creation()).expect_ok();
    send_backlog(&mut client, 0);
    drop(client);
    broker.restart();
    let mut client = broker.log_in();
    send_backlog(&mut client, 1);
    assert_eq!([0, 1].map(|partition| first_offset(&mut client, partition)), [0, 0]);
    client.execute(140, &encoded_group_path()).expect_ok();
    until("retention", || first_offset(&mut client, 1), |first| *first > 0);
}

#[test]
fn a_reset_undoes_the_last_automatic_commit_and_an_orderly_close_keeps_it() {
    for consumer in [&ENCODED_CONSUMER, GROUP] {
        let (mut broker, mut admin) = start_limited(1);
        admin.execute(139, &encode_group_creation()).expect_ok();
        admin.send_to(0, &["a", "b", "c", "d", "e", "f"]);
        let log_in = || {
            let mut client = broker.log_in();
            client.execute(148, &encoded_group_path()).expect_ok();
            client
        };
        let mut client = log_in();
        poll_without_reading(&mut client, consumer, 2);
        assert_eq!(stored_offset(&mut admin, consumer), Some(1));
        disconnect(client, &mut admin);
        assert_eq!(stored_offset(&mut admin, consumer), None);

        let mut client = log_in();
        assert_eq!(poll_next(&mut client, consumer, 2), [0, 1]);
        poll_without_reading(&mut client, consumer, 2);
        disconnect(client, &mut admin);

        let mut client = log_in();
        assert_eq!(poll_next(&mut client, consumer, 2), [2, 3]);
        disconnect(client, &mut admin);

        // A client that has its reply keeps the commit when the broker stops.
        let mut client = log_in();
        assert_eq!(poll_next(&mut client, consumer, 1), [4]);
        broker.begin_shutdown();
        client.try_receive().unwrap_err();
        broker.restart();
        assert_eq!(stored_offset(&mut broker.log_in(), consumer), Some(4));
    }
}

#[test]
fn a_close_before_the_reply_undoes_the_automatic_commit() {
    let (broker, mut admin) = start_limited(1);
    admin.send_to(0, &["a"]);
    let mut client = broker.log_in();
    // Corking sends the request together with the end of the stream.
    rustix::net::sockopt::set_tcp_cork(client.socket(), true).unwrap();
    client.send_raw(&client.encode_frame(2, 100, &encode_next(&ENCODED_CONSUMER, 1)));
    disconnect(client, &mut admin);
    assert_eq!(poll_next(&mut admin, &ENCODED_CONSUMER, 1), [0]);
}

#[test]
fn an_automatic_commit_stays_if_the_offset_or_the_assignment_has_changed() {
    let (broker, mut admin) = start_limited(1);
    admin.send_to(0, &["a", "b", "c", "d"]);
    let mut client = broker.log_in();
    poll_without_reading(&mut client, &ENCODED_CONSUMER, 2);
    admin.execute(161, &encode_store_offset(&ENCODED_CONSUMER, 2)).expect_ok();
    disconnect(client, &mut admin);
    assert_eq!(stored_offset(&mut admin, &ENCODED_CONSUMER), Some(2));

    // Of a member's two partitions, the second one moves to a member that joins.
    admin.execute(136, &join([&encode_topic_path(), &1_u32.to_le_bytes()])).expect_ok();
    admin.send_to(1, &["a", "b"]);
    admin.execute(139, &encode_group_creation()).expect_ok();
    let group_path = encoded_group_path();
    let poll = encode_poll(GROUP, Some(1), PollFrom::Next, 1, true);
    let mut client = broker.log_in();
    client.execute(148, &group_path).expect_ok();
    client.send_raw(&client.encode_frame(2, 100, &poll));
    client.socket().peek(&mut [0]).unwrap();
    admin.execute(148, &group_path).expect_ok();
    disconnect(client, &mut admin);
    assert_eq!(parse_poll(&admin.query(100, &poll)).messages, [(1, "b".to_owned())]);
}

#[test]
fn retention_keeps_the_messages_of_an_automatic_commit_that_may_be_undone() {
    let (broker, mut admin) = start_limited(1);
    let payload = "x".repeat(600 << 10);
    for _ in 0..3 {
        admin.send_to(0, &[&payload]);
    }
    let mut client = broker.log_in();
    assert_eq!(poll_next(&mut client, &ENCODED_CONSUMER, 3), [0, 1, 2]);
    send_backlog(&mut admin, 0);
    assert_eq!(first_offset(&mut admin, 0), 0);
    client.query(1, &[]);
    until("retention", || first_offset(&mut admin, 0), |first| *first > 0);
}

#[test]
fn names_with_equal_hashes_have_their_own_offsets() {
    let (mut broker, mut client) = start_limited(1);
    let [first, second] = colliding_consumers();
    client.send_to(0, &["a", "b", "c"]);
    client.execute(161, &encode_store_offset(&first, 1)).expect_ok();
    drop(client);
    broker.restart();
    let mut client = broker.log_in();
    let hash = numbered_consumer(corelog::internal::format::checksum::xxh32(b"device-41588"));
    assert_eq!(stored_offset(&mut client, &hash), Some(1));
    assert_eq!(poll_next(&mut client, &second, 9), [0, 1, 2]);
    assert_eq!(stored_offset(&mut client, &first), Some(1));
}

#[test]
fn a_cluster_keeps_names_apart_once_it_is_upgraded() {
    let mut nodes = TestCluster::from_fixture("format-6.tar.gz", "closed");
    let [first, second] = colliding_consumers();
    nodes.start_all(0..2);
    for node in 0..2 {
        nodes.add(0, node).unwrap();
    }
    nodes.execute_on_leader(161, &encode_store_offset(&first, 8));
    assert_eq!(nodes.stored_offset(&second), Some(8), "level 2 knows only the hash");
    nodes.run_cluster_command(0, &["upgrade"]).unwrap();
    nodes.execute_on_leader(161, &encode_store_offset(&first, 9));
    assert_eq!(nodes.stored_offset(&second), None);
    nodes.execute_on_leader(161, &encode_store_offset(&second, 10));
    nodes.remove_all_members_except(1);
    assert_eq!([&first, &second].map(|it| nodes.stored_offset(it)), [Some(9), Some(10)]);
}

/// The engine's `tests/fixtures/README.md` lists the fixture's contents.
#[test]
fn a_data_directory_in_format_8_keeps_its_named_offsets() {
    for directory in ["closed", "killed"] {
        let mut nodes = TestCluster::from_fixture("format-8.tar.gz", directory);
        nodes.start(0);
        nodes.assert_serves(0..3);
        assert_eq!(colliding_consumers().map(|it| nodes.stored_offset(&it)), [Some(0), Some(1)]);
        let group = nodes.query(600, &encoded_group_path());
        assert!(!group.body.is_empty());
    }
}

#[test]
fn a_poll_that_cannot_commit_fails() {
    let (_broker, mut client) = start_limited(1);
    client.send_to(0, &["a"]);
    for number in 0..10_000 {
        assert_eq!(poll_next(&mut client, &numbered_consumer(number), 1), [0]);
    }
    assert_eq!(client.query(100, &encode_next(&numbered_consumer(10_000), 1)).status(), 4011);
}
