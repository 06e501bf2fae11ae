//! Only deletions that the catalog has recorded are applied to the bucket, even if the local
//! catalog is lost or outdated.

use std::fs;
use std::process::Command;

use corelog::format::tier::RemoteCatalog;
use corelog::streams::rebuild_catalog;
use corelog::tier::{CatalogConflict, restore};
use corelog::{PartitionId, TopicConfig, TopicUpdate};
use corelog_testkit::wait::until;

use crate::support::{
    Fixture, P, append, assert_messages, create_orders, open_with_client, tier_status,
    until_evicted, until_published, until_status,
};

fn lose_catalog_and_streams(fixture: &Fixture) {
    fs::remove_file(fixture.path("data/catalog.redb")).unwrap();
    fs::remove_dir_all(fixture.path("data/streams")).unwrap();
}

fn rebuild_uses_bucket_catalog(fixture: &Fixture) -> bool {
    rebuild_catalog(fixture.path("data"), TopicConfig::default()).unwrap().is_from_bucket
}

/// Runs the engine, and asserts that it reports an outdated local catalog and does not change the
/// bucket's catalog.
fn assert_outdated(fixture: &Fixture) {
    let before = fixture.catalog();
    let (engine, client) = fixture.open("data");
    let compared = until_status(&client, "compared", |it| it.errors > 1 || it.is_current);
    assert!(compared.is_outdated && compared.ended_partitions == 0, "{compared:?}");
    engine.close_blocking().unwrap();
    assert_eq!(fixture.catalog(), before);
}

#[test]
fn a_lost_catalog_is_reported_and_a_restore_brings_the_messages_back() {
    let fixture = Fixture::with_evicted_segments();
    lose_catalog_and_streams(&fixture);
    assert_outdated(&fixture);
    assert_outdated(&fixture);
    assert!(rebuild_uses_bucket_catalog(&fixture));
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    let (_engine, client) = fixture.open("new");
    assert!(client.catalog().topic("shop", "orders").is_some());
    assert_messages(&client, P, 0..8, 1);
}

#[test]
fn the_operator_can_discard_topics_that_only_the_bucket_has() {
    let fixture = Fixture::with_evicted_segments();
    let incarnation = fixture.incarnations()[0];
    lose_catalog_and_streams(&fixture);
    let (_engine, client) = fixture.open("data");
    until_status(&client, "outdated", |it| it.is_outdated);
    fs::create_dir(fixture.path("data/tier-discard")).unwrap();
    fixture.until_objects(incarnation, 1);
    until_published(&client);
    assert!(!tier_status(&client).is_outdated && !fixture.path("data/tier-discard").exists());
}

#[test]
fn a_discard_marker_does_not_cover_a_later_loss_of_the_catalog() {
    let fixture = Fixture::with_evicted_segments();
    let marker = fixture.path("data/tier-discard");
    lose_catalog_and_streams(&fixture);
    // The marker file must be ignored in both iterations: in the first the local catalog is
    // missing, and in the second the recreated catalog is newer than the marker.
    for _ in 0..2 {
        fs::File::create(&marker).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_outdated(&fixture);
        assert!(!marker.exists());
    }
    fs::create_dir(&marker).unwrap();
    until_published(&fixture.open("data").1);
}

#[test]
fn a_discard_covers_only_the_conflict_that_was_reported() {
    let fixture = Fixture::with_evicted_segments();
    let older = fs::read(fixture.path("data/catalog.redb")).unwrap();
    let (engine, client) = fixture.open("data");
    client.catalog().create_stream("later").wait().unwrap();
    until_published(&client);
    engine.close_blocking().unwrap();
    fs::write(fixture.path("data/catalog.redb"), older).unwrap();
    assert_outdated(&fixture);
    CatalogConflict::reported(&fixture.path("data")).unwrap().discard().unwrap();
    lose_catalog_and_streams(&fixture);
    assert_outdated(&fixture);
    assert!(!fixture.path("data/tier-discard").exists());
}

