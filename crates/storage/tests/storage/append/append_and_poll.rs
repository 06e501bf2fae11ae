//! Appends and polls in normal operation, without crashes or I/O errors.

use crate::common::*;
use corelog_io::sim::run;

#[test]
fn polls_return_appended_batches_byte_for_byte() {
    for seed in 0..30 {
        run(seed, |platform| async move {
            let mut rng = Rng::new(seed);
            let config = LogConfig { enforce_fsync: seed % 5 == 4, ..small_segment_config() };
            let log = open(&platform, config).await;
            let mut history = AppendHistory::default();
            for _ in 0..150 {
                let bytes = random_batch(&mut rng, 40_000);
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
                history.append(&log, bytes, ack);
                if rng.chance(1, 8) {
                    platform.clock().sleep(Duration::from_micros(rng.below(8_000))).await;
                }
                if rng.chance(1, 30) {
                    log.flush(Ack::Durable).await.unwrap();
                }
            }
            log.flush(Ack::Durable).await.unwrap();
            let model = history.acknowledged();
            let marks = log.watermarks();
            assert_eq!(marks.durable(), model.end_offset());
            assert_eq!(marks.appended(), model.end_offset());
            assert!(log.stats().segments > 1, "segments were rolled");
            model.assert_matches(&log, &mut rng).await;
            log.close().await.unwrap();

            let (log, report) = try_open(&platform, small_segment_config()).await.unwrap();
            assert_eq!(report.recovered_batches, 0, "a clean close leaves nothing to recover");
            assert_eq!(log.watermarks().durable(), model.end_offset());
            model.assert_matches(&log, &mut rng).await;
        });
    }
}

#[test]
fn offsets_are_contiguous_and_timestamps_increase_despite_clock_jumps() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let mut offset = 0;
        let mut time = 0;
        for i in 0..200 {
            sim.clock().step([-5_000_000, 3, 0, 700_000][i % 4]);
            let appended = append_and_flush(&log, &batch(i as u64, &[10; 3]), Ack::Appended).await;
            assert_eq!(appended.base_offset, offset);
            assert!(appended.base_timestamp > time);
            (offset, time) = (offset + 3, appended.base_timestamp);
        }
    });
}

#[test]
fn poll_start_positions_resolve_the_same_in_memory_and_on_disk() {
    run(3, |platform| async move {
        let limits = SharedLimits { cache_bytes: 0, ..SharedLimits::default() };
        for flushed in [0, 50, 100] {
            let disk = platform.disk().clone();
            let log = open_limited(&platform, small_segment_config(), limits.clone()).await;
            let mut times = Vec::new();
            for i in 0..100_u64 {
                if i == flushed {
                    log.flush(Ack::Durable).await.unwrap();
                    // Stall all writes, so that later batches stay in memory.
                    disk.inject(Fault::stall().of(IoOp::Write).on(".log").for_ever());
                }
                let appended = append_and_flush(&log, &batch(i, &[20; 5]), Ack::Appended).await;
                times.push(appended.base_timestamp);
            }
            if flushed == 100 {
                log.flush(Ack::Durable).await.unwrap();
            }
            let base = log.watermarks().appended() - 500;
            assert_eq!(log.watermarks().written(), base + 5 * flushed);
            let first = |from| {
                let log = log.clone();
                async move {
                    let got = poll_one(&log, from).await;
                    got.next_offset
                        .checked_sub(u64::from(got.message_count))
                        .filter(|_| got.message_count > 0)
                }
            };
            assert_eq!(first(From::First).await, Some(0));
            assert_eq!(first(From::Last(7)).await, Some(base + 493));
            assert_eq!(first(From::Last(0)).await, None);
            assert_eq!(first(From::Last(u32::MAX)).await, Some(0));
            assert_eq!(first(From::Offset(base + 499)).await, Some(base + 499));
            assert_eq!(first(From::Offset(base + 500)).await, None);
            for (i, time) in times.iter().enumerate() {
                let offset = base + i as u64 * 5;
                assert_eq!(first(From::Timestamp(*time)).await, Some(offset), "batch {i}");
                let after = first(From::Timestamp(*time + 1)).await;
                assert_eq!(after, (i < 99).then_some(offset + 5), "after batch {i}");
            }
            disk.lift_all();
            log.close().await.unwrap();
        }
    });
}

