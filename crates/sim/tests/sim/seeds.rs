//! A fixed set of seeds: the guarantees hold, the rare states are reached, and each seed is
//! reproducible.

use std::ops::Range;

use corelog_sim::{Campaign, CampaignResult, CoverageCounts, Scenario};

/// Runs `seeds` in campaigns of `seeds_per_campaign`, until they have reached every rare state. A
/// change to the engine alters what each seed does, so no fixed number of them is certain to be
/// enough. `scripts/sim.sh` runs longer campaigns on other seeds.
fn assert_seeds_pass_and_cover_every_rare_state(
    scenario: Scenario,
    seeds: Range<u64>,
    seeds_per_campaign: u64,
) {
    let mut reached = CoverageCounts::default();
    for first_seed in seeds.clone().step_by(seeds_per_campaign as usize) {
        let campaign = Campaign {
            first_seed,
            seeds_max: seeds_per_campaign,
            deadline: None,
            threads: 2,
            events_in_failure_report: 100,
        };
        let CampaignResult { finished_seeds, mut probes, failure } = campaign.run(scenario);
        if let Some(failure) = failure {
            panic!("{failure}");
        }
        assert_eq!(finished_seeds, seeds_per_campaign);
        probes.merge(&reached);
        if probes.unreached_probes().is_empty() {
            return;
        }
        reached = probes;
    }
    panic!("never reached in seeds {seeds:?}: {:?}\n{reached}", reached.unreached_probes());
}

#[test]
fn storage_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Storage, 0..200, 200);
}

#[test]
fn journal_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Journal, 160..760, 20);
}

#[test]
fn replica_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Replica, 0..640, 64);
}

#[test]
fn tier_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Tier, 0..600, 100);
}

#[test]
fn truncation_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Truncation, 0..64, 64);
}

#[test]
fn the_same_seed_produces_the_same_report() {
    let run = |scenario: Scenario, seed| {
        scenario.run_with_thread_setup(|| {}, seed, 0).unwrap_or_else(|failure| panic!("{failure}"))
    };
    let storage = [0, 1, 2, 3, 5, 8, 13, 21, 34, 55].map(|seed| (Scenario::Storage, seed));
    for (scenario, seed) in (0..4).map(|seed| (Scenario::Journal, seed)).chain(storage) {
        let first = run(scenario, seed);
        assert!(first.event_count > 10);
        assert_eq!(first, run(scenario, seed), "{scenario:?}, seed {seed}");
    }
    let [one, other] = [1, 2].map(|seed| run(Scenario::Storage, seed).history_hash);
    assert_ne!(one, other, "different seeds have different hashes");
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
