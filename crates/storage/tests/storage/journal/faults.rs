//! Journal writes, journal syncs and drains (writes of journaled batches to their segments) that
//! fail or hang.

use std::pin::pin;
use std::task::{Context, Waker};

use corelog_format::JOURNAL_RING_AT;
use corelog_storage::{Condition, OpenDamage};

use super::test_shard::{
    JOURNAL_FILE, PendingAppend, RING_BYTES, ShardSetup, TestShard, partition_dir,
};
use crate::common::*;

fn is_single_poisoned_error(errors: &[AppendError]) -> bool {
    matches!(errors, [AppendError::Poisoned(_)])
}

fn journal_ring_write_fault() -> Fault {
    Fault::fail(errno::EIO).of(IoOp::Write).over(JOURNAL_RING_AT..JOURNAL_RING_AT + RING_BYTES)
}

/// Asserts that the journal is active again, accepts batches from every partition, and has lost
/// nothing.
fn assert_journal_resumed(mut shard: TestShard<'_>) {
    assert_eq!((shard.journal_notices().last(), shard.stats().is_active), (Some(&"resumed"), true));
    let before = shard.stats().batches;
    let count = shard.logs.len();
    shard.append_rounds(2, 0..count, 100);
    assert!(shard.stats().batches >= before + count as u64, "{:?}", shard.stats());
    shard.assert_survives_power_cut();
}

/// Partition 0 hits the fault and partition 1 has an unsynced record, so both are poisoned.
/// Partition 2 has only synced records and keeps working.
fn assert_poisons_unsynced_partitions(seed: u64, fault: Fault, ack: Ack) {
    let sim = Sim::new(seed);
    let mut shard = ShardSetup::new(3).start(&sim);
    shard.append_rounds(2, 0..3, 100);
    shard.append_to_each(1..2, &[100], Ack::Written);
    sim.disk().inject(fault.on(JOURNAL_FILE));
    let sent = shard.start_appends(0..1, &[100], ack);
    assert!(is_single_poisoned_error(&shard.await_replies(sent)));
    assert!(is_single_poisoned_error(&shard.try_append_to_each(1..2, 100)));
    assert_eq!(shard.logs[0].watermarks().durable(), 2);
    shard.assert_partition_matches_model(1);

    let journaled = shard.stats().batches;
    shard.append_rounds(3, 2..3, 100);
    shard.sleep_ms(3_000);
    let stats = shard.stats();
    assert_eq!((stats.is_active, stats.batches, stats.faults), (false, journaled, 1));
    assert_eq!((stats.backlog_partitions, shard.journal_notices()), (2, vec!["failed"]));

    (0..2).for_each(|partition| shard.reopen(partition));
    assert_eq!(shard.logs[0].watermarks().durable(), 3, "the failed batch is drained too");
    sim.run(shard.models[0].add_unacknowledged_batches(&shard.logs[0]));
    shard.sleep_ms(3_000);
    assert_journal_resumed(shard);
}

#[test]
fn a_failed_journal_write_poisons_partitions_with_unsynced_records_until_reopened() {
    // Use `Ack::Written`, because a sync could make partition 1's record durable before the write
    // fails.
    (0..4).for_each(|seed| {
        assert_poisons_unsynced_partitions(seed, journal_ring_write_fault(), Ack::Written)
    });
}

#[test]
fn a_failed_journal_sync_poisons_partitions_with_unsynced_records_until_reopened() {
    let fault = || Fault::fail(errno::EIO).of(IoOp::Sync);
    (0..4).for_each(|seed| assert_poisons_unsynced_partitions(seed, fault(), Ack::Durable));
}

#[test]
fn a_flush_succeeds_even_though_a_later_journal_write_fails() {
    let sim = Sim::new(8);
    let mut shard = ShardSetup::new(2).start(&sim);
    shard.append_to_each(0..1, &[100], Ack::Written);
    sim.disk().inject(Fault::delay(Duration::from_millis(50)).of(IoOp::Sync).on(JOURNAL_FILE));
    sim.disk().inject(journal_ring_write_fault().on(JOURNAL_FILE).for_ever());
    // Stall the drains, because a drain would also complete the flush.
    let drains = sim.disk().inject(Fault::stall().on(".log").for_ever());
    // This durable append triggers the delayed sync, which covers partition 0's batch. Its own
    // journal write fails.
    let lost = shard.start_appends(1..2, &[100], Ack::Durable);
    shard.sleep_ms(10);
    assert_eq!(shard.logs[0].watermarks().durable(), 0);
    sim.run(async { shard.logs[0].flush(Ack::Durable).await }).unwrap();
    assert!(is_single_poisoned_error(&shard.await_replies(lost)));
    sim.disk().lift(drains);
}

