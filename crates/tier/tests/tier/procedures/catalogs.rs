//! A take-over merges the catalogs and the embedder's files.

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

use super::gated::gated;
use super::{
    Q, add_topic, backed_up, copy, files, keep_local, offline, online, reader, refused, take,
    through_bucket, upload,
};
use crate::support::{P, Place, append, check, until_current, until_evicted, with_client};

#[test]
fn what_either_side_has_created_is_kept() {
    let (place, added) = (backed_up(), PartitionId::new(0, 0, 1));
    offline(&place, "old", |client| {
        add_topic(client, "returns");
        client.catalog().add_partitions("shop", "orders", 1).wait().unwrap();
        client.catalog().create_group("shop", "orders", "billing").wait().unwrap();
        client.catalog().rename_stream("shop", "store").wait().unwrap();
        append(client, Q, 0..2, 1);
        append(client, added, 0..1, 1);
    });
    fs::write(place.path("old/users"), "alice, bob").unwrap();
    upload(&place, "old");
    offline(&place, "backup", |client| {
        drop(client.catalog().create_stream("store").wait().unwrap())
    });
    let taken = take(&place, "backup").unwrap();
    assert_eq!(taken.renamed, [("store".to_owned(), "stream-1-1".to_owned())]);
    assert_eq!(fs::read(place.path("backup/users.old-1")).unwrap(), b"alice");
    let (_engine, client) = through_bucket(&place, "backup");
    assert_eq!(fs::read(place.path("proof/users")).unwrap(), b"alice, bob");
    assert!(client.catalog().group("store", "orders", "billing").is_some());
    assert!(client.catalog().stream("stream-1-1").is_some());
    check(&client, Q, 0..2, 1);
    check(&client, added, 0..1, 1);
}

#[test]
fn the_original_takes_the_bucket_back_and_the_copys_deletions_have_no_effect() {
    let place = backed_up();
    offline(&place, "old", |client| {
        add_topic(client, "returns");
        client.catalog().create_group("shop", "returns", "billing").wait().unwrap();
        append(client, Q, 0..2, 1);
    });
    upload(&place, "old");
    copy(&place, "old", "copy");
    fs::write(place.path("copy/users"), "nobody").unwrap();
    online(&place, "copy", |client| {
        client.store_offset(P, reader(), 5, Ack::Durable).wait().unwrap();
        let key = format!("{}/manifest", place.incarnations()[0]);
        let manifest = || block_on(place.store.get(&key)).unwrap().0;
        let decoded = || RemoteManifest::decode(&manifest(), place.incarnations()[0]).unwrap();
        until("published", || decoded().offsets, |offsets| !offsets.is_empty());
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        client.catalog().purge_topic("shop", "returns").wait().unwrap();
        client.catalog().delete_group("shop", "returns", "billing").wait().unwrap();
        until_current(client);
    });
    assert!(take(&place, "old").unwrap().changes.is_empty());
    let (_engine, client) = through_bucket(&place, "old");
    check(&client, P, 0..6, 1);
    check(&client, Q, 0..2, 1);
    assert_eq!(client.offset(P, reader()).wait().unwrap(), None);
    assert!(client.catalog().group("shop", "returns", "billing").is_some());
    assert_eq!(fs::read(place.path("proof/users")).unwrap(), b"alice");
}

#[test]
fn a_topic_that_was_deleted_after_the_backup_returns_with_what_is_left_of_it() {
    for (grace, start) in [(Duration::ZERO, 4), (Duration::MAX, 0)] {
        let place = backed_up();
        let incarnation = place.incarnations()[0];
        let (engine, client) =
            with_client(place.builder("old").tier(place.tier().delete_after(grace)));
        client.catalog().delete_topic("shop", "orders").wait().unwrap();
        until_current(&client);
        if start > 0 {
            place.until_objects(incarnation, 1);
        }
        drop(engine);
        let changes = take(&place, "backup").unwrap().changes;
        assert!(
            matches!(changes[..], [(P, Adjustment::Revived(at))] if at == start),
            "{changes:?}"
        );
        check(&through_bucket(&place, "backup").1, P, start..6, 1);
    }
}

