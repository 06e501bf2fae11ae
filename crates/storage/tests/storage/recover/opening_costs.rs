//! The I/O cost of opening a partition. It does not depend on the number of segments, includes no
//! write after a clean close, and needs few reads even if the whole index is wrong.

use crate::common::*;

const COUNTED_IO_OPS: [IoOp; 13] = [
    IoOp::Open,
    IoOp::Lock,
    IoOp::Read,
    IoOp::Write,
    IoOp::Sync,
    IoOp::Allocate,
    IoOp::SetLen,
    IoOp::Close,
    IoOp::CreateDir,
    IoOp::List,
    IoOp::SyncDir,
    IoOp::Rename,
    IoOp::Remove,
];

/// Opens the log. Returns the number of disk operations of each kind in `COUNTED_IO_OPS`, and the
/// number of bytes read.
fn op_counts_and_bytes_read_by_open(sim: &Sim, config: &LogConfig) -> ([u64; 13], u64) {
    let now = || (COUNTED_IO_OPS.map(|op| sim.disk().count(op)), sim.disk().bytes(IoOp::Read));
    let before = now();
    let log = sim.run(open(sim.platform(), config.clone()));
    let after = now();
    drop(log);
    sim.disk().process_kill(0);
    (std::array::from_fn(|op| after.0[op] - before.0[op]), after.1 - before.1)
}

/// Returns a simulator with a closed log of `count` segments. Each has one batch, except that the
/// engine has appended another to the last.
fn sim_with_closed_log(count: u64) -> Sim {
    let sim = sim_with_segments(count);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        assert_eq!(log.watermarks().appended(), count);
        append_and_flush(&log, &batch(1, &[1_000]), Ack::Durable).await;
        log.close().await.unwrap();
        assert_eq!(log.stats().segments as u64, count);
    });
    sim
}

#[test]
fn the_cost_of_opening_does_not_depend_on_the_number_of_segments() {
    let costs = [1, 10, 100, 1_000].map(|count| {
        let sim = sim_with_closed_log(count);
        let closed = op_counts_and_bytes_read_by_open(&sim, &LogConfig::default());
        // Also measure after a kill, which leaves batches above the mark.
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            append_and_flush(&log, &batch(1, &[1_000]), Ack::Written).await;
            append_and_flush(&log, &batch(2, &[1_000]), Ack::Written).await;
        });
        sim.disk().process_kill(1);
        (closed, op_counts_and_bytes_read_by_open(&sim, &LogConfig::default()))
    });
    assert_eq!(costs[0], costs[1]);
    assert_eq!(costs[0], costs[2]);
    assert_eq!(costs[0], costs[3]);
}

#[test]
fn opening_a_cleanly_closed_log_writes_nothing() {
    let sim = sim_with_closed_log(3);
    let (ops, _) = op_counts_and_bytes_read_by_open(&sim, &LogConfig::default());
    for (op, count) in COUNTED_IO_OPS.into_iter().zip(ops) {
        let changes =
            !matches!(op, IoOp::Open | IoOp::Read | IoOp::SetLen | IoOp::Close | IoOp::List);
        assert!(!changes || count == 0, "{op:?}: {count}");
    }
    assert!(ops.iter().sum::<u64>() < 20, "{ops:?}");
}

/// After a crash, ten thousand partitions may be opened at once, so every unnecessary sync matters.
#[test]
fn opening_after_a_kill_syncs_the_log_and_stores_the_mark() {
    let sim = sim_with_closed_log(3);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[1_000]), Ack::Written).await;
    });
    sim.disk().process_kill(1);
    let (ops, _) = op_counts_and_bytes_read_by_open(&sim, &LogConfig::default());
    let count = |op| ops[COUNTED_IO_OPS.iter().position(|known| *known == op).unwrap()];
    // One write for the log's blocks, and one for the manifest slot.
    assert_eq!((count(IoOp::Write), count(IoOp::Sync), count(IoOp::SyncDir)), (2, 1, 0), "{ops:?}");
}

#[test]
fn an_entirely_wrong_index_costs_only_a_few_extra_reads() {
    let config = LogConfig { index_step: 4096, ..LogConfig::default() };
    let sim = Sim::new(2);
    let model = write_closed_log(&sim, config.clone(), &[3_900; 1_000]);
    let (intact_index_ops, _) = op_counts_and_bytes_read_by_open(&sim, &config);
    let bytes = sim.disk().contents(index_file(0)).unwrap();
    assert!(bytes.len() > 24 * 900);
    change_index_entries(&sim, &index_file(0), |entry| entry.position += 1);
    let (wrong_index_ops, read) = op_counts_and_bytes_read_by_open(&sim, &config);
    let reads = wrong_index_ops[2] - intact_index_ops[2];
    assert!((5..25).contains(&reads), "{reads} reads of {} entries", bytes.len() / 24);
    assert!(read < 16 << 20, "{read} bytes read of 4 MiB");
    sim.run(async {
        let log = open(sim.platform(), config.clone()).await;
        assert_eq!(log.watermarks().appended(), model.end_offset());
        // The recovery scan has rebuilt the index.
        let before = log.stats().disk_read_bytes;
        poll_one(&log, From::Offset(500)).await;
        assert!(log.stats().disk_read_bytes - before < 100_000);
    });
}