#[test]
fn a_poisoned_partition_wakes_readers_when_the_journal_writes_its_batch() {
    let sim = Sim::new(8);
    let mut shard = ShardSetup::new(1).start(&sim);
    sim.disk().inject(Fault::delay(Duration::from_millis(200)).of(IoOp::Write).on(JOURNAL_FILE));
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
    shard.append_to_each(0..1, &[100], Ack::Appended);
    let sent = shard.start_appends(0..1, &[70_000], Ack::Written);
    assert!(is_single_poisoned_error(&shard.await_replies(sent)));
    shard.sleep_ms(100);
    assert_eq!(shard.logs[0].readable_end(), 0);
    let changed = pin!(shard.logs[0].changed());
    shard.sleep_ms(200);
    assert!(changed.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    assert_eq!(shard.logs[0].readable_end(), 1);
}

/// Returns a shard that was reopened on a full disk. Two batches are durable in the journal, and
/// the write of a third has failed.
fn reopened_on_a_full_disk(sim: &Sim, enforce_fsync: bool) -> TestShard<'_> {
    let mut shard = ShardSetup::new(1).enforcing_fsync(enforce_fsync).start(sim);
    shard.append_rounds(2, 0..1, 100);
    sim.disk().inject(journal_ring_write_fault().on(JOURNAL_FILE));
    assert!(is_single_poisoned_error(&shard.try_append_to_each(0..1, 20_000)));
    sim.disk().set_capacity(sim.disk().used());
    shard.reopen(0);
    shard
}

#[test]
fn reopening_on_a_full_disk_serves_only_acknowledged_batches() {
    for enforce_fsync in [true, false] {
        let sim = Sim::new(8);
        let shard = reopened_on_a_full_disk(&sim, enforce_fsync);
        let log = &shard.logs[0];
        let marks = shard.logs[0].watermarks();
        assert_eq!((marks.durable(), marks.written(), marks.appended()), (2, 2, 3));
        assert_eq!((log.readable_end(), log.condition()), (2, Condition::Poisoned));
        assert!([Ack::Written, Ack::Durable].iter().all(|ack| sim.run(log.flush(*ack)).is_err()));
        assert_eq!(sim.run(log.snapshot()).unwrap().journaled().count(), 2);
        let shard = shard.restart(|| {
            sim.disk().power_cut(1);
            sim.disk().set_capacity(u64::MAX);
        });
        shard.assert_all_partitions_match_models();
    }
}

#[test]
fn reopening_again_resumes_the_journal_once_a_full_disk_has_space() {
    let sim = Sim::new(8);
    let mut shard = reopened_on_a_full_disk(&sim, true);
    sim.disk().set_capacity(u64::MAX);
    shard.reopen(0);
    shard.sleep_ms(10_000);
    assert_eq!(shard.logs[0].watermarks().durable(), 3);
    sim.run(shard.models[0].add_unacknowledged_batches(&shard.logs[0]));
    assert_journal_resumed(shard);
}

#[test]
fn a_close_completes_appends_that_wait_for_a_slow_journal() {
    let sim = Sim::new(9);
    let mut shard = ShardSetup::new(1).start(&sim);
    sim.disk().inject(Fault::delay(Duration::from_millis(50)).of(IoOp::Write).on(JOURNAL_FILE));
    let sent = shard.start_appends(0..1, &[100], Ack::Durable);
    assert_eq!(shard.stats().batches, 1);
    assert!(shard.try_close());
    assert!(shard.await_replies(sent).is_empty());
    shard.restart_after_power_cut().assert_all_partitions_match_models();
}

#[test]
fn a_power_cut_after_a_failed_journal_sync_loses_nothing_durable() {
    for seed in 0..8 {
        let sim = Sim::new(seed);
        let mut shard = ShardSetup::new(2).start(&sim);
        shard.append_rounds(2, 0..2, 100);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(JOURNAL_FILE));
        // An append that need not be durable makes the journal group use a separate sync call
        // instead of a synchronous write.
        drop(shard.start_appends(0..1, &[100], Ack::Written));
        assert!(is_single_poisoned_error(&shard.try_append_to_each(0..1, 100)));
        shard.append_rounds(2, 1..2, 100);
        shard.sleep_ms(2_000);
        let mut shard = shard.restart_after_power_cut();
        sim.run(shard.models[0].add_unacknowledged_batches(&shard.logs[0]));
        shard.assert_survives_power_cut();
    }
}

