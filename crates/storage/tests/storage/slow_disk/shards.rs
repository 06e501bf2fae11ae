//! Up to 64 shards on one device, and shards with two devices.

use super::*;

/// The IOPS and bytes per second of a default cloud volume.
const VOLUME_IOPS_AND_BANDWIDTH: (u64, u64) = (3_000, 125 << 20);

struct TestServer {
    sim: Rc<Sim>,
    shards: Vec<TestShard>,
    /// The number of partitions per shard that receive load. Each shard has one extra partition,
    /// which is reserved for measuring the latency of durable appends.
    loaded_partitions_per_shard: usize,
}

impl TestServer {
    fn new(shards: usize, partitions: usize) -> TestServer {
        let sim = Rc::new(Sim::new(shards as u64));
        let devices = Devices::default();
        let partitions_per_shard = partitions.div_ceil(shards);
        let first = |shard: usize| (shard * (partitions_per_shard + 1)) as u64;
        let shards = (0..shards)
            .map(|at| TestShard::with_devices(Rc::clone(&sim), &devices, first(at)..first(at + 1)))
            .collect();
        sim.disk().set_throughput(VOLUME_IOPS_AND_BANDWIDTH.0, VOLUME_IOPS_AND_BANDWIDTH.1);
        TestServer { sim, shards, loaded_partitions_per_shard: partitions_per_shard }
    }

    /// Starts one producer of 500 KB batches per partition.
    fn spawn_bulk_producers(&self, ack: Ack) {
        for shard in &self.shards {
            (0..self.loaded_partitions_per_shard)
                .for_each(|at| _ = shard.spawn_producer(at..at + 1, 500_000, ack, 200));
        }
    }

    /// Runs the simulation for `millis`. Returns the median latency of a small durable append in
    /// milliseconds, and the bytes that each shard has written.
    fn measure_latency_and_bytes_written(&self, millis: u64) -> (u128, Vec<u64>) {
        let written = || self.shards.iter().map(|shard| shard.shared.counts().bytes_written);
        let before: Vec<_> = written().collect();
        let extra = self.loaded_partitions_per_shard;
        let durable = self.shards[0].spawn_producer(extra..extra + 1, 100, Ack::Durable, 200);
        self.shards[0].run_ms_and_measure_rates(millis);
        let mut latencies = durable.take();
        latencies.sort_unstable();
        let median = latencies.get(latencies.len() / 2).copied().unwrap_or(u128::MAX);
        (median, written().zip(before).map(|(after, before)| after - before).collect())
    }

    fn bytes_in_flight(&self) -> usize {
        self.shards.iter().map(|shard| shard.shared.bytes_in_flight()).sum()
    }
}

#[test]
fn bulk_producers_saturate_the_device_without_delaying_a_small_append() {
    for (shards, ack) in
        [(1, Ack::Written), (8, Ack::Appended), (24, Ack::Written), (64, Ack::Appended)]
    {
        let server = TestServer::new(shards, 32);
        server.spawn_bulk_producers(ack);
        server.shards[0].run_ms_and_measure_rates(600);
        let (median, written) = server.measure_latency_and_bytes_written(500);
        let percent = 200 * written.iter().sum::<u64>() / VOLUME_IOPS_AND_BANDWIDTH.1;
        assert!(median <= 60 && percent >= 90, "{shards} shards: {median} ms, {percent} %");
    }
}

#[test]
fn a_second_shard_does_not_lengthen_the_queue_of_a_slow_device() {
    let in_flight = [1, 2].map(|shards| {
        let server = TestServer::new(shards, 8);
        server.spawn_bulk_producers(Ack::Appended);
        server.shards[0].run_ms_and_measure_rates(600);
        let sample = |_| {
            server.shards[0].run_ms_and_measure_rates(10);
            server.bytes_in_flight()
        };
        (0..30).map(sample).sum::<usize>()
    });
    assert!(in_flight[1] < in_flight[0] * 5 / 4, "{in_flight:?}");
}

#[test]
fn small_appends_across_many_partitions_keep_their_rate_and_low_latency() {
    for shards in [8, 64] {
        let server = TestServer::new(shards, 256);
        let produce = |shard: &TestShard| {
            shard.run_ms_and_measure_rates(1);
            let partitions = 0..server.loaded_partitions_per_shard;
            shard.spawn_producer(partitions, 1_000, Ack::Appended, 250 * shards as u64)
        };
        let sends: Vec<_> = server.shards.iter().map(produce).collect();
        let sent = || sends.iter().map(|latencies| latencies.take().len()).sum::<usize>();
        server.shards[0].run_ms_and_measure_rates(1_000);
        let (writes, _) = server.shards[0].run_ms_and_measure_rates(1_000);
        assert!(writes <= 1_000, "{shards} shards: {writes} writes per second");
        sent();
        let (median, _) = server.measure_latency_and_bytes_written(1_000);
        // A durable append waits for the device twice: once for its write and once for its sync.
        let sent = sent();
        assert!(median <= 2 * 8 && sent >= 3_900, "{shards} shards: {median} ms, {sent} sends");
    }
}

