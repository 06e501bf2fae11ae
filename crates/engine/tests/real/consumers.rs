//! Consumer offsets: storing them, resuming from them, and how they hold back retention.

use std::thread;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::internal::{OffsetError, storage};
use corelog::{Ack, Client, PartitionId, Poll, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::*;

const CONSUMER: ConsumerKey = ConsumerKey::numbered(7);

fn append_tagged_batch(client: &Client, id: PartitionId, tag: u64, len: usize) {
    append_one(client, id, tag, len, Ack::Written);
}

#[test]
fn a_consumer_resumes_from_its_stored_offset_after_a_restart() {
    let dir = fresh_dir("consumers_go_on");
    let (engine, client) = open_with_topic(&dir, 2, TopicConfig::default());
    let made = client.catalog().create_group(0, 0, "readers").wait().expect("it is new");
    let readers = ConsumerKey::group(made.2);
    for tag in 0..10 {
        append_tagged_batch(&client, PARTITION, tag, 100);
    }
    let next = |client: &Client, key| {
        let poll = Poll::next(key).auto_commit(key).max_messages(4);
        polled(client, PARTITION, poll).first_offset()
    };
    assert_eq!([next(&client, readers), next(&client, readers)], [Some(0), Some(4)]);
    assert_eq!(client.offset(PARTITION, readers).wait().expect("it is known"), Some(7));
    client.store_offset(PARTITION, CONSUMER, 2, Ack::Durable).wait().expect("it is there");
    let error = client.store_offset(PARTITION, CONSUMER, 10, Ack::Durable).wait().unwrap_err();
    let OffsetError::Storage(storage::OffsetError::OutOfRange { last: Some(9), .. }) = error else {
        panic!("{error}")
    };
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(next(&client, readers), Some(8));
    assert_eq!(next(&client, CONSUMER), Some(3));
    assert_eq!(next(&client, ConsumerKey::numbered(8)), Some(0));
    client.delete_offset(PARTITION, CONSUMER, Ack::Durable).wait().expect("it is there");
    let error = client.delete_offset(PARTITION, CONSUMER, Ack::Durable).wait().unwrap_err();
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
    let (engine, client) = open_with_topic(&dir, 2, default_partitions(PARTITIONS));
    let (_, _, readers) = client.catalog().create_group(0, 0, "readers").wait().expect("new");
    let ids = (0..PARTITIONS).map(nth_partition);
    let ids: Vec<_> = ids.collect();
    let store = |client: &Client, id, offset: u64| {
        append_tagged_batch(client, id, offset, 100);
        append_tagged_batch(client, id, offset, 100);
        client.store_offset(id, CONSUMER, offset, Ack::Durable).wait().expect("it is there");
        let of_group =
            client.store_offset(id, ConsumerKey::group(readers), offset + 1, Ack::Appended);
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
            let own = stored(CONSUMER);
            let of_group = stored(ConsumerKey::group(readers));
            assert_eq!((own, of_group), (Some(round - 1), Some(round)), "{id} on {shards}");
            let next = polled(&client, *id, Poll::next(CONSUMER));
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
        shard.store_offset(PARTITION, CONSUMER, 0, Ack::Durable).await?;
        let stored = shard.offset(PARTITION, CONSUMER).await?;
        shard.delete_offset(PARTITION, CONSUMER, Ack::Appended).await?;
        Ok::<_, OffsetError>((stored, shard.offset(PARTITION, CONSUMER).await?))
    });
    let stored = futures_lite::future::block_on(stored).expect("it ran").expect("it is stored");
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
        polled(&waiter, PARTITION, poll).messages()
    });
    until("the poll waits", polls, |polls| *polls == 1);
    append_tagged_batch(&client, PARTITION, 1, 10);
    assert_eq!(waiting.join().expect("it was answered"), 1);

    // Another thread's poll would count as in flight before it has reached the mailbox.
    let waiting = client.poll(PARTITION, Poll::offset(1).max_wait(Duration::from_secs(3_600)));
    until("the poll waits", polls, |polls| *polls == 1);
    engine.close_blocking().expect("nothing is wrong");
    // The poll ends normally with no messages, instead of failing when the shard stops.
    assert_eq!(waiting.wait().expect("it is served").messages(), 0);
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
    let before = segment_count(&dir, PARTITION);
    assert!(before >= 4, "{before} segments");
    client
        .store_offset(PARTITION, ConsumerKey::group(id), 0, Ack::Durable)
        .wait()
        .expect("it is there");
    assert_eq!(client.delete_segments(PARTITION, 1).wait().expect("nothing is wrong").segments, 0);

    update_option(&client, 0, "message_expiry", "1us");
    wait_for_segment_count(&dir, PARTITION, |count| count != before);
    wait_for_retention_pass(&client);
    assert_eq!(
        segment_count(&dir, PARTITION),
        before + 1,
        "rolled by age; the group has read one message"
    );
    catalog.delete_group(0, 0, "readers").wait().expect("it is there");
    wait_for_segment_count(&dir, PARTITION, |count| count == 1);
    assert!(polled(&client, PARTITION, Poll::first()).is_empty());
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
    let (engine, client) = open_with_topic(&dir, 1, small_partitions(2));
    for tag in 0..30 {
        append_tagged_batch(&client, PARTITION, tag, 1 << 20);
    }
    let before = segment_count(&dir, PARTITION);
    wait_for_retention_pass(&client);
    assert_eq!(segment_count(&dir, PARTITION), before, "a new topic has no limit");
    let update = |size| update_option(&client, 0, "max_topic_size", size);
    update("30 MiB");
    wait_for_segment_count(&dir, PARTITION, |count| count <= 17);
    wait_for_retention_pass(&client);
    assert!(
        segment_count(&dir, PARTITION) >= 13,
        "and no others: {}",
        segment_count(&dir, PARTITION)
    );
    update("unlimited");
    let left = segment_count(&dir, PARTITION);
    for tag in 30..40 {
        append_tagged_batch(&client, PARTITION, tag, 1 << 20);
    }
    wait_for_retention_pass(&client);
    assert!(segment_count(&dir, PARTITION) >= left + 9, "without a limit nothing is deleted");
    engine.close_blocking().expect("nothing is wrong");
    let _ = std::fs::remove_dir_all(dir);
}

