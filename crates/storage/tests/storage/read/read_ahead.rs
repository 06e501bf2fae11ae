//! Read-ahead and reads that are shared between polls, tested on a disk that counts, delays and
//! fails reads. A *window* is a range of a segment file that is read and cached as a unit.

use std::future::{Future, poll_fn};
use std::pin::pin;

use crate::common::*;
use futures_util::future::poll_immediate;

const PAYLOAD_LEN: usize = 20_000;
const BATCH_COUNT: u64 = 300;
const FILE_LEN: u64 = BATCH_COUNT * (PAYLOAD_LEN as u64 + 304);

/// Returns limits with read windows of 128 KiB and a read-ahead budget of `ahead` bytes.
fn read_ahead_limits(ahead: usize) -> SharedLimits {
    SharedLimits {
        cache_bytes: 4 << 20,
        read_bytes: 128 << 10,
        read_ahead_bytes: ahead,
        ..SharedLimits::default()
    }
}

/// Writes and closes a log with one segment of 6 MB, and makes every later disk operation take 1
/// ms.
fn write_6_mb_log(sim: &Sim) -> LogModel {
    let batches = vec![PAYLOAD_LEN; BATCH_COUNT as usize];
    let model = write_closed_log(sim, LogConfig::default(), &batches);
    sim.disk().set_delay_us(1_000..=1_000);
    model
}

async fn open_log_and_shard_state(sim: &Sim, limits: SharedLimits) -> (Log, Shared<SimPlatform>) {
    let shared = Shared::new(sim.platform().clone(), limits);
    (open_at(&shared, default_location(), LogConfig::default()).await, shared)
}

/// Reads `from..to` in polls of 100,000 bytes and compares every batch.
async fn read_and_compare(
    log: &Log,
    model: &LogModel,
    from: u64,
    to: u64,
) -> Result<(), (u64, PollError)> {
    let mut next = from;
    while next < to {
        let got = poll(log, From::Offset(next), u32::MAX, 100_000).await;
        let got = got.map_err(|error| (next, error))?;
        model.assert_contains(&got);
        assert!(got.next_offset > next, "a poll below the end serves something");
        next = got.next_offset;
    }
    Ok(())
}

/// Returns the number of bytes read from segment files since `disk_read_bytes` had the value
/// `before`.
fn bytes_read_since(log: &Log, before: u64) -> u64 {
    log.stats().disk_read_bytes - before
}

#[test]
fn read_ahead_halves_the_time_of_a_sequential_scan() {
    let time_and_bytes = |ahead: usize| {
        let sim = Sim::new(1);
        let model = write_6_mb_log(&sim);
        sim.run(async {
            let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(ahead)).await;
            let began = sim.clock().now_us();
            read_and_compare(&log, &model, 0, BATCH_COUNT).await.unwrap();
            (sim.clock().now_us() - began, log.stats().disk_read_bytes)
        })
    };
    let (serial, serial_bytes) = time_and_bytes(0);
    let (ahead, ahead_bytes) = time_and_bytes(1 << 20);
    assert!(ahead * 2 < serial, "{ahead} us with reads ahead, {serial} us without");
    // Consecutive read windows overlap by one block. Apart from that, nothing is read twice.
    for bytes in [serial_bytes, ahead_bytes] {
        assert!((FILE_LEN..FILE_LEN + FILE_LEN / 15).contains(&bytes), "{bytes} bytes");
    }
}

#[test]
fn random_polls_cause_no_read_ahead_and_a_short_scan_causes_little() {
    let sim = Sim::new(2);
    write_6_mb_log(&sim);
    sim.run(async {
        let (log, shared) = open_log_and_shard_state(&sim, read_ahead_limits(1 << 20)).await;
        // Poll single batches that are far apart.
        for offset in [10, 200, 90, 280] {
            assert_eq!(poll_one(&log, From::Offset(offset)).await.message_count, 1);
        }
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert!(bytes_read_since(&log, 0) <= 4 * (128 << 10), "{}", bytes_read_since(&log, 0));
        let before = log.stats().disk_read_bytes;
        poll_one(&log, From::Offset(120)).await;
        poll_one(&log, From::Offset(121)).await;
        sim.clock().sleep(Duration::from_secs(1)).await;
        let read = bytes_read_since(&log, before);
        assert!(read <= 2 * (128 << 10), "{read}");
        assert!(shared.cached_bytes() <= 4 << 20);
    });
}

