//! Writes, syncs and drains that fail or hang while the journal runs.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use corelog_format::JOURNAL_RING_AT;
use corelog_io::IoOp;
use corelog_io::sim::{Fault, Sim, errno};
use corelog_storage::{Ack, AppendError, Condition, OpenDamage};

use super::shard::{FILE, RING, Sent, Setup, Shard, dir};
use crate::common::{PARTITION, as_stored};

fn is_poisoned(errors: &[AppendError]) -> bool {
    matches!(errors, [AppendError::Poisoned(_)])
}

fn failing_group() -> Fault {
    Fault::fail(errno::EIO).of(IoOp::Write).over(JOURNAL_RING_AT..JOURNAL_RING_AT + RING)
}

/// The journal takes the next batch of every partition, and nothing is lost.
fn assert_resumed(mut shard: Shard<'_>) {
    assert_eq!((shard.notices().last(), shard.stats().is_active), (Some(&"resumed"), true));
    let (before, count) = (shard.stats().batches, shard.logs.len());
    shard.rounds(2, 0..count, 100);
    assert!(shard.stats().batches >= before + count as u64, "{:?}", shard.stats());
    shard.assert_survives();
}

/// Partition 0 meets the fault, 1 has an unsynced record, and 2 only synced ones.
fn poisons_unsynced_partitions(seed: u64, fault: Fault, ack: Ack) {
    let sim = Sim::new(seed);
    let mut shard = Setup::of(3).start(&sim);
    shard.rounds(2, 0..3, 100);
    shard.round(1..2, &[100], Ack::Written);
    sim.disk().inject(fault.on(FILE));
    let sent = shard.send(0..1, &[100], ack);
    assert!(is_poisoned(&shard.settle(sent)));
    assert!(is_poisoned(&shard.try_round(1..2, 100)));
    assert_eq!(shard.logs[0].watermarks().durable(), 2);
    shard.check_one(1);

    let journaled = shard.stats().batches;
    shard.rounds(3, 2..3, 100);
    shard.sleep(3_000);
    let stats = shard.stats();
    assert_eq!((stats.is_active, stats.batches, stats.faults), (false, journaled, 1));
    assert_eq!((stats.backlog_partitions, shard.notices()), (2, vec!["failed"]));

    (0..2).for_each(|partition| shard.reopen(partition));
    assert_eq!(shard.logs[0].watermarks().durable(), 3, "what was stamped is drained");
    sim.run(shard.models[0].take_in(&shard.logs[0]));
    shard.sleep(3_000);
    assert_resumed(shard);
}

#[test]
fn a_failed_journal_write_poisons_partitions_with_unsynced_records_until_they_are_reopened() {
    // No sync is requested, which could reach partition 1's record before the write fails.
    (0..4).for_each(|seed| poisons_unsynced_partitions(seed, failing_group(), Ack::Written));
}

#[test]
fn a_failed_journal_sync_poisons_partitions_with_unsynced_records_until_they_are_reopened() {
    for seed in 0..4 {
        poisons_unsynced_partitions(seed, Fault::fail(errno::EIO).of(IoOp::Sync), Ack::Durable);
    }
}

#[test]
fn a_flush_succeeds_if_only_a_later_group_fails() {
    let sim = Sim::new(8);
    let mut shard = Setup::of(2).start(&sim);
    shard.round(0..1, &[100], Ack::Written);
    sim.disk().inject(Fault::delay(Duration::from_millis(50)).of(IoOp::Sync).on(FILE));
    sim.disk().inject(failing_group().on(FILE).for_ever());
    // A drain would answer the flush too.
    let drains = sim.disk().inject(Fault::stall().on(".log").for_ever());
    // Its group waits for the sync that makes partition 0's batch durable.
    let lost = shard.send(1..2, &[100], Ack::Durable);
    shard.sleep(10);
    assert_eq!(shard.logs[0].watermarks().durable(), 0);
    sim.run(async { shard.logs[0].flush(Ack::Durable).await }).unwrap();
    assert!(is_poisoned(&shard.settle(lost)));
    sim.disk().lift(drains);
}

