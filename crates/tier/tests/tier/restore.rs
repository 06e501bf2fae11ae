//! Rebuilding a node from its bucket.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicI64, Ordering};

use corelog::consumers::ConsumerKey;
use corelog::error::OpenError;
use corelog::internal::format::Identifier;
use corelog::internal::format::tier::RemoteManifest;
use corelog::internal::{RestoreError, TierError};
use corelog::tier::{Tier, restore};
use corelog::{Ack, Bytes, PartitionId};
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::procedures::fault_injection::{RequestKind, intercepted_tier, unavailable};
use crate::support::{
    Fixture, PARTITION, append, append_until_fenced, assert_messages, create_orders_topic,
    wait_for_catalog_upload, wait_for_evicted_segments, wait_for_tier_status,
};

const IDLE_PARTITION: PartitionId = PartitionId::new(0, 0, 1);

#[test]
fn a_restored_node_continues_each_log_and_the_former_owner_is_fenced() {
    let fixture = Fixture::new();
    let (_former, old) = fixture.open_with("old", fixture.tier().file("users"));
    create_orders_topic(&old, 2, 1 << 20);
    old.catalog().create_group("shop", "orders", "billing").wait().unwrap();
    std::fs::write(fixture.path("old/users"), "alice").unwrap();
    append(&old, PARTITION, 0..10, 1);
    let [slow, fast] = [1, 2].map(|id| ConsumerKey::consumer(Identifier::Numeric(id)));
    old.store_offset(PARTITION, slow, 3, Ack::Durable).wait().unwrap();
    old.store_offset(PARTITION, fast, 9, Ack::Durable).wait().unwrap();
    wait_for_evicted_segments(&old, 2);
    let incarnation = fixture.incarnations_in_bucket()[0];
    let manifest = || block_on(fixture.store.get(&format!("{incarnation}/manifest"))).unwrap().0;
    let offsets = || RemoteManifest::decode(&manifest(), incarnation).unwrap().offsets;
    until("published", offsets, |offsets| offsets.len() == 2);
    // The bucket's catalog also carries the `users` file. An uploaded version may contain that file
    // but not yet the group `billing`, so wait for both.
    let is_whole = |catalog: &Bytes| {
        catalog.ends_with(b"alice") && catalog.windows(7).any(|name| name == b"billing")
    };
    until("stored", || fixture.bucket_catalog_bytes().unwrap(), is_whole);

    let restored = restore(fixture.path("new"), &fixture.tier()).unwrap();
    let ends: Vec<_> =
        restored.partitions.iter().map(|(id, log)| (*id, log.as_ref().unwrap().end)).collect();
    assert_eq!(
        (ends, restored.files),
        (vec![(PARTITION, 8), (IDLE_PARTITION, 0)], vec!["users".to_owned()])
    );
    assert_eq!(fixture.path("new/users").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fixture.local_segment_count("new"), 1);

    append_until_fenced(&old, PARTITION, 10..20);
    append_until_fenced(&old, IDLE_PARTITION, 0..5);
    old.catalog().delete_stream("shop").wait().unwrap();
    wait_for_tier_status(&old, "fenced", |it| it.is_fenced);

    let (engine, new) = fixture.open("new");
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
    assert!(new.catalog().group("shop", "orders", "billing").is_some());
    assert_eq!(
        [slow, fast].map(|who| new.offset(PARTITION, who).wait().unwrap()),
        [Some(3), Some(7)]
    );
    append(&new, PARTITION, 8..17, 2);
    append(&new, IDLE_PARTITION, 0..5, 2);
    wait_for_evicted_segments(&new, 3);
    let times =
        [assert_messages(&new, PARTITION, 0..8, 1), assert_messages(&new, PARTITION, 8..17, 2)]
            .concat();
    assert!(times.is_sorted_by(|a, b| a < b));
    assert_messages(&new, IDLE_PARTITION, 0..5, 2);
    // Four logs, their indexes, the manifest and the record of the restore.
    fixture.wait_for_object_count(incarnation, 10);
}

/// A tier that fails every request after the given number, and panics on any read of a segment.
fn tier_failing_after(fixture: &Fixture, requests: i64) -> Tier {
    let left = AtomicI64::new(requests);
    intercepted_tier(fixture, move |key, kind| {
        let is_download =
            kind == RequestKind::GetRange || (kind == RequestKind::Get && key.contains('.'));
        assert!(!is_download, "a restore downloads {key}");
        if left.fetch_sub(1, Ordering::Relaxed) > 0 { Ok(None) } else { Err(unavailable("down")) }
    })
}

/// Returns a fixture whose bucket holds two segments of `PARTITION`, and whose engine has stopped.
fn fixture_with_bucket_of_stopped_node() -> Fixture {
    let fixture = Fixture::new();
    let (engine, client) = fixture.open("old");
    create_orders_topic(&client, 2, 1 << 20);
    append(&client, PARTITION, 0..9, 1);
    wait_for_evicted_segments(&client, 2);
    wait_for_catalog_upload(&client);
    engine.close_blocking().unwrap();
    fixture
}

#[test]
fn a_restore_that_fails_at_any_request_cannot_be_opened_but_can_be_repeated() {
    let fixture = fixture_with_bucket_of_stopped_node();
    for requests in 1.. {
        let tier = tier_failing_after(&fixture, requests).retry_for(std::time::Duration::ZERO);
        if restore(fixture.path("new"), &tier).is_ok() {
            assert!(requests > 10, "{requests}");
            break;
        }
        // Nothing is written before the bucket is listed and its catalog read.
        if requests < 2 {
            assert!(
                fixture.path("new").read_dir().unwrap().all(|it| it.unwrap().file_name() == "LOCK")
            );
            continue;
        }
        assert!(matches!(fixture.builder("new").open(), Err(OpenError::IncompleteRestore { .. })));
    }
    let (_engine, client) = fixture.open("new");
    assert_messages(&client, PARTITION, 0..8, 1);
}

#[test]
fn a_restore_into_a_used_directory_or_from_an_empty_bucket_is_refused() {
    let fixture = fixture_with_bucket_of_stopped_node();
    let before = block_on(fixture.store.get("catalog")).unwrap();
    assert!(matches!(
        restore(fixture.path("old"), &fixture.tier()),
        Err(RestoreError::NotEmpty { .. })
    ));
    assert_eq!(block_on(fixture.store.get("catalog")).unwrap(), before);
    let empty = restore(fixture.path("new"), &Fixture::new().tier());
    assert!(matches!(empty, Err(RestoreError::Bucket(TierError::NoCatalog))));
}

#[test]
fn a_damaged_manifest_is_rebuilt_from_its_objects() {
    let fixture = fixture_with_bucket_of_stopped_node();
    let incarnation = fixture.incarnations_in_bucket()[0];
    block_on(fixture.store.put(&format!("{incarnation}/manifest"), "garbage".into())).unwrap();
    let restored = restore(fixture.path("new"), &fixture.tier()).unwrap();
    let rebuilt =
        restored.partitions.iter().map(|(_, log)| log.as_ref().unwrap().is_manifest_rebuilt);
    assert!(rebuilt.eq([true, false]));
    let (_engine, client) = fixture.open("new");
    append(&client, IDLE_PARTITION, 0..5, 2);
    wait_for_evicted_segments(&client, 1);
    assert_messages(&client, PARTITION, 0..8, 1);
    let objects = fixture.object_keys(incarnation);
    assert!(objects.len() == 6 && objects[5].contains("/restored-8-"), "{objects:?}");
}
