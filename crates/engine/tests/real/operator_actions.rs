//! Catalogs that are restored or lost, and directories that are moved or linked: nothing is deleted
//! or served under another topic's name.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use corelog::consumers::ConsumerKey;
use corelog::error::ChangeError;
use corelog::internal::{TopicUpdate, rebuild_catalog};
use corelog::{Ack, Client, Engine, PartitionId, TopicConfig};

use crate::support::*;

fn open_two_shards(dir: &Path) -> Engine {
    builder(dir, 2).open().unwrap()
}

/// Creates a topic with `batches` batches.
fn create_filled_topic(client: &Client, name: &str, batches: u64) -> PartitionId {
    let _ = client.catalog().create_stream("s").wait();
    let (stream, topic) =
        client.catalog().create_topic("s", name, TopicConfig::default()).wait().unwrap();
    let id = PartitionId::new(stream, topic, 0);
    append_each(client, id, 0..batches, 10, Ack::Written);
    id
}

/// Opens `dir`, and returns `stream/topic=batches` for every topic.
fn topic_summaries(dir: &Path) -> Vec<String> {
    let engine = open_two_shards(dir);
    let client = engine.client();
    let mut all = Vec::new();
    for stream in client.catalog().streams() {
        for topic in client.catalog().topics(stream.id).unwrap() {
            let batches = read_all(&client, PartitionId::new(stream.id, topic.id, 0));
            all.push(format!("{}/{}={}", stream.name, topic.name, batches.len()));
        }
    }
    all
}

/// Runs `change`, then puts back the catalog from before it.
fn apply_change_then_restore_old_catalog(dir: &Path, change: impl FnOnce(&Client)) {
    let saved = fs::read(dir.join("catalog.redb")).unwrap();
    change(&open_two_shards(dir).client());
    fs::write(dir.join("catalog.redb"), saved).unwrap();
}

#[test]
fn an_engine_with_an_outdated_catalog_neither_serves_nor_deletes_newer_topics() {
    let dir = fresh_dir("old_catalog");
    create_filled_topic(&open_two_shards(&dir).client(), "old", 1);
    apply_change_then_restore_old_catalog(&dir, |client| {
        create_filled_topic(client, "a", 2);
        create_filled_topic(client, "b", 3);
    });
    let engine = builder(&dir, 1).open().unwrap();
    assert_eq!(
        engine.opened().unlisted,
        [1, 2].map(|topic| partition_dir(&dir, PartitionId { topic, ..PARTITION }))
    );
    create_filled_topic(&engine.client(), "new", 0);
    assert!(rebuild_catalog(&dir, TopicConfig::default()).is_err(), "the directory is locked");
    drop(engine);
    assert_eq!(topic_summaries(&dir), ["s/old=1", "s/new=0"]);
    let rebuilt = rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    assert!(rebuilt.previous.unwrap().is_file());
    assert_eq!(topic_summaries(&dir), ["s/old=1", "s/topic-1=2", "s/topic-2=3", "s/new=0"]);
    assert!(rebuild_catalog(&dir, TopicConfig::default()).unwrap().topics.is_empty());
}

#[test]
fn an_outdated_catalog_does_not_serve_a_newer_topic_that_reused_a_topic_id() {
    let dir = fresh_dir("reused_id");
    create_filled_topic(&open_two_shards(&dir).client(), "old", 1);
    apply_change_then_restore_old_catalog(&dir, |client| {
        client.catalog().delete_topic("s", "old").wait().unwrap();
        create_filled_topic(client, "secret", 2);
    });
    assert_eq!(open_two_shards(&dir).opened().partitions, 0);
    apply_change_then_restore_old_catalog(&dir, |client| {
        client.catalog().delete_stream("s").wait().unwrap()
    });
    rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    assert_eq!(topic_summaries(&dir), ["stream-0/topic-0=2"]);
}

#[test]
fn rebuilding_an_outdated_catalog_recovers_newer_partitions_and_group_offsets() {
    let dir = fresh_dir("old_catalog_parts");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 3);
    apply_change_then_restore_old_catalog(&dir, |client| {
        client.catalog().add_partitions("s", "t", 1).wait().unwrap();
        client.catalog().create_group("s", "t", "g").wait().unwrap();
        client.store_offset(PARTITION, ConsumerKey::group(0), 1, Ack::Durable).wait().unwrap();
    });
    let engine = open_two_shards(&dir);
    let catalog = engine.client().catalog();
    let refused = catalog.add_partitions("s", "t", 1).wait();
    assert!(matches!(refused, Err(ChangeError::Unlisted { .. })), "{refused:?}");
    assert_eq!(catalog.create_group("s", "t", "other").wait().unwrap().2, 1);
    drop(engine);
    rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    let engine = open_two_shards(&dir);
    assert_eq!(engine.client().catalog().topic("s", "t").unwrap().partitions.len(), 2);
    assert_eq!(engine.client().offset(PARTITION, ConsumerKey::group(0)).wait().unwrap(), Some(1));
}

