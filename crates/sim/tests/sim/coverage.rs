//! Runs a scenario's seeds until they have reached every rare state.

use std::ops::Range;

use corelog_sim::{Campaign, CampaignResult, CoverageCounts, Scenario};

/// Runs `seeds` in campaigns of `seeds_per_campaign`. A change to the engine alters what each seed
/// does, so no fixed number of them is certain to be enough.
pub(crate) fn assert_seeds_pass_and_cover_every_rare_state(
    scenario: Scenario,
    seeds: Range<u64>,
    seeds_per_campaign: u64,
) {
    let mut reached: Option<CoverageCounts> = None;
    for first_seed in seeds.clone().step_by(seeds_per_campaign as usize) {
        let campaign = Campaign {
            first_seed,
            seeds_max: seeds_per_campaign,
            deadline: None,
            threads: 2,
            events_in_failure_report: 100,
        };
        let CampaignResult { finished_seeds, mut probes, failure } =
            campaign.run_scenario(scenario);
        if let Some(failure) = failure {
            panic!("{failure}");
        }
        assert_eq!(finished_seeds, seeds_per_campaign);
        reached.iter().for_each(|earlier| probes.merge(earlier));
        if probes.unreached_probes().is_empty() {
            return;
        }
        reached = Some(probes);
    }
    panic!("never reached in seeds {seeds:?}: {:?}", reached.unwrap().unreached_probes());
}
