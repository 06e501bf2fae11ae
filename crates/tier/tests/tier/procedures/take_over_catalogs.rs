//! When a data directory takes over a bucket, the local catalog is merged with the bucket's. So are
//! the files that the application keeps in the bucket, such as `users`.

use std::fs;
use std::sync::{Once, mpsc};
use std::time::Duration;

use corelog::error::{HandOverError, TakeOverError};
use corelog::format::tier::{RemoteCatalog, RemoteManifest};
use corelog::streams::rebuild_catalog;
use corelog::tier::{Adjustment, hand_over, restore};
use corelog::{Ack, PartitionId, TopicConfig};
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, Store};
use futures_lite::future::block_on;

use super::fault_injection::gated_tier;
use super::{
    OTHER_PARTITION, add_topic, consumer_key, copy_path, file_checksums, original_and_backup,
    run_offline, run_online, take_over_error, take_over_keeping_local, try_take_over, upload_all,
    upload_and_restore,
};
use crate::support::{
    Fixture, P, append, assert_messages, open_with_client, until_evicted, until_published,
};

#[test]
fn a_take_over_keeps_topics_groups_and_files_created_on_either_side() {
    let (fixture, added) = (original_and_backup(), PartitionId::new(0, 0, 1));
    run_offline(&fixture, "old", |client| {
        add_topic(client, "returns");
        client.catalog().add_partitions("shop", "orders", 1).wait().unwrap();
        client.catalog().create_group("shop", "orders", "billing").wait().unwrap();
        client.catalog().rename_stream("shop", "store").wait().unwrap();
        append(client, OTHER_PARTITION, 0..2, 1);
        append(client, added, 0..1, 1);
    });
    fs::write(fixture.path("old/users"), "alice, bob").unwrap();
    upload_all(&fixture, "old");
    run_offline(&fixture, "backup", |client| {
        drop(client.catalog().create_stream("store").wait().unwrap())
    });
    let taken = try_take_over(&fixture, "backup").unwrap();
    assert_eq!(taken.renamed, [("store".to_owned(), "stream-1-1".to_owned())]);
    assert_eq!(fs::read(fixture.path("backup/users.old-1")).unwrap(), b"alice");
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert_eq!(fs::read(fixture.path("proof/users")).unwrap(), b"alice, bob");
    assert!(client.catalog().group("store", "orders", "billing").is_some());
    assert!(client.catalog().stream("stream-1-1").is_some());
    assert_messages(&client, OTHER_PARTITION, 0..2, 1);
    assert_messages(&client, added, 0..1, 1);
}

#[test]
fn the_original_takes_the_bucket_back_and_the_copys_deletions_have_no_effect() {
    let fixture = original_and_backup();
    run_offline(&fixture, "old", |client| {
        add_topic(client, "returns");
        client.catalog().create_group("shop", "returns", "billing").wait().unwrap();
        append(client, OTHER_PARTITION, 0..2, 1);
    });
    upload_all(&fixture, "old");
    copy_path(&fixture, "old", "copy");
    fs::write(fixture.path("copy/users"), "nobody").unwrap();
    run_online(&fixture, "copy", |client| {
        client.store_offset(P, consumer_key(), 5, Ack::Durable).wait().unwrap();
        let key = format!("{}/manifest", fixture.incarnations()[0]);
        let manifest = || block_on(fixture.store.get(&key)).unwrap().0;
        let decoded = || RemoteManifest::decode(&manifest(), fixture.incarnations()[0]).unwrap();
        until("published", || decoded().offsets, |offsets| !offsets.is_empty());
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        client.catalog().purge_topic("shop", "returns").wait().unwrap();
        client.catalog().delete_group("shop", "returns", "billing").wait().unwrap();
        until_published(client);
    });
    assert!(try_take_over(&fixture, "old").unwrap().changes.is_empty());
    let (_engine, client) = upload_and_restore(&fixture, "old");
    assert_messages(&client, P, 0..6, 1);
    assert_messages(&client, OTHER_PARTITION, 0..2, 1);
    assert_eq!(client.offset(P, consumer_key()).wait().unwrap(), None);
    assert!(client.catalog().group("shop", "returns", "billing").is_some());
    assert_eq!(fs::read(fixture.path("proof/users")).unwrap(), b"alice");
}

