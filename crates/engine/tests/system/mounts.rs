//! Directories that are read-only, immutable or on another file system.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use corelog::consumers::ConsumerKey;
use corelog::error::ChangeError;
use corelog::internal::OffsetError;
use corelog::{Ack, Client, PartitionId, Poll, TopicConfig};
use corelog_testkit::small_disk::{self, set_immutable};

use crate::support::*;

const CONSUMER: ConsumerKey = ConsumerKey::numbered(1);

/// A read-only mount of a directory, until it is dropped.
struct ReadOnlyMount {
    dir: PathBuf,
}

impl ReadOnlyMount {
    fn mount(dir: PathBuf) -> ReadOnlyMount {
        let mount = |arguments: &[&str]| {
            let status = Command::new("mount").args(arguments).arg(&dir).status();
            let mounted = status.is_ok_and(|status| status.success());
            assert!(mounted, "this test needs root, to mount {} read-only", dir.display());
        };
        let path = dir.to_str().expect("the target directory is UTF-8");
        mount(&["--bind", path]);
        let mounted = ReadOnlyMount { dir: dir.clone() };
        mount(&["-o", "remount,bind,ro"]);
        mounted
    }
}

impl Drop for ReadOnlyMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.dir).status();
    }
}

#[test]
fn a_read_only_directory_is_served_and_takes_changes_when_it_is_writable_again() {
    let dir = fresh_dir("read_only");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_one(&client, PARTITION, 1, 1, Ack::Durable);
    engine.close_blocking().expect("nothing is wrong");
    // Remove the lock file, because a backup has none either.
    fs::remove_file(dir.join("LOCK")).unwrap();
    fs::create_dir(dir.join("empty")).unwrap();
    let _mounted = ReadOnlyMount::mount(dir.clone());
    for refused in [builder(&dir.join("empty"), 1), builder(&dir, 1).state_machine(true)] {
        let text = refused.open().map(drop).unwrap_err().to_string();
        assert!(text.contains(dir.to_str().unwrap()), "{text}");
        assert!(text.contains("Read-only file system"), "{text}");
    }
    let (engine, client) = open_engine(builder(&dir, 1));
    let second = builder(&dir, 1).open().map(drop).unwrap_err().to_string();
    assert!(second.contains("another engine"), "{second}");
    for text in [
        client
            .append(PARTITION, tagged_batch(2, 1, 1), Ack::Appended)
            .wait()
            .unwrap_err()
            .to_string(),
        client.reopen_partition(PARTITION).wait().unwrap_err().to_string(),
    ] {
        assert!(text.contains("mount it read-write"), "{text}");
    }
    client.catalog().delete_topic(0, 0).wait().unwrap_err();
    assert_eq!(polled(&client, PARTITION, Poll::first()).messages(), 1);

    small_disk::run_command(Command::new("mount").args(["-o", "remount,bind,rw"]).arg(&dir));
    client.reopen_partition(PARTITION).wait().unwrap();
    append_one(&client, PARTITION, 2, 1, Ack::Durable);
    client.catalog().create_stream("later").wait().unwrap();
    engine.close_blocking().unwrap();
    let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert!(client.catalog().stream("later").is_some());
    assert_eq!(polled(&client, PARTITION, Poll::first()).messages(), 2);
}

/// The manifest file is made unwritable during the appends, so the stored durable mark stays before
/// every batch. With the journal on, the second partition has no directory, because directories are
/// then created on first use.
#[test]
fn data_can_still_be_polled_and_backed_up_after_ext4_aborts_and_refuses_writes() {
    for (journal, enforce_fsync) in [(false, false), (false, true), (true, false), (true, true)] {
        println!("journal {journal}, enforce_fsync {enforce_fsync}");
        let dir = fresh_dir(&format!("aborted_{journal}_{enforce_fsync}"));
        let (disk, mounted) = small_disk::mount_ext4(&dir, 32);
        let data = disk.join("data");
        let open = || match journal {
            true => builder(&data, 1).journal(true).journal_bytes(1 << 20).journal_above(0).open(),
            false => builder(&data, 1).open(),
        };
        let engine = open().unwrap();
        let client = engine.client();
        create_topic(
            &client,
            TopicConfig { partitions: 2, enforce_fsync, ..TopicConfig::default() },
        );
        assert!(polled(&client, PARTITION, Poll::first()).is_empty());
        let manifest = partition_dir(&data, PARTITION).join("manifest");
        set_immutable(&manifest, true);
        let append = |tag| {
            let bytes = tagged_batch(tag, 1, 100);
            client
                .append(PARTITION, bytes.clone(), Ack::Durable)
                .wait()
                .map(|appended| SentBatch { bytes, acknowledgement: appended })
        };
        let sent: Vec<_> = (0..5).map(|tag| append(tag).unwrap()).collect();
        set_immutable(&manifest, false);
        small_disk::run_command(Command::new("sync").arg("-f").arg(&disk));
        mounted.abort_ext4_journal();
        assert!(append(5).is_err());
        let check = |client: &Client| {
            assert_stored(client, PARTITION, &sent);
            assert!(polled(client, PartitionId::new(0, 0, 1), Poll::first()).is_empty());
        };
        let check_with_backup = |client: &Client, name: &str| {
            check(client);
            client.backup(dir.join(name)).wait().unwrap();
            let (_copy, client) = reopen_and_assert_clean_shutdown(&dir.join(name), 1);
            check(&client);
        };
        client.reopen_partition(PARTITION).wait().unwrap_err();
        check_with_backup(&client, "reopened");
        drop((client, engine));

        let engine = open().unwrap();
        check_with_backup(&engine.client(), "restarted");
        engine.client().reopen_partition(PARTITION).wait().unwrap_err();
        check_with_backup(&engine.client(), "reopened again");
        drop(engine);

        mounted.remount();
        let engine = open().unwrap();
        check(&engine.client());
        append_one(&engine.client(), PARTITION, 6, 100, Ack::Durable);
        engine.close_blocking().unwrap();
    }
}