#[test]
fn ten_readers_that_follow_each_other_read_the_file_once() {
    let sim = Sim::new(3);
    let model = write_6_mb_log(&sim);
    sim.run(async {
        let (log, shared) = open_log_and_shard_state(&sim, read_ahead_limits(512 << 10)).await;
        // Each reader lags a few polls behind the previous one, and the cache is smaller than the
        // log.
        for step in 0..BATCH_COUNT / 10 + 10 {
            for lag in 0..10 {
                let Some(at) = step.checked_sub(lag) else { continue };
                let from = at * 10;
                let to = (at * 10 + 10).min(BATCH_COUNT);
                read_and_compare(&log, &model, from, to).await.unwrap();
                assert!(shared.cached_bytes() <= 4 << 20, "{}", shared.cached_bytes());
            }
        }
        let bytes = log.stats().disk_read_bytes;
        assert!((FILE_LEN..FILE_LEN + FILE_LEN / 15).contains(&bytes), "{bytes} bytes");
    });
}

#[test]
fn a_scan_that_has_read_more_than_the_cache_size_evicts_no_other_readers_data() {
    let sim = Sim::new(3);
    let model = write_6_mb_log(&sim);
    sim.run(async {
        let limits = SharedLimits { cache_bytes: 1 << 20, ..read_ahead_limits(256 << 10) };
        let (log, _) = open_log_and_shard_state(&sim, limits).await;
        let other = async || poll_one(&log, From::Offset(0)).await;
        let mut next = 0;
        while next < 100 {
            next = poll(&log, From::Offset(next), u32::MAX, 100_000).await.unwrap().next_offset;
        }
        other().await;
        read_and_compare(&log, &model, next, BATCH_COUNT).await.unwrap();
        let bytes = log.stats().disk_read_bytes;
        assert!(bytes < FILE_LEN + FILE_LEN / 10, "nothing went too early: {bytes} bytes");
        other().await;
        assert_eq!(bytes_read_since(&log, bytes), 0);
    });
}

#[test]
fn a_long_scan_keeps_its_data_cached_for_a_lagging_reader() {
    let sim = Sim::new(3);
    write_6_mb_log(&sim);
    sim.run(async {
        let limits = SharedLimits { cache_bytes: 2 << 20, ..read_ahead_limits(256 << 10) };
        let (log, _) = open_log_and_shard_state(&sim, limits).await;
        for leader in 0..BATCH_COUNT {
            for offset in [Some(leader), leader.checked_sub(20)].into_iter().flatten() {
                poll_one(&log, From::Offset(offset)).await;
            }
        }
        let bytes = log.stats().disk_read_bytes;
        assert!(bytes < FILE_LEN + FILE_LEN / 10, "{bytes} bytes");
    });
}

#[test]
fn concurrent_polls_share_one_read() {
    let sim = Sim::new(4);
    write_6_mb_log(&sim);
    sim.run(async {
        let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(0)).await;
        poll_one(&log, From::Offset(200)).await;
        let one = log.stats().disk_read_bytes;
        let reads = sim.disk().count(IoOp::Read);
        let polls = [(); 10].map(|()| {
            let log = log.clone();
            spawn_task(&sim, async move { poll_one(&log, From::Offset(20)).await.message_count })
        });
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(polls.map(|messages| messages.take()), [Some(1); 10]);
        assert_eq!(sim.disk().count(IoOp::Read) - reads, 1);
        assert!(bytes_read_since(&log, one) <= 128 << 10);
    });
}

