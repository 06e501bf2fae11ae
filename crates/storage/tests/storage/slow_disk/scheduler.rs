//! The I/O scheduler's budget, fairness and backpressure.

use super::*;

fn take_max_latency(latencies: &LatenciesMs) -> u128 {
    latencies.take().into_iter().max().expect("no request has completed")
}

/// Returns a shard whose disk is saturated by four bulk producers, and their latencies. Partition 4
/// holds 24 MB that are not cached.
fn saturated_shard(iops: u64) -> (TestShard, Vec<LatenciesMs>) {
    let shard = TestShard::new(6, iops);
    let bytes = batch(1, &[60_000]);
    shard.sim.run(async {
        (0..400).for_each(|_| _ = append(&shard.logs[4], &bytes, Ack::Appended));
        shard.logs[4].flush(Ack::Durable).await.unwrap();
    });
    let bulk: Vec<_> =
        (0..4).map(|at| shard.spawn_producer(at..at + 1, 100_000, Ack::Appended, 200)).collect();
    shard.run_ms_and_measure_rates(600);
    bulk.iter().for_each(|latencies| latencies.borrow_mut().clear());
    (shard, bulk)
}

#[test]
fn bulk_producers_get_the_bandwidth_with_smooth_backpressure() {
    for iops in [250, DISK_IOPS_PER_SHARD] {
        let (shard, bulk) = saturated_shard(iops);
        let (_, rate) = shard.run_ms_and_measure_rates(500);
        assert!(rate > BANDWIDTH_BYTES_PER_SEC * 9 / 10, "{rate}");
        let slowest = bulk.iter().map(take_max_latency).max().unwrap();
        assert!(slowest <= 30, "{slowest} ms");
        assert!(shard.shared.bytes_in_flight() <= 1 << 20);
        assert!(shard.queue_stats(IoClass::Buffered).delay_us > 0);
        shard.is_stopped.set(true);
        shard.run_ms_and_measure_rates(120);
        assert!(
            shard.logs.iter().all(|log| log.watermarks().written() == log.watermarks().appended())
        );
    }
}

#[test]
fn a_durable_append_and_a_cold_poll_overtake_bulk_writes() {
    let (shard, _) = saturated_shard(DISK_IOPS_PER_SHARD);
    let durable = shard.spawn_producer(5..6, 100, Ack::Durable, 200);
    let log = shard.logs[4].clone();
    let mut offset = 300;
    let polls = shard.spawn_request_loop(async move || {
        offset = (offset + 293) % 300;
        assert_eq!(poll_one(&log, From::Offset(offset)).await.message_count, 1);
    });
    shard.run_ms_and_measure_rates(500);
    let slowest = [&durable, &polls].map(take_max_latency);
    assert!(slowest.iter().all(|millis| *millis <= 50), "{slowest:?}");
}

#[test]
fn io_classes_share_the_device_and_none_starves() {
    let (shard, _) = saturated_shard(DISK_IOPS_PER_SHARD);
    (0..4).for_each(|_| _ = shard.spawn_producer(5..6, 500_000, Ack::Written, 200));
    let log = shard.logs[4].clone();
    shard.spawn_request_loop(async move || {
        _ = scrub_and_count_damaged_and_repaired(&log, 1 << 30).await
    });
    let bytes = || {
        [IoClass::Awaited, IoClass::Buffered, IoClass::Scrub]
            .map(|class| shard.queue_stats(class).bytes)
    };
    let before = bytes();
    shard.run_ms_and_measure_rates(1_000);
    let percent = [0, 1, 2].map(|at| (bytes()[at] - before[at]) * 100 / BANDWIDTH_BYTES_PER_SEC);
    assert!(matches!(percent, [50..=65, 25..=35, 5..=11]), "{percent:?}");
}

#[test]
fn queued_appends_are_merged_into_larger_writes() {
    let shard = TestShard::new(100, DISK_IOPS_PER_SHARD);
    shard.spawn_producer(0..100, 1_000, Ack::Appended, 50);
    shard.run_ms_and_measure_rates(500);
    let (_, rate) = shard.run_ms_and_measure_rates(500);
    assert!(rate > 25_000_000, "{rate}");
    shard.is_stopped.set(true);
    shard.run_ms_and_measure_rates(150);
    for (number, log) in shard.logs.iter().enumerate() {
        let file = shard.sim.disk().contents(format!("/p{number}/{:020}.log", 0)).unwrap();
        assert_eq!(batch_offsets_in(&file).len() as u64, log.watermarks().appended());
    }
}

#[test]
fn a_hung_file_takes_no_bandwidth_from_the_others() {
    let (shard, bulk) = saturated_shard(DISK_IOPS_PER_SHARD);
    shard.sim.disk().inject(Fault::stall().of(IoOp::Write).on("/p0/").for_ever());
    shard.run_ms_and_measure_rates(1_200);
    bulk[0].borrow_mut().clear();
    let (_, rate) = shard.run_ms_and_measure_rates(300);
    assert!(rate > BANDWIDTH_BYTES_PER_SEC * 8 / 10 && bulk[0].borrow().is_empty(), "{rate}");
}

#[test]
fn a_high_latency_device_gets_a_deep_queue() {
    let sim = Sim::new(1);
    sim.disk().inject(Fault::delay(Duration::from_millis(15)).of(IoOp::Write).for_ever());
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let bytes = batch(1, &[1 << 20]);
        let began = sim.clock().elapsed();
        (0..96).for_each(|_| _ = append(&log, &bytes, Ack::Appended));
        log.flush(Ack::Written).await.unwrap();
        let took = sim.clock().elapsed() - began;
        assert!(took < Duration::from_millis(300), "{took:?}");
    });
}