#[test]
fn an_older_catalog_overwrites_neither_partitions_nor_names_and_a_rebuild_updates_it() {
    let fixture = Fixture::new();
    let catalog = fixture.path("data/catalog.redb");
    fixture.open("data").0.close_blocking().unwrap();
    let without_topic = fs::read(&catalog).unwrap();
    let (engine, client) = fixture.open("data");
    create_orders(&client, 1, 1 << 20);
    append(&client, P, 0..5, 1);
    until_evicted(&client, 1);
    engine.close_blocking().unwrap();
    let without_group = fs::read(&catalog).unwrap();
    let (engine, client) = fixture.open("data");
    client.catalog().create_group("shop", "orders", "billing").wait().unwrap();
    until_published(&client);
    engine.close_blocking().unwrap();
    for older in [without_topic, without_group] {
        fs::write(&catalog, older).unwrap();
        assert_outdated(&fixture);
        assert!(rebuild_uses_bucket_catalog(&fixture));
        let (engine, client) = fixture.open("data");
        until_published(&client);
        assert!(client.catalog().group("shop", "orders", "billing").is_some());
        assert_messages(&client, P, 0..5, 1);
        engine.close_blocking().unwrap();
    }
    assert!(!rebuild_uses_bucket_catalog(&fixture));
}

#[test]
fn an_older_catalog_applies_no_retention_and_reuses_no_id() {
    let (fixture, catalog) = (Fixture::new(), "data/catalog.redb");
    let limited = TopicConfig {
        segment_bytes: 1 << 20,
        max_topic_size: Some(1 << 20),
        ..TopicConfig::default()
    };
    let (engine, client) = fixture.open("data");
    client.catalog().create_stream("shop").wait().unwrap();
    client.catalog().create_topic("shop", "orders", limited.clone()).wait().unwrap();
    engine.close_blocking().unwrap();
    let older = fs::read(fixture.path(catalog)).unwrap();
    let (engine, client) = fixture.open("data");
    let unlimited = TopicUpdate::default().max_topic_size(None);
    client.catalog().alter_topic("shop", "orders", unlimited).wait().unwrap();
    client.catalog().create_topic("shop", "lost", limited.clone()).wait().unwrap();
    until_published(&client);
    engine.close_blocking().unwrap();
    fs::write(fixture.path(catalog), older).unwrap();
    fs::remove_dir_all(fixture.path("data/streams/0/topics/1")).unwrap();

    let (_engine, client) = fixture.open("data");
    append(&client, P, 0..13, 1);
    client.catalog().create_topic("shop", "new", limited).wait().unwrap();
    let new = PartitionId { topic: 2, ..P };
    append(&client, new, 0..13, 1);
    until("retention ran", || client.watermarks_blocking(new).unwrap().start(), |start| *start > 0);
    assert_messages(&client, P, 0..13, 1);
}

#[test]
fn a_directory_that_was_unmounted_during_a_rebuild_is_served_after_remounting() {
    let fixture = Fixture::new();
    let ids = [0, 1, 2].map(|partition| PartitionId { partition, ..P });
    let (engine, client) = fixture.open("data");
    create_orders(&client, 3, 1 << 20);
    ids.iter().for_each(|id| append(&client, *id, 0..5, 1));
    until_evicted(&client, 3);
    engine.close_blocking().unwrap();
    for below in ["0/topics/0/partitions/2", "0/topics/0/partitions/1", "0/topics/0", "0"] {
        for has_copy in [true, false] {
            let (point, device) =
                (fixture.path("data/streams").join(below), fixture.path("device"));
            fs::rename(&point, &device).unwrap();
            fs::create_dir(&point).unwrap();
            fs::remove_file(fixture.path("data/catalog.redb")).unwrap();
            if has_copy {
                assert!(rebuild_uses_bucket_catalog(&fixture));
                let (engine, client) = fixture.open("data");
                until_published(&client);
                engine.close_blocking().unwrap();
            } else {
                fs::remove_file(fixture.path("data/catalog.tier")).unwrap();
                assert!(!rebuild_uses_bucket_catalog(&fixture));
                assert_outdated(&fixture);
            }
            fs::remove_dir_all(&point).unwrap();
            fs::rename(&device, &point).unwrap();
            assert!(has_copy || rebuild_uses_bucket_catalog(&fixture));
            let (engine, client) = fixture.open("data");
            until_published(&client);
            assert!(client.catalog().topic("shop", "orders").is_some(), "{below}");
            ids.iter().for_each(|id| drop(assert_messages(&client, *id, 0..5, 1)));
            engine.close_blocking().unwrap();
        }
    }
}

