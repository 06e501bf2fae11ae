//! Only deletions that the catalog has recorded are applied to the bucket, even if the local
//! catalog is lost or outdated.

use std::fs;
use std::process::Command;

use corelog::internal::{CatalogConflict, TopicUpdate, rebuild_catalog};
use corelog::tier::restore;
use corelog::{PartitionId, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::{
    Fixture, PARTITION, append, assert_messages, create_orders_topic, open_with_client,
    tier_status, wait_for_catalog_upload, wait_for_evicted_segments, wait_for_tier_status,
};

fn remove_local_catalog_and_streams(fixture: &Fixture) {
    fs::remove_file(fixture.path("data/catalog.redb")).unwrap();
    fs::remove_dir_all(fixture.path("data/streams")).unwrap();
}

fn rebuild_catalog_and_report_if_from_bucket(fixture: &Fixture) -> bool {
    rebuild_catalog(fixture.path("data"), TopicConfig::default()).unwrap().is_from_bucket
}

/// Runs the engine, and asserts that it reports an outdated local catalog and does not change the
/// bucket's catalog.
fn assert_local_catalog_outdated(fixture: &Fixture) {
    let before = fixture.bucket_catalog_bytes();
    let (engine, client) = fixture.open("data");
    let compared = wait_for_tier_status(&client, "compared", |it| it.errors > 1 || it.is_current);
    assert!(compared.is_outdated && compared.ended_partitions == 0, "{compared:?}");
    engine.close_blocking().unwrap();
    assert_eq!(fixture.bucket_catalog_bytes(), before);
}

#[test]
fn a_lost_catalog_is_reported_and_a_restore_brings_the_messages_back() {
    let fixture = Fixture::with_evicted_segments();
    remove_local_catalog_and_streams(&fixture);
    assert_local_catalog_outdated(&fixture);
    assert_local_catalog_outdated(&fixture);
    assert!(rebuild_catalog_and_report_if_from_bucket(&fixture));
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    let (_engine, client) = fixture.open("new");
    assert!(client.catalog().topic("shop", "orders").is_some());
    assert_messages(&client, PARTITION, 0..8, 1);
}

#[test]
fn the_operator_can_discard_topics_that_only_the_bucket_has() {
    let fixture = Fixture::with_evicted_segments();
    let incarnation = fixture.incarnations_in_bucket()[0];
    remove_local_catalog_and_streams(&fixture);
    let (_engine, client) = fixture.open("data");
    wait_for_tier_status(&client, "outdated", |it| it.is_outdated);
    fs::create_dir(fixture.path("data/tier-discard")).unwrap();
    fixture.wait_for_object_count(incarnation, 1);
    wait_for_catalog_upload(&client);
    assert!(!tier_status(&client).is_outdated && !fixture.path("data/tier-discard").exists());
}

#[test]
fn a_request_to_discard_bucket_only_topics_is_ignored_if_it_predates_the_catalogs_loss() {
    let fixture = Fixture::with_evicted_segments();
    let marker = fixture.path("data/tier-discard");
    remove_local_catalog_and_streams(&fixture);
    // The marker file must be ignored in both iterations: in the first the local catalog is
    // missing, and in the second the recreated catalog is newer than the marker.
    for _ in 0..2 {
        fs::File::create(&marker).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_local_catalog_outdated(&fixture);
        assert!(!marker.exists());
    }
    fs::create_dir(&marker).unwrap();
    wait_for_catalog_upload(&fixture.open("data").1);
}

#[test]
fn approval_to_discard_bucket_only_data_does_not_apply_to_a_later_catalog_conflict() {
    let fixture = Fixture::with_evicted_segments();
    let older = fs::read(fixture.path("data/catalog.redb")).unwrap();
    let (engine, client) = fixture.open("data");
    client.catalog().create_stream("later").wait().unwrap();
    wait_for_catalog_upload(&client);
    engine.close_blocking().unwrap();
    fs::write(fixture.path("data/catalog.redb"), older).unwrap();
    assert_local_catalog_outdated(&fixture);
    CatalogConflict::reported(&fixture.path("data")).unwrap().discard().unwrap();
    remove_local_catalog_and_streams(&fixture);
    assert_local_catalog_outdated(&fixture);
    assert!(!fixture.path("data/tier-discard").exists());
}

#[test]
fn an_outdated_local_catalog_is_not_uploaded_and_can_be_rebuilt_from_the_bucket_catalog() {
    let fixture = Fixture::new();
    let catalog = fixture.path("data/catalog.redb");
    fixture.open("data").0.close_blocking().unwrap();
    let without_topic = fs::read(&catalog).unwrap();
    let (engine, _) = fixture.open_and_evict("data", 5);
    engine.close_blocking().unwrap();
    let without_group = fs::read(&catalog).unwrap();
    let (engine, client) = fixture.open("data");
    client.catalog().create_group("shop", "orders", "billing").wait().unwrap();
    wait_for_catalog_upload(&client);
    engine.close_blocking().unwrap();
    for older in [without_topic, without_group] {
        fs::write(&catalog, older).unwrap();
        assert_local_catalog_outdated(&fixture);
        assert!(rebuild_catalog_and_report_if_from_bucket(&fixture));
        let (engine, client) = fixture.open("data");
        wait_for_catalog_upload(&client);
        assert!(client.catalog().group("shop", "orders", "billing").is_some());
        assert_messages(&client, PARTITION, 0..5, 1);
        engine.close_blocking().unwrap();
    }
    assert!(!rebuild_catalog_and_report_if_from_bucket(&fixture));
}

#[test]
fn an_outdated_local_catalog_neither_applies_its_old_retention_nor_reuses_topic_ids() {
    let fixture = Fixture::new();
    let catalog = "data/catalog.redb";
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
    wait_for_catalog_upload(&client);
    engine.close_blocking().unwrap();
    fs::write(fixture.path(catalog), older).unwrap();
    fs::remove_dir_all(fixture.path("data/streams/0/topics/1")).unwrap();

    let (_engine, client) = fixture.open("data");
    append(&client, PARTITION, 0..13, 1);
    client.catalog().create_topic("shop", "new", limited).wait().unwrap();
    let new = PartitionId { topic: 2, ..PARTITION };
    append(&client, new, 0..13, 1);
    until("retention ran", || client.watermarks(new).wait().unwrap().start(), |start| *start > 0);
    assert_messages(&client, PARTITION, 0..13, 1);
}

#[test]
fn a_directory_that_was_unmounted_during_a_rebuild_is_served_after_remounting() {
    let fixture = Fixture::new();
    let ids = [0, 1, 2].map(|partition| PartitionId { partition, ..PARTITION });
    let (engine, client) = fixture.open("data");
    create_orders_topic(&client, 3, 1 << 20);
    ids.iter().for_each(|id| append(&client, *id, 0..5, 1));
    wait_for_evicted_segments(&client, 3);
    engine.close_blocking().unwrap();
    for below in ["0/topics/0/partitions/2", "0/topics/0/partitions/1", "0/topics/0", "0"] {
        for has_copy in [true, false] {
            let point = fixture.path("data/streams").join(below);
            let device = fixture.path("device");
            fs::rename(&point, &device).unwrap();
            fs::create_dir(&point).unwrap();
            fs::remove_file(fixture.path("data/catalog.redb")).unwrap();
            if has_copy {
                assert!(rebuild_catalog_and_report_if_from_bucket(&fixture));
                let (engine, client) = fixture.open("data");
                wait_for_catalog_upload(&client);
                engine.close_blocking().unwrap();
            } else {
                fs::remove_file(fixture.path("data/catalog.tier")).unwrap();
                assert!(!rebuild_catalog_and_report_if_from_bucket(&fixture));
                assert_local_catalog_outdated(&fixture);
            }
            fs::remove_dir_all(&point).unwrap();
            fs::rename(&device, &point).unwrap();
            assert!(has_copy || rebuild_catalog_and_report_if_from_bucket(&fixture));
            let (engine, client) = fixture.open("data");
            wait_for_catalog_upload(&client);
            assert!(client.catalog().topic("shop", "orders").is_some(), "{below}");
            ids.iter().for_each(|id| drop(assert_messages(&client, *id, 0..5, 1)));
            engine.close_blocking().unwrap();
        }
    }
}

#[test]
fn a_deletion_made_while_no_object_store_is_configured_reaches_the_bucket_later() {
    let fixture = Fixture::with_evicted_segments();
    let elsewhere = Fixture::new();
    let incarnation = fixture.incarnations_in_bucket()[0];
    let (engine, client) = open_with_client(fixture.builder("data"));
    client.catalog().delete_stream("shop").wait().unwrap();
    engine.close_blocking().unwrap();
    let (engine, client) = fixture.open_with("data", elsewhere.tier());
    wait_for_tier_status(&client, "refused", |it| it.errors > 1);
    engine.close_blocking().unwrap();
    let (_engine, client) = fixture.open("data");
    fixture.wait_for_object_count(incarnation, 1);
    assert_eq!(tier_status(&client).errors, 0);
}

#[test]
fn a_copied_data_directory_deletes_no_objects_until_the_operator_confirms_it_as_owner() {
    let fixture = Fixture::with_evicted_segments();
    let incarnation = fixture.incarnations_in_bucket()[0];
    let paths = ["data", "copy"].map(|name| fixture.path(name));
    assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    let (engine, client) = fixture.open("copy");
    client.catalog().delete_stream("shop").wait().unwrap();
    assert!(tier_status(&client).is_provisional);
    assert_eq!(fixture.object_keys(incarnation).len(), 5);
    fs::create_dir(fixture.path("copy/tier-confirm")).unwrap();
    fixture.wait_for_object_count(incarnation, 1);
    engine.close_blocking().unwrap();
}

/// `catalog.tier` is the local copy of the bucket's catalog. It can be stale, because older
/// releases change the local catalog without updating it.
#[test]
fn a_rebuild_keeps_a_catalog_that_is_newer_than_the_cached_bucket_catalog() {
    let fixture = Fixture::with_evicted_segments();
    let stale = fs::read(fixture.path("data/catalog.tier")).unwrap();
    let (engine, client) = fixture.open("data");
    client.catalog().delete_stream("shop").wait().unwrap();
    wait_for_catalog_upload(&client);
    wait_for_tier_status(&client, "deleted", |it| it.ended_partitions == 0);
    engine.close_blocking().unwrap();
    fs::write(fixture.path("data/catalog.tier"), stale).unwrap();
    assert!(!rebuild_catalog_and_report_if_from_bucket(&fixture));
}