/// A purge that is committed in the catalog but fails on the directory returns an error. The old
/// log is no longer served, and a later startup completes the purge.
#[test]
fn a_partly_failed_purge_is_reported_and_completed_later() {
    let dir = fresh_dir("emptying_fails");
    let (disk, _mounted) = small_disk::mount_ext4(&dir, 24);
    let data = disk.join("data");
    let (engine, client) = open_with_topic(&data, 1, TopicConfig::default());
    append_each(&client, PARTITION, 0..5, 100, Ack::Durable);
    client.store_offset(PARTITION, CONSUMER, 4, Ack::Durable).wait().expect("it is there");
    let partition = partition_dir(&data, PARTITION);
    set_immutable(&partition, true);
    let error = client.catalog().purge_topic(0, 0).wait().unwrap_err();
    assert!(matches!(error, ChangeError::Partition { partition: PARTITION, .. }), "{error}");
    assert!(error.to_string().contains("partitions/0"), "it says where: {error}");
    assert!(client.poll(PARTITION, Poll::first()).wait().is_err(), "the old log is not served");
    assert!(matches!(client.offset(PARTITION, CONSUMER).wait(), Err(OffsetError::Unavailable(_))));
    // A second attempt fails in the same way, and a restart cannot complete the purge either.
    assert!(client.catalog().purge_topic(0, 0).wait().is_err());
    drop(engine.close_blocking());
    let engine = builder(&data, 1).open().expect("one partition holds up nothing");
    assert!(engine.client().poll(PARTITION, Poll::first()).wait().is_err());
    drop(engine.close_blocking());
    set_immutable(&partition, false);
    let (engine, client) = open_engine(builder(&data, 1));
    assert!(polled(&client, PARTITION, Poll::first()).is_empty());
    assert_eq!(client.offset(PARTITION, CONSUMER).wait().expect("it is known"), None);
    let appended = append_one(&client, PARTITION, 9, 9, Ack::Durable);
    assert_eq!(appended.base_offset, 0);
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
    assert_eq!(polled(&client, PARTITION, Poll::first()).messages(), 1);
    // A repeated purge also succeeds without a restart, even though the failed purges create
    // incarnations that never get a directory.
    set_immutable(&partition, true);
    for _ in 0..2 {
        assert!(client.catalog().purge_topic(0, 0).wait().is_err());
    }
    set_immutable(&partition, false);
    client.catalog().purge_topic(0, 0).wait().expect("nothing is in the way");
    assert!(polled(&client, PARTITION, Poll::first()).is_empty());
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_topic_linked_to_another_file_system_can_be_purged_and_deleted() {
    let dir = fresh_dir("other_file_system");
    let (disk, _mounted) = small_disk::mount_ext4(&dir, 24);
    let data = dir.join("data");
    fs::create_dir_all(data.join("streams/0/topics")).unwrap();
    symlink(&disk, data.join("streams/0/topics/0")).unwrap();
    let (engine, client) = open_with_topic(&data, 1, TopicConfig::default());
    append_one(&client, PARTITION, 1, 1, Ack::Written);
    client.catalog().purge_topic(0, 0).wait().unwrap();
    drop(engine);
    let (_engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
    assert!(polled(&client, PARTITION, Poll::first()).is_empty());
    client.catalog().delete_topic(0, 0).wait().unwrap();
    assert!(!data.join("streams/0/topics/0").is_symlink());
    assert_eq!(file_names(&disk.join("partitions"), "").len(), 2, "both logs are left");
}

#[test]
fn nothing_is_written_to_the_mount_point_of_a_volume_that_has_vanished() {
    for (case, level) in ["data", "data/streams", "data/streams/0/topics/1"].into_iter().enumerate()
    {
        let dir = fresh_dir(&format!("vanished_{case}"));
        let (disk, _mounted) = small_disk::mount_ext4(&dir, 24);
        let point = dir.join(level);
        fs::create_dir_all(&point).unwrap();
        let mount =
            || small_disk::run_command(Command::new("mount").arg("--bind").args([&disk, &point]));
        let unmount = || small_disk::run_command(Command::new("umount").arg("--lazy").arg(&point));
        mount();
        let (engine, client) = open_with_topic(&dir.join("data"), 1, TopicConfig::default());
        unmount();
        let create = || client.catalog().create_topic(0, "new", TopicConfig::default()).wait();
        let error = create().unwrap_err().to_string();
        assert!(error.contains(&format!("{} ", point.display())), "{error}");
        assert_eq!(fs::read_dir(&point).unwrap().count(), 0, "{level}");
        mount();
        create().unwrap();
        let new = PartitionId::new(0, 1, 0);
        append_one(&client, new, 1, 1, Ack::Durable);
        drop(engine);
        unmount();
    }
}
