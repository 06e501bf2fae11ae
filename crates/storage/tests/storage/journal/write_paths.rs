//! Which batches go through the journal, what they cost, and how its space is reused.

use corelog_format::{JOURNAL_BATCH_BYTES, JOURNAL_RING_AT};

use super::test_shard::{JOURNAL_FILE, RING_BYTES, ShardSetup};
use crate::common::*;

/// Counts the calls of `op` since the trace was cleared, on files whose name ends with
/// `file_name_suffix`.
fn count_io_calls(sim: &Sim, op: IoOp, file_name_suffix: &str) -> usize {
    let trace = sim.disk().trace();
    trace
        .iter()
        .filter(|call| call.op == op && call.path.to_str().unwrap().ends_with(file_name_suffix))
        .count()
}

#[test]
fn appends_to_many_partitions_share_one_journal_write_and_sync() {
    for (ack, enforce_fsync, syncs) in
        [(Ack::Durable, false, 1), (Ack::Written, false, 0), (Ack::Written, true, 1)]
    {
        let sim = Sim::new(1);
        let mut shard = ShardSetup::new(64).enforcing_fsync(enforce_fsync).start(&sim);
        // Warm up first. The journal's first durable write also zero-fills the space after it, and
        // that extra write must not be counted below.
        shard.append_to_each(0..64, &[100], ack);
        sim.disk().clear_trace();
        shard.append_to_each(0..64, &[100], ack);
        let trace = sim.disk().trace();
        assert_eq!(count_io_calls(&sim, IoOp::Write, JOURNAL_FILE), 1, "nothing else is touched");
        assert_eq!(trace.len(), 1, "nothing else is touched");
        assert_eq!(trace[0].dsync, syncs == 1);
        let stats = shard.stats();
        assert_eq!((stats.batches, stats.writes, stats.syncs), (128, 2, 2 * syncs as u64));
        shard.assert_all_partitions_match_models();
    }
}

#[test]
fn the_journal_is_zero_filled_once_without_overwriting_records() {
    let sim = Sim::new(1);
    let mut shard = ShardSetup::new(2).start(&sim);
    let last_block = JOURNAL_RING_AT + RING_BYTES - 4096..JOURNAL_RING_AT + RING_BYTES;
    let slow =
        Fault::delay(Duration::from_millis(400)).of(IoOp::Write).on(JOURNAL_FILE).over(last_block);
    let zeros = sim.disk().inject(slow.for_ever());
    shard.append_rounds(40, 0..2, 100);
    shard.sleep_ms(500);
    assert_eq!((sim.disk().hits(zeros), shard.stats().drains > 0), (1, true));
    shard.assert_survives_power_cut();
}

#[test]
fn a_drain_of_several_writes_allocates_and_syncs_once() {
    let sim = Sim::new(1);
    let mut setup = ShardSetup { config: LogConfig::default(), ..ShardSetup::new(1) };
    setup.limits.write_bytes = 16 << 10;
    let mut shard = setup.start(&sim);
    sim.disk().clear_trace();
    while count_io_calls(&sim, IoOp::Write, ".log") == 0 {
        shard.append_to_each(0..1, &[7_000], Ack::Durable);
    }
    shard.sleep_ms(100);
    assert!(count_io_calls(&sim, IoOp::Write, ".log") > 4);
    assert_eq!(count_io_calls(&sim, IoOp::Allocate, ".log"), 1);
    assert_eq!(count_io_calls(&sim, IoOp::Sync, ".log"), 1);
    shard.assert_survives_power_cut();
}

#[test]
fn a_durable_append_also_syncs_earlier_journal_writes_of_other_partitions() {
    let sim = Sim::new(1);
    let mut shard = ShardSetup::new(2).start(&sim);
    shard.append_to_each(0..1, &[100], Ack::Written);
    shard.append_to_each(1..2, &[100], Ack::Durable);
    assert!(shard.logs.iter().all(|log| log.watermarks().durable() == 1));
    assert_eq!(shard.assert_survives_power_cut().replayed_batch_counts(), [1, 1]);
}

#[test]
fn the_largest_journaled_batch_size_grows_with_the_ack_level() {
    for (len, ack, is_journaled) in [
        (7_000, Ack::Appended, true),
        (9_000, Ack::Appended, false),
        (15_000, Ack::Written, true),
        (17_000, Ack::Written, false),
        (17_000, Ack::Durable, true),
    ] {
        let sim = Sim::new(3);
        let mut shard =
            ShardSetup { max_partitions_without_journal: 1, ..ShardSetup::new(2) }.start(&sim);
        shard.append_to_each(0..2, &[len], ack);
        assert_eq!(shard.stats().batches > 0, is_journaled, "{len} {ack:?}");
        shard.assert_all_partitions_match_models();
    }
}

#[test]
fn buffered_appends_become_durable_in_the_journal_after_a_flush_or_a_timeout() {
    for is_flushed in [false, true] {
        let sim = Sim::new(2);
        let mut shard = ShardSetup::new(4).start(&sim);
        shard.append_to_each(0..4, &[100], Ack::Appended);
        match is_flushed {
            true => sim.run(async { shard.logs[0].flush(Ack::Durable).await }).unwrap(),
            false => shard.sleep_ms(2_100),
        }
        assert!(shard.logs.iter().all(|log| log.watermarks().durable() == 1));
        assert_eq!(count_io_calls(&sim, IoOp::Write, ".log"), 0);
        assert_eq!(shard.assert_survives_power_cut().replayed_batch_counts(), [1; 4]);
    }
}

