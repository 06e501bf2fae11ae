//! Directories that are read-only, immutable or on another file system.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::error::{ChangeError, OffsetError};
use corelog::{Ack, Poll, TopicConfig};
use corelog_testkit::small_disk::{self, refuse_writes};

use crate::support::{P, batch, builder, fresh_dir, names, partition_dir, reopened, with_topic};

const CONSUMER: ConsumerKey = ConsumerKey { kind: ConsumerKind::Consumer, id: 1 };

/// A read-only mount of a directory, until it is dropped.
struct ReadOnly {
    dir: PathBuf,
}

impl ReadOnly {
    fn mount(dir: PathBuf) -> ReadOnly {
        let mount = |arguments: &[&str]| {
            let status = Command::new("mount").args(arguments).arg(&dir).status();
            let mounted = status.is_ok_and(|status| status.success());
            assert!(mounted, "this test needs root, to mount {} read-only", dir.display());
        };
        let path = dir.to_str().expect("the target directory is UTF-8");
        mount(&["--bind", path]);
        let mounted = ReadOnly { dir: dir.clone() };
        mount(&["-o", "remount,bind,ro"]);
        mounted
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.dir).status();
    }
}

#[test]
fn a_read_only_directory_is_refused_and_opens_when_it_is_writable_again() {
    let dir = fresh_dir("read_only");
    let (engine, client) = with_topic(&dir, 1, TopicConfig::default());
    client.append_blocking(P, batch(1, 1, 1), Ack::Durable).expect("it fits");
    engine.close_blocking().expect("nothing is wrong");
    let mounted = ReadOnly::mount(dir.clone());
    let text = builder(&dir, 1).open().map(drop).unwrap_err().to_string();
    assert!(text.contains(dir.to_str().unwrap()), "{text}");
    assert!(text.contains("Read-only file system"), "{text}");
    drop(mounted);
    reopened(&dir, 1).0.close_blocking().expect("nothing is wrong");
}

/// A purge that is in the catalog and fails at the directory says so; nothing of the old log is
/// served, and the next opening ends it.
#[test]
fn a_purge_that_fails_half_way_is_told_and_ended_later() {
    let dir = fresh_dir("emptying_fails");
    let (disk, _mounted) = small_disk::ext4(&dir, 24);
    let data = disk.join("data");
    let (engine, client) = with_topic(&data, 1, TopicConfig::default());
    for tag in 0..5 {
        client.append_blocking(P, batch(tag, 1, 100), Ack::Durable).expect("it fits");
    }
    client.store_offset(P, CONSUMER, 4, Ack::Durable).wait().expect("it is there");
    let partition = partition_dir(&data, P);
    refuse_writes(&partition, true);
    let error = client.catalog().purge_topic(0, 0).wait().unwrap_err();
    assert!(matches!(error, ChangeError::Partition { partition: P, .. }), "{error}");
    assert!(error.to_string().contains("partitions/0"), "it says where: {error}");
    assert!(client.poll_blocking(P, Poll::first()).is_err(), "the old log is not served");
    assert!(matches!(client.offset(P, CONSUMER).wait(), Err(OffsetError::Unavailable(_))));
    // Another attempt fails the same way, and one opening does not get further.
    assert!(client.catalog().purge_topic(0, 0).wait().is_err());
    drop(engine.close_blocking());
    let engine = builder(&data, 1).open().expect("one partition holds up nothing");
    assert!(engine.client().poll_blocking(P, Poll::first()).is_err());
    drop(engine.close_blocking());
    refuse_writes(&partition, false);
    let engine = builder(&data, 1).open().expect("nothing is in the way");
    let client = engine.client();
    assert!(client.poll_blocking(P, Poll::first()).expect("it is served").is_empty());
    assert_eq!(client.offset(P, CONSUMER).wait().expect("it is known"), None);
    let appended = client.append_blocking(P, batch(9, 1, 9), Ack::Durable).expect("it fits");
    assert_eq!(appended.base_offset, 0);
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopened(&data, 1);
    assert_eq!(client.poll_blocking(P, Poll::first()).expect("it is served").messages(), 1);
    // Without an opening in between, too: lives that never got a directory are over as well.
    refuse_writes(&partition, true);
    for _ in 0..2 {
        assert!(client.catalog().purge_topic(0, 0).wait().is_err());
    }
    refuse_writes(&partition, false);
    client.catalog().purge_topic(0, 0).wait().expect("nothing is in the way");
    assert!(client.poll_blocking(P, Poll::first()).expect("it is served").is_empty());
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_topic_linked_to_another_file_system_can_be_purged_and_deleted() {
    let dir = fresh_dir("other_file_system");
    let ((disk, _mounted), data) = (small_disk::ext4(&dir, 24), dir.join("data"));
    fs::create_dir_all(data.join("streams/0/topics")).unwrap();
    symlink(&disk, data.join("streams/0/topics/0")).unwrap();
    let (engine, client) = with_topic(&data, 1, TopicConfig::default());
    client.append_blocking(P, batch(1, 1, 1), Ack::Written).unwrap();
    client.catalog().purge_topic(0, 0).wait().unwrap();
    drop(engine);
    let (_engine, client) = reopened(&data, 1);
    assert!(client.poll_blocking(P, Poll::first()).unwrap().is_empty());
    client.catalog().delete_topic(0, 0).wait().unwrap();
    assert!(!data.join("streams/0/topics/0").is_symlink());
    assert_eq!(names(&disk.join("partitions"), "").len(), 2, "both logs are left");
}
