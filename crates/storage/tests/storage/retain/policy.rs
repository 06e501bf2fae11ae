//! Rolling by age, size limits, consumers that block retention, and clock steps.

use corelog_storage::Retention;

use crate::common::*;

const HOUR: Duration = Duration::from_secs(3_600);
const ONE_HOUR_EXPIRY: Retention = Retention { expiry: Some(HOUR), sealed_bytes: None };

async fn run_retention_passes(sim: &Sim, log: &Log) {
    for _ in 0..3 {
        log.retain(ONE_HOUR_EXPIRY).await.unwrap();
        sim.clock().sleep(Duration::from_secs(1)).await;
    }
}

#[test]
fn an_idle_log_expires_completely_and_keeps_its_next_offset() {
    simulate(1, async |sim| {
        let log = log_with_messages(sim, 5).await;
        set_policy_with(&log, |policy| policy.roll_by_age = true);
        run_retention_passes(sim, &log).await;
        assert_eq!(segment_offsets(sim), [0]);
        sim.clock().sleep(HOUR).await;
        log.retain(ONE_HOUR_EXPIRY).await.unwrap();
        assert_eq!(segment_offsets(sim), [5]);
        assert_eq!(poll(&log, From::First, 9, 1).await.unwrap().message_count, 0);
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(append_one(&log, 1, 1).await, 5);
    });
}

#[test]
fn the_size_limit_applies_without_a_retention_pass_and_keeps_the_newest_sealed_segment() {
    for (limit_mib, kept) in [(0, 2), (4, 4)] {
        simulate(2, async |sim| {
            let log = open(sim.platform(), small_segment_config()).await;
            set_policy_with(&log, |policy| policy.sealed_bytes = Some(limit_mib << 20));
            for tag in 0..200 {
                append_and_flush(&log, &batch(tag, &[100_000]), Ack::Appended).await;
                assert!(segment_offsets(sim).len() <= kept + 1, "{:?}", segment_offsets(sim));
            }
            log.close().await.unwrap();
            assert_eq!(segment_offsets(sim).len(), kept);
        });
    }
}

#[test]
fn a_lagging_consumer_blocks_retention_until_the_policy_ignores_consumer_offsets() {
    simulate(3, async |sim| {
        let log = log_with_messages(sim, 5).await;
        log.store_offset(consumer(8), 4, Ack::Durable).await.unwrap();
        log.store_offset(consumer(9), 1, Ack::Durable).await.unwrap();
        set_policy_with(&log, |policy| policy.roll_by_age = true);
        sim.clock().sleep(HOUR).await;
        run_retention_passes(sim, &log).await;
        let hold = log.stats().retention_hold.unwrap();
        assert_eq!(hold.consumer, consumer(9));
        assert_eq!(hold.offset, Some(1));
        assert_eq!(hold.bytes, log.stats().bytes);
        set_policy_with(&log, |policy| policy.ignore_consumers = true);
        run_retention_passes(sim, &log).await;
        assert_eq!((segment_offsets(sim), log.stats().retention_hold), (vec![5], None));
    });
}

#[test]
fn the_durable_offsets_policy_writes_consumer_offsets_before_acknowledging_them() {
    simulate(4, async |sim| {
        let log = log_with_messages(sim, 5).await;
        set_policy_with(&log, |policy| policy.durable_offsets = true);
        log.store_offset(consumer(1), 3, Ack::Appended).await.unwrap();
        assert!(sim.disk().exists(partition_file("consumer_offsets")));
    });
}

#[test]
fn a_clock_jump_affects_only_the_partition_written_during_it() {
    const YEAR_US: i64 = 365 * 86_400_000_000;
    simulate(5, async |sim| {
        let shared = default_shared(sim);
        let stamp = async |place| {
            let log = open_at(&shared, place, small_segment_config()).await;
            let appended = append_and_flush(&log, &batch(1, &[1]), Ack::Durable).await;
            log.close().await.unwrap();
            appended.base_timestamp
        };
        sim.clock().step(YEAR_US);
        let ahead = stamp(default_location()).await;
        sim.clock().step(-YEAR_US);
        let other = stamp(Location { dir: "/other".into(), ..default_location() }).await;
        assert!(other <= sim.clock().now_us());
        assert!(stamp(default_location()).await > ahead);
    });
}

#[test]
fn segments_grow_with_the_log_also_after_a_restart_and_shrink_after_a_trim() {
    let sim = Sim::new(3);
    // The lengths in KiB of the segments that are sealed while `batches` of 4 KiB are appended.
    let sealed_kib = async |log: &Log, batches| {
        set_policy_with(log, |policy| policy.first_segment_bytes = Some(16 << 10));
        let known = log.sealed_segments().await.len();
        let payload = 4096 - batch(0, &[1]).len() + 1;
        append_batches(log, 0..batches, &[payload], Ack::Appended).await;
        Vec::from_iter(
            log.sealed_segments().await[known..].iter().map(|it| it.bytes.unwrap() >> 10),
        )
    };
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(sealed_kib(&log, 125).await, [&[16; 23][..], &[32; 4]].concat());
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(sealed_kib(&log, 32).await, [64, 64]);
        log.delete_before(156).await.unwrap();
        assert_eq!(sealed_kib(&log, 8).await, [16, 16]);
    });
}
