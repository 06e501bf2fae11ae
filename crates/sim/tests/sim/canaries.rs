//! Checks that the simulator catches each canary (a deliberate bug) within seconds. See
//! crates/sim/README.md for how to add one.

use corelog_sim::{Failure, Scenario};
use corelog_storage::canary::{Canary, set};

/// Each canary must be caught within this many seeds.
const SEEDS_PER_CANARY_MAX: u64 = 300;

fn first_failure(canary: Canary) -> Failure {
    let failure = first_failure_in(Scenario::Storage, canary, |_| true);
    assert!(failure.to_string().ends_with(&format!("-- --seed {}", failure.seed)));
    failure
}

/// Returns the first expected failure with `canary` enabled. Its seed must fail the same way twice,
/// and pass without the canary.
fn first_failure_in(
    scenario: Scenario,
    canary: Canary,
    is_expected: fn(&Failure) -> bool,
) -> Failure {
    let run = |seed| scenario.run_with_thread_setup(move || set(Some(canary)), seed, 60);
    let failed = (0..SEEDS_PER_CANARY_MAX)
        .find_map(|seed| run(seed).err().filter(|failure| is_expected(failure)));
    let Some(failure) = failed else {
        panic!("{canary:?} is not caught in {SEEDS_PER_CANARY_MAX} seeds")
    };
    let again = run(failure.seed).expect_err("the failure is reproducible");
    assert_eq!((again.history_hash, &again.violation), (failure.history_hash, &failure.violation));
    let fine = scenario.run_with_thread_setup(|| {}, failure.seed, 60);
    assert!(fine.is_ok(), "the seed fails without the canary: {}", fine.unwrap_err());
    *failure
}

/// Asserts that `canary` loses acknowledged batches: at the end of the log, or as a gap that replay
/// finds.
fn assert_loses_batches(canary: Canary) {
    let failure = first_failure_in(Scenario::Journal, canary, |failure| {
        ["was promised", "JournaledBatches"].iter().any(|sign| failure.violation.contains(sign))
    });
    assert!(failure.to_string().ends_with(&format!("-- --journal --seed {}", failure.seed)));
}

#[test]
fn acknowledging_an_append_as_written_while_it_is_only_in_memory_is_caught() {
    first_failure_in(Scenario::Storage, Canary::EarlyAck, |failure| {
        failure.violation.contains("was promised")
    });
}

#[test]
fn serving_a_batch_before_it_has_its_requested_level_is_caught() {
    for scenario in [Scenario::Storage, Scenario::Journal] {
        first_failure_in(scenario, Canary::EarlyVisibility, |failure| {
            failure.violation.contains("is not yet Durable")
        });
    }
}

#[test]
fn a_skipped_sync_is_caught() {
    let failure = first_failure(Canary::SkippedSync);
    assert!(
        failure.violation.contains("was promised") || failure.violation.contains("Corrupt"),
        "{failure}"
    );
}

#[test]
fn trusting_an_index_entry_above_the_durable_mark_is_caught() {
    let failure = first_failure(Canary::TrustedIndex);
    // The canary leaves a gap in the log. Either recovery or a poll may report it, so several
    // messages are accepted.
    let violation = &failure.violation;
    assert!(
        ["missing", "Corrupt", "open"].iter().any(|what| violation.contains(what)),
        "{failure}"
    );
}

#[test]
fn retention_that_deletes_unread_messages_is_caught() {
    let failure = first_failure(Canary::IgnoredBarrier);
    assert!(failure.violation.contains("somebody has read only up to"), "{failure}");
}

#[test]
fn deleting_a_trimmed_segment_before_the_new_start_offset_is_durable_is_caught() {
    let failure = first_failure(Canary::EarlyUnlink);
    // The missing segment is noticed by recovery after a crash, or by a poll if the new start
    // offset could not be stored.
    let violation = &failure.violation;
    assert!(
        ["missing", "Missing", "Corrupt", "open", "NotFound"].iter().any(|w| violation.contains(w)),
        "{failure}"
    );
}

#[test]
fn acknowledging_an_exact_trim_while_its_start_is_only_in_memory_is_caught() {
    first_failure_in(Scenario::Storage, Canary::UnstoredStart, |failure| {
        failure.violation.contains("but it began at")
    });
}

#[test]
fn acknowledging_a_consumer_offset_as_durable_while_it_is_only_in_memory_is_caught() {
    let failure = first_failure(Canary::EarlyOffset);
    let violation = &failure.violation;
    assert!(violation.contains("has stored") || violation.contains("begins at"), "{failure}");
}

#[test]
fn acknowledging_a_journaled_append_before_the_sync_is_caught() {
    assert_loses_batches(Canary::UnsyncedJournal);
}

#[test]
fn reusing_journal_space_before_the_drain_is_caught() {
    assert_loses_batches(Canary::EarlyReuse);
}

#[test]
fn journaling_a_batch_whose_predecessors_are_not_durable_is_caught() {
    assert_loses_batches(Canary::UnanchoredJournal);
}

#[test]
fn a_drain_that_releases_batches_before_the_sync_is_caught() {
    assert_loses_batches(Canary::UnsyncedDrain);
}

#[test]
fn a_replay_that_omits_a_batch_is_caught() {
    assert_loses_batches(Canary::SkippedReplay);
}
