//! A reader that skips damage gets every batch after it. Only the damaged batches are lost.

use crate::common::*;

/// Polls the whole log and skips damage. Returns the base offsets of the served batches and the
/// number of damage errors.
async fn readable_offsets_and_error_count(log: &Log) -> (Vec<u64>, usize) {
    let mut next = 0;
    let mut offsets = Vec::new();
    let mut damages = 0;
    loop {
        match poll(log, From::Offset(next), u32::MAX, 1 << 20).await {
            Ok(got) if got.batches().is_empty() => return (offsets, damages),
            Ok(got) => {
                offsets.extend(got.batches().iter().map(|b| b.header().base_offset));
                next = got.next_offset;
            }
            Err(
                PollError::Corrupt { resume_offset, .. }
                | PollError::Unreadable { resume_offset, .. },
            ) => {
                damages += 1;
                let Some(resume) = resume_offset else { return (offsets, damages) };
                assert!(resume > next, "the resume offset advances");
                next = resume;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// The batches have one message each, with many batches between two index entries. Whichever part
/// of a batch is damaged, reading resumes at the next batch.
#[test]
fn reading_resumes_right_after_a_single_damaged_batch() {
    const BATCH_COUNT: u64 = 60;
    for victim in [0, 1, 17, 58, 59] {
        // These positions within a batch hit the header fields that a scan relies on, a reserved
        // field, the frame's header and its payload.
        for byte in [0, 8, 9, 16, 40, 100, 256, 280, 310] {
            let sim = Sim::new(victim);
            let config = LogConfig::default();
            sim.run(append_batches_and_close(
                sim.platform(),
                config.clone(),
                &[500; BATCH_COUNT as usize],
            ));
            let len = sim.disk().contents(log_file(0)).unwrap().len() as u64 / BATCH_COUNT;
            sim.disk().flip_bit(log_file(0), victim * len + byte, 3).unwrap();
            sim.run(async {
                let log = open(sim.platform(), config).await;
                let (offsets, damages) = readable_offsets_and_error_count(&log).await;
                let rest: Vec<u64> = (0..BATCH_COUNT).filter(|offset| *offset != victim).collect();
                assert_eq!((offsets, damages), (rest, 1), "batch {victim}, byte {byte}");
                log.close().await.unwrap();
            });
        }
    }
}

/// A reader finds the end of a damaged batch from its header if the payload is damaged, and from
/// its frames if the header is damaged.
#[test]
fn intact_batches_between_two_damaged_ones_are_served() {
    const BATCH_COUNT: u64 = 30;
    // Positions within a batch: a byte of the base offset, and a byte of the payload.
    const HEADER_BYTE_POSITION: u64 = 8;
    const PAYLOAD_BYTE_POSITION: u64 = 310;
    for (first, second) in [(0, 2), (3, 4), (3, 10), (20, 29), (0, 29)] {
        for flipped_bytes in [
            (PAYLOAD_BYTE_POSITION, PAYLOAD_BYTE_POSITION),
            (PAYLOAD_BYTE_POSITION, HEADER_BYTE_POSITION),
            (HEADER_BYTE_POSITION, PAYLOAD_BYTE_POSITION),
            (HEADER_BYTE_POSITION, HEADER_BYTE_POSITION),
        ] {
            let sim = Sim::new(first);
            let config = LogConfig::default();
            sim.run(append_batches_and_close(
                sim.platform(),
                config.clone(),
                &[500; BATCH_COUNT as usize],
            ));
            let len = sim.disk().contents(log_file(0)).unwrap().len() as u64 / BATCH_COUNT;
            sim.disk().flip_bit(log_file(0), first * len + flipped_bytes.0, 3).unwrap();
            sim.disk().flip_bit(log_file(0), second * len + flipped_bytes.1, 3).unwrap();
            let is_hidden = |offset: u64| offset == first || offset == second;
            sim.run(async {
                let log = open(sim.platform(), config).await;
                let rest: Vec<u64> =
                    (0..BATCH_COUNT).filter(|offset| !is_hidden(*offset)).collect();
                let (offsets, _) = readable_offsets_and_error_count(&log).await;
                assert_eq!(offsets, rest, "batches {first} and {second}, bytes {flipped_bytes:?}");
                log.close().await.unwrap();
            });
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
        let model = sim.run(append_batches_and_close(sim.platform(), config.clone(), &sizes));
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
    let mut bytes = sim.run(async {
        append_batches_and_close(sim.platform(), config.clone(), &[500, 2_000, 500]).await;
        sim.disk().contents(log_file(0)).unwrap()
    });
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
    let model = sim.run(append_batches_and_close(sim.platform(), config.clone(), &[400_000; 8]));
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
    sim.run(append_batches_and_close(sim.platform(), config.clone(), &[3_000; 20]));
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
    let sim = Sim::new(1);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let mut times = Vec::new();
        while segment_offsets(&sim).len() < 3 {
            times.push(append_and_flush(&log, &batch(1, &[5_000; 2]), Ack::Durable).await.base_timestamp);
        }
        log.close().await.unwrap();
        let next = segment_offsets(&sim)[1];
        sim.disk().put(log_file(3), &[]).unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(poll(&log, From::First, 1_000, 8 << 20).await.unwrap().next_offset, 4);
        for from in [From::Offset(4), From::Timestamp(times[2])] {
            let error = poll(&log, from, 1, 1).await.unwrap_err();
            assert!(
                matches!(error, PollError::Corrupt { resume_offset, .. } if resume_offset == Some(next)),
                "{error:?}"
            );
        }
    });
}
