//! The bucket's catalog and the local `tier-owner` file, which records the ownership of the bucket,
//! are repaired, but only by the data directory that owns the bucket.

use std::fs;

use corelog::Bytes;
use corelog::format::tier::RemoteCatalog;
use corelog::tier::restore;
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::support::{
    Fixture, P, append, assert_messages, open_with_client, until_evicted, until_published,
    until_status,
};

fn set_catalog(fixture: &Fixture, bytes: Option<Bytes>) {
    let request = match bytes {
        Some(bytes) => fixture.store.put("catalog", bytes),
        None => fixture.store.delete("catalog"),
    };
    block_on(request).unwrap();
}

/// Runs an engine on the directory `name`, and returns whether it could publish its catalog.
fn can_publish(fixture: &Fixture, name: &str) -> bool {
    let (_engine, client) = fixture.open(name);
    until_status(&client, "decided", |it| it.is_current || it.is_fenced || it.errors > 0).is_current
}

#[test]
fn a_lost_damaged_or_older_catalog_is_replaced_at_startup_and_while_running() {
    let fixture = Fixture::with_evicted_segments();
    for (name, fault) in [("a", None), ("b", Some("junk".into())), ("c", fixture.catalog())] {
        set_catalog(&fixture, fault.clone());
        assert!(can_publish(&fixture, "data"), "{name}");
        let (_engine, client) = fixture.open("data");
        until_published(&client);
        set_catalog(&fixture, fault);
        client.catalog().create_stream(name).wait().unwrap();
        until_published(&client);
    }
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    let (_engine, client) = fixture.open("new");
    assert_eq!(client.catalog().streams().len(), 4);
    assert_messages(&client, P, 0..8, 1);
}

#[test]
fn neither_a_backup_nor_a_former_owner_reclaims_the_bucket() {
    let fixture = Fixture::with_evicted_segments();
    let (engine, client) = fixture.open("data");
    until_published(&client);
    client.backup(fixture.path("backup")).wait().unwrap();
    engine.close_blocking().unwrap();
    let former = fixture.catalog();
    set_catalog(&fixture, None);
    assert!(!can_publish(&fixture, "backup"));
    set_catalog(&fixture, former.clone());
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    for fault in [None, Some("junk".into()), former] {
        set_catalog(&fixture, fault.clone());
        assert!(!can_publish(&fixture, "data"));
        assert_eq!(fixture.catalog(), fault);
        assert!(can_publish(&fixture, "new"));
        assert!(!can_publish(&fixture, "data"));
    }
}

#[test]
fn an_empty_prefix_gets_no_write_until_the_operator_claims_it() {
    let (fixture, empty) = (Fixture::with_evicted_segments(), Fixture::new());
    fs::remove_file(fixture.path("data/tier-owner")).unwrap();
    let (_engine, client) = open_with_client(fixture.builder("data").tier(empty.tier()));
    append(&client, P, 9..13, 1);
    until_status(&client, "refused", |it| it.errors > 1);
    assert!(empty.catalog().is_none() && !empty.path("cold store").exists());
    fs::create_dir(fixture.path("data/tier-claim")).unwrap();
    until_published(&client);
    until_evicted(&client, 1);
    assert_messages(&client, P, 8..13, 1);
    assert!(!fixture.path("data/tier-claim").exists());
}

#[test]
fn a_lost_damaged_or_older_owner_record_is_restored() {
    let fixture = Fixture::with_evicted_segments();
    let path = fixture.path("data/tier-owner");
    for fault in [None, Some(vec![7; 100]), fs::read(&path).ok()] {
        fault.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
        assert!(can_publish(&fixture, "data"));
        assert!(
            corelog::format::tier::Owner::decode(&fs::read(&path).unwrap()).unwrap().is_claimed
        );
    }
}

/// A node is pointed at the bucket prefix of another node that has the same partitions. This can
/// happen in a cluster, whose members store the same partitions under different prefixes.
#[test]
fn the_owner_of_another_prefix_with_the_same_partitions_is_fenced() {
    let (fixture, other) = (Fixture::with_evicted_segments(), Fixture::new());
    let (engine, client) = fixture.open("data");
    until_published(&client);
    client.backup_self_contained(other.path("data"), Some(&fixture.tier())).wait().unwrap();
    engine.close_blocking().unwrap();
    let generation =
        |of: &Fixture| RemoteCatalog::decode(&of.catalog().unwrap()).unwrap().generation;
    let publish = || (can_publish(&other, "data"), generation(&other));
    until("a later generation", publish, |now| now.0 && now.1 > generation(&fixture));
    let before = fixture.catalog();
    let (engine, client) = open_with_client(other.builder("data").tier(fixture.tier()));
    until_status(&client, "decided", |it| it.is_current || it.is_fenced);
    engine.close_blocking().unwrap();
    assert!(fixture.catalog() == before, "the catalog was replaced");
    assert!(can_publish(&fixture, "data") && can_publish(&other, "data"));
}

#[test]
fn a_file_changed_while_stopped_is_uploaded_and_the_replaced_version_is_saved() {
    let fixture = Fixture::new();
    let open = || {
        open_with_client(
            fixture.builder("data").tier(fixture.tier().checked_file("keys", |_| true)),
        )
    };
    let (file, kept) = (fixture.path("data/keys"), fixture.path("data/keys.replaced"));
    for text in ["older", "newer"] {
        let (_engine, client) = open();
        fs::write(fixture.path("draft"), text).unwrap();
        fs::rename(fixture.path("draft"), &file).unwrap();
        client.catalog().create_stream(text).wait().unwrap();
        until_published(&client);
    }
    assert!(!kept.exists());
    fs::write(&file, "older").unwrap();
    let (_engine, client) = open();
    until_published(&client);
    assert_eq!(fs::read_to_string(kept).unwrap(), "newer");
}
