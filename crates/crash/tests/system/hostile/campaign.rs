//! Runs short `corelog-hostile` campaigns, as a user would.

#[test]
fn random_disk_faults_lose_no_acknowledged_data_and_traffic_resumes() {
    check_disk_fault_campaign("glommio");
}

#[test]
fn random_disk_faults_lose_no_acknowledged_data_on_the_ring_runtime() {
    check_disk_fault_campaign("ring");
}

#[test]
fn random_disk_faults_lose_no_acknowledged_data_with_journals() {
    check_disk_fault_campaign_with_journals("glommio", "--seed=2000");
}

#[test]
fn random_disk_faults_lose_no_acknowledged_data_with_journals_on_the_ring_runtime() {
    check_disk_fault_campaign_with_journals("ring", "--seed=3000");
}

fn check_disk_fault_campaign(runtime: &str) {
    let stdout = run_corelog_hostile(&["--rounds=5", "--seed=1000", "--runtime", runtime]);
    assert!(stdout.starts_with("5 rounds"), "{stdout}");
}

fn check_disk_fault_campaign_with_journals(runtime: &str, seed: &str) {
    let stdout = run_corelog_hostile(&["--journal", "--rounds=3", seed, "--runtime", runtime]);
    for what in ["batches journaled", "laps", "batches replayed", "journal operations affected"] {
        assert!(stdout.contains(what) && !stdout.contains(&format!(" 0 {what}")), "{stdout}");
    }
}

fn run_corelog_hostile(options: &[&str]) -> String {
    let stdout = crate::run_harness(env!("CARGO_BIN_EXE_corelog-hostile"), options);
    // The campaign only proves something if its faults had an effect.
    for never in [" 0 operations affected", " 0 poisoned", " 0 partitions reopened"] {
        assert!(!stdout.contains(never), "{stdout}");
    }
    stdout
}
