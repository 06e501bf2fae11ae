//! Trimming deletes segments from the start of the log, durably and in a safe order, despite
//! crashes, faults and concurrent operations.

use std::cell::Cell;
use std::rc::Rc;

use crate::common::*;
use corelog_storage::{CloseError, TrimError};

/// Returns `model` without the batches below offset `start`.
fn trimmed_model(model: &LogModel, start: u64) -> LogModel {
    let kept = model.batches.iter().filter(|(_, appended)| appended.base_offset >= start);
    LogModel { batches: kept.cloned().collect() }
}

/// Asserts that exactly the given segments exist, and that no other segment has left an index file.
fn assert_segment_files(sim: &Sim, segments: &[u64]) {
    assert_eq!(segment_offsets(sim), segments);
    for path in sim.disk().files() {
        if let Some(first) = file_name(&path).strip_suffix(".index") {
            assert!(segments.contains(&first.parse().unwrap()), "{} is left", path.display());
        }
    }
}

#[test]
fn a_trim_deletes_only_segments_entirely_below_its_offset() {
    let sim = Sim::new(1);
    let (model, segments) = sim.run(async {
        let log = open_uncached(sim.platform(), small_segment_config()).await;
        let mut model = LogModel::default();
        model.fill(&log, 70).await;
        let segments = segment_offsets(&sim);
        assert_eq!(segments.len(), 4);
        model.assert_matches(&log, &mut Rng::new(1)).await;
        let before = sim.disk().open_files();
        for (up_to, start) in [(0, 0), (segments[1] - 1, 0), (segments[1], segments[1])] {
            let trimmed = log.trim(up_to).await.unwrap();
            assert_eq!(trimmed.start, start, "up to {up_to}");
            assert_eq!(log.watermarks().start(), start);
        }
        assert_segment_files(&sim, &segments[1..]);
        assert!(sim.disk().open_files() < before, "the handle of what is gone is closed");
        assert_eq!(log.trim(segments[2] + 3).await.unwrap().segments, 1);
        assert_segment_files(&sim, &segments[2..]);
        let kept = trimmed_model(&model, segments[2]);
        for poll_from in [From::Offset(0), From::First, From::Timestamp(0), From::Last(u32::MAX)] {
            let got = poll_one(&log, poll_from).await;
            assert_eq!(got.batches()[0].header().base_offset, segments[2], "{poll_from:?}");
        }
        let gone = model.batches[3].1.base_timestamp;
        let got = poll_one(&log, From::Timestamp(gone)).await;
        assert_eq!(got.batches()[0].header().base_offset, segments[2]);
        kept.assert_matches(&log, &mut Rng::new(2)).await;
        let trimmed = log.trim(u64::MAX).await.unwrap();
        assert_eq!((trimmed.start, trimmed.segments), (segments[3], 1), "never the active one");
        model.fill(&log, 30).await;
        log.close().await.unwrap();
        assert!(matches!(log.trim(u64::MAX).await, Err(TrimError::Closed)));
        (trimmed_model(&model, segments[3]), segment_offsets(&sim))
    });
    sim.disk().power_cut(1);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_segment_files(&sim, &segments);
        assert_eq!(log.watermarks().start(), model.batches[0].1.base_offset);
        model.assert_matches(&log, &mut Rng::new(3)).await;
        assert_eq!(append_one(&log, 1, 1).await, model.end_offset());
    });
}

#[test]
fn a_fully_trimmed_log_keeps_its_offsets_after_a_power_cut() {
    let sim = Sim::new(2);
    let end = sim.run(async {
        let (log, mut model) = filled_log(&sim, 17).await;
        // Append until the segment is full and the log rolls.
        while segment_offsets(&sim).len() == 1 {
            model.fill(&log, 1).await;
        }
        assert_eq!(log.trim(u64::MAX).await.unwrap().segments, 1);
        model.end_offset()
    });
    for cut in 0..2 {
        sim.disk().power_cut(cut);
        let next =
            sim.run(async { open(sim.platform(), small_segment_config()).await.watermarks() });
        assert_eq!((next.start() + 1, next.appended()), (end, end));
    }
}

