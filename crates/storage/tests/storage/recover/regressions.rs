//! Regression tests for sequences of disk faults around startup that the simulator found.

use corelog_storage::OpenError;

use super::recovery_fixtures::build_partition_directory;
use crate::common::*;

#[test]
fn a_failed_retry_to_read_consumer_offsets_does_not_reset_them() {
    simulate(1, async |sim| {
        let log = log_with_messages(sim, 5).await;
        log.store_offset(consumer(1), 3, Ack::Durable).await.unwrap();
        log.close().await.unwrap();
        let fail = |code, op| fail_all(sim, code, op, "consumer_offsets");
        let opens = fail(errno::EMFILE, IoOp::Open);
        let reads = fail(errno::EIO, IoOp::Read);
        let log = open(sim.platform(), small_segment_config()).await;
        for fault in [opens, reads] {
            assert!(sim.disk().hits(fault) > 0);
            log.consumer_offset(consumer(1)).expect_err("the offsets are unknown");
            sim.disk().lift(fault);
            sim.clock().sleep(Duration::from_secs(2)).await;
        }
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(3));
    });
}

#[test]
fn a_stored_offset_survives_an_earlier_failed_sync_of_its_directory() {
    let sim = Sim::new(1);
    sim.run(async {
        let log = log_with_messages(&sim, 5).await;
        log.flush(Ack::Durable).await.unwrap();
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
        log.store_offset(consumer(1), 1, Ack::Durable).await.unwrap_err();
        let (log, _) = log.reopen().await.unwrap();
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(1), "the file is visible");
        log.store_offset(consumer(1), 3, Ack::Durable).await.unwrap();
    });
    check_after_power_cuts(&sim, 0..16, &small_segment_config(), async |log, _| {
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(3))
    });
}

/// On a full disk, recovery cannot rewrite the batches above the durable mark to make sure that
/// they are durable. With `enforce_fsync`, polls would then stop at the mark and miss batches that
/// were acknowledged as durable, so the open must fail.
#[test]
fn a_full_disk_fails_the_open_instead_of_hiding_synced_batches() {
    let sim = Sim::new(1);
    let config = LogConfig { enforce_fsync: true, ..small_segment_config() };
    let model = append_batches_and_kill(&sim, config.clone(), &[100; 3]);
    let full = fail_all(&sim, errno::ENOSPC, IoOp::Write, ".log");
    sim.run(async {
        let end = try_open(sim.platform(), config.clone()).await.map(|(log, _)| log.readable_end());
        assert!(matches!(&end, Err(OpenError::Io(error)) if error.is_full()), "{end:?}");
    });
    sim.disk().process_kill(1);
    sim.disk().lift(full);
    sim.run(async {
        model.assert_matches(&open(sim.platform(), config).await, &mut Rng::new(1)).await
    });
}

#[test]
fn a_power_cut_while_recovery_rewrites_the_tail_is_not_reported_as_an_alteration() {
    for seed in 0..60 {
        let sim = Sim::new(seed);
        let config = LogConfig { enforce_fsync: true, ..small_segment_config() };
        let halt_at_sync = |nth| Fault::halt().of(IoOp::Sync).on(".log").from_nth(nth);
        let log = sim.run(open(sim.platform(), config.clone()));
        sim.run(append_and_flush(&log, &batch(1, &[100]), Ack::Durable));
        sim.disk().inject(halt_at_sync(1));
        append(&log, &batch(1, &[9_000]), Ack::Durable);
        assert!(sim.run_until_halt(1 << 24, log.flush(Ack::Durable)).is_none());
        sim.disk().process_kill(seed);
        sim.disk().lift_all();
        sim.disk().inject(halt_at_sync(1 + seed % 2));
        let _ = sim.run_until_halt(1 << 24, try_open(sim.platform(), config.clone()));
        sim.disk().power_cut(seed);
        sim.disk().lift_all();
        let (_, report) = sim.run(try_open(sim.platform(), config)).unwrap();
        assert_eq!(report.altered, None, "seed {seed}");
    }
}

#[test]
fn a_tail_that_a_full_disk_cannot_rewrite_is_synced_before_it_is_served() {
    for seed in 0..8 {
        let sim = Sim::new(seed);
        let config = small_segment_config();
        append_batches_and_kill(&sim, config.clone(), &[5_000; 3]);
        fail_all(&sim, errno::ENOSPC, IoOp::Write, ".log");
        let readable_end =
            || sim.run(try_open(sim.platform(), config.clone())).unwrap().0.readable_end();
        assert_eq!(readable_end(), 3);
        sim.disk().power_cut(seed);
        sim.disk().lift_all();
        assert_eq!(readable_end(), 3, "seed {seed}");
    }
}

#[test]
fn a_segment_is_recreated_if_recovery_failed_to_sync_its_directory_entry() {
    for kind in ["never created", "missing"] {
        for code in [errno::ENOSPC, errno::EIO] {
            let mut was_visible = false;
            for nth in 1.. {
                let sim = Sim::new(nth);
                build_partition_directory(&sim, kind);
                let fault = sim.disk().inject(Fault::fail(code).of(IoOp::SyncDir).from_nth(nth));
                drop(sim.run(try_open(sim.platform(), small_segment_config())));
                if sim.disk().hits(fault) == 0 {
                    break;
                }
                sim.disk().process_kill(nth);
                was_visible |= sim.disk().exists(log_file(6));
                sim.run(async {
                    let log = open(sim.platform(), small_segment_config()).await;
                    assert_eq!(append_one(&log, 6, 10).await, 6);
                });
                check_after_power_cuts(&sim, 0..16, &small_segment_config(), async |log, _| {
                    let got = poll(&log, From::Offset(6), 1, 1).await.map(|got| got.message_count);
                    assert!(matches!(got, Ok(1)), "{kind}, error {code} in sync {nth}: {got:?}");
                });
            }
            assert!(was_visible, "{kind}: no sync failed after the segment was created");
        }
    }
}

/// The search for batches after damage reads each one twice: to find its header, and to verify it.
#[test]
fn transient_read_errors_after_damage_do_not_make_recovery_reuse_offsets() {
    let stored = Sim::new(1);
    stored.run(async {
        let log = open(stored.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(0, &[30_000]), Ack::Durable).await;
        log.close().await.unwrap();
        let log = open(stored.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(1, &[30_000]), Ack::Durable).await;
        append_and_flush(&log, &batch(2, &[30_000]), Ack::Durable).await;
    });
    let image = stored.disk().image_of_power_cut(1);
    let mut wrong = Vec::new();
    // The first batch is below the durable mark, and the second above it.
    for damaged_byte in [20_000, 50_000] {
        for (nth, times) in (1..25).flat_map(|nth| (1..4).map(move |times| (nth, times))) {
            let sim = Sim::from_image(1, &image);
            sim.disk().flip_bit(log_file(0), damaged_byte, 2).unwrap();
            let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(".log");
            sim.disk().inject(fault.from_nth(nth).times(times));
            sim.run(async {
                let first = try_open(sim.platform(), small_segment_config()).await;
                sim.disk().lift_all();
                let log = match first {
                    Ok((log, _)) => log,
                    Err(_) => open(sim.platform(), small_segment_config()).await,
                };
                let next = append_one(&log, 3, 10).await;
                // After a single error, a second read decides, so no offsets are skipped either.
                if next < 3 || (next > 3 && times == 1) {
                    wrong.push((damaged_byte, nth, times, next));
                }
            });
        }
    }
    assert_eq!(wrong, []);
}