#[test]
fn a_poisoned_partition_announces_a_batch_that_the_journal_writes_afterwards() {
    let sim = Sim::new(8);
    let mut shard = Setup::of(1).start(&sim);
    sim.disk().inject(Fault::delay(Duration::from_millis(200)).of(IoOp::Write).on(FILE));
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
    shard.round(0..1, &[100], Ack::Appended);
    let sent = shard.send(0..1, &[70_000], Ack::Written);
    assert!(is_poisoned(&shard.settle(sent)));
    shard.sleep(100);
    assert_eq!(shard.logs[0].readable_end(), 0);
    let changed = pin!(shard.logs[0].changed());
    shard.sleep(200);
    assert!(changed.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    assert_eq!(shard.logs[0].readable_end(), 1);
}

/// Two batches are durable in the journal, and the write of a third has failed.
fn reopened_on_a_full_disk(sim: &Sim, enforce_fsync: bool) -> Shard<'_> {
    let mut setup = Setup::of(1);
    setup.config.enforce_fsync = enforce_fsync;
    let mut shard = setup.start(sim);
    shard.rounds(2, 0..1, 100);
    sim.disk().inject(failing_group().on(FILE));
    assert!(is_poisoned(&shard.try_round(0..1, 20_000)));
    sim.disk().set_capacity(sim.disk().used());
    shard.reopen(0);
    shard
}

#[test]
fn reopening_on_a_full_disk_serves_what_was_acknowledged_and_acknowledges_no_more() {
    for enforce_fsync in [true, false] {
        let sim = Sim::new(8);
        let shard = reopened_on_a_full_disk(&sim, enforce_fsync);
        let (log, marks) = (&shard.logs[0], shard.logs[0].watermarks());
        assert_eq!((marks.durable(), marks.written(), marks.appended()), (2, 2, 3));
        assert_eq!((log.readable_end(), log.condition()), (2, Condition::Poisoned));
        assert!([Ack::Written, Ack::Durable].iter().all(|ack| sim.run(log.flush(*ack)).is_err()));
        assert_eq!(sim.run(log.snapshot()).unwrap().journaled().count(), 2);
        let shard = shard.restart(|| {
            sim.disk().power_cut(1);
            sim.disk().set_capacity(u64::MAX);
        });
        shard.check();
    }
}

#[test]
fn a_reopening_that_failed_on_a_full_disk_succeeds_when_there_is_space() {
    let sim = Sim::new(8);
    let mut shard = reopened_on_a_full_disk(&sim, true);
    sim.disk().set_capacity(u64::MAX);
    shard.reopen(0);
    shard.sleep(10_000);
    assert_eq!(shard.logs[0].watermarks().durable(), 3);
    sim.run(shard.models[0].take_in(&shard.logs[0]));
    assert_resumed(shard);
}

#[test]
fn a_close_answers_appends_that_wait_for_a_slow_journal() {
    let sim = Sim::new(9);
    let mut shard = Setup::of(1).start(&sim);
    sim.disk().inject(Fault::delay(Duration::from_millis(50)).of(IoOp::Write).on(FILE));
    let sent = shard.send(0..1, &[100], Ack::Durable);
    assert_eq!(shard.stats().batches, 1);
    assert!(shard.close());
    assert!(shard.settle(sent).is_empty());
    shard.cut_power().check();
}

#[test]
fn a_power_cut_after_a_failed_journal_sync_loses_nothing_durable() {
    for seed in 0..8 {
        let sim = Sim::new(seed);
        let mut shard = Setup::of(2).start(&sim);
        shard.rounds(2, 0..2, 100);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(FILE));
        // With a record that is not to be durable, the group needs a sync of its own.
        drop(shard.send(0..1, &[100], Ack::Written));
        assert!(is_poisoned(&shard.try_round(0..1, 100)));
        shard.rounds(2, 1..2, 100);
        shard.sleep(2_000);
        let mut shard = shard.cut_power();
        sim.run(shard.models[0].take_in(&shard.logs[0]));
        shard.assert_survives();
    }
}