#[test]
fn a_deletion_made_without_the_store_reaches_the_bucket_later() {
    let (fixture, elsewhere) = (Fixture::with_evicted_segments(), Fixture::new());
    let incarnation = fixture.incarnations()[0];
    let (engine, client) = open_with_client(fixture.builder("data"));
    client.catalog().delete_stream("shop").wait().unwrap();
    engine.close_blocking().unwrap();
    let (engine, client) = open_with_client(fixture.builder("data").tier(elsewhere.tier()));
    until_status(&client, "refused", |it| it.errors > 1);
    engine.close_blocking().unwrap();
    let (_engine, client) = fixture.open("data");
    fixture.until_objects(incarnation, 1);
    assert_eq!(tier_status(&client).errors, 0);
}

#[test]
fn a_copy_deletes_nothing_until_it_is_confirmed() {
    let fixture = Fixture::with_evicted_segments();
    let incarnation = fixture.incarnations()[0];
    let paths = ["data", "copy"].map(|name| fixture.path(name));
    assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    let (engine, client) = fixture.open("copy");
    client.catalog().delete_stream("shop").wait().unwrap();
    until_published(&client);
    // Force a second catalog upload as a barrier: if the first one caused objects to be deleted,
    // that is finished before the second.
    client.catalog().create_stream("more").wait().unwrap();
    until_published(&client);
    engine.close_blocking().unwrap();
    let stored = || RemoteCatalog::decode(&fixture.catalog().unwrap()).unwrap();
    assert!(stored().ended.is_empty() && stored().files[0].0 == "tier-owner.unconfirmed");
    let (_original, original) = fixture.open("data");
    until_status(&original, "fenced", |it| it.is_fenced);
    assert_messages(&original, P, 0..9, 1);

    let (engine, client) = fixture.open("copy");
    assert!(tier_status(&client).is_provisional && !tier_status(&original).is_provisional);
    fs::create_dir(fixture.path("copy/tier-confirm")).unwrap();
    fixture.until_objects(incarnation, 1);
    engine.close_blocking().unwrap();
    assert!(stored().files.is_empty());
    fs::rename(fixture.path("copy"), fixture.path("renamed")).unwrap();
    let (_engine, client) = fixture.open("renamed");
    assert!(!tier_status(&client).is_provisional);
}

/// `catalog.tier` is the local copy of the bucket's catalog. It can be stale, because older
/// releases change the local catalog without updating it.
#[test]
fn a_rebuild_keeps_a_catalog_that_is_newer_than_the_cached_bucket_catalog() {
    let fixture = Fixture::with_evicted_segments();
    let stale = fs::read(fixture.path("data/catalog.tier")).unwrap();
    let (engine, client) = fixture.open("data");
    client.catalog().delete_stream("shop").wait().unwrap();
    until_published(&client);
    until_status(&client, "deleted", |it| it.ended_partitions == 0);
    engine.close_blocking().unwrap();
    fs::write(fixture.path("data/catalog.tier"), stale).unwrap();
    assert!(!rebuild_uses_bucket_catalog(&fixture));
}
