//! The simulator catches the mistakes that it exists for, within seconds; see docs/testing.md for how
//! to add one.

use corelog_sim::{Failure, Scenario};
use corelog_storage::canary::{Canary, set};

/// Seeds within which each mistake must show. Without the mistake all of them pass (`sim/seeds.rs`).
const SEEDS: u64 = 300;

fn caught(canary: Canary) -> Failure {
    let failure = caught_in(Scenario::Storage, canary, |_| true);
    assert!(failure.to_string().ends_with(&format!("-- --seed {}", failure.seed)));
    failure
}

/// The first seed that fails as expected with `canary` built in, which must fail the same way twice.
fn caught_in(scenario: Scenario, canary: Canary, is_expected: fn(&Failure) -> bool) -> Failure {
    let run = |seed| scenario.run_after(move || set(Some(canary)), seed, 60);
    let failed = (0..SEEDS).find_map(|seed| run(seed).err().filter(|failure| is_expected(failure)));
    let Some(failure) = failed else { panic!("{canary:?} is not caught in {SEEDS} seeds") };
    let again = run(failure.seed).expect_err("a seed is a complete report");
    assert_eq!((again.hash, &again.broken), (failure.hash, &failure.broken));
    let fine = scenario.run_after(|| {}, failure.seed, 60);
    assert!(fine.is_ok(), "it is the mistake that was caught: {}", fine.unwrap_err());
    *failure
}

/// `canary` must lose acknowledged batches: at the end of the log, or as a gap that replay finds.
fn assert_loses_batches(canary: Canary) {
    let failure = caught_in(Scenario::Journal, canary, |failure| {
        ["was promised", "JournaledBatches"].iter().any(|sign| failure.broken.contains(sign))
    });
    assert!(failure.to_string().ends_with(&format!("-- --journal --seed {}", failure.seed)));
}

#[test]
fn an_answer_that_comes_too_early() {
    let failure = caught(Canary::EarlyAck);
    assert!(failure.broken.contains("was promised"), "{failure}");
}

#[test]
fn a_sync_that_was_skipped() {
    let failure = caught(Canary::SkippedSync);
    assert!(
        failure.broken.contains("was promised") || failure.broken.contains("Corrupt"),
        "{failure}"
    );
}

#[test]
fn an_index_entry_above_the_mark_that_was_trusted() {
    let failure = caught(Canary::TrustedIndex);
    // The hole is met by whoever comes there first: the opening itself, or a poll.
    let broken = &failure.broken;
    assert!(["missing", "Corrupt", "open"].iter().any(|what| broken.contains(what)), "{failure}");
}

#[test]
fn a_retention_that_drops_what_nobody_has_read() {
    let failure = caught(Canary::IgnoredBarrier);
    assert!(failure.broken.contains("somebody has read only up to"), "{failure}");
}

#[test]
fn a_segment_that_goes_before_the_new_start_is_durable() {
    let failure = caught(Canary::EarlyUnlink);
    // Whoever meets the hole: an opening after a crash, or a poll where the start could not be stored.
    let broken = &failure.broken;
    assert!(
        ["missing", "Missing", "Corrupt", "open", "NotFound"].iter().any(|w| broken.contains(w)),
        "{failure}"
    );
}

#[test]
fn an_offset_that_is_answered_too_early() {
    let failure = caught(Canary::EarlyOffset);
    let broken = &failure.broken;
    assert!(broken.contains("has stored") || broken.contains("begins at"), "{failure}");
}

#[test]
fn a_journaled_append_that_is_acknowledged_before_the_sync() {
    assert_loses_batches(Canary::UnsyncedJournal);
}

#[test]
fn journal_space_that_is_reused_before_the_drain() {
    assert_loses_batches(Canary::EarlyReuse);
}

#[test]
fn a_journaled_batch_whose_predecessors_are_not_durable() {
    assert_loses_batches(Canary::UnanchoredJournal);
}

#[test]
fn a_drain_that_releases_its_batches_before_the_sync() {
    assert_loses_batches(Canary::UnsyncedDrain);
}

#[test]
fn a_replay_that_omits_a_batch() {
    assert_loses_batches(Canary::SkippedReplay);
}
