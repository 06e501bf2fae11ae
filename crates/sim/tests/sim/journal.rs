//! The scenario with journals: the contract holds, and its rare states are reached.

use corelog_sim::{Campaign, Outcome, Scenario};

const SEEDS: u64 = 60;

#[test]
fn the_contract_holds_with_journals_and_their_edges_are_reached() {
    let campaign = Campaign { from: 0, count: SEEDS, until: None, threads: 2, events: 60 };
    let Outcome { seeds, probes, failure } = campaign.run_scenario(Scenario::Journal);
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    assert_eq!(seeds, SEEDS);
    let missed = probes.missed();
    assert!(missed.is_empty(), "never reached in {SEEDS} seeds: {missed:?}\n{probes}");
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in 0..4 {
        let run = || Scenario::Journal.run_after(|| {}, seed, 0).unwrap();
        assert_eq!(run(), run(), "seed {seed}");
    }
}