#[test]
fn the_new_start_offset_is_durable_before_any_file_is_deleted() {
    simulate(3, async |sim| {
        let (log, _) = filled_log(sim, 40).await;
        sim.clock().sleep(Duration::from_secs(3)).await;
        sim.disk().clear_trace();
        log.trim(u64::MAX).await.unwrap();
        let trace = sim.disk().trace();
        let end_time_of_last = |op, part: &str| {
            let fits =
                |e: &&corelog_io::sim::Event| e.op == op && file_name(&e.path).contains(part);
            trace.iter().rfind(fits).unwrap_or_else(|| panic!("no {op:?} of {part}")).ended.unwrap()
        };
        let stored = trace.iter().find(|e| e.op == IoOp::Write && e.dsync).unwrap();
        let removals: Vec<_> = trace.iter().filter(|e| e.op == IoOp::Remove).collect();
        assert_eq!(removals.len(), 4, "log and index of two segments");
        assert!(removals.iter().all(|e| e.begun > stored.ended.unwrap()));
        assert!(end_time_of_last(IoOp::SyncDir, "7") > end_time_of_last(IoOp::Remove, ".log"));
    });
}

#[test]
fn a_crash_at_any_step_of_a_trim_leaves_the_old_or_the_new_start() {
    let mut outcomes = [0; 2];
    for step in 1.. {
        let mut ended = 0;
        for (seed, is_power_cut) in [(step, false), (step + 1000, true), (step + 2000, true)] {
            let sim = Sim::new(seed);
            let (old_log, model) = sim.run(filled_log(&sim, 60));
            sim.run(sim.clock().sleep(Duration::from_secs(3)));
            let segments = segment_offsets(&sim);
            let done = run_until_operation(&sim, step, old_log.trim(u64::MAX));
            drop(old_log);
            crash(&sim, is_power_cut, seed);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "step {step} seed {seed}");
                let start = log.watermarks().start();
                let is_new = start == *segments.last().unwrap();
                assert!(is_new || start == 0, "step {step} seed {seed}: {start}");
                assert!(is_new || done.is_none(), "step {step} seed {seed}: it had ended");
                outcomes[usize::from(is_new)] += 1;
                let kept = segments.iter().copied().filter(|s| *s >= start).collect::<Vec<_>>();
                assert_segment_files(&sim, &kept);
                let kept = trimmed_model(&model, start);
                kept.assert_matches(&log, &mut Rng::new(seed)).await;
                assert_eq!(append_one(&log, 1, 1).await, model.end_offset());
            });
            ended += u32::from(done.is_some());
        }
        if ended == 3 {
            break;
        }
    }
    assert!(outcomes.iter().all(|n| *n > 1), "{outcomes:?}");
}

#[test]
fn a_trim_that_cannot_store_the_manifest_deletes_nothing() {
    for (code, op) in [(errno::ENOSPC, IoOp::Write), (errno::EIO, IoOp::Write), (24, IoOp::Open)] {
        simulate(4, async |sim| {
            let (log, mut model) = filled_log(sim, 40).await;
            let before = segment_offsets(sim);
            let removals = sim.disk().count(IoOp::Remove);
            let fault = fail_all(sim, code, op, "manifest");
            let error = log.trim(u64::MAX).await.unwrap_err();
            assert!(
                matches!(&error, TrimError::Manifest(e) if e.source.raw_os_error() == Some(code))
            );
            assert!(error.to_string().contains("manifest"), "{error}");
            assert_eq!(segment_offsets(sim), before);
            assert_eq!(sim.disk().count(IoOp::Remove), removals);
            assert_eq!(log.watermarks().start(), 0);
            model.fill(&log, 5).await;
            model.assert_matches(&log, &mut Rng::new(1)).await;
            sim.disk().lift(fault);
            assert_eq!(log.trim(u64::MAX).await.unwrap().segments, 2);
        });
    }
}

#[test]
fn the_start_offset_recovered_after_a_failed_trim_survives_a_power_cut() {
    let mut finished = 0;
    for seed in 0..16 {
        let sim = Sim::new(seed);
        let (model, start) = sim.run(async {
            let model =
                append_batches_and_close(sim.platform(), small_segment_config(), &[1_100_000, 100])
                    .await;
            let log = open(sim.platform(), small_segment_config()).await;
            sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on("manifest"));
            assert!(matches!(log.trim(u64::MAX).await, Err(TrimError::Manifest(_))));
            sim.disk().inject(Fault::fail(errno::EMFILE).of(IoOp::Open).on("manifest"));
            log.close().await.expect_err("the rollback fails");
            (model, open(sim.platform(), small_segment_config()).await.watermarks().start())
        });
        finished += start;
        sim.disk().power_cut(seed);
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            assert_eq!(log.watermarks().start(), start, "seed {seed}");
            trimmed_model(&model, start).assert_matches(&log, &mut Rng::new(1)).await;
        });
    }
    assert!(finished > 0, "no failed write became readable");
}

