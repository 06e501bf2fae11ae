//! The log works with every valid configuration: appends of any length, segment rolls, retention, a
//! crash and recovery (CFG-4 and CFG-5 in `known-failures.md`).

use crate::common::*;
use corelog_storage::{Retention, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

const BATCH_OVERHEAD_BYTES: usize = 256 + 48;
const SEGMENT_LEN: usize = SEGMENT_BYTES_MIN as usize;

/// Returns a random configuration. Each value is at a limit of its range, outside the range, or
/// inside it.
fn random_config(rng: &mut Rng) -> LogConfig {
    LogConfig {
        segment_bytes: rng.pick(&[
            SEGMENT_BYTES_MIN,
            SEGMENT_BYTES_MIN + 512,
            3 << 20,
            SEGMENT_BYTES_MAX,
            0,
            1 << 31,
        ]),
        enforce_fsync: rng.chance(1, 2),
        messages_required_to_save: rng.pick(&[1, 2, 1_024, 16_777_216, 0, u32::MAX]),
        size_of_messages_required_to_save: rng.pick(&[1, 511, 4_097, 1 << 20, 1 << 30, 0]),
        preallocate_segments: rng.chance(1, 4),
        flush_after: Duration::from_micros(rng.pick(&[1, 5_000, 60_000_000, 0])),
        index_step: rng.pick(&[4 << 10, 5_000, 64 << 10, 1 << 30, 1]),
        verify_reads: rng.chance(3, 4),
    }
}

/// Appends with the valid `config`, cuts the power, and checks recovery and retention.
fn check_config_works(config: &LogConfig, seed: u64) {
    let sim = Sim::new(seed);
    let mut rng = Rng::new(seed);
    let mut model = LogModel::default();
    sim.run(async {
        let log = open(sim.platform(), config.clone()).await;
        let sizes = [1, 4_096 - BATCH_OVERHEAD_BYTES, 300_000, SEGMENT_LEN - BATCH_OVERHEAD_BYTES];
        model.append_batches(&log, 0..12, &[rng.pick(&sizes)], Ack::Durable).await;
        model.assert_matches(&log, &mut rng).await;
    });
    sim.disk().power_cut(seed);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
        assert!(report.damage.is_empty(), "seed {seed}, {config:?}: {report:?}");
        model.assert_matches(&log, &mut rng).await;
        let all = Retention { sealed_bytes: Some(0), ..Retention::default() };
        let start = log.retain(all).await.unwrap().start;
        let got = poll_one(&log, From::First).await;
        assert_eq!(got.batches()[0].first_offset(), start, "seed {seed}, {config:?}");
        log.close().await.unwrap();
    });
}

#[test]
fn valid_configurations_work_and_invalid_ones_are_refused() {
    let mut allowed = 0;
    let mut refused = 0;
    for seed in 0..150 {
        let config = random_config(&mut Rng::new(seed));
        if config.validate().is_ok() {
            check_config_works(&config, seed);
            allowed += 1;
            continue;
        }
        refused += 1;
        let sim = Sim::new(seed);
        sim.run(async {
            assert!(try_open(sim.platform(), config.clone()).await.is_err(), "{config:?}");
        });
        assert!(sim.disk().files().is_empty(), "refused before a file was made: {config:?}");
    }
    assert!(allowed > 20 && refused > 20, "{allowed} allowed, {refused} refused");
}

/// A batch is never split across segments, however long it is. A segment is sealed once it has
/// reached its configured size.
#[test]
fn batches_as_long_as_a_segment_or_longer_are_not_split() {
    for preallocate_segments in [false, true] {
        for len in [SEGMENT_LEN - 1, SEGMENT_LEN, SEGMENT_LEN + 1, 3 * SEGMENT_LEN + 5] {
            let sim = Sim::new(len as u64);
            let config = LogConfig { preallocate_segments, ..small_segment_config() };
            let mut model = LogModel::default();
            sim.run(async {
                let log = open(sim.platform(), config.clone()).await;
                model.append_batches(&log, 0..6, &[len - BATCH_OVERHEAD_BYTES], Ack::Durable).await;
                assert_eq!(model.batches[0].0.len(), len);
                model.assert_matches(&log, &mut Rng::new(1)).await;
            });
            // A segment that is one byte short of its size accepts one more batch.
            let step = if len < SEGMENT_LEN { 2 } else { 1 };
            let expected: Vec<u64> = (0..6).step_by(step).collect();
            let what = format!("{len} bytes, preallocated: {preallocate_segments}");
            assert_eq!(segment_offsets(&sim)[..expected.len()], expected, "{what}");
            let sealed = sim.disk().contents(log_file(0)).unwrap().len();
            assert_eq!(sealed, len * step, "{what}");
            sim.disk().power_cut(len as u64);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
                assert!(report.damage.is_empty(), "{what}: {report:?}");
                model.assert_matches(&log, &mut Rng::new(2)).await;
                // The size of a sealed segment counts only its batches, not preallocated space.
                let budget = Some((len * step) as u64);
                let rule = Retention { sealed_bytes: budget, ..Retention::default() };
                log.retain(rule).await.unwrap();
                let sealed: u64 = log.sealed_segments().await.iter().filter_map(|s| s.bytes).sum();
                assert_eq!(Some(sealed), budget, "{what}");
                assert_eq!(append_one(&log, 9, 1).await, 6);
                log.close().await.unwrap();
            });
        }
    }
}
