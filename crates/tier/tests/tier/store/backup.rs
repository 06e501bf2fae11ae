//! Backups of a log whose segments are in the store.

use std::fs;

use corelog::Poll;
use corelog::internal::BackupError;
use corelog::internal::format::segment_file_name;
use corelog::internal::format::tier::RemoteManifest;
use corelog_testkit::wait::until;
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::support::{
    Fixture, PARTITION, append, assert_messages, back_up_from_tier, create_orders_topic,
    open_with_client, wait_for_evicted_segments, wait_for_tier_status,
};

const PARTITION_DIR: &str = "data/streams/0/topics/0/partitions/0";

/// Returns a fixture whose data directory has 10 messages, of which 8 are evicted. Its engine is
/// closed.
fn fixture_with_evicted_messages() -> Fixture {
    let fixture = Fixture::new();
    let (engine, _) = fixture.open_and_evict("data", 10);
    engine.close_blocking().unwrap();
    fixture
}

#[test]
fn a_self_contained_backup_includes_the_evicted_segments_that_a_referring_one_omits() {
    let fixture = Fixture::new();
    let (_engine, client) = fixture.open("data");
    create_orders_topic(&client, 1, 5 << 20);
    append(&client, PARTITION, 0..42, 1);
    wait_for_evicted_segments(&client, 2);
    let plain = fixture.back_up_referring(&client, "plain");
    assert_eq!((plain.omitted_messages, plain.omitted_bytes >> 20), (40, 10));
    let whole = client.backup(fixture.path("whole")).wait().unwrap();
    assert_eq!((whole.omitted_messages, whole.downloaded_bytes), (0, plain.omitted_bytes));

    let (engine, copy) = open_with_client(fixture.builder("whole"));
    let times = assert_messages(&copy, PARTITION, 0..42, 1);
    let records = copy.poll(PARTITION, Poll::timestamp(times[25])).wait().unwrap();
    assert_eq!(records.iter().next().unwrap().unwrap().offset(), 25);
    append(&copy, PARTITION, 42..43, 2);
    engine.close_blocking().unwrap();

    let (engine, copy) = fixture.open("whole");
    wait_for_tier_status(&copy, "fenced", |it| it.is_fenced);
    engine.close_blocking().unwrap();
    let elsewhere = Fixture::new();
    let (_engine, copy) = fixture.open_with("whole", elsewhere.tier());
    wait_for_evicted_segments(&copy, 2);
}

#[test]
fn a_backup_counts_and_downloads_segments_that_only_the_bucket_lists() {
    let fixture = fixture_with_evicted_messages();
    fs::remove_file(fixture.path(PARTITION_DIR).join("tier-manifest")).unwrap();
    let (_engine, client) = open_with_client(fixture.builder("data"));
    assert_eq!(fixture.back_up_referring(&client, "plain").omitted_messages, 8);
    back_up_from_tier(&client, fixture.path("whole"), Some(&fixture.tier())).wait().unwrap();
    let (_copy, copy) = open_with_client(fixture.builder("whole"));
    assert_messages(&copy, PARTITION, 0..10, 1);
}

#[test]
fn a_backup_replaces_a_damaged_local_segment_with_the_buckets_copy() {
    let fixture = Fixture::new();
    let (engine, client) = fixture.open_with("data", fixture.tier().local_bytes(1 << 30));
    create_orders_topic(&client, 1, 1 << 20);
    append(&client, PARTITION, 0..6, 1);
    let listed = || fs::read(fixture.path(PARTITION_DIR).join("tier-manifest")).unwrap_or_default();
    let empty = RemoteManifest::default().encode();
    until("published", listed, |now| now.len() > empty.len());
    engine.close_blocking().unwrap();
    let path = fixture.path(PARTITION_DIR).join(segment_file_name(0));
    let mut bytes = fs::read(&path).unwrap();
    bytes[1000] ^= 1;
    fs::write(&path, bytes).unwrap();
    let (_engine, client) = open_with_client(fixture.builder("data"));
    back_up_from_tier(&client, fixture.path("whole"), Some(&fixture.tier())).wait().unwrap();
    let (_copy, copy) = open_with_client(fixture.builder("whole"));
    assert_messages(&copy, PARTITION, 0..6, 1);
}