#[test]
fn a_failed_journal_head_write_poisons_no_synced_partition() {
    let sim = Sim::new(1);
    let mut shard = ShardSetup::new(2).start(&sim);
    shard.append_rounds(2, 0..2, 100);
    sim.disk()
        .inject(Fault::fail(errno::EIO).of(IoOp::Write).on(JOURNAL_FILE).over(0..JOURNAL_RING_AT));
    shard.sleep_ms(4_000);
    assert_eq!(shard.journal_notices(), ["failed", "resumed"]);
    assert_journal_resumed(shard);
}

/// Fills the disk, then appends until both partitions have failed to drain.
fn shard_on_full_disk(sim: &Sim) -> TestShard<'_> {
    let mut shard = ShardSetup::new(2).start(sim);
    sim.disk().set_capacity(sim.disk().used());
    let is_refused = (0..40).any(|_| shard.try_append_to_each(0..2, 3_000).len() == 2);
    assert!(is_refused, "{:?}", shard.stats());
    assert!(shard.models.iter().all(|model| model.end_offset() > 10));
    assert_storage_full(&mut shard);
    shard
}

fn assert_storage_full(shard: &mut TestShard<'_>) {
    let errors = shard.try_append_to_each(0..2, 100);
    let is_full = matches!(errors[..], [AppendError::StorageFull(_), AppendError::StorageFull(_)]);
    assert!(is_full, "{errors:?}");
    assert!(shard.logs.iter().all(|log| log.fault().is_none()));
    shard.assert_all_partitions_match_models();
}

#[test]
fn enospc_in_a_drain_serves_the_backlog_and_refuses_appends_until_there_is_space() {
    let sim = Sim::new(2);
    let mut shard = shard_on_full_disk(&sim);
    shard.sleep_ms(20_000);
    assert_storage_full(&mut shard);
    assert_eq!(shard.stats().backlog_partitions, 2);
    sim.disk().set_capacity(u64::MAX);
    // No append is needed to retry the drains.
    shard.sleep_ms(10_000);
    let before = shard.stats();
    assert_eq!((before.backlog_bytes, before.used_bytes), (0, 0));
    shard.append_rounds(1, 0..2, 100);
    assert_eq!(shard.stats().batches, before.batches + 2);
    shard.assert_survives_power_cut();
}

#[test]
fn a_close_keeps_the_journal_for_replay_if_a_full_disk_prevents_draining() {
    let sim = Sim::new(3);
    let shard = shard_on_full_disk(&sim);
    shard.try_close();
    let mut shard = shard.restart_after_power_cut();
    assert_eq!(shard.stats().replays, 2, "the disk is still full");
    assert_storage_full(&mut shard);
    sim.disk().set_capacity(u64::MAX);
    shard.sleep_ms(10_000);
    shard.replace_journal();
    shard.append_rounds(1, 0..2, 100);
    shard.assert_survives_power_cut();
}

/// Appends more than twice the ring's size to the other partitions while partition 0 cannot be
/// drained, which stalls the journal.
fn append_until_journal_stalls(shard: &mut TestShard<'_>) {
    shard.append_rounds(60, 1..4, 3_000);
    assert_eq!((shard.journal_notices(), shard.stats().is_active), (vec!["stalled"], false));
    shard.assert_all_partitions_match_models();
}

#[test]
fn a_failed_drain_refuses_appends_only_for_its_partition() {
    for is_reopened in [false, true] {
        let sim = Sim::new(4);
        let mut shard = ShardSetup::new(4).start(&sim);
        shard.append_rounds(2, 0..4, 100);
        fail_all(&sim, errno::EIO, IoOp::Write, partition_dir(0));
        append_until_journal_stalls(&mut shard);
        assert!(is_single_poisoned_error(&shard.try_append_to_each(0..1, 100)));
        sim.disk().lift_all();
        if is_reopened {
            shard.reopen(0);
            shard.sleep_ms(3_000);
            assert_journal_resumed(shard);
        } else {
            // A failed write may leave some of its batches in the segment.
            let report = &shard.assert_survives_power_cut().open_reports[0];
            assert_eq!(report.recovered_batches + report.replayed_batches, 2);
        }
    }
}

#[test]
fn a_hung_drain_delays_appends_only_for_its_partition() {
    let sim = Sim::new(5);
    let mut shard = ShardSetup::new(4).start(&sim);
    shard.append_rounds(2, 0..4, 100);
    let hang = sim.disk().inject(Fault::stall().of(IoOp::Write).on(partition_dir(0)).for_ever());
    append_until_journal_stalls(&mut shard);
    let waiting = shard.start_appends(0..1, &[100], Ack::Durable);
    shard.append_rounds(5, 1..4, 100);
    assert!(waiting[0].reply.get().is_none());
    sim.disk().lift(hang);
    assert!(shard.await_replies(waiting).is_empty());
    shard.sleep_ms(3_000);
    assert_journal_resumed(shard);
}