#[test]
fn a_purge_after_the_backup_is_adopted_and_the_local_files_are_kept() {
    let place = backed_up();
    online(&place, "old", |client| {
        client.catalog().purge_topic("shop", "orders").wait().unwrap();
        append(client, P, 0..2, 2);
    });
    upload(&place, "old");
    let before = files(&place.path("backup/streams"));
    let changes = take(&place, "backup").unwrap().changes;
    let [(P, Adjustment::SetAside(kept)), (P, Adjustment::Added(_))] = &changes[..] else {
        panic!("{changes:?}")
    };
    check(&through_bucket(&place, "backup").1, P, 0..2, 2);
    assert!(files(kept).values().eq(before.values()));
}

#[test]
fn two_topics_with_one_id_have_diverged() {
    let place = backed_up();
    for (name, writer) in [("old", 1), ("backup", 2)] {
        super::misused(&place, name, |client| {
            add_topic(client, name);
            append(client, Q, 0..2, writer);
        });
    }
    upload(&place, "old");
    assert!(
        matches!(refused(&place, "backup"), TakeOverError::Diverged(all) if all[0].partition == Q)
    );
    let theirs = place.incarnations()[1];
    assert_eq!(keep_local(&place, "backup").unlisted, [theirs]);
    check(&through_bucket(&place, "backup").1, Q, 0..2, 2);
    assert_eq!(place.objects(theirs).len(), 3);
    assert!(take(&place, "backup").unwrap().placeholder_streams.is_empty());

    // The remedy that the broker prints for unlisted objects.
    let mut empty = Place::new();
    let prefix = empty.path("prefix");
    fs::create_dir_all(prefix.join(theirs.to_string())).unwrap();
    empty.store = Store::open(prefix.to_str().unwrap()).unwrap();
    for key in place.objects(theirs) {
        fs::write(prefix.join(&key), block_on(place.store.get(&key)).unwrap().0).unwrap();
    }
    restore(empty.path("data"), &empty.tier()).unwrap();
    check(&empty.open("data").1, P, 0..2, 1);
}

#[test]
fn a_newer_topic_that_no_catalog_lists_is_adopted_into_a_new_stream() {
    for is_lost in [true, false] {
        let place = backed_up();
        let older = place.catalog().unwrap();
        offline(&place, "old", |client| {
            add_topic(client, "returns");
            append(client, Q, 0..2, 2);
        });
        upload(&place, "old");
        block_on(place.store.delete("catalog")).unwrap();
        if !is_lost {
            block_on(place.store.put("catalog", older)).unwrap();
        }
        let taken = take(&place, "backup").unwrap();
        assert_eq!((taken.placeholder_streams, taken.unlisted), (vec![1], vec![]));
        assert!(take(&place, "backup").unwrap().changes.is_empty());
        let (_engine, client) = through_bucket(&place, "backup");
        check(&client, P, 0..6, 1);
        check(&client, PartitionId::new(1, 0, 0), 0..2, 2);
    }
}

#[test]
fn a_backup_keeps_its_settings_and_users_over_those_of_an_unconfirmed_copy() {
    let place = backed_up();
    fs::write(place.path("backup/users"), "alice").unwrap();
    copy(&place, "old", "copy");
    fs::write(place.path("copy/users"), "nobody").unwrap();
    online(&place, "copy", |client| {
        client.catalog().rename_stream("shop", "staging").wait().unwrap();
        until_current(client);
    });
    assert!(take(&place, "backup").unwrap().is_copy_overruled);
    let (_engine, client) = through_bucket(&place, "backup");
    assert!(client.catalog().topic("shop", "orders").is_some());
    assert_eq!(fs::read(place.path("proof/users")).unwrap(), b"alice");
}