#[test]
fn batches_of_64_kib_bypass_the_journal() {
    let sim = Sim::new(3);
    let mut shard = ShardSetup::new(2).start(&sim);
    let limit = JOURNAL_BATCH_BYTES - batch(0, &[0]).len();
    sim.disk().clear_trace();
    shard.append_rounds(3, 0..1, limit);
    assert_eq!((shard.stats().batches, count_io_calls(&sim, IoOp::Write, JOURNAL_FILE)), (0, 0));
    shard.append_rounds(1, 1..2, limit - 1);
    assert_eq!(shard.assert_survives_power_cut().replayed_batch_counts(), [0, 1]);
}

#[test]
fn the_journal_is_bypassed_while_few_partitions_are_active() {
    let sim = Sim::new(4);
    let mut shard =
        ShardSetup { max_partitions_without_journal: 8, ..ShardSetup::new(9) }.start(&sim);
    sim.disk().clear_trace();
    shard.append_rounds(5, 0..8, 100);
    assert_eq!((shard.stats().batches, count_io_calls(&sim, IoOp::Write, JOURNAL_FILE)), (0, 0));
    shard.append_rounds(1, 8..9, 100);
    shard.append_rounds(2, 0..9, 100);
    assert_eq!(shard.stats().batches, 19);
    shard.sleep_ms(2_100);
    shard.append_rounds(2, 0..8, 100);
    assert_eq!(shard.stats().batches, 19, "the ninth is no longer active");
    shard.assert_survives_power_cut();
}

#[test]
fn a_partition_switches_between_the_journal_and_its_segment_without_loss() {
    // Cut the power after one, two, three and four switches between the journal and the segment.
    for switches in 1..=4 {
        let sim = Sim::new(switches);
        let mut shard = ShardSetup::new(1).start(&sim);
        shard.append_rounds(2, 0..1, 100);
        for switch in 0..switches {
            let before = shard.stats().batches;
            if switch % 2 == 0 {
                // Either one large batch or a burst of small batches makes the partition bypass the
                // journal.
                let (count, len) = if switch == 0 { (1, 70_000) } else { (8, 10_000) };
                let burst =
                    (0..count).flat_map(|_| shard.start_appends(0..1, &[len], Ack::Written));
                let burst = burst.collect();
                assert!(shard.await_replies(burst).is_empty());
                let before = shard.stats().batches;
                shard.append_rounds(1, 0..1, 100);
                let ack = if switch + 1 == switches { Ack::Durable } else { Ack::Written };
                shard.append_to_each(0..1, &[100], ack);
                assert_eq!(shard.stats().batches, before, "it stays with the segment");
            } else {
                shard.sleep_ms(1_100);
                shard.append_rounds(3, 0..1, 100);
                assert!(shard.stats().batches >= before + 2, "{:?}", shard.stats());
            }
        }
        shard.assert_survives_power_cut();
    }
}

#[test]
fn a_clean_close_drains_every_backlog_to_its_segment() {
    let sim = Sim::new(5);
    let mut shard = ShardSetup::new(4).start(&sim);
    (0..3).for_each(|_| shard.append_to_each(0..4, &[100], Ack::Appended));
    assert_eq!(shard.stats().backlog_partitions, 4);
    assert!(shard.try_close());
    assert_eq!(sim.disk().open_files(), 0);
    for partition in 0..4 {
        let segment = sim.disk().durable_contents(format!("/p{partition}/{:020}.log", 0)).unwrap();
        assert_eq!(batch_offsets_in(&segment), [0, 1, 2]);
    }
    let shard = shard.restart_after_power_cut();
    assert_eq!(shard.replayed_batch_counts(), [0; 4]);
    shard.assert_all_partitions_match_models();
}

#[test]
fn journaling_and_draining_work_with_more_partitions_than_file_handles() {
    let sim = Sim::new(6);
    let mut setup = ShardSetup::new(24);
    setup.limits.active_files = 2;
    let mut shard = setup.start(&sim);
    for _ in 0..30 {
        shard.append_rounds(1, 0..24, 1_000);
        assert!(shard.shared.active_handles() <= 2);
    }
    let stats = shard.stats();
    assert!(stats.batches == 720 && stats.drains >= 48, "{stats:?}");
    assert!(shard.journal_notices().is_empty());
    shard.assert_survives_power_cut();
}

#[test]
fn journal_wraparounds_lose_nothing_and_replay_nothing_twice() {
    for (seed, enforce_fsync) in [(1, false), (2, true)] {
        let sim = Sim::new(seed);
        let mut rng = Rng::new(seed);
        let mut shard = ShardSetup::new(3).enforcing_fsync(enforce_fsync).start(&sim);
        let mut replayed = 0;
        for _ in 0..3 {
            while shard.stats().bytes_written < 6 * RING_BYTES {
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
                shard.append_to_each(0..3, &[rng.index(12_000), rng.index(100)], ack);
                assert!(shard.stats().backlog_bytes <= RING_BYTES);
                assert!(shard.journal_notices().is_empty());
                assert!(shard.models[0].end_offset() < 2_000, "the journal is not used");
            }
            shard.append_rounds(1, 0..3, 100);
            assert_eq!(sim.disk().contents(JOURNAL_FILE).unwrap().len() as u64, RING_BYTES + 8_192);
            shard = shard.assert_survives_power_cut();
            replayed += shard.replayed_batch_counts().iter().sum::<u64>();
            shard = shard.assert_survives_power_cut();
            assert_eq!(shard.replayed_batch_counts(), [0; 3]);
            shard.replace_journal();
        }
        assert!(replayed > 0);
        assert!(shard.logs.iter().all(|log| log.stats().segments > 1), "drains roll segments");
    }
}
