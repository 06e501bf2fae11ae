//! Logs with large offsets, up to `u64::MAX`. These tests detect code that truncates an offset to
//! fewer than 64 bits.

use crate::common::*;

/// Creates a log of one batch at offset `first`, as if taken over from a long-running server.
fn create_log_starting_at(sim: &Sim, first: u64) -> LogModel {
    let bytes = batch(1, &[100]);
    let appended = Appended { base_offset: first, base_timestamp: 5_000, message_count: 1 };
    let stored = stamp_batch_header(&bytes, PARTITION_ID, first, appended.base_timestamp);
    sim.disk().put(log_file(first), &stored).unwrap();
    LogModel { batches: vec![(bytes, appended)] }
}

async fn check_lookups(log: &Log, model: &LogModel, rng: &mut Rng) {
    for (bytes, appended) in &model.batches {
        let poll_starts =
            [From::Offset(appended.base_offset), From::Timestamp(appended.base_timestamp)];
        for from in poll_starts {
            let got = poll(log, from, appended.message_count, 1).await.unwrap();
            assert_same_batch(&got.batches()[0], bytes, *appended);
        }
    }
    let end = model.end_offset();
    let last = model.batches.last().unwrap().1;
    let got = poll(log, From::Last(last.message_count), u32::MAX, 1 << 20).await.unwrap();
    assert_eq!((got.batches()[0].first_offset(), got.next_offset), (last.base_offset, end));
    assert_eq!(poll(log, From::Offset(end), 9, 9).await.unwrap().message_count, 0);
    let late = From::Timestamp(last.base_timestamp + 1);
    assert_eq!(poll(log, late, 9, 9).await.unwrap().message_count, 0);
    model.assert_matches(log, rng).await;
}

#[test]
fn every_lookup_works_for_any_first_offset() {
    let u32_end = 1_u64 << 32;
    for first in [1, u32_end - 10, u32_end - 1, u32_end, 1 << 40, (1 << 63) - 10, u64::MAX - 900] {
        let sim = Sim::new(first);
        let mut model = create_log_starting_at(&sim, first);
        let mut rng = Rng::new(first);
        sim.run(async {
            let log = open_uncached(sim.platform(), dense_index_config()).await;
            model.append_batches(&log, 0..200, &[2_000; 4], Ack::Appended).await;
            check_lookups(&log, &model, &mut rng).await;
            log.close().await.unwrap();
        });
        assert_eq!(model.end_offset(), first + 801);
        assert!(segment_offsets(&sim).len() > 1, "segments were rolled");
        let segments = segment_offsets(&sim);
        for round in 0..2 {
            sim.run(async {
                let log = open_uncached(sim.platform(), dense_index_config()).await;
                check_lookups(&log, &model, &mut rng).await;
                if round == 0 {
                    let trimmed = log.trim(segments[1]).await.unwrap();
                    assert_eq!(trimmed.start, segments[1]);
                    model.batches.retain(|(_, one)| one.base_offset >= segments[1]);
                    sim.disk().delete(index_file(*segments.last().unwrap())).unwrap();
                    check_lookups(&log, &model, &mut rng).await;
                    sim.clock().sleep(Duration::from_secs(3)).await;
                }
            });
            sim.disk().process_kill(round);
        }
    }
}

#[test]
fn appends_are_refused_when_offsets_are_exhausted() {
    for (count, batches) in [(1, 5), (2, 2), (3, 1), (6, 0)] {
        let sim = Sim::new(count);
        let mut model = create_log_starting_at(&sim, u64::MAX - 6);
        for round in 0..2 {
            sim.run(async {
                let log = open_uncached(sim.platform(), dense_index_config()).await;
                let fits = if round == 0 { batches } else { 0 };
                for tag in 0..fits {
                    model.append(&log, batch(tag, &vec![10; count as usize]), Ack::Durable).await;
                }
                let bytes = batch(9, &vec![10; count as usize]);
                let refused = append(&log, &bytes, Ack::Appended);
                log.flush(Ack::Durable).await.unwrap();
                let refused = refused.get().unwrap().unwrap_err();
                let AppendError::OffsetsExhausted { next_offset } = refused else {
                    panic!("{refused}");
                };
                assert_eq!(next_offset, model.end_offset());
                assert!(log.fault().is_none(), "a refusal, not a fault");
                check_lookups(&log, &model, &mut Rng::new(count)).await;
            });
            sim.disk().process_kill(round);
        }
    }
}
