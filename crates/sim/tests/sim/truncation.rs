//! A sample of the truncation scenario: the guarantees hold, rare states are reached, canaries are caught.

use corelog_sim::{Campaign, Scenario};
use corelog_storage::canary::{Canary, set};

const SEEDS: u64 = 64;

#[test]
fn truncation_simulations_pass_and_cover_every_required_rare_state() {
    let campaign = Campaign {
        first_seed: 0,
        seeds_max: SEEDS,
        deadline: None,
        threads: 2,
        events_in_failure_report: 100,
    };
    let result = campaign.run_scenario(Scenario::Truncation);
    if let Some(failure) = result.failure {
        panic!("{failure}");
    }
    assert!(result.probes.unreached_probes().is_empty(), "{}", result.probes);
}

#[test]
fn a_truncation_that_a_replay_or_a_power_cut_undoes_is_caught() {
    for canary in [Canary::ForgottenTruncation, Canary::UnsyncedCut] {
        let run =
            |seed| Scenario::Truncation.run_with_thread_setup(move || set(Some(canary)), seed, 1);
        let failure = (0..SEEDS).find_map(|seed| run(seed).err());
        let violation = failure.unwrap_or_else(|| panic!("{canary:?} is not caught")).violation;
        assert!(violation.starts_with("recovery"), "{canary:?}: {violation}");
    }
}
