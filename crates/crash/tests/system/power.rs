//! Runs a few power cuts on ext4 and XFS, and checks that the harness detects a disk that ignores
//! flushes.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::parse_summary_count;

const LOST_ACK: &str = "which was acknowledged";

/// Returns a fresh path for the test's temporary files. The devices themselves are in memory.
fn fresh_work_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("powercut").join(name);
    if dir.exists() {
        std::fs::remove_dir_all(&dir).expect("an earlier run's directory can go");
    }
    dir
}

fn run_corelog_powercut(args: &[&str], work: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-powercut"));
    command.args(args).arg("--work").arg(work).output().expect("it can be started")
}

fn format_output(output: &Output) -> String {
    let Output { status, stdout, stderr } = output;
    let stdout = String::from_utf8_lossy(stdout);
    let stderr = String::from_utf8_lossy(stderr);
    format!("{status}\n{stdout}{stderr}")
}

/// Repeats a campaign until each of the summary counters in `counter_labels` has been non-zero,
/// which depends on where the cuts fall. A violation fails the test at once.
fn rerun_until_counters_nonzero(name: &str, args: &[&str], counter_labels: &[&str]) {
    let mut missing = counter_labels.to_vec();
    for _ in 0..6 {
        let done = run_corelog_powercut(args, &fresh_work_dir(name));
        let text = format_output(&done);
        assert!(done.status.success(), "{text}");
        println!("{text}");
        missing.retain(|what| parse_summary_count(&text, &format!(" {what}")) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("this proves nothing without {missing:?}");
}

fn check_power_cuts_on(fs: &str, runtime: &str) {
    let args = ["--runtime", runtime, "run", "--fs", fs, "--rounds", "3", "--cuts", "5"];
    let cases = [
        "acknowledgements",
        "of them cut during",
        "unflushed writes",
        "batches read",
        "partitions recovered",
    ];
    rerun_until_counters_nonzero(&format!("{fs}-{runtime}"), &args, &cases);
}

#[test]
fn acknowledged_data_survives_power_cuts_on_ext4() {
    check_power_cuts_on("ext4", "glommio");
}

#[test]
fn acknowledged_data_survives_power_cuts_on_xfs() {
    check_power_cuts_on("xfs", "glommio");
}

#[test]
fn acknowledged_data_survives_power_cuts_on_the_ring_runtime() {
    check_power_cuts_on("ext4", "ring");
}

#[test]
fn acknowledged_data_survives_power_cuts_without_io_uring() {
    corelog_testkit::without_io_uring(libc::ENOSYS, || check_power_cuts_on("ext4", "epoll"));
}

fn check_power_cuts_with_journals_on(fs: &str, runtime: &str, seed: &str) {
    let run = ["--runtime", runtime, "run", "--journal", "--fs", fs, "--seed", seed];
    let args = [&run[..], &["--rounds", "2", "--cuts", "6"]].concat();
    let cases = ["unflushed writes", "batches journaled", "laps", "batches replayed"];
    rerun_until_counters_nonzero(&format!("journal-{fs}-{runtime}"), &args, &cases);
}

#[test]
fn acknowledged_data_survives_power_cuts_with_journals_on_ext4() {
    check_power_cuts_with_journals_on("ext4", "glommio", "0");
}

#[test]
fn acknowledged_data_survives_power_cuts_with_journals_on_xfs_and_the_ring_runtime() {
    check_power_cuts_with_journals_on("xfs", "ring", "4");
}

/// The harness's self-test: if the last flush before each cut is ignored, it must report a lost
/// acknowledgement, and so must a replay of the saved image.
#[test]
fn a_disk_that_ignores_flushes_is_detected_and_its_saved_image_fails_again() {
    check_lost_flushes_are_detected("lies", &["--lies=1", "--cuts=40"], LOST_ACK);
}

#[test]
fn a_disk_that_ignores_flushes_is_detected_with_journals_enabled() {
    check_lost_flushes_are_detected(
        "journal-lies",
        &["--lies=1", "--cuts=40", "--journal"],
        LOST_ACK,
    );
}

fn check_lost_flushes_are_detected(name: &str, options: &[&str], symptom: &str) {
    let work = fresh_work_dir(name);
    let assert_fails = |args: &[&str]| {
        let done = run_corelog_powercut(args, &work);
        let report = format_output(&done);
        assert_eq!(done.status.code(), Some(1), "{report}");
        assert!(report.contains("guarantee violated") && report.contains(symptom), "{report}");
        report
    };
    let report = assert_fails(&[&["run", "--fs", "ext4"], options].concat());
    let kept = report.split("corelog-powercut replay ").nth(1).and_then(|rest| rest.lines().next());
    assert_fails(&["replay", kept.unwrap_or_else(|| panic!("no replay command in: {report}"))]);
}

fn check_replica_power_cuts_on(fs: &str, seed: &str) {
    let args = ["run", "--replica", "--fs", fs, "--seed", seed, "--rounds", "1", "--cuts", "16"];
    let cases = ["during truncations", "during resets", "incomplete backups", "complete backups"];
    rerun_until_counters_nonzero(&format!("replica-{fs}-{seed}"), &args, &cases);
}

#[test]
fn a_replica_and_its_backup_survive_power_cuts_on_ext4() {
    check_replica_power_cuts_on("ext4", "0");
}

#[test]
fn a_replica_and_its_backup_survive_power_cuts_on_xfs() {
    check_replica_power_cuts_on("xfs", "1");
}

#[test]
fn a_truncated_ordinary_log_and_its_backup_survive_power_cuts() {
    check_replica_power_cuts_on("ext4", "2");
}

#[test]
fn a_replica_disk_that_ignores_flushes_is_detected_and_its_saved_image_fails_again() {
    check_lost_flushes_are_detected(
        "replica-lies",
        &["--lies=3", "--replica"],
        "were acknowledged",
    );
}
