//! Runs the campaigns, and engines on faulty disks. Needs root, /dev/fuse and loop devices.

mod events;
mod hostile;
mod kill;
mod mounted_disk;
mod power;
mod rot;

use std::process::Command;

/// Runs a harness in a temporary `--dir`, asserts that it succeeds, and returns its summary.
fn run_harness(program: &str, args: &[&str]) -> String {
    let dir = mounted_disk::temp_dir();
    let output = Command::new(program).args(args).arg("--dir").arg(dir.path()).output();
    let output = output.expect("the program starts");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        panic!("{stdout}\n{}\nkept: {:?}", String::from_utf8_lossy(&output.stderr), dir.keep());
    }
    stdout
}

/// Returns the number that precedes the label `label` in a campaign's summary.
fn parse_summary_count(summary: &str, label: &str) -> u64 {
    let before =
        summary.split_once(label).and_then(|(text, _)| text.split_whitespace().next_back());
    before.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{label}: {summary}"))
}