/// Stored offsets are deleted with their group, partition or topic. A successor with the same name
/// or id starts at the first message, also after a restart.
#[test]
fn stored_offsets_are_deleted_with_their_group_partition_or_topic() {
    let dir = fresh_dir("consumers_deleted");
    let (engine, client) = open_engine(builder(&dir, 1));
    let config = small_partitions(2);
    create_topic(&client, config.clone());
    let last = nth_partition(1);
    let fill = |client: &Client| {
        for id in [PARTITION, last] {
            (0..12).for_each(|tag| append_tagged_batch(client, id, tag, 100));
        }
    };
    let assert_starts_at_zero = |client: &Client, id, key| {
        assert_eq!(client.offset(id, key).wait().expect("it is known"), None, "{id} {key:?}");
        let next = polled(client, id, Poll::next(key));
        assert_eq!(next.first_offset(), Some(0), "{id} {key:?}");
    };
    fill(&client);
    let catalog = client.catalog();
    let old = ConsumerKey::group(catalog.create_group(0, 0, "g").wait().expect("it is new").2);
    for id in [PARTITION, last] {
        for key in [old, CONSUMER] {
            client.store_offset(id, key, 10, Ack::Durable).wait().expect("it is there");
        }
    }
    catalog.delete_group(0, 0, "g").wait().expect("it is there");
    let new = ConsumerKey::group(catalog.create_group(0, 0, "g").wait().expect("it is new").2);
    assert_ne!(old, new, "group ids are never reused");
    let stored = || client.offset(PARTITION, old).wait().expect("it is known");
    until("the old group's offset is deleted", stored, Option::is_none);
    for key in [old, new] {
        assert_starts_at_zero(&client, PARTITION, key);
    }
    assert_eq!(client.offset(PARTITION, CONSUMER).wait().expect("it is known"), Some(10));

    catalog.remove_partitions(0, 0, 1).wait().expect("there are two");
    catalog.add_partitions(0, 0, 1).wait().expect("there is room");
    (0..12).for_each(|tag| append_tagged_batch(&client, last, tag, 100));
    assert_starts_at_zero(&client, last, CONSUMER);
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_starts_at_zero(&client, PARTITION, new);
    assert_starts_at_zero(&client, last, CONSUMER);
    assert_eq!(client.offset(PARTITION, CONSUMER).wait().expect("it is known"), Some(10));
    client.store_offset(last, CONSUMER, 3, Ack::Durable).wait().expect("it is there");
    client.catalog().delete_topic(0, 0).wait().expect("it is there");
    create_topic(&client, config);
    fill(&client);
    for id in [PARTITION, last] {
        assert_starts_at_zero(&client, id, CONSUMER);
    }
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    for id in [PARTITION, last] {
        assert_starts_at_zero(&client, id, CONSUMER);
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
    let keys = [ConsumerKey::group(id), ConsumerKey::group(gone), ConsumerKey::numbered(gone)];
    for key in keys {
        client.store_offset(PARTITION, key, 0, Ack::Durable).wait().expect("it is there");
    }
    let file = partition_dir(&dir, PARTITION).join("consumer_offsets");
    let before_deletion = std::fs::read(&file).expect("it was stored");
    client.catalog().delete_group(0, 0, gone).wait().expect("it is there");
    engine.close_blocking().expect("nothing is wrong");
    std::fs::write(file, before_deletion).expect("it is closed");
    let (engine, client) = open_engine(builder(&dir, 1));
    let stored = keys.map(|key| client.offset(PARTITION, key).wait().expect("it is known"));
    assert_eq!(stored, [Some(0), None, Some(0)]);
    engine.close_blocking().expect("nothing is wrong");
}