#[test]
fn a_close_rolls_back_a_failed_trim() {
    for (op, nth) in [(IoOp::Close, 1), (IoOp::Open, 2), (IoOp::Write, 2), (IoOp::Close, 2)] {
        simulate(nth, async |sim| {
            let model =
                append_batches_and_close(sim.platform(), small_segment_config(), &[1_100_000, 100])
                    .await;
            let log = open(sim.platform(), small_segment_config()).await;
            sim.disk().inject(Fault::fail(errno::EIO).of(op).on("manifest").from_nth(nth));
            assert!(matches!(log.trim(u64::MAX).await, Err(TrimError::Manifest(_))));
            log.close().await.unwrap();
            let log = open(sim.platform(), small_segment_config()).await;
            model.assert_matches(&log, &mut Rng::new(1)).await;
        });
    }
}

#[test]
fn an_idle_partition_rolls_back_a_failed_trim_once_the_disk_works() {
    for is_exact in [false, true] {
        let sim = Sim::new(1);
        let _unclosed = sim.run(async {
            append_batches_and_close(sim.platform(), small_segment_config(), &[1_100_000, 100])
                .await;
            let log = open(sim.platform(), small_segment_config()).await;
            let after_first_slot =
                Fault::fail(errno::EIO).of(IoOp::Open).on("manifest").from_nth(2);
            let fault = sim.disk().inject(after_first_slot.for_ever());
            let error = match is_exact {
                true => log.delete_before(1).await.err(),
                false => log.trim(u64::MAX).await.err(),
            };
            assert!(matches!(error, Some(TrimError::Manifest(_))), "{error:?}");
            sim.clock().sleep(Duration::from_secs(5)).await;
            sim.disk().lift(fault);
            sim.clock().sleep(Duration::from_secs(2)).await;
            log
        });
        sim.disk().power_cut(1);
        let log = sim.run(open(sim.platform(), small_segment_config()));
        assert_eq!(log.visible_watermarks().start(), 0, "exact: {is_exact}");
    }
}

#[test]
fn an_undeletable_segment_does_not_block_a_trim_and_is_never_served() {
    let sim = Sim::new(5);
    let (model, segments) = sim.run(async {
        let (log, mut model) = filled_log(&sim, 60).await;
        let segments = segment_offsets(&sim);
        let undeletable = format!("{:020}.log", segments[1]);
        sim.disk().inject(Fault::fail(errno::EACCES).of(IoOp::Remove).on(&undeletable).times(2));
        let error = log.trim(u64::MAX).await.unwrap_err();
        assert!(matches!(&error, TrimError::Remove { start, .. } if *start == segments[3]));
        assert!(error.to_string().contains(&undeletable), "{error}");
        assert_eq!(segment_offsets(&sim), [segments[1], segments[3]]);
        assert!(log.fault().is_none());
        model.fill(&log, 3).await;
        (model, segments)
    });
    sim.disk().process_kill(5);
    for removed in [false, true] {
        sim.run(async {
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert_eq!(report.damage, []);
            assert_eq!(report.left.len(), usize::from(!removed), "{:?}", report.left);
            assert_eq!(log.watermarks().start(), segments[3]);
            trimmed_model(&model, segments[3]).assert_matches(&log, &mut Rng::new(1)).await;
            log.close().await.unwrap();
        });
    }
    assert_segment_files(&sim, &segments[3..]);
}

#[test]
fn a_failed_directory_sync_poisons_the_log_but_keeps_the_new_start() {
    let sim = Sim::new(6);
    let segments = sim.run(async {
        let (log, _) = filled_log(&sim, 40).await;
        let segments = segment_offsets(&sim);
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
        assert!(matches!(log.trim(u64::MAX).await, Err(TrimError::Remove { .. })));
        let late = append(&log, &batch(1, &[1]), Ack::Appended).get().unwrap();
        assert!(matches!(late, Err(AppendError::Poisoned(_))));
        assert!(matches!(log.trim(u64::MAX).await, Err(TrimError::Poisoned(_))));
        segments
    });
    sim.disk().power_cut(6);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.watermarks().start(), segments[2]);
        assert_segment_files(&sim, &segments[2..]);
    });
}

