//! Another directory takes the place of one that is in use, as when a volume is mounted or
//! unmounted. The engine neither reads nor changes it.

use std::os::unix::fs::symlink;
use std::process::Command;

use corelog::consumers::ConsumerKey;
use corelog_testkit::copy_consistent_snapshot;

use super::*;
use crate::replication::open_replica;

const CONSUMER: ConsumerKey = ConsumerKey::numbered(1);

/// Every level of the data directory that can be a volume, down to a partition's directory.
const LEVELS: [&str; 4] = ["", "streams", "streams/0/topics/0", "streams/0/topics/0/partitions/0"];

/// A directory that is moved away, so that a stand-in has its path.
struct Replaced {
    path: PathBuf,
    original: PathBuf,
    stand_in_before: PathBuf,
}

impl Replaced {
    fn by_copy(data: &Path, level: &str) -> Replaced {
        Replaced::by(data, level, copy_consistent_snapshot)
    }

    fn by_empty_dir(data: &Path, level: &str) -> Replaced {
        Replaced::by(data, level, |_, to| fs::create_dir(to).unwrap())
    }

    fn by(data: &Path, level: &str, make: impl Fn(&Path, &Path)) -> Replaced {
        let path: PathBuf = data.join(level).components().collect();
        let [original, stand_in, stand_in_before] =
            ["original", "stand-in", "before"].map(|name| data.with_file_name(name));
        make(&path, &stand_in);
        copy_consistent_snapshot(&stand_in, &stand_in_before);
        fs::rename(&path, &original).unwrap();
        fs::rename(&stand_in, &path).unwrap();
        Replaced { path, original, stand_in_before }
    }

    fn assert_untouched_and_move_back(self) {
        let diff =
            Command::new("diff").arg("-r").args([&self.path, &self.stand_in_before]).output();
        let diff = diff.unwrap();
        assert!(diff.status.success(), "{}", String::from_utf8_lossy(&diff.stdout));
        fs::remove_dir_all(&self.path).unwrap();
        fs::rename(&self.original, &self.path).unwrap();
    }
}