#[test]
fn a_lost_or_damaged_catalog_is_rebuilt() {
    let dir = fresh_dir("lost_catalog");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 3);
    let catalog = dir.join("catalog.redb");
    for junk in [None, Some(0), Some(100_000)] {
        junk.map_or_else(|| fs::remove_file(&catalog), |len| fs::write(&catalog, vec![7; len]))
            .unwrap();
        let error = builder(&dir, 1).open().map(drop).unwrap_err().to_string();
        assert!(error.contains("corelog-broker rebuild-catalog"), "{error}");
        rebuild_catalog(&dir, TopicConfig::default()).unwrap();
        assert_eq!(topic_summaries(&dir), ["stream-0/topic-0=3"]);
    }
}

#[test]
fn an_iggy_data_directory_is_refused_until_a_catalog_is_built_for_it() {
    let dir = fresh_dir("iggy_directory");
    let id = PartitionId::new(2, 5, 0);
    let log = "00000000000000000000.log";
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../format/tests/vectors");
    let written = fs::read(vectors.join("iggy-0.11/partition-0").join(log)).unwrap();
    for (partition, bytes) in [(0, &written[..]), (1, &[])] {
        let path = partition_dir(&dir, PartitionId { partition, ..id });
        fs::create_dir_all(path.join("offsets/groups")).unwrap();
        fs::write(path.join(log), bytes).unwrap();
    }
    let offset = corelog::internal::format::OffsetRecord { offset: 77 }.encode();
    fs::write(partition_dir(&dir, id).join("offsets/groups/4"), offset).unwrap();
    let error = builder(&dir, 1).open().map(drop).unwrap_err().to_string();
    assert!(error.contains("streams/2/topics/5/partitions/0"), "{error}");
    rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    let engine = builder(&dir, 1).open().unwrap();
    assert_eq!(engine.opened().partitions, 2);
    assert!(read_all(&engine.client(), id).concat() == written);
    assert_eq!(engine.client().offset(id, ConsumerKey::group(4)).wait().unwrap(), Some(77));
}

#[test]
fn a_moved_directory_is_reported_and_works_through_a_symlink() {
    let dir = fresh_dir("moved").join("data");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 2);
    let partition = partition_dir(&dir, PARTITION);
    let elsewhere = dir.with_file_name("elsewhere");
    for level in partition.ancestors().take(6) {
        fs::rename(level, &elsewhere).unwrap();
        let error =
            open_two_shards(&dir).client().watermarks(PARTITION).wait().unwrap_err().to_string();
        assert!(error.contains(partition.to_str().unwrap()), "{error}");
        symlink(&elsewhere, level).expect("nothing was created in its place");
        assert_eq!(topic_summaries(&dir), ["s/t=2"]);
        fs::remove_file(level).unwrap();
        fs::rename(&elsewhere, level).unwrap();
    }
    fs::rename(&partition, &elsewhere).unwrap();
    symlink(&elsewhere, &partition).unwrap();
    fs::write(elsewhere.join("notes"), "the operator's").unwrap();
    let before = file_names(&elsewhere, "");
    open_two_shards(&dir).client().catalog().purge_topic("s", "t").wait().unwrap();
    assert!(topic_summaries(&dir) == ["s/t=0"] && partition.is_symlink());
    open_two_shards(&dir).client().catalog().delete_topic("s", "t").wait().unwrap();
    assert_eq!(file_names(&elsewhere, ""), before);
}

#[test]
fn the_backup_of_a_deleted_topic_can_be_restored() {
    let dir = fresh_dir("restored_topic").join("data");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 2);
    copy_dir(&dir.join("streams"), &dir.with_file_name("backup"));
    open_two_shards(&dir).client().catalog().delete_topic("s", "t").wait().unwrap();
    copy_dir(&dir.with_file_name("backup"), &dir.join("streams"));
    assert!(topic_summaries(&dir).is_empty());
    rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    assert_eq!(topic_summaries(&dir), ["stream-0/topic-0=2"]);
}