#[test]
fn a_failed_write_of_the_head_poisons_no_durable_partition() {
    let sim = Sim::new(1);
    let mut shard = Setup::of(2).start(&sim);
    shard.rounds(2, 0..2, 100);
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(FILE).over(0..JOURNAL_RING_AT));
    shard.sleep(4_000);
    assert_eq!(shard.notices(), ["failed", "resumed"]);
    assert_resumed(shard);
}

/// Fills the disk, then appends until both partitions have failed to drain.
fn out_of_space(sim: &Sim) -> Shard<'_> {
    let mut shard = Setup::of(2).start(sim);
    sim.disk().set_capacity(sim.disk().used());
    assert!((0..40).any(|_| shard.try_round(0..2, 3_000).len() == 2), "{:?}", shard.stats());
    assert!(shard.models.iter().all(|model| model.end() > 10));
    assert_full(&mut shard);
    shard
}

fn assert_full(shard: &mut Shard<'_>) {
    let errors = shard.try_round(0..2, 100);
    let is_full = matches!(errors[..], [AppendError::StorageFull(_), AppendError::StorageFull(_)]);
    assert!(is_full, "{errors:?}");
    assert!(shard.logs.iter().all(|log| log.fault().is_none()));
    shard.check();
}

#[test]
fn enospc_in_a_drain_serves_the_backlog_and_refuses_appends_until_there_is_space() {
    let sim = Sim::new(2);
    let mut shard = out_of_space(&sim);
    shard.sleep(20_000);
    assert_full(&mut shard);
    assert_eq!(shard.stats().backlog_partitions, 2);
    sim.disk().set_capacity(u64::MAX);
    // No append is needed to retry the drains.
    shard.sleep(10_000);
    let before = shard.stats();
    assert_eq!((before.backlog_bytes, before.used_bytes), (0, 0));
    shard.rounds(1, 0..2, 100);
    assert_eq!(shard.stats().batches, before.batches + 2);
    shard.assert_survives();
}

#[test]
fn enospc_in_a_drain_makes_a_close_keep_the_journal() {
    let sim = Sim::new(3);
    let shard = out_of_space(&sim);
    shard.close();
    let mut shard = shard.cut_power();
    assert_eq!(shard.stats().replays, 2, "the disk is still full");
    assert_full(&mut shard);
    sim.disk().set_capacity(u64::MAX);
    shard.sleep(10_000);
    shard.renew();
    shard.rounds(1, 0..2, 100);
    shard.assert_survives();
}

/// Partition 0 cannot be drained, while the others append more than two laps.
fn outlast(shard: &mut Shard<'_>) {
    shard.rounds(60, 1..4, 3_000);
    assert_eq!((shard.notices(), shard.stats().is_active), (vec!["stalled"], false));
    shard.check();
}

#[test]
fn one_drain_that_fails_refuses_only_its_own_appends() {
    for is_reopened in [false, true] {
        let sim = Sim::new(4);
        let mut shard = Setup::of(4).start(&sim);
        shard.rounds(2, 0..4, 100);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(dir(0)).for_ever());
        outlast(&mut shard);
        assert!(is_poisoned(&shard.try_round(0..1, 100)));
        sim.disk().lift_all();
        if is_reopened {
            shard.reopen(0);
            shard.sleep(3_000);
            assert_resumed(shard);
        } else {
            // A failed write may leave some of its batches in the segment.
            let report = &shard.assert_survives().reports[0];
            assert_eq!(report.recovered_batches + report.replayed_batches, 2);
        }
    }
}

