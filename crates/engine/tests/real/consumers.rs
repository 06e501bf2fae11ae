//! Consumer offsets: storing them, resuming from them, and how they hold back retention.

use std::path::Path;
use std::thread;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::internal::{OffsetError, storage};
use corelog::{Ack, Client, PartitionId, Poll, TopicConfig};
use corelog_format::{HeaderValue, OptionsBuilder};
use corelog_testkit::wait::until;

use crate::support::{
    PARTITION, file_names, fresh_dir, partition_dir, reopen_and_assert_clean_shutdown,
    small_segments_config, tagged_batch,
};
use crate::support::{
    builder, create_topic, open_with_topic, wait_for_retention_pass, wait_for_segment_count,
};

fn consumer_key(id: u32) -> ConsumerKey {
    ConsumerKey::numbered(id)
}

fn group_key(id: u32) -> ConsumerKey {
    ConsumerKey::group(id)
}

fn append_tagged_batch(client: &Client, id: PartitionId, tag: u64, len: usize) {
    client.append(id, tagged_batch(tag, 1, len), Ack::Written).wait().expect("it fits");
}

fn segment_count(dir: &Path) -> usize {
    file_names(&partition_dir(dir, PARTITION), ".log").len()
}

#[test]
fn a_consumer_resumes_from_its_stored_offset_after_a_restart() {
    let dir = fresh_dir("consumers_go_on");
    let (engine, client) = open_with_topic(&dir, 2, TopicConfig::default());
    let made = client.catalog().create_group(0, 0, "readers").wait().expect("it is new");
    let readers = group_key(made.2);
    for tag in 0..10 {
        append_tagged_batch(&client, PARTITION, tag, 100);
    }
    let next = |client: &Client, key| {
        let poll = Poll::next(key).auto_commit(key).max_messages(4);
        client.poll(PARTITION, poll).wait().expect("it is served").first_offset()
    };
    assert_eq!([next(&client, readers), next(&client, readers)], [Some(0), Some(4)]);
    assert_eq!(client.offset(PARTITION, readers).wait().expect("it is known"), Some(7));
    client.store_offset(PARTITION, consumer_key(7), 2, Ack::Durable).wait().expect("it is there");
    let error =
        client.store_offset(PARTITION, consumer_key(7), 10, Ack::Durable).wait().unwrap_err();
    let storage::OffsetError::OutOfRange { last: Some(9), .. } = (match &error {
        OffsetError::Storage(error) => error,
        other => panic!("{other}"),
    }) else {
        panic!("{error}")
    };
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(next(&client, readers), Some(8));
    assert_eq!(next(&client, consumer_key(7)), Some(3));
    assert_eq!(next(&client, consumer_key(8)), Some(0));
    client.delete_offset(PARTITION, consumer_key(7), Ack::Durable).wait().expect("it is there");
    let error = client.delete_offset(PARTITION, consumer_key(7), Ack::Durable).wait().unwrap_err();
    assert!(matches!(error, OffsetError::Storage(storage::OffsetError::NothingStored)), "{error}");
    // A purge also deletes the stored offsets.
    client.catalog().purge_topic(0, 0).wait().expect("it is there");
    append_tagged_batch(&client, PARTITION, 1, 100);
    assert_eq!(client.offset(PARTITION, readers).wait().expect("it is known"), None);
    assert_eq!(next(&client, readers), Some(0));
    engine.close_blocking().expect("nothing is wrong");
}

/// The assignment of partitions to shards is not stored. So messages, offsets and groups are still
/// there after restarts with more or fewer shards.
#[test]
fn offsets_and_groups_survive_changes_of_the_shard_count() {
    const PARTITIONS: u32 = 6;
    let dir = fresh_dir("consumers_reshard");
    let config = TopicConfig { partitions: PARTITIONS, ..TopicConfig::default() };
    let (engine, client) = open_with_topic(&dir, 2, config);
    let (_, _, readers) = client.catalog().create_group(0, 0, "readers").wait().expect("new");
    let ids = (0..PARTITIONS).map(|partition| PartitionId { partition, ..PARTITION });
    let ids: Vec<_> = ids.collect();
    let store = |client: &Client, id, offset: u64| {
        append_tagged_batch(client, id, offset, 100);
        append_tagged_batch(client, id, offset, 100);
        client.store_offset(id, consumer_key(7), offset, Ack::Durable).wait().expect("it is there");
        let of_group = client.store_offset(id, group_key(readers), offset + 1, Ack::Appended);
        of_group.wait().expect("it is there");
    };
    ids.iter().for_each(|id| store(&client, *id, 0));
    engine.close_blocking().expect("nothing is wrong");
    for (round, shards) in [(1, 5), (2, 1), (3, 4), (4, 2)] {
        let (engine, client) = reopen_and_assert_clean_shutdown(&dir, shards);
        let known = client.catalog().group(0, 0, "readers").expect("groups stay");
        assert_eq!(known.id, readers);
        for id in &ids {
            let stored = |key| client.offset(*id, key).wait().expect("it is known");
            let own = stored(consumer_key(7));
            let of_group = stored(group_key(readers));
            assert_eq!((own, of_group), (Some(round - 1), Some(round)), "{id} on {shards}");
            let next = client.poll(*id, Poll::next(consumer_key(7))).wait().expect("it is served");
            let left = 2 * round - round;
            assert_eq!((next.first_offset(), u64::from(next.messages())), (Some(round), left));
            store(&client, *id, round);
        }
        engine.close_blocking().expect("nothing is wrong");
    }
}

