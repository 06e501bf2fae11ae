//! The timers that write and sync batches when no append is waiting for a write or a sync.

use super::*;

const SYNC_INTERVAL: Option<Duration> = Some(Duration::from_secs(5));

fn shard_with_sync_timer(partitions: u64, iops: u64) -> TestShard {
    let shard = TestShard::new(partitions, iops);
    shard.shared.set_sync_interval(SYNC_INTERVAL);
    shard
}

fn append_to_each(logs: &[Log]) {
    logs.iter().for_each(|log| drop(append(log, &batch(1, &[100]), Ack::Appended)));
}

fn durable_end_offsets(logs: &[Log]) -> Vec<u64> {
    logs.iter().map(|log| log.watermarks().durable()).collect()
}

fn unsynced_age_ms(shard: &TestShard) -> u64 {
    shard.shared.unsynced_age_us() / 1000
}

#[test]
fn a_lone_batch_is_synced_once_after_the_interval_despite_a_long_flush_delay() {
    for is_journaled in [false, true] {
        let shard = shard_with_sync_timer(0, DISK_IOPS_PER_SHARD);
        let sim = &shard.sim;
        let journal = shard.journal.clone();
        if is_journaled {
            let mut config = JournalConfig::new("/0.journal".into(), 1 << 20, 1);
            config.direct_partitions = 0;
            sim.run(journal.create(&config)).unwrap();
            journal.start();
        }
        let config = LogConfig { flush_after: Duration::from_secs(60), ..LogConfig::default() };
        let opening =
            Log::open_journaled(shard.shared.clone(), journal, default_location(), config);
        let logs = [sim.run(opening).unwrap().0];
        let syncs = sim.disk().count(IoOp::Sync);
        append_to_each(&logs);
        shard.run_ms_and_measure_rates(4_900);
        assert_eq!(durable_end_offsets(&logs), [0]);
        assert!((4_800..=4_900).contains(&unsynced_age_ms(&shard)), "{}", unsynced_age_ms(&shard));
        shard.run_ms_and_measure_rates(200);
        assert_eq!((durable_end_offsets(&logs), shard.shared.unsynced_age_us()), (vec![1], 0));
        assert_eq!(sim.disk().count(IoOp::Sync), syncs + 1);
        assert_eq!(shard.journal.stats().batches, u64::from(is_journaled));

        shard.run_ms_and_measure_rates(2_000);
        sim.disk().clear_trace();
        shard.run_ms_and_measure_rates(100_000);
        assert_eq!(sim.disk().trace(), [], "an idle shard does no I/O");
    }
}

#[test]
fn without_the_sync_timer_the_unsynced_age_grows_until_a_flush_or_close() {
    let shard = TestShard::new(2, DISK_IOPS_PER_SHARD);
    for log in shard.logs.chunks(1) {
        append_to_each(log);
        shard.run_ms_and_measure_rates(60_400);
    }
    assert_eq!(durable_end_offsets(&shard.logs), vec![0, 0]);
    assert_eq!(unsynced_age_ms(&shard) / 1000, 120);
    shard.sim.run(shard.logs[0].flush(Ack::Durable)).unwrap();
    assert_eq!(unsynced_age_ms(&shard) / 1000, 60);
    shard.sim.run(shard.logs[1].close()).unwrap();
    assert_eq!(shard.shared.unsynced_age_us(), 0);
}

#[test]
fn a_steady_stream_costs_one_sync_per_interval() {
    let shard = shard_with_sync_timer(1, DISK_IOPS_PER_SHARD);
    shard.spawn_producer(0..1, 100, Ack::Appended, 3_000);
    for _ in 0..160 {
        shard.run_ms_and_measure_rates(100);
        assert!(unsynced_age_ms(&shard) < 5_200, "{}", unsynced_age_ms(&shard));
    }
    assert_eq!(shard.shared.counts().syncs, 3);
}

#[test]
fn a_file_that_hangs_fails_or_cannot_be_opened_does_not_delay_the_syncs_of_other_files() {
    const EIO: i32 = 5;
    for (fault, op, recovers) in [
        (Fault::stall(), IoOp::Sync, true),
        (Fault::fail(EIO), IoOp::Sync, false),
        (Fault::fail(EIO), IoOp::Open, true),
    ] {
        let mut shard = TestShard::new(0, DISK_IOPS_PER_SHARD);
        let limits = SharedLimits { active_files: 2, ..SharedLimits::default() };
        shard.shared = Shared::new(shard.sim.platform().clone(), limits);
        shard.shared.set_sync_interval(SYNC_INTERVAL);
        for index in 0..5 {
            let place = Location { dir: format!("/p{index}").into(), ..default_location() };
            let opening = Log::open(shard.shared.clone(), place, LogConfig::default());
            shard.logs.push(shard.sim.run(opening).unwrap().0);
            append_to_each(&shard.logs[index..]);
            shard.run_ms_and_measure_rates(20);
        }
        let fault = shard.sim.disk().inject(fault.of(op).on("/p0/").for_ever());
        for round in 1..=6 {
            shard.run_ms_and_measure_rates(5_500);
            assert_eq!(durable_end_offsets(&shard.logs), [0, round, round, round, round], "{op:?}");
            append_to_each(&shard.logs[1..]);
        }
        assert!(shard.sim.disk().hits(fault) <= 6, "at most one attempt per interval");
        assert_eq!(unsynced_age_ms(&shard) > 30_000, recovers);
        shard.sim.disk().lift(fault);
        shard.run_ms_and_measure_rates(5_500);
        assert_eq!(durable_end_offsets(&shard.logs)[0], u64::from(recovers));
        assert_eq!(unsynced_age_ms(&shard), 0);
    }
}