#[test]
fn a_take_over_revives_the_remaining_data_of_a_topic_deleted_after_the_backup() {
    for (grace, start) in [(Duration::ZERO, 4), (Duration::MAX, 0)] {
        let fixture = original_and_backup();
        let incarnation = fixture.incarnations()[0];
        let (engine, client) =
            open_with_client(fixture.builder("old").tier(fixture.tier().delete_after(grace)));
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        until_published(&client);
        if start > 0 {
            fixture.until_objects(incarnation, 1);
        }
        drop(engine);
        let changes = try_take_over(&fixture, "backup").unwrap().changes;
        assert!(
            matches!(changes[..], [(P, Adjustment::Revived(at))] if at == start),
            "{changes:?}"
        );
        assert_messages(&upload_and_restore(&fixture, "backup").1, P, start..6, 1);
    }
}

#[test]
fn a_purge_after_the_backup_is_adopted_and_the_local_files_are_kept() {
    let fixture = original_and_backup();
    run_online(&fixture, "old", |client| {
        client.catalog().purge_topic("shop", "orders").wait().unwrap();
        append(client, P, 0..2, 2);
    });
    upload_all(&fixture, "old");
    let before = file_checksums(&fixture.path("backup/streams"));
    let changes = try_take_over(&fixture, "backup").unwrap().changes;
    let [(P, Adjustment::SetAside(kept)), (P, Adjustment::Added(_))] = &changes[..] else {
        panic!("{changes:?}")
    };
    assert_messages(&upload_and_restore(&fixture, "backup").1, P, 0..2, 2);
    assert!(file_checksums(kept).values().eq(before.values()));
}

#[test]
fn two_different_topics_with_one_id_are_reported_as_diverged() {
    let fixture = original_and_backup();
    for (name, writer) in [("old", 1), ("backup", 2)] {
        super::run_offline_writable(&fixture, name, |client| {
            add_topic(client, name);
            append(client, OTHER_PARTITION, 0..2, writer);
        });
    }
    upload_all(&fixture, "old");
    assert!(
        matches!(take_over_error(&fixture, "backup"), TakeOverError::Diverged(all) if all[0].partition == OTHER_PARTITION)
    );
    let theirs = fixture.incarnations()[1];
    assert_eq!(take_over_keeping_local(&fixture, "backup").unlisted, [theirs]);
    assert_messages(&upload_and_restore(&fixture, "backup").1, OTHER_PARTITION, 0..2, 2);
    assert_eq!(fixture.objects(theirs).len(), 3);
    assert!(try_take_over(&fixture, "backup").unwrap().placeholder_streams.is_empty());

    // The objects of the bucket's conflicting topic are in no catalog any more. Recover them as the
    // broker advises: copy them to an empty prefix and restore from there.
    let mut empty = Fixture::new();
    let prefix = empty.path("prefix");
    fs::create_dir_all(prefix.join(theirs.to_string())).unwrap();
    empty.store = Store::open(prefix.to_str().unwrap()).unwrap();
    for key in fixture.objects(theirs) {
        fs::write(prefix.join(&key), block_on(fixture.store.get(&key)).unwrap().0).unwrap();
    }
    restore(empty.path("data"), &empty.tier()).unwrap();
    assert_messages(&empty.open("data").1, P, 0..2, 1);
}

