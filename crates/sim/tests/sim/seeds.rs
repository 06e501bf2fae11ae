//! A fixed set of seeds: the guarantees hold, the rare states are reached, and each seed is
//! reproducible.

use corelog_sim::{Campaign, CampaignResult, run};

/// The number of seeds in every test run. `scripts/sim.sh` runs longer campaigns on other seeds.
const SEEDS: u64 = 200;

#[test]
fn storage_seeds_pass_and_reach_every_probe() {
    let campaign =
        Campaign { first_seed: 0, count: SEEDS, deadline: None, threads: 2, events_shown: 60 };
    let CampaignResult { seeds, probes, failure } = campaign.run();
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    assert_eq!(seeds, SEEDS);
    let missed = probes.missed();
    assert!(missed.is_empty(), "never reached in {SEEDS} seeds: {missed:?}\n{probes}");
}

#[test]
fn the_same_seed_produces_the_same_report() {
    for seed in [0, 1, 2, 3, 5, 8, 13, 21, 34, 55] {
        let first = run(seed, 0).unwrap_or_else(|failure| panic!("{failure}"));
        let second = run(seed, 0).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(first.events > 10);
        assert_eq!(first, second, "seed {seed}");
    }
    let (one, other) = (run(1, 0).unwrap(), run(2, 0).unwrap());
    assert_ne!(one.hash, other.hash, "the hash sees what happens");
}

#[test]
fn a_crash_may_interrupt_the_final_retention_pass() {
    corelog_sim::regressions::a_crash_may_interrupt_the_final_retention_pass();
}

#[test]
fn a_deletion_that_fails_to_remove_files_still_moves_the_start() {
    corelog_sim::regressions::a_deletion_that_fails_to_remove_files_still_moves_the_start();
}
