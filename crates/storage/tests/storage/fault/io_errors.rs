//! An I/O error is returned to the caller, remembered by its partition, and affects no other
//! partition. No acknowledged data is lost.

use crate::common::*;
use corelog_storage::AdmittedBatch;

fn expect_error(reply: &AppendReply) -> AppendError {
    reply.get().expect("answered").expect_err("refused")
}

/// The first write holds one batch and the start of another, whose second write fails.
#[test]
fn a_poisoned_partition_keeps_no_buffer_that_its_reopen_may_need() {
    simulate(1, async |sim| {
        let limits = SharedLimits { cache_bytes: 0, write_bytes: 64 << 10, ..Default::default() };
        let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
        append_and_flush(&log, &batch(0, &[100]), Ack::Written).await;
        let idle_bytes = sim.disk().buffers().used();
        let second_write = (64 << 10)..(128 << 10);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log").over(second_write));
        for (tag, len) in [(1, 40_000), (2, 20_000), (3, 40_000)] {
            append(&log, &batch(tag, &[len]), Ack::Appended);
        }
        assert!(log.flush(Ack::Written).await.is_err());
        assert!(log.close().await.is_err());
        assert_eq!(log.watermarks().written(), 3);
        assert_eq!(sim.disk().buffers().used(), idle_bytes);
    });
}

#[test]
fn a_failed_write_poisons_the_partition_but_earlier_batches_are_served() {
    simulate(1, async |sim| {
        let disk = sim.disk();
        let log = open(sim.platform(), LogConfig::default()).await;
        let mut model = append_batches(&log, 0..5, &[1_000], Ack::Written).await;
        let fault = disk.inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log").for_ever());
        let replies: Vec<_> =
            (5..9).map(|tag| append(&log, &batch(tag, &[1_000]), Ack::Written)).collect();
        assert!(log.flush(Ack::Written).await.is_err());
        for reply in &replies {
            assert!(matches!(expect_error(reply), AppendError::Poisoned(_)), "{:?}", reply.get());
        }
        let later = append(&log, &batch(9, &[10]), Ack::Appended);
        let AppendError::Poisoned(kept) = expect_error(&later) else { panic!("{:?}", later.get()) };
        assert_eq!(kept.error.source.raw_os_error(), Some(errno::EIO));
        assert_eq!(log.readable_end(), 5);
        model.assert_matches(&log, &mut Rng::new(1)).await;
        assert!(log.close().await.is_err());
        assert_eq!(disk.open_files(), 0);

        disk.lift(fault);
        let log = open(sim.platform(), LogConfig::default()).await;
        assert!(log.watermarks().appended() >= 5);
        let bytes = batch(10, &[10]);
        let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
        if appended.base_offset == 5 {
            model.push(bytes, appended);
            model.assert_matches(&log, &mut Rng::new(2)).await;
        }
    });
}

#[test]
fn a_failed_sync_is_not_retried_and_acknowledges_no_append() {
    for (seed, enforce_fsync) in [(2, false), (3, true)] {
        let sim = Sim::new(seed);
        let acked = sim.run(async {
            let disk = sim.disk();
            let config = LogConfig { enforce_fsync, ..LogConfig::default() };
            let log = open(sim.platform(), config).await;
            let appended = append_and_flush(&log, &batch(1, &[500]), Ack::Durable).await;
            // With `enforce_fsync` the write does the sync, so the write must fail instead.
            let op = if enforce_fsync { IoOp::Write } else { IoOp::Sync };
            disk.inject(Fault::fail(errno::EIO).of(op).on(".log"));
            let reply = append(&log, &batch(2, &[500]), Ack::Durable);
            assert!(log.flush(Ack::Durable).await.is_err());
            assert!(matches!(expect_error(&reply), AppendError::Poisoned(_)));
            let before = disk.count(IoOp::Sync) + disk.count(IoOp::Write);
            assert!(log.flush(Ack::Durable).await.is_err());
            sim.clock().sleep(Duration::from_secs(2)).await;
            let manifest = 2; // The first append's durable mark may still be stored, in one manifest slot.
            assert!(disk.count(IoOp::Sync) + disk.count(IoOp::Write) <= before + manifest);
            assert_eq!(log.watermarks().durable(), 1);
            appended
        });
        sim.disk().power_cut(seed);
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            let got = poll_one(&log, From::First).await;
            assert_eq!(got.batches()[0].header().base_timestamp, acked.base_timestamp);
        });
    }
}

