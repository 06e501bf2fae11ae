//! When the automatic journal becomes active, and when journaled batches are written to their
//! segments.

use super::*;

impl TestShard {
    fn has_all_batches_in_segment(&self, partition: usize) -> bool {
        let file = self.sim.disk().contents(format!("/p{partition}/{:020}.log", 0)).unwrap();
        batch_offsets_in(&file).len() as u64 == self.logs[partition].watermarks().appended()
    }
}

#[test]
fn single_message_sends_need_few_writes_for_any_number_of_partitions() {
    for partitions in [1, 2, 8, 500] {
        let shard = TestShard::new(partitions, DISK_IOPS_PER_SHARD).with_automatic_journal();
        shard.spawn_producer(0..partitions as usize, 1_000, Ack::Appended, 400);
        shard.run_ms_and_measure_rates(4_000);
        let (writes, rate) = shard.run_ms_and_measure_rates(1_000);
        assert!(writes <= 300 && rate > 3_200_000, "{partitions}: {writes} writes, {rate} bytes");
        assert_eq!(shard.journal.stats().is_on_standby, partitions == 1);
    }
}

#[test]
fn batches_of_10_kb_use_the_journal_only_if_iops_are_scarce() {
    for (iops, is_used) in [(DISK_IOPS_PER_SHARD, true), (100_000, false)] {
        let shard = TestShard::new(500, iops).with_automatic_journal();
        shard
            .sim
            .disk()
            .set_throughput(iops, iops * (BANDWIDTH_BYTES_PER_SEC / DISK_IOPS_PER_SHARD));
        shard.spawn_producer(0..500, 10_000, Ack::Appended, 250);
        shard.run_ms_and_measure_rates(1_500);
        let before = shard.journal.stats().batches;
        shard.run_ms_and_measure_rates(100);
        assert_eq!(shard.journal.stats().batches > before, is_used, "{iops}");
    }
}

#[test]
fn durable_appends_use_the_journal_unless_they_are_large_or_rare() {
    for (bytes, pause_us, is_used) in
        [(100, 200, true), (60_000, 200, true), (70_000, 200, false), (100, 1_100_000, false)]
    {
        let shard = TestShard::new(1, DISK_IOPS_PER_SHARD).with_automatic_journal();
        shard.spawn_producer(0..1, bytes, Ack::Durable, pause_us);
        shard.run_ms_and_measure_rates(200 + pause_us / 10);
        shard.run_ms_and_measure_rates(500);
        assert_eq!(shard.journal.stats().batches > 0, is_used, "{bytes} bytes, {pause_us} us");
    }
}

#[test]
fn many_durable_producers_share_the_writes_of_a_slow_disk() {
    let shard = TestShard::new(500, DISK_IOPS_PER_SHARD).with_automatic_journal();
    for producer in 0..125 {
        shard.spawn_producer(4 * producer..4 * producer + 4, 1_000, Ack::Durable, 200);
    }
    shard.run_ms_and_measure_rates(3_000);
    let (writes, bytes) = shard.run_ms_and_measure_rates(5_000);
    let sends = bytes / batch(1, &[1_000]).len() as u64;
    assert!(sends >= 20 * writes, "{sends} sends in {writes} writes");
}

#[test]
fn a_few_durable_producers_all_share_each_write_of_a_slow_disk() {
    let shard = TestShard::new(8, DISK_IOPS_PER_SHARD).with_automatic_journal();
    for producer in 0..8 {
        shard.spawn_producer(producer..producer + 1, 100, Ack::Durable, 10 * producer as u64);
    }
    shard.run_ms_and_measure_rates(1_000);
    let (writes, bytes) = shard.run_ms_and_measure_rates(500);
    let sends = bytes / batch(1, &[100]).len() as u64;
    assert!(sends >= 7 * writes, "{sends} sends in {writes} writes");
}

#[test]
fn a_partition_with_mixed_levels_stays_in_the_journal() {
    let shard = TestShard::new(1, DISK_IOPS_PER_SHARD).with_automatic_journal();
    shard.spawn_producer(0..1, 100, Ack::Durable, 2_000);
    shard.spawn_producer(0..1, 100, Ack::Appended, 2_000);
    shard.run_ms_and_measure_rates(1_000);
    let unjournaled = || shard.shared.counts().batches - shard.journal.stats().batches;
    let before = unjournaled();
    shard.run_ms_and_measure_rates(500);
    assert_eq!(unjournaled(), before);
}

#[test]
fn a_flush_or_the_end_of_traffic_drains_the_journal() {
    let shard = TestShard::new(10, DISK_IOPS_PER_SHARD).with_automatic_journal();
    shard.spawn_producer(2..10, 10, Ack::Appended, 1_000);
    shard.run_ms_and_measure_rates(2_000);
    shard.logs[..2].iter().for_each(|log| _ = append(log, &batch(1, &[10]), Ack::Appended));
    shard.run_ms_and_measure_rates(2_000);
    assert!((0..10).all(|partition| !shard.has_all_batches_in_segment(partition)));
    shard.sim.run(shard.logs[0].flush(Ack::Written)).unwrap();
    assert_eq!([0, 1].map(|partition| shard.has_all_batches_in_segment(partition)), [true, false]);
    shard.run_ms_and_measure_rates(19_000);
    assert_eq!([1, 2].map(|partition| shard.has_all_batches_in_segment(partition)), [true, false]);
    shard.is_stopped.set(true);
    shard.run_ms_and_measure_rates(2_200);
    assert!((0..10).all(|partition| shard.has_all_batches_in_segment(partition)));
}

#[test]
fn periodic_bursts_need_a_bounded_number_of_writes_with_the_automatic_journal() {
    for (pause, max_writes) in [(3_000, 250), (25_000, 700)] {
        let shard = TestShard::new(600, DISK_IOPS_PER_SHARD).with_automatic_journal();
        let bytes = batch(1, &[500]);
        let burst = || {
            let before = shard.sim.disk().count(IoOp::Write);
            for log in &shard.logs {
                append(log, &bytes, Ack::Appended);
                shard.run_ms_and_measure_rates(1);
            }
            shard.run_ms_and_measure_rates(pause);
            shard.sim.disk().count(IoOp::Write) - before
        };
        let writes = [(); 6].map(|()| burst());
        assert!(writes[5] <= max_writes, "{pause}: {writes:?}");
    }
}

#[test]
fn the_journal_activates_under_backpressure_on_a_very_slow_disk() {
    let shard = TestShard::new(500, 250).with_automatic_journal();
    (0..4).for_each(|at| {
        _ = shard.spawn_producer(at * 125..(at + 1) * 125, 10_000, Ack::Appended, 2_000)
    });
    let rates = (0..20).map(|_| shard.run_ms_and_measure_rates(500).1);
    assert!(rates.skip(1).any(|rate| rate > 15_000_000));
}
