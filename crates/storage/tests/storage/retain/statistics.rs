//! The segment, byte and message counts that a log reports match its contents.

use crate::common::*;
use corelog_storage::LogSize;

/// The segment count, bytes, messages and last offset of a log.
type Sizes = (usize, u64, u64, Option<u64>);

/// Returns the sizes for the batches from index `first_kept_batch` on.
fn expected_sizes(sim: &Sim, model: &LogModel, first_kept_batch: usize) -> Sizes {
    let kept = &model.batches[first_kept_batch..];
    let bytes = kept.iter().map(|(bytes, _)| bytes.len() as u64).sum();
    let messages = kept.iter().map(|(_, appended)| u64::from(appended.message_count)).sum();
    (segment_offsets(sim).len(), bytes, messages, model.end_offset().checked_sub(1))
}

async fn reported_sizes(log: &Log) -> Sizes {
    let LogSize { segments, bytes, messages, last_offset, .. } = log.figures().await;
    (segments, bytes, messages, last_offset)
}

#[test]
fn segment_byte_and_message_counts_are_correct_after_appends_rolls_trims_and_reopens() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        let mut model = LogModel::default();
        assert_eq!(reported_sizes(&log).await, (1, 0, 0, None));
        for _ in 0..45 {
            model.append(&log, batch(model.end_offset(), &[30_000, 30_000]), Ack::Appended).await;
            // Ignore the segment count: it may be off by one while a roll is in progress.
            let (_, bytes, messages, last) = reported_sizes(&log).await;
            let (_, want_bytes, want_messages, want_last) = expected_sizes(sim, &model, 0);
            assert_eq!((bytes, messages, last), (want_bytes, want_messages, want_last));
        }
        log.flush(Ack::Durable).await.unwrap();
        assert_eq!(reported_sizes(&log).await, expected_sizes(sim, &model, 0));
        log.close().await.unwrap();

        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(reported_sizes(&log).await, expected_sizes(sim, &model, 0));
        let segments = segment_offsets(sim);
        assert_eq!(segments.len(), 3);
        let trimmed = log.trim(segments[1]).await.unwrap();
        let first = model.batches.iter().position(|(_, a)| a.base_offset == trimmed.start);
        assert_eq!(reported_sizes(&log).await, expected_sizes(sim, &model, first.unwrap()));
        assert_eq!(segment_offsets(sim), segments[1..]);
        log.close().await.unwrap();
    });
}

/// With `enforce_fsync`, polls see only durable messages, and only those are counted.
#[test]
fn messages_that_polls_cannot_see_yet_are_not_counted() {
    simulate(2, async |sim| {
        let config = corelog_storage::LogConfig { enforce_fsync: true, ..small_segment_config() };
        let log = open(sim.platform(), config).await;
        let bytes = batch(0, &[100, 100]);
        append_and_flush(&log, &bytes, Ack::Appended).await;
        let second = append(&log, &bytes, Ack::Appended);
        let marks = log.watermarks();
        assert_eq!((marks.durable(), marks.appended()), (2, 4));
        let len = 2 * bytes.len() as u64;
        assert_eq!(reported_sizes(&log).await, (1, len, 2, Some(1)));
        log.flush(Ack::Durable).await.unwrap();
        assert!(second.ok().is_some());
        assert_eq!(reported_sizes(&log).await, (1, len, 4, Some(3)));
        log.close().await.unwrap();
    });
}

#[test]
fn the_first_size_after_opening_reads_only_the_headers_before_a_trimmed_start() {
    simulate(3, async |sim| {
        let config = small_segment_config();
        let model = append_batches_and_close(sim.platform(), config.clone(), &[300_000; 18]).await;
        let batch_bytes = model.batches[0].0.len() as u64;
        // Without indexes, the end of a segment could be found only by reading all of it.
        for segment in [0, 4, 8, 12] {
            sim.disk().delete(index_file(segment)).unwrap();
        }
        for (start, blocks_read) in [(0, 0), (6, 3)] {
            let log = open(sim.platform(), config.clone()).await;
            let read_before = sim.disk().bytes(IoOp::Read);
            assert_eq!(log.figures().await.bytes, (18 - start) * batch_bytes);
            assert_eq!(sim.disk().bytes(IoOp::Read) - read_before, blocks_read * 4096);
            log.delete_before(6).await.unwrap();
            log.close().await.unwrap();
        }
    });
}
