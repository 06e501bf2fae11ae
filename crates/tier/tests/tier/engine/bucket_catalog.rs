//! The bucket's catalog and the owner record are repaired, but only by the bucket's owner.

use std::fs;

use corelog::Bytes;
use corelog::format::tier::RemoteCatalog;
use corelog::tier::restore;
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::support::{
    P, Place, append, check, until_current, until_evicted, until_status, with_client,
};

fn set_catalog(place: &Place, bytes: Option<Bytes>) {
    let request = match bytes {
        Some(bytes) => place.store.put("catalog", bytes),
        None => place.store.delete("catalog"),
    };
    block_on(request).unwrap();
}

/// Runs the engine of `name`, and returns whether it could publish its catalog.
fn publishes(place: &Place, name: &str) -> bool {
    let (_engine, client) = place.open(name);
    until_status(&client, "decided", |it| it.is_current || it.is_fenced || it.errors > 0).is_current
}

#[test]
fn a_lost_damaged_or_older_catalog_is_replaced_at_startup_and_while_running() {
    let place = Place::filled();
    for (name, fault) in [("a", None), ("b", Some("junk".into())), ("c", place.catalog())] {
        set_catalog(&place, fault.clone());
        assert!(publishes(&place, "data"), "{name}");
        let (_engine, client) = place.open("data");
        until_current(&client);
        set_catalog(&place, fault);
        client.catalog().create_stream(name).wait().unwrap();
        until_current(&client);
    }
    restore(place.path("new"), &place.tier()).unwrap();
    let (_engine, client) = place.open("new");
    assert_eq!(client.catalog().streams().len(), 4);
    check(&client, P, 0..8, 1);
}

#[test]
fn neither_a_backup_nor_a_former_owner_reclaims_the_bucket() {
    let place = Place::filled();
    let (engine, client) = place.open("data");
    until_current(&client);
    client.backup(place.path("backup")).wait().unwrap();
    engine.close_blocking().unwrap();
    let former = place.catalog();
    set_catalog(&place, None);
    assert!(!publishes(&place, "backup"));
    set_catalog(&place, former.clone());
    restore(place.path("new"), &place.tier()).unwrap();
    for fault in [None, Some("junk".into()), former] {
        set_catalog(&place, fault.clone());
        assert!(!publishes(&place, "data"));
        assert_eq!(place.catalog(), fault);
        assert!(publishes(&place, "new"));
        assert!(!publishes(&place, "data"));
    }
}

#[test]
fn an_empty_prefix_gets_no_write_until_the_operator_claims_it() {
    let (place, empty) = (Place::filled(), Place::new());
    fs::remove_file(place.path("data/tier-owner")).unwrap();
    let (_engine, client) = with_client(place.builder("data").tier(empty.tier()));
    append(&client, P, 9..13, 1);
    until_status(&client, "refused", |it| it.errors > 1);
    assert!(empty.catalog().is_none() && !empty.path("cold store").exists());
    fs::create_dir(place.path("data/tier-claim")).unwrap();
    until_current(&client);
    until_evicted(&client, 1);
    check(&client, P, 8..13, 1);
    assert!(!place.path("data/tier-claim").exists());
}

#[test]
fn a_lost_damaged_or_older_owner_record_is_restored() {
    let place = Place::filled();
    let path = place.path("data/tier-owner");
    for fault in [None, Some(vec![7; 100]), fs::read(&path).ok()] {
        fault.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
        assert!(publishes(&place, "data"));
        assert!(
            corelog::format::tier::Owner::decode(&fs::read(&path).unwrap()).unwrap().is_claimed
        );
    }
}

/// The members of a cluster also have the same partitions under different prefixes.
#[test]
fn the_owner_of_another_prefix_with_the_same_partitions_is_fenced() {
    let (place, other) = (Place::filled(), Place::new());
    let (engine, client) = place.open("data");
    until_current(&client);
    client.backup_self_contained(other.path("data"), Some(&place.tier())).wait().unwrap();
    engine.close_blocking().unwrap();
    let generation = |of: &Place| RemoteCatalog::decode(&of.catalog().unwrap()).unwrap().generation;
    let publish = || (publishes(&other, "data"), generation(&other));
    until("a later generation", publish, |now| now.0 && now.1 > generation(&place));
    let before = place.catalog();
    let (engine, client) = with_client(other.builder("data").tier(place.tier()));
    until_status(&client, "decided", |it| it.is_current || it.is_fenced);
    engine.close_blocking().unwrap();
    assert!(place.catalog() == before, "the catalog was replaced");
    assert!(publishes(&place, "data") && publishes(&other, "data"));
}

#[test]
fn the_buckets_version_of_a_file_that_changed_between_runs_is_kept() {
    let place = Place::new();
    let open =
        || with_client(place.builder("data").tier(place.tier().checked_file("keys", |_| true)));
    let (file, kept) = (place.path("data/keys"), place.path("data/keys.replaced"));
    for text in ["older", "newer"] {
        let (_engine, client) = open();
        fs::write(place.path("draft"), text).unwrap();
        fs::rename(place.path("draft"), &file).unwrap();
        client.catalog().create_stream(text).wait().unwrap();
        until_current(&client);
    }
    assert!(!kept.exists());
    fs::write(&file, "older").unwrap();
    let (_engine, client) = open();
    until_current(&client);
    assert_eq!(fs::read_to_string(kept).unwrap(), "newer");
}