#[test]
fn a_close_waits_until_a_trim_has_deleted_its_files() {
    simulate(7, async |sim| {
        let (log, _) = filled_log(sim, 40).await;
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Remove).on(".log"));
        let trim = log.trim(u64::MAX);
        // A close that overtook the trim would refuse it.
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(sim.disk().hits(stall), 1);
        let closing = log.clone();
        let closed = spawn_task(sim, async move { closing.close().await.unwrap() });
        sim.clock().sleep(Duration::from_secs(5)).await;
        assert!(closed.take().is_none(), "the trim could remove a reopened log's file");
        assert!(matches!(log.close().await, Err(CloseError::Closed)));
        sim.disk().lift(stall);
        assert_eq!(trim.await.unwrap().segments, 2);
        sim.clock().sleep(Duration::from_secs(5)).await;
        assert!(closed.take().is_some());
    });
}

/// Polls at random positions run concurrently with trims. Only one file handle is cached, so files
/// are reopened constantly.
#[test]
fn polls_during_a_trim_begin_at_the_requested_offset_or_at_the_new_log_start() {
    for seed in 0..40 {
        let sim = Sim::new(100 + seed);
        sim.disk().set_delay_us(10..=2_000);
        sim.run(async {
            let limits = SharedLimits { cache_bytes: 0, open_files: 1, ..SharedLimits::default() };
            let config = dense_index_config();
            let log = open_limited(sim.platform(), config, limits).await;
            let mut model = LogModel::default();
            model.fill(&log, 75).await;
            let running = Rc::new(Cell::new(4));
            for reader in 0..4 {
                let log = log.clone();
                let model = model.clone();
                let running = Rc::clone(&running);
                let mut rng = Rng::new(seed * 10 + reader);
                sim.platform().spawn().spawn(async move {
                    for _ in 0..30 {
                        let wanted = rng.below(model.end_offset());
                        let poll_from = match rng.below(4) {
                            0 => From::First,
                            1 => From::Timestamp(model.batches[wanted as usize].1.base_timestamp),
                            _ => From::Offset(wanted),
                        };
                        let start = log.watermarks().start();
                        let max = rng.between(1, 200_000) as usize;
                        let got = poll(&log, poll_from, 100, max).await;
                        let got = got.unwrap_or_else(|e| panic!("seed {seed}: {poll_from:?}: {e}"));
                        let first = got.batches()[0].header().base_offset;
                        let least =
                            if poll_from == From::First { start } else { wanted.max(start) };
                        let most = least.max(log.watermarks().start());
                        assert!((least..=most).contains(&first), "{poll_from:?}: {first}");
                        for (i, served) in got.batches().iter().enumerate() {
                            let (bytes, appended) = &model.batches[first as usize + i];
                            assert_same_batch(served, bytes, *appended);
                        }
                    }
                    running.set(running.get() - 1);
                });
            }
            let mut rng = Rng::new(seed);
            while running.get() > 0 {
                sim.clock().sleep(Duration::from_millis(rng.below(40))).await;
                log.trim(log.watermarks().start() + rng.below(25)).await.unwrap();
            }
        });
    }
}

#[test]
fn trims_concurrent_with_rolls_leave_no_orphaned_files() {
    for seed in 0..20 {
        simulate(200 + seed, async |sim| {
            let log = open(sim.platform(), small_segment_config()).await;
            let mut rng = Rng::new(seed);
            for tag in 0..80 {
                append(&log, &batch(tag, &[100_000]), Ack::Appended);
                if rng.chance(1, 3) {
                    drop(log.trim(u64::MAX));
                }
                sim.clock().sleep(Duration::from_micros(rng.below(3_000))).await;
            }
            log.flush(Ack::Durable).await.unwrap();
            log.trim(u64::MAX).await.unwrap();
            let active = *segment_offsets(sim).last().unwrap();
            log.close().await.unwrap();
            assert_segment_files(sim, &[active]);
        });
    }
}

