//! Partitions that get their directory on first use, and `open_lazily`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::error::{AppendError, PollError};
use corelog::internal::{OffsetError, Scope, rebuild_catalog};
use corelog::{Ack, Client, Poll, TopicConfig};
use corelog_testkit::wait::until;

use crate::journal_support::*;
use crate::support::*;
use futures_lite::future::block_on;

/// Returns the numbers of the first topic's partitions that have a directory.
fn partitions_with_directories(dir: &Path) -> Vec<u32> {
    (0..64).filter(|number| partition_dir(dir, nth_partition(*number)).exists()).collect()
}

fn unopened_partition_count(client: &Client) -> usize {
    client.totals().wait().unwrap().shards.iter().map(|shard| shard.deferred).sum()
}

fn message_counts(client: &Client, scope: Scope) -> Vec<u64> {
    client.figures(scope).wait().unwrap().iter().map(|(_, figures)| figures.messages).collect()
}

#[test]
fn unused_partitions_have_statistics_but_no_directory() {
    let dir = fresh_dir("lazy_figures").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) = open_with_partitions(journaled_builder(&dir, 2), 4);
    ledger.append_and_record(&client, &[nth_partition(2)], 3, 100);
    let check = |client: &Client| {
        for scope in [Scope::All, Scope::Stream(0), Scope::Topic { stream: 0, topic: 0 }] {
            assert_eq!(message_counts(client, scope), [0, 0, 3, 0]);
        }
        assert_eq!(message_counts(client, Scope::Partition(PARTITION)), [0]);
        let shards = client.stats().wait().unwrap().shards;
        assert_eq!(shards.iter().map(|shard| shard.partitions.len()).sum::<usize>(), 1);
        assert_eq!(
            (unopened_partition_count(client), partitions_with_directories(&dir)),
            (3, vec![2])
        );
    };
    check(&client);
    engine.close_blocking().unwrap();
    let (engine, client) = open_engine(journaled_builder(&dir, 3));
    let opened = engine.opened();
    assert_eq!((opened.partitions, opened.deferred, opened.not_clean.len()), (4, 3, 0));
    check(&client);
    engine.close_blocking().unwrap();
    assert!(rebuild_catalog(&dir, TopicConfig::default()).unwrap().missing.is_empty());

    // Directories are created lazily only if the journal is enabled. A startup without it creates
    // the missing ones.
    let (engine, client) = open_engine(builder(&dir, 1));
    assert_eq!(
        (engine.opened().partitions, partitions_with_directories(&dir)),
        (4, vec![0, 1, 2, 3])
    );
    ledger.append_and_record(&client, &first_partitions(4), 1, 100);
    engine.close_blocking().unwrap();
    assert_eq!(catalog_format_version(&dir), 3);
}

#[test]
fn an_unused_partition_handles_any_first_request_like_an_empty_partition() {
    let me = ConsumerKey::numbered(1);
    let results = |is_on: bool| {
        let dir = fresh_dir(&format!("lazy_first_{is_on}"));
        let (_engine, client) = open_with_partitions(journaled_builder(&dir, 2).journal(is_on), 10);
        let appended = append_one(&client, nth_partition(0), 0, 1, Ack::Durable);
        assert_eq!(appended.base_offset, 0);
        assert!(polled(&client, nth_partition(1), Poll::first()).is_empty());
        assert_eq!(client.offset(nth_partition(2), me).wait().unwrap(), None);
        assert_eq!(client.watermarks(nth_partition(3)).wait().unwrap().appended(), 0);
        client.flush(nth_partition(4), Ack::Durable).wait().unwrap();
        client.delete_segments(nth_partition(5), 1).wait().unwrap();
        assert_eq!(client.log(nth_partition(6)).bounds().wait().unwrap().end, 0);
        let stored = client.store_offset(nth_partition(7), me, 5, Ack::Durable).wait();
        assert!(matches!(stored, Err(OffsetError::Storage(_))), "{stored:?}");
        let reopened = client.reopen_partition(nth_partition(8)).wait();
        let unknown = client.poll(nth_partition(10), Poll::first()).wait();
        assert!(matches!(unknown, Err(PollError::UnknownPartition(_))));
        assert!(partitions_with_directories(&dir).starts_with(&[0, 1, 2, 3, 4, 5, 6, 7]));
        assert_eq!(partitions_with_directories(&dir).contains(&9), !is_on);
        format!("{stored:?} {reopened:?}")
    };
    assert_eq!(results(true), results(false));
}

