//! A reader that skips damage gets every batch after it. Only the damaged batches are lost.

use crate::common::*;

/// Polls the whole log and skips damage. Returns the base offsets of the served batches and the
/// number of damage errors.
async fn readable_offsets_and_error_count(log: &Log) -> (Vec<u64>, usize) {
    let read = read_skipping_damage(log, "").await;
    assert_eq!(poll_one(log, From::Offset(log.readable_end())).await.message_count, 0);
    (read.offsets(), read.damage.len())
}

/// Writes `count` batches of one message, and flips a bit in each of `damaged`: pairs of a batch's
/// offset and a position within it. Returns what `readable_offsets_and_error_count` finds.
fn read_with_flipped_bits(count: u64, damaged: &[(u64, u64)]) -> (Vec<u64>, usize) {
    let sim = Sim::new(damaged[0].0);
    let model = write_closed_log(&sim, LogConfig::default(), &vec![500; count as usize]);
    for (offset, byte) in damaged {
        let position = batch_positions(&model)[*offset as usize] + byte;
        sim.disk().flip_bit(log_file(0), position, 3).unwrap();
    }
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let found = readable_offsets_and_error_count(&log).await;
        log.close().await.unwrap();
        found
    })
}

/// The batches have one message each, with many batches between two index entries. Whichever part
/// of a batch is damaged, reading resumes at the next batch.
#[test]
fn reading_resumes_right_after_a_single_damaged_batch() {
    for victim in [0, 1, 17, 58, 59] {
        // These positions within a batch hit the header fields that a scan relies on, a reserved
        // field, the frame's header and its payload.
        for byte in [0, 8, 9, 16, 40, 100, 256, 280, 310] {
            let rest: Vec<u64> = (0..60).filter(|offset| *offset != victim).collect();
            let found = read_with_flipped_bits(60, &[(victim, byte)]);
            assert_eq!(found, (rest, 1), "batch {victim}, byte {byte}");
        }
    }
}

/// A reader finds the end of a damaged batch from its header if the payload is damaged, and from
/// its frames if the header is damaged.
#[test]
fn intact_batches_between_two_damaged_ones_are_served() {
    // Positions within a batch: a byte of the base offset, and a byte of the payload.
    const HEADER: u64 = 8;
    const PAYLOAD: u64 = 310;
    for (first, second) in [(0, 2), (3, 4), (3, 10), (20, 29), (0, 29)] {
        for bytes in [(PAYLOAD, PAYLOAD), (PAYLOAD, HEADER), (HEADER, PAYLOAD), (HEADER, HEADER)] {
            let rest: Vec<u64> = (0..30).filter(|it| ![first, second].contains(it)).collect();
            let (offsets, _) = read_with_flipped_bits(30, &[(first, bytes.0), (second, bytes.1)]);
            assert_eq!(offsets, rest, "batches {first} and {second}, bytes {bytes:?}");
        }
    }
}

/// Unreadable sectors hide only the batches that overlap their blocks, whatever the index step.
/// Those batches are served again once the sectors are readable.
#[test]
fn batches_outside_unreadable_blocks_are_still_served() {
    let mut rng = Rng::new(1);
    for round in 0..60 {
        let sim = Sim::new(round);
        let index_step = if round % 2 == 0 { 4096 } else { 64 << 10 };
        let config = LogConfig { index_step, ..LogConfig::default() };
        let len_max = [600, 3_000, 12_000][round as usize % 3];
        let sizes: Vec<usize> = (0..120).map(|_| rng.below(len_max) as usize).collect();
        let model = write_closed_log(&sim, config.clone(), &sizes);
        let starts = batch_positions(&model);
        let len = *starts.last().unwrap();
        // The bad blocks are a short run at a random position, and one more block much later.
        let blocks = len.div_ceil(4096);
        let first = rng.below(blocks);
        let near = first..(first + rng.between(1, 3)).min(blocks);
        let far = (first + 40 < blocks).then_some(first + 40..first + 41);
        let bad: Vec<_> = std::iter::once(near).chain(far).collect();
        sim.run(async {
            let log = open(sim.platform(), config).await;
            for bad in &bad {
                let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(0)));
                let bytes = bad.start * 4096 + 7..bad.end * 4096 - 7;
                sim.disk().inject(fault.over(bytes).for_ever());
            }
            let hidden = |i: &usize| {
                let blocks = starts[*i] / 4096..starts[*i + 1].div_ceil(4096);
                bad.iter().any(|bad| bad.start < blocks.end && blocks.start < bad.end)
            };
            let rest: Vec<u64> =
                (0..sizes.len()).filter(|i| !hidden(i)).map(|i| i as u64).collect();
            let (offsets, damages) = readable_offsets_and_error_count(&log).await;
            assert_eq!(offsets, rest, "{round}: {bad:?}");
            assert_eq!(damages, bad.len(), "{round}: {bad:?}");
            sim.disk().lift_all();
            model.assert_matches(&log, &mut Rng::new(1)).await;
            log.close().await.unwrap();
        });
    }
}

