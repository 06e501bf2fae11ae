//! The bucket's catalog and the local `tier-owner` file, which records the ownership of the bucket,
//! are repaired, but only by the data directory that owns the bucket.

use std::fs;

use corelog::Bytes;
use corelog::internal::format::tier::RemoteCatalog;
use corelog::tier::restore;
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::support::{
    Fixture, PARTITION, append, assert_messages, back_up_from_tier, wait_for_catalog_upload,
    wait_for_evicted_segments, wait_for_tier_status,
};

fn put_or_delete_bucket_catalog(fixture: &Fixture, bytes: Option<Bytes>) {
    let request = match bytes {
        Some(bytes) => fixture.store.put("catalog", bytes),
        None => fixture.store.delete("catalog"),
    };
    block_on(request).unwrap();
}

/// Runs an engine on the directory `name`, and returns whether it could publish its catalog.
fn engine_can_upload_catalog(fixture: &Fixture, name: &str) -> bool {
    let (_engine, client) = fixture.open(name);
    wait_for_tier_status(&client, "decided", |it| it.is_current || it.is_fenced || it.errors > 0)
        .is_current
}

#[test]
fn a_lost_damaged_or_older_catalog_is_replaced_at_startup_and_while_running() {
    let fixture = Fixture::with_evicted_segments();
    for (name, fault) in
        [("a", None), ("b", Some("junk".into())), ("c", fixture.bucket_catalog_bytes())]
    {
        put_or_delete_bucket_catalog(&fixture, fault.clone());
        assert!(engine_can_upload_catalog(&fixture, "data"), "{name}");
        let (_engine, client) = fixture.open("data");
        wait_for_catalog_upload(&client);
        put_or_delete_bucket_catalog(&fixture, fault);
        client.catalog().create_stream(name).wait().unwrap();
        wait_for_catalog_upload(&client);
    }
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    let (_engine, client) = fixture.open("new");
    assert_eq!(client.catalog().streams().len(), 4);
    assert_messages(&client, PARTITION, 0..8, 1);
}

#[test]
fn neither_a_backup_nor_a_former_owner_reclaims_the_bucket() {
    let fixture = Fixture::with_evicted_segments();
    let (engine, client) = fixture.open("data");
    wait_for_catalog_upload(&client);
    fixture.back_up_referring(&client, "backup");
    engine.close_blocking().unwrap();
    let former = fixture.bucket_catalog_bytes();
    put_or_delete_bucket_catalog(&fixture, None);
    assert!(!engine_can_upload_catalog(&fixture, "backup"));
    put_or_delete_bucket_catalog(&fixture, former.clone());
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    for fault in [None, Some("junk".into()), former] {
        put_or_delete_bucket_catalog(&fixture, fault.clone());
        assert!(!engine_can_upload_catalog(&fixture, "data"));
        assert_eq!(fixture.bucket_catalog_bytes(), fault);
        assert!(engine_can_upload_catalog(&fixture, "new"));
        assert!(!engine_can_upload_catalog(&fixture, "data"));
    }
}

#[test]
fn an_already_tiered_node_writes_to_an_empty_bucket_only_after_the_operator_allows_it() {
    let fixture = Fixture::with_evicted_segments();
    let empty = Fixture::new();
    fs::remove_file(fixture.path("data/tier-owner")).unwrap();
    let (_engine, client) = fixture.open_with("data", empty.tier());
    append(&client, PARTITION, 9..13, 1);
    wait_for_tier_status(&client, "refused", |it| it.errors > 1);
    assert!(empty.bucket_catalog_bytes().is_none() && !empty.path("cold store").exists());
    fs::create_dir(fixture.path("data/tier-claim")).unwrap();
    wait_for_catalog_upload(&client);
    wait_for_evicted_segments(&client, 1);
    assert_messages(&client, PARTITION, 8..13, 1);
    assert!(!fixture.path("data/tier-claim").exists());
}

#[test]
fn a_lost_damaged_or_outdated_bucket_ownership_file_is_restored() {
    let fixture = Fixture::with_evicted_segments();
    let path = fixture.path("data/tier-owner");
    for fault in [None, Some(vec![7; 100]), fs::read(&path).ok()] {
        fault.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
        assert!(engine_can_upload_catalog(&fixture, "data"));
        assert!(
            corelog::internal::format::tier::Owner::decode(&fs::read(&path).unwrap())
                .unwrap()
                .is_claimed
        );
    }
}

/// A node is pointed at the bucket prefix of another node that has the same partitions. This can
/// happen in a cluster, whose members store the same partitions under different prefixes.
#[test]
fn a_node_cannot_overwrite_the_bucket_catalog_of_another_node_with_the_same_partitions() {
    let fixture = Fixture::with_evicted_segments();
    let other = Fixture::new();
    let (engine, client) = fixture.open("data");
    wait_for_catalog_upload(&client);
    back_up_from_tier(&client, other.path("data"), Some(&fixture.tier())).wait().unwrap();
    engine.close_blocking().unwrap();
    let generation = |of: &Fixture| {
        RemoteCatalog::decode(&of.bucket_catalog_bytes().unwrap()).unwrap().generation
    };
    let publish = || (engine_can_upload_catalog(&other, "data"), generation(&other));
    until("a later generation", publish, |now| now.0 && now.1 > generation(&fixture));
    let before = fixture.bucket_catalog_bytes();
    let (engine, client) = other.open_with("data", fixture.tier());
    wait_for_tier_status(&client, "decided", |it| it.is_current || it.is_fenced);
    engine.close_blocking().unwrap();
    assert!(fixture.bucket_catalog_bytes() == before, "the catalog was replaced");
    assert!(
        engine_can_upload_catalog(&fixture, "data") && engine_can_upload_catalog(&other, "data")
    );
}

#[test]
fn an_application_file_edited_offline_is_uploaded_and_the_buckets_version_saved_locally() {
    let fixture = Fixture::new();
    let open = || fixture.open_with("data", fixture.tier().checked_file("keys", |_| true));
    let file = fixture.path("data/keys");
    let kept = fixture.path("data/keys.replaced");
    for text in ["older", "newer"] {
        let (_engine, client) = open();
        fs::write(fixture.path("draft"), text).unwrap();
        fs::rename(fixture.path("draft"), &file).unwrap();
        client.catalog().create_stream(text).wait().unwrap();
        wait_for_catalog_upload(&client);
    }
    assert!(!kept.exists());
    fs::write(&file, "older").unwrap();
    let (_engine, client) = open();
    wait_for_catalog_upload(&client);
    assert_eq!(fs::read_to_string(kept).unwrap(), "newer");
}
