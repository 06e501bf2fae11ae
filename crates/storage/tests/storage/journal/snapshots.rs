//! Snapshots of partitions whose batches are only in the journal.

use corelog_format::UnverifiedBatch;
use corelog_storage::MANIFEST_FILE;

use super::test_shard::ShardSetup;
use crate::common::*;

#[test]
fn a_snapshot_includes_durable_batches_that_a_poisoned_partition_could_not_drain() {
    for op in [IoOp::Write, IoOp::Sync] {
        let sim = Sim::new(1);
        let mut shard = ShardSetup::new(1).start(&sim);
        shard.append_rounds(3, 0..1, 100);
        let drain = fail_all(&sim, errno::EIO, op, ".log");
        // The first snapshot triggers a drain, which fails and poisons the partition. The second
        // snapshot finds the partition already poisoned.
        for _ in 0..2 {
            let snapshot = sim.run(async { shard.logs[0].snapshot().await }).unwrap();
            assert!(sim.disk().hits(drain) > 0 && shard.logs[0].fault().is_some(), "{op:?}");
            assert_eq!((snapshot.end().next_offset, snapshot.journaled().count()), (0, 3));
            for (held, (sent, appended)) in snapshot.journaled().zip(&shard.models[0].batches) {
                let (batch, _) = UnverifiedBatch::split_first(held).unwrap();
                assert_same_batch(&batch.verify().unwrap(), sent, *appended);
            }
        }
    }
}

/// The first batch is durable in the segment, above the stored durable mark. After a failed sync
/// the segment also holds the three journaled batches, but cannot make them durable.
#[test]
fn a_snapshot_includes_all_durable_batches_after_reopening_on_a_full_disk() {
    for (op, enforce_fsync) in [(IoOp::Write, false), (IoOp::Write, true), (IoOp::Sync, false)] {
        let sim = Sim::new(1);
        let mut shard = ShardSetup::new(1).enforcing_fsync(enforce_fsync).start(&sim);
        let full = || Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever();
        sim.disk().inject(full().on(MANIFEST_FILE));
        shard.append_rounds(1, 0..1, 100);
        drop(sim.run(async { shard.logs[0].snapshot().await }));
        shard.append_rounds(3, 0..1, 100);
        assert_eq!(shard.stats().batches, 4);
        let drain = fail_all(&sim, errno::EIO, op, ".log");
        drop(sim.run(async { shard.logs[0].snapshot().await }));
        assert!(shard.logs[0].fault().is_some(), "{op:?}, enforce_fsync {enforce_fsync}");
        sim.disk().lift(drain);
        sim.disk().inject(full());
        for _ in 0..2 {
            shard.reopen(0);
            shard.assert_all_partitions_match_models();
            let snapshot = sim.run(async { shard.logs[0].snapshot().await }).unwrap();
            let held = (snapshot.end().next_offset, snapshot.journaled().count());
            assert_eq!(held, (1, 3), "{op:?}, enforce_fsync {enforce_fsync}");
        }
    }
}

/// Recovery cannot know which batches above the stored mark were acknowledged as durable, so the
/// snapshot must include them all.
#[test]
fn a_snapshot_includes_all_recovered_batches_after_restarting_on_a_full_disk() {
    let sim = Sim::new(1);
    let config = LogConfig { enforce_fsync: true, ..LogConfig::default() };
    let model = append_batches_and_kill(&sim, config, &[100; 3]);
    sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever());
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        assert!(log.fault().is_some() && log.watermarks().durable() < model.end_offset());
        assert_eq!(log.snapshot().await.unwrap().end().next_offset, model.end_offset());
    });
}
