//! A fixed run of seeds: the contract holds, the edges are reached, and a seed is a whole report.

use corelog_sim::{Campaign, Outcome, run};

/// Seeds of the run that is part of every test run; `scripts/sim.sh` runs on from there.
const SEEDS: u64 = 200;

#[test]
fn the_contract_holds_and_the_edges_are_reached() {
    let campaign = Campaign { from: 0, count: SEEDS, until: None, threads: 2, events: 60 };
    let Outcome { seeds, probes, failure } = campaign.run();
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    assert_eq!(seeds, SEEDS);
    let missed = probes.missed();
    assert!(missed.is_empty(), "never reached in {SEEDS} seeds: {missed:?}\n{probes}");
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in [0, 1, 2, 3, 5, 8, 13, 21, 34, 55] {
        let first = run(seed, 0).unwrap_or_else(|failure| panic!("{failure}"));
        let second = run(seed, 0).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(first.events > 10);
        assert_eq!(first, second, "seed {seed}");
    }
    let (one, other) = (run(1, 0).unwrap(), run(2, 0).unwrap());
    assert_ne!(one.hash, other.hash, "the hash sees what happens");
}

/// Two concurrent requests for watermarks straddle a deletion, and their callers resume in reverse
/// order.
#[test]
fn responses_to_concurrent_requests_may_arrive_in_either_order() {
    let ran = run(77_123_893, 20).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(ran.events > 3_000);
}

/// The offsets cannot be opened at first, and the retry meets read errors that pass.
#[test]
fn a_failed_retry_does_not_reset_stored_offsets() {
    let ran = run(912_251_663, 20).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(ran.events > 1_000);
}

/// Recovery of a synced topic finds no space to rewrite what is above the mark.
#[test]
fn a_full_disk_hides_no_batch_of_a_synced_topic() {
    let ran = run(912_252_584, 20).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(ran.events > 20);
}

/// Recovery skips unreadable bytes, and the write of the new mark fails but is readable.
#[test]
fn damage_is_reported_when_the_mark_cannot_be_stored() {
    let ran = run(1_798_481_229_858, 20).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(ran.events > 100);
}