#[test]
fn code_on_a_shard_can_store_read_and_delete_offsets() {
    let dir = fresh_dir("consumers_on_shard");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_tagged_batch(&client, PARTITION, 1, 10);
    let stored = engine.run_on_shard(0, move |shard| async move {
        shard.store_offset(PARTITION, consumer_key(1), 0, Ack::Durable).await?;
        let stored = shard.offset(PARTITION, consumer_key(1)).await?;
        shard.delete_offset(PARTITION, consumer_key(1), Ack::Appended).await?;
        Ok::<_, OffsetError>((stored, shard.offset(PARTITION, consumer_key(1)).await?))
    });
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("it starts");
    let stored = runtime.block_on(stored).expect("it ran").expect("it is stored");
    assert_eq!(stored, (Some(0), None));
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_long_poll_is_woken_by_an_append_and_does_not_delay_closing() {
    let dir = fresh_dir("consumers_wait");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    let polls = || client.stats().wait().expect("it is open").shards[0].polls_in_flight;
    let waiter = client.clone();
    let waiting = thread::spawn(move || {
        let poll = Poll::offset(0).max_wait(Duration::from_secs(3_600));
        waiter.poll(PARTITION, poll).wait().expect("it is served").messages()
    });
    until("the poll waits", polls, |polls| *polls == 1);
    append_tagged_batch(&client, PARTITION, 1, 10);
    assert_eq!(waiting.join().expect("it was answered"), 1);

    let waiter = client.clone();
    let waiting = thread::spawn(move || {
        let poll = Poll::offset(1).max_wait(Duration::from_secs(3_600));
        waiter.poll(PARTITION, poll).wait().map(|records| records.messages())
    });
    until("the poll waits", polls, |polls| *polls == 1);
    engine.close_blocking().expect("nothing is wrong");
    // The poll ends normally with no messages, instead of failing when the shard stops.
    assert_eq!(waiting.join().expect("it was answered").expect("it is served"), 0);
}

#[test]
fn an_updated_expiry_takes_effect_but_keeps_unread_messages() {
    let dir = fresh_dir("consumers_retention");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let catalog = client.catalog();
    let (_, _, id) = catalog.create_group(0, 0, "readers").wait().expect("it is new");
    for tag in 0..80 {
        append_tagged_batch(&client, PARTITION, tag, 60_000);
    }
    let before = segment_count(&dir);
    assert!(before >= 4, "{before} segments");
    client.store_offset(PARTITION, group_key(id), 0, Ack::Durable).wait().expect("it is there");
    assert_eq!(client.delete_segments(PARTITION, 1).wait().expect("nothing is wrong").segments, 0);

    let name = catalog.topic(0, 0).expect("it is there").name;
    let mut patch = OptionsBuilder::new();
    patch.push("message_expiry", HeaderValue::String("1us")).expect("it fits");
    catalog.update_topic(0, 0, &name, &patch.block()).wait().expect("it may be changed");
    wait_for_segment_count(&dir, PARTITION, |count| count != before);
    wait_for_retention_pass(&client);
    assert_eq!(segment_count(&dir), before + 1, "rolled by age; the group has read one message");
    catalog.delete_group(0, 0, "readers").wait().expect("it is there");
    wait_for_segment_count(&dir, PARTITION, |count| count == 1);
    assert!(client.poll(PARTITION, Poll::first()).wait().expect("it is served").is_empty());
    engine.close_blocking().expect("nothing is wrong");

    // The updated options still apply after a restart.
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    for tag in 0..40 {
        append_tagged_batch(&client, PARTITION, tag, 60_000);
    }
    wait_for_segment_count(&dir, PARTITION, |count| count == 1);
    engine.close_blocking().expect("nothing is wrong");
}

/// The topic has two partitions, so each gets half of the size limit.
#[test]
fn an_updated_size_limit_takes_effect_without_a_restart() {
    let dir = fresh_dir("consumers_size");
    let (engine, client) =
        open_with_topic(&dir, 1, TopicConfig { partitions: 2, ..small_segments_config() });
    for tag in 0..30 {
        append_tagged_batch(&client, PARTITION, tag, 1 << 20);
    }
    let before = segment_count(&dir);
    wait_for_retention_pass(&client);
    assert_eq!(segment_count(&dir), before, "a new topic has no limit");
    let catalog = client.catalog();
    let update = |size| {
        let name = catalog.topic(0, 0).expect("it is there").name;
        let mut patch = OptionsBuilder::new();
        patch.push("max_topic_size", HeaderValue::String(size)).expect("it fits");
        catalog.update_topic(0, 0, &name, &patch.block()).wait().expect("it may be changed");
    };
    update("30 MiB");
    wait_for_segment_count(&dir, PARTITION, |count| count <= 17);
    wait_for_retention_pass(&client);
    assert!(segment_count(&dir) >= 13, "and no others: {}", segment_count(&dir));
    update("unlimited");
    let left = segment_count(&dir);
    for tag in 30..40 {
        append_tagged_batch(&client, PARTITION, tag, 1 << 20);
    }
    wait_for_retention_pass(&client);
    assert!(segment_count(&dir) >= left + 9, "without a limit nothing is deleted");
    engine.close_blocking().expect("nothing is wrong");
    let _ = std::fs::remove_dir_all(dir);
}

/// Stored offsets are deleted with their group, partition or topic. A successor with the same name
/// or id starts at the first message, also after a restart.
#[test]
fn stored_offsets_are_deleted_with_their_group_partition_or_topic() {
    let dir = fresh_dir("consumers_deleted");
    let engine = builder(&dir, 1).open().expect("a fresh directory opens");
    let client = engine.client();
    let config = TopicConfig { partitions: 2, ..small_segments_config() };
    create_topic(&client, config.clone());
    let last = PartitionId { partition: 1, ..PARTITION };
    let fill = |client: &Client| {
        for id in [PARTITION, last] {
            (0..12).for_each(|tag| append_tagged_batch(client, id, tag, 100));
        }
    };
    let assert_starts_at_zero = |client: &Client, id, key| {
        assert_eq!(client.offset(id, key).wait().expect("it is known"), None, "{id} {key:?}");
        let next = client.poll(id, Poll::next(key)).wait().expect("it is served");
        assert_eq!(next.first_offset(), Some(0), "{id} {key:?}");
    };
    fill(&client);
    let catalog = client.catalog();
    let old = group_key(catalog.create_group(0, 0, "g").wait().expect("it is new").2);
    for id in [PARTITION, last] {
        for key in [old, consumer_key(7)] {
            client.store_offset(id, key, 10, Ack::Durable).wait().expect("it is there");
        }
    }
    catalog.delete_group(0, 0, "g").wait().expect("it is there");
    let new = group_key(catalog.create_group(0, 0, "g").wait().expect("it is new").2);
    assert_ne!(old, new, "group ids are never reused");
    let stored = || client.offset(PARTITION, old).wait().expect("it is known");
    until("the old group's offset is deleted", stored, Option::is_none);
    for key in [old, new] {
        assert_starts_at_zero(&client, PARTITION, key);
    }
    assert_eq!(client.offset(PARTITION, consumer_key(7)).wait().expect("it is known"), Some(10));

    catalog.remove_partitions(0, 0, 1).wait().expect("there are two");
    catalog.add_partitions(0, 0, 1).wait().expect("there is room");
    (0..12).for_each(|tag| append_tagged_batch(&client, last, tag, 100));
    assert_starts_at_zero(&client, last, consumer_key(7));
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_starts_at_zero(&client, PARTITION, new);
    assert_starts_at_zero(&client, last, consumer_key(7));
    assert_eq!(client.offset(PARTITION, consumer_key(7)).wait().expect("it is known"), Some(10));
    client.store_offset(last, consumer_key(7), 3, Ack::Durable).wait().expect("it is there");
    client.catalog().delete_topic(0, 0).wait().expect("it is there");
    create_topic(&client, config);
    fill(&client);
    for id in [PARTITION, last] {
        assert_starts_at_zero(&client, id, consumer_key(7));
    }
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    for id in [PARTITION, last] {
        assert_starts_at_zero(&client, id, consumer_key(7));
    }
    engine.close_blocking().expect("nothing is wrong");
}

/// A crash may happen after the catalog has deleted a group but before the partitions have deleted
/// its offsets. Those offsets must not hold back retention for ever.
#[test]
fn offsets_of_deleted_groups_are_deleted_at_startup() {
    let dir = fresh_dir("consumers_ghosts");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_tagged_batch(&client, PARTITION, 1, 10);
    let (_, _, id) = client.catalog().create_group(0, 0, "g").wait().expect("it is new");
    let (_, _, gone) = client.catalog().create_group(0, 0, "gone").wait().expect("it is new");
    let keys = [group_key(id), group_key(gone), consumer_key(gone)];
    for key in keys {
        client.store_offset(PARTITION, key, 0, Ack::Durable).wait().expect("it is there");
    }
    let file = super::support::partition_dir(&dir, PARTITION).join("consumer_offsets");
    let before_deletion = std::fs::read(&file).expect("it was stored");
    client.catalog().delete_group(0, 0, gone).wait().expect("it is there");
    engine.close_blocking().expect("nothing is wrong");
    std::fs::write(file, before_deletion).expect("it is closed");
    let engine = builder(&dir, 1).open().expect("what was closed opens");
    let client = engine.client();
    let stored = keys.map(|key| client.offset(PARTITION, key).wait().expect("it is known"));
    assert_eq!(stored, [Some(0), None, Some(0)]);
    engine.close_blocking().expect("nothing is wrong");
}
