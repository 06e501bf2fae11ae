//! Restores that are read-only, whose bucket has no catalog, or whose target directory already has
//! messages.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corelog::consumers::OnGap;
use corelog::internal::format::{gap_file_name, segment_file_name};
use corelog::internal::{RestoreError, restore_read_only};
use corelog::tier::restore;
use corelog::{Ack, PartitionId, Poll};
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use super::fault_injection::fault_injecting_tier;
use super::{
    SECOND_TOPIC_PARTITION, add_topic, bucket_checksums, consumer_key, file_checksums,
    fixture_with_backup, run_with_bucket, run_without_bucket, tier_with_users_file, try_take_over,
    upload_all, upload_and_restore,
};
use crate::support::{
    Fixture, PARTITION, append, assert_messages, create_orders_topic, open_with_client,
};

#[test]
fn a_read_only_restore_serves_polls_without_writing_and_can_take_over_later() {
    let fixture = fixture_with_backup();
    let has_written = Arc::new(AtomicBool::new(false));
    let noted = Arc::clone(&has_written);
    let watched = fault_injecting_tier(&fixture, move |_, is_write| {
        noted.fetch_or(is_write, Ordering::Relaxed);
        Ok(Duration::ZERO)
    });
    for name in ["drill", "standby"] {
        restore_read_only(fixture.path(name), &watched).unwrap();
    }
    let (engine, client) = fixture.open_with("drill", watched.delete_after(Duration::ZERO));
    assert_messages(&client, PARTITION, 0..4, 1);
    client.catalog().delete_stream("shop").wait().unwrap();
    upload_all(&fixture, "old");
    drop(engine);
    assert!(!has_written.load(Ordering::Relaxed));
    try_take_over(&fixture, "standby").unwrap();
    assert_messages(&upload_and_restore(&fixture, "standby").1, PARTITION, 0..6, 1);
}

#[test]
fn a_bucket_without_a_catalog_can_be_restored_and_then_taken_back_by_its_first_owner() {
    let fixture = Fixture::new();
    let third = PartitionId::new(0, 0, 2);
    run_without_bucket(&fixture, "old", |client| {
        create_orders_topic(client, 3, 1 << 20);
        add_topic(client, "unused");
        add_topic(client, "returns");
        for (id, writer) in [(PARTITION, 1), (third, 2), (PartitionId::new(0, 2, 0), 3)] {
            append(client, id, 0..2, writer);
        }
        client.store_offset(third, consumer_key(), 1, Ack::Durable).wait().unwrap();
    });
    upload_all(&fixture, "old");
    block_on(fixture.store.delete("catalog")).unwrap();
    let before = bucket_checksums(&fixture);
    assert!(
        restore_read_only(fixture.path("drill"), &tier_with_users_file(&fixture))
            .unwrap()
            .is_catalog_rebuilt
    );
    assert_eq!(bucket_checksums(&fixture), before);
    block_on(fixture.store.put("catalog", "junk".into())).unwrap();
    assert!(
        restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap().is_catalog_rebuilt
    );
    for name in ["drill", "new"] {
        run_with_bucket(&fixture, name, |client| {
            for (id, writer) in [(PARTITION, 1), (third, 2), (SECOND_TOPIC_PARTITION, 3)] {
                assert_messages(client, id, 0..2, writer);
            }
            assert_eq!(client.offset(third, consumer_key()).wait().unwrap(), Some(1));
        });
    }
    upload_all(&fixture, "new");
    try_take_over(&fixture, "old").unwrap();
    let (_engine, client) = upload_and_restore(&fixture, "old");
    assert_messages(&client, client.catalog().partition("shop", "returns", 0).unwrap(), 0..2, 3);
}