#[test]
fn one_drain_that_hangs_delays_only_its_own_appends() {
    let sim = Sim::new(5);
    let mut shard = Setup::of(4).start(&sim);
    shard.rounds(2, 0..4, 100);
    let hang = sim.disk().inject(Fault::stall().of(IoOp::Write).on(dir(0)).for_ever());
    outlast(&mut shard);
    let waiting = shard.send(0..1, &[100], Ack::Durable);
    shard.rounds(5, 1..4, 100);
    assert!(waiting[0].reply.get().is_none());
    sim.disk().lift(hang);
    assert!(shard.settle(waiting).is_empty());
    shard.sleep(3_000);
    assert_resumed(shard);
}

/// Offers three times the ring while no drain can write.
fn overfilled(sim: &Sim) -> (Shard<'_>, Vec<Sent>) {
    let mut shard = Setup::of(8).start(sim);
    sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
    let mut sent = Vec::new();
    for _ in 0..32 {
        sent.extend(shard.send(0..8, &[3_000], Ack::Durable));
        shard.sleep(5);
        assert!(shard.stats().backlog_bytes <= RING, "{:?}", shard.stats());
    }
    assert_eq!(shard.stats().waiting_partitions, 8);
    let answered = sent.iter().filter(|sent| sent.reply.get().is_some()).count();
    assert!((32..sent.len() / 3).contains(&answered), "{answered}");
    (shard, sent)
}

#[test]
fn a_full_journal_gives_backpressure_with_a_bounded_backlog() {
    let sim = Sim::new(6);
    let (mut shard, sent) = overfilled(&sim);
    sim.disk().lift_all();
    assert!(shard.settle(sent).is_empty());
    assert!(shard.notices().is_empty() && shard.stats().waiting_partitions == 0);
    shard.assert_survives();
}

#[test]
fn a_full_journal_overwrites_nothing_that_is_not_drained() {
    let sim = Sim::new(7);
    let (mut shard, mut sent) = overfilled(&sim);
    sent.retain(|sent| sent.reply.get().is_some());
    assert!(shard.settle(sent).is_empty());
    let shard = shard.restart(|| {
        sim.disk().power_cut(1);
        sim.disk().lift_all();
    });
    shard.check();
}

#[test]
fn the_sync_of_a_roll_does_not_hide_a_failed_one() {
    let sim = Sim::new(1);
    let mut shard = Setup::of(1).start(&sim);
    shard.round(0..1, &[1 << 20], Ack::Written);
    sim.disk().inject(Fault::delay(Duration::from_secs(2)).of(IoOp::SetLen).on(".log"));
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(".log"));
    let mut sent = shard.send(0..1, &[100], Ack::Written);
    // The bypass ends during the roll, and entering the journal needs a sync.
    shard.sleep(1_500);
    sent.extend(shard.send(0..1, &[100], Ack::Written));
    shard.sleep(1_500);
    assert_eq!((shard.settle(sent).len(), shard.logs[0].watermarks().durable()), (2, 0));
    shard.reopen(0);
    shard.assert_survives();
}

#[test]
fn a_torn_drain_is_replayed_although_the_manifest_is_lost() {
    let sim = Sim::new(1);
    let mut shard = Setup::of(1).start(&sim);
    shard.rounds(3, 0..1, 1_000);
    let (bytes, at) = shard.models[0].batches[0].clone();
    let mut torn = as_stored(&bytes, PARTITION, 0, at.base_timestamp)[..512].to_vec();
    torn.resize(64 << 10, 0);
    let shard = shard.restart(|| {
        sim.disk().process_kill(1);
        sim.disk().put(dir(0) + "00000000000000000000.log", &torn).unwrap();
        sim.disk().put(dir(0) + "manifest", &[7; 8192]).unwrap();
    });
    assert_eq!(shard.reports[0].damage, [OpenDamage::Manifest]);
    shard.assert_survives();
}
