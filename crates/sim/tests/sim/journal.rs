//! Runs a sample of the journal scenario's seeds. The guarantees must hold, and every rare state
//! must be reached.

use corelog_sim::{Campaign, CampaignResult, CoverageCounts, Scenario};

/// The first seed, chosen so that few seeds are needed to reach every coverage probe. A change to
/// the engine alters what each seed does, so the test continues for up to `SEEDS_MAX` seeds.
const FIRST_SEED: u64 = 160;
const SEEDS_MAX: u64 = 600;
const SEEDS_PER_CAMPAIGN: u64 = 20;

#[test]
fn journal_simulations_pass_and_cover_every_required_rare_state() {
    let mut reached: Option<CoverageCounts> = None;
    for first_seed in (FIRST_SEED..FIRST_SEED + SEEDS_MAX).step_by(SEEDS_PER_CAMPAIGN as usize) {
        let campaign = Campaign {
            first_seed,
            seeds_max: SEEDS_PER_CAMPAIGN,
            deadline: None,
            threads: 2,
            events_in_failure_report: 60,
        };
        let CampaignResult { finished_seeds: seeds, mut probes, failure } =
            campaign.run_scenario(Scenario::Journal);
        if let Some(failure) = failure {
            panic!("{failure}");
        }
        assert_eq!(seeds, SEEDS_PER_CAMPAIGN);
        reached.iter().for_each(|earlier| probes.merge(earlier));
        if probes.unreached_probes().is_empty() {
            return;
        }
        reached = Some(probes);
    }
    panic!("never reached in {SEEDS_MAX} seeds: {:?}", reached.unwrap().unreached_probes());
}

#[test]
fn the_same_journal_seed_produces_the_same_report() {
    for seed in 0..4 {
        let run = || Scenario::Journal.run_with_thread_setup(|| {}, seed, 0).unwrap();
        assert_eq!(run(), run(), "seed {seed}");
    }
}
