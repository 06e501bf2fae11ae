//! File handles, buffers and disk reads at the tail stay bounded as the amount of data grows.

use crate::common::*;

#[test]
fn handles_do_not_grow_with_the_number_of_segments() {
    let sim = sim_with_segments(5_000);
    sim.run(async {
        let limits = SharedLimits { open_files: 40, cache_bytes: 0, ..SharedLimits::default() };
        let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
        assert!(sim.disk().open_files() <= 2, "an open partition: {}", sim.disk().open_files());
        let mut next = 0;
        while next < 5_000 {
            let got = poll(&log, From::Offset(next), 100, 1 << 20).await.unwrap();
            assert!(got.next_offset > next);
            next = got.next_offset;
            let open = sim.disk().open_files();
            assert!(open <= 40 + 2, "{open} files are open at {next}");
        }
        let mut rng = Rng::new(1);
        for _ in 0..300 {
            let time = From::Timestamp(5_000 + rng.below(5_000));
            assert_eq!(poll_one(&log, time).await.message_count, 1);
            assert!(sim.disk().open_files() <= 42, "{}", sim.disk().open_files());
        }
        assert!(sim.disk().open_files() > 30, "as many as are allowed are kept");
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        log.close().await.unwrap();
    });
    assert_eq!(sim.disk().open_files(), 0);
}

/// When descriptors are scarce, opening and polling either succeed or fail with an error.
/// Everything works again once there are enough descriptors.
#[test]
fn a_descriptor_shortage_returns_errors_and_damages_nothing() {
    let sim = sim_with_segments(100);
    for max in 0..8 {
        sim.disk().set_open_files_max(max);
        let opened = sim.run(try_open(sim.platform(), small_segment_config()));
        if let Ok((log, _)) = opened {
            sim.run(async {
                for offset in 0..100 {
                    let got = poll(&log, From::Offset(offset), 1, 1).await;
                    let is_expected = match &got {
                        Ok(got) => got.next_offset == offset + 1,
                        Err(PollError::Io(error)) => error.source.raw_os_error() == Some(24),
                        Err(_) => false,
                    };
                    assert!(is_expected, "{max}: {got:?}");
                }
                sim.disk().set_open_files_max(usize::MAX);
                let _ = log.close().await;
            });
        }
        sim.disk().process_kill(max as u64);
    }
    sim.disk().set_open_files_max(usize::MAX);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!(report.damage, []);
        for offset in 0..100 {
            assert_eq!(poll_one(&log, From::Offset(offset)).await.next_offset, offset + 1);
        }
        assert_eq!(append_one(&log, 1, 10).await, 100);
    });
}

/// Cached read handles are closed when no descriptor is left. Polls of other segments, a segment
/// roll, another partition and a manifest write all get the descriptors that they need.
#[test]
fn cached_read_handles_are_closed_when_descriptors_run_out() {
    let sim = sim_with_segments(100);
    sim.run(async {
        let (log, shared) = open_with_shared(&sim, small_segment_config()).await;
        let fill = async |offsets: std::ops::Range<u64>| {
            for offset in offsets {
                let got = poll_one(&log, From::Offset(offset)).await;
                assert_eq!(got.next_offset, offset + 1);
            }
        };
        fill(0..30).await;
        let kept = shared.open_handles();
        assert!(kept >= 30, "{kept} handles are kept");
        // Leave no descriptor free. Reading a segment needs a second descriptor for its index,
        // which must be freed by closing an idle handle, not one that is in use.
        sim.disk().set_open_files_max(sim.disk().open_files());
        fill(30..100).await;
        assert!(shared.open_handles() > 20, "a few are closed, not all");

        for tag in 0..30 {
            fill(0..30).await;
            append_and_flush(&log, &batch(tag, &[100_000]), Ack::Durable).await;
        }
        assert!(log.stats().segments > 101, "it rolled: {:?}", log.stats());
        fill(0..30).await;
        let other = Location { dir: partition_file("other"), ..default_location() };
        let (other, report) =
            Log::open(shared.clone(), other, small_segment_config()).await.unwrap();
        assert!(report.created && report.damage.is_empty(), "{report:?}");
        fill(0..30).await;
        other.close().await.unwrap();
        log.close().await.unwrap();
    });
}

