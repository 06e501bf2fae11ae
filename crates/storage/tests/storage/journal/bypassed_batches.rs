//! Damage above the durable mark, in a log whose large batches bypassed the journal.

use corelog_format::JOURNAL_RING_AT;

use super::damage::assert_one_batch_lost;
use super::test_shard::{JOURNAL_FILE, ShardSetup, TestShard};
use crate::common::*;

/// The payload sizes of a batch that is journaled, and of one that bypasses the journal.
const SMALL: usize = 3_000;
const LARGE: usize = 70_000;

/// Appends one durable batch per entry of `sizes`, then restarts with the durable mark below them
/// all and a bit flipped in each batch whose index is in `damaged`.
fn restart_with_damage<'a>(sim: &'a Sim, sizes: &[usize], damaged: &[usize]) -> TestShard<'a> {
    TestShard::try_open(sim, ShardSetup::new(1), append_kill_and_corrupt(sim, sizes, damaged))
        .unwrap()
}

pub(crate) fn append_kill_and_corrupt(
    sim: &Sim,
    sizes: &[usize],
    damaged: &[usize],
) -> Vec<LogModel> {
    let mut shard = ShardSetup::new(1).start(sim);
    let initial_manifest = sim.disk().contents("/p0/manifest").unwrap();
    let mut head = None;
    for &size in sizes {
        shard.append_rounds(1, 0..1, size);
        head.get_or_insert_with(|| {
            sim.disk().contents(JOURNAL_FILE).unwrap()[..JOURNAL_RING_AT as usize].to_vec()
        });
        // After a large batch, the partition bypasses the journal for a while. Wait until it uses
        // the journal again.
        shard.sleep_ms(1_500);
    }
    let end =
        |last: &usize| shard.models[0].batches[..=*last].iter().map(|it| it.0.len() as u64).sum();
    let ends: Vec<u64> = damaged.iter().map(end).collect();
    sim.disk().process_kill(1);
    sim.disk().put("/p0/manifest", &initial_manifest).unwrap();
    sim.disk().overwrite(JOURNAL_FILE, 0, &head.unwrap()).unwrap();
    for end in ends {
        sim.disk().flip_bit(format!("/p0/{:020}.log", 0), end - 10, 3).unwrap();
    }
    shard.models
}

#[test]
fn damage_in_a_large_batch_loses_only_that_batch() {
    // With 20 large batches, the log continues in a later segment.
    for (large, lost) in [(3, 0), (3, 1), (3, 2), (20, 1)] {
        let sim = Sim::new(lost as u64);
        let mut shard =
            restart_with_damage(&sim, &[vec![LARGE; large], vec![SMALL; 2]].concat(), &[lost]);
        assert_eq!(shard.replayed_batch_counts(), [2]);
        assert_ne!(shard.open_reports[0].damage, []);
        assert_one_batch_lost(&sim, &shard, 0, lost);
        shard.append_rounds(1, 0..1, SMALL);
        assert_one_batch_lost(&sim, &shard.restart_after_power_cut(), 0, lost);
    }
}

#[test]
fn a_read_error_does_not_make_recovery_truncate_the_large_batch_after_a_damaged_one() {
    let mut failed_startups = 0;
    for nth in 1.. {
        let sim = Sim::new(1);
        let mut sizes = [LARGE; 5];
        sizes[2] = SMALL;
        sizes[4] = SMALL;
        let models = append_kill_and_corrupt(&sim, &sizes, &[0]);
        let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(".log");
        let fault = sim.disk().inject(fault.from_nth(nth));
        let opened = TestShard::try_open(&sim, ShardSetup::new(1), models.clone());
        if sim.disk().hits(fault) == 0 {
            return assert!(
                nth > 5 && failed_startups > 0,
                "{nth} reads, {failed_startups} failed"
            );
        }
        let shard = opened.unwrap_or_else(|error| {
            // A failed startup names the cause, and leaves the batches for the next one.
            let Some(corelog_storage::OpenError::Io(error)) = error else { panic!("{error:?}") };
            let names_cause = error.source.raw_os_error() == Some(errno::EIO)
                || error.to_string().contains("unreadable from byte");
            assert!(error.op == IoOp::Read && names_cause, "read {nth}: {error}");
            failed_startups += 1;
            sim.disk().process_kill(nth);
            let shard = TestShard::try_open(&sim, ShardSetup::new(1), models).unwrap();
            assert_one_batch_lost(&sim, &shard, 0, 0);
            shard
        });
        assert_eq!(shard.open_reports[0].cut_bytes, 0, "read {nth}");
    }
}

