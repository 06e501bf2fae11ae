//! When a data directory takes over a bucket, the local catalog is merged with the bucket's. So are
//! the files that the application keeps in the bucket, such as `users`.

use std::fs;
use std::time::Duration;

use corelog::internal::format::tier::{RemoteCatalog, RemoteManifest};
use corelog::internal::{Adjustment, HandOverError, TakeOverError, hand_over, rebuild_catalog};
use corelog::tier::restore;
use corelog::{Ack, Client, PartitionId, TopicConfig};
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, Store};
use futures_lite::future::block_on;

use super::{
    SECOND_TOPIC_PARTITION, add_topic, consumer_key, copy_path, expect_take_over_error,
    file_checksums, fixture_with_backup, run_with_bucket, run_without_bucket,
    take_over_keeping_local_logs, tier_with_users_file, try_take_over, upload_all,
    upload_and_restore,
};
use crate::support::{
    Fixture, PARTITION, append, assert_messages, wait_for_catalog_upload, wait_for_evicted_segments,
};

/// Leaves the bucket as releases up to 0.1.6 did after `work` on the copied directory `name`: with
/// all its objects, and with a marked catalog that records no deletion.
fn run_as_unconfirmed_owner(fixture: &Fixture, name: &str, work: impl FnOnce(&Client)) {
    fs::create_dir(fixture.path(name).join("tier-confirm")).unwrap();
    let tier = tier_with_users_file(fixture).delete_after(Duration::from_secs(3600));
    let (engine, client) = fixture.open_with(name, tier);
    work(&client);
    engine.close_blocking().unwrap();
    let mut catalog = RemoteCatalog::decode(&fixture.bucket_catalog_bytes().unwrap()).unwrap();
    catalog.ended.clear();
    catalog.files.push(("tier-owner.unconfirmed".to_owned(), Vec::new()));
    block_on(fixture.store.put("catalog", catalog.encode().into())).unwrap();
}

#[test]
fn a_bucket_take_over_merges_local_and_bucket_streams_topics_groups_and_files() {
    let fixture = fixture_with_backup();
    let added = PartitionId::new(0, 0, 1);
    run_without_bucket(&fixture, "old", |client| {
        add_topic(client, "returns");
        client.catalog().add_partitions("shop", "orders", 1).wait().unwrap();
        client.catalog().create_group("shop", "orders", "billing").wait().unwrap();
        client.catalog().rename_stream("shop", "store").wait().unwrap();
        append(client, SECOND_TOPIC_PARTITION, 0..2, 1);
        append(client, added, 0..1, 1);
    });
    fs::write(fixture.path("old/users"), "alice, bob").unwrap();
    upload_all(&fixture, "old");
    run_without_bucket(&fixture, "backup", |client| {
        drop(client.catalog().create_stream("store").wait().unwrap())
    });
    let taken = try_take_over(&fixture, "backup").unwrap();
    assert_eq!(taken.renamed, [("store".to_owned(), "stream-1-1".to_owned())]);
    assert_eq!(fs::read(fixture.path("backup/users.old-1")).unwrap(), b"alice");
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert_eq!(fs::read(fixture.path("proof/users")).unwrap(), b"alice, bob");
    assert!(client.catalog().group("store", "orders", "billing").is_some());
    assert!(client.catalog().stream("stream-1-1").is_some());
    assert_messages(&client, SECOND_TOPIC_PARTITION, 0..2, 1);
    assert_messages(&client, added, 0..1, 1);
}

#[test]
fn taking_the_bucket_back_from_a_copied_data_directory_undoes_the_copys_deletions() {
    let fixture = fixture_with_backup();
    run_without_bucket(&fixture, "old", |client| {
        add_topic(client, "returns");
        client.catalog().create_group("shop", "returns", "billing").wait().unwrap();
        append(client, SECOND_TOPIC_PARTITION, 0..2, 1);
    });
    upload_all(&fixture, "old");
    copy_path(&fixture, "old", "copy");
    fs::write(fixture.path("copy/users"), "nobody").unwrap();
    run_as_unconfirmed_owner(&fixture, "copy", |client| {
        client.store_offset(PARTITION, consumer_key(), 5, Ack::Durable).wait().unwrap();
        let key = format!("{}/manifest", fixture.incarnations_in_bucket()[0]);
        let manifest = || block_on(fixture.store.get(&key)).unwrap().0;
        let decoded =
            || RemoteManifest::decode(&manifest(), fixture.incarnations_in_bucket()[0]).unwrap();
        until("published", || decoded().offsets, |offsets| !offsets.is_empty());
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        client.catalog().purge_topic("shop", "returns").wait().unwrap();
        client.catalog().delete_group("shop", "returns", "billing").wait().unwrap();
        wait_for_catalog_upload(client);
    });
    assert!(try_take_over(&fixture, "old").unwrap().changes.is_empty());
    let (_engine, client) = upload_and_restore(&fixture, "old");
    assert_messages(&client, PARTITION, 0..6, 1);
    assert_messages(&client, SECOND_TOPIC_PARTITION, 0..2, 1);
    assert_eq!(client.offset(PARTITION, consumer_key()).wait().unwrap(), None);
    assert!(client.catalog().group("shop", "returns", "billing").is_some());
    assert_eq!(fs::read(fixture.path("proof/users")).unwrap(), b"alice");
}

