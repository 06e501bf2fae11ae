//! Checks that the simulator catches each canary (a deliberate bug) within seconds. See
//! crates/sim/README.md for how to add one.

use corelog_sim::{Failure, Scenario};
use corelog_storage::canary::{Canary, set};

/// Which of a canary's failures must show one of its symptoms.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Which {
    First,
    Any,
}

/// Asserts that each canary fails a seed with one of its symptoms. That seed must fail the same way
/// twice, and pass without the canary.
fn assert_caught(scenario: Scenario, which: Which, canaries: &[(Canary, &[&str])]) {
    let (seeds, flag) = match scenario {
        Scenario::Storage => (300, ""),
        Scenario::Journal => (300, " --journal"),
        Scenario::Tier => (100, " --tier"),
        Scenario::Replica => (64, " --replica"),
        Scenario::Truncation => (64, " --truncate"),
    };
    let run = |canary, seed| scenario.run_with_thread_setup(move || set(canary), seed, 60);
    for &(canary, symptoms) in canaries {
        let has_symptom = |it: &Failure| symptoms.iter().any(|sign| it.violation.contains(sign));
        let mut failures = (0..seeds).filter_map(|seed| run(Some(canary), seed).err());
        let failure = failures.find(|it| which == Which::First || has_symptom(it));
        let failure =
            failure.unwrap_or_else(|| panic!("{canary:?} is not caught in {seeds} seeds"));
        assert!(has_symptom(&failure), "{canary:?}: {failure}");
        assert!(failure.to_string().ends_with(&format!("--{flag} --seed {}", failure.seed)));
        let again = run(Some(canary), failure.seed).expect_err("a seed replays");
        assert_eq!(
            (again.history_hash, again.violation),
            (failure.history_hash, failure.violation)
        );
        run(None, failure.seed).unwrap_or_else(|failure| panic!("without {canary:?}: {failure}"));
    }
}

#[test]
fn early_acknowledgements_and_early_visibility_are_caught() {
    let canaries: [(_, &[_]); _] = [
        (Canary::EarlyAck, &["was promised"]),
        (Canary::EarlyVisibility, &["is not yet Durable"]),
        (Canary::UnstoredStart, &["but it began at"]),
    ];
    assert_caught(Scenario::Storage, Which::Any, &canaries);
}

#[test]
fn storage_canaries_are_caught() {
    let canaries: [(_, &[_]); _] = [
        (Canary::SkippedSync, &["was promised", "Corrupt"]),
        // This leaves a gap in the log. Either recovery or a poll may report it.
        (Canary::TrustedIndex, &["missing", "Corrupt", "open"]),
        (Canary::IgnoredBarrier, &["somebody has read only up to"]),
        // The missing segment is noticed by recovery after a crash, or by a poll if the new start
        // offset could not be stored.
        (Canary::EarlyUnlink, &["missing", "Missing", "Corrupt", "open", "NotFound"]),
        (Canary::EarlyOffset, &["has stored", "begins at"]),
    ];
    assert_caught(Scenario::Storage, Which::First, &canaries);
}

#[test]
fn journal_canaries_are_caught() {
    // Acknowledged batches are lost: at the end of the log, or as a gap that replay finds.
    let lost_batches = &["was promised", "JournaledBatches"][..];
    let canaries = [
        (Canary::UnsyncedJournal, lost_batches),
        (Canary::EarlyReuse, lost_batches),
        (Canary::UnanchoredJournal, lost_batches),
        (Canary::UnsyncedDrain, lost_batches),
        (Canary::SkippedReplay, lost_batches),
        (Canary::EarlyVisibility, &["is not yet Durable"]),
    ];
    assert_caught(Scenario::Journal, Which::Any, &canaries);
}

#[test]
fn tier_canaries_are_caught() {
    let canaries: [(_, &[_]); _] = [
        (Canary::EarlyEviction, &["evicted up to", "bad segment", "failed"]),
        (Canary::IgnoredGeneration, &["overwrote"]),
        (Canary::UnprovenDeletion, &["without proof"]),
        (Canary::TrustedRead, &["is_damaged: true"]),
        (Canary::UncheckedEviction, &["not settled", "not repaired", "is damaged"]),
        (Canary::UnpublishedStart, &["is not in"]),
        (Canary::UnsyncedRepair, &["without damage", "is damaged"]),
    ];
    assert_caught(Scenario::Tier, Which::Any, &canaries);
}

#[test]
fn replica_canaries_are_caught() {
    let canaries: [(_, &[_]); _] = [
        (Canary::UnsyncedCut, &["recovery found"]),
        (Canary::HighMark, &["response to TruncateOrReset", "damage"]),
    ];
    assert_caught(Scenario::Replica, Which::First, &canaries);
}

#[test]
fn a_truncation_that_a_replay_or_a_power_cut_undoes_is_caught() {
    let undone = &["recovery found", "recovery reports"][..];
    let canaries = [(Canary::ForgottenTruncation, undone), (Canary::UnsyncedCut, undone)];
    assert_caught(Scenario::Truncation, Which::First, &canaries);
}