#[test]
fn a_full_disk_refuses_appends_without_using_offsets_until_space_returns() {
    for (seed, preallocate_segments) in [(4, false), (5, true)] {
        simulate(seed, async |sim| {
            let disk = sim.disk();
            let config = LogConfig { preallocate_segments, ..small_segment_config() };
            let log = open(sim.platform(), config).await;
            let mut model = LogModel::default();
            let fill = async |model: &mut LogModel, tag: u64| {
                let bytes = batch(tag, &[50_000]);
                let reply = append(&log, &bytes, Ack::Appended);
                log.flush(Ack::Written).await.unwrap();
                match reply.get().unwrap() {
                    Ok(appended) => model.push(bytes, appended),
                    Err(AppendError::StorageFull(error)) => return Err(error.is_full()),
                    Err(error) => panic!("{error}"),
                }
                Ok(())
            };
            disk.set_capacity(3 << 20);
            let mut tag = 0;
            let full = loop {
                tag += 1;
                if let Err(full) = fill(&mut model, tag).await {
                    break full;
                }
                assert!(tag < 200, "the disk never fills");
            };
            assert!(full, "the disk's own error is kept");
            assert!(model.end_offset() > 40, "most of the space was used: {}", model.end_offset());
            assert_eq!(log.watermarks().appended(), model.end_offset(), "no offset was used");
            model.assert_matches(&log, &mut Rng::new(seed)).await;
            assert!(fill(&mut model, 300).await.is_err(), "still full");
            disk.set_capacity(16 << 20);
            for tag in 400..430 {
                fill(&mut model, tag).await.expect("space is back");
            }
            model.assert_matches(&log, &mut Rng::new(seed)).await;
            log.close().await.unwrap();
            let log = open(sim.platform(), small_segment_config()).await;
            model.assert_matches(&log, &mut Rng::new(seed)).await;
        });
    }
}

#[test]
fn a_failed_segment_creation_is_retried_by_later_appends() {
    for code in [errno::EMFILE, errno::EACCES, errno::ENOSPC] {
        simulate(code as u64, async |sim| {
            let disk = sim.disk();
            let log = open(sim.platform(), small_segment_config()).await;
            let mut model = append_batches(&log, 0..20, &[60_000], Ack::Written).await;
            let fault = disk.inject(Fault::fail(code).of(IoOp::Open).on(".log").for_ever());
            let mut refusals = 0;
            for tag in 20..40 {
                let bytes = batch(tag, &[60_000]);
                let reply = append(&log, &bytes, Ack::Written);
                log.flush(Ack::Written).await.unwrap();
                match reply.get().unwrap() {
                    Ok(appended) => model.push(bytes, appended),
                    Err(AppendError::StorageFull(_)) if code == errno::ENOSPC => refusals += 1,
                    Err(AppendError::NoSegment(_)) if code != errno::ENOSPC => refusals += 1,
                    Err(error) => panic!("{error}"),
                }
            }
            assert!(refusals > 0);
            disk.lift(fault);
            model.append_batches(&log, 40..50, &[60_000], Ack::Written).await;
            model.assert_matches(&log, &mut Rng::new(1)).await;
        });
    }
}

#[test]
fn index_and_manifest_errors_do_not_affect_appends() {
    for part in [".index", "manifest"] {
        let sim = Sim::new(6);
        let model = sim.run(async {
            let disk = sim.disk();
            let log = open(sim.platform(), small_segment_config()).await;
            for op in [IoOp::Open, IoOp::Write, IoOp::Sync] {
                disk.inject(Fault::fail(errno::ENOSPC).of(op).on(part).for_ever());
            }
            let model = append_batches(&log, 0..60, &[60_000], Ack::Durable).await;
            model.assert_matches(&log, &mut Rng::new(1)).await;
            disk.lift_all();
            model
        });
        sim.disk().power_cut(6);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert_eq!(report.damage, []);
            model.assert_matches(&log, &mut Rng::new(2)).await;
            assert_eq!(append_one(&log, 99, 10).await, model.end_offset());
        });
    }
}

#[test]
fn a_failed_directory_sync_during_a_roll_poisons_the_partition() {
    simulate(7, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir).for_ever());
        let mut last = None;
        for tag in 0..30 {
            last = Some(append(&log, &batch(tag, &[60_000]), Ack::Written));
            let _ = log.flush(Ack::Written).await;
        }
        assert!(matches!(expect_error(&last.unwrap()), AppendError::Poisoned(_)));
        assert!(log.fault().is_some());
    });
}

