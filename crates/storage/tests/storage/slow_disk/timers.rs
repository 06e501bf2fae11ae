//! The timers that write and sync the batches for which no append waits.

use corelog_io::sim::Fault;

use super::*;

const INTERVAL: Option<Duration> = Some(Duration::from_secs(5));

fn timed(partitions: u64, iops: u64) -> Shard {
    let shard = Shard::new(partitions, iops);
    shard.shared.set_sync_interval(INTERVAL);
    shard
}

fn append_to_each(logs: &[Log]) {
    logs.iter().for_each(|log| drop(append(log, &batch(1, &[100]), Ack::Appended)));
}

fn durable(logs: &[Log]) -> Vec<u64> {
    logs.iter().map(|log| log.watermarks().durable()).collect()
}

fn age_ms(shard: &Shard) -> u64 {
    shard.shared.unsynced_age_us() / 1000
}

#[test]
fn a_lone_batch_is_synced_once_after_the_interval_even_with_a_long_flush_after() {
    for is_journaled in [false, true] {
        let shard = timed(0, IOPS);
        let (sim, journal) = (&shard.sim, shard.journal.clone());
        if is_journaled {
            let mut config = JournalConfig::new("/0.journal".into(), 1 << 20, 1);
            config.direct_partitions = 0;
            sim.run(journal.create(&config)).unwrap();
            journal.start();
        }
        let config = LogConfig { flush_after: Duration::from_secs(60), ..LogConfig::default() };
        let opening = Log::open_journaled(shard.shared.clone(), journal, place(), config);
        let logs = [sim.run(opening).unwrap().0];
        let syncs = sim.disk().count(IoOp::Sync);
        append_to_each(&logs);
        shard.run(4_900);
        assert_eq!(durable(&logs), [0]);
        assert!((4_800..=4_900).contains(&age_ms(&shard)), "{}", age_ms(&shard));
        shard.run(200);
        assert_eq!((durable(&logs), shard.shared.unsynced_age_us()), (vec![1], 0));
        assert_eq!(sim.disk().count(IoOp::Sync), syncs + 1);
        assert_eq!(shard.journal.stats().batches, u64::from(is_journaled));

        shard.run(2_000);
        sim.disk().clear_trace();
        shard.run(100_000);
        assert_eq!(sim.disk().trace(), [], "an idle shard does no I/O");
    }
}

#[test]
fn without_the_timer_the_age_grows_until_a_flush_or_a_close() {
    let shard = Shard::new(2, IOPS);
    for log in shard.logs.chunks(1) {
        append_to_each(log);
        shard.run(60_400);
    }
    assert_eq!((durable(&shard.logs), age_ms(&shard) / 1000), (vec![0, 0], 120));
    shard.sim.run(shard.logs[0].flush(Ack::Durable)).unwrap();
    assert_eq!(age_ms(&shard) / 1000, 60);
    shard.sim.run(shard.logs[1].close()).unwrap();
    assert_eq!(shard.shared.unsynced_age_us(), 0);
}

#[test]
fn a_steady_stream_costs_one_sync_per_interval() {
    let shard = timed(1, IOPS);
    shard.produce(0..1, 100, Ack::Appended, 3_000);
    for _ in 0..160 {
        shard.run(100);
        assert!(age_ms(&shard) < 5_200, "{}", age_ms(&shard));
    }
    assert_eq!(shard.shared.counts().syncs, 3);
}

#[test]
fn a_file_that_hangs_fails_or_cannot_be_opened_does_not_delay_the_others() {
    const EIO: i32 = 5;
    for (fault, op, recovers) in [
        (Fault::stall(), IoOp::Sync, true),
        (Fault::fail(EIO), IoOp::Sync, false),
        (Fault::fail(EIO), IoOp::Open, true),
    ] {
        let mut shard = Shard::new(0, IOPS);
        let limits = SharedLimits { active_files: 2, ..SharedLimits::default() };
        shard.shared = Shared::new(shard.sim.platform().clone(), limits);
        shard.shared.set_sync_interval(INTERVAL);
        for index in 0..5 {
            let place = Place { dir: format!("/p{index}").into(), ..place() };
            let opening = Log::open(shard.shared.clone(), place, LogConfig::default());
            shard.logs.push(shard.sim.run(opening).unwrap().0);
            append_to_each(&shard.logs[index..]);
            shard.run(20);
        }
        let fault = shard.sim.disk().inject(fault.of(op).on("/p0/").for_ever());
        for round in 1..=6 {
            shard.run(5_500);
            assert_eq!(durable(&shard.logs), [0, round, round, round, round], "{op:?}");
            append_to_each(&shard.logs[1..]);
        }
        assert!(shard.sim.disk().hits(fault) <= 6, "at most one attempt per interval");
        assert_eq!(age_ms(&shard) > 30_000, recovers);
        shard.sim.disk().lift(fault);
        shard.run(5_500);
        assert_eq!((durable(&shard.logs)[0], age_ms(&shard)), (u64::from(recovers), 0));
    }
}

#[test]
fn on_a_saturated_disk_the_age_grows_and_appends_keep_their_rate() {
    let saturate = |shard: &Shard| {
        for first in (0..200).step_by(25) {
            shard.produce(first..first + 25, 100, Ack::Written, 0);
        }
        shard.run(5_000);
        shard.run(5_000).1
    };
    let shard = timed(200, 2 * IOPS);
    let (with, without) = (saturate(&shard), saturate(&Shard::new(200, 2 * IOPS)));
    assert!(with * 100 >= without * 97, "{with} and {without} bytes/s");
    assert!(shard.shared.counts().syncs >= 40, "the syncs are not starved either");
    assert!(age_ms(&shard) > 9_000);

    shard.is_stopped.set(true);
    shard.run(5_500);
    assert_eq!(shard.shared.unsynced_age_us(), 0, "an idle disk catches up");
}

#[test]
fn pacing_delays_a_write_by_at_most_300_ms() {
    let mut shard = Shard::new(200, IOPS);
    // Sixty times this would exceed the bound.
    let config = LogConfig { flush_after: Duration::from_millis(20), ..LogConfig::default() };
    let opening = Log::open(shard.shared.clone(), place(), config);
    let probe = shard.sim.run(opening).unwrap().0;
    shard.sim.run(append_wait(&probe, &batch(1, &[100]), Ack::Written));
    shard.produce(0..200, 100, Ack::Appended, 200);
    shard.run(3_000);
    shard.is_stopped.set(true);
    shard.run(5_000);

    shard.logs.push(probe.clone());
    append_to_each(&shard.logs);
    shard.sim.disk().set_throughput(1_000_000, 1 << 40);
    shard.sim.disk().set_delay_us(0..=0);
    shard.run(299);
    assert_eq!(probe.watermarks().written(), 1, "the write is paced");
    shard.run(2);
    assert_eq!(probe.watermarks().written(), 2);
}
