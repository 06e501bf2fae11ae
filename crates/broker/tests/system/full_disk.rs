//! On a full disk, sends are refused with a retryable error and polls still work. Sends resume when
//! space is freed. Needs root for mounting.

use std::fs;
use std::process::Command;
use std::time::Duration;

use corelog::{Ack, BatchBuilder, Engine, Message, PartitionId, TopicConfig};
use corelog_testkit::small_disk::{self, run_command};
use corelog_testkit::wait::until;

use crate::client::Client;
use crate::launch::temp_dir;
use crate::messages::{STREAM, TOPIC, encode_batch, encode_send, partition_selector};
use crate::test_broker::TestBroker;

/// The size of the disk, and of the filler file that occupies part of it, in bytes.
const DISK_BYTES: u64 = 96 << 20;
const FILLER_FILE_BYTES: u64 = 48 << 20;

const MESSAGES_PER_BATCH: u32 = 64;
const PAYLOAD_BYTES: usize = 4000;

fn payload(number: u64) -> String {
    format!("{number:0PAYLOAD_BYTES$}")
}

/// Sends a batch whose first message is `number`, and returns the reply's status.
fn send_batch_starting_at(client: &mut Client, number: u64) -> u32 {
    let texts: Vec<String> =
        (number..number + u64::from(MESSAGES_PER_BATCH)).map(payload).collect();
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    client
        .execute(
            160,
            &encode_send(&partition_selector(0), MESSAGES_PER_BATCH, &encode_batch(&texts)),
        )
        .status()
}

#[test]
fn a_full_disk_refuses_sends_until_space_is_freed_but_still_serves_polls() {
    // Declared first, so that the directory outlives the broker.
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_ext4(dir.path(), DISK_BYTES >> 20);
    let filler = disk.join("taken");
    run_command(
        Command::new("fallocate").arg("-l").arg(FILLER_FILE_BYTES.to_string()).arg(&filler),
    );
    let broker =
        TestBroker::start_in(&disk, |config| config.metrics = Some(([127, 0, 0, 1], 0).into()));
    let mut client = broker.log_in_with_topic(1, &[]);
    let mut sent = 0;
    let status = loop {
        let status = send_batch_starting_at(&mut client, sent);
        if status != 0 {
            break status;
        }
        sent += u64::from(MESSAGES_PER_BATCH);
        assert!(
            sent * (PAYLOAD_BYTES as u64) < DISK_BYTES,
            "more was accepted than fits on the disk"
        );
    };
    // Status 58 means "not accepted", and clients retry the same request.
    assert_eq!(status, 58);
    assert!(sent > 0, "there was no space from the start");
    assert_eq!(client.verify_messages(0, payload), sent, "polls still work");
    assert_eq!(send_batch_starting_at(&mut client, sent), 58, "the disk is still full");
    broker.http().await_status_and_body("/ready", 503, "is full");
    fs::remove_file(&filler).unwrap();
    broker.http().await_status_and_body("/ready", 200, "");
    until("accepted", || send_batch_starting_at(&mut client, sent), |status| *status == 0);
    sent += u64::from(MESSAGES_PER_BATCH);
    for _ in 0..16 {
        assert_eq!(send_batch_starting_at(&mut client, sent), 0);
        sent += u64::from(MESSAGES_PER_BATCH);
    }
    assert_eq!(client.verify_messages(0, payload), sent);
}

/// btrfs is copy-on-write, so even rewriting a segment's last block needs new space. A full disk
/// therefore fails the write itself, which poisons the partition.
#[test]
fn a_partition_poisoned_by_a_full_btrfs_recovers_when_space_is_freed() {
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_with_sector_size(dir.path(), "btrfs", &[], 160, 512);
    let broker =
        TestBroker::start_in(&disk, |config| config.metrics = Some(([127, 0, 0, 1], 0).into()));
    let mut client = broker.log_in_with_topic(1, &[("durability", "persisted")]);
    assert_eq!(send_batch_starting_at(&mut client, 0), 0);
    let filler = disk.join("taken");
    fs::write(&filler, vec![1; 160 << 20]).expect_err("it fills the disk");
    let mut sent = u64::from(MESSAGES_PER_BATCH);
    let send_one = || {
        let status = client.send_to(0, &[&payload(sent)]).status();
        sent += u64::from(status == 0);
        status
    };
    until("poisoned", send_one, |status| *status == 1);
    fs::remove_file(&filler).unwrap();
    run_command(Command::new("sync").arg("-f").arg(&disk));
    broker.http().await_status_and_body("/ready", 200, "");
    let stored = client.verify_messages(0, payload);
    assert!(stored >= sent);
    assert_eq!(send_batch_starting_at(&mut client, stored), 0);
}

