//! Reopening a poisoned partition. Batches that were acknowledged as written or durable survive the
//! reopen and a later power cut.

use crate::common::*;
use corelog_io::sim::FaultId;
use corelog_storage::{OpenDamage, ReopenError};

/// A fault in a random one of the first `within_first` operations of kind `op`, during a workload
/// that also rolls segments.
#[derive(Debug, Clone, Copy)]
struct FaultScenario {
    op: IoOp,
    error_code: i32,
    within_first: u64,
    enforce_fsync: bool,
}

const fn eio_in(op: IoOp, within_first: u64) -> FaultScenario {
    FaultScenario { op, error_code: errno::EIO, within_first, enforce_fsync: false }
}

const SCENARIOS: [FaultScenario; 8] = [
    eio_in(IoOp::Write, 12),
    FaultScenario { enforce_fsync: true, ..eio_in(IoOp::Write, 12) },
    FaultScenario { error_code: errno::ENOSPC, ..eio_in(IoOp::Write, 12) },
    eio_in(IoOp::Sync, 12),
    FaultScenario { enforce_fsync: true, ..eio_in(IoOp::Sync, 12) },
    eio_in(IoOp::SetLen, 2),
    eio_in(IoOp::SyncDir, 2),
    eio_in(IoOp::Allocate, 12),
];

/// Appends random batches until the fault poisons the log. Returns `None` if it never does.
async fn append_until_poisoned(
    sim: &Sim,
    scenario: FaultScenario,
    seed: u64,
) -> Option<(Log, AppendHistory, FaultId)> {
    let config = LogConfig { enforce_fsync: scenario.enforce_fsync, ..small_segment_config() };
    let log = open(sim.platform(), config).await;
    let mut rng = Rng::new(seed);
    let mut history = AppendHistory::default();
    let path = if scenario.op == IoOp::SyncDir { "7" } else { ".log" };
    let fault = Fault::fail(scenario.error_code).of(scenario.op).on(path);
    let fault = sim.disk().inject(fault.from_nth(rng.between(1, scenario.within_first)));
    for _ in 0..120 {
        let ack = [Ack::Appended, Ack::Written, Ack::Written, Ack::Durable][rng.index(4)];
        let len = if rng.chance(1, 4) { 200_000 } else { 3_000 };
        history.append(&log, batch(rng.next_u64(), &[rng.below(len) as usize]), ack);
        if rng.chance(1, 2) {
            sim.clock().sleep(Duration::from_micros(rng.below(3_000))).await;
        }
        if log.fault().is_some() {
            sim.clock().sleep(Duration::from_millis(rng.below(20))).await;
            return Some((log, history, fault));
        }
    }
    None
}

/// A failed sync may have dropped its data, and later syncs do not report that. Even so, the reopen
/// must keep every acknowledged batch and make it durable.
#[test]
fn acknowledged_batches_survive_a_fault_a_reopen_and_a_power_cut() {
    let mut fault_counts = [0; SCENARIOS.len()];
    for (number, scenario) in SCENARIOS.into_iter().enumerate() {
        for seed in 0..25 {
            let context = format!("{scenario:?} seed {seed}");
            let sim = Sim::new(seed);
            let kept = sim.run(async {
                let (log, history, fault) = append_until_poisoned(&sim, scenario, seed).await?;
                sim.disk().lift(fault);
                let (log, report) = log.reopen().await.unwrap();
                assert_eq!(report.damage, [], "{context}");
                let mut kept = history.check_log_from(&log, 0, Ack::Written, &context).await;
                // The next durable acknowledgement also covers every recovered batch.
                let end = log.watermarks().appended();
                let appended = kept.append(&log, batch(99, &[700]), Ack::Durable).await;
                assert_eq!(appended.base_offset, end, "{context}");
                Some(kept)
            });
            let Some(kept) = kept else { continue };
            fault_counts[number] += 1;
            sim.disk().power_cut(seed + 7);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "{context}");
                assert_eq!(log.watermarks().appended(), kept.end_offset(), "{context}");
                kept.assert_matches(&log, &mut Rng::new(seed)).await;
            });
        }
    }
    assert!(fault_counts.iter().all(|n| *n > 5), "{fault_counts:?}");
}

