//! Tests of the fault-injecting disk itself: operations that match a rule get its fault, and all
//! others pass through.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use corelog_crash::hostile::{AffectedOccurrences, FaultResponse, FileRole, Op, Rule};
use corelog_testkit::wait::until;

use crate::mounted_disk::mount_disk;

const BLOCK_BYTES: usize = 4096;

/// Allocates `block_count` blocks for O_DIRECT. Returns the buffer and the index at which the
/// aligned blocks begin.
fn buffer_and_aligned_start(block_count: usize, byte: u8) -> (Vec<u8>, usize) {
    let memory = vec![byte; (block_count + 1) * BLOCK_BYTES];
    let start = memory.as_ptr().align_offset(BLOCK_BYTES);
    (memory, start)
}

fn open_direct(path: &Path) -> File {
    let mut how = OpenOptions::new();
    how.read(true).write(true).create(true).custom_flags(libc::O_DIRECT);
    how.open(path).expect("O_DIRECT is accepted")
}

#[test]
fn operations_matching_no_fault_rule_pass_through_to_the_backing_directory() {
    let mounted = mount_disk();
    let point = &mounted.mount_point;
    let backing = &mounted.backing_dir;
    fs::create_dir_all(point.join("a/b")).expect("directories can be made");
    let path = point.join("a/b/0.log");
    let file = open_direct(&path);
    let (memory, start) = buffer_and_aligned_start(3, 7);
    file.write_all_at(&memory[start..start + 3 * BLOCK_BYTES], BLOCK_BYTES as u64)
        .expect("whole blocks");
    file.set_len(3 * BLOCK_BYTES as u64).expect("it can be cut");
    file.sync_data().expect("it can be synced");
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 5 * BLOCK_BYTES as u64)
        .expect("space can be reserved");
    let stored = fs::read(backing.join("a/b/0.log")).expect("it is there");
    assert_eq!(stored.len(), 5 * BLOCK_BYTES);
    assert!(stored[BLOCK_BYTES..3 * BLOCK_BYTES].iter().all(|byte| *byte == 7));
    assert!(stored[..BLOCK_BYTES].iter().chain(&stored[3 * BLOCK_BYTES..]).all(|byte| *byte == 0));
    assert_eq!(file.metadata().expect("it has a length").len(), 5 * BLOCK_BYTES as u64);

    fs::rename(point.join("a"), point.join("c")).expect("directories can be renamed");
    fs::write(point.join("c/b/name"), b"below the new name").expect("it is there");
    fs::rename(point.join("c/b/name"), point.join("c/b/0.log")).expect("it replaces");
    assert_eq!(fs::read(backing.join("c/b/0.log")).expect("it is there"), b"below the new name");
    let (mut memory, start) = buffer_and_aligned_start(1, 0);
    file.read_exact_at(&mut memory[start..start + BLOCK_BYTES], BLOCK_BYTES as u64)
        .expect("still readable");
    assert!(memory[start..start + BLOCK_BYTES].iter().all(|byte| *byte == 7));
    let names: Vec<_> = fs::read_dir(point.join("c/b")).expect("a directory").collect();
    assert_eq!(names.len(), 1, "{names:?}");
    fs::remove_dir_all(point.join("c")).expect("it can be removed");
    assert_eq!(fs::read_dir(backing).expect("a directory").count(), 0);
}

/// Performs `op` once below the mount point. `0.log` and `1.log` must exist.
fn perform_file_op(op: Op, mount_point: &Path) -> io::Result<()> {
    let log = mount_point.join("0.log");
    let file = |path: &Path| OpenOptions::new().read(true).write(true).open(path);
    match op {
        Op::Lookup => fs::metadata(mount_point.join("1.log")).map(drop),
        Op::Open => file(&log).map(drop),
        Op::Create => File::create_new(mount_point.join("new.log")).map(drop),
        // Use single calls, because `read_exact` and `write_all` retry after EINTR.
        Op::Read => file(&log)?.read_at(&mut [0; BLOCK_BYTES], 0).map(drop),
        Op::Write => file(&log)?.write_at(&[1; BLOCK_BYTES], 0).map(drop),
        Op::Fsync => rustix::fs::fsync(file(&log)?).map_err(Into::into),
        Op::Fdatasync => rustix::fs::fdatasync(file(&log)?).map_err(Into::into),
        Op::SyncDir => rustix::fs::fsync(File::open(mount_point)?).map_err(Into::into),
        Op::Allocate => {
            let mode = rustix::fs::FallocateFlags::empty();
            rustix::fs::fallocate(file(&log)?, mode, 0, 1 << 16).map_err(Into::into)
        }
        Op::Truncate => rustix::fs::ftruncate(file(&log)?, 5).map_err(Into::into),
        Op::Rename => fs::rename(&log, mount_point.join("renamed.log")),
        Op::Unlink => fs::remove_file(&log),
        Op::MakeDir => fs::create_dir(mount_point.join("dir")),
        Op::List => fs::read_dir(mount_point)?.collect::<io::Result<Vec<_>>>().map(drop),
        Op::StatFs => rustix::fs::statfs(mount_point).map(drop).map_err(Into::into),
        Op::Seek => {
            let seek = rustix::fs::seek(file(&log)?, rustix::fs::SeekFrom::Data(0));
            seek.map(drop).map_err(Into::into)
        }
    }
}

