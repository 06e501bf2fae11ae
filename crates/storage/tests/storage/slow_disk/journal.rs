//! The automatic journal: when it engages, and when batches reach their segments.

use super::*;

impl Shard {
    fn is_in_its_segment(&self, partition: usize) -> bool {
        let file = self.sim.disk().contents(format!("/p{partition}/{:020}.log", 0)).unwrap();
        file_batches(&file).len() as u64 == self.logs[partition].watermarks().appended()
    }
}

#[test]
fn single_sends_cost_few_writes_over_any_number_of_partitions() {
    for partitions in [1, 2, 8, 500] {
        let shard = Shard::new(partitions, IOPS).automatic();
        shard.produce(0..partitions as usize, 1_000, Ack::Appended, 400);
        shard.run(4_000);
        let (writes, rate) = shard.run(1_000);
        assert!(writes <= 300 && rate > 3_200_000, "{partitions}: {writes} writes, {rate} bytes");
        assert_eq!(shard.journal.stats().is_on_standby, partitions == 1);
    }
}

#[test]
fn batches_of_10_kb_use_it_only_if_iops_are_short() {
    for (iops, is_used) in [(IOPS, true), (100_000, false)] {
        let shard = Shard::new(500, iops).automatic();
        shard.sim.disk().set_throughput(iops, iops * (BANDWIDTH / IOPS));
        shard.produce(0..500, 10_000, Ack::Appended, 250);
        shard.run(1_500);
        let before = shard.journal.stats().batches;
        shard.run(100);
        assert_eq!(shard.journal.stats().batches > before, is_used, "{iops}");
    }
}

#[test]
fn durable_producers_use_it_only_if_they_can_share_writes() {
    for (producers, is_used) in [(1, false), (16, true)] {
        let (shard, each) = (Shard::new(16, IOPS).automatic(), 16 / producers);
        (0..producers)
            .for_each(|at| _ = shard.produce(at * each..(at + 1) * each, 100, Ack::Durable, 200));
        shard.run(3_000);
        assert_eq!(shard.journal.stats().batches > 0, is_used, "{producers}");
    }
}

#[test]
fn a_flush_and_the_end_of_traffic_drain_it() {
    let shard = Shard::new(10, IOPS).automatic();
    shard.produce(2..10, 10, Ack::Appended, 1_000);
    shard.run(2_000);
    shard.logs[..2].iter().for_each(|log| _ = append(log, &batch(1, &[10]), Ack::Appended));
    shard.run(2_000);
    assert!((0..10).all(|partition| !shard.is_in_its_segment(partition)));
    shard.sim.run(shard.logs[0].flush(Ack::Written)).unwrap();
    assert_eq!([0, 1].map(|partition| shard.is_in_its_segment(partition)), [true, false]);
    shard.run(19_000);
    assert_eq!([1, 2].map(|partition| shard.is_in_its_segment(partition)), [true, false]);
    shard.is_stopped.set(true);
    shard.run(2_200);
    assert!((0..10).all(|partition| shard.is_in_its_segment(partition)));
}

#[test]
fn periodic_bursts_cost_no_more_writes_than_without_it() {
    for (pause, most) in [(3_000, 250), (25_000, 700)] {
        let (shard, bytes) = (Shard::new(600, IOPS).automatic(), batch(1, &[500]));
        let burst = || {
            let before = shard.sim.disk().count(IoOp::Write);
            for log in &shard.logs {
                append(log, &bytes, Ack::Appended);
                shard.run(1);
            }
            shard.run(pause);
            shard.sim.disk().count(IoOp::Write) - before
        };
        let writes = [(); 6].map(|()| burst());
        assert!(writes[5] <= most, "{pause}: {writes:?}");
    }
}

#[test]
fn it_engages_under_backpressure_on_a_very_slow_disk() {
    let shard = Shard::new(500, 250).automatic();
    (0..4).for_each(|at| _ = shard.produce(at * 125..(at + 1) * 125, 10_000, Ack::Appended, 2_000));
    let rates = (0..20).map(|_| shard.run(500).1);
    assert!(rates.skip(1).any(|rate| rate > 15_000_000));
}