#[test]
fn damage_in_a_journaled_batch_is_reported_and_loses_nothing() {
    for damaged in [&[0][..], &[1], &[0, 1, 3]] {
        let sim = Sim::new(1);
        let shard = restart_with_damage(&sim, &[SMALL, SMALL, LARGE, SMALL, LARGE, SMALL], damaged);
        assert!(sim.disk().exists(shard.open_reports[0].altered.as_ref().unwrap()));
        shard.assert_survives_power_cut();
    }
}

#[test]
fn the_batches_after_the_damage_are_rewritten_before_they_count_as_durable() {
    let sim = Sim::new(1);
    let shard = restart_with_damage(&sim, &[LARGE, LARGE, SMALL, LARGE], &[0]);
    let report = &shard.open_reports[0];
    assert!(
        report.rewritten_bytes > 2 * LARGE as u64 && report.quarantined.is_empty(),
        "{report:?}"
    );
    assert_one_batch_lost(&sim, &shard.restart_after_power_cut(), 0, 0);
}

#[test]
fn two_damaged_batches_cause_truncation_and_a_journal_replay() {
    for second in [2, 4] {
        let sim = Sim::new(1);
        let shard = restart_with_damage(&sim, &[LARGE, LARGE, SMALL, SMALL, LARGE], &[0, second]);
        assert_eq!(shard.replayed_batch_counts(), [2]);
        assert!(shard.open_reports[0].altered.is_some());
    }
}

/// Injects `fault` at each disk operation of the startup in turn, ends the run with a crash, and
/// checks that the next startup loses nothing.
fn assert_restore_from_journal_survives_fault(fault: &Fault, is_power_cut: bool) {
    for nth in 1.. {
        let sim = Sim::new(nth);
        let models = append_kill_and_corrupt(&sim, &[SMALL, SMALL, LARGE, SMALL], &[1]);
        let batch = models[0].batches[0].0.len();
        let damaged = sim.disk().contents(format!("/p0/{:020}.log", 0)).unwrap();
        let fault = sim.disk().inject(fault.clone().on("/p0").from_nth(nth));
        let first = TestShard::try_open(&sim, ShardSetup::new(1), models.clone());
        if sim.disk().hits(fault) == 0 {
            return assert!(nth > 20);
        }
        crash(&sim, is_power_cut, nth);
        drop(first);
        sim.disk().lift_all();
        TestShard::try_open(&sim, ShardSetup::new(1), models).unwrap().assert_survives_power_cut();
        let evidence = sim.disk().contents(format!("/p0/quarantine/{:020}.altered", 1)).unwrap();
        assert!(evidence == damaged[batch..2 * batch], "operation {nth}");
    }
}

#[test]
fn an_interrupted_restore_from_the_journal_loses_nothing() {
    assert_restore_from_journal_survives_fault(&Fault::halt(), false);
    assert_restore_from_journal_survives_fault(&Fault::halt(), true);
}

#[test]
fn a_full_disk_postpones_the_restore_from_the_journal() {
    for times in [1, 1_000] {
        assert_restore_from_journal_survives_fault(&Fault::fail(errno::ENOSPC).times(times), true);
    }
}
