//! Snapshots of partitions whose batches are only in the journal.

use corelog_format::UnverifiedBatch;
use corelog_io::IoOp;
use corelog_io::sim::{Fault, Sim, errno};

use super::shard::Setup;
use crate::common::assert_same;

#[test]
fn a_snapshot_holds_the_durable_batches_that_a_poisoned_partition_could_not_drain() {
    for op in [IoOp::Write, IoOp::Sync] {
        let sim = Sim::new(1);
        let mut shard = Setup::of(1).start(&sim);
        shard.rounds(3, 0..1, 100);
        let drain = sim.disk().inject(Fault::fail(errno::EIO).of(op).on(".log").for_ever());
        // The drain of the first snapshot poisons the partition, and the second finds it poisoned.
        for _ in 0..2 {
            let snapshot = sim.run(async { shard.logs[0].snapshot().await }).unwrap();
            assert!(sim.disk().hits(drain) > 0 && shard.logs[0].fault().is_some(), "{op:?}");
            assert_eq!((snapshot.end().next_offset, snapshot.journaled().count()), (0, 3));
            for (held, (sent, appended)) in snapshot.journaled().zip(&shard.models[0].batches) {
                let (batch, _) = UnverifiedBatch::split_first(held).unwrap();
                assert_same(&batch.verify().unwrap(), sent, *appended);
            }
        }
    }
}