#[test]
fn a_poll_from_the_middle_of_a_batch_returns_a_valid_batch() {
    run(4, |platform| async move {
        for (cache_bytes, flush) in [(1 << 20, false), (1 << 20, true), (0, true)] {
            let limits = SharedLimits { cache_bytes, ..SharedLimits::default() };
            let log = open_limited(&platform, small_segment_config(), limits).await;
            let bytes = batch(1, &[300, 0, 5_000, 40, 7]);
            let appended = append_and_flush(&log, &bytes, Ack::Written).await;
            let tail = append_and_flush(&log, &batch(2, &[3_000; 2]), Ack::Appended).await;
            if flush {
                log.flush(Ack::Durable).await.unwrap();
            }
            for from in 0..5 {
                for count in 1..=6_u32 {
                    let start = appended.base_offset + from;
                    let got = poll(&log, From::Offset(start), count, usize::MAX).await.unwrap();
                    assert_eq!(got.message_count, count.min(7 - from as u32));
                    let batches = got.batches();
                    assert_eq!(batches[0].first_offset(), start);
                    let frames: Vec<_> = batches.iter().flat_map(|b| b.frames()).collect();
                    assert_eq!(frames.len(), got.message_count as usize);
                    assert_eq!(batches[0].header().base_timestamp, appended.base_timestamp);
                }
            }
            assert_eq!(tail.base_offset, appended.base_offset + 5);
            log.close().await.unwrap();
        }
    });
}

#[test]
fn a_batch_larger_than_a_segment_is_stored_and_polled_whole() {
    run(5, |platform| async move {
        let log = open(&platform, small_segment_config()).await;
        let mut model = LogModel::default();
        for (tag, len) in [(1, 10), (2, 3 << 20), (3, 10), (4, 1 << 20), (5, 10)] {
            model.append(&log, batch(tag, &[len]), Ack::Durable).await;
        }
        model.assert_matches(&log, &mut Rng::new(5)).await;
        let got = poll_one(&log, From::Offset(1)).await;
        assert_eq!(got.bytes.len(), 256 + 48 + (3 << 20), "one batch at least, however long");
        log.close().await.unwrap();
        let log = open(&platform, small_segment_config()).await;
        model.assert_matches(&log, &mut Rng::new(6)).await;
    });
}

#[test]
fn buffered_appends_are_written_at_the_time_count_and_size_thresholds() {
    run(6, |platform| async move {
        let config = LogConfig {
            flush_after: Duration::from_millis(50),
            messages_required_to_save: 100,
            size_of_messages_required_to_save: 64 << 10,
            ..LogConfig::default()
        };
        let log = open(&platform, config).await;
        let wait = |ms| platform.clock().sleep(Duration::from_millis(ms));
        append(&log, &batch(1, &[10]), Ack::Appended);
        wait(40).await;
        assert_eq!(log.watermarks().written(), 0, "still buffered");
        wait(30).await;
        assert_eq!(log.watermarks().written(), 1, "flush_after");
        append(&log, &batch(2, &[10; 100]), Ack::Appended);
        wait(20).await;
        assert_eq!(log.watermarks().written(), 101, "messages_required_to_save");
        append(&log, &batch(3, &[70 << 10]), Ack::Appended);
        wait(20).await;
        assert_eq!(log.watermarks().written(), 102, "size_of_messages_required_to_save");
    });
}

#[test]
fn a_durable_flush_syncs_previously_written_data() {
    run(7, |platform| async move {
        let log = open(&platform, LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Written).await;
        let syncs = platform.disk().count(IoOp::Sync);
        log.flush(Ack::Durable).await.unwrap();
        assert!(platform.disk().count(IoOp::Sync) > syncs, "nothing to write, but to sync");
        assert_eq!(log.watermarks().durable(), 1);
    });
}