/// Readers that follow a writer are served the newly written batches from memory.
#[test]
fn readers_at_the_tail_are_served_mostly_from_memory() {
    simulate(3, async |sim| {
        let config = LogConfig { segment_bytes: 8 << 20, ..LogConfig::default() };
        let log = open(sim.platform(), config).await;
        let mut rng = Rng::new(3);
        let mut at = [0_u64; 2];
        for tag in 0..500 {
            let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
            append_and_flush(&log, &random_batch(&mut rng, 100_000), ack).await;
            for (reader, next) in at.iter_mut().enumerate() {
                if (tag + reader) % (1 + reader * 7) == 0 {
                    while *next < log.readable_end() {
                        let got = poll(&log, From::Offset(*next), 100, 1 << 20).await.unwrap();
                        *next = got.next_offset;
                    }
                }
            }
        }
        let stats = log.stats();
        assert!(stats.segments > 2 && stats.bytes > 20 << 20);
        let read = stats.disk_read_bytes;
        // Some disk reads are expected: a reader that lags when a segment is sealed reads the rest
        // of that segment from its file.
        assert!(read * 10 < stats.bytes, "{read} bytes read of {} written", stats.bytes);
    });
}

/// With many partitions that hold unflushed data, and polls of sealed segments, buffer memory stays
/// within the shard's limits.
#[test]
fn buffers_stay_within_the_limits_whatever_the_number_of_partitions() {
    let limits = SharedLimits {
        cache_bytes: 2 << 20,
        read_ahead_bytes: 1 << 20,
        held_bytes: 4 << 20,
        ..SharedLimits::default()
    };
    for count in [1_u64, 20, 300] {
        simulate(count, async |sim| {
            let shared = Shared::new(sim.platform().clone(), limits.clone());
            let config =
                LogConfig { flush_after: Duration::from_secs(60), ..small_segment_config() };
            let logs = open_partitions(&shared, count as usize, &config).await;
            let mut rng = Rng::new(count);
            for round in 0..3_000 / count + 2 {
                for log in &logs {
                    append(log, &batch(round, &[rng.below(9_000) as usize]), Ack::Appended);
                    if rng.chance(1, 4) {
                        let from = From::Offset(rng.below(log.readable_end() + 1));
                        poll(log, from, 100, 100_000).await.unwrap();
                    }
                }
                let held = sim.disk().buffers().used() as u64;
                // The bound covers the cache, a tail block and an open buffer per partition, and
                // the writes in flight.
                let each = (64 << 10) * count;
                let most = (2 << 20) + each + (8 << 20) + (4 << 20);
                assert!(held <= most, "{held} bytes of buffers, {count} partitions");
                let read = sim.disk().read_bytes_held();
                assert!(read <= (4 << 20) + (2 << 20), "{read} bytes of reads are held");
            }
            flush_all(&logs, Ack::Written).await;
            sim.clock().sleep(Duration::from_secs(2)).await;
            // When idle, only the cache and one tail block per partition remain.
            let held = sim.disk().buffers().used() as u64;
            assert!(held <= (2 << 20) + 4096 * count, "{held} bytes, {count} idle partitions");
        });
    }
}

/// Recovery reads a batch of the maximum size, and releases its buffers afterwards.
#[test]
fn recovery_of_the_largest_batch_releases_its_buffers() {
    let sim = Sim::new(5);
    let largest = corelog_format::BATCH_BYTES_MAX as usize - 256 - 48;
    let config = LogConfig { segment_bytes: 256 << 20, ..LogConfig::default() };
    let model = append_batches_and_kill(&sim, config.clone(), &[100, largest, 100]);
    sim.run(async {
        let before = sim.disk().bytes(IoOp::Read);
        let (log, report) = try_open(sim.platform(), config).await.unwrap();
        assert_eq!(report.recovered_batches, 3);
        assert!(sim.disk().bytes(IoOp::Read) - before < 4 * largest as u64);
        let written = sim.disk().buffers().used();
        let read = sim.disk().read_bytes_held();
        assert!(written + read <= 1 << 20, "{written} and {read} bytes are held");
        model.assert_matches(&log, &mut Rng::new(5)).await;
        sim.clock().sleep(Duration::from_secs(1)).await;
        let read = sim.disk().read_bytes_held();
        assert!(read <= 32 << 20, "{read} bytes are held after it was read: within the cache");
    });
}
