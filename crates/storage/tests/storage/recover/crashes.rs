//! Kills and power cuts at any moment. Acknowledged batches survive, and offsets and timestamps
//! keep increasing.
//!
//! The check relies only on the documented durability guarantees, not on the implementation.
//! It keeps a list of acknowledged batches, and checks that they are present, in order, gap-free
//! and byte-identical.

use crate::common::*;
use corelog_testkit::sampled_or_all_seeds;

/// Runs random appends, flushes and polls. Records every append and its reply in `sent`.
async fn run_random_workload(
    platform: &SimPlatform,
    log: &Log,
    rng: &mut Rng,
    sent: &mut AppendHistory,
) {
    for _ in 0..rng.between(5, 80) {
        let bytes = random_batch(rng, 60_000);
        let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
        sent.append(log, bytes, ack);
        match rng.below(12) {
            0 => log.flush(Ack::Durable).await.unwrap(),
            1 => log.flush(Ack::Written).await.unwrap(),
            2 => {
                let end = log.readable_end();
                let from = rng.below(end + 1);
                let got = poll(log, From::Offset(from), 5, 10_000).await.unwrap();
                assert!(got.message_count > 0 || from >= end);
            }
            3 => {
                let pause = Duration::from_micros(rng.below(9_000));
                platform.clock().sleep(pause).await;
            }
            _ => {}
        }
    }
}

fn run_crash_cycles(seed: u64, count: usize) {
    let sim = Sim::new(seed);
    let mut rng = Rng::new(seed ^ 0xC0FFEE);
    let config = LogConfig {
        enforce_fsync: rng.chance(1, 3),
        preallocate_segments: rng.chance(1, 4),
        ..small_segment_config()
    };
    let limits = SharedLimits {
        cache_bytes: [0, 64 << 10, 16 << 20][rng.index(3)],
        write_bytes: [8 << 10, 64 << 10, 1 << 20][rng.index(3)],
        writes_in_flight: [1, 3, 8][rng.index(3)],
        ..SharedLimits::default()
    };
    // Recovery makes batches durable before it serves them, so all that it has served must survive.
    let mut durable = LogModel::default();
    let mut max_timestamp = 0;
    for cycle in 0..count {
        let context = format!("seed {seed} run {cycle}");
        let mut sent = AppendHistory::default();
        let steps = rng.between(1, 1_500);
        let mut inner = rng.fork();
        let body = async {
            let opened = open_with_limits(sim.platform(), config.clone(), limits.clone()).await;
            let (log, _) = opened.expect(&context);
            run_random_workload(sim.platform(), &log, &mut inner, &mut sent).await;
            if inner.chance(1, 3) {
                log.close().await.unwrap();
            } else {
                // Idle until the step limit is reached, so that the crash can come at any moment.
                loop {
                    sim.clock().sleep(Duration::from_millis(10)).await;
                }
            }
        };
        // Half of the crashes hit the startup or the first appends.
        let steps = if rng.chance(1, 2) { steps / 10 } else { steps };
        let _ = sim.run_until_halt(steps, body);
        let is_power_cut = !rng.chance(1, 2);
        max_timestamp = max_timestamp.max(sent.max_timestamp());
        crash(&sim, is_power_cut, rng.next_u64());
        sim.clock().step(rng.below(3_000_000) as i64 - 2_000_000);
        sim.run(async {
            let opened = open_with_limits(sim.platform(), config.clone(), limits.clone()).await;
            let (log, report) = opened.expect(&context);
            assert_eq!(report.damage, [], "{context}: no damage was injected");
            assert_no_tail_quarantined_as_altered(&sim, &context);
            let least = surviving_level(is_power_cut, &config);
            let recovered = sent.check_log_from(&log, durable.end_offset(), least, &context).await;
            durable.batches.extend(recovered.batches);
            let read = read_skipping_damage(&log, &context).await;
            assert_eq!(read.offsets(), durable.base_offsets(), "{context}");
            read.polls.iter().for_each(|got| durable.assert_contains(got));
            let end = durable.end_offset();
            let appended = durable.append(&log, batch(seed, &[10]), Ack::Durable).await;
            assert_eq!(appended.base_offset, end, "{context}");
            let is_ascending =
                durable.batches.is_sorted_by(|a, b| a.1.base_timestamp < b.1.base_timestamp);
            assert!(is_ascending && appended.base_timestamp > max_timestamp, "{context}");
            if seed.is_multiple_of(2) {
                log.close().await.unwrap();
            }
        });
        if seed % 2 == 1 {
            sim.disk().process_kill(rng.next_u64());
        }
    }
}

/// Returns the seeds to test. Set `CORELOG_SEEDS` to a larger count for a longer test run.
fn seeds() -> std::ops::Range<u64> {
    std::env::var("CORELOG_SEEDS")
        .ok()
        .and_then(|n| n.parse().ok())
        .map_or_else(|| sampled_or_all_seeds(50, 150), |count| 0..count)
}

#[test]
fn repeated_crashes_lose_no_acknowledged_batch() {
    for seed in seeds() {
        run_crash_cycles(seed, 4);
    }
}
