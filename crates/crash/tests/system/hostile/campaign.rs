//! The campaign as a user runs it, briefly.

use std::process::Command;

use crate::mounted::temp_dir;

#[test]
fn nothing_acknowledged_is_lost_and_everything_goes_on_behind_random_trouble() {
    campaign("glommio");
}

#[test]
fn nothing_acknowledged_is_lost_behind_random_trouble_on_the_ring_runtime() {
    campaign("ring");
}

#[test]
fn nothing_acknowledged_is_lost_with_journals() {
    campaign_with_journals("glommio", "--seed=2000");
}

#[test]
fn nothing_acknowledged_is_lost_with_journals_on_the_ring_runtime() {
    campaign_with_journals("ring", "--seed=3000");
}

fn campaign(runtime: &str) {
    let said = run(&["--rounds=5", "--seed=1000", "--runtime", runtime]);
    assert!(said.starts_with("5 rounds"), "{said}");
}

fn campaign_with_journals(runtime: &str, seed: &str) {
    let said = run(&["--journal", "--rounds=3", seed, "--runtime", runtime]);
    for what in ["batches journaled", "laps", "batches replayed", "journal operations affected"] {
        assert!(said.contains(what) && !said.contains(&format!(" 0 {what}")), "{said}");
    }
}

fn run(options: &[&str]) -> String {
    let dir = temp_dir();
    let output = Command::new(env!("CARGO_BIN_EXE_corelog-hostile"))
        .arg("--dir")
        .arg(dir.path())
        .args(options)
        .output()
        .expect("the program starts");
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}\n{complained}");
    // A rig that hits nothing proves nothing.
    for never in [" 0 operations affected", " 0 poisoned", " 0 partitions reopened"] {
        assert!(!said.contains(never), "{said}");
    }
    said.into_owned()
}
