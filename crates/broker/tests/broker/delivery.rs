//! Messages through the broker: routing, polling strategies, offsets and durability.

use corelog::machine::Runtime;

use crate::client::{Client, Reply, join};
use crate::messages::{From, ME, Polled, create, poll_body, polled, send, to, topic};
use crate::running::Running;

fn poll(client: &mut Client, from: From, count: u32) -> Polled {
    polled(&client.question(100, &poll_body(&ME, Some(0), from, count, false)))
}

fn texts(polled: &Polled) -> Vec<&str> {
    polled.messages.iter().map(|(_, text)| text.as_str()).collect()
}

#[test]
fn messages_come_back_by_every_strategy_also_after_a_restart() {
    come_back(Runtime::Glommio);
}

#[test]
fn messages_come_back_on_the_other_runtime_too() {
    come_back(Runtime::Ring);
}

fn come_back(runtime: Runtime) {
    let mut broker = Running::start_with(move |config| config.runtime = Some(runtime));
    let mut client = broker.log_in();
    create(&mut client, 1, &[]);
    let first = send(&mut client, &to(0), &["a", "b", "c"]);
    assert_eq!(first.body[16..24], 0_u64.to_le_bytes());
    let second = send(&mut client, &to(0), &["d", "e"]);
    assert_eq!(second.body[16..24], 3_u64.to_le_bytes());
    let check = |client: &mut Client| {
        let all = poll(client, From::First, 100);
        assert_eq!((all.last_offset, texts(&all)), (4, vec!["a", "b", "c", "d", "e"]));
        assert_eq!(all.messages.iter().map(|(o, _)| *o).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
        assert_eq!(texts(&poll(client, From::Offset(1), 3)), ["b", "c", "d"]);
        assert_eq!(texts(&poll(client, From::Last, 2)), ["d", "e"]);
        assert_eq!(texts(&poll(client, From::Next, 1)), ["a"], "nothing was stored");
        assert_eq!(texts(&poll(client, From::Timestamp(0), 2)), ["a", "b"]);
        assert!(poll(client, From::Timestamp(u64::MAX), 2).messages.is_empty());
        assert!(poll(client, From::Offset(5), 2).messages.is_empty());
        assert_eq!(poll(client, From::First, 0).last_offset, 4, "no messages, and how far it is");
    };
    check(&mut client);
    drop(client);
    broker.restart();
    check(&mut broker.log_in());
}

#[test]
fn offsets_are_stored_told_deleted_and_kept() {
    let mut broker = Running::start();
    let mut client = broker.log_in();
    create(&mut client, 1, &[]);
    send(&mut client, &to(0), &["a", "b", "c"]);
    let path = join([&ME, &topic(), &[1, 0, 0, 0, 0]]);
    let get = |client: &mut Client| client.question(120, &path).body;
    assert!(get(&mut client).is_empty(), "nothing is stored");
    let body = poll_body(&ME, Some(0), From::Next, 2, true);
    assert_eq!(texts(&polled(&client.question(100, &body))), ["a", "b"]);
    assert_eq!(texts(&polled(&client.question(100, &body))), ["c"]);
    let stored = |offset: u64| join([&[0; 4], &2_u64.to_le_bytes(), &offset.to_le_bytes()]);
    assert_eq!(get(&mut client), stored(2), "polling has stored it");
    let store = |offset: u64| join([&path, &offset.to_le_bytes(), &[1]]);
    client.ask(161, &store(0)).done();
    assert_eq!(client.ask(161, &store(3)).status(), 4100, "there is no such message");
    drop(client);
    broker.restart();
    let mut client = broker.log_in();
    assert_eq!(get(&mut client), stored(0), "it went back, and stayed there");
    client.ask(162, &join([&path, &[1]])).done();
    assert_eq!(client.ask(162, &join([&path, &[1]])).status(), 3021);
    assert!(get(&mut client).is_empty());
}

#[test]
fn keys_and_turns_find_their_partitions() {
    let broker = Running::start();
    let mut client = broker.log_in();
    create(&mut client, 3, &[]);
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
    assert_eq!(send(&mut client, &to(3), &["x"]).status(), 20, "there is no partition 3");
}

#[test]
fn a_topic_that_asks_for_it_is_answered_when_it_is_durable() {
    let broker = Running::start();
    let mut client = broker.log_in();
    // `enforce_fsync`: a string key, a bool.
    let option = [&[2, 13, 0, 0, 0][..], b"enforce_fsync", &[3, 1, 0, 0, 0, 1]].concat();
    create(&mut client, 1, &option);
    send(&mut client, &to(0), &["kept"]);
    // Polls end at what is durable there, so that it is seen says that it was.
    assert_eq!(texts(&poll(&mut client, From::First, 1)), ["kept"]);
}

#[test]
fn a_flush_reaches_the_device() {
    let broker = Running::start();
    let mut client = broker.log_in();
    create(&mut client, 1, &[]);
    send(&mut client, &to(0), &["a"]);
    let flush = |fsync: u8| join([&topic(), &[0; 4], &[fsync]]);
    for fsync in [0, 1] {
        let reply = client.question(102, &flush(fsync));
        assert_eq!((reply.status(), reply.body.len()), (0, 0));
    }
    assert_eq!(client.question(102, &flush(2)).status(), 3);
}
