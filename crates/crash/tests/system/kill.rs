//! Runs `corelog-kill` as a user would, with real processes on a real file system. The campaigns
//! run in parallel, because a round mostly waits for the device.

use crate::{parse_summary_count, run_harness};

/// The number of rounds per campaign. Fewer would not reach every kind of kill point.
/// `scripts/kill.sh` runs more.
const ROUNDS_PER_CAMPAIGN: u64 = 100;
/// The number of rounds with journals. Every eight rounds use a new seed, and four consecutive
/// seeds cover all of the generator's batch size limits.
const JOURNAL_ROUNDS: u64 = 32;

/// Runs the program and returns its summary. The seeds are arbitrary but fixed, so that a failure
/// can recur.
fn run_corelog_kill(seed: u64, rounds: u64, options: &[&str]) -> String {
    let limits = [format!("--rounds={rounds}"), format!("--seed={seed}")];
    let args = [&[&limits[0][..], &limits[1]], options].concat();
    let stdout = run_harness(env!("CARGO_BIN_EXE_corelog-kill"), &args);
    assert!(stdout.starts_with(&format!("{rounds} rounds\n")), "{stdout}");
    stdout
}

fn check_kill_campaign(seed: u64, options: &[&str]) {
    let stdout = run_corelog_kill(seed, ROUNDS_PER_CAMPAIGN, options);
    // The campaign only proves something if it reached every kill point and had data to recover.
    for reached in [
        "runs ended after an acknowledgement",
        "runs ended during a change",
        "runs ended while running",
        "runs ended while opening",
        "runs ended while recovering",
        "runs ended while closing",
        "runs ended with a clean shutdown",
    ] {
        assert!(stdout.contains(reached), "{reached} in {stdout}");
    }
    assert!(!stdout.contains(" 0 catalog changes"), "{stdout}");
    assert!(!stdout.contains(" 0 prefix truncations"), "{stdout}");
    assert!(!stdout.contains(" 0 partitions had data above the durable mark"), "{stdout}");
}

#[test]
fn acknowledged_appends_survive_kills_on_two_shards() {
    check_kill_campaign(1_000, &["--shards=2"]);
}

#[test]
fn acknowledged_appends_survive_kills_on_glommio() {
    check_kill_campaign(3_000, &["--shards=2", "--runtime=glommio"]);
}

#[test]
fn acknowledged_data_survives_kills_without_io_uring() {
    corelog_testkit::without_io_uring(libc::EPERM, || {
        check_kill_campaign_with_journals("epoll", 5_000)
    });
}

#[test]
fn acknowledged_appends_survive_kills_on_one_shard_with_more_producers() {
    check_kill_campaign(2_000, &["--shards=1", "--producers=2", "--partitions=1"]);
}

fn check_kill_campaign_with_journals(runtime: &str, seed: u64) {
    let options = ["--journal", "--runtime", runtime];
    let stdout = run_corelog_kill(seed, JOURNAL_ROUNDS, &options);
    assert!(parse_summary_count(&stdout, " batches journaled") > 1_000, "{stdout}");
    assert!(parse_summary_count(&stdout, " laps") > 10, "{stdout}");
    assert!(parse_summary_count(&stdout, " batches replayed") > 0, "{stdout}");
    assert!(parse_summary_count(&stdout, " catalog changes") > 0, "{stdout}");
}

#[test]
fn acknowledged_appends_survive_kills_with_journals() {
    check_kill_campaign_with_journals("glommio", 4_000);
}

#[test]
fn acknowledged_appends_survive_kills_with_journals_on_the_ring_runtime() {
    check_kill_campaign_with_journals("ring", 5_000);
}

#[test]
fn conditional_appends_store_each_batch_once_across_kills() {
    let stdout = run_harness(env!("CARGO_BIN_EXE_corelog-kill"), &["once", "--rounds=40"]);
    assert!(parse_summary_count(&stdout, " of them repeated") > 0);
}