#[test]
fn a_read_ahead_error_reaches_only_a_poll_that_needs_the_data() {
    let sim = Sim::new(5);
    let model = write_6_mb_log(&sim);
    sim.run(async {
        let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(1 << 20)).await;
        read_and_compare(&log, &model, 0, 20).await.unwrap();
        // The next three read-ahead reads fail. Each is repeated when a poll needs its data.
        let fault = sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Read).on(".log").times(3));
        read_and_compare(&log, &model, 20, 150).await.unwrap();
        assert_eq!(sim.disk().hits(fault), 3);
        sim.clock().sleep(Duration::from_millis(50)).await;
        // Now all reads fail. The data already read ahead is served, and then a poll returns the
        // error.
        let fault = fail_all(&sim, errno::EIO, IoOp::Read, ".log");
        let (at, error) = read_and_compare(&log, &model, 150, BATCH_COUNT).await.unwrap_err();
        assert!(at > 155 && at < BATCH_COUNT, "{at}");
        let PollError::Unreadable { error, .. } = error else { panic!("{error}") };
        assert_eq!(error.source.raw_os_error(), Some(errno::EIO));
        assert!(error.at.is_some(), "{error}");
        sim.disk().lift(fault);
        read_and_compare(&log, &model, at, BATCH_COUNT).await.unwrap();
    });
}

#[test]
fn a_bit_flipped_during_read_ahead_is_neither_served_nor_cached() {
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let model = write_6_mb_log(&sim);
        sim.run(async {
            let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(1 << 20)).await;
            read_and_compare(&log, &model, 0, 20).await.unwrap();
            let fault = sim.disk().inject(Fault::flip_read().on(".log"));
            let mut next = 20;
            let mut errors = 0;
            while let Err((at, error)) = read_and_compare(&log, &model, next, BATCH_COUNT).await {
                assert!(matches!(error, PollError::Corrupt { segment: 0, .. }), "{error}");
                errors += 1;
                assert!(errors == 1, "it is read again");
                next = at;
            }
            assert_eq!(sim.disk().hits(fault), 1);
            // `errors` can be 0. A poll that has already collected intact batches returns those
            // instead of the error. Also, reads are block-aligned, so the flip may hit bytes before
            // the first batch that the read was for.
            assert!(log.stats().corrupt_reads <= 1 && errors <= log.stats().corrupt_reads);
        });
    }
}

#[test]
fn closing_or_dropping_a_partition_frees_its_cached_data_despite_pending_reads() {
    for drop_only in [false, true] {
        let sim = Sim::new(6);
        let model = write_6_mb_log(&sim);
        sim.run(async {
            let (log, shared) = open_log_and_shard_state(&sim, read_ahead_limits(1 << 20)).await;
            read_and_compare(&log, &model, 0, 40).await.unwrap();
            sim.disk().inject(Fault::stall().of(IoOp::Read).on(".log").for_ever());
            let mut pending_poll = Box::pin(poll(&log, From::Offset(250), 1, 1));
            assert!(poll_immediate(&mut pending_poll).await.is_none());
            sim.clock().sleep(Duration::from_millis(10)).await;
            assert!(shared.cached_bytes() > 0);
            if drop_only {
                drop(pending_poll);
                drop(log);
            } else {
                log.close().await.unwrap();
                assert_eq!(shared.cached_bytes(), 0);
                sim.disk().lift_all();
                let got = pending_poll.await.unwrap();
                assert_eq!(got.message_count, 1, "it ends well, with its own window");
            }
            sim.disk().lift_all();
            sim.clock().sleep(Duration::from_secs(5)).await;
            assert_eq!((shared.cached_bytes(), shared.open_handles()), (0, 0));
            assert_eq!(sim.disk().read_bytes_held(), 0, "nothing is left behind");
        });
    }
}

#[test]
fn a_poll_over_its_buffer_budget_returns_early_instead_of_waiting() {
    let sim = Sim::new(7);
    let model = write_6_mb_log(&sim);
    sim.run(async {
        let limits = SharedLimits { held_bytes: 0, ..read_ahead_limits(0) };
        let (log, _) = open_log_and_shard_state(&sim, limits).await;
        let got = poll(&log, From::First, u32::MAX, 1 << 20).await.unwrap();
        assert!((1..10).contains(&got.message_count), "{}: one window's", got.message_count);
        read_and_compare(&log, &model, 0, BATCH_COUNT).await.unwrap();
        log.close().await.unwrap();
        let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(0)).await;
        let got = poll(&log, From::First, u32::MAX, 1 << 20).await.unwrap();
        assert!(got.message_count > 40, "{}", got.message_count);
    });
}

