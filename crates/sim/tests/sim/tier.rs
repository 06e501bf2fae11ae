//! A sample of the tier scenario: the guarantees hold, rare states are reached, canaries are caught.

use corelog_sim::{Campaign, Outcome, Scenario};
use corelog_storage::canary::{Canary, set};

const SEEDS: u64 = 100;

#[test]
fn the_guarantees_hold_and_the_rare_states_are_reached() {
    let campaign = Campaign { from: 0, count: SEEDS, until: None, threads: 2, events: 100 };
    let Outcome { seeds, probes, failure } = campaign.run_scenario(Scenario::Tier);
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    assert_eq!(seeds, SEEDS);
    assert!(probes.missed().is_empty(), "not all were reached in {SEEDS} seeds:\n{probes}");
}

#[test]
fn planted_bugs_are_caught_and_their_seeds_replay() {
    for (canary, symptoms) in [
        (Canary::EarlyEviction, &["evicted up to", "bad segment", "failed"][..]),
        (Canary::IgnoredGeneration, &["overwrote"]),
        (Canary::TrustedRead, &["is_damaged: true"]),
        (Canary::UncheckedEviction, &["not settled", "not repaired", "is damaged"]),
        (Canary::UnsyncedRepair, &["without damage", "is damaged"]),
    ] {
        let run = |canary, seed| Scenario::Tier.run_after(move || set(canary), seed, 100);
        let failed = (0..SEEDS).find_map(|seed| run(Some(canary), seed).err());
        let Some(failure) = failed else { panic!("{canary:?} is not caught in {SEEDS} seeds") };
        assert!(symptoms.iter().any(|symptom| failure.broken.contains(symptom)), "{failure}");
        let again = run(Some(canary), failure.seed).expect_err("a seed replays");
        assert_eq!((again.hash, &again.broken), (failure.hash, &failure.broken));
        run(None, failure.seed).unwrap_or_else(|failure| panic!("without the canary: {failure}"));
    }
}

#[test]
fn a_repair_outlasts_store_errors_before_the_manifest_is_read() {
    Scenario::Tier.run_after(|| (), 53_001_862, 100).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_lookup_by_time_past_a_lost_segment_serves_nothing_older() {
    Scenario::Tier.run_after(|| (), 61_000_150, 100).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_poll_of_a_replaced_object_waits_until_a_lost_manifest_is_rebuilt() {
    Scenario::Tier.run_after(|| (), 61_000_283, 100).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn evicted_objects_of_an_earlier_generation_outlive_an_outdated_manifest() {
    Scenario::Tier.run_after(|| (), 61_002_677, 100).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_replaced_object_that_two_outdated_manifests_list_is_not_reported_as_lost() {
    Scenario::Tier
        .run_after(|| (), 1_798_449_842_804, 100)
        .unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn an_earlier_upload_replaces_a_missing_one_that_an_outdated_manifest_lists() {
    Scenario::Tier
        .run_after(|| (), 179_846_026_200_210, 100)
        .unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn an_interrupted_trim_of_evicted_segments_is_durable_once_it_is_visible() {
    Scenario::Tier
        .run_after(|| (), 179_846_035_000_006, 100)
        .unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_lookup_by_time_passes_a_damaged_file_and_the_damaged_object_after_it() {
    Scenario::Tier
        .run_after(|| (), 179_846_062_200_344, 100)
        .unwrap_or_else(|failure| panic!("{failure}"));
}