#[test]
fn each_operation_fails_with_the_injected_errno_and_then_works_again() {
    let errors = [
        libc::EIO,
        libc::ENOSPC,
        libc::EDQUOT,
        libc::EROFS,
        libc::EMFILE,
        libc::EINTR,
        libc::EAGAIN,
    ];
    let ops = [
        Op::Lookup,
        Op::Open,
        Op::Create,
        Op::Read,
        Op::Write,
        Op::Fsync,
        Op::Fdatasync,
        Op::SyncDir,
        Op::Allocate,
        Op::Truncate,
        Op::List,
        Op::StatFs,
        Op::Seek,
        Op::MakeDir,
        // These come last, because they remove the file.
        Op::Rename,
        Op::Unlink,
    ];
    let mounted = mount_disk();
    for name in ["0.log", "1.log"] {
        fs::write(mounted.backing_dir.join(name), [3; 2 * BLOCK_BYTES]).expect("it is writable");
    }
    for op in ops {
        if op == Op::Unlink {
            fs::rename(mounted.mount_point.join("renamed.log"), mounted.mount_point.join("0.log"))
                .expect("it was renamed");
        }
        // The standard library retries opens and path lookups forever after EINTR.
        let repeats = matches!(op, Op::Lookup | Op::Open | Op::Create | Op::List);
        for errno in errors.into_iter().filter(|errno| *errno != libc::EINTR || !repeats) {
            mounted.disk.inject_faults(&[Rule::for_any_file(op, FaultResponse::Errno(errno))]);
            let answered = perform_file_op(op, &mounted.mount_point).expect_err("there is a rule");
            mounted.disk.clear_faults();
            assert_eq!(answered.raw_os_error(), Some(errno), "{op:?}: {answered}");
        }
        let hits = mounted.disk.hits_per_rule();
        let own: Vec<_> = hits.iter().filter(|(rule, _)| rule.op == op).collect();
        assert!(own.len() >= errors.len() - 1 && own.iter().all(|(_, hits)| *hits > 0), "{own:?}");
        perform_file_op(op, &mounted.mount_point).unwrap_or_else(|error| panic!("{op:?}: {error}"));
    }
}

#[test]
fn injected_short_reads_and_writes_end_at_or_inside_a_block_as_configured() {
    let mounted = mount_disk();
    let file = open_direct(&mounted.mount_point.join("0.log"));
    let (mut memory, start) = buffer_and_aligned_start(8, 9);
    let bytes = &mut memory[start..start + 8 * BLOCK_BYTES];
    for (answer, want) in
        [(FaultResponse::Short, 4 * BLOCK_BYTES), (FaultResponse::Ragged, 4 * BLOCK_BYTES + 512)]
    {
        mounted.disk.inject_faults(&[
            Rule::new(Op::Write, FileRole::Log, answer).when(AffectedOccurrences::Nth(0)),
            Rule::new(Op::Read, FileRole::Log, answer).when(AffectedOccurrences::Nth(0)),
        ]);
        assert_eq!(file.write_at(bytes, 0).expect("a part"), want);
        assert_eq!(file.write_at(bytes, 0).expect("all of it"), 8 * BLOCK_BYTES);
        assert_eq!(file.read_at(bytes, 0).expect("a part"), want);
        assert_eq!(file.read_at(bytes, 0).expect("all of it"), 8 * BLOCK_BYTES);
        mounted.disk.clear_faults();
    }
}

#[test]
fn stalled_and_slow_operations_block_no_others_and_finish_when_the_faults_end() {
    let mounted = mount_disk();
    let held = open_direct(&mounted.mount_point.join("0.log"));
    let free = open_direct(&mounted.mount_point.join("1.log"));
    mounted.disk.inject_faults(&[
        Rule::new(Op::Fdatasync, FileRole::Log, FaultResponse::Held { then: None })
            .when(AffectedOccurrences::Nth(0)),
        Rule::new(Op::Fdatasync, FileRole::Log, FaultResponse::Held { then: Some(libc::EIO) })
            .when(AffectedOccurrences::Nth(0)),
        Rule::new(Op::Fdatasync, FileRole::Log, FaultResponse::Slow(Duration::from_secs(3600)))
            .when(AffectedOccurrences::Nth(0)),
    ]);
    std::thread::scope(|scope| {
        let mut waiting = Vec::new();
        // Start the syncs one at a time, each on its own file, because a sync locks the inode.
        for number in 0..3 {
            let path = mounted.mount_point.join(format!("{number}.held.log"));
            waiting.push(scope.spawn(move || open_direct(&path).sync_data()));
            let hits = || mounted.disk.hits_per_rule().iter().map(|(_, hits)| hits).sum::<u64>();
            until("the sync arrives", hits, |hits| *hits > number);
        }
        until("two syncs are held", || mounted.disk.stalled_op_count(), |held| *held == 2);
        held.sync_data().expect("no rule is left for it");
        free.set_len(BLOCK_BYTES as u64).expect("nothing is in its way");
        assert!(waiting.iter().all(|one| !one.is_finished()));
        mounted.disk.clear_faults();
        let ended: Vec<_> = waiting.into_iter().map(|one| one.join().expect("no panic")).collect();
        assert!(ended[0].is_ok() && ended[2].is_ok(), "{ended:?}");
        let error = ended[1].as_ref().expect_err("it was to fail");
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
    });
    assert_eq!(mounted.disk.stalled_op_count(), 0);
}