#[test]
fn lost_or_damaged_records_of_either_side_are_replaced() {
    let place = backed_up();
    let manifest = format!("{}/manifest", place.incarnations()[0]);
    for is_lost in [true, false] {
        for (file, key) in [("old/tier-owner", "catalog"), ("old/catalog.redb", &manifest)] {
            if is_lost {
                fs::remove_file(place.path(file)).unwrap();
                block_on(place.store.delete(key)).unwrap();
            } else {
                fs::write(place.path(file), "junk").unwrap();
                block_on(place.store.put(key, "junk".into())).unwrap();
            }
            if file.ends_with("redb") {
                assert!(
                    refused(&place, "old").to_string().contains("corelog-broker rebuild-catalog")
                );
                // Without the local copy of the bucket's catalog, a rebuild loses the names.
                fs::remove_file(place.path("old/catalog.tier")).unwrap();
                rebuild_catalog(place.path("old"), TopicConfig::default()).unwrap();
            }
            assert!(take(&place, "old").unwrap().changes.is_empty());
            upload(&place, "old");
        }
    }
    let (_engine, client) = through_bucket(&place, "old");
    assert!(client.catalog().topic("shop", "orders").is_some());
    check(&client, P, 0..6, 1);
}

#[test]
fn an_unrelated_or_empty_bucket_is_refused() {
    let (place, other, empty) = (backed_up(), backed_up(), Place::new());
    fs::rename(other.path("old"), place.path("other")).unwrap();
    assert!(matches!(refused(&place, "other"), TakeOverError::Unrelated));
    block_on(place.store.delete("catalog")).unwrap();
    assert!(matches!(refused(&place, "other"), TakeOverError::Unrelated));
    assert!(matches!(take(&place, "typo"), Err(TakeOverError::NoData { .. })));

    fs::rename(other.path("backup"), empty.path("other")).unwrap();
    assert!(matches!(refused(&empty, "other"), TakeOverError::EmptyBucket));
    keep_local(&empty, "other");
    online(&empty, "other", |client| {
        append(client, P, 6..9, 1);
        until_evicted(client, 1);
        check(client, P, 4..9, 1);
    });
}

#[test]
fn a_replicated_directory_takes_over_only_if_it_has_nothing_to_adopt() {
    let place = backed_up();
    upload(&place, "old");
    copy(&place, "old", "member");
    offline(&place, "member", |client| {
        client.catalog().import(client.catalog().export()).wait().unwrap()
    });
    take(&place, "member").unwrap();
    let handed = hand_over(place.builder("member"), &place.tier(), super::TIMEOUT, |_| {});
    assert!(matches!(handed, Err(HandOverError::Member)));
    take(&place, "old").unwrap();
    offline(&place, "old", |client| append(client, P, 6..7, 1));
    upload(&place, "old");
    assert!(matches!(refused(&place, "member"), TakeOverError::OutdatedMember));
}

/// A take-over ignores the deletions of a catalog that is marked as unconfirmed.
#[test]
fn a_confirmation_during_a_publication_is_published_before_objects_are_deleted() {
    let place = Place::filled();
    let incarnation = place.incarnations()[0];
    copy(&place, "data", "copy");
    offline(&place, "copy", |client| client.catalog().delete_stream("shop").wait().unwrap());
    let (marker, store, first) =
        (place.path("copy/tier-confirm"), place.store.clone(), Once::new());
    let (sender, catalog_at_deletion) = mpsc::channel();
    let tier = gated(&place, move |key, writes| {
        if writes && key == "catalog" {
            first.call_once(|| fs::create_dir(&marker).unwrap());
            return Ok(Duration::from_millis(500));
        }
        if writes && key.contains('/') {
            let _ = sender.send(block_on(store.get("catalog")).unwrap().0);
        }
        Ok(Duration::ZERO)
    });
    let _engine = place.builder("copy").tier(tier.delete_after(Duration::ZERO)).open().unwrap();
    let stored = catalog_at_deletion.recv_timeout(super::TIMEOUT).unwrap();
    let stored = RemoteCatalog::decode(&stored).unwrap();
    assert_eq!((stored.ended, stored.files), (vec![incarnation], vec![]));
}
