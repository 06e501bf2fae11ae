//! Runs a sample of the journal scenario's seeds. The guarantees must hold, and every rare state
//! must be reached.

use corelog_sim::Scenario;

use crate::coverage::assert_seeds_pass_and_cover_every_rare_state;

#[test]
fn journal_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Journal, 160..760, 20);
}

#[test]
fn the_same_journal_seed_produces_the_same_report() {
    for seed in 0..4 {
        let run = || Scenario::Journal.run_with_thread_setup(|| {}, seed, 0).unwrap();
        assert_eq!(run(), run(), "seed {seed}");
    }
}