/// After the fault, the process is killed or closes the log, and a new process opens it. If the
/// manifest is lost, that process cannot know what was synced, and must treat all data as unsynced.
#[test]
fn acknowledged_batches_survive_a_fault_a_restart_and_a_power_cut() {
    for (number, scenario) in SCENARIOS.into_iter().enumerate() {
        for (seed, lost) in (0..20).map(|seed| (seed, seed % 4 > 1)) {
            let context = format!("{scenario:?} seed {seed} lost {lost}");
            let sim = Sim::new(seed);
            let history = sim.run(async {
                let (log, history, fault) = append_until_poisoned(&sim, scenario, seed).await?;
                sim.disk().lift(fault);
                if seed % 2 == 0 {
                    assert!(log.close().await.is_err());
                }
                Some(history)
            });
            let Some(history) = history else { continue };
            sim.disk().process_kill(seed + number as u64);
            if lost {
                corrupt_both_manifest_slots(&sim);
            }
            let end = sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                match lost {
                    // Without a manifest, a torn write may be reported as further damage.
                    true => assert_eq!(report.damage[0], OpenDamage::Manifest, "{context}"),
                    false => assert_eq!(report.damage, [], "{context}"),
                }
                history.assert_survived(&log, Ack::Written, &context).await;
                append_one(&log, 99, 700).await
            });
            sim.disk().power_cut(seed + 7);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "{context}");
                history.assert_survived(&log, Ack::Written, &context).await;
                assert!(log.watermarks().appended() > end, "{context}");
            });
        }
    }
}

/// The partition is not reopened between the fault and the power cut.
#[test]
fn durable_batches_survive_a_power_cut_right_after_a_fault() {
    for scenario in SCENARIOS {
        for seed in 0..15 {
            let context = format!("{scenario:?} seed {seed}");
            let sim = Sim::new(seed);
            let history = sim.run(async {
                append_until_poisoned(&sim, scenario, seed).await.map(|scenario| scenario.1)
            });
            let Some(history) = history else { continue };
            let least = if scenario.enforce_fsync { Ack::Appended } else { Ack::Durable };
            sim.disk().power_cut(seed);
            sim.disk().lift_all();
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "{context}");
                history.assert_survived(&log, least, &context).await;
            });
        }
    }
}

#[test]
fn reopening_a_healthy_or_closed_partition_is_refused() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Written).await;
        assert!(matches!(log.reopen().await, Err(ReopenError::NotPoisoned)));
        append_and_flush(&log, &batch(2, &[10]), Ack::Written).await;
        log.close().await.unwrap();
        assert!(matches!(log.reopen().await, Err(ReopenError::Closed)));
    });
}

/// A reopen waits for a hung write. The old instance serves polls in the meantime.
#[test]
fn a_reopen_waits_for_in_flight_writes_while_polls_are_still_served() {
    simulate(2, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        let mut model = LogModel::default();
        model.append(&log, batch(0, &[3_000_000]), Ack::Written).await;
        // The next batch needs several writes. One hangs and another fails.
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log"));
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log").from_nth(2));
        let lost = append(&log, &batch(1, &[3_000_000]), Ack::Written);
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert!(matches!(lost.get().unwrap(), Err(AppendError::Poisoned(_))));
        let old = log.clone();
        let new = spawn_task(sim, async move { old.reopen().await });
        sim.clock().sleep(Duration::from_secs(60)).await;
        assert!(new.take().is_none(), "the write may still land");
        model.assert_matches(&log, &mut Rng::new(1)).await;
        assert!(matches!(log.reopen().await, Err(ReopenError::Closed)), "one at a time");
        sim.disk().lift(stall);
        sim.clock().sleep(Duration::from_secs(1)).await;
        let (log, _) = new.take().expect("it ends when the write has").unwrap();
        model.assert_matches(&log, &mut Rng::new(1)).await;
        append_and_flush(&log, &batch(3, &[10]), Ack::Durable).await;
        log.close().await.unwrap();
        assert_eq!(sim.disk().open_files(), 0);
    });
}

