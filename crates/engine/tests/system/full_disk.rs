//! Full disks and refused writes: the errors that they cause, and how the engine recovers.

use std::fs;

use corelog::consumers::ConsumerKey;
use corelog::error::{AppendError, storage};
use corelog::internal::{ControlError, ReopenError, TopicUpdate};
use corelog::{Ack, Client, TopicConfig};
use corelog_testkit::small_disk::{self, fill_free_space};
use corelog_testkit::wait::until;
use rustix::fs::{FallocateFlags, fallocate};

use crate::support::*;

fn append(client: &Client, tag: u64, ack: Ack) -> Result<SentBatch, AppendError> {
    let bytes = tagged_batch(tag, 1, 60_000);
    let appended = client.append(PARTITION, bytes.clone(), ack).wait()?;
    Ok(SentBatch { bytes, acknowledgement: appended })
}

/// Appends until an append is refused, and returns the error.
fn append_until_refused(
    client: &Client,
    sent: &mut Vec<SentBatch>,
    ack: Ack,
) -> storage::AppendError {
    for tag in sent.len() as u64..10_000 {
        match append(client, tag, ack) {
            Ok(one) => sent.push(one),
            Err(AppendError::Storage(error)) => return error,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("no append was refused")
}

/// The disk fills up while segments are created and extended, with and without `enforce_fsync`.
#[test]
fn appends_fail_on_a_full_disk_and_resume_without_reopening() {
    for enforce_fsync in [false, true] {
        let dir = fresh_dir(&format!("full_disk_{enforce_fsync}"));
        let (disk, _mounted) = small_disk::mount_ext4(&dir, 24);
        let data = disk.join("data");
        let filler = disk.join("filler");
        let config = TopicConfig {
            segment_bytes: 1 << 20,
            enforce_fsync,
            preallocate_segments: enforce_fsync,
            ..TopicConfig::default()
        };
        let (engine, client) = open_with_topic(&data, 1, config);
        let mut sent = Vec::new();
        for tag in 0..10 {
            sent.push(append(&client, tag, Ack::Written).expect("there is room"));
        }
        fill_free_space(&filler);
        for _ in 0..2 {
            let refused = append_until_refused(&client, &mut sent, Ack::Written);
            assert!(matches!(refused, storage::AppendError::StorageFull(_)), "{refused}");
            assert!(refused.to_string().contains("streams"), "it says where: {refused}");
            assert_stored(&client, PARTITION, &sent);
        }
        fs::remove_file(&filler).expect("it is there");
        for tag in 1_000..1_060 {
            sent.push(append(&client, tag, Ack::Durable).expect("space is back"));
        }
        assert_stored(&client, PARTITION, &sent);
        engine.close_blocking().expect("nothing is wrong");
        let (engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
        assert_stored(&client, PARTITION, &sent);
        engine.close_blocking().expect("nothing is wrong");
    }
}

/// The kernel refuses writes to the active segment. Its space is already reserved, so the failure
/// is unexpected and poisons the partition.
#[test]
fn a_failed_write_poisons_the_partition_until_it_is_reopened() {
    for enforce_fsync in [false, true] {
        let dir = fresh_dir(&format!("refused_writes_{enforce_fsync}"));
        let (disk, _mounted) = small_disk::mount_ext4(&dir, 24);
        let data = disk.join("data");
        let config = TopicConfig { enforce_fsync, ..TopicConfig::default() };
        let (engine, client) = open_with_topic(&data, 1, config);
        let mut sent = Vec::new();
        for tag in 0..20 {
            let ack = if tag % 2 == 0 { Ack::Written } else { Ack::Durable };
            sent.push(append(&client, tag, ack).expect("there is room"));
        }
        let healthy = client.reopen_partition(PARTITION).wait();
        assert!(
            matches!(healthy, Err(ReopenError::Partition(ControlError::NotPoisoned(_)))),
            "{healthy:?}"
        );
        let log = segment_path(&data, PARTITION, 0);
        small_disk::set_immutable(&log, true);
        let refused = append_until_refused(&client, &mut sent, Ack::Written);
        let storage::AppendError::Poisoned(fault) = &refused else { panic!("{refused}") };
        assert!(fault.to_string().contains(log.to_str().expect("UTF-8")), "{fault}");
        assert_eq!(sent.len(), 20);
        assert_stored(&client, PARTITION, &sent);
        assert!(append(&client, 99, Ack::Appended).is_err());
        let still = client.reopen_partition(PARTITION).wait();
        assert!(still.is_err(), "it cannot be recovered while writes are refused");
        small_disk::set_immutable(&log, false);

        let report = client.reopen_partition(PARTITION).wait().expect("writes work again");
        assert_eq!(report.damage, []);
        assert_stored(&client, PARTITION, &sent);
        sent.push(append(&client, 1_000, Ack::Durable).expect("it takes appends"));
        assert_stored(&client, PARTITION, &sent);
        engine.close_blocking().expect("nothing is wrong any more");
        let (engine, client) = reopen_and_assert_clean_shutdown(&data, 1);
        assert_stored(&client, PARTITION, &sent);
        engine.close_blocking().expect("nothing is wrong");
    }
}

#[test]
fn an_engine_starts_reads_and_deletes_on_a_full_disk() {
    for (kind, mib) in [("ext4", 64), ("xfs", 320), ("btrfs", 256)] {
        let dir = fresh_dir(&format!("start_full_{kind}"));
        let (disk, _mounted) = small_disk::mount_with_sector_size(&dir, kind, &[], mib, 512);
        let data = disk.join("data");
        let (engine, client) = open_with_topic(&data, 1, TopicConfig::default());
        let manifest = partition_dir(&data, PARTITION).join("manifest");
        let first_mark = fs::read(&manifest).unwrap();
        let sent: Vec<_> =
            (0..300).map(|tag| append(&client, tag, Ack::Written).unwrap()).collect();
        engine.close_blocking().unwrap();
        fs::write(disk.join("more"), []).unwrap();
        // Restore the state after a kill: the durable mark is before all batches, so recovery tries
        // to rewrite them.
        fs::write(&manifest, first_mark).unwrap();
        fill_free_space(&disk.join("filler"));
        let (engine, client) = open_engine(builder(&data, 1));
        assert_stored(&client, PARTITION, &sent);
        fill_free_space(&disk.join("more"));
        client
            .catalog()
            .delete_topic(0, 0)
            .wait()
            .unwrap_or_else(|error| panic!("{kind}: {error}"));
        let write = || fs::write(disk.join("freed"), vec![1; 12 << 20]).err();
        until(&format!("{kind}: space comes back"), write, Option::is_none);
        engine.close_blocking().unwrap();
    }
}

#[test]
fn appends_can_fill_an_xfs_that_is_smaller_than_one_segment() {
    let (disk, _mounted) =
        small_disk::mount_with_sector_size(&fresh_dir("xfs_space"), "xfs", &[], 320, 512);
    let (_engine, client) = open_with_topic(&disk.join("data"), 1, TopicConfig::default());
    let bytes = tagged_batch(1, 1, 1 << 20);
    while client.append(PARTITION, bytes.clone(), Ack::Written).wait().is_ok() {}
    let left = rustix::fs::statvfs(&disk).unwrap();
    assert!(left.f_bavail * left.f_frsize < 8 << 20, "{} blocks are free", left.f_bavail);
}

/// Before each operation, a filler file takes every free block, as another program might.
#[test]
fn operations_that_free_space_work_on_a_completely_full_disk() {
    for (kind, mib) in [("ext4", 32), ("xfs", 320)] {
        println!("{kind}");
        let dir = fresh_dir(&format!("freeing_{kind}"));
        let (disk, _mounted) = small_disk::mount_with_sector_size(&dir, kind, &[], mib, 512);
        let config =
            TopicConfig { partitions: 3, segment_bytes: 1 << 20, ..TopicConfig::default() };
        let (engine, client) = open_with_topic(&disk.join("data"), 1, config);
        let catalog = client.catalog();
        // This purge creates `trash/` while there is still space, so that later deletions can move
        // directories into it.
        catalog.purge_topic(0, 0).wait().unwrap();
        (0..120).for_each(|tag| drop(append(&client, tag, Ack::Written).unwrap()));
        let consumer = ConsumerKey::numbered(1);
        let group = ConsumerKey::group(catalog.create_group(0, 0, "readers").wait().unwrap().2);
        client.store_offset(PARTITION, consumer, 0, Ack::Durable).wait().unwrap();
        let filler = fs::File::create(disk.join("filler")).unwrap();
        let take_all = || {
            for step in [16 << 20, 1 << 20, 64 << 10, 4096, 1024] {
                rustix::fs::syncfs(&filler).unwrap();
                let end = || filler.metadata().unwrap().len();
                while fallocate(&filler, FallocateFlags::empty(), end(), step).is_ok() {}
            }
        };
        let delete_segment = || {
            take_all();
            assert_eq!(client.delete_segments(PARTITION, 1).wait().unwrap().segments, 1);
            take_all();
        };
        take_all();
        for key in [consumer, group] {
            client.store_offset(PARTITION, key, 20, Ack::Durable).wait().unwrap();
        }
        delete_segment();
        client.store_offset(PARTITION, group, 40, Ack::Durable).wait().unwrap();
        client.delete_offset(PARTITION, consumer, Ack::Durable).wait().unwrap();
        delete_segment();
        catalog.delete_group(0, 0, "readers").wait().unwrap();
        delete_segment();
        let start = || client.watermarks(PARTITION).wait().unwrap().start();
        let before = start();
        catalog.alter_topic(0, 0, TopicUpdate::new().max_topic_size(3 << 20)).wait().unwrap();
        until("retention", start, |start| *start > before);
        take_all();
        catalog.remove_partitions(0, 0, 1).wait().unwrap();
        // Restart first, so that the partitions have no preallocated space that the purge could
        // free by closing them.
        engine.close_blocking().unwrap();
        let (_engine, client) = reopen_and_assert_clean_shutdown(&disk.join("data"), 1);
        let catalog = client.catalog();
        take_all();
        catalog.purge_topic(0, 0).wait().unwrap();
        assert_eq!(client.watermarks(PARTITION).wait().unwrap().appended(), 0);
        take_all();
        catalog.delete_stream(0).wait().unwrap();
    }
}

#[test]
fn a_trim_works_on_a_completely_full_disk_and_survives_a_power_cut() {
    for (kind, options, mib) in [("ext4", &["-O", "has_journal"][..], 48), ("xfs", &[], 320)] {
        let dir = fresh_dir(&format!("trim_full_{kind}"));
        let (point, disk) = small_disk::mount_with_sector_size(&dir, kind, options, mib, 512);
        let open = || {
            let engine = builder(&point.join("data"), 1).open().unwrap();
            let config = TopicConfig { segment_bytes: 4 << 20, ..TopicConfig::default() };
            (engine.topic_with("shop", "orders", config).wait().unwrap(), engine)
        };
        let (orders, engine) = open();
        (0..10).for_each(|_| _ = orders.append_all(vec![[7; 10_000]; 100]).wait().unwrap());
        drop(engine);
        let (orders, engine) = open();
        fill_free_space(&point.join("filler"));
        orders.trim(90).wait().unwrap_or_else(|error| panic!("{kind}: {error}"));
        disk.cut_power();
        drop(engine);
        disk.remount();

        let (orders, _engine) = open();
        assert_eq!(orders.offsets().wait().unwrap(), 90..1000, "{kind}");
        assert_eq!(orders.read(..).next().unwrap().unwrap().offset(), 90);
        fill_free_space(&point.join("filler"));
        orders.trim(1000).wait().unwrap_or_else(|error| panic!("{kind}: {error}"));
        let write = || fs::write(point.join("freed"), vec![1; 8 << 20]).err();
        until(&format!("{kind}: space comes back"), write, Option::is_none);
        assert_eq!(orders.append("next").wait().unwrap(), 1000);
    }
}
