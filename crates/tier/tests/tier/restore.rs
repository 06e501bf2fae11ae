//! A node is rebuilt from its bucket.

use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicI64, Ordering};

use corelog::consumers::ConsumerKey;
use corelog::error::{OpenError, RestoreError, TierError};
use corelog::format::Identifier;
use corelog::format::tier::RemoteManifest;
use corelog::tier::store::{Request, Upload, Version};
use corelog::tier::{Tier, restore};
use corelog::{Ack, Bytes, PartitionId};
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, Store, StoreError, StoreErrorKind};
use futures_lite::future::block_on;

use crate::support::{
    P, Place, append, check, create, until_current, until_evicted, until_status, with_client,
};

const IDLE: PartitionId = PartitionId::new(0, 0, 1);

#[test]
fn a_restored_node_continues_each_log_and_the_former_owner_is_fenced() {
    let place = Place::new();
    let (_former, old) = with_client(place.builder("old").tier(place.tier().file("users")));
    create(&old, 2, 1 << 20);
    old.catalog().create_group("shop", "orders", "billing").wait().unwrap();
    std::fs::write(place.path("old/users"), "alice").unwrap();
    append(&old, P, 0..10, 1);
    let [slow, fast] = [1, 2].map(|id| ConsumerKey::consumer(Identifier::Numeric(id)));
    old.store_offset(P, slow, 3, Ack::Durable).wait().unwrap();
    old.store_offset(P, fast, 9, Ack::Durable).wait().unwrap();
    until_evicted(&old, 2);
    let incarnation = place.incarnations()[0];
    let manifest = || block_on(place.store.get(&format!("{incarnation}/manifest"))).unwrap().0;
    let offsets = || RemoteManifest::decode(&manifest(), incarnation).unwrap().offsets;
    until("published", offsets, |offsets| offsets.len() == 2);
    // One publication may have the file and an earlier state of the catalog.
    let is_whole = |catalog: &Bytes| {
        catalog.ends_with(b"alice") && catalog.windows(7).any(|name| name == b"billing")
    };
    until("stored", || place.catalog().unwrap(), is_whole);

    let restored = restore(place.path("new"), &place.tier()).unwrap();
    let ends: Vec<_> =
        restored.partitions.iter().map(|(id, log)| (*id, log.as_ref().unwrap().end)).collect();
    assert_eq!((ends, restored.files), (vec![(P, 8), (IDLE, 0)], vec!["users".to_owned()]));
    assert_eq!(place.path("new/users").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(place.local_segments("new"), 1);

    append(&old, P, 10..20, 1);
    append(&old, IDLE, 0..5, 1);
    old.catalog().delete_stream("shop").wait().unwrap();
    until_status(&old, "fenced", |it| it.is_fenced);

    let (engine, new) = place.open("new");
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
    assert!(new.catalog().group("shop", "orders", "billing").is_some());
    assert_eq!([slow, fast].map(|who| new.offset(P, who).wait().unwrap()), [Some(3), Some(7)]);
    append(&new, P, 8..17, 2);
    append(&new, IDLE, 0..5, 2);
    until_evicted(&new, 3);
    let times = [check(&new, P, 0..8, 1), check(&new, P, 8..17, 2)].concat();
    assert!(times.is_sorted_by(|a, b| a < b));
    check(&new, IDLE, 0..5, 2);
    // Four logs, their indexes, the manifest and the record of the restore.
    place.until_objects(incarnation, 10);
}

/// Fails every request after the first few, and every read of a segment.
#[derive(Debug)]
struct Breaks(Store, AtomicI64);

impl Breaks {
    fn pass<T: 'static>(&self, request: impl FnOnce(&Store) -> Request<T>) -> Request<T> {
        match self.1.fetch_sub(1, Ordering::Relaxed) {
            1.. => request(&self.0),
            _ => Box::pin(async { Err(StoreError::new(StoreErrorKind::Unavailable, "down")) }),
        }
    }
}

impl ObjectStore for Breaks {
    fn location(&self) -> &str {
        self.0.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        assert!(!key.contains('.'), "a restore downloads {key}");
        self.pass(|store| store.get(key))
    }

    fn get_range(&self, key: &str, _: Range<u64>) -> Request<Bytes> {
        panic!("a restore downloads {key}")
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.pass(|store| store.put(key, bytes))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        self.pass(|store| store.put_if(key, bytes, expected))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.pass(|store| store.upload(key))
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.pass(|store| store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.pass(|store| store.list(directory))
    }
}

/// A bucket with two segments of `P`, whose owner is gone.
fn abandoned() -> Place {
    let place = Place::new();
    let (engine, client) = place.open("old");
    create(&client, 2, 1 << 20);
    append(&client, P, 0..9, 1);
    until_evicted(&client, 2);
    until_current(&client);
    engine.close_blocking().unwrap();
    place
}

#[test]
fn a_restore_that_fails_at_any_request_is_not_opened_and_can_be_repeated() {
    let place = abandoned();
    for requests in 1.. {
        let tier = Tier::new(Breaks(place.store.clone(), requests.into()))
            .retry_for(std::time::Duration::ZERO);
        if restore(place.path("new"), &tier).is_ok() {
            assert!(requests > 10, "{requests}");
            break;
        }
        // Nothing is written before the bucket is listed and its catalog read.
        if requests < 2 {
            assert!(
                place.path("new").read_dir().unwrap().all(|it| it.unwrap().file_name() == "LOCK")
            );
            continue;
        }
        assert!(matches!(place.builder("new").open(), Err(OpenError::IncompleteRestore { .. })));
    }
    let (_engine, client) = place.open("new");
    check(&client, P, 0..8, 1);
}

#[test]
fn a_used_directory_or_an_empty_bucket_is_refused_and_nothing_changes() {
    let place = abandoned();
    let before = block_on(place.store.get("catalog")).unwrap();
    assert!(matches!(
        restore(place.path("old"), &place.tier()),
        Err(RestoreError::NotEmpty { .. })
    ));
    assert_eq!(block_on(place.store.get("catalog")).unwrap(), before);
    let empty = restore(place.path("new"), &Place::new().tier());
    assert!(matches!(empty, Err(RestoreError::Bucket(TierError::NoCatalog))));
}

#[test]
fn a_damaged_manifest_is_rebuilt_from_its_objects() {
    let place = abandoned();
    let incarnation = place.incarnations()[0];
    block_on(place.store.put(&format!("{incarnation}/manifest"), "garbage".into())).unwrap();
    let restored = restore(place.path("new"), &place.tier()).unwrap();
    let rebuilt =
        restored.partitions.iter().map(|(_, log)| log.as_ref().unwrap().is_manifest_rebuilt);
    assert!(rebuilt.eq([true, false]));
    let (_engine, client) = place.open("new");
    append(&client, IDLE, 0..5, 2);
    until_evicted(&client, 1);
    check(&client, P, 0..8, 1);
    let objects = place.objects(incarnation);
    assert!(objects.len() == 6 && objects[5].contains("/restored-8-"), "{objects:?}");
}
