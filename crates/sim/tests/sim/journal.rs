//! The scenario with journals: the contract holds, and its rare states are reached.

use corelog_sim::{Campaign, Outcome, Probes, Scenario};

/// A place where few seeds reach every probe. Changes to the engine shift what each seed does.
const FROM: u64 = 160;
const SEEDS_MAX: u64 = 600;
const STEP: u64 = 20;

#[test]
fn the_contract_holds_with_journals_and_their_edges_are_reached() {
    let mut reached: Option<Probes> = None;
    for from in (FROM..FROM + SEEDS_MAX).step_by(STEP as usize) {
        let campaign = Campaign { from, count: STEP, until: None, threads: 2, events: 60 };
        let Outcome { seeds, mut probes, failure } = campaign.run_scenario(Scenario::Journal);
        if let Some(failure) = failure {
            panic!("{failure}");
        }
        assert_eq!(seeds, STEP);
        reached.iter().for_each(|earlier| probes.add(earlier));
        if probes.missed().is_empty() {
            return;
        }
        reached = Some(probes);
    }
    panic!("never reached in {SEEDS_MAX} seeds: {:?}", reached.unwrap().missed());
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in 0..4 {
        let run = || Scenario::Journal.run_after(|| {}, seed, 0).unwrap();
        assert_eq!(run(), run(), "seed {seed}");
    }
}
