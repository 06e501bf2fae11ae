//! A sample of the tier scenario: the guarantees hold, rare states are reached, canaries are caught.

use corelog_sim::Scenario;
use corelog_storage::canary::{Canary, set};

use crate::coverage::assert_seeds_pass_and_cover_every_rare_state;

const SEEDS: u64 = 100;

#[test]
fn tier_simulations_pass_and_cover_every_required_rare_state() {
    assert_seeds_pass_and_cover_every_rare_state(Scenario::Tier, 0..6 * SEEDS, SEEDS);
}

#[test]
fn tier_canaries_are_caught_and_their_failures_are_reproducible() {
    for (canary, symptoms) in [
        (Canary::EarlyEviction, &["evicted up to", "bad segment", "failed"][..]),
        (Canary::IgnoredGeneration, &["overwrote"]),
        (Canary::UnprovenDeletion, &["without proof"]),
        (Canary::TrustedRead, &["is_damaged: true"]),
        (Canary::UncheckedEviction, &["not settled", "not repaired", "is damaged"]),
        (Canary::UnpublishedStart, &["is not in"]),
        (Canary::UnsyncedRepair, &["without damage", "is damaged"]),
    ] {
        let run =
            |canary, seed| Scenario::Tier.run_with_thread_setup(move || set(canary), seed, 100);
        let mut failures = (0..SEEDS).filter_map(|seed| run(Some(canary), seed).err());
        let failed =
            failures.find(|it| symptoms.iter().any(|symptom| it.violation.contains(symptom)));
        let Some(failure) = failed else { panic!("{canary:?} is not caught in {SEEDS} seeds") };
        let again = run(Some(canary), failure.seed).expect_err("a seed replays");
        assert_eq!(
            (again.history_hash, &again.violation),
            (failure.history_hash, &failure.violation)
        );
        run(None, failure.seed).unwrap_or_else(|failure| panic!("without the canary: {failure}"));
    }
}