#[test]
fn a_take_over_revives_the_remaining_data_of_a_topic_deleted_after_the_backup() {
    for (grace, start) in [(Duration::ZERO, 4), (Duration::MAX, 0)] {
        let fixture = fixture_with_backup();
        let incarnation = fixture.incarnations_in_bucket()[0];
        let (engine, client) = fixture.open_with("old", fixture.tier().delete_after(grace));
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        wait_for_catalog_upload(&client);
        if start > 0 {
            fixture.wait_for_object_count(incarnation, 1);
        }
        drop(engine);
        let changes = try_take_over(&fixture, "backup").unwrap().changes;
        assert!(
            matches!(changes[..], [(PARTITION, Adjustment::Revived(at))] if at == start),
            "{changes:?}"
        );
        assert_messages(&upload_and_restore(&fixture, "backup").1, PARTITION, start..6, 1);
    }
}

#[test]
fn a_backup_taking_over_the_bucket_applies_a_later_purge_and_moves_its_old_files_aside() {
    let fixture = fixture_with_backup();
    run_with_bucket(&fixture, "old", |client| {
        client.catalog().purge_topic("shop", "orders").wait().unwrap();
        append(client, PARTITION, 0..2, 2);
    });
    upload_all(&fixture, "old");
    let before = file_checksums(&fixture.path("backup/streams"));
    let changes = try_take_over(&fixture, "backup").unwrap().changes;
    let [(PARTITION, Adjustment::SetAside(kept)), (PARTITION, Adjustment::Added(_))] = &changes[..]
    else {
        panic!("{changes:?}")
    };
    assert_messages(&upload_and_restore(&fixture, "backup").1, PARTITION, 0..2, 2);
    assert!(file_checksums(kept).values().eq(before.values()));
}

#[test]
fn two_different_topics_with_one_id_are_reported_as_diverged() {
    let fixture = fixture_with_backup();
    for (name, writer) in [("old", 1), ("backup", 2)] {
        super::run_without_bucket_allowing_appends(&fixture, name, |client| {
            add_topic(client, name);
            append(client, SECOND_TOPIC_PARTITION, 0..2, writer);
        });
    }
    upload_all(&fixture, "old");
    assert!(
        matches!(expect_take_over_error(&fixture, "backup"), TakeOverError::Diverged(all) if all[0].partition == SECOND_TOPIC_PARTITION)
    );
    let theirs = fixture.incarnations_in_bucket()[1];
    assert_eq!(take_over_keeping_local_logs(&fixture, "backup").unlisted, [theirs]);
    assert_messages(&upload_and_restore(&fixture, "backup").1, SECOND_TOPIC_PARTITION, 0..2, 2);
    assert_eq!(fixture.object_keys(theirs).len(), 3);
    assert!(try_take_over(&fixture, "backup").unwrap().placeholder_streams.is_empty());

    // The objects of the bucket's conflicting topic are in no catalog any more. Recover them as the
    // broker advises: copy them to an empty prefix and restore from there.
    let mut empty = Fixture::new();
    let prefix = empty.path("prefix");
    fs::create_dir_all(prefix.join(theirs.to_string())).unwrap();
    empty.store = Store::open(prefix.to_str().unwrap()).unwrap();
    for key in fixture.object_keys(theirs) {
        fs::write(prefix.join(&key), block_on(fixture.store.get(&key)).unwrap().0).unwrap();
    }
    restore(empty.path("data"), &empty.tier()).unwrap();
    assert_messages(&empty.open("data").1, PARTITION, 0..2, 1);
}

#[test]
fn a_take_over_puts_an_uploaded_topic_that_no_catalog_lists_into_a_placeholder_stream() {
    for is_lost in [true, false] {
        let fixture = fixture_with_backup();
        let older = fixture.bucket_catalog_bytes().unwrap();
        run_without_bucket(&fixture, "old", |client| {
            add_topic(client, "returns");
            append(client, SECOND_TOPIC_PARTITION, 0..2, 2);
        });
        upload_all(&fixture, "old");
        block_on(fixture.store.delete("catalog")).unwrap();
        if !is_lost {
            block_on(fixture.store.put("catalog", older)).unwrap();
        }
        let taken = try_take_over(&fixture, "backup").unwrap();
        assert_eq!((taken.placeholder_streams, taken.unlisted), (vec![1], vec![]));
        assert!(try_take_over(&fixture, "backup").unwrap().changes.is_empty());
        let (_engine, client) = upload_and_restore(&fixture, "backup");
        assert_messages(&client, PARTITION, 0..6, 1);
        assert_messages(&client, PartitionId::new(1, 0, 0), 0..2, 2);
    }
}