#[test]
fn cached_indexes_are_bounded_per_shard_and_trimming_frees_cached_data() {
    let sim = Sim::new(8);
    let other = Location { partition_id: 8, ..partition_location(8) };
    sim.run(async {
        let limits = SharedLimits { loaded_indexes: 3, ..read_ahead_limits(256 << 10) };
        let shared = Shared::new(sim.platform().clone(), limits);
        let mut logs = Vec::new();
        for place in [default_location(), other] {
            let log = open_at(&shared, place, small_segment_config()).await;
            append_batches(&log, 0..60, &[60_000], Ack::Durable).await;
            assert!(log.stats().segments > 3);
            logs.push(log);
        }
        for log in &logs {
            for offset in 0..60 {
                assert_eq!(poll_one(log, From::Offset(offset)).await.message_count, 1);
            }
        }
        assert_eq!(shared.loaded_indexes(), 3);
        poll_one(&logs[0], From::First).await;
        logs[1].close().await.unwrap();
        assert_eq!(shared.loaded_indexes(), 1, "the other one's is left");
        let before = shared.cached_bytes();
        logs[0].trim(30).await.unwrap();
        assert!(shared.cached_bytes() < before, "windows of files that are gone");
        logs[0].close().await.unwrap();
        assert_eq!((shared.loaded_indexes(), shared.open_handles()), (0, 0));
    });
}

#[test]
fn a_timestamp_lookup_reports_only_damage_on_its_search_path() {
    let sim = Sim::new(9);
    let model = write_closed_log(&sim, small_segment_config(), &[60_000; 80]);
    let segments = segment_offsets(&sim);
    assert!(segments.len() >= 5);
    // Damage the first batch of every segment except the first and the last.
    for segment in &segments[1..segments.len() - 1] {
        sim.disk().flip_bit(log_file(*segment), 300, 1).unwrap();
    }
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        for (at, (_, appended)) in model.batches.iter().enumerate() {
            let segment_index = segments.iter().rposition(|first| *first <= at as u64).unwrap();
            let got = poll(&log, From::Timestamp(appended.base_timestamp), 1, 1).await;
            if segment_index == 0 || segment_index + 1 == segments.len() {
                assert_eq!(got.unwrap().batches()[0].first_offset(), at as u64);
                continue;
            }
            match got {
                Ok(got) => assert_eq!(got.batches()[0].first_offset(), at as u64),
                Err(PollError::Corrupt { segment, position: 0, resume_offset, .. }) => {
                    assert!(segment <= segments[segment_index], "on the way to it");
                    assert!(resume_offset.is_some());
                }
                Err(error) => panic!("{error}"),
            }
        }
    });
}

#[test]
fn a_sequential_reader_sees_every_batch_during_appends_and_rolls() {
    for seed in 0..10 {
        simulate(seed, async |sim| {
            let mut rng = Rng::new(seed);
            let limits = SharedLimits { cache_bytes: 64 << 10, ..read_ahead_limits(128 << 10) };
            let log = open_limited(sim.platform(), small_segment_config(), limits).await;
            let mut model = LogModel::default();
            let mut next = 0;
            for _ in 0..200 {
                model.append(&log, random_batch(&mut rng, 30_000), Ack::Written).await;
                // The reader mostly lags behind the batches that are still in memory.
                while model.end_offset() - next > rng.below(200) {
                    let max = rng.between(1, 200_000) as usize;
                    let got = poll(&log, From::Offset(next), u32::MAX, max).await.unwrap();
                    model.assert_contains(&got);
                    assert!(got.next_offset > next);
                    next = got.next_offset;
                }
            }
            assert!(log.stats().segments > 2 && log.stats().disk_read_bytes > 0);
            model.assert_matches(&log, &mut rng).await;
        });
    }
}

#[test]
fn reading_a_batch_larger_than_the_cache_empties_the_cache() {
    let sim = Sim::new(10);
    let mut sizes = vec![PAYLOAD_LEN; 60];
    sizes.push(5 << 20);
    let model = write_closed_log(&sim, LogConfig::default(), &sizes);
    sim.run(async {
        let (log, shared) = open_log_and_shard_state(&sim, read_ahead_limits(1 << 20)).await;
        read_and_compare(&log, &model, 0, 40).await.unwrap();
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert!(shared.cached_bytes() > 1 << 20, "read-ahead data is cached");
        let got = poll_one(&log, From::Offset(60)).await;
        assert_same_batch(&got.batches()[0], &model.batches[60].0, model.batches[60].1);
        assert_eq!(shared.cached_bytes(), 0, "it may need all the memory that reads have");
        read_and_compare(&log, &model, 40, 61).await.unwrap();
    });
}

