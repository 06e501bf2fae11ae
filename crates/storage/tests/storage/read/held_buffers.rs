//! The buffers that a poll holds while it waits for I/O. Buffers are finite, so polls could
//! deadlock if they held buffers that no budget counts.

use std::pin::pin;

use crate::common::*;
use futures_util::future::{join, poll_immediate};

/// Returns limits with no cache, no read-ahead and small read windows (the file ranges that are
/// read at once).
fn no_cache_limits() -> SharedLimits {
    SharedLimits {
        cache_bytes: 0,
        read_bytes: 64 << 10,
        read_ahead_bytes: 0,
        ..SharedLimits::default()
    }
}

#[test]
fn a_scanning_poll_releases_the_buffers_that_it_has_passed() {
    let sim = Sim::new(1);
    write_closed_log(&sim, small_segment_config(), &[20_000; 60]);
    // Without an index, the poll scans all earlier batches.
    sim.disk().delete(index_file(0)).unwrap();
    sim.run(async {
        let log = open_limited(sim.platform(), small_segment_config(), no_cache_limits()).await;
        sim.disk().set_delay_us(1_000..=1_000);
        let one = poll(&log, From::Offset(40), 1, 1);
        let disk = sim.disk().clone();
        let held_bytes = move || disk.read_bytes_held();
        // Every disk operation takes 1,000 us, so the samples are taken while all tasks wait.
        let (got, held) = sample_peak(&sim, Duration::from_micros(333), held_bytes, one).await;
        assert_eq!(got.unwrap().message_count, 1);
        assert!(log.stats().disk_read_bytes > 500_000, "many windows were passed");
        assert_eq!(held, 0, "held while the next window was waited for");
    });
}

#[test]
fn a_poll_over_its_buffer_budget_stops_at_the_end_of_a_segment() {
    let sim = Sim::new(2);
    let model = write_closed_log(&sim, small_segment_config(), &[200_000; 12]);
    let next = segment_offsets(&sim)[1];
    sim.run(async {
        let limits = SharedLimits { held_bytes: 0, ..no_cache_limits() };
        let log = open_limited(sim.platform(), small_segment_config(), limits).await;
        let got = poll(&log, From::Offset(next - 1), u32::MAX, 1 << 20).await.unwrap();
        assert_eq!(got.next_offset, next, "the next segment would have to be waited for");
        model.assert_matches(&log, &mut corelog_io::sim::Rng::new(1)).await;
    });
}

#[test]
fn a_poisoned_partition_releases_the_buffers_of_unwritten_batches() {
    simulate(3, async |sim| {
        let limits = SharedLimits { write_bytes: 64 << 10, ..SharedLimits::default() };
        let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
        let kept = batch(1, &[10_000]);
        append_and_flush(&log, &kept, Ack::Written).await;
        let before = sim.disk().buffers().used();
        sim.disk().set_delay_us(1_000..=1_000);
        let fault = fail_all(sim, errno::EIO, IoOp::Write, ".log");
        for tag in 2..100 {
            append(&log, &batch(tag, &[30_000]), Ack::Appended);
        }
        sim.clock().sleep(Duration::from_secs(2)).await;
        assert!(log.fault().is_some());
        let held = sim.disk().buffers().used();
        assert!(held <= before, "{held} bytes of buffers are held, {before} before the fault");
        assert_eq!(poll(&log, From::First, 9, 1 << 20).await.unwrap().message_count, 1);
        sim.disk().lift(fault);
        let (log, _) = log.reopen().await.unwrap();
        assert!(log.watermarks().appended() >= 1);
        log.close().await.unwrap();
    });
}

