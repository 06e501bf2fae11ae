//! Messages through the broker: routing, polling strategies, offsets and durability.

use corelog::machine::Runtime;

use crate::client::{Client, Reply, encode_name, join};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, PollReply, STREAM, TOPIC, encode_create_topic, encode_poll,
    encode_topic_path, parse_poll, send,
};
use crate::test_broker::TestBroker;

fn payload_texts(polled: &PollReply) -> Vec<&str> {
    polled.messages.iter().map(|(_, text)| text.as_str()).collect()
}

#[test]
fn every_polling_strategy_works_before_and_after_a_restart() {
    check_polling_strategies(Runtime::Glommio);
}

#[test]
fn every_polling_strategy_works_on_the_ring_runtime() {
    check_polling_strategies(Runtime::Ring);
}

fn check_polling_strategies(runtime: Runtime) {
    let mut broker = TestBroker::start_with(move |config| config.runtime = Some(runtime));
    let mut client = broker.log_in_with_topic(1, &[]);
    let first = client.send_to(0, &["a", "b", "c"]);
    assert_eq!(first.body[16..24], 0_u64.to_le_bytes());
    let second = client.send_to(0, &["d", "e"]);
    assert_eq!(second.body[16..24], 3_u64.to_le_bytes());
    let check = |client: &mut Client| {
        let all = client.poll(0, PollFrom::First, 100);
        assert_eq!((all.last_offset, payload_texts(&all)), (4, vec!["a", "b", "c", "d", "e"]));
        assert_eq!(all.messages.iter().map(|(o, _)| *o).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
        assert_eq!(payload_texts(&client.poll(0, PollFrom::Offset(1), 3)), ["b", "c", "d"]);
        assert_eq!(payload_texts(&client.poll(0, PollFrom::Last, 2)), ["d", "e"]);
        assert_eq!(payload_texts(&client.poll(0, PollFrom::Next, 1)), ["a"], "nothing was stored");
        assert_eq!(payload_texts(&client.poll(0, PollFrom::Timestamp(0), 2)), ["a", "b"]);
        assert!(client.poll(0, PollFrom::Timestamp(u64::MAX), 2).messages.is_empty());
        assert!(client.poll(0, PollFrom::Offset(5), 2).messages.is_empty());
        assert_eq!(
            client.poll(0, PollFrom::First, 0).last_offset,
            4,
            "a poll of 0 messages reports the last offset"
        );
    };
    check(&mut client);
    drop(client);
    broker.restart();
    check(&mut broker.log_in());
}

#[test]
fn offsets_are_stored_reported_deleted_and_survive_a_restart() {
    let mut broker = TestBroker::start();
    let mut client = broker.log_in_with_topic(1, &[]);
    client.send_to(0, &["a", "b", "c"]);
    let path = join([&ENCODED_CONSUMER, &encode_topic_path(), &[1, 0, 0, 0, 0]]);
    let get = |client: &mut Client| client.query(120, &path).body;
    assert!(get(&mut client).is_empty(), "nothing is stored");
    let body = encode_poll(&ENCODED_CONSUMER, Some(0), PollFrom::Next, 2, true);
    assert_eq!(payload_texts(&parse_poll(&client.query(100, &body))), ["a", "b"]);
    assert_eq!(payload_texts(&parse_poll(&client.query(100, &body))), ["c"]);
    let stored = |offset: u64| join([&[0; 4], &2_u64.to_le_bytes(), &offset.to_le_bytes()]);
    assert_eq!(get(&mut client), stored(2), "polling has stored it");
    let store = |offset: u64| join([&path, &offset.to_le_bytes(), &[1]]);
    client.execute(161, &store(0)).expect_ok();
    assert_eq!(client.execute(161, &store(3)).status(), 4100, "there is no such message");
    drop(client);
    broker.restart();
    let mut client = broker.log_in();
    assert_eq!(get(&mut client), stored(0), "the lower offset survives a restart");
    client.execute(162, &join([&path, &[1]])).expect_ok();
    assert_eq!(client.execute(162, &join([&path, &[1]])).status(), 3021);
    assert!(get(&mut client).is_empty());
}

#[test]
fn key_and_round_robin_partitioning_select_the_right_partitions() {
    let broker = TestBroker::start();
    let mut client = broker.log_in_with_topic(3, &[]);
    let partition = |reply: Reply| {
        assert_eq!(reply.status(), 0, "{reply:?}");
        u32::from_le_bytes(reply.body[12..16].try_into().unwrap())
    };
    // XXH32 of "key1" is 133378825, 1 modulo 3.
    let key = [&[3, 4][..], b"key1"].concat();
    assert_eq!(partition(send(&mut client, &key, &["k"])), 1);
    assert_eq!(partition(send(&mut client, &key, &["k"])), 1);
    let turns: Vec<u32> = (0..4).map(|_| partition(send(&mut client, &[1, 0], &["t"]))).collect();
    assert_eq!(turns, [0, 1, 2, 0]);
    assert_eq!(client.send_to(3, &["x"]).status(), 20, "there is no partition 3");
}

#[test]
fn a_send_with_enforce_fsync_is_acknowledged_only_when_durable() {
    let broker = TestBroker::start();
    let mut client = broker.log_in();
    // The option `enforce_fsync = true`, encoded as a string key and a bool value.
    let option = [&[2, 13, 0, 0, 0][..], b"enforce_fsync", &[3, 1, 0, 0, 0, 1]].concat();
    client.execute(128, &encode_name(STREAM)).expect_ok();
    client.execute(132, &encode_create_topic(STREAM, 1, TOPIC, &option)).expect_ok();
    client.send_to(0, &["kept"]);
    // Polls of such a topic return only durable messages, so seeing the message proves that it is
    // durable.
    assert_eq!(payload_texts(&client.poll(0, PollFrom::First, 1)), ["kept"]);
}

#[test]
fn a_flush_succeeds_with_and_without_fsync_and_rejects_other_flags() {
    let broker = TestBroker::start();
    let mut client = broker.log_in_with_topic(1, &[]);
    client.send_to(0, &["a"]);
    let flush = |fsync: u8| join([&encode_topic_path(), &[0; 4], &[fsync]]);
    for fsync in [0, 1] {
        let reply = client.query(102, &flush(fsync));
        assert_eq!((reply.status(), reply.body.len()), (0, 0));
    }
    assert_eq!(client.query(102, &flush(2)).status(), 3);
}