#[test]
fn durable_appends_share_syncs_and_rewrite_the_partial_last_block() {
    run(8, |platform| async move {
        let log = open(&platform, LogConfig::default()).await;
        append_and_flush(&log, &batch(0, &[10]), Ack::Durable).await;
        let before = log.stats();
        let replies: Vec<_> =
            (1..=64).map(|tag| append(&log, &batch(tag, &[100]), Ack::Durable)).collect();
        log.flush(Ack::Durable).await.unwrap();
        assert!(replies.iter().all(|reply| reply.ok().is_some()));
        let syncs = log.stats().syncs - before.syncs;
        assert!(syncs <= 4, "64 appends waited together, {syncs} syncs");
        assert!(log.stats().bytes_carried > 0);
    });
}

#[test]
fn less_than_a_block_per_large_batch_is_copied_into_the_next_write_buffer() {
    for messages in [100, 1000] {
        for ack in [Ack::Appended, Ack::Written, Ack::Durable] {
            run(8, move |platform| async move {
                let log = open(&platform, LogConfig::default()).await;
                let sent = batch(0, &vec![1000; messages]);
                for _ in 0..10 {
                    append_and_flush(&log, &sent, ack).await;
                }
                log.flush(Ack::Written).await.unwrap();
                let carried = log.stats().bytes_carried;
                assert!(carried < 10 * 4096, "{messages} messages, {ack:?}: {carried} bytes");
            });
        }
    }
}

#[test]
fn enforce_fsync_delays_acknowledgement_and_visibility_until_data_is_durable() {
    run(9, |platform| async move {
        let config = LogConfig { enforce_fsync: true, ..LogConfig::default() };
        let log = open(&platform, config).await;
        let reply = append(&log, &batch(1, &[10]), Ack::Appended);
        assert!(reply.get().is_none(), "appended is not enough");
        assert_eq!(poll(&log, From::First, 10, 1000).await.unwrap().message_count, 0);
        let changed = log.changed();
        changed.await;
        assert_eq!(log.watermarks().durable(), 1);
        assert!(reply.ok().is_some());
        assert_eq!(poll(&log, From::First, 10, 1000).await.unwrap().message_count, 1);
    });
}

#[test]
fn a_close_leaves_unpadded_segments_and_matching_indexes() {
    run(10, |platform| async move {
        let log = open(&platform, small_segment_config()).await;
        let mut rng = Rng::new(10);
        for _ in 0..200 {
            append(&log, &random_batch(&mut rng, 40_000), Ack::Appended);
        }
        log.flush(Ack::Written).await.unwrap();
        let end = log.watermarks().appended();
        log.close().await.unwrap();
        let disk = platform.disk();
        let logs: Vec<_> =
            disk.files().into_iter().filter(|p| file_name(p).ends_with(".log")).collect();
        assert!(logs.len() > 2);
        let mut offset = 0;
        for path in logs {
            let bytes = disk.contents(&path).unwrap();
            let offsets = batch_offsets_in(&bytes);
            assert_eq!(file_name(&path), format!("{offset:020}.log"), "named by its first offset");
            assert_eq!(offsets[0], offset);
            let (position, end_offset) = end_of_batches(&bytes);
            assert_eq!(position, bytes.len() as u64, "no zeros after the last batch");
            offset = end_offset.unwrap();
            let index = disk.contents(path.with_extension("index")).unwrap();
            assert_eq!(index.len() % 24, 0);
            assert!(index.len() / 24 > 10, "an entry each 16 KiB of 1 MiB");
            for entry in index_entries(&index) {
                let at = entry.position as usize;
                let header = corelog_format::BatchHeader::parse(&bytes[at..]).unwrap();
                assert_eq!(header.base_offset, entry.base_offset);
                assert_eq!(header.base_timestamp, entry.base_timestamp);
            }
        }
        assert_eq!(offset, end);
    });
}