#[test]
fn requests_keep_their_order_while_the_partition_directory_is_being_created() {
    let dir = fresh_dir("lazy_order");
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1), 1);
    let waiting = client.poll(PARTITION, Poll::first().max_wait(Duration::from_secs(30)));
    let sent: Vec<_> = (0..100).map(|tag| tagged_batch(tag, 1, 100)).collect();
    let calls: Vec<_> =
        sent.iter().map(|b| client.append(PARTITION, b.clone(), Ack::Appended)).collect();
    let flushed = client.flush(PARTITION, Ack::Durable);
    let pending = sent.into_iter().zip(calls);
    let sent: Vec<_> = pending
        .map(|(bytes, call)| SentBatch { bytes, acknowledgement: call.wait().unwrap() })
        .collect();
    flushed.wait().unwrap();
    assert_eq!(client.watermarks(PARTITION).wait().unwrap().durable(), 100);
    assert_eq!(waiting.wait().unwrap().first_offset(), Some(0));
    assert!(sent.iter().map(|sent| sent.acknowledgement.base_offset).eq(0..100));
    assert_stored(&client, PARTITION, &sent);
}

#[test]
fn code_on_a_shard_can_be_the_first_to_use_a_partition() {
    let dir = fresh_dir("lazy_on_shard");
    let (engine, _client) = open_with_partitions(journaled_builder(&dir, 2), 4);
    let results = engine.run_on_shard(0, |shard| async move {
        let mut offsets = Vec::new();
        // In each pair, one partition belongs to this shard and one to the other shard.
        for id in [nth_partition(0), nth_partition(1)] {
            let calls =
                [0, 1, 2].map(|tag| shard.append(id, tagged_batch(tag, 1, 100), Ack::Durable));
            for call in calls {
                offsets.push(call.await.unwrap().base_offset);
            }
        }
        for id in [nth_partition(2), nth_partition(3)] {
            offsets.push(shard.poll(id, Poll::first()).await.unwrap().next_offset());
        }
        offsets
    });
    assert_eq!(block_on(results).unwrap(), [0, 1, 2, 0, 1, 2, 0, 0]);
    assert_eq!(partitions_with_directories(&dir), [0, 1, 2, 3]);
}

#[test]
fn appends_to_unused_partitions_survive_an_immediate_close() {
    let dir = fresh_dir("lazy_close");
    let (engine, client) = open_with_partitions(journaled_builder(&dir, 2), 16);
    let bytes = tagged_batch(0, 1, 100);
    let send = |id| (id, client.append(id, bytes.clone(), Ack::Durable));
    let calls: Vec<_> = first_partitions(16).into_iter().map(send).collect();
    engine.close_blocking().unwrap();
    let mut ledger = AckedBatches::default();
    for (id, call) in calls {
        ledger.0.insert(
            id,
            vec![SentBatch { bytes: bytes.clone(), acknowledgement: call.wait().unwrap() }],
        );
    }
    let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    ledger.assert_stored(&client);
}

#[test]
fn a_lost_directory_is_distinguished_from_one_that_was_never_created() {
    let dir = fresh_dir("lazy_lost").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) = open_with_partitions(journaled_builder(&dir, 1), 2);
    ledger.append_and_record(&client, &[PARTITION], 1, 70_000);
    let crashed = copy_as_crash_image(&client, &dir, "crashed");
    engine.close_blocking().unwrap();
    for dir in [dir, crashed] {
        fs::remove_dir_all(partition_dir(&dir, PARTITION)).unwrap();
        for (is_on, is_lazy) in [(true, false), (true, true), (false, false)] {
            let builder = journaled_builder(&dir, 1).journal(is_on).open_lazily(is_lazy);
            let (engine, client) = open_engine(builder);
            let failed = engine.opened().not_clean.iter().filter(|(_, result)| result.is_err());
            assert_eq!(failed.count(), usize::from(!is_lazy));
            let error =
                client.append(PARTITION, tagged_batch(0, 1, 1), Ack::Durable).wait().unwrap_err();
            assert!(matches!(error, AppendError::PartitionFailed(_)), "{error}");
            assert_eq!(partitions_with_directories(&dir), if is_on { vec![] } else { vec![1] });
        }
    }
}

