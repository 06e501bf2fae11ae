//! Which batches go through the journal, what they cost, and how its space is reused.

use std::time::Duration;

use corelog_format::{JOURNAL_BATCH_BYTES, JOURNAL_RING_AT};
use corelog_io::IoOp;
use corelog_io::sim::{Fault, Rng, Sim};
use corelog_storage::{Ack, LogConfig};

use super::shard::{FILE, RING, Setup};
use crate::common::*;

/// Calls of `op` on files whose name ends with `ending`, since the trace was cleared.
fn calls(sim: &Sim, op: IoOp, ending: &str) -> usize {
    let trace = sim.disk().trace();
    trace
        .iter()
        .filter(|call| call.op == op && call.path.to_str().unwrap().ends_with(ending))
        .count()
}

#[test]
fn many_partitions_share_one_write_and_one_sync() {
    for (ack, enforce_fsync, syncs) in
        [(Ack::Durable, false, 1), (Ack::Written, false, 0), (Ack::Written, true, 1)]
    {
        let sim = Sim::new(1);
        let mut setup = Setup::of(64);
        setup.config.enforce_fsync = enforce_fsync;
        let mut shard = setup.start(&sim);
        // The first durable group of a journal is followed by zeros.
        shard.round(0..64, &[100], ack);
        sim.disk().clear_trace();
        shard.round(0..64, &[100], ack);
        let trace = sim.disk().trace();
        assert_eq!(
            (calls(&sim, IoOp::Write, FILE), trace.len()),
            (1, 1),
            "nothing else is touched"
        );
        assert_eq!(trace[0].dsync, syncs == 1);
        let stats = shard.stats();
        assert_eq!((stats.batches, stats.writes, stats.syncs), (128, 2, 2 * syncs as u64));
        shard.check();
    }
}

#[test]
fn zeros_are_written_once_ahead_of_durable_groups_and_never_over_one() {
    let sim = Sim::new(1);
    let mut shard = Setup::of(2).start(&sim);
    let last_block = JOURNAL_RING_AT + RING - 4096..JOURNAL_RING_AT + RING;
    let slow = Fault::delay(Duration::from_millis(400)).of(IoOp::Write).on(FILE).over(last_block);
    let zeros = sim.disk().inject(slow.for_ever());
    shard.rounds(40, 0..2, 100);
    shard.sleep(500);
    assert_eq!((sim.disk().hits(zeros), shard.stats().drains > 0), (1, true));
    shard.assert_survives();
}

#[test]
fn a_drain_of_several_writes_reserves_and_syncs_once() {
    let sim = Sim::new(1);
    let mut setup = Setup { config: LogConfig::default(), ..Setup::of(1) };
    setup.limits.write_bytes = 16 << 10;
    let mut shard = setup.start(&sim);
    sim.disk().clear_trace();
    while calls(&sim, IoOp::Write, ".log") == 0 {
        shard.round(0..1, &[7_000], Ack::Durable);
    }
    shard.sleep(100);
    assert!(calls(&sim, IoOp::Write, ".log") > 4);
    assert_eq!((calls(&sim, IoOp::Allocate, ".log"), calls(&sim, IoOp::Sync, ".log")), (1, 1));
    shard.assert_survives();
}

#[test]
fn a_durable_group_after_an_unsynced_one_syncs_both() {
    let sim = Sim::new(1);
    let mut shard = Setup::of(2).start(&sim);
    shard.round(0..1, &[100], Ack::Written);
    shard.round(1..2, &[100], Ack::Durable);
    assert!(shard.logs.iter().all(|log| log.watermarks().durable() == 1));
    assert_eq!(shard.assert_survives().replayed(), [1, 1]);
}

#[test]
fn a_stronger_acknowledgement_admits_longer_batches() {
    for (len, ack, is_journaled) in [
        (7_000, Ack::Appended, true),
        (9_000, Ack::Appended, false),
        (15_000, Ack::Written, true),
        (17_000, Ack::Written, false),
        (17_000, Ack::Durable, true),
    ] {
        let sim = Sim::new(3);
        let mut shard = Setup { direct_partitions: 1, ..Setup::of(2) }.start(&sim);
        shard.round(0..2, &[len], ack);
        assert_eq!(shard.stats().batches > 0, is_journaled, "{len} {ack:?}");
        shard.check();
    }
}

#[test]
fn batches_that_nobody_waits_for_become_durable_by_a_flush_or_by_time() {
    for is_flushed in [false, true] {
        let sim = Sim::new(2);
        let mut shard = Setup::of(4).start(&sim);
        shard.round(0..4, &[100], Ack::Appended);
        match is_flushed {
            true => sim.run(async { shard.logs[0].flush(Ack::Durable).await }).unwrap(),
            false => shard.sleep(2_100),
        }
        assert!(shard.logs.iter().all(|log| log.watermarks().durable() == 1));
        assert_eq!(calls(&sim, IoOp::Write, ".log"), 0);
        assert_eq!(shard.assert_survives().replayed(), [1; 4]);
    }
}