#[test]
fn reopening_and_closing_leaves_segments_and_indexes_unchanged() {
    run(11, |platform| async move {
        let log = open(&platform, small_segment_config()).await;
        let mut rng = Rng::new(11);
        // The batches are much smaller than the index step, so most of them, including the last
        // few, have no index entry.
        for _ in 0..700 {
            append(&log, &random_batch(&mut rng, 4_000), Ack::Appended);
        }
        log.close().await.unwrap();
        let before = files_except_manifest(platform.disk());
        for _ in 0..5 {
            open(&platform, small_segment_config()).await.close().await.unwrap();
        }
        let after = files_except_manifest(platform.disk());
        assert!(before == after, "logs and indexes are the same bytes");
    });
}

#[test]
fn an_exhausted_buffer_pool_loses_no_appends() {
    run(12, |platform| async move {
        platform.disk().buffers().set_limit(96 << 10);
        let log = open(&platform, small_segment_config()).await;
        let mut rng = Rng::new(12);
        let mut history = AppendHistory::default();
        for _ in 0..60 {
            history.append(&log, random_batch(&mut rng, 60_000), Ack::Appended);
        }
        log.flush(Ack::Durable).await.unwrap();
        history.acknowledged().assert_matches(&log, &mut rng).await;
    });
}

#[test]
fn a_batch_larger_than_the_buffer_pool_is_written_in_parts() {
    run(15, |platform| async move {
        platform.disk().buffers().set_limit(64 << 10);
        let log = open(&platform, LogConfig::default()).await;
        let mut model = LogModel::default();
        for (tag, len) in [(1, 100), (2, 2 << 20), (3, 100), (4, 300 << 10)] {
            let bytes = batch(tag, &[len]);
            let reply = append(&log, &bytes, Ack::Appended);
            while reply.get().is_none() {
                let end = log.readable_end();
                let got = poll_one(&log, From::Last(1)).await;
                assert_eq!(got.message_count > 0, end > 0, "what polls may see can be served");
                platform.clock().sleep(Duration::from_micros(100)).await;
            }
            model.push(bytes, reply.ok().unwrap());
            let end = log.readable_end();
            assert_eq!(poll_one(&log, From::Last(1)).await.next_offset, end);
        }
        log.flush(Ack::Written).await.unwrap();
        platform.disk().buffers().set_limit(64 << 20);
        model.assert_matches(&log, &mut Rng::new(15)).await;
    });
}

#[test]
fn an_append_waits_while_the_clock_exceeds_the_timestamp_upper_bound() {
    simulate(13, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Appended).await;
        assert_eq!(log.stats().stalls, 0);
        sim.clock().hold_ceiling(true);
        let ceiling = sim.clock().ceiling_us();
        sim.clock().step(60_000_000);
        let reply = append(&log, &batch(2, &[10]), Ack::Appended);
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert!(reply.get().is_none(), "the clock exceeds the durable upper bound");
        let stalls = log.stats().stalls;
        assert!((400..=501).contains(&stalls), "one retry per millisecond: {stalls}");
        sim.clock().hold_ceiling(false);
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert!(reply.ok().unwrap().base_timestamp > ceiling);
        assert!(log.stats().stalls <= stalls + 1, "and not after that");
    });
}

#[test]
fn a_closed_partition_refuses_appends_and_polls_and_holds_no_files() {
    run(14, |platform| async move {
        let log = open(&platform, LogConfig::default()).await;
        let before = append(&log, &batch(1, &[10]), Ack::Appended);
        let closed = log.close();
        let again = log.close();
        closed.await.unwrap();
        assert!(again.await.is_err());
        assert!(before.ok().is_some(), "what was taken before the close is stored");
        let reply = append(&log, &batch(2, &[10]), Ack::Appended);
        assert!(matches!(reply.get(), Some(Err(corelog_storage::AppendError::Closed))));
        assert!(poll(&log, From::First, 1, 1).await.is_err());
        assert_eq!(platform.disk().open_files(), 0, "every handle is released");
    });
}

#[test]
fn the_poll_future_is_at_most_768_bytes() {
    // The size matters because the future is copied each time it is moved on its way into a task,
    // even if the poll is served from memory at once.
    simulate(77, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let size = std::mem::size_of_val(&log.poll(query(From::First, 1, 1)));
        assert!(size <= 768, "{size} bytes");
    });
}