#[test]
fn a_failed_large_read_is_retried_for_only_the_requested_batch() {
    let sim = Sim::new(11);
    let model = write_6_mb_log(&sim);
    sim.run(async {
        let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(0)).await;
        // The first read covers a whole 128 KiB window and fails. The retry covers only the batch
        // and succeeds.
        let fault = sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Read).on(".log"));
        let got = poll_one(&log, From::Offset(100)).await;
        assert_same_batch(&got.batches()[0], &model.batches[100].0, model.batches[100].1);
        assert_eq!(sim.disk().hits(fault), 1);
        // If the retry fails too, the poll returns the error.
        let fault = fail_all(&sim, errno::EIO, IoOp::Read, ".log");
        let error = poll(&log, From::Offset(200), 1, 1).await.unwrap_err();
        assert!(matches!(error, PollError::Unreadable { .. }), "{error}");
        sim.disk().lift(fault);
        poll_one(&log, From::Offset(200)).await;
    });
}

#[test]
fn a_cached_file_range_is_not_used_for_data_written_after_it_was_read() {
    simulate(12, async |sim| {
        let limits = SharedLimits { cache_bytes: 512 << 10, ..read_ahead_limits(128 << 10) };
        let (log, _) = open_log_and_shard_state(sim, limits).await;
        let mut model = LogModel::default();
        // In each round, the end of the file is read and cached while its last block is only partly
        // filled.
        for round in 0..10 {
            for tag in 0..20 {
                model.append(&log, batch(round * 100 + tag, &[PAYLOAD_LEN]), Ack::Written).await;
            }
            for back in [15, 25, 40] {
                let from = model.end_offset().saturating_sub(back);
                read_and_compare(&log, &model, from, model.end_offset()).await.unwrap();
            }
        }
        assert!(log.stats().disk_read_bytes > 0);
        // If a poll used the cached copy of a partly filled block for batches appended later, they
        // would fail verification and count as corrupt reads.
        assert_eq!(log.stats().corrupt_reads, 0);
    });
}

#[test]
fn a_large_poll_of_cached_data_yields_to_other_tasks() {
    let sim = Sim::new(13);
    let model = write_closed_log(&sim, LogConfig::default(), &[50; 4_000]);
    sim.run(async {
        let (log, _) = open_log_and_shard_state(&sim, SharedLimits::default()).await;
        read_and_compare(&log, &model, 0, 4_000).await.unwrap();
        let before = log.stats().disk_read_bytes;
        let mut waits = 0;
        let mut polling = pin!(poll(&log, From::First, u32::MAX, usize::MAX));
        let got = poll_fn(|cx| {
            let polled = polling.as_mut().poll(cx);
            waits += u32::from(polled.is_pending());
            polled
        });
        assert_eq!(got.await.unwrap().next_offset, 4_000);
        assert_eq!(bytes_read_since(&log, before), 0, "nothing to wait for");
        assert_eq!(waits, 7, "one yield after each 512 batches");
    });
}

#[test]
fn verification_during_read_ahead_does_not_miss_damage() {
    let sim = Sim::new(1);
    let model = write_6_mb_log(&sim);
    sim.disk().flip_bit(log_file(0), 50 * (PAYLOAD_LEN as u64 + 304) + 9_000, 1).unwrap();
    sim.run(async {
        let (log, _) = open_log_and_shard_state(&sim, read_ahead_limits(1 << 20)).await;
        for from in (0..48).step_by(4) {
            read_and_compare(&log, &model, from, from + 4).await.unwrap();
            sim.clock().sleep(Duration::from_millis(10)).await;
        }
        let failed = read_and_compare(&log, &model, 48, BATCH_COUNT).await;
        assert!(matches!(failed, Err((50, PollError::Corrupt { .. }))), "{failed:?}");
    });
}