#[test]
fn a_repeated_restore_deletes_nothing_that_was_put_into_its_directory() {
    let fixture = fixture_with_backup();
    fs::write(fixture.path("backup/RESTORE-INCOMPLETE"), "").unwrap();
    let before = file_checksums(&fixture.path("backup"));
    assert!(matches!(
        restore(fixture.path("backup"), &tier_with_users_file(&fixture)),
        Err(RestoreError::NotEmpty { .. })
    ));
    assert_eq!(file_checksums(&fixture.path("backup")), before);
    fs::rename(fixture.path("backup/streams"), fixture.path("backup/saved")).unwrap();
    let before = file_checksums(&fixture.path("backup/saved"));
    restore(fixture.path("backup"), &tier_with_users_file(&fixture)).unwrap();
    assert_eq!(file_checksums(&fixture.path("backup/saved")), before);
}

#[test]
fn offsets_accepted_as_lost_are_still_skipped_after_a_hand_over_restore_or_take_over() {
    let fixture = fixture_with_backup();
    run_without_bucket(&fixture, "old", |client| append(client, PARTITION, 6..14, 1));
    let partition = fixture.path("old/streams/0/topics/0/partitions/0");
    fs::remove_file(partition.join(segment_file_name(8))).unwrap();
    fs::write(partition.join(gap_file_name(&(8..12))), "").unwrap();
    upload_all(&fixture, "old");
    restore_read_only(fixture.path("drill"), &tier_with_users_file(&fixture)).unwrap();
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    try_take_over(&fixture, "backup").unwrap();
    for name in ["drill", "new", "backup"] {
        let (_engine, client) = open_with_client(
            fixture.builder(name).tier(tier_with_users_file(&fixture)).on_gap(OnGap::SkipRepaired),
        );
        let records = client.poll(PARTITION, Poll::offset(8)).wait().expect(name);
        assert_eq!(records.iter().next().unwrap().unwrap().offset(), 12, "{name}");
    }
}

#[test]
fn a_restore_serves_a_topic_that_is_newer_than_the_buckets_catalog() {
    let fixture = fixture_with_backup();
    let older = fixture.bucket_catalog_bytes().unwrap();
    run_without_bucket(&fixture, "old", |client| {
        add_topic(client, "returns");
        append(client, SECOND_TOPIC_PARTITION, 0..2, 2);
    });
    upload_all(&fixture, "old");
    block_on(fixture.store.put("catalog", older)).unwrap();
    let before = bucket_checksums(&fixture);
    let drill = restore_read_only(fixture.path("drill"), &tier_with_users_file(&fixture)).unwrap();
    assert_eq!((drill.placeholder_streams, bucket_checksums(&fixture)), (vec![1], before));
    let restored = restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    assert_eq!((restored.placeholder_streams, restored.unlisted), (vec![1], vec![]));
    let (_engine, client) = upload_and_restore(&fixture, "new");
    assert_messages(&client, client.catalog().partition("shop", "orders", 0).unwrap(), 0..6, 1);
    assert_messages(&client, PartitionId::new(1, 0, 0), 0..2, 2);
}

#[test]
fn a_restore_refuses_a_new_directory_that_already_has_a_message() {
    let fixture = fixture_with_backup();
    let builder = fixture.builder("new").journal(true).journal_bytes(1 << 20).journal_above(0);
    let (engine, client) = open_with_client(builder.tier(tier_with_users_file(&fixture)));
    until("refused", || client.tier_status_if_new().unwrap(), |it| it.needs_restore);
    create_orders_topic(&client, 1, 1 << 20);
    let batch = corelog::BatchBuilder::build([corelog::Message::new(b"kept")]).unwrap();
    client.append(PARTITION, batch, Ack::Durable).wait().unwrap();
    fs::create_dir(fixture.path("journaled")).unwrap();
    for part in ["new/journal", "new/tier-owner.new"] {
        super::copy_path(&fixture, part, "journaled");
    }
    engine.close_blocking().unwrap();
    for name in ["journaled", "new"] {
        let refused = restore(fixture.path(name), &tier_with_users_file(&fixture));
        assert!(matches!(refused, Err(RestoreError::NotEmpty { .. })), "{name}");
    }
}