#[test]
fn a_directory_copy_cannot_delete_a_symlinked_partition_that_the_original_uses() {
    let dir = fresh_dir("shared_link").join("data");
    let other = dir.with_file_name("copy");
    let elsewhere = dir.with_file_name("elsewhere");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 2);
    fs::rename(partition_dir(&dir, PARTITION), &elsewhere).unwrap();
    symlink(&elsewhere, partition_dir(&dir, PARTITION)).unwrap();
    copy_dir(&dir, &other);
    let original = open_two_shards(&dir);
    let error =
        open_two_shards(&other).client().catalog().delete_topic("s", "t").wait().unwrap_err();
    assert!(error.to_string().contains("another engine"), "{error}");
    drop(original);
    assert_eq!(topic_summaries(&dir), ["s/t=2"]);
    open_two_shards(&dir).client().catalog().delete_topic("s", "t").wait().unwrap();
    assert!(!partition_dir(&dir, PARTITION).is_symlink());
}

#[test]
fn after_a_catalog_rebuild_a_topic_inherits_nothing_from_an_older_topic_with_its_id() {
    let dir = fresh_dir("replaced_topic");
    create_filled_topic(&open_two_shards(&dir).client(), "old", 1);
    open_two_shards(&dir).client().catalog().add_partitions("s", "old", 3).wait().unwrap();
    open_two_shards(&dir).client().catalog().create_group("s", "old", "billing").wait().unwrap();
    apply_change_then_restore_old_catalog(&dir, |client| {
        client.catalog().delete_topic("s", "old").wait().unwrap();
        create_filled_topic(client, "new", 2);
        client.catalog().create_group("s", "new", "audit").wait().unwrap();
        client.store_offset(PARTITION, ConsumerKey::group(0), 1, Ack::Durable).wait().unwrap();
    });
    rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    let engine = open_two_shards(&dir);
    let catalog = engine.client().catalog();
    assert_eq!(catalog.topic(0, 0).unwrap().partitions.len(), 1);
    assert_eq!(&*catalog.group(0, 0, 0).unwrap().name, "group-0");
    assert_eq!(engine.client().offset(PARTITION, ConsumerKey::group(0)).wait().unwrap(), Some(1));
}

#[test]
fn a_deletion_in_a_directory_copy_keeps_the_symlinked_data_of_the_original() {
    // Each iteration replaces one directory of `streams/0/topics/0/partitions/0` with a symbolic
    // link, from the partition's (level 0) up to the stream's (level 4).
    for level in 0..5 {
        let dir = fresh_dir(&format!("stopped_original_{level}")).join("data");
        let other = dir.with_file_name("copy");
        let elsewhere = dir.with_file_name("elsewhere");
        create_filled_topic(&open_two_shards(&dir).client(), "t", 2);
        let link = partition_dir(&dir, PARTITION).ancestors().nth(level).unwrap().to_owned();
        fs::rename(&link, &elsewhere).unwrap();
        symlink(&elsewhere, &link).unwrap();
        copy_dir(&dir, &other);
        open_two_shards(&other).client().catalog().delete_stream("s").wait().unwrap();
        create_filled_topic(&open_two_shards(&other).client(), "t", 1);
        assert_eq!(topic_summaries(&other), ["s/t=1"]);
        assert_eq!(topic_summaries(&dir), ["s/t=2"]);
    }
}

#[test]
fn purging_a_symlinked_topic_keeps_the_old_log_under_another_name() {
    let dir = fresh_dir("linked_topic").join("data");
    let topic = dir.join("streams/0/topics/0");
    let elsewhere = dir.with_file_name("elsewhere");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 2);
    fs::rename(&topic, &elsewhere).unwrap();
    symlink(&elsewhere, &topic).unwrap();
    let log = "00000000000000000000.log";
    let written = fs::read(partition_dir(&dir, PARTITION).join(log)).unwrap();
    open_two_shards(&dir).client().catalog().purge_topic("s", "t").wait().unwrap();
    assert!(topic_summaries(&dir) == ["s/t=0"] && topic.is_symlink());
    let partitions = elsewhere.join("partitions");
    let [_, aside] = &file_names(&partitions, "")[..] else { panic!("the old log is gone") };
    assert_eq!(fs::read(partitions.join(aside).join(log)).unwrap(), written);
}