#[test]
fn a_read_error_is_an_error_and_not_an_empty_poll() {
    simulate(8, async |sim| {
        let log = open_uncached(sim.platform(), LogConfig::default()).await;
        let model = append_batches(&log, 0..3, &[1_000], Ack::Written).await;
        // The fault must be permanent. A poll retries a failed read with a shorter range, because
        // the bad sector might be after the requested batch.
        let fault = fail_all(sim, errno::EIO, IoOp::Read, ".log");
        let error = poll(&log, From::First, 1, 1).await.unwrap_err();
        assert!(error.to_string().contains("read"), "{error}");
        sim.disk().lift(fault);
        model.assert_matches(&log, &mut Rng::new(1)).await;
        // The flipped bit may fall in another batch of the block, so poll until it hits the first
        // batch.
        let flips = sim.disk().inject(Fault::flip_read().of(IoOp::Read).on(".log").for_ever());
        let error = loop {
            match poll(&log, From::First, 1, 1).await {
                Ok(_) => assert!(sim.disk().hits(flips) < 20, "no flip is seen"),
                Err(error) => break error,
            }
        };
        sim.disk().lift(flips);
        assert!(matches!(error, corelog_storage::PollError::Corrupt { segment: 0, .. }));
        model.assert_matches(&log, &mut Rng::new(2)).await;
    });
}

#[test]
fn slow_syncs_block_neither_polls_nor_appends() {
    simulate(9, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(0, &[10]), Ack::Durable).await;
        let slow = Fault::delay(Duration::from_millis(200)).of(IoOp::Sync).on(".log").for_ever();
        sim.disk().inject(slow);
        let before = (sim.clock().elapsed(), log.stats().syncs);
        let durable: Vec<_> =
            (1..100).map(|tag| append(&log, &batch(tag, &[10]), Ack::Durable)).collect();
        let appended = append(&log, &batch(200, &[10]), Ack::Appended);
        sim.clock().sleep(Duration::from_millis(1)).await;
        assert!(appended.ok().is_some());
        assert_eq!(poll_one(&log, From::Last(1)).await.message_count, 1);
        assert!(sim.clock().elapsed() - before.0 < Duration::from_millis(20));
        log.flush(Ack::Durable).await.unwrap();
        assert!(durable.iter().all(|reply| reply.ok().is_some()));
        assert!(log.stats().syncs - before.1 < 6, "99 appends share few syncs");
    });
}

/// Every batch appended before a durable flush survives a power cut right after the flush returns.
/// This holds for a segment that was just sealed and for the next one, even if the flush has
/// nothing left to write.
#[test]
fn a_durable_flush_covers_the_sealed_and_the_new_segment() {
    for (seed, ack) in (0..40).zip([Ack::Appended, Ack::Written].into_iter().cycle()) {
        simulate(seed, async |sim| {
            let log = open(sim.platform(), small_segment_config()).await;
            let model = append_batches(&log, 0..15 + seed / 4, &[60_000], ack).await;
            if seed % 4 < 2 {
                log.flush(Ack::Written).await.unwrap();
            }
            for _ in 0..2 {
                log.flush(Ack::Durable).await.unwrap();
                check_after_power_cuts(sim, 0..5, &small_segment_config(), async |log, cut| {
                    assert_eq!(log.watermarks().appended(), model.end_offset(), "seed {seed}");
                    model.assert_matches(&log, &mut Rng::new(cut)).await;
                });
            }
        });
    }
}

#[test]
fn a_task_panic_poisons_the_partition_and_fails_pending_appends() {
    simulate(10, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        // This first append allocates file space, so the next two need not wait for an allocation
        // and each gets its own write.
        append_and_flush(&log, &batch(0, &[10]), Ack::Written).await;
        let admitted = AdmittedBatch::admit(batch(1, &[10])).unwrap();
        log.append(admitted, Ack::Written, AppendReply::panicking());
        sim.disk().inject(Fault::delay(Duration::from_millis(5)).of(IoOp::Write).from_nth(1));
        sim.clock().sleep(Duration::from_micros(1)).await;
        let waiting = append(&log, &batch(2, &[10]), Ack::Written);
        sim.clock().sleep(Duration::from_secs(1)).await;
        let panics = sim.take_panics();
        assert_eq!(panics.len(), 1, "{panics:?}");
        assert!(log.fault().is_some());
        assert!(matches!(expect_error(&waiting), AppendError::Poisoned(_)), "{:?}", waiting.get());
        let later = append(&log, &batch(3, &[10]), Ack::Appended);
        assert!(matches!(expect_error(&later), AppendError::Poisoned(_)));
        assert!(log.close().await.is_err());
    });
}