#[test]
fn a_take_over_by_a_backup_ignores_names_and_users_uploaded_by_a_copied_data_directory() {
    let fixture = fixture_with_backup();
    fs::write(fixture.path("backup/users"), "alice").unwrap();
    copy_path(&fixture, "old", "copy");
    fs::write(fixture.path("copy/users"), "nobody").unwrap();
    run_as_unconfirmed_owner(&fixture, "copy", |client| {
        client.catalog().rename_stream("shop", "staging").wait().unwrap();
        wait_for_catalog_upload(client);
    });
    assert!(try_take_over(&fixture, "backup").unwrap().is_copy_overruled);
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert!(client.catalog().topic("shop", "orders").is_some());
    assert_eq!(fs::read(fixture.path("proof/users")).unwrap(), b"alice");
}

#[test]
fn a_take_over_replaces_lost_or_damaged_local_and_bucket_metadata() {
    let fixture = fixture_with_backup();
    let manifest = format!("{}/manifest", fixture.incarnations_in_bucket()[0]);
    for is_lost in [true, false] {
        for (file, key) in [("old/tier-owner", "catalog"), ("old/catalog.redb", &manifest)] {
            if is_lost {
                fs::remove_file(fixture.path(file)).unwrap();
                block_on(fixture.store.delete(key)).unwrap();
            } else {
                fs::write(fixture.path(file), "junk").unwrap();
                block_on(fixture.store.put(key, "junk".into())).unwrap();
            }
            if file.ends_with("redb") {
                assert!(
                    expect_take_over_error(&fixture, "old")
                        .to_string()
                        .contains("corelog-broker rebuild-catalog")
                );
                // Without the local copy of the bucket's catalog, a rebuild loses the names.
                fs::remove_file(fixture.path("old/catalog.tier")).unwrap();
                rebuild_catalog(fixture.path("old"), TopicConfig::default()).unwrap();
            }
            assert!(try_take_over(&fixture, "old").unwrap().changes.is_empty());
            upload_all(&fixture, "old");
        }
    }
    let (_engine, client) = upload_and_restore(&fixture, "old");
    assert!(client.catalog().topic("shop", "orders").is_some());
    assert_messages(&client, PARTITION, 0..6, 1);
}

#[test]
fn a_take_over_of_an_unrelated_or_empty_bucket_is_refused() {
    let fixture = fixture_with_backup();
    let other = fixture_with_backup();
    let empty = Fixture::new();
    fs::rename(other.path("old"), fixture.path("other")).unwrap();
    assert!(matches!(expect_take_over_error(&fixture, "other"), TakeOverError::Unrelated));
    block_on(fixture.store.delete("catalog")).unwrap();
    assert!(matches!(expect_take_over_error(&fixture, "other"), TakeOverError::Unrelated));
    assert!(matches!(try_take_over(&fixture, "typo"), Err(TakeOverError::NoData { .. })));

    fs::rename(other.path("backup"), empty.path("other")).unwrap();
    assert!(matches!(expect_take_over_error(&empty, "other"), TakeOverError::EmptyBucket));
    take_over_keeping_local_logs(&empty, "other");
    run_with_bucket(&empty, "other", |client| {
        append(client, PARTITION, 6..9, 1);
        wait_for_evicted_segments(client, 1);
        assert_messages(client, PARTITION, 4..9, 1);
    });
}

#[test]
fn a_cluster_member_can_take_over_a_bucket_only_if_the_bucket_has_no_newer_data() {
    let fixture = fixture_with_backup();
    upload_all(&fixture, "old");
    copy_path(&fixture, "old", "member");
    run_without_bucket(&fixture, "member", |client| {
        client.catalog().import(client.catalog().export()).wait().unwrap()
    });
    try_take_over(&fixture, "member").unwrap();
    let handed =
        hand_over(fixture.builder("member"), &fixture.tier(), super::PROCEDURE_TIMEOUT, |_| {});
    assert!(matches!(handed, Err(HandOverError::Member)));
    try_take_over(&fixture, "old").unwrap();
    run_without_bucket(&fixture, "old", |client| append(client, PARTITION, 6..7, 1));
    upload_all(&fixture, "old");
    assert!(matches!(expect_take_over_error(&fixture, "member"), TakeOverError::OutdatedMember));
}