#[test]
fn a_catalog_rebuild_resets_the_name_of_a_stream_that_holds_another_streams_topic() {
    let dir = fresh_dir("restored_into_another_stream").join("data");
    let topic = dir.join("streams/0/topics/1");
    let backup = dir.with_file_name("backup");
    create_filled_topic(&open_two_shards(&dir).client(), "a", 1);
    create_filled_topic(&open_two_shards(&dir).client(), "b", 2);
    copy_dir(&topic, &backup);
    open_two_shards(&dir).client().catalog().delete_stream("s").wait().unwrap();
    create_filled_topic(&open_two_shards(&dir).client(), "newer", 3);
    copy_dir(&backup, &topic);
    rebuild_catalog(&dir, TopicConfig::default()).unwrap();
    assert_eq!(topic_summaries(&dir), ["stream-0/newer=3", "stream-0/topic-1=2"]);
}

#[test]
fn a_catalog_rebuild_distinguishes_a_copied_directory_from_a_moved_one() {
    let dir = fresh_dir("copied_partition");
    create_filled_topic(&open_two_shards(&dir).client(), "t", 1);
    let error = || rebuild_catalog(&dir, TopicConfig::default()).unwrap_err().to_string();
    copy_dir(&dir.join("streams/0/topics/0"), &dir.join("streams/0/topics/1"));
    assert!(error().contains("a copy of streams/0/topics/0/partitions/0"), "{}", error());
    fs::remove_dir_all(dir.join("streams/0/topics/0")).unwrap();
    assert!(error().contains("move it there"), "{}", error());
}

#[test]
fn an_emptied_directory_is_not_served_until_the_loss_is_accepted() {
    let dir = fresh_dir("emptied_partition");
    let partition = partition_dir(&dir, PARTITION);
    let marker = partition_dir(&dir, PARTITION).join("accept-loss");
    let empty = || fs::remove_dir_all(&partition).and_then(|()| fs::create_dir(&partition));
    create_filled_topic(&open_two_shards(&dir).client(), "t", 2);
    empty().unwrap();
    let engine = open_two_shards(&dir);
    assert!(engine.client().reopen_partition(PARTITION).wait().is_err());
    let error = engine.client().watermarks(PARTITION).wait().unwrap_err().to_string();
    assert!(error.contains(partition.to_str().unwrap()), "{error}");
    assert!(
        error.contains("corelog-broker losses") && file_names(&partition, "").is_empty(),
        "{error}"
    );
    drop(engine);
    fs::write(&marker, "").unwrap();
    assert!(topic_summaries(&dir) == ["s/t=0"] && !marker.exists());
    empty().unwrap();
    assert_eq!(open_two_shards(&dir).opened().partitions, 0);
    assert_eq!(builder(&dir, 1).open().unwrap().opened().partitions, 0);
}

#[test]
fn startup_completes_an_interrupted_topic_creation_that_left_an_empty_directory() {
    let dir = fresh_dir("interrupted_creation");
    let engine = open_two_shards(&dir);
    let partition = partition_dir(&dir, PARTITION);
    let catalog = engine.client().catalog();
    catalog.create_stream("s").wait().unwrap();
    // The catalog commits the topic, but its directory cannot be created.
    fs::write(dir.join("streams"), "").unwrap();
    catalog.create_topic("s", "t", TopicConfig::default()).wait().unwrap_err();
    drop(engine);
    fs::remove_file(dir.join("streams")).unwrap();
    fs::create_dir_all(partition).unwrap();
    assert_eq!(topic_summaries(&dir), ["s/t=0"]);
}

#[test]
fn expiry_is_suspended_after_a_startup_with_the_clock_far_ahead() {
    let dir = fresh_dir("clock_ahead_at_start");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_one(&client, PARTITION, 0, 10, Ack::Written);
    drop(engine);
    let catalog = fs::File::open(dir.join("catalog.redb")).unwrap();
    catalog.set_modified(SystemTime::now() - Duration::from_secs(365 * 86_400)).unwrap();
    let start = |engine: &Engine| engine.client().watermarks(PARTITION).wait().unwrap().start();
    let engine = builder(&dir, 1).open().unwrap();
    let expiry = TopicUpdate::default().message_expiry(Some(Duration::from_micros(1)));
    engine.client().catalog().alter_topic(0, 0, expiry).wait().unwrap();
    wait_for_retention_pass(&engine.client());
    assert_eq!(start(&engine), 0);
    drop(engine);
    let engine = builder(&dir, 1).open().unwrap();
    // Wait for two retention passes: the first may only seal the expired segment, which the second
    // then deletes.
    (0..2).for_each(|_| wait_for_retention_pass(&engine.client()));
    assert_eq!(start(&engine), 1, "a normal restart does not wait");
}