#[test]
fn a_copy_in_place_of_a_directory_is_neither_read_nor_changed() {
    for (case, level) in LEVELS.into_iter().enumerate() {
        let data = fresh_dir(&format!("replaced_by_copy_{case}")).join("data");
        let (engine, client) = open_with_topic(&data, 1, small_segments_config());
        let mut sent = Vec::from_iter((0..40).map(|n| append_tagged_batch(&client, PARTITION, n)));
        client.store_offset(PARTITION, CONSUMER, 1, Ack::Durable).wait().unwrap();
        engine.close_blocking().unwrap();
        let (engine, client) = reopen_and_assert_clean_shutdown(&data, 1);

        let replaced = Replaced::by_copy(&data, level);
        // ext4 lets the engine reach the original through its descriptor of the data directory.
        if !level.is_empty() {
            assert_files_removed_error(client.poll(PARTITION, Poll::first()).wait());
        }
        assert_files_removed_error(client.catalog().purge_topic(0, 0).wait());
        assert_files_removed_error(client.catalog().delete_topic(0, 0).wait());
        let stored = client.store_offset(PARTITION, CONSUMER, 2, Ack::Durable).wait();
        assert!(stored.is_err() || level.is_empty(), "{level}");
        wait_until_partitions_report_removed_files(&client, &[PARTITION]);
        replaced.assert_untouched_and_move_back();

        wait_until_partitions_report_removed_files(&client, &[]);
        sent.push(append_tagged_batch(&client, PARTITION, 40));
        assert_stored(&client, PARTITION, &sent);

        // Closing writes the durable mark, the index and the consumer offsets.
        engine.close_blocking().unwrap();
        let (engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
        let replaced = Replaced::by_copy(&data, level);
        let _ = client.append(PARTITION, tagged_batch(41, 1, 1), Ack::Durable).wait();
        let _ = engine.close_blocking();
        replaced.assert_untouched_and_move_back();
    }
}

#[test]
fn no_topic_is_created_in_a_bare_mount_point() {
    for (case, level) in ["", "streams", "streams/0"].into_iter().enumerate() {
        let data = fresh_dir(&format!("bare_mount_point_{case}")).join("data");
        let (_engine, client) = open_with_topic(&data, 1, TopicConfig::default());
        let create = || client.catalog().create_topic(0, "new", TopicConfig::default()).wait();
        let replaced = Replaced::by_empty_dir(&data, level);
        assert_files_removed_error(create());
        assert!(client.catalog().topic(0, "new").is_none());
        replaced.assert_untouched_and_move_back();
        create().unwrap();
    }
}

/// With a journal, a partition gets its directory on first use.
#[test]
fn a_first_send_creates_no_directory_in_a_bare_mount_point() {
    let data = fresh_dir("bare_mount_point_first_send").join("data");
    let (_engine, client) = open_with_partitions(journaled_builder(&data, 1), 2);
    append_tagged_batch(&client, PARTITION, 0);
    let replaced = Replaced::by_empty_dir(&data, "streams");
    let send = || client.append(nth_partition(1), tagged_batch(0, 1, 1), Ack::Durable).wait();
    assert_files_removed_error(send());
    replaced.assert_untouched_and_move_back();
    until("a send after the return", send, Result::is_ok).unwrap();
}

#[test]
fn a_linked_volume_without_partitions_is_recognised_too() {
    let data = fresh_dir("linked_empty_volume").join("data");
    let volume = data.with_file_name("volume");
    [&data, &volume].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
    symlink(&volume, data.join("streams")).unwrap();
    let (_engine, client) = open_engine(builder(&data, 1));
    client.catalog().create_stream("s").wait().unwrap();
    let replaced = Replaced::by_empty_dir(&volume, "");
    let create = || client.catalog().create_topic(0, "new", TopicConfig::default()).wait();
    assert_files_removed_error(create());
    replaced.assert_untouched_and_move_back();
    create().unwrap();
}

#[test]
fn a_topic_whose_directory_was_removed_can_be_deleted_and_created_again() {
    let data = fresh_dir("topic_dir_removed").join("data");
    let (_engine, client) = open_with_partitions(builder(&data, 1), 2);
    fs::remove_dir_all(data.join("streams")).unwrap();
    let create = || client.catalog().create_topic(0, "new", TopicConfig::default()).wait();
    assert_files_removed_error(create());
    client.catalog().delete_topic(0, 0).wait().unwrap();
    create().unwrap();
    append_tagged_batch(&client, PARTITION, 0);
}

#[test]
fn a_volume_that_is_mounted_late_is_used_if_nothing_was_opened_without_it() {
    let data = fresh_dir("mounted_late").join("data");
    let (engine, client) = open_with_topic(&data, 1, TopicConfig::default());
    let sent = [append_tagged_batch(&client, PARTITION, 0)];
    engine.close_blocking().unwrap();
    let replaced = Replaced::by_empty_dir(&data, "streams");
    let (_engine, client) = open_engine(builder(&data, 1));
    client.poll(PARTITION, Poll::first()).wait().unwrap_err();
    replaced.assert_untouched_and_move_back();
    client.reopen_partition(PARTITION).wait().unwrap();
    assert_stored(&client, PARTITION, &sent);
}

#[test]
fn after_a_start_without_the_volume_no_new_partition_uses_its_mount_point() {
    let data = fresh_dir("started_without_volume").join("data");
    let open = || journaled_builder(&data, 1);
    let (engine, client) = open_with_partitions(open(), 2);
    append_tagged_batch(&client, PARTITION, 0);
    engine.close_blocking().unwrap();
    let _replaced = Replaced::by_empty_dir(&data, "streams");
    fs::write(data.join("streams/NOT-MOUNTED"), []).unwrap();
    let (_engine, client) = open_engine(open());
    let create = || client.catalog().create_topic(0, "new", TopicConfig::default()).wait();
    let error = create().unwrap_err().to_string();
    assert!(error.contains("streams is empty"), "{error}");
    client.append(nth_partition(1), tagged_batch(0, 1, 1), Ack::Durable).wait().unwrap_err();
    assert_eq!(fs::read_dir(data.join("streams")).unwrap().count(), 1);
    client.catalog().delete_topic(0, 0).wait().unwrap();
    create().unwrap();
    append_tagged_batch(&client, PARTITION, 0);
}

#[test]
fn a_replica_does_not_truncate_or_extend_replaced_files() {
    let data = fresh_dir("replica_replaced").join("data");
    let (_engine, client) = open_replica(&data, 3);
    let log = client.log(PARTITION);
    let assert_refused = || {
        assert_files_removed_error(log.expect_offsets(3..9).wait());
        assert_files_removed_error(log.truncate_to(1).wait());
    };
    let replaced = Replaced::by_copy(&data, "streams");
    assert_refused();
    replaced.assert_untouched_and_move_back();
    log.truncate_to(2).wait().unwrap();
    replace_with_copy(&first_segment_path(&data, PARTITION));
    assert_refused();
}

#[test]
fn a_replaced_catalog_is_left_alone_and_a_removed_one_is_written_again() {
    let data = fresh_dir("catalog_replaced").join("data");
    let (engine, client) = open_with_topic(&data, 1, TopicConfig::default());
    let catalog = data.join("catalog.redb");
    replace_with_copy(&catalog);
    let copy = fs::read(&catalog).unwrap();
    assert_files_removed_error(client.catalog().create_stream("refused").wait());
    assert!(fs::read(&catalog).unwrap() == copy);
    fs::remove_file(&catalog).unwrap();
    client.catalog().create_stream("kept").wait().unwrap();
    engine.close_blocking().unwrap();
    let (_engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
    assert!(client.catalog().stream("kept").is_some() && client.catalog().topic(0, 0).is_some());
}