/// By design, an idle partition holds at most its tail block, and the cache at most its budget.
#[test]
fn an_idle_partition_holds_no_buffers_beyond_the_cache_budget() {
    for (seed, enforce_fsync) in [(4, true), (5, false)] {
        for cache_bytes in [0, 8 << 10] {
            let sim = Sim::new(seed);
            sim.disk().set_delay_us(1..=900);
            sim.run(async {
                let limits = SharedLimits {
                    cache_bytes,
                    write_bytes: 4 << 10,
                    writes_in_flight: 2,
                    ..SharedLimits::default()
                };
                let config = LogConfig { enforce_fsync, ..small_segment_config() };
                let log = open_limited(sim.platform(), config, limits).await;
                for tag in 0..200 {
                    let bytes = batch(tag, &[1 + (tag as usize * 7_919) % 40_000]);
                    append(&log, &bytes, Ack::Appended);
                    sim.clock().sleep(Duration::from_micros(tag * 13 % 700)).await;
                }
                log.flush(Ack::Written).await.unwrap();
                sim.clock().sleep(Duration::from_secs(2)).await;
                // Exclude the one block that the shard keeps in reserve.
                let held = sim.disk().buffers().used() - 4096;
                assert!(held <= cache_bytes, "{held} bytes held, {cache_bytes} may be");
                log.close().await.unwrap();
            });
        }
    }
}

/// Two polls need the same range of a file and share one read. When that read fails, the test
/// resumes the poll that joined the read before the poll that started it.
#[test]
fn polls_that_share_a_failed_read_retry_it_or_return_its_error() {
    for (times, fails) in [(1, false), (u64::MAX, true)] {
        let sim = Sim::new(6);
        write_closed_log(&sim, LogConfig::default(), &[20_000; 20]);
        sim.run(async {
            let limits = SharedLimits { cache_bytes: 1 << 20, ..no_cache_limits() };
            let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
            poll_one(&log, From::Offset(0)).await;
            sim.disk().set_delay_us(1_000..=1_000);
            sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Read).on(".log").times(times));
            let mut leader = pin!(poll(&log, From::Offset(10), 1, 1));
            assert!(poll_immediate(&mut leader).await.is_none());
            // `join` polls its first future first.
            let (follower, leader) = join(poll(&log, From::Offset(10), 1, 1), leader).await;
            for got in [leader, follower] {
                match got {
                    Ok(got) => assert!(!fails && got.message_count == 1),
                    Err(PollError::Unreadable { error, .. }) => {
                        assert!(fails, "the read of the batch alone works: {error}");
                        assert_eq!(error.source.raw_os_error(), Some(errno::EIO), "{error}");
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        });
    }
}

/// Readers that hold all of the shard's write buffers block neither a close nor the storing of the
/// durable mark.
#[test]
fn a_close_succeeds_while_readers_hold_all_buffers() {
    let sim = Sim::new(7);
    sim.run(async {
        sim.disk().buffers().set_limit(64 << 10);
        let log = open(sim.platform(), LogConfig::default()).await;
        let mut views = Vec::new();
        while sim.disk().buffers().alloc(4096).is_some() {
            let offset = append_one(&log, 1, 3_000).await;
            views.push(log.poll(query(From::Offset(offset), 1, 1)).await.unwrap());
            assert!(views.len() < 100, "poll results keep their buffers");
        }
        log.close().await.unwrap();
        drop(views);
    });
    sim.run(async {
        let (_, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!((report.row, report.rewritten_bytes), ("whole", 0), "the mark is at the end");
    });
}

/// The block that is reserved for metadata writes returns to the reserve after each use, although
/// an append that waits for buffers would take it.
#[test]
fn offsets_become_durable_while_a_slow_append_holds_all_buffers() {
    simulate(7, async |sim| {
        sim.disk().buffers().set_limit(64 << 10);
        let limits = SharedLimits { write_bytes: 4 << 10, ..no_cache_limits() };
        let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
        let _reply = append(&log, &batch(2, &[500_000]), Ack::Written);
        for id in 0..5 {
            sim.clock().sleep(Duration::from_millis(100)).await;
            assert!(sim.disk().buffers().alloc(4096).is_none(), "the append holds all buffers");
            log.store_offset(consumer(id), 0, Ack::Durable).await.unwrap();
        }
        sim.disk().lift(stall);
        log.close().await.unwrap();
    });
}
