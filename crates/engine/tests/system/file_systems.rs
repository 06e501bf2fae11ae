//! The engine on common file systems and sector sizes: loop devices with 512- and 4096-byte
//! sectors, ext4, xfs, btrfs, tmpfs and overlay. The tests fail with a message if they do not run
//! as root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corelog::machine::DirectIo;
use corelog::{Ack, Engine, TopicConfig};
use corelog_testkit::small_disk;

use crate::support::*;

fn open_on_any_file_system(dir: &Path) -> Engine {
    // Fall back to the page cache if O_DIRECT is refused, and test that instead.
    builder(dir, 1).direct_io(DirectIo::Preferred).open().expect("it opens")
}

/// Appends batches of many sizes and acknowledgement levels across several segments. Reads them
/// back while the engine runs, after a close, and after a drop without a close.
fn run_workload(disk: &Path, what: &str) {
    for enforce_fsync in [false, true] {
        let dir = disk.join(format!("data-{enforce_fsync}"));
        let mut sent = Vec::new();
        for round in 0..3_u64 {
            let running = open_on_any_file_system(&dir);
            let client = running.client();
            if round == 0 {
                let config = TopicConfig { enforce_fsync, ..small_segments_config() };
                create_topic(&client, config);
            }
            assert_stored(&client, PARTITION, &sent);
            for number in 0..40_u64 {
                let tag = round << 32 | number;
                let bytes =
                    tagged_batch(tag, 1 + number as u32 % 4, (number as usize * 1_709) % 30_000);
                let ack = if number % 3 == 0 { Ack::Durable } else { Ack::Written };
                let appended = client.append(PARTITION, bytes.clone(), ack).wait();
                let appended = appended.unwrap_or_else(|error| panic!("{what}: {error}"));
                sent.push(SentBatch { bytes, acknowledgement: appended });
            }
            assert_stored(&client, PARTITION, &sent);
            match round {
                1 => drop(running),
                _ => running.close_blocking().expect("nothing is wrong"),
            }
        }
        let logs = file_names(&partition_dir(&dir, PARTITION), ".log");
        assert!(logs.len() > 1, "{what}: segments were rolled: {logs:?}");
    }
}

/// Mounts a file system below a fresh directory, runs the workload on it and unmounts it.
fn run_workload_on_file_system(
    what: &str,
    make: impl Fn(&Path) -> (std::path::PathBuf, small_disk::MountGuard),
) {
    let dir = fresh_dir(&format!("file_systems_{}", what.replace(' ', "_")));
    let (disk, mounted) = make(&dir);
    run_workload(&disk, what);
    drop(mounted);
    fs::remove_dir_all(&dir).expect("nothing is mounted in it any more");
}

#[test]
fn the_engine_works_on_ext4_with_both_sector_sizes() {
    for sector in [512, 4096] {
        let make = |dir: &Path| small_disk::mount_with_sector_size(dir, "ext4", &[], 400, sector);
        run_workload_on_file_system(&format!("ext4 {sector}"), make);
    }
}

#[test]
fn the_engine_works_on_xfs_with_both_sector_sizes() {
    for sector in [512, 4096] {
        let make = |dir: &Path| small_disk::mount_with_sector_size(dir, "xfs", &[], 400, sector);
        run_workload_on_file_system(&format!("xfs {sector}"), make);
    }
}

#[test]
fn the_engine_works_on_btrfs_tmpfs_and_overlay() {
    run_workload_on_file_system("btrfs", |dir| {
        small_disk::mount_with_sector_size(dir, "btrfs", &[], 400, 4096)
    });
    run_workload_on_file_system("tmpfs", |dir| small_disk::mount_tmpfs(dir, 64));
    run_workload_on_file_system("overlay", |dir| small_disk::mount_overlay(dir, 400));
}

/// Preallocation extends the file's length, because a length that grew with each append would add a
/// metadata write to every sync. It stays within the segment size plus one batch, and is released
/// when the segment is sealed.
#[test]
fn preallocated_space_extends_the_file_and_is_released_on_sealing() {
    const SEGMENT_BYTES: u64 = 1 << 20;
    const BATCH_BYTES: u64 = 60_000 + 304;
    for preallocate_segments in [false, true] {
        let dir = fresh_dir(&format!("reserved_{preallocate_segments}"));
        let running = builder(&dir, 1).open().expect("a fresh directory opens");
        let client = running.client();
        let config = TopicConfig { preallocate_segments, ..small_segments_config() };
        create_topic(&client, config);
        let logs = partition_dir(&dir, PARTITION);
        let mut last = String::new();
        let mut lengths = Vec::new();
        for tag in 0..60 {
            append_one(&client, PARTITION, tag, 60_000, Ack::Written);
            let all = file_names(&logs, ".log");
            let (active, sealed) = all.split_last().expect("there is a segment");
            let seen = fs::metadata(logs.join(active)).expect("it is there");
            assert!(
                seen.blocks() * 512 <= SEGMENT_BYTES + BATCH_BYTES + 4096,
                "{} blocks",
                seen.blocks()
            );
            if *active != last {
                (last, lengths) = (active.clone(), Vec::new());
            }
            if lengths.last() != Some(&seen.len()) {
                lengths.push(seen.len());
            }
            assert!(lengths.len() <= 6, "the file grows too often: {lengths:?}");
            assert!(!preallocate_segments || lengths.len() <= 2, "{lengths:?}");
            for name in sealed {
                let seen = fs::metadata(logs.join(name)).expect("it is there");
                assert_eq!(seen.len() % BATCH_BYTES, 0, "not truncated: {}", seen.len());
                assert!(seen.blocks() * 512 <= seen.len() + 8192, "{} blocks", seen.blocks());
            }
        }
        running.close_blocking().expect("nothing is wrong");
    }
}