#[test]
fn on_a_saturated_disk_the_unsynced_age_grows_and_appends_keep_their_rate() {
    let saturate = |shard: &TestShard| {
        for first in (0..200).step_by(25) {
            shard.spawn_producer(first..first + 25, 100, Ack::Written, 0);
        }
        shard.run_ms_and_measure_rates(5_000);
        shard.run_ms_and_measure_rates(5_000).1
    };
    let shard = shard_with_sync_timer(200, 2 * DISK_IOPS_PER_SHARD);
    let with = saturate(&shard);
    let without = saturate(&TestShard::new(200, 2 * DISK_IOPS_PER_SHARD));
    assert!(with * 100 >= without * 97, "{with} and {without} bytes/s");
    assert!(shard.shared.counts().syncs >= 40, "the syncs are not starved either");
    assert!(unsynced_age_ms(&shard) > 9_000);

    shard.is_stopped.set(true);
    shard.run_ms_and_measure_rates(5_500);
    assert_eq!(shard.shared.unsynced_age_us(), 0, "an idle disk catches up");
}

#[test]
fn many_partitions_are_synced_soon_beside_a_durable_producer_that_keeps_its_rate() {
    let sends_while_syncs_are_due = |has_idle_partitions: bool| {
        let mut shard = shard_with_sync_timer(500, 10_000);
        let config = LogConfig { enforce_fsync: true, ..LogConfig::default() };
        let opening = Log::open(shard.shared.clone(), default_location(), config);
        let log = shard.sim.run(opening).unwrap().0;
        shard.logs.truncate(if has_idle_partitions { 500 } else { 0 });
        append_to_each(&shard.logs);
        shard.run_ms_and_measure_rates(4_500);
        let bytes = batch(1, &[100]);
        let sends = shard.spawn_request_loop(async move || {
            append_and_flush(&log, &bytes, Ack::Durable).await;
        });
        shard.run_ms_and_measure_rates(500);
        sends.take();
        shard.run_ms_and_measure_rates(1_000);
        let in_first_second = sends.take().len();
        shard.run_ms_and_measure_rates(3_000);
        assert!(unsynced_age_ms(&shard) < 5, "only the producer's append in flight is unsynced");
        in_first_second
    };
    let with = sends_while_syncs_are_due(true);
    let without = sends_while_syncs_are_due(false);
    assert!(with * 10 >= without * 9, "{with} and {without} sends");
}

#[test]
fn reads_that_saturate_the_disk_earn_syncs() {
    let shard = TestShard::new(110, 100_000);
    shard.sim.disk().set_throughput(100_000, 2_000_000_000);
    let (read, idle) = shard.logs.split_at(10);
    for log in read {
        let log = log.clone();
        let bytes = batch(1, &[1_000_000]);
        let mut offset = 0;
        (0..10).for_each(|_| _ = shard.sim.run(append_and_flush(&log, &bytes, Ack::Durable)));
        shard.spawn_request_loop(async move || {
            offset = (offset + 1) % 10;
            poll_one(&log, corelog_storage::From::Offset(offset)).await;
        });
    }
    shard.run_ms_and_measure_rates(100);
    shard.shared.set_sync_interval(Some(Duration::from_millis(10)));
    append_to_each(idle);
    shard.run_ms_and_measure_rates(500);
    // Time alone earns six syncs, and spare capacity would allow them all.
    let synced: u64 = durable_end_offsets(idle).iter().sum();
    assert!((12..=20).contains(&synced), "{synced}");
}

#[test]
fn a_write_that_is_postponed_to_save_iops_waits_at_most_300_ms() {
    let mut shard = TestShard::new(200, DISK_IOPS_PER_SHARD);
    // When IOPS are scarce, the shard multiplies `flush_after` by up to 60 in order to merge
    // writes. For 20 ms that would be 1.2 s, so the 300 ms limit has to take effect.
    let config = LogConfig { flush_after: Duration::from_millis(20), ..LogConfig::default() };
    let opening = Log::open(shard.shared.clone(), default_location(), config);
    let probe = shard.sim.run(opening).unwrap().0;
    shard.sim.run(append_and_flush(&probe, &batch(1, &[100]), Ack::Written));
    shard.spawn_producer(0..200, 100, Ack::Appended, 200);
    shard.run_ms_and_measure_rates(3_000);
    shard.is_stopped.set(true);
    shard.run_ms_and_measure_rates(5_000);

    shard.logs.push(probe.clone());
    append_to_each(&shard.logs);
    shard.sim.disk().set_throughput(1_000_000, 1 << 40);
    shard.sim.disk().set_delay_us(0..=0);
    shard.run_ms_and_measure_rates(299);
    assert_eq!(probe.watermarks().written(), 1, "the write is paced");
    shard.run_ms_and_measure_rates(2);
    assert_eq!(probe.watermarks().written(), 2);
}
