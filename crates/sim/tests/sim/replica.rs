//! A sample of the replica scenario: the guarantees hold, rare states are reached, canaries are caught.

use corelog_sim::{Campaign, CampaignResult, Failure, Scenario};
use corelog_storage::canary::{Canary, set};

const SEEDS: u64 = 64;

#[test]
fn replica_simulations_pass_and_cover_every_required_rare_state() {
    let campaign = Campaign {
        first_seed: 0,
        seeds_max: SEEDS,
        deadline: None,
        threads: 2,
        events_in_failure_report: 100,
    };
    let CampaignResult { finished_seeds: seeds, probes, failure } =
        campaign.run_scenario(Scenario::Replica);
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    assert_eq!(seeds, SEEDS);
    assert!(
        probes.unreached_probes().is_empty(),
        "not all were reached in {SEEDS} seeds:\n{probes}"
    );
}

/// Returns the first failure with `canary` enabled. Its seed must fail the same way twice, and pass
/// without the canary.
fn first_failure(canary: Canary) -> Failure {
    let run =
        |canary, seed| Scenario::Replica.run_with_thread_setup(move || set(canary), seed, 100);
    let failed = (0..SEEDS).find_map(|seed| run(Some(canary), seed).err());
    let Some(failure) = failed else { panic!("{canary:?} is not caught in {SEEDS} seeds") };
    let again = run(Some(canary), failure.seed).expect_err("a seed replays");
    assert_eq!((again.history_hash, &again.violation), (failure.history_hash, &failure.violation));
    run(None, failure.seed).unwrap_or_else(|failure| panic!("without the canary: {failure}"));
    assert!(failure.to_string().ends_with(&format!("-- --replica --seed {}", failure.seed)));
    *failure
}

#[test]
fn a_truncation_that_is_not_synced_is_caught() {
    let failure = first_failure(Canary::UnsyncedCut);
    assert!(failure.violation.starts_with("recovery found"), "{failure}");
}

#[test]
fn a_truncation_that_does_not_lower_the_durable_mark_is_caught() {
    let failure = first_failure(Canary::HighMark);
    let violation = &failure.violation;
    assert!(
        violation.contains("response to TruncateOrReset") || violation.contains("damage"),
        "{failure}"
    );
}
