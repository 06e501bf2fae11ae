//! The number, position and length of the disk writes that appends cause.

use crate::common::*;

const MIB: u64 = 1 << 20;

/// Returns the position and length of each `op` on the first segment.
fn traced_positions_and_lengths(sim: &Sim, op: IoOp) -> Vec<(u64, u64)> {
    let events = sim.disk().trace().into_iter();
    let events = events.filter(|event| event.op == op && event.path == log_file(0));
    events.map(|event| (event.at.unwrap(), event.len as u64)).collect()
}

#[test]
fn streaming_writes_and_allocations_are_aligned_to_the_maximum_write_size() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let long = batch(2, &[700_000]);
        let mut model = LogModel::default();
        model.append(&log, batch(1, &[13_000]), Ack::Written).await;
        let replies: Vec<AppendReply> =
            (0..40).map(|_| append(&log, &long, Ack::Written)).collect();
        log.flush(Ack::Written).await.unwrap();
        let writes = traced_positions_and_lengths(sim, IoOp::Write);
        assert!(writes.iter().all(|(at, len)| at % MIB + len <= MIB), "{writes:?}");
        assert!(writes.iter().filter(|(_, len)| *len == MIB).count() >= 20, "{writes:?}");
        let lengths = traced_positions_and_lengths(sim, IoOp::Allocate);
        let [.., (before, _), (last, _)] = lengths[..] else { panic!("{lengths:?}") };
        assert!(before.is_multiple_of(MIB) && (last - before).is_power_of_two(), "{lengths:?}");
        replies.iter().for_each(|reply| model.push(long.clone(), reply.ok().unwrap()));
        model.assert_matches(&log, &mut Rng::new(1)).await;
    });
}

#[test]
fn a_single_batch_below_the_write_size_takes_one_write_at_any_position() {
    simulate(2, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_batches(&log, 0..6, &[700_000], Ack::Written).await;
        assert_eq!(log.stats().writes, 6);
    });
}

/// Returns the number of writes caused by ten bursts of twenty small batches, after one warm-up
/// burst.
fn count_writes_for_append_bursts(flush_after: Duration) -> u64 {
    simulate(3, async |sim| {
        let config =
            LogConfig { flush_after, preallocate_segments: true, ..small_segment_config() };
        let log = open(sim.platform(), config).await;
        let mut writes = Vec::new();
        for _ in 0..11 {
            (0..20).for_each(|tag| drop(append(&log, &batch(tag, &[1000]), Ack::Appended)));
            log.flush(Ack::Written).await.unwrap();
            sim.clock().sleep(2 * flush_after).await;
            writes.push(log.stats().writes);
        }
        writes[10] - writes[0]
    })
}

#[test]
fn recurring_append_bursts_take_one_write_each_only_if_the_flush_interval_is_short() {
    assert_eq!(count_writes_for_append_bursts(Duration::from_millis(5)), 10);
    assert!(count_writes_for_append_bursts(Duration::from_secs(1)) >= 20);
}

#[test]
fn large_durable_batches_are_written_once() {
    simulate(9, async |sim| {
        let log =
            open(sim.platform(), LogConfig { enforce_fsync: true, ..LogConfig::default() }).await;
        append_batches(&log, 0..20, &[1_000_000], Ack::Durable).await;
        let stats = log.stats();
        assert!(stats.bytes_written <= stats.bytes * 11 / 10, "{stats:?}");
    });
}