/// Retention depends on the reported size and timestamp. Both must be right after a restart, and
/// damaged files must never make a segment appear older than its batches.
#[test]
fn sealed_segments_report_their_size_and_last_timestamp() {
    let sim = Sim::new(8);
    let model = sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let mut model = LogModel::default();
        assert_eq!(log.sealed_segments().await, []);
        model.fill(&log, 60).await;
        model
    });
    let firsts = segment_offsets(&sim);
    let assert_reported = async |log: &Log, unreadable: &[usize]| {
        let reported = log.sealed_segments().await;
        assert_eq!(reported.len(), 3);
        for (i, segment) in reported.iter().enumerate() {
            assert_eq!((segment.first_offset, segment.end_offset), (firsts[i], firsts[i + 1]));
            let inside = &model.batches[firsts[i] as usize..firsts[i + 1] as usize];
            let bytes = inside.iter().map(|(bytes, _)| bytes.len() as u64).sum();
            let last = inside.last().unwrap().1.base_timestamp;
            if unreadable.contains(&i) {
                assert!(segment.last_timestamp >= last);
            } else {
                assert_eq!((segment.bytes, segment.last_timestamp), (Some(bytes), last));
            }
        }
    };
    let mut reads = Vec::new();
    sim.disk().process_kill(8);
    for damage_kind in 0..4 {
        sim.run(async {
            let index = index_file(firsts[0]);
            match damage_kind {
                // A wrong index, a missing index, and a damaged segment.
                1 => sim.disk().put(&index, &[7; 48]).unwrap(),
                2 => sim.disk().delete(&index).unwrap(),
                3 => sim.disk().flip_bit(log_file(firsts[1]), 1_000_000, 0).unwrap(),
                _ => {}
            }
            let log = open(sim.platform(), small_segment_config()).await;
            sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Open).on(".log"));
            let reported = log.sealed_segments().await;
            assert_eq!(reported[0].bytes, None, "an error holds up no other");
            assert_eq!(reported.len(), 3, "an error holds up no other");
            let before = sim.disk().bytes(IoOp::Read);
            let damaged: &[usize] = if damage_kind == 3 { &[1] } else { &[] };
            assert_reported(&log, damaged).await;
            reads.push(sim.disk().bytes(IoOp::Read) - before);
            let before = sim.disk().bytes(IoOp::Read);
            assert_reported(&log, damaged).await;
            assert!(damage_kind == 3 || sim.disk().bytes(IoOp::Read) == before, "it is remembered");
            log.close().await.unwrap();
        });
    }
    assert!(reads[0] < 400_000, "the ends are read, not the data: {reads:?}");
}

/// A segment is sealed and trimmed while its index is still waiting to be written. No index file
/// may remain.
#[test]
fn a_pending_index_is_not_written_after_its_segment_is_trimmed() {
    for seed in 0..16 {
        simulate(300 + seed, async |sim| {
            let (log, mut model) = filled_log(sim, 10).await;
            let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on("manifest"));
            sim.clock().sleep(Duration::from_secs(2)).await;
            assert_eq!(sim.disk().hits(stall), 1, "a manifest write is in flight");
            model.fill(&log, 20).await;
            assert_eq!(segment_offsets(sim).len(), 2);
            let trim = log.trim(u64::MAX);
            sim.clock().sleep(Duration::from_secs(1)).await;
            sim.disk().lift(stall);
            assert_eq!(trim.await.unwrap().segments, 1);
            log.close().await.unwrap();
            assert_segment_files(sim, &segment_offsets(sim)[..]);
            assert_eq!(segment_offsets(sim).len(), 1);
        });
    }
}

/// A replica's start can be inside a segment, because other nodes have other boundaries.
#[test]
fn recovery_keeps_the_segment_of_the_start_although_its_retained_batches_are_unreadable() {
    simulate(1, async |sim| {
        let (log, _) = filled_log(sim, 40).await;
        let [trimmed, retained] = [0, 18].map(|it| sim.disk().contents(log_file(it)).unwrap());
        log.trim(18).await.unwrap();
        log.close().await.unwrap();
        sim.disk().put(log_file(0), &[&trimmed[..], &retained].concat()).unwrap();
        sim.disk().delete(log_file(18)).unwrap();

        let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(0)));
        sim.disk().inject(fault.over(trimmed.len() as u64..u64::MAX).for_ever());
        open(sim.platform(), small_segment_config()).await.close().await.unwrap();
        sim.disk().lift_all();
        assert_eq!(segment_offsets(sim), [0, 36]);
        assert_visible_offsets(&open(sim.platform(), small_segment_config()).await, 18..40).await;
    });
}
