//! Garbage at the end of the newest segment: batch headers with a wrong length (even with a valid
//! checksum), flipped bits and overwritten ranges. Recovery must terminate and succeed, and polls
//! must serve only appended data.

use crate::common::*;
use corelog_format::BatchHeader;
use corelog_format::checksum::xxh3;
use corelog_testkit::sampled_or_all_seeds;

/// The checksum covers the header bytes before it, the message count and the frame checksums.
fn set_header_checksum(header: &mut [u8], frame_checksums: &[u8]) {
    let sum = xxh3(&[&header[..40], &header[48..52], frame_checksums].concat());
    header[40..48].copy_from_slice(&sum.to_le_bytes());
}

#[test]
fn a_last_batch_with_any_wrong_length_is_a_torn_tail() {
    let frames = batch(3, &[100]).slice(256..);
    // The third batch begins at byte 660, and the file ends at `len`.
    let lengths = |len: u64| {
        [0, 1, 255, 256, 257, 303, 305, 403, 405, 100_000, len - 660, len - 659, len + 1]
            .into_iter()
            .chain([i32::MAX as u64, u64::from(u32::MAX), 1 << 31, 1 << 32, 1 << 33, 64 << 20])
            .chain([1 << 63, (1 << 63) + 404, i64::MAX as u64, u64::MAX - 659, u64::MAX])
    };
    for (count, with_frames, with_checksum) in [
        (1, true, true),
        (1, true, false),
        (1, false, true),
        (1, false, false),
        (0, false, true),
        (u32::MAX, true, true),
    ] {
        let probe = Sim::new(0);
        append_batches_and_kill(&probe, LogConfig::default(), &[20, 32]);
        let len = probe.disk().contents(log_file(0)).unwrap().len() as u64;
        for (seed, length) in lengths(len).enumerate() {
            let sim = Sim::new(seed as u64);
            let model = append_batches_and_kill(&sim, LogConfig::default(), &[20, 32]);
            let at = batch_positions(&model)[2];
            assert_eq!(at, 660);
            let header = BatchHeader {
                base_timestamp: u64::MAX / 2,
                message_count: count,
                ..forged_header(2, length)
            };
            let mut bytes = header.encode().to_vec();
            if with_checksum {
                set_header_checksum(&mut bytes, if with_frames { &frames[..8] } else { &[] });
            }
            if with_frames {
                bytes.extend_from_slice(&frames);
            }
            sim.disk().overwrite(log_file(0), at, &bytes).unwrap();
            let what = format!("length {length}, count {count}, {with_frames} {with_checksum}");
            assert_recovers_prefix(&sim, &model, 2, &what);
        }
    }
}

/// Returns a log of 24 durable batches. They are below the mark if `closed`, and above it
/// otherwise.
fn sim_with_durable_batches(closed: bool) -> (Sim, LogModel) {
    let sim = Sim::new(5);
    let mut rng = Rng::new(5);
    let sizes: Vec<usize> = (0..24).map(|_| rng.below(900) as usize).collect();
    let model = sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let model = append_sizes(&log, &sizes, Ack::Durable).await;
        if closed {
            log.close().await.unwrap();
        }
        model
    });
    sim.disk().process_kill(5);
    (sim, model)
}

/// Randomly flips bits, truncates or overwrites within the 8 KiB before `end`.
fn damage_tail(sim: &Sim, end: u64, rng: &mut Rng) {
    for _ in 0..rng.between(1, 3) {
        let len = sim.disk().contents(log_file(0)).unwrap().len() as u64;
        let at = (end - 1 - rng.below(8192.min(end - 1))).min(len - 1);
        match rng.below(4) {
            0 => sim.disk().flip_bit(log_file(0), at, rng.below(8) as u8).unwrap(),
            1 => sim.disk().truncate(log_file(0), at).unwrap(),
            _ => {
                let mut bytes = vec![0; rng.between(1, 512) as usize];
                if rng.chance(3, 4) {
                    rng.fill(&mut bytes);
                }
                bytes.truncate((len - at) as usize);
                sim.disk().overwrite(log_file(0), at, &bytes).unwrap();
            }
        }
    }
}

#[test]
fn a_log_with_random_tail_damage_opens_and_serves_no_garbage() {
    for closed in [true, false] {
        let (sim, model) = sim_with_durable_batches(closed);
        let image = sim.disk().image_of_power_cut(1);
        let end = *batch_positions(&model).last().unwrap();
        for seed in sampled_or_all_seeds(500, 5_000) {
            let mut rng = Rng::new(seed);
            let sim = Sim::from_image(seed, &image);
            damage_tail(&sim, end, &mut rng);
            let opened = sim.run_until_halt(20_000, async {
                let log = open(sim.platform(), LogConfig::default()).await;
                check_recovered_log(&log, &model, closed, seed).await;
            });
            assert!(opened.is_some(), "seed {seed}, closed {closed}: it does not end");
        }
    }
}

/// Asserts that polls serve exactly the appended batches, that every gap is reported as damage, and
/// that appends continue at the end.
async fn check_recovered_log(log: &Log, model: &LogModel, closed: bool, seed: u64) {
    let end = log.watermarks().appended();
    assert!(!closed || end >= model.end_offset(), "seed {seed}: what was closed keeps its offsets");
    let mut next = 0;
    while next < end {
        match poll(log, From::Offset(next), u32::MAX, 1 << 20).await {
            Ok(got) => {
                for served in got.batches() {
                    let offset = served.header().base_offset;
                    assert_eq!(offset, next, "seed {seed}: dense");
                    let (bytes, appended) = &model.batches[offset as usize];
                    assert_same_batch(&served, bytes, *appended);
                    next = offset + 1;
                }
                assert_eq!(got.next_offset, next, "seed {seed}");
            }
            Err(PollError::Corrupt { resume_offset, .. }) => {
                let is_followed = resume_offset.is_some_and(|it| it < end);
                assert!(closed || is_followed, "seed {seed}: a damaged tail is truncated");
                let Some(resume) = resume_offset else { break };
                assert!(resume > next, "seed {seed}: the resume offset advances");
                next = resume;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    let bytes: Bytes = batch(seed, &[10]);
    let appended = append_and_flush(log, &bytes, Ack::Durable).await;
    assert_eq!(appended.base_offset, end, "seed {seed}");
    let got = poll_one(log, From::Offset(end)).await;
    assert_same_batch(&got.batches()[0], &bytes, appended);
}