#[test]
fn a_failed_directory_creation_is_retried_by_the_next_request() {
    let dir = fresh_dir("lazy_retry").join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1), 1);
    fs::write(dir.join("streams"), "in the way").unwrap();
    let refused = client.append(PARTITION, tagged_batch(0, 1, 100), Ack::Durable).wait();
    assert!(matches!(refused, Err(AppendError::PartitionFailed(_))), "{refused:?}");
    until("it is deferred again", || unopened_partition_count(&client), |deferred| *deferred == 1);
    fs::remove_file(dir.join("streams")).unwrap();
    ledger.append_and_record(&client, &[PARTITION], 1, 100);
    ledger.assert_stored(&client);
}

#[test]
fn a_catalog_is_rebuilt_although_most_partitions_were_never_used() {
    let dir = fresh_dir("lazy_sparse").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) = open_with_partitions(journaled_builder(&dir, 1), 1000);
    client.catalog().add_partitions(0, 0, 5).wait().unwrap();
    ledger.append_and_record(&client, &[nth_partition(1004)], 1, 100);
    engine.close_blocking().unwrap();
    fs::remove_file(dir.join("catalog.redb")).unwrap();
    assert_eq!(rebuild_catalog(&dir, TopicConfig::default()).unwrap().topics[0].missing, 1004);
    ledger.assert_stored(&open_engine(journaled_builder(&dir, 1).open_lazily(true)).1);
}

#[test]
fn unused_partitions_can_be_purged_removed_and_deleted() {
    let dir = fresh_dir("lazy_purge").join("data");
    let mut ledger = AckedBatches::default();
    let (engine, client) = open_with_partitions(journaled_builder(&dir, 2), 4);
    let catalog = client.catalog();
    ledger.append_and_record(&client, &[nth_partition(1)], 2, 100);
    catalog.purge_topic(0, 0).wait().unwrap();
    assert_eq!(
        (message_counts(&client, Scope::All), partitions_with_directories(&dir)),
        (vec![0; 4], vec![])
    );
    catalog.remove_partitions(0, 0, 2).wait().unwrap();
    let error =
        client.append(nth_partition(3), tagged_batch(0, 1, 1), Ack::Durable).wait().unwrap_err();
    assert!(matches!(error, AppendError::UnknownPartition(_)), "{error}");
    catalog.add_partitions(0, 0, 1).wait().unwrap();
    ledger.0.clear();
    ledger.append_and_record(&client, &[nth_partition(1), nth_partition(2)], 1, 100);
    assert_eq!(
        (message_counts(&client, Scope::All), unopened_partition_count(&client)),
        (vec![0, 1, 1], 1)
    );

    // A first request that races with the deletion may succeed or fail, but it leaves no directory.
    let deleted = catalog.delete_topic(0, 0);
    let racing = client.poll(PARTITION, Poll::first());
    deleted.wait().unwrap();
    let polled = racing.wait().map(|records| records.messages());
    assert!(matches!(polled, Ok(0) | Err(PollError::UnknownPartition(_))), "{polled:?}");
    assert_eq!((unopened_partition_count(&client), partitions_with_directories(&dir)), (0, vec![]));
    engine.close_blocking().unwrap();
    let (engine, _) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!((engine.opened().partitions, engine.opened().unlisted.len()), (0, 0));
    engine.close_blocking().unwrap();
    assert_eq!(catalog_format_version(&dir), 3);
}

