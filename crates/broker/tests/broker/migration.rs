//! Connections that migrate to the shard of their partition. Partitions 0 and 1 are on different
//! shards, so one of the two causes a migration, whichever shard accepted the connection.

use std::io::Write;

use crate::client::Client;
use crate::messages::{PollFrom, poll_body, send_body};
use crate::test_broker::TestBroker;

const MIGRATIONS_METRIC: &str = "corelog_broker_connections_moved_total";
/// More consecutive requests than are needed to trigger a migration.
const REQUESTS_TO_TRIGGER_MIGRATION: usize = 70;

fn start_broker_with_topic(connections_per_shard: Option<usize>) -> (TestBroker, Client) {
    let broker = TestBroker::start_with(move |config| {
        config.metrics = Some("127.0.0.1:0".parse().unwrap());
        config.clients.connections_per_shard = connections_per_shard;
    });
    let client = broker.log_in_with_topic(16, &[]);
    (broker, client)
}

fn send_enough_to_trigger_migration(client: &mut Client, partition: u32) {
    (0..REQUESTS_TO_TRIGGER_MIGRATION).for_each(|_| client.send_ok(partition, &["x"]));
}

#[test]
fn pipelined_requests_keep_their_order_when_the_connection_migrates_between_shards() {
    let (broker, mut client) = start_broker_with_topic(None);
    send_enough_to_trigger_migration(&mut client, 3);
    let before = broker.http().metric(MIGRATIONS_METRIC);
    let count = 20 * REQUESTS_TO_TRIGGER_MIGRATION;
    let partition_of = |number: usize| (number / REQUESTS_TO_TRIGGER_MIGRATION % 2) as u32;
    let body = |number: usize| send_body(partition_of(number), &number.to_string());
    let frames: Vec<u8> =
        (0..count).flat_map(|number| client.encode_frame(160, 0, &body(number))).collect();
    let mut socket = client.socket();
    let sender = std::thread::spawn(move || socket.write_all(&frames).unwrap());
    (0..count).for_each(|_| assert_eq!(client.receive().status(), 0));
    sender.join().unwrap();
    broker.http().await_metric_value(MIGRATIONS_METRIC, before + 20.0);
    for partition in 0..2 {
        let stored = client.poll(partition, PollFrom::First, 10_000).messages.into_iter();
        let sent = (0..count).filter(|number| partition_of(*number) == partition);
        assert!(stored.map(|(_, text)| text).eq(sent.map(|number| number.to_string())));
    }
    broker.http().await_metric_value("corelog_broker_connections", 1.0);
    broker.http().await_metric_value("corelog_broker_connections_ended_total", 0.0);
}

#[test]
fn shutdown_closes_a_consumer_connection_that_has_migrated_to_another_shard() {
    let (mut broker, mut client) = start_broker_with_topic(None);
    send_enough_to_trigger_migration(&mut client, 0);
    let before = broker.http().metric(MIGRATIONS_METRIC);
    let body = poll_body(1, PollFrom::First, 1);
    (0..REQUESTS_TO_TRIGGER_MIGRATION)
        .for_each(|_| assert_eq!(client.query(100, &body).status(), 0));
    broker.http().await_metric_value(MIGRATIONS_METRIC, before + 1.0);
    broker.begin_shutdown();
    assert_eq!(client.try_receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn a_connection_that_keeps_polling_100_kb_migrates_to_the_partitions_shard() {
    let (broker, mut client) = start_broker_with_topic(None);
    client.send_ok(1, &[&*"x".repeat(1000); 100]);
    send_enough_to_trigger_migration(&mut client, 0);
    let before = broker.http().metric(MIGRATIONS_METRIC);
    (0..REQUESTS_TO_TRIGGER_MIGRATION)
        .for_each(|_| assert_eq!(client.poll(1, PollFrom::First, 100).messages.len(), 100));
    broker.http().await_metric_value(MIGRATIONS_METRIC, before + 1.0);
}

#[test]
fn a_connection_that_migrates_during_a_stop_gets_its_reply_and_closes_cleanly() {
    let (mut broker, mut client) = start_broker_with_topic(None);
    send_enough_to_trigger_migration(&mut client, 0);
    (0..62).for_each(|_| client.send_ok(1, &["x"]));
    // Begin the request that triggers the migration before the previous request gets its reply.
    let body = send_body(1, "x");
    let frames = [client.encode_frame(160, 0, &body), client.encode_frame(160, 0, &body)].concat();
    let (begun, rest) = frames.split_at(frames.len() - 1);
    client.send_raw(begun);
    assert_eq!(client.receive().status(), 0);
    // Open an idle connection on the shard that `client` will migrate to. Once the broker closes
    // this connection, that shard is known to be shutting down.
    let mut idle = broker.log_in();
    send_enough_to_trigger_migration(&mut idle, 3);
    let before = broker.http().metric(MIGRATIONS_METRIC);
    broker.begin_shutdown();
    assert!(idle.try_receive().is_err());
    client.send_raw(rest);
    assert_eq!(client.receive().status(), 0);
    assert_eq!(client.try_receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    broker.http().await_metric_value(MIGRATIONS_METRIC, before + 1.0);
    drop(client);
    broker.restart();
    assert_eq!(broker.log_in().poll(1, PollFrom::First, 100).messages.len(), 64);
}

#[test]
fn connections_that_use_the_same_partition_do_not_all_migrate_to_its_shard() {
    let (broker, _) = start_broker_with_topic(None);
    let mut clients: Vec<Client> = (0..7).map(|_| broker.log_in()).collect();
    clients
        .iter_mut()
        .zip(0..)
        .for_each(|(client, number)| send_enough_to_trigger_migration(client, 2 * number));
    let before = broker.http().metric(MIGRATIONS_METRIC);
    clients.iter_mut().for_each(|client| send_enough_to_trigger_migration(client, 1));
    broker.http().await_metric_value(MIGRATIONS_METRIC, before + 4.0);
}

#[test]
fn no_connection_migrates_if_a_shard_could_reach_its_connection_limit() {
    let (broker, mut client) = start_broker_with_topic(Some(1));
    (0..2).for_each(|partition| send_enough_to_trigger_migration(&mut client, partition));
    broker.http().await_metric_value(MIGRATIONS_METRIC, 0.0);
}
