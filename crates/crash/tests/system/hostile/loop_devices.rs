//! Tests on dedicated file systems on loop devices, which fill up completely or are shut down while
//! in use.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use corelog_crash::history::Crash;
use corelog_testkit::small_disk::{mount_with_sector_size, run_command};
use corelog_testkit::wait::WAIT_TIMEOUT;

use super::support::{RunningEngine, assert_serves_all, builder};
use crate::mounted_disk::temp_dir;

/// Allocates all free space, down to the last block, to a file at `path`.
fn fill_file_system(path: &Path) {
    let file = File::create(path).expect("the file system has an inode left");
    let mut end = 0;
    let mut step = 1 << 30;
    while step >= 4096 {
        let mode = rustix::fs::FallocateFlags::empty();
        match rustix::fs::fallocate(&file, mode, end, step) {
            Ok(()) => end += step,
            Err(_) => step /= 2,
        }
    }
}

fn check_full_file_system(kind: &str, mib: u64) {
    let dir = temp_dir();
    let (point, _mounted) = mount_with_sector_size(dir.path(), kind, &[], mib, 512);
    let data = point.join("data");
    let filler = point.join("filler");
    let running = RunningEngine::start(&data, 3);
    let outcome = running.wait_for_progress(4).and_then(|()| {
        fill_file_system(&filler);
        running.wait_for_counts(|_, new| new.refused >= 3 && new.polls >= 3)?;
        fs::remove_file(&filler).expect("it is there");
        running.wait_for_progress(4)
    });
    outcome.unwrap_or_else(|stalled| panic!("{kind}: {stalled}"));
    for (id, counts) in running.traffic.counts() {
        let messages = running.traffic.error_messages(id);
        assert_eq!((counts.poisoned, counts.poll_errors), (0, 0), "{kind}: {id}: {messages:?}");
        let partition_path = format!("partitions/{}/", id.partition);
        assert!(messages.iter().all(|text| text.contains(&partition_path)), "{messages:?}");
    }
    running.stop_and_verify(&data);
}

#[test]
fn appends_fail_on_a_full_ext4_and_resume_when_space_is_freed() {
    check_full_file_system("ext4", 64);
}

#[test]
fn appends_fail_on_a_full_xfs_and_resume_when_space_is_freed() {
    check_full_file_system("xfs", 320);
}

/// Shuts the file system down under the engine, as the kernel does when a device disappears. From
/// then on all reads and writes fail, and unsynced data is lost.
fn check_file_system_shutdown(kind: &str, mib: u64) {
    let dir = temp_dir();
    let (point, mounted) = mount_with_sector_size(dir.path(), kind, &[], mib, 512);
    let data = point.join("data");
    let running = RunningEngine::start(&data, 4);
    running.traffic.allow_reopen(false);
    let outcome = running.wait_for_progress(6).and_then(|()| {
        // A read-only remount must fail while files are open for writing.
        let mut remount = Command::new("mount");
        remount.args(["-o", "remount,ro"]).arg(&point);
        assert!(!remount.output().expect("there is mount").status.success());
        running.wait_for_progress(3)?;
        let lost = running.traffic.counts();
        run_command(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&point));
        running.traffic.wait_for_counts(&lost, WAIT_TIMEOUT, |_, new| new.poisoned >= 1)
    });
    outcome.unwrap_or_else(|stalled| panic!("{kind}: {stalled}"));
    let RunningEngine { engine, traffic } = running;
    for (id, _) in traffic.counts() {
        // The first failure is on the journal or one of the partition's files, or in the sync of its directory.
        let partition_path = |end| format!("topics/{}/partitions/{}{end}", id.topic, id.partition);
        let names_it = |text: &String| {
            [partition_path('/'), partition_path(':'), ".journal".into()]
                .iter()
                .any(|it| text.contains(it))
        };
        let messages = traffic.error_messages(id);
        assert!(messages.iter().any(names_it), "{id}: {messages:?}");
    }
    let histories = traffic.stop();
    let closed = engine.close_blocking().expect_err("a clean shutdown is impossible");
    assert!(closed.to_string().contains("the next startup runs recovery"), "{closed}");
    let opened = builder(&data).open().err().expect("nothing can be read");
    assert!(opened.to_string().contains("error"), "{opened}");
    mounted.remount();
    let engine = builder(&data).open().unwrap_or_else(|error| panic!("{kind}: {error}"));
    let histories = histories.unwrap_or_else(|violation| panic!("{kind}: {violation}"));
    assert_serves_all(&engine, histories, Crash::PowerCut);
    engine.close_blocking().expect("nothing is wrong any more");
}

#[test]
fn an_ext4_shutdown_causes_errors_but_loses_no_durable_data() {
    check_file_system_shutdown("ext4", 128);
}

#[test]
fn an_xfs_shutdown_causes_errors_but_loses_no_durable_data() {
    check_file_system_shutdown("xfs", 320);
}
