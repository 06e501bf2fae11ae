//! Checks that `O_DSYNC` and `RWF_DSYNC` are relied on only to overwrite blocks that are already
//! synced. It uses the kernel's trace, which also shows io_uring operations.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog::consumers::ConsumerKey;
use corelog::internal::SyncMethod;
use corelog::machine::Runtime;
use corelog::{Ack, TopicConfig};
use corelog_testkit::small_disk;

use crate::support::*;

const KERNEL_TRACEPOINTS: [&str; 4] = [
    "iomap/iomap_dio_rw_begin",
    "iomap/iomap_iter",
    "iomap/iomap_dio_complete",
    "ext4/ext4_sync_file_exit",
];
const SMALL_APPEND_COUNT: usize = 100;
const COMMIT_COUNT: usize = 30;

#[derive(Debug)]
enum TracedCall {
    Write {
        inode: u64,
        blocks: Range<u64>,
        has_dsync: bool,
    },
    Fdatasync {
        inode: u64,
    },
    /// The sync that the kernel performs for a write with `O_DSYNC`, and that some kernels omit.
    SyncCausedByDsync,
    DurableAckMarker,
}

/// A private ftrace instance that records the events of one ext4 file system.
struct KernelTrace {
    tracefs_mount_point: PathBuf,
    ftrace_instance_dir: PathBuf,
}

impl KernelTrace {
    fn start(mount: PathBuf, file_system: &Path) -> KernelTrace {
        fs::create_dir(&mount).unwrap();
        small_disk::run_command(Command::new("mount").args(["-t", "tracefs", "none"]).arg(&mount));
        let device = fs::metadata(file_system).unwrap().dev();
        let instance = mount.join(format!("instances/corelog-{}-{device}", std::process::id()));
        fs::create_dir_all(&instance).unwrap();
        let trace = KernelTrace { tracefs_mount_point: mount, ftrace_instance_dir: instance };
        let filter = format!("dev == {}", libc::major(device) << 20 | libc::minor(device));
        trace.write_control_file("trace_clock", "global");
        for event in KERNEL_TRACEPOINTS {
            trace.write_control_file(&format!("events/{event}/filter"), &filter);
            trace.write_control_file(&format!("events/{event}/enable"), "1");
        }
        trace
    }

    fn write_control_file(&self, file: &str, text: &str) {
        fs::write(self.ftrace_instance_dir.join(file), text)
            .unwrap_or_else(|error| panic!("{file}: {error}"));
    }

    /// Returns the calls so far, and clears the trace.
    fn take_calls(&self) -> Vec<TracedCall> {
        let text = fs::read_to_string(self.ftrace_instance_dir.join("trace")).unwrap();
        self.write_control_file("trace", "");
        let mut calls = Vec::new();
        let mut last_sync_by_thread = HashMap::new();
        let mut transfer_by_thread = HashMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let field = |name| line.split(' ').skip_while(|word| *word != name).nth(1).unwrap();
            let hex = |name| u64::from_str_radix(&field(name)[2..], 16).unwrap();
            let has_flag = |flag| field("flags").split('|').any(|it| it == flag);
            let thread = line.split_once(" [").unwrap().0;
            if line.contains("tracing_mark_write") {
                calls.push(TracedCall::DurableAckMarker);
            } else if line.contains("ext4_sync_file_exit") {
                last_sync_by_thread.insert(thread, calls.len());
                calls.push(TracedCall::Fdatasync { inode: field("ino").parse().unwrap() });
            } else if line.contains("iomap_dio_rw_begin") {
                last_sync_by_thread.remove(thread);
                let blocks = hex("offset") / 4096..(hex("offset") + hex("length")) / 4096;
                let write =
                    TracedCall::Write { inode: hex("ino"), blocks, has_dsync: has_flag("DSYNC") };
                transfer_by_thread.insert(thread, write);
            } else if line.contains("iomap_iter") {
                // For blocking I/O, `iomap_dio_rw_begin` looks the same for reads and writes. Only
                // the `WRITE` flag of the following `iomap_iter` event tells them apart.
                calls.extend(transfer_by_thread.remove(thread).filter(|_| has_flag("WRITE")));
            } else if line.contains("iomap_dio_complete")
                && has_flag("DSYNC")
                && let Some(index) = last_sync_by_thread.remove(thread)
            {
                calls[index] = TracedCall::SyncCausedByDsync;
            }
        }
        calls
    }
}

impl Drop for KernelTrace {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.ftrace_instance_dir);
        let _ = Command::new("umount").arg("-l").arg(&self.tracefs_mount_point).status();
    }
}