/// A payload that contains a valid batch with the expected next offset is not mistaken for a batch
/// of the log.
#[test]
fn reading_does_not_resume_at_a_batch_embedded_in_a_payload() {
    let sim = Sim::new(1);
    let config = LogConfig::default();
    write_closed_log(&sim, config.clone(), &[500, 2_000, 500]);
    let mut bytes = sim.disk().contents(log_file(0)).unwrap();
    // Copy the whole third batch into the middle of the second batch's payload.
    let third = bytes.len() - (256 + 48 + 500);
    let second = 256 + 48 + 500;
    let copy = bytes[third..].to_vec();
    bytes[second + 256 + 48 + 100..][..copy.len()].copy_from_slice(&copy);
    sim.disk().put(log_file(0), &bytes).unwrap();
    sim.run(async {
        let log = open(sim.platform(), config).await;
        assert_eq!(readable_offsets_and_error_count(&log).await, (vec![0, 2], 1));
        log.close().await.unwrap();
    });
}

#[test]
fn a_missing_first_segment_is_reported_and_does_not_move_the_log_start() {
    let sim = Sim::new(2);
    let config = small_segment_config();
    let model = write_closed_log(&sim, config.clone(), &[400_000; 8]);
    let second = segment_offsets(&sim)[1];
    sim.disk().delete(log_file(0)).unwrap();
    sim.run(async {
        let log = open(sim.platform(), config).await;
        assert_eq!(log.watermarks().start(), 0);
        let times = [0, model.batches[0].1.base_timestamp, model.batches[1].1.base_timestamp];
        for from in [From::Offset(0), From::First].into_iter().chain(times.map(From::Timestamp)) {
            match poll(&log, from, u32::MAX, 1 << 20).await {
                Err(PollError::Corrupt { resume_offset, .. }) => {
                    assert_eq!(resume_offset, Some(second), "{from:?}");
                }
                other => panic!("{from:?}: {:?}", other.map(|got| got.next_offset)),
            }
        }
        let (offsets, damages) = readable_offsets_and_error_count(&log).await;
        assert_eq!((offsets, damages), ((second..8).collect(), 1));
        log.close().await.unwrap();
    });
}

#[test]
fn an_index_that_points_beyond_a_truncated_segment_is_not_trusted() {
    let sim = Sim::new(3);
    let config = LogConfig { index_step: 4096, ..LogConfig::default() };
    write_closed_log(&sim, config.clone(), &[3_000; 20]);
    sim.disk().truncate(log_file(0), 10_000).unwrap();
    sim.run(async {
        let (log, report) = try_open(sim.platform(), config).await.unwrap();
        assert_eq!((report.row, report.damage.len()), ("corrupt", 1), "{report:?}");
        assert_eq!(log.watermarks().appended(), 20, "what is gone keeps its offsets");
        let (offsets, damages) = readable_offsets_and_error_count(&log).await;
        assert_eq!((offsets, damages), (vec![0, 1, 2], 1));
        log.close().await.unwrap();
    });
}

#[test]
fn a_stray_segment_that_starts_inside_a_batch_is_reported_as_corrupt() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        let mut times = Vec::new();
        while segment_offsets(sim).len() < 3 {
            let appended = append_and_flush(&log, &batch(1, &[5_000; 2]), Ack::Durable).await;
            times.push(appended.base_timestamp);
        }
        log.close().await.unwrap();
        let next = segment_offsets(sim)[1];
        sim.disk().put(log_file(3), &[]).unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(poll(&log, From::First, 1_000, 8 << 20).await.unwrap().next_offset, 4);
        for from in [From::Offset(4), From::Timestamp(times[2])] {
            let error = poll(&log, from, 1, 1).await.unwrap_err();
            let PollError::Corrupt { resume_offset, .. } = error else { panic!("{error:?}") };
            assert_eq!(resume_offset, Some(next));
        }
    });
}
