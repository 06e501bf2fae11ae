//! Deletions return their space to the file system, which would not happen if a file stayed open.
//! The tests measure the free space of a small ext4.

use std::path::{Path, PathBuf};

use corelog::{Ack, Client, Engine, PartitionId, Poll, Records, TopicConfig};
use corelog_format::{HeaderValue, OptionsBuilder};
use corelog_testkit::small_disk::{self, MountGuard};
use corelog_testkit::wait::until;

use crate::support::*;

/// The number of batches per partition, which fills more than ten segments.
const BATCHES_PER_PARTITION: u64 = 180;
const BATCH_BYTES: usize = 60_000;
const TEN_SEGMENTS_BYTES: u64 = 10 << 20;

struct TestDisk {
    data_dir: PathBuf,
    mount_point: PathBuf,
    _mount_guard: MountGuard,
}

fn mount_disk(name: &str) -> TestDisk {
    let (mount_point, mounted) = small_disk::mount_ext4(&fresh_dir(name), 128);
    TestDisk { data_dir: mount_point.join("data"), mount_point, _mount_guard: mounted }
}

fn free_bytes(mount_point: &Path) -> u64 {
    let stat = rustix::fs::statvfs(mount_point).expect("it is mounted");
    stat.f_bfree * stat.f_frsize
}

/// Waits until at least `bytes` are free.
#[track_caller]
fn wait_for_free_bytes(mount_point: &Path, bytes: u64, what: &str) {
    until(
        &format!("{what}: {bytes} free bytes"),
        || free_bytes(mount_point),
        |free| *free >= bytes,
    );
}

fn fill_partition(client: &Client, id: PartitionId) {
    append_each(client, id, 0..BATCHES_PER_PARTITION, BATCH_BYTES, Ack::Written);
    client.flush(id, Ack::Durable).wait().expect("nothing is wrong");
}

/// Opens an engine with a topic of `partitions` partitions. Fills and reads each partition, so that
/// its files are open.
fn open_with_filled_partitions(disk: &TestDisk, partitions: u32) -> (Engine, Client) {
    let config = TopicConfig { partitions, ..small_segments_config() };
    let (engine, client) = open_with_topic(&disk.data_dir, 1, config);
    for partition in 0..partitions {
        let id = nth_partition(partition);
        fill_partition(&client, id);
        for tag in (0..BATCHES_PER_PARTITION).step_by(8) {
            let poll = Poll::offset(tag).max_messages(1);
            assert_eq!(polled(&client, id, poll).messages(), 1);
        }
    }
    (engine, client)
}

/// Polls the first messages of `PARTITION` from disk. Returns the leased records and a copy of
/// their batches.
fn lease_and_copy_first_records(client: &Client) -> (Records, Vec<Vec<u8>>) {
    let records = polled(client, PARTITION, Poll::first().max_bytes(600_000));
    let bytes = verified_batches(&records);
    assert!(!bytes.is_empty());
    (records, bytes)
}

#[test]
fn deleted_and_expired_segments_free_their_space() {
    let disk = mount_disk("space_segments");
    let (engine, client) = open_with_filled_partitions(&disk, 1);
    let before = free_bytes(&disk.mount_point);
    let (records, bytes) = lease_and_copy_first_records(&client);
    let deleted = client.delete_segments(PARTITION, 5).wait().expect("nothing is wrong");
    assert_eq!(deleted.segments, 5);
    assert_eq!(verified_batches(&records), bytes, "leased records are unchanged");
    drop(records);
    wait_for_free_bytes(&disk.mount_point, before + (5 << 20), "deleted segments");

    let before = free_bytes(&disk.mount_point);
    let mut patch = OptionsBuilder::new();
    patch.push("message_expiry", HeaderValue::String("1us")).expect("it fits");
    client.catalog().update_topic(0, 0, "0", &patch.block()).wait().expect("it may be changed");
    wait_for_free_bytes(&disk.mount_point, before + (4 << 20), "what is old");
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn purging_or_deleting_partitions_topics_and_streams_frees_their_space() {
    let disk = mount_disk("space_topics");
    let (engine, client) = open_with_filled_partitions(&disk, 3);
    let catalog = client.catalog();
    let full = free_bytes(&disk.mount_point);
    let (records, bytes) = lease_and_copy_first_records(&client);
    catalog.remove_partitions(0, 0, 1).wait().expect("there are three");
    wait_for_free_bytes(
        &disk.mount_point,
        full + TEN_SEGMENTS_BYTES,
        "a partition that was removed",
    );
    catalog.purge_topic(0, 0).wait().expect("it is there");
    assert_eq!(verified_batches(&records), bytes, "leased records are unchanged");
    drop(records);
    wait_for_free_bytes(
        &disk.mount_point,
        full + 3 * TEN_SEGMENTS_BYTES,
        "a topic that was emptied",
    );

    fill_partition(&client, PARTITION);
    let full = free_bytes(&disk.mount_point);
    let (records, bytes) = lease_and_copy_first_records(&client);
    catalog.delete_topic(0, 0).wait().expect("it is there");
    assert_eq!(verified_batches(&records), bytes, "leased records are unchanged");
    drop(records);
    wait_for_free_bytes(&disk.mount_point, full + TEN_SEGMENTS_BYTES, "a topic that was deleted");

    create_topic(&client, small_segments_config());
    fill_partition(&client, PARTITION);
    let full = free_bytes(&disk.mount_point);
    catalog.delete_stream(0).wait().expect("it is there");
    wait_for_free_bytes(&disk.mount_point, full + TEN_SEGMENTS_BYTES, "a stream that was deleted");
    assert!(!disk.data_dir.join("streams/0").exists());
    // Wait before closing, because a close interrupts the emptying of the trash.
    wait_for_trash_to_shrink_to(&disk.data_dir, 0);
    engine.close_blocking().expect("nothing is wrong");
}
