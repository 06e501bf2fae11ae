//! What handles report when the disk fills up, and how they continue once it has space again.

use std::fs;
use std::path::{Path, PathBuf};

use corelog::{Ack, Engine, Pending, Topic};
use corelog_testkit::small_disk::{self, MountGuard};
use corelog_testkit::wait::until;

use crate::support::*;

fn mount(name: &str) -> (PathBuf, MountGuard) {
    small_disk::mount_ext4(&fresh_dir(name), 24)
}

fn open(disk: &Path) -> (Engine, Topic) {
    let engine = Engine::open(disk.join("data")).unwrap();
    let jobs = engine.topic("shop", "jobs").unwrap();
    (engine, jobs)
}

#[test]
fn a_flush_and_a_close_report_dropped_appends_that_did_not_fit() {
    let (disk, _mounted) = mount("dropped_appends");
    let (engine, jobs) = open(&disk);
    let overfill = || (0..600).for_each(|_| drop(jobs.append(vec![7; 60_000])));
    overfill();
    let error = jobs.flush().wait().unwrap_err().to_string();
    assert!(error.contains("no space"), "{error}");
    overfill();
    let error = engine.close_blocking().unwrap_err().to_string();
    assert!(error.contains("no space") && error.contains("shop/jobs"), "{error}");
}

#[test]
fn the_log_holds_a_prefix_of_the_appends_that_were_in_flight() {
    let (disk, _mounted) = mount("prefix_of_appends");
    fs::write(disk.join("filler"), vec![1; 4 << 20]).unwrap();
    let (engine, jobs) = open(&disk);
    let append =
        |number: u8| jobs.append(vec![number; if number.is_multiple_of(2) { 2 << 20 } else { 10 }]);
    let mut in_flight: Vec<Pending<u64>> = (0..40).map(append).collect();
    assert!(in_flight.pop().unwrap().wait().unwrap_err().is_retryable());
    let stored = in_flight.into_iter().map_while(|it| it.wait().ok()).count() as u8;
    let numbers: Vec<u8> = jobs.read(..).map(|it| it.unwrap().payload()[0]).collect();
    assert!(stored > 0 && numbers.iter().copied().eq(0..stored), "{numbers:?}");

    fs::remove_file(disk.join("filler")).unwrap();
    assert_eq!(append(stored).wait().unwrap(), u64::from(stored));
    drop(engine);
}

fn mount_xfs(name: &str) -> (PathBuf, MountGuard) {
    let (disk, mounted) =
        small_disk::mount_with_sector_size(&fresh_dir(name), "xfs", &[], 320, 512);
    // A full XFS cannot create them.
    for name in ["filler", "second filler"] {
        fs::write(disk.join(name), "").unwrap();
    }
    (disk, mounted)
}

/// Appends ever smaller messages to each of `logs` in turn, until none fits.
fn fill(logs: &[Topic]) {
    for bytes in [1 << 20, 30_000, 1000] {
        let round = || Vec::from_iter(logs.iter().map(|log| log.append(vec![7; bytes])));
        while round().into_iter().filter_map(|it| it.wait().ok()).count() > 0 {}
    }
}

#[test]
fn a_trim_to_the_end_frees_a_full_xfs_without_creating_a_file_first() {
    let (disk, _mounted) = mount_xfs("trim_of_full_xfs");
    let (engine, jobs) = open(&disk);
    fill(std::slice::from_ref(&jobs));
    small_disk::fill_free_space(&disk.join("filler"));
    let end = jobs.offsets().wait().unwrap().end;
    jobs.trim(end).wait().unwrap();
    let free = || rustix::fs::statvfs(&disk).map(|it| it.f_bavail * it.f_frsize).unwrap();
    until("the space is back", free, |bytes| *bytes > 100 << 20);
    assert_eq!(jobs.append(vec![7; 1 << 20]).wait().unwrap(), end);
    engine.close_blocking().unwrap();
    let (engine, jobs) = open(&disk);
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
    assert_eq!(jobs.offsets().wait().unwrap(), end..end + 1);
}

#[test]
fn a_partition_is_reopened_after_a_fault_and_a_flush_reports_what_was_lost() {
    let (disk, _mounted) = mount("automatic_reopen");
    let engine = Engine::builder(disk.join("data")).shards(1).journal(false).open().unwrap();
    let jobs = engine.topic("shop", "jobs").unwrap();
    let other_handle = engine.topic("shop", "jobs").unwrap();
    jobs.append("kept").wait().unwrap();
    let log = segment_path(&disk.join("data"), jobs.id().unwrap(), 0);
    small_disk::set_immutable(&log, true);
    jobs.with_ack(Ack::Appended).append("lost").wait().unwrap();
    jobs.append("refused").wait().unwrap_err();
    small_disk::set_immutable(&log, false);

    assert_eq!(
        until("appends resume", || jobs.append("new").wait().ok(), Option::is_some),
        Some(1)
    );
    for handle in [&jobs, &other_handle] {
        handle.flush().wait().unwrap_err();
        handle.flush().wait().unwrap();
    }
    engine.close_blocking().unwrap();
}

#[test]
fn trims_work_and_appends_resume_after_a_crash_on_a_full_disk() {
    let open = |disk: &Path| {
        let engine = Engine::open(disk.join("data")).unwrap();
        let config = default_partitions(30);
        let topic = engine.topic_with("shop", "jobs", config).wait().unwrap();
        (engine, Vec::from_iter((0..30).map(|number| topic.partition(number).unwrap())))
    };
    for (disk, mounted) in [mount("crash_on_full_ext4"), mount_xfs("crash_on_full_xfs")] {
        let (engine, logs) = open(&disk);
        fill(&logs);
        let ends = Vec::from_iter(logs.iter().map(|log| log.offsets().wait().unwrap().end));
        fs::write(disk.join("second filler"), "").unwrap();
        small_disk::fill_free_space(&disk.join("filler"));
        mounted.cut_power();
        drop((engine, logs));
        mounted.remount();
        small_disk::fill_free_space(&disk.join("second filler"));

        let (engine, logs) = open(&disk);
        for (log, &end) in logs.iter().zip(&ends) {
            assert_eq!(log.offsets().wait().unwrap(), 0..end);
            log.trim(end).wait().unwrap_or_else(|error| panic!("{error}: {:?}", engine.opened()));
        }
        for (log, &end) in logs.iter().zip(&ends) {
            let appended = until("appends resume", || log.append("a").wait().ok(), Option::is_some);
            assert_eq!(appended, Some(end));
        }
        engine.close_blocking().unwrap();
    }
}
