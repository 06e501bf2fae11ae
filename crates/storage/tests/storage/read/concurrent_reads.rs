//! Polls while the log changes. No appended batch is skipped or wrongly reported as damaged.

use std::path::Path;

use crate::common::*;
use corelog_io::Disk;
use futures_util::future::poll_immediate;

/// Returns limits under which written batches do not stay in memory.
fn no_cache_limits() -> SharedLimits {
    SharedLimits { cache_bytes: 0, ..SharedLimits::default() }
}

#[test]
fn a_poll_by_time_finds_the_first_batch_that_is_only_in_memory() {
    simulate(1, async |sim| {
        let log = open_uncached(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[1_000]), Ack::Written).await;
        sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
        let unwritten = append_and_flush(&log, &batch(2, &[1_000]), Ack::Appended).await;
        let got = poll_one(&log, From::Timestamp(unwritten.base_timestamp)).await;
        assert_eq!((got.message_count, got.next_offset), (1, unwritten.base_offset + 1));
        let after = poll_one(&log, From::Timestamp(unwritten.base_timestamp + 1)).await;
        assert_eq!(after.message_count, 0);
        sim.disk().lift_all();
    });
}

#[test]
fn a_poll_by_time_finds_the_first_batch_of_a_segment_that_is_only_in_memory() {
    simulate(2, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(1, &[1 << 20]), Ack::Written).await;
        let first = append(&log, &batch(2, &[100]), Ack::Appended);
        log.flush(Ack::Appended).await.unwrap();
        sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
        let first = first.ok().unwrap();
        assert_eq!((log.stats().segments, log.watermarks().written()), (2, 1));
        let got = poll_one(&log, From::Timestamp(first.base_timestamp)).await;
        assert_eq!((got.message_count, got.next_offset), (1, first.base_offset + 1));
        sim.disk().lift_all();
    });
}

#[test]
fn a_batch_longer_than_the_cache_is_served_while_its_writes_are_in_flight() {
    // The start of the batch is written while its end is still in flight, so the whole batch must
    // stay in memory.
    simulate(3, async |sim| {
        let limits = SharedLimits { writes_in_flight: 1, ..no_cache_limits() };
        let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
        append_and_flush(&log, &batch(1, &[100]), Ack::Written).await;
        let slow = Fault::delay(Duration::from_millis(50)).of(IoOp::Write).on(".log");
        sim.disk().inject(slow.from_nth(2).for_ever());
        let long = batch(2, &[3 << 20]);
        let appended = append_and_flush(&log, &long, Ack::Appended).await;
        sim.clock().sleep(Duration::from_millis(20)).await;
        assert_eq!(log.watermarks().written(), 1, "its end is still in flight");
        for from in [From::Timestamp(appended.base_timestamp), From::Offset(1), From::Last(1)] {
            let got = poll_one(&log, from).await;
            assert_same_batch(&got.batches()[0], &long, appended);
        }
        assert_eq!(poll(&log, From::First, 10, usize::MAX).await.unwrap().batches().len(), 2);
    });
}

#[test]
fn a_poll_in_progress_holds_no_file_lock_after_a_close() {
    simulate(4, async |sim| {
        let log = open_uncached(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        sim.disk().inject(Fault::delay(Duration::from_millis(500)).of(IoOp::Read).on(".log"));
        let mut pending_poll = Box::pin(poll(&log, From::First, 1, 1));
        assert!(poll_immediate(&mut pending_poll).await.is_none());
        sim.clock().sleep(Duration::from_millis(10)).await;
        log.close().await.unwrap();
        open(sim.platform(), LogConfig::default()).await.close().await.unwrap();
        assert_eq!(pending_poll.await.unwrap().message_count, 1, "and the poll ends well");
    });
}

#[test]
fn a_poll_that_outlives_its_partition_leaves_no_stale_file_handle() {
    // Simulate a purge: the directory is moved away and a new partition with the same id is
    // created, while a poll of the old partition is still opening a segment.
    simulate(5, async |sim| {
        let shared = Shared::new(sim.platform().clone(), no_cache_limits());
        let open = || open_at(&shared, default_location(), small_segment_config());
        let log = open().await;
        append_and_flush(&log, &batch(1, &[1 << 20]), Ack::Written).await;
        append_and_flush(&log, &batch(2, &[10]), Ack::Written).await;
        sim.disk().inject(Fault::delay(Duration::from_millis(500)).of(IoOp::Open).on("00.log"));
        let mut pending_poll = Box::pin(poll(&log, From::First, 1, 1));
        assert!(poll_immediate(&mut pending_poll).await.is_none());
        log.close().await.unwrap();
        assert_eq!(shared.open_handles(), 0);
        let _ = pending_poll.await;
        assert_eq!(shared.open_handles(), 0, "what opened late is not kept");
        sim.disk().rename(&default_location().dir, Path::new("/trash")).await.unwrap();

        let log = open().await;
        let bytes = batch(3, &[1 << 20]);
        let appended = append_and_flush(&log, &bytes, Ack::Written).await;
        append_and_flush(&log, &batch(4, &[10]), Ack::Written).await;
        let got = poll_one(&log, From::First).await;
        assert_same_batch(&got.batches()[0], &bytes, appended);
        drop(log);
        assert_eq!(shared.open_handles(), 1, "a task still holds it");
        sim.clock().sleep(Duration::from_secs(2)).await;
        assert_eq!(shared.open_handles(), 0, "handles go with the partition, closed or not");
    });
}

#[test]
fn the_readable_end_never_moves_back_while_buffers_are_scarce() {
    // The start of a batch is written while its end is still in flight. The next batch must not
    // reuse the buffer that holds the start, or data that one poll has served would be unavailable
    // to the next poll.
    for seed in 0..40 {
        simulate(seed, async |sim| {
            sim.disk().buffers().set_limit(12 << 10);
            let limits = SharedLimits { write_bytes: 4 << 10, ..no_cache_limits() };
            let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
            let replies: Vec<_> =
                (0..20).map(|tag| append(&log, &batch(tag, &[7_000]), Ack::Appended)).collect();
            let mut end = 0;
            while replies.iter().any(|reply| reply.ok().is_none()) {
                let now = log.readable_end();
                assert!(now >= end, "seed {seed}: from {end} back to {now}");
                end = now;
                sim.clock().sleep(Duration::from_micros(20)).await;
            }
            log.flush(Ack::Written).await.unwrap();
            assert_eq!(log.readable_end(), 20);
        });
    }
}