/// Panics if an acknowledgement relied on `O_DSYNC` for new blocks. Returns for each
/// acknowledgement whether it needed no fdatasync.
fn verify_and_find_dsync_only_acks(calls: &[TracedCall], runtime: Runtime) -> Vec<bool> {
    let mut unsynced = HashSet::new();
    let mut synced = HashSet::new();
    let mut has_overwritten = false;
    let mut has_synced = false;
    let mut fast = Vec::new();
    for (index, call) in calls.iter().enumerate() {
        let recent = &calls[index.saturating_sub(8)..=index];
        match call {
            TracedCall::Write { inode, blocks, has_dsync } => {
                let blocks = blocks.clone().map(|block| (*inode, block));
                if *has_dsync && blocks.clone().all(|block| synced.contains(&block)) {
                    has_overwritten = true;
                } else {
                    // glommio opens the file with `O_DSYNC`, so even its writes to new blocks have
                    // that flag. For glommio, check only that such a write is followed by an
                    // fdatasync before it is acknowledged.
                    assert!(!has_dsync || runtime == Runtime::Glommio, "new blocks: {recent:?}");
                    unsynced.extend(blocks);
                }
            }
            TracedCall::Fdatasync { inode } => {
                has_synced |= unsynced.iter().any(|block| block.0 == *inode);
                synced.extend(unsynced.extract_if(|block| block.0 == *inode));
            }
            TracedCall::SyncCausedByDsync => {}
            TracedCall::DurableAckMarker => {
                assert!(has_overwritten || has_synced, "no fdatasync: {recent:?}");
                fast.push(!has_synced);
                (has_overwritten, has_synced) = (false, false);
            }
        }
    }
    fast
}

fn assert_dsync_only_for_overwrites(runtime: Runtime) {
    let dir = fresh_dir(&format!("traced_syncs_{runtime}"));
    let (point, _disk) =
        small_disk::mount_with_sector_size(&dir, "ext4", &["-b", "4096"], 200, 512);
    let trace = KernelTrace::start(dir.join("tracing"), &point);
    let methods = [None].into_iter().chain(SyncMethod::ALL.iter().copied().map(Some));
    for (method, journal) in methods.flat_map(|it| [(it, false), (it, true)]) {
        let case = format!("{method:?}-{journal}");
        println!("{case}");
        let builder = builder(&point.join(case), 1).runtime(runtime);
        let builder = builder.journal(journal).journal_bytes(4 << 20);
        let (engine, client) =
            open_engine(method.into_iter().fold(builder, |it, way| it.sync_method(way)));
        let config =
            TopicConfig { enforce_fsync: true, segment_bytes: 1 << 20, ..TopicConfig::default() };
        create_topic(&client, config);
        for len in [100; SMALL_APPEND_COUNT].into_iter().chain([204_800; 8]) {
            append_one(&client, PARTITION, 1, len, Ack::Durable);
            trace.write_control_file("trace_marker", "appended");
        }
        for offset in 0..COMMIT_COUNT as u64 {
            let consumer = ConsumerKey::numbered(1);
            client.store_offset(PARTITION, consumer, offset, Ack::Durable).wait().unwrap();
            trace.write_control_file("trace_marker", "stored");
        }
        engine.close_blocking().unwrap();
        let acks = verify_and_find_dsync_only_acks(&trace.take_calls(), runtime);
        let (appends, commits) = acks.split_at(acks.len() - COMMIT_COUNT);
        let count_fast = |acks: &[bool]| acks.iter().filter(|is_fast| **is_fast).count();
        if matches!(method, Some(SyncMethod::Dsync | SyncMethod::Thread)) {
            // The first three commits create the file and sync its slots through one handle. The
            // syncs of a concurrent checkpoint count against a few more.
            assert!(count_fast(commits) >= COMMIT_COUNT / 2, "{commits:?}");
        }
        let fast = count_fast(appends);
        if !journal {
            assert_eq!(fast, 0, "a write to a segment is always followed by an fdatasync");
        } else if matches!(method, Some(SyncMethod::Dsync | SyncMethod::Thread)) {
            // An append can skip the fdatasync only if it overwrites blocks that were zeroed and
            // synced in advance. In the journal, these begin 32 blocks after the first write, so
            // expect only some of the appends to skip it.
            assert!(fast >= SMALL_APPEND_COUNT / 3, "only {fast} appends took the fast path");
        }
    }
}

#[test]
fn the_ring_runtime_relies_on_o_dsync_only_when_overwriting_already_synced_blocks() {
    assert_dsync_only_for_overwrites(Runtime::Ring);
}

#[test]
fn the_glommio_runtime_relies_on_o_dsync_only_when_overwriting_already_synced_blocks() {
    assert_dsync_only_for_overwrites(Runtime::Glommio);
}

#[test]
fn the_epoll_runtime_relies_on_o_dsync_only_when_overwriting_already_synced_blocks() {
    assert_dsync_only_for_overwrites(Runtime::Epoll);
}