/// Returns a crash image of eight partitions with two batches each.
fn crash_image_with_batches(name: &str, is_journaled: bool) -> (PathBuf, AckedBatches) {
    let dir = fresh_dir(name).join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) =
        open_with_partitions(journaled_builder(&dir, 2).journal(is_journaled), 8);
    ledger.append_and_record(&client, &first_partitions(8), 2, 100);
    (copy_as_crash_image(&client, &dir, "crashed"), ledger)
}

#[test]
fn open_lazily_recovers_each_partition_before_its_first_request() {
    for is_on in [false, true] {
        let (dir, mut ledger) = crash_image_with_batches(&format!("lazily_{is_on}"), is_on);
        let (engine, client) =
            open_engine(journaled_builder(&dir, 2).journal(is_on).open_lazily(true));
        let opened = engine.opened();
        assert_eq!((opened.partitions, opened.deferred, opened.not_clean.len()), (8, 8, 0));
        ledger.append_and_record(&client, &[nth_partition(7)], 1, 100);
        assert_eq!(message_counts(&client, Scope::All), [2, 2, 2, 2, 2, 2, 2, 3]);
        ledger.assert_stored(&client);
        engine.close_blocking().unwrap();
        assert_eq!(catalog_format_version(&dir), 3);
    }
}

#[test]
fn open_lazily_opens_partitions_in_the_background_and_then_starts_the_journal() {
    let (dir, mut ledger) = crash_image_with_batches("lazily_sweep", true);
    let (_engine, client) = open_engine(journaled_builder(&dir, 2).open_lazily(true));
    let active = || sum_journal_statistic(&client, |stats| stats.is_active.into());
    until("every journal is active", active, |active| *active == 2);
    assert_eq!(unopened_partition_count(&client), 0);
    ledger.append_and_record(&client, &first_partitions(8), 1, 100);
    let (engine, client) = open_engine(builder(&copy_as_crash_image(&client, &dir, "again"), 1));
    assert_eq!(replayed_batch_count(&engine), 8);
    ledger.assert_stored(&client);
}

#[test]
fn the_journal_starts_even_if_requests_open_all_partitions_first() {
    let dir = fresh_dir("lazily_overtaken").join("data");
    let mut ledger = AckedBatches::default();
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1), 140);
    ledger.append_and_record(&client, &first_partitions(140), 1, 100);
    let (_engine, client) = open_engine(
        journaled_builder(&copy_as_crash_image(&client, &dir, "crashed"), 1).open_lazily(true),
    );
    ledger.append_and_record(&client, &first_partitions(140), 1, 100);
    let active = || sum_journal_statistic(&client, |stats| stats.is_active.into());
    until("every journal is active", active, |active| *active == 1);
}

#[test]
fn open_lazily_may_be_followed_at_once_by_a_close_a_backup_or_a_purge() {
    for step in ["close", "backup", "purge"] {
        let (mut dir, mut ledger) = crash_image_with_batches(&format!("lazily_{step}"), true);
        let (engine, client) = open_engine(builder(&dir, 2).open_lazily(true));
        match step {
            "backup" => dir = client.backup(dir.with_file_name(step)).wait().unwrap().path,
            "purge" => {
                client.catalog().purge_topic(0, 0).wait().unwrap();
                ledger.0.values_mut().for_each(Vec::clear);
            }
            _ => {}
        }
        engine.close_blocking().unwrap();
        assert_eq!(
            (catalog_format_version(&dir), dir.join("journal").exists()),
            (3, false),
            "{step}"
        );
        let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
        ledger.assert_stored(&client);
    }
}

#[test]
fn with_lazy_opening_consumer_offsets_into_journaled_batches_survive_a_restart() {
    let (dir, _) = crash_image_with_batches("lazily_offsets", true);
    let me = ConsumerKey::numbered(1);
    for stored in [None, Some(1)] {
        let (_engine, client) = open_engine(journaled_builder(&dir, 2).open_lazily(true));
        client.store_offset(nth_partition(0), me, 1, Ack::Durable).wait().unwrap();
        assert_eq!(client.offset(nth_partition(1), me).wait().unwrap(), stored);
        let records = polled(&client, nth_partition(1), Poll::first().auto_commit(me));
        assert_eq!(records.messages(), 2);
    }
}