#[test]
fn batches_of_64_kib_bypass_the_journal() {
    let sim = Sim::new(3);
    let mut shard = Setup::of(2).start(&sim);
    let limit = JOURNAL_BATCH_BYTES - batch(0, &[0]).len();
    sim.disk().clear_trace();
    shard.rounds(3, 0..1, limit);
    assert_eq!((shard.stats().batches, calls(&sim, IoOp::Write, FILE)), (0, 0));
    shard.rounds(1, 1..2, limit - 1);
    assert_eq!(shard.assert_survives().replayed(), [0, 1]);
}

#[test]
fn few_partitions_bypass_the_journal() {
    let sim = Sim::new(4);
    let mut shard = Setup { direct_partitions: 8, ..Setup::of(9) }.start(&sim);
    sim.disk().clear_trace();
    shard.rounds(5, 0..8, 100);
    assert_eq!((shard.stats().batches, calls(&sim, IoOp::Write, FILE)), (0, 0));
    shard.rounds(1, 8..9, 100);
    shard.rounds(2, 0..9, 100);
    assert_eq!(shard.stats().batches, 19);
    shard.sleep(2_100);
    shard.rounds(2, 0..8, 100);
    assert_eq!(shard.stats().batches, 19, "the ninth is no longer active");
    shard.assert_survives();
}

#[test]
fn a_partition_switches_to_its_segment_and_back() {
    // A power cut after each switch.
    for switches in 1..=4 {
        let sim = Sim::new(switches);
        let mut shard = Setup::of(1).start(&sim);
        shard.rounds(2, 0..1, 100);
        for switch in 0..switches {
            let before = shard.stats().batches;
            if switch % 2 == 0 {
                // One large batch, or small ones in a burst.
                let (count, len) = if switch == 0 { (1, 70_000) } else { (8, 10_000) };
                let burst = (0..count).flat_map(|_| shard.send(0..1, &[len], Ack::Written));
                let burst = burst.collect();
                assert!(shard.settle(burst).is_empty());
                let before = shard.stats().batches;
                shard.rounds(1, 0..1, 100);
                shard.round(
                    0..1,
                    &[100],
                    if switch + 1 == switches { Ack::Durable } else { Ack::Written },
                );
                assert_eq!(shard.stats().batches, before, "it stays with the segment");
            } else {
                shard.sleep(1_100);
                shard.rounds(3, 0..1, 100);
                assert!(shard.stats().batches >= before + 2, "{:?}", shard.stats());
            }
        }
        shard.assert_survives();
    }
}

#[test]
fn a_clean_close_drains_everything() {
    let sim = Sim::new(5);
    let mut shard = Setup::of(4).start(&sim);
    (0..3).for_each(|_| shard.round(0..4, &[100], Ack::Appended));
    assert_eq!(shard.stats().backlog_partitions, 4);
    assert!(shard.close());
    assert_eq!(sim.disk().open_files(), 0);
    for partition in 0..4 {
        let segment = sim.disk().durable_contents(format!("/p{partition}/{:020}.log", 0)).unwrap();
        assert_eq!(file_batches(&segment), [0, 1, 2]);
    }
    let shard = shard.cut_power();
    assert_eq!(shard.replayed(), [0; 4]);
    shard.check();
}

#[test]
fn more_partitions_than_active_files_are_journaled_and_drained() {
    let sim = Sim::new(6);
    let mut setup = Setup::of(24);
    setup.limits.active_files = 2;
    let mut shard = setup.start(&sim);
    for _ in 0..30 {
        shard.rounds(1, 0..24, 1_000);
        assert!(shard.shared.active_handles() <= 2);
    }
    let stats = shard.stats();
    assert!(stats.batches == 720 && stats.drains >= 48, "{stats:?}");
    assert!(shard.notices().is_empty());
    shard.assert_survives();
}

#[test]
fn several_laps_lose_nothing_and_replay_nothing_twice() {
    for (seed, enforce_fsync) in [(1, false), (2, true)] {
        let (sim, mut rng) = (Sim::new(seed), Rng::new(seed));
        let mut setup = Setup::of(3);
        setup.config.enforce_fsync = enforce_fsync;
        let mut shard = setup.start(&sim);
        let mut replayed = 0;
        for _ in 0..3 {
            while shard.stats().bytes_written < 6 * RING {
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
                shard.round(0..3, &[rng.index(12_000), rng.index(100)], ack);
                assert!(shard.stats().backlog_bytes <= RING && shard.notices().is_empty());
                assert!(shard.models[0].end() < 2_000, "the journal is not used");
            }
            shard.rounds(1, 0..3, 100);
            assert_eq!(sim.disk().contents(FILE).unwrap().len() as u64, RING + 8_192);
            shard = shard.assert_survives();
            replayed += shard.replayed().iter().sum::<u64>();
            shard = shard.assert_survives();
            assert_eq!(shard.replayed(), [0; 3]);
            shard.renew();
        }
        assert!(replayed > 0);
        assert!(shard.logs.iter().all(|log| log.stats().segments > 1), "drains roll segments");
    }
}
