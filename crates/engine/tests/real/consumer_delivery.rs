//! A consumer gets every message: new consumers, names with equal hashes, and one consumer too many.

use corelog::consumers::ConsumerKey;
use corelog::internal::format::{Identifier, Name};
use corelog::{Ack, Engine, Poll, Topic, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::*;

const MIB: u64 = 1 << 20;

/// Opens a topic with two partitions and a size limit of 2 MiB each.
fn open_jobs(engine: &Engine) -> [Topic; 2] {
    let jobs = engine.topic_with("shop", "jobs", default_partitions(2)).wait().unwrap();
    let jobs = jobs.with_ack(Ack::Written);
    jobs.set_max_bytes(4 * MIB).wait().unwrap();
    [0, 1].map(|number| jobs.partition(number).unwrap())
}

/// Appends 8 MiB in 32 messages. Retention runs at each seal, so it has run when this returns.
fn append_backlog(partition: &Topic) {
    (0..32).for_each(|_| _ = partition.append(vec![7; 1 << 18]).wait().unwrap());
}

fn start(partition: &Topic) -> u64 {
    partition.offsets().wait().unwrap().start
}

#[test]
fn a_new_consumer_holds_retention_in_its_own_partition_until_it_commits() {
    let dir = fresh_dir("new_consumer_holds");
    let engine = builder(&dir, 1).open().unwrap();
    let [own, other] = open_jobs(&engine);
    own.consumer("worker").wait().unwrap();
    [&own, &other].into_iter().for_each(append_backlog);
    assert!(start(&own) == 0 && start(&other) > 0, "{} and {}", start(&own), start(&other));
    other.consumer("worker").wait().unwrap();
    engine.close_blocking().unwrap();

    let engine = builder(&dir, 1).open().unwrap();
    let [own, other] = open_jobs(&engine);
    let other_start = start(&other);
    [&own, &other].into_iter().for_each(append_backlog);
    assert_eq!((start(&own), start(&other)), (0, other_start));
    let worker = own.consumer("worker").wait().unwrap();
    assert_eq!(worker.read().map(Result::unwrap).count(), 64);
    worker.commit(63).wait().unwrap();
    until("retention", || start(&own), |start| *start > 32);
    worker.delete().wait().unwrap();
    until("retention", || start(&other), |start| *start > 32);
}

#[test]
fn a_new_group_holds_retention_in_all_partitions() {
    let engine = builder(&fresh_dir("new_group_holds"), 1).open().unwrap();
    let partitions = open_jobs(&engine);
    engine.client().catalog().create_group("shop", "jobs", "workers").wait().unwrap();
    partitions.iter().for_each(append_backlog);
    assert_eq!(partitions.each_ref().map(start), [0, 0]);
}

#[test]
fn names_with_equal_hashes_have_their_own_offsets() {
    let dir = fresh_dir("equal_hashes");
    let named = |name| ConsumerKey::consumer(Identifier::String(Name::new(name).unwrap()));
    let [first, second] = ["device-41588", "device-193075"].map(named);
    let hash = ConsumerKey::consumer(Identifier::Numeric(first.id));
    assert_eq!(first.id, second.id);
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    client.append(PARTITION, tagged_batch(0, 100, 1), Ack::Durable).wait().unwrap();
    client.store_offset(PARTITION, hash, 40, Ack::Durable).wait().unwrap();
    assert_eq!(client.offset(PARTITION, first).wait().unwrap(), Some(40));
    client.store_offset(PARTITION, hash, 50, Ack::Durable).wait().unwrap();
    engine.close_blocking().unwrap();

    let (_engine, client) = open_engine(builder(&dir, 1));
    let offset = |key| client.offset(PARTITION, key).wait().unwrap();
    assert_eq!([second, hash].map(offset), [None, Some(50)]);
    let polled = polled(&client, PARTITION, Poll::next(second).auto_commit(second));
    assert_eq!(polled.messages(), 100);
    assert_eq!([first, second].map(offset), [Some(50), Some(99)]);
}

#[test]
fn a_poll_that_cannot_commit_fails() {
    let dir = fresh_dir("one_consumer_too_many");
    let (_engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_one(&client, PARTITION, 0, 1, Ack::Durable);
    let poll = |number| {
        let key = ConsumerKey::numbered(number);
        client.poll(PARTITION, Poll::next(key).auto_commit(key)).wait().map(|it| it.messages())
    };
    (0..10_000).for_each(|number| assert_eq!(poll(number).unwrap(), 1));
    let error = poll(10_000).unwrap_err().to_string();
    assert!(error.contains("10000 consumers"), "{error}");
}

#[test]
fn a_restart_keeps_a_provisional_commit_only_if_it_was_confirmed() {
    let dir = fresh_dir("provisional_commits");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    client.append(PARTITION, tagged_batch(0, 5, 1), Ack::Durable).wait().unwrap();
    let keys = [1, 2].map(ConsumerKey::numbered);
    let [delivered, _undelivered] = keys.map(|key| {
        client.store_offset(PARTITION, key, 0, Ack::Durable).wait().unwrap();
        let polled = client.poll(PARTITION, Poll::next(key).commit_provisionally(key)).wait();
        polled.unwrap().take_provisional_commit().unwrap()
    });
    client.store_offset(PARTITION, ConsumerKey::numbered(3), 0, Ack::Durable).wait().unwrap();
    let file = partition_dir(&dir, PARTITION).join("consumer_offsets");
    let unconfirmed = std::fs::read(&file).unwrap();
    delivered.confirm();
    let is_changed = || std::fs::read(&file).unwrap() != unconfirmed;
    until("the confirmed commit is stored", is_changed, |it| *it);
    engine.close_blocking().unwrap();

    let engine = builder(&dir, 1).open().unwrap();
    let offsets = keys.map(|key| engine.client().offset(PARTITION, key).wait().unwrap());
    assert_eq!(offsets, [Some(4), Some(0)]);
}
