//! A fixed set of seeds: the guarantees hold, the rare states are reached, and each seed is
//! reproducible.

use corelog_sim::{Campaign, CampaignResult, run};

/// The number of seeds in every test run. `scripts/sim.sh` runs longer campaigns on other seeds.
const SEEDS: u64 = 200;

#[test]
fn storage_simulations_pass_and_cover_every_required_rare_state() {
    let campaign = Campaign {
        first_seed: 0,
        seeds_max: SEEDS,
        deadline: None,
        threads: 2,
        events_in_failure_report: 60,
    };
    let CampaignResult { finished_seeds: seeds, probes, failure } = campaign.run();
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    assert_eq!(seeds, SEEDS);
    let missed = probes.unreached_probes();
    assert!(missed.is_empty(), "never reached in {SEEDS} seeds: {missed:?}\n{probes}");
}

#[test]
fn the_same_seed_produces_the_same_report() {
    for seed in [0, 1, 2, 3, 5, 8, 13, 21, 34, 55] {
        let first = run(seed, 0).unwrap_or_else(|failure| panic!("{failure}"));
        let second = run(seed, 0).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(first.event_count > 10);
        assert_eq!(first, second, "seed {seed}");
    }
    let one = run(1, 0).unwrap();
    let other = run(2, 0).unwrap();
    assert_ne!(one.history_hash, other.history_hash, "different seeds have different hashes");
}

#[test]
fn a_segment_that_its_age_has_just_sealed_must_be_gone_only_when_that_pass_ends() {
    let fails = corelog_sim::regressions::fails_retention_check_after_roll_by_age;
    assert!(!fails(std::time::Duration::from_millis(100)));
    assert!(fails(std::time::Duration::from_secs(10)));
}

#[test]
fn the_oracle_accepts_a_log_start_moved_by_a_retention_pass_that_crashed() {
    corelog_sim::regressions::check_crash_during_retention_pass();
}

#[test]
fn a_segment_deletion_that_fails_to_remove_files_still_advances_the_log_start() {
    corelog_sim::regressions::check_failed_deletion_advances_log_start();
}

#[test]
fn the_oracle_accepts_a_deletion_during_a_read_of_the_whole_log() {
    corelog_sim::regressions::check_deletion_during_whole_log_read();
}

#[test]
fn the_oracle_accepts_damage_from_a_misdirected_write_of_recovery() {
    corelog_sim::regressions::check_misdirected_write_during_recovery();
}

#[test]
fn an_interrupted_purge_is_completed_before_its_manifest_can_fail_to_be_read() {
    corelog_sim::regressions::check_interrupted_purge_with_unreadable_manifest();
}
