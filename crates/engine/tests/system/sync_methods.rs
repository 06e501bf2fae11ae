//! Every sync method on every runtime, on each file system that the tests can mount.

use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use corelog::internal::SyncMethod;
use corelog::machine::Runtime;
use corelog::{Ack, TopicConfig};
use corelog_testkit::small_disk::{self, MountGuard};
use corelog_testkit::wait::until;

use crate::support::*;

/// If no sync method is configured, the engine measures each one to choose among them. This many
/// appends are enough to complete those measurements.
const APPENDS: u64 = 400;
/// These appends are not counted. They create the partition's files, and pass the journal's first
/// blocks, which are not zero-filled and therefore need a metadata update each.
const WARM_UP_APPENDS: u64 = 64;
const FLUSH_COUNT_IF_ONE_PER_APPEND: Range<u64> = APPENDS..APPENDS * 5 / 4;
const FLUSH_COUNT_IF_AT_LEAST_ONE_PER_APPEND: Range<u64> = APPENDS..u64::MAX;

/// For every runtime, makes durable appends in the directory `data(case)`: to the journal with every
/// sync method, and to the segment. Checks that the journal's number of device flushes on `disk` is
/// within `flushes`, and that all appends survive `crash`.
fn check_all_sync_methods(
    disk: &MountGuard,
    flushes: Range<u64>,
    crash: fn(&MountGuard),
    data: impl Fn(&str) -> PathBuf,
) {
    for runtime in [Runtime::Ring, Runtime::Glommio, Runtime::Epoll] {
        let methods = [None].into_iter().chain(SyncMethod::ALL.iter().copied().map(Some));
        for (method, journal) in methods.map(|it| (it, true)).chain([(None, false)]) {
            let case =
                format!("{runtime}-{}-{journal}", method.map_or("measured", SyncMethod::name));
            println!("{case}");
            let dir = data(&case);
            let open = || {
                let builder =
                    builder(&dir, 1).runtime(runtime).journal(journal).journal_bytes(4 << 20);
                method
                    .into_iter()
                    .fold(builder, |it, method| it.sync_method(method))
                    .open()
                    .unwrap()
            };
            let engine = open();
            let client = engine.client();
            create_topic(&client, TopicConfig::default());
            let append = |tag| {
                let bytes = tagged_batch(tag, 1, 100);
                let appended =
                    client.append(PARTITION, bytes.clone(), Ack::Durable).wait().unwrap();
                SentBatch { bytes, acknowledgement: appended }
            };
            let mut sent: Vec<_> = (0..WARM_UP_APPENDS).map(append).collect();
            let [_, _, before] = disk.read_write_flush_counts();
            sent.extend((WARM_UP_APPENDS..WARM_UP_APPENDS + APPENDS).map(append));
            let flushed = disk.read_write_flush_counts()[2] - before;
            crash(disk);
            drop((client, engine));
            disk.remount();
            assert_stored(&open().client(), PARTITION, &sent);
            let expected = if journal { &flushes } else { &FLUSH_COUNT_IF_AT_LEAST_ONE_PER_APPEND };
            assert!(expected.contains(&flushed), "{flushed} flushes for {APPENDS} appends");
        }
    }
}

fn check_sync_methods_on_journalling_fs(kind: &str, options: &[&str]) {
    let dir = fresh_dir(&format!("sync_methods_{kind}"));
    let (point, disk) = small_disk::mount_with_sector_size(&dir, kind, options, 400, 512);
    assert_eq!(SyncMethod::safe_at(&point), SyncMethod::ALL);
    check_all_sync_methods(&disk, FLUSH_COUNT_IF_ONE_PER_APPEND, MountGuard::cut_power, |case| {
        point.join(case)
    });
}

fn check_sync_methods_on_stacked_fs(name: &str, mount: fn(&Path, u64) -> (PathBuf, MountGuard)) {
    let (point, disk) = mount(&fresh_dir(name), 400);
    check_all_sync_methods(
        &disk,
        FLUSH_COUNT_IF_AT_LEAST_ONE_PER_APPEND,
        MountGuard::cut_power,
        |case| point.join(case),
    );
    assert_eq!(SyncMethod::safe_at(&point), [SyncMethod::WriteThenSync]);
}

#[test]
fn on_ext4_a_durable_append_costs_one_flush() {
    check_sync_methods_on_journalling_fs("ext4", &["-O", "has_journal"]);
}

#[test]
fn on_xfs_a_durable_append_costs_one_flush() {
    check_sync_methods_on_journalling_fs("xfs", &[]);
}

#[test]
fn by_default_the_periodic_sync_makes_a_single_append_durable() {
    let (point, disk) =
        small_disk::mount_with_sector_size(&fresh_dir("sync_timer"), "xfs", &[], 400, 512);
    let open = || builder(&point.join("data"), 1).open().unwrap();
    let engine = open();
    let client = engine.client();
    let bytes = tagged_batch(1, 1, 100);
    create_topic(&client, TopicConfig::default());
    let appended = client.append(PARTITION, bytes.clone(), Ack::Appended).wait().unwrap();
    let age_us = || client.totals().wait().unwrap().shards[0].unsynced_age_us;
    until("the timed sync", age_us, |age_us| *age_us == 0);
    disk.cut_power();
    drop((client, engine));
    disk.remount();
    assert_stored(&open().client(), PARTITION, &[SentBatch { bytes, acknowledgement: appended }]);
}

/// Few kernels can force a btrfs shutdown to simulate a power cut, so this test only counts the
/// flushes.
#[test]
fn on_btrfs_every_durable_append_is_flushed() {
    let (point, disk) =
        small_disk::mount_with_sector_size(&fresh_dir("sync_btrfs"), "btrfs", &[], 800, 4096);
    assert_eq!(SyncMethod::safe_at(&point), [SyncMethod::WriteThenSync]);
    check_all_sync_methods(
        &disk,
        FLUSH_COUNT_IF_AT_LEAST_ONE_PER_APPEND,
        |_| (),
        |case| point.join(case),
    );
}

#[test]
fn on_an_overlay_durable_appends_survive_a_power_cut() {
    check_sync_methods_on_stacked_fs("sync_methods_overlay", small_disk::mount_overlay);
}

#[test]
fn on_fuse_durable_appends_survive_a_power_cut() {
    check_sync_methods_on_stacked_fs("sync_methods_fuse", small_disk::mount_fuse_overlay);
}

#[test]
fn with_streams_symlinked_to_fuse_durable_appends_survive_a_power_cut() {
    let dir = fresh_dir("sync_methods_linked");
    let (point, disk) = small_disk::mount_fuse_overlay(&dir, 400);
    check_all_sync_methods(
        &disk,
        FLUSH_COUNT_IF_AT_LEAST_ONE_PER_APPEND,
        MountGuard::cut_power,
        |case| {
            let data = dir.join(case);
            builder(&data, 1).open().unwrap().close_blocking().unwrap();
            for name in ["streams", "journal"] {
                let target = point.join(case).join(name);
                let _ = std::fs::remove_dir(data.join(name));
                std::fs::create_dir_all(&target).unwrap();
                symlink(target, data.join(name)).unwrap();
            }
            rustix::fs::syncfs(std::fs::File::open(&point).unwrap()).unwrap();
            data
        },
    );
}