#[test]
fn a_backup_stays_incomplete_if_an_object_is_damaged_or_missing() {
    let fixture = fixture_with_evicted_messages();
    let (_engine, client) = open_with_client(fixture.builder("data"));
    let fail = |name, tier| {
        let error = back_up_from_tier(&client, fixture.path(name), tier).wait().unwrap_err();
        assert!(fixture.path(name).join("BACKUP-INCOMPLETE").exists());
        error
    };
    assert!(matches!(fail("no tier", None), BackupError::NoTier { partition: PARTITION }));
    let tier = fixture.tier();
    let key = &fixture.segment_key(0);
    let intact = block_on(fixture.store.get(key)).unwrap().0;
    let mut flipped = intact.to_vec();
    flipped[1000] ^= 1;
    for (name, bytes) in
        [("flipped", Some(flipped.into())), ("short", Some(intact.slice(..1000))), ("lost", None)]
    {
        let store = &fixture.store;
        block_on(bytes.map_or_else(|| store.delete(key), |bytes| store.put(key, bytes))).unwrap();
        let offsets = if name == "flipped" { "offsets 0 to 0" } else { "offsets 0 to 3" };
        let error = fail(name, Some(&tier)).to_string();
        assert!(error.contains(offsets) && error.contains(key), "{error}");
    }
    block_on(fixture.store.put(key, intact)).unwrap();
    back_up_from_tier(&client, fixture.path("whole"), Some(&tier)).wait().unwrap();
}

#[test]
fn a_backup_has_each_batch_once_if_local_segments_and_bucket_objects_partly_overlap() {
    let fixture = Fixture::new();
    let (engine, client) = fixture.open_with("data", fixture.tier().local_bytes(1 << 30));
    create_orders_topic(&client, 1, 1 << 20);
    append(&client, PARTITION, 0..10, 1);
    let listed = || {
        let bytes = fs::read(fixture.path(PARTITION_DIR).join("tier-manifest")).ok()?;
        let incarnation = *fixture.incarnations_in_bucket().first()?;
        Some(RemoteManifest::decode(&bytes, incarnation).ok()?.end())
    };
    until("two published segments", listed, |end| *end == Some(8));
    engine.close_blocking().unwrap();
    let file =
        |dir, base| fixture.path(&PARTITION_DIR.replace("data", dir)).join(segment_file_name(base));
    let sealed = |dir| [0, 2, 4].map(|base| fs::read(file(dir, base)).unwrap_or_default()).concat();
    // Make one local file hold the second half of the first object and all of the second object.
    let log = sealed("data");
    fs::write(file("data", 2), &log[log.len() / 4..]).unwrap();
    [0, 4].into_iter().for_each(|base| fs::remove_file(file("data", base)).unwrap());
    let (_engine, client) = open_with_client(fixture.builder("data"));
    back_up_from_tier(&client, fixture.path("whole"), Some(&fixture.tier())).wait().unwrap();
    assert!(sealed("whole") == log);
    let (_copy, copy) = open_with_client(fixture.builder("whole"));
    assert_messages(&copy, PARTITION, 0..10, 1);
}

#[test]
fn a_backup_counts_only_the_retained_messages_that_it_leaves_to_the_bucket() {
    let fixture = fixture_with_evicted_messages();
    let (_engine, client) = fixture.open("data");
    client.delete_before(PARTITION, 3).wait().unwrap();
    let report = fixture.back_up_referring(&client, "plain");
    assert_eq!((report.omitted_messages, report.omitted_bytes >> 20), (5, 1));
}

#[test]
fn a_backup_outlives_the_retention_of_its_source() {
    let fixture = fixture_with_evicted_messages();
    let (_engine, client) = fixture.open("data");
    let report = client.backup(fixture.path("backup")).wait().unwrap();
    assert_eq!((report.omitted_messages, report.needs_take_over), (0, false));
    client.delete_before(PARTITION, 9).wait().unwrap();
    let (_copy, copy) = open_with_client(fixture.builder("backup"));
    assert_messages(&copy, PARTITION, 0..10, 1);
}

#[test]
fn a_backup_keeps_everything_else_if_an_object_is_lost() {
    let fixture = fixture_with_evicted_messages();
    block_on(fixture.store.delete(&fixture.segment_key(0))).unwrap();
    let (_engine, client) = open_with_client(fixture.builder("data"));
    let backup = back_up_from_tier(&client, fixture.path("backup"), Some(&fixture.tier()));
    let error = backup.wait().unwrap_err();
    let BackupError::Incomplete { shortfall, marker } = error else { panic!("{error}") };
    assert_eq!(shortfall.missing, [(PARTITION, 0..4)]);
    fs::remove_file(marker).unwrap();
    let (_copy, copy) = open_with_client(fixture.builder("backup"));
    assert_messages(&copy, PARTITION, 4..10, 1);
}

#[test]
fn a_restore_accepts_the_empty_directories_of_mounted_volumes() {
    let fixture = fixture_with_evicted_messages();
    for dir in ["streams/lost+found", "streams/0/topics", "trash", "journal"] {
        fs::create_dir_all(fixture.path("new").join(dir)).unwrap();
    }
    corelog::tier::restore(fixture.path("new"), &fixture.tier()).unwrap();
    assert_messages(&fixture.open("new").1, PARTITION, 0..8, 1);
}