/// Sends three times the ring's size in appends while no drain can write.
fn shard_with_full_journal(sim: &Sim) -> (TestShard<'_>, Vec<PendingAppend>) {
    let mut shard = ShardSetup::new(8).start(sim);
    sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
    let mut sent = Vec::new();
    for _ in 0..32 {
        sent.extend(shard.start_appends(0..8, &[3_000], Ack::Durable));
        shard.sleep_ms(5);
        assert!(shard.stats().backlog_bytes <= RING_BYTES, "{:?}", shard.stats());
    }
    assert_eq!(shard.stats().waiting_partitions, 8);
    let acknowledged = sent.iter().filter(|sent| sent.reply.get().is_some()).count();
    assert!((32..sent.len() / 3).contains(&acknowledged), "{acknowledged}");
    (shard, sent)
}

#[test]
fn a_full_journal_applies_backpressure_and_bounds_the_backlog() {
    let sim = Sim::new(6);
    let (mut shard, sent) = shard_with_full_journal(&sim);
    sim.disk().lift_all();
    assert!(shard.await_replies(sent).is_empty());
    assert!(shard.journal_notices().is_empty() && shard.stats().waiting_partitions == 0);
    shard.assert_survives_power_cut();
}

#[test]
fn a_full_journal_does_not_overwrite_undrained_records() {
    let sim = Sim::new(7);
    let (mut shard, mut sent) = shard_with_full_journal(&sim);
    sent.retain(|sent| sent.reply.get().is_some());
    assert!(shard.await_replies(sent).is_empty());
    let shard = shard.restart(|| {
        sim.disk().power_cut(1);
        sim.disk().lift_all();
    });
    shard.assert_all_partitions_match_models();
}

#[test]
fn a_sync_that_fails_during_a_segment_roll_fails_the_pending_appends() {
    let sim = Sim::new(1);
    let mut shard = ShardSetup::new(1).start(&sim);
    shard.append_to_each(0..1, &[1 << 20], Ack::Written);
    sim.disk().inject(Fault::delay(Duration::from_secs(2)).of(IoOp::SetLen).on(".log"));
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(".log"));
    let mut sent = shard.start_appends(0..1, &[100], Ack::Written);
    // While the delayed roll is in progress, the partition stops bypassing the journal. Before it
    // journals the next append it must sync its segment, and that is the sync that fails.
    shard.sleep_ms(1_500);
    sent.extend(shard.start_appends(0..1, &[100], Ack::Written));
    shard.sleep_ms(1_500);
    assert_eq!((shard.await_replies(sent).len(), shard.logs[0].watermarks().durable()), (2, 0));
    shard.reopen(0);
    shard.assert_survives_power_cut();
}

#[test]
fn a_torn_drain_is_replayed_although_the_manifest_is_lost() {
    let sim = Sim::new(1);
    let mut shard = ShardSetup::new(1).start(&sim);
    shard.append_rounds(3, 0..1, 1_000);
    let (bytes, at) = shard.models[0].batches[0].clone();
    let mut torn = stamp_batch_header(&bytes, PARTITION_ID, 0, at.base_timestamp)[..512].to_vec();
    torn.resize(64 << 10, 0);
    let shard = shard.restart(|| {
        sim.disk().process_kill(1);
        sim.disk().put(partition_dir(0) + "00000000000000000000.log", &torn).unwrap();
        sim.disk().put(partition_dir(0) + "manifest", &[7; 8192]).unwrap();
    });
    assert_eq!(shard.open_reports[0].damage, [OpenDamage::Manifest]);
    shard.assert_survives_power_cut();
}

/// A close or a roll gives the segment its exact length, directly after the backlog was copied.
#[test]
fn a_power_cut_while_a_drained_segment_is_sealed_is_not_reported_as_an_alteration() {
    for seed in 0..40 {
        let sim = Sim::new(seed);
        let mut shard = ShardSetup::new(1).enforcing_fsync(true).start(&sim);
        shard.append_rounds(4, 0..1, 3_000);
        // The first sync follows the allocation.
        sim.disk().inject(Fault::halt().of(IoOp::Sync).on(".log").from_nth(2));
        assert!(sim.run_until_halt(1 << 24, shard.logs[0].close()).is_none());
        let shard = shard.restart(|| sim.disk().power_cut(seed));
        assert_eq!(shard.open_reports[0].altered, None, "seed {seed}");
        shard.assert_all_partitions_match_models();
    }
}