#[test]
fn latency_settles_after_the_device_gets_ten_times_slower() {
    for shards in [1, 64] {
        let server = TestServer::new(shards, 8);
        server.spawn_bulk_producers(Ack::Appended);
        server.shards[0].run_ms_and_measure_rates(600);
        let (iops, bandwidth) = VOLUME_IOPS_AND_BANDWIDTH;
        server.sim.disk().set_throughput(iops / 10, bandwidth / 10);
        server.shards[0].run_ms_and_measure_rates(2_000);
        let (median, _) = server.measure_latency_and_bytes_written(1_000);
        // At the reduced bandwidth, a single 500 KB write takes 40 ms.
        assert!(median <= 130, "{shards} shards: {median} ms");
        let in_flight = server.bytes_in_flight();
        assert!(in_flight <= 1 << 20, "{shards} shards: {in_flight}");
    }
}

#[test]
fn a_very_slow_device_is_not_mistaken_for_a_hung_one() {
    let server = TestServer::new(32, 32);
    server.sim.disk().set_throughput(100, 4 << 20);
    server.spawn_bulk_producers(Ack::Written);
    server.shards[0].run_ms_and_measure_rates(4_000);
    for _ in 0..10 {
        server.shards[0].run_ms_and_measure_rates(100);
        assert!(server.bytes_in_flight() <= 2 << 20, "{}", server.bytes_in_flight());
    }
}

#[test]
fn shards_get_equal_bandwidth_whatever_their_load() {
    let server = TestServer::new(8, 64);
    for (number, shard) in server.shards.iter().enumerate() {
        (0..=number)
            .for_each(|at| _ = shard.spawn_producer(at..at + 1, 300_000, Ack::Appended, 200));
    }
    server.shards[0].run_ms_and_measure_rates(500);
    let (_, written) = server.measure_latency_and_bytes_written(1_000);
    let least = written.iter().min().unwrap();
    let most = written.iter().max().unwrap();
    assert!(10 * least >= 8 * most, "{written:?}");
}

#[test]
fn a_hung_file_of_an_idle_shard_does_not_hold_the_io_budget() {
    let server = TestServer::new(2, 2);
    server.sim.disk().inject(Fault::stall().of(IoOp::Write).on("/p2/").for_ever());
    append(&server.shards[1].logs[0], &batch(1, &[4_000_000]), Ack::Written);
    server.shards[0].run_ms_and_measure_rates(100);
    server.shards[0].spawn_producer(0..1, 500_000, Ack::Appended, 200);
    server.shards[0].run_ms_and_measure_rates(500);
    let (_, rate) = server.shards[0].run_ms_and_measure_rates(300);
    assert!(rate > VOLUME_IOPS_AND_BANDWIDTH.1 * 8 / 10, "{rate}");
}

#[test]
fn a_slow_or_hung_second_device_does_not_delay_the_first() {
    for is_hung in [false, true] {
        let sim = Rc::new(Sim::new(2));
        sim.disk().buffers().set_limit(48 << 20);
        sim.disk().add_device("/", 100, 4 << 20);
        sim.disk().add_device("/p0", VOLUME_IOPS_AND_BANDWIDTH.0, VOLUME_IOPS_AND_BANDWIDTH.1);
        let shard = TestShard::with_devices(sim, &Devices::default(), 0..9);
        for number in 1..9 {
            if is_hung {
                let stall = Fault::stall().of(IoOp::Write).on(format!("/p{number}/"));
                shard.sim.disk().inject(stall.for_ever());
            }
            shard.spawn_producer(number..number + 1, 8_000_000, Ack::Written, 200);
        }
        shard.run_ms_and_measure_rates(3_000);
        let latencies = shard.spawn_producer(0..1, 100_000, Ack::Durable, 200);
        shard.run_ms_and_measure_rates(300);
        let latencies = latencies.take();
        assert!(
            latencies.len() > 80 && latencies.iter().all(|millis| *millis <= 10),
            "{latencies:?}"
        );
    }
}