/// While the disk stays broken, the reopen fails with the cause. It succeeds once the fault is
/// removed.
#[test]
fn a_failed_reopen_reports_its_cause_and_loses_nothing() {
    for (op, on) in [(IoOp::Write, ".log"), (IoOp::Open, ".log"), (IoOp::SetLen, ".log")] {
        simulate(3, async |sim| {
            let log = open(sim.platform(), LogConfig::default()).await;
            let mut history = AppendHistory::default();
            for tag in 0..5 {
                history.append(&log, batch(tag, &[5_000]), Ack::Written);
                log.flush(Ack::Written).await.unwrap();
            }
            sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(".log"));
            assert!(log.flush(Ack::Durable).await.is_err());
            let fault = fail_all(sim, errno::EIO, op, on);
            let Err(error) = log.reopen().await else { panic!("{op:?} does not fail") };
            assert!(matches!(error, ReopenError::Open(_)), "{error}");
            assert!(error.to_string().contains(on), "{error}");
            sim.disk().lift(fault);
            // The partition is now closed, but the reopen can be retried.
            let (log, _) = log.reopen().await.unwrap();
            history.assert_survived(&log, Ack::Written, &format!("{op:?} {on}")).await;
            append_and_flush(&log, &batch(9, &[10]), Ack::Durable).await;
        });
    }
}

/// A reopen first stores the mark at the durable end. Damage below that point therefore counts as
/// corruption, not as a torn tail.
#[test]
fn a_reopen_reports_damage_in_durable_batches_without_truncating() {
    simulate(4, async |sim| {
        // Recovery starts at the last index entry, which must precede the damage.
        let config = LogConfig { index_step: 64 << 10, ..LogConfig::default() };
        let log = open(sim.platform(), config).await;
        let model = append_batches(&log, 0..6, &[5_000], Ack::Durable).await;
        let len = model.batches[0].0.len() as u64;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        append(&log, &batch(6, &[5_000]), Ack::Written);
        assert!(log.flush(Ack::Written).await.is_err());
        sim.disk().flip_bit(log_file(0), 3 * len + 1_000, 0).unwrap();
        let (log, report) = log.reopen().await.unwrap();
        assert_eq!(report.damage.len(), 1, "{report:?}");
        assert_eq!(log.watermarks().appended(), 6);
        assert_eq!(poll_one(&log, From::Offset(2)).await.message_count, 1);
        assert!(poll(&log, From::Offset(3), 1, 1).await.is_err());
        assert_eq!(append_one(&log, 9, 10).await, 6);
    });
}

/// On a full copy-on-write file system, recovery can neither store the mark nor rewrite the batches
/// above it.
#[test]
fn a_partition_reopened_while_all_writes_fail_serves_its_durable_batches() {
    for scenario in SCENARIOS.into_iter().filter(|scenario| scenario.enforce_fsync) {
        let mut unsynced = 0;
        for seed in 0..20 {
            simulate(seed, async |sim| {
                let Some((mut log, history, fault)) =
                    append_until_poisoned(sim, scenario, seed).await
                else {
                    return;
                };
                sim.disk().lift(fault);
                let full = sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever());
                let _ = log.close().await;
                let durable = log.watermarks().durable();
                let context = format!("{scenario:?}, seed {seed}");
                for _ in 0..2 {
                    let report;
                    (log, report) = log.reopen().await.expect(&context);
                    history.assert_survived(&log, Ack::Durable, &context).await;
                    if !report.unsynced {
                        return;
                    }
                    assert_eq!(log.readable_end(), durable, "{context}");
                    let snapshot = log.snapshot().await.unwrap();
                    assert_eq!(snapshot.end().next_offset, durable, "{context}");
                }
                unsynced += 1;
                sim.disk().lift(full);
                let (log, report) = log.reopen().await.expect(&context);
                assert!(!report.read_only && !report.unsynced, "{context}");
                history.assert_survived(&log, Ack::Durable, &context).await;
            });
        }
        assert!(unsynced > 5, "{scenario:?}: {unsynced}");
    }
}