#[test]
fn a_newer_topic_that_no_catalog_lists_is_adopted_into_a_new_stream() {
    for is_lost in [true, false] {
        let fixture = original_and_backup();
        let older = fixture.catalog().unwrap();
        run_offline(&fixture, "old", |client| {
            add_topic(client, "returns");
            append(client, OTHER_PARTITION, 0..2, 2);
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
        assert_messages(&client, P, 0..6, 1);
        assert_messages(&client, PartitionId::new(1, 0, 0), 0..2, 2);
    }
}

#[test]
fn a_backup_keeps_its_settings_and_users_over_those_of_an_unconfirmed_copy() {
    let fixture = original_and_backup();
    fs::write(fixture.path("backup/users"), "alice").unwrap();
    copy_path(&fixture, "old", "copy");
    fs::write(fixture.path("copy/users"), "nobody").unwrap();
    run_online(&fixture, "copy", |client| {
        client.catalog().rename_stream("shop", "staging").wait().unwrap();
        until_published(client);
    });
    assert!(try_take_over(&fixture, "backup").unwrap().is_copy_overruled);
    let (_engine, client) = upload_and_restore(&fixture, "backup");
    assert!(client.catalog().topic("shop", "orders").is_some());
    assert_eq!(fs::read(fixture.path("proof/users")).unwrap(), b"alice");
}

#[test]
fn a_take_over_replaces_lost_or_damaged_local_and_bucket_metadata() {
    let fixture = original_and_backup();
    let manifest = format!("{}/manifest", fixture.incarnations()[0]);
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
                    take_over_error(&fixture, "old")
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
    assert_messages(&client, P, 0..6, 1);
}

#[test]
fn a_take_over_of_an_unrelated_or_empty_bucket_is_refused() {
    let (fixture, other, empty) = (original_and_backup(), original_and_backup(), Fixture::new());
    fs::rename(other.path("old"), fixture.path("other")).unwrap();
    assert!(matches!(take_over_error(&fixture, "other"), TakeOverError::Unrelated));
    block_on(fixture.store.delete("catalog")).unwrap();
    assert!(matches!(take_over_error(&fixture, "other"), TakeOverError::Unrelated));
    assert!(matches!(try_take_over(&fixture, "typo"), Err(TakeOverError::NoData { .. })));

    fs::rename(other.path("backup"), empty.path("other")).unwrap();
    assert!(matches!(take_over_error(&empty, "other"), TakeOverError::EmptyBucket));
    take_over_keeping_local(&empty, "other");
    run_online(&empty, "other", |client| {
        append(client, P, 6..9, 1);
        until_evicted(client, 1);
        assert_messages(client, P, 4..9, 1);
    });
}

#[test]
fn a_replicated_directory_takes_over_only_if_it_has_nothing_to_adopt() {
    let fixture = original_and_backup();
    upload_all(&fixture, "old");
    copy_path(&fixture, "old", "member");
    run_offline(&fixture, "member", |client| {
        client.catalog().import(client.catalog().export()).wait().unwrap()
    });
    try_take_over(&fixture, "member").unwrap();
    let handed = hand_over(fixture.builder("member"), &fixture.tier(), super::TIMEOUT, |_| {});
    assert!(matches!(handed, Err(HandOverError::Member)));
    try_take_over(&fixture, "old").unwrap();
    run_offline(&fixture, "old", |client| append(client, P, 6..7, 1));
    upload_all(&fixture, "old");
    assert!(matches!(take_over_error(&fixture, "member"), TakeOverError::OutdatedMember));
}

/// A copied data directory marks the bucket's catalog as unconfirmed until an operator confirms the
/// copy as the owner. A take-over ignores the deletions in such a catalog and expects their objects
/// to exist, so the mark must be removed before any object is deleted.
#[test]
fn a_copy_publishes_its_confirmation_before_it_deletes_objects() {
    let fixture = Fixture::with_evicted_segments();
    let incarnation = fixture.incarnations()[0];
    copy_path(&fixture, "data", "copy");
    run_offline(&fixture, "copy", |client| client.catalog().delete_stream("shop").wait().unwrap());
    let (marker, store, first) =
        (fixture.path("copy/tier-confirm"), fixture.store.clone(), Once::new());
    let (sender, catalog_at_deletion) = mpsc::channel();
    let tier = gated_tier(&fixture, move |key, writes| {
        if writes && key == "catalog" {
            first.call_once(|| fs::create_dir(&marker).unwrap());
            return Ok(Duration::from_millis(500));
        }
        if writes && key.contains('/') {
            let _ = sender.send(block_on(store.get("catalog")).unwrap().0);
        }
        Ok(Duration::ZERO)
    });
    let _engine = fixture.builder("copy").tier(tier.delete_after(Duration::ZERO)).open().unwrap();
    let stored = catalog_at_deletion.recv_timeout(super::TIMEOUT).unwrap();
    let stored = RemoteCatalog::decode(&stored).unwrap();
    assert_eq!((stored.ended, stored.files), (vec![incarnation], vec![]));
}
