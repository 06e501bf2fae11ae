//! Power cuts on ext4 and XFS, a few of each; and the rig finds a disk that lies.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::count;

/// A directory of the test's own for what is temporary: devices are in memory.
fn work(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("powercut").join(name);
    if dir.exists() {
        std::fs::remove_dir_all(&dir).expect("an earlier run's directory can go");
    }
    dir
}

fn powercut(args: &[&str], work: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-powercut"));
    command.args(args).arg("--work").arg(work).output().expect("it can be started")
}

fn text(output: &Output) -> String {
    let Output { status, stdout, stderr } = output;
    let (stdout, stderr) = (String::from_utf8_lossy(stdout), String::from_utf8_lossy(stderr));
    format!("{status}\n{stdout}{stderr}")
}

/// Extends a campaign until it has met each of `cases`, which depend on where its cuts fall. Every cut
/// must keep the promises: a violation fails the test at once.
fn survive(name: &str, args: &[&str], cases: &[&str]) {
    let mut missing = cases.to_vec();
    for _ in 0..6 {
        let done = powercut(args, &work(name));
        let text = text(&done);
        assert!(done.status.success(), "{text}");
        println!("{text}");
        missing.retain(|what| count(&text, &format!(" {what}")) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("this proves nothing without {missing:?}");
}

fn promises_survive_on(fs: &str, runtime: &str) {
    let args = ["--runtime", runtime, "run", "--fs", fs, "--rounds", "3", "--cuts", "5"];
    let cases = [
        "acknowledgements",
        "of them cut during",
        "unflushed writes",
        "batches read",
        "partitions recovered",
    ];
    survive(&format!("{fs}-{runtime}"), &args, &cases);
}

#[test]
fn promises_survive_power_cuts_on_ext4() {
    promises_survive_on("ext4", "glommio");
}

#[test]
fn promises_survive_power_cuts_on_xfs() {
    promises_survive_on("xfs", "glommio");
}

#[test]
fn promises_survive_power_cuts_on_the_ring_runtime() {
    promises_survive_on("ext4", "ring");
}

#[test]
fn promises_survive_power_cuts_without_io_uring() {
    corelog_testkit::without_io_uring(libc::ENOSYS, || promises_survive_on("ext4", "epoll"));
}

fn promises_survive_with_journals_on(fs: &str, runtime: &str, seed: &str) {
    let run = ["--runtime", runtime, "run", "--journal", "--fs", fs, "--seed", seed];
    let args = [&run[..], &["--rounds", "2", "--cuts", "6"]].concat();
    let cases = ["unflushed writes", "batches journaled", "laps", "batches replayed"];
    survive(&format!("journal-{fs}-{runtime}"), &args, &cases);
}

#[test]
fn promises_survive_power_cuts_with_journals_on_ext4() {
    promises_survive_with_journals_on("ext4", "glommio", "0");
}

#[test]
fn promises_survive_power_cuts_with_journals_on_xfs_and_the_ring_runtime() {
    promises_survive_with_journals_on("xfs", "ring", "4");
}

/// The canary: if the last flush before each cut did nothing, promises are broken, and the rig says
/// which; what it keeps shows the same again.
#[test]
fn a_disk_whose_flush_does_nothing_is_found_out_and_again_from_what_was_kept() {
    lost_flushes_are_noticed("lies", &["--lies", "1"]);
}

#[test]
fn lost_flushes_are_noticed_with_journals_too() {
    lost_flushes_are_noticed("journal-lies", &["--lies", "1", "--journal"]);
}

fn lost_flushes_are_noticed(name: &str, options: &[&str]) {
    let work = work(name);
    let done = powercut(&[&["run", "--fs", "ext4", "--cuts", "40"], options].concat(), &work);
    let said = text(&done);
    assert_eq!(done.status.code(), Some(1), "{said}");
    assert!(said.contains("guarantee violated"), "{said}");
    assert!(said.contains("which was acknowledged"), "{said}");
    let kept = said.split("corelog-powercut replay ").nth(1).and_then(|rest| rest.lines().next());
    let kept = kept.unwrap_or_else(|| panic!("how to see it again: {said}"));
    let again = powercut(&["replay", kept], &work);
    assert_eq!(again.status.code(), Some(1), "{}", text(&again));
    assert!(text(&again).contains("which was acknowledged"), "{}", text(&again));
}

fn a_replica_and_its_backup_survive_on(fs: &str, seed: &str) {
    let args = ["run", "--replica", "--fs", fs, "--seed", seed, "--rounds", "1", "--cuts", "16"];
    let cases = ["during truncations", "during resets", "incomplete backups", "complete backups"];
    survive(&format!("replica-{fs}"), &args, &cases);
}

#[test]
fn a_replica_and_its_backup_survive_power_cuts_on_ext4() {
    a_replica_and_its_backup_survive_on("ext4", "0");
}

#[test]
fn a_replica_and_its_backup_survive_power_cuts_on_xfs() {
    a_replica_and_its_backup_survive_on("xfs", "1");
}

#[test]
fn the_replica_checker_notices_lost_flushes_and_its_image_replays() {
    let work = work("replica-lies");
    let done = powercut(&["run", "--replica", "--fs", "ext4", "--lies", "3"], &work);
    let said = text(&done);
    let kept = said.split("corelog-powercut replay ").nth(1).and_then(|rest| rest.lines().next());
    let again = powercut(&["replay", kept.unwrap_or_else(|| panic!("{said}"))], &work);
    for failed in [done, again] {
        assert_eq!(failed.status.code(), Some(1), "{}", text(&failed));
        assert!(text(&failed).contains("guarantee violated"), "{}", text(&failed));
    }
}
