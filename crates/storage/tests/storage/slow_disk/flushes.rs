//! Bulk appends to a device with a large write cache.

use super::*;

const MB: u64 = 1_000_000;

/// Two shards with two partitions each, on a device that writes 1 GB/s into its cache.
fn two_shards(flush_bytes_per_second: Option<u64>) -> [TestShard; 2] {
    let sim = Rc::new(Sim::new(1));
    let devices = Devices::default();
    let shards = [0..2, 2..4].map(|logs| TestShard::with_devices(Rc::clone(&sim), &devices, logs));
    sim.disk().set_throughput(100_000, 1_000 * MB);
    flush_bytes_per_second.into_iter().for_each(|rate| sim.disk().set_flush_rate(rate));
    shards
}

/// What a load of 1 MB batches, with one producer per partition, has achieved.
struct Outcome {
    slowest_ms: u128,
    final_sync_ms: u128,
    /// Includes the final sync.
    bytes_per_second: u64,
    syncs: u64,
}

fn append_for(shards: &[TestShard; 2], millis: u64) -> Outcome {
    let sim = &shards[0].sim;
    let began = shards[0].sim.clock().elapsed();
    let produce = |(shard, at): (&TestShard, usize)| {
        shard.spawn_producer(at..at + 1, MB as usize, Ack::Written, 0)
    };
    let latencies: Vec<_> = shards.iter().flat_map(|it| [(it, 0), (it, 1)]).map(produce).collect();
    shards[0].run_ms_and_measure_rates(millis);
    shards.iter().for_each(|shard| shard.is_stopped.set(true));
    let stopped = sim.clock().elapsed();
    let syncs = shards.iter().map(|it| it.shared.counts().syncs).sum();
    for log in shards.iter().flat_map(|shard| &shard.logs) {
        sim.run(log.flush(Ack::Durable)).unwrap();
    }
    let ended = sim.clock().elapsed();
    let bytes: u64 = shards.iter().map(|shard| shard.shared.counts().bytes).sum();
    Outcome {
        slowest_ms: latencies.iter().flat_map(|it| it.take()).max().unwrap(),
        final_sync_ms: (ended - stopped).as_millis(),
        bytes_per_second: bytes * 1_000 / (ended - began).as_millis() as u64,
        syncs,
    }
}

#[test]
fn no_flush_is_long_not_even_the_first_and_the_rate_is_the_devices() {
    // A device that blocks during flushes needs 1 ms to write and 4 ms to flush each megabyte.
    for (blocks, device_rate) in [(true, 200 * MB), (false, 250 * MB)] {
        let shards = two_shards(Some(250 * MB));
        if blocks {
            shards[0].sim.disk().block_during_flushes();
        }
        let Outcome { slowest_ms, final_sync_ms, bytes_per_second, .. } = append_for(&shards, 700);
        assert!(slowest_ms <= 100 && final_sync_ms <= 150, "{slowest_ms}, {final_sync_ms} ms");
        assert!(bytes_per_second >= device_rate / 100 * 88, "{blocks}: {bytes_per_second} B/s");
    }
}

#[test]
fn cheap_flushes_become_rare() {
    let Outcome { bytes_per_second, syncs, .. } = append_for(&two_shards(None), 300);
    assert!(syncs <= 6 && bytes_per_second >= 950 * MB, "{syncs} syncs, {bytes_per_second} B/s");
}

#[test]
fn flushes_that_are_slow_whatever_their_size_do_not_throttle_appends() {
    let shards = two_shards(None);
    shards[0].sim.disk().set_throughput(100_000, 200 * MB);
    let slow = Fault::delay(Duration::from_millis(150));
    shards[0].sim.disk().inject(slow.of(IoOp::Sync).for_ever());
    append_for(&shards, 700);
    shards.iter().for_each(|shard| shard.is_stopped.set(false));
    let sends = shards[0].spawn_producer(0..2, MB as usize, Ack::Appended, 0);
    shards[0].run_ms_and_measure_rates(500);
    assert!(sends.take().len() >= 90);
}

#[test]
fn a_hung_sync_stops_neither_the_appends_nor_the_flushes_of_other_partitions() {
    let [shard, _] = two_shards(Some(500 * MB));
    shard.sim.disk().inject(Fault::stall().of(IoOp::Sync).on("/p0/").for_ever());
    shard.spawn_producer(0..1, MB as usize, Ack::Written, 10_000);
    shard.run_ms_and_measure_rates(70);
    assert_eq!(shard.shared.counts().syncs, 1);
    let sends = shard.spawn_producer(1..2, MB as usize, Ack::Written, 10_000);
    shard.run_ms_and_measure_rates(400);
    let sent = sends.take().len();
    let synced = shard.logs[1].watermarks().durable();
    assert!(sent >= 20 && synced >= 10, "{sent} sent, {synced} synced");
}

#[test]
fn a_file_whose_syncs_take_half_a_minute_slows_other_partitions_only_briefly() {
    let [shard, _] = two_shards(None);
    let slow = Fault::delay(Duration::from_secs(30));
    shard.sim.disk().inject(slow.of(IoOp::Sync).on("/p0/").for_ever());
    for _ in 0..2 {
        shard.run_ms_and_measure_rates(31_000);
        (0..5).for_each(|_| _ = append(&shard.logs[0], &batch(1, &[MB as usize]), Ack::Written));
    }
    shard.run_ms_and_measure_rates(100);
    assert_eq!(shard.shared.counts().syncs, 2);
    let sends = shard.spawn_producer(1..2, MB as usize, Ack::Written, 50_000);
    shard.run_ms_and_measure_rates(3_000);
    let sent = sends.take().len();
    assert!(sent >= 30, "{sent}");
}