/// With the journal, the first send to a partition creates its directory.
#[test]
fn a_first_send_to_a_full_disk_is_refused_until_there_is_space() {
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_ext4(dir.path(), DISK_BYTES >> 20);
    let broker = TestBroker::start_in(&disk, |config| {
        (config.journal, config.journal_bytes) = (Some(true), Some(1 << 20));
    });
    let mut client = broker.log_in_with_topic(1, &[]);
    let filler = disk.join("taken");
    fs::create_dir(&filler).unwrap();
    fs::write(filler.join("file"), vec![1; DISK_BYTES as usize]).expect_err("it fills the disk");
    // The failed write leaves some blocks free, so use them up with directories.
    run_command(Command::new("sync").arg("-f").arg(&disk));
    let _ =
        (0_u32..100_000).find(|number| fs::create_dir(filler.join(number.to_string())).is_err());
    assert_eq!(send_batch_starting_at(&mut client, 0), 58);
    assert_eq!(send_batch_starting_at(&mut client, 0), 58);
    fs::remove_dir_all(&filler).unwrap();
    until("accepted", || send_batch_starting_at(&mut client, 0), |status| *status == 0);
    assert_eq!(client.verify_messages(0, payload), u64::from(MESSAGES_PER_BATCH));
}

/// With the journal, a partition gets its directory on first use. The second partition is never
/// used, so the backup must work although that directory cannot be created on the full disk.
#[test]
fn a_full_disk_can_be_backed_up_with_a_running_or_stopped_broker() {
    for (kind, mib, journal) in [("ext4", 32, false), ("ext4", 32, true), ("btrfs", 160, true)] {
        let dir = temp_dir();
        let (disk, _mounted) = small_disk::mount_with_sector_size(dir.path(), kind, &[], mib, 512);
        let data = disk.join("data");
        let source = data.clone();
        let broker = TestBroker::start_with(move |config| {
            config.data.clone_from(&source);
            config.metrics = Some(([127, 0, 0, 1], 0).into());
            (config.journal, config.journal_bytes) =
                (journal.then_some(true), journal.then_some(4 << 20));
        });
        let mut client = broker.log_in_with_topic(2, &[("durability", "persisted")]);
        let mut send = |number| client.send_to(0, &[&payload(number)]).status() == 0;
        assert!((0..4).all(&mut send));
        fs::write(disk.join("taken"), vec![1; (mib as usize) << 20])
            .expect_err("it fills the disk");
        run_command(Command::new("sync").arg("-f").arg(&disk));
        let _ = (0..2000).find(|number| fs::create_dir(disk.join(number.to_string())).is_err());
        let sent = (4..).find(|number| !send(*number)).unwrap();
        let back_up = |name: &str| {
            let to = dir.path().join(name);
            corelog_broker::back_up(&corelog_broker::Config::new(&data), &to, Default::default())
                .unwrap_or_else(|error| panic!("{kind}, journal {journal}, {name}: {error}"));
            let copy = TestBroker::start_with(move |config| config.data.clone_from(&to));
            let mut client = copy.log_in();
            assert!(
                client.verify_messages(0, payload) >= sent,
                "{kind}, journal {journal}, {name}"
            );
            for partition in [0, 1] {
                client.send_ok(partition, &["x"]);
            }
        };
        back_up("running");
        // On btrfs a write has failed. Wait for the health checks, which reopen the poisoned
        // partition.
        broker.http().await_metric_increase("corelog_broker_health_checks_total", 4);
        back_up("reopened");
        assert!(client.verify_messages(0, payload) >= sent, "{kind}, journal {journal}");
        drop((client, broker));
        back_up("stopped");
    }
}

#[test]
fn a_backup_includes_journaled_batches_that_cannot_be_drained_to_a_full_disk() {
    let dir = temp_dir();
    let (disk, _mounted) = small_disk::mount_ext4(dir.path(), 32);
    let data = disk.join("data");
    let path = |name| dir.path().join(name);
    let builder = Engine::builder(&data).runtime(corelog::machine::Runtime::best_available());
    let builder = builder.shards(1).journal(true).journal_bytes(16 << 20);
    let engine = builder.journal_above(0).open().unwrap();
    let client = engine.client();
    client.catalog().create_stream(STREAM).wait().unwrap();
    client.catalog().create_topic(STREAM, TOPIC, TopicConfig::default()).wait().unwrap();
    let append = |number| {
        // Pace the appends, because a burst would bypass the journal.
        std::thread::sleep(Duration::from_millis(1));
        let batch = BatchBuilder::build([Message::new(payload(number).as_bytes())]).unwrap();
        client.append(PartitionId::new(0, 0, 0), batch, Ack::Durable).wait().is_ok()
    };
    assert!(append(0));
    client.backup(path("drained")).wait().unwrap();
    fs::write(disk.join("taken"), vec![1; 32 << 20]).expect_err("it fills the disk");
    let sent = (1..).find(|number| !append(*number)).unwrap();
    client.backup(path("running")).wait().unwrap();
    drop((client, engine));
    corelog_broker::back_up(
        &corelog_broker::Config::new(&data),
        &path("stopped"),
        Default::default(),
    )
    .unwrap();
    let segment = data.join("streams/0/topics/0/partitions/0/00000000000000000000.log");
    assert!(fs::metadata(segment).unwrap().len() < sent * PAYLOAD_BYTES as u64, "all was drained");
    for backup in ["running", "stopped"].map(path) {
        let copy = TestBroker::start_with(move |config| config.data.clone_from(&backup));
        let mut client = copy.log_in();
        assert_eq!(send_batch_starting_at(&mut client, sent), 0);
        assert_eq!(client.verify_messages(0, payload), sent + u64::from(MESSAGES_PER_BATCH));
    }
}
