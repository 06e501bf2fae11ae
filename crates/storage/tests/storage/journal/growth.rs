//! A journal that starts small and doubles under load.

use corelog_format::JOURNAL_RING_AT;

use super::test_shard::{JOURNAL_FILE, RING_BYTES, ShardSetup, TestShard};
use crate::common::*;

const BYTES_MAX: u64 = 4 * RING_BYTES;

fn growing_shard(sim: &Sim) -> TestShard<'_> {
    ShardSetup { grows_to: Some(BYTES_MAX), ..ShardSetup::new(4) }.start(sim)
}

#[test]
fn a_journal_doubles_instead_of_draining_until_it_has_its_largest_size() {
    let sim = Sim::new(1);
    let mut shard = growing_shard(&sim);
    let file_len = || sim.disk().contents(JOURNAL_FILE).unwrap().len() as u64;
    assert_eq!(file_len(), JOURNAL_RING_AT + RING_BYTES);
    shard.append_rounds(150, 0..4, 100);
    assert_eq!((shard.stats().capacity_bytes, shard.stats().drains), (BYTES_MAX, 0));
    shard.append_rounds(300, 0..4, 100);
    assert!(shard.stats().drains > 0);
    assert_eq!(file_len(), JOURNAL_RING_AT + BYTES_MAX);
    shard.assert_survives_power_cut();
}

#[test]
fn a_journal_that_could_not_grow_keeps_working_and_grows_in_a_later_lap() {
    let sim = Sim::new(1);
    let mut shard = growing_shard(&sim);
    sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Allocate).on(JOURNAL_FILE));
    shard.append_rounds(90, 0..4, 100);
    assert_eq!((shard.stats().capacity_bytes, shard.stats().faults), (RING_BYTES, 0));
    shard.append_rounds(600, 0..4, 100);
    assert_eq!((shard.stats().capacity_bytes, shard.stats().batches), (BYTES_MAX, 4 * 690));
    shard.assert_survives_power_cut();
}

#[test]
fn a_journal_does_not_grow_beyond_a_sixteenth_of_the_space_that_is_free_then() {
    let sim = Sim::new(1);
    let mut shard = growing_shard(&sim);
    sim.disk().set_capacity(15 * BYTES_MAX);
    shard.append_rounds(600, 0..4, 100);
    assert_eq!(shard.stats().capacity_bytes, BYTES_MAX / 2);
}

#[test]
fn a_power_cut_loses_nothing_while_growth_is_slower_than_the_appends() {
    for rounds in 4..14 {
        let sim = Sim::new(rounds);
        let mut shard = growing_shard(&sim);
        let delay = std::time::Duration::from_millis(200);
        sim.disk().inject(Fault::delay(delay).of(IoOp::Allocate).on(JOURNAL_FILE).for_ever());
        shard.append_rounds(rounds as usize, 0..4, 12_000);
        assert_eq!(shard.stats().batches, 4 * rounds);
        shard.assert_survives_power_cut();
    }
}

/// One of two overlapping syncs may report success although the other has lost the data.
#[test]
fn the_sync_of_a_growth_overlaps_no_other_sync_of_the_journal() {
    let sim = Sim::new(1);
    let mut shard = growing_shard(&sim);
    let delay = std::time::Duration::from_millis(20);
    sim.disk().inject(Fault::delay(delay).of(IoOp::Sync).on(JOURNAL_FILE).for_ever());
    for _ in 0..20 {
        let mut sent = shard.start_appends(0..2, &[12_000], Ack::Written);
        sent.extend(shard.start_appends(2..4, &[12_000], Ack::Durable));
        assert!(shard.await_replies(sent).is_empty());
    }
    assert_eq!(shard.stats().capacity_bytes, BYTES_MAX);
    let mut syncs = sim.disk().trace();
    syncs.retain(|event| event.op == IoOp::Sync && event.path.ends_with(JOURNAL_FILE));
    assert!(syncs.is_sorted_by(|a, b| a.ended.is_some_and(|ended| ended < b.begun)));
}
