//! Reopening a poisoned partition. Batches that were acknowledged as written or durable survive the
//! reopen and a later power cut.

use std::cell::Cell;
use std::rc::Rc;

use crate::common::*;
use corelog_format::SLOT_LEN;
use corelog_io::sim::FaultId;
use corelog_storage::{MANIFEST_FILE, OpenDamage, ReopenError};

/// The appends made so far and their replies, in offset order.
#[derive(Default)]
struct AppendHistory {
    appends: Vec<(bytes::Bytes, Ack, AppendReply)>,
}

impl AppendHistory {
    fn append(&mut self, log: &Log, bytes: bytes::Bytes, ack: Ack) {
        let reply = append(log, &bytes, ack);
        self.appends.push((bytes, ack, reply));
    }

    /// Returns the batches that must survive: all up to the last one that was acknowledged at level
    /// `min_ack` or higher.
    fn batches_that_must_survive(&self, min_ack: Ack) -> LogModel {
        let rank = |ack| matches!(ack, Ack::Written) as u8 + 2 * (ack == Ack::Durable) as u8;
        let kept = self
            .appends
            .iter()
            .rposition(|(_, ack, reply)| rank(*ack) >= rank(min_ack) && reply.ok().is_some())
            .map_or(0, |last| last + 1);
        let mut model = LogModel::default();
        for (bytes, _, reply) in &self.appends[..kept] {
            // An append that failed to reach its own acknowledgement level must still survive if a
            // later one was acknowledged. Its offset follows from the previous batch.
            let appended = reply.ok().unwrap_or(Appended {
                base_offset: model.end_offset(),
                base_timestamp: 0,
                message_count: 1,
            });
            model.push(bytes.clone(), appended);
        }
        model
    }
}

/// Asserts that the log serves the batches of `model`, from offset 0 on, byte for byte.
async fn assert_serves_model(log: &Log, model: &LogModel, context: &str) {
    let mut next = 0;
    for (bytes, appended) in &model.batches {
        let got = poll(log, From::Offset(next), 1, 1).await;
        let got = got.unwrap_or_else(|error| panic!("{context}: at {next}: {error}"));
        assert_eq!(got.message_count, 1, "{context}: at {next} of {}", model.end_offset());
        let served = &got.batches()[0];
        let base_timestamp = served.header().base_timestamp;
        let known = appended.base_timestamp;
        assert!(known == 0 || known == base_timestamp, "{context}: at {next}");
        assert_same_batch(served, bytes, Appended { base_timestamp, ..*appended });
        next = got.next_offset;
    }
}

/// A fault in a random one of the first `fails_within_first_n_ops` operations of kind `op`, during
/// a workload that also rolls segments.
#[derive(Debug, Clone, Copy)]
struct FaultScenario {
    op: IoOp,
    path_pattern: &'static str,
    error_code: i32,
    fails_within_first_n_ops: u64,
    enforce_fsync: bool,
}

const SCENARIOS: [FaultScenario; 8] = [
    FaultScenario {
        op: IoOp::Write,
        path_pattern: ".log",
        error_code: errno::EIO,
        fails_within_first_n_ops: 12,
        enforce_fsync: false,
    },
    FaultScenario {
        op: IoOp::Write,
        path_pattern: ".log",
        error_code: errno::EIO,
        fails_within_first_n_ops: 12,
        enforce_fsync: true,
    },
    FaultScenario {
        op: IoOp::Write,
        path_pattern: ".log",
        error_code: errno::ENOSPC,
        fails_within_first_n_ops: 12,
        enforce_fsync: false,
    },
    FaultScenario {
        op: IoOp::Sync,
        path_pattern: ".log",
        error_code: errno::EIO,
        fails_within_first_n_ops: 12,
        enforce_fsync: false,
    },
    FaultScenario {
        op: IoOp::Sync,
        path_pattern: ".log",
        error_code: errno::EIO,
        fails_within_first_n_ops: 12,
        enforce_fsync: true,
    },
    FaultScenario {
        op: IoOp::SetLen,
        path_pattern: ".log",
        error_code: errno::EIO,
        fails_within_first_n_ops: 2,
        enforce_fsync: false,
    },
    FaultScenario {
        op: IoOp::SyncDir,
        path_pattern: "7",
        error_code: errno::EIO,
        fails_within_first_n_ops: 2,
        enforce_fsync: false,
    },
    FaultScenario {
        op: IoOp::Allocate,
        path_pattern: ".log",
        error_code: errno::EIO,
        fails_within_first_n_ops: 12,
        enforce_fsync: false,
    },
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
    let fault = Fault::fail(scenario.error_code)
        .of(scenario.op)
        .on(scenario.path_pattern)
        .from_nth(rng.between(1, scenario.fails_within_first_n_ops));
    let fault = sim.disk().inject(fault);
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
                assert_serves_model(
                    &log,
                    &history.batches_that_must_survive(Ack::Written),
                    &context,
                )
                .await;
                // The next durable acknowledgement also covers every recovered batch.
                let bytes = batch(99, &[700]);
                let end = log.watermarks().appended();
                let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
                assert_eq!(appended.base_offset, end, "{context}");
                let mut kept = LogModel::default();
                for (bytes, _, _) in history.appends.iter().take(end as usize) {
                    let appended =
                        Appended { base_offset: kept.end_offset(), base_timestamp: 0, ..appended };
                    kept.push(bytes.clone(), appended);
                }
                kept.push(bytes, appended);
                Some(kept)
            });
            let Some(kept) = kept else { continue };
            fault_counts[number] += 1;
            sim.disk().power_cut(seed + 7);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "{context}");
                assert_serves_model(&log, &kept, &context).await;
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
                assert_serves_model(
                    &log,
                    &history.batches_that_must_survive(Ack::Written),
                    &context,
                )
                .await;
                append_and_flush(&log, &batch(99, &[700]), Ack::Durable).await.base_offset
            });
            sim.disk().power_cut(seed + 7);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, [], "{context}");
                assert_serves_model(
                    &log,
                    &history.batches_that_must_survive(Ack::Written),
                    &context,
                )
                .await;
                assert!(log.watermarks().appended() > end, "{context}");
            });
        }
    }
}

/// Flips a bit in both manifest slots. The damage survives a power cut.
fn corrupt_both_manifest_slots(sim: &Sim) {
    let path = default_location().dir.join(MANIFEST_FILE);
    for slot in [0, SLOT_LEN as u64] {
        sim.disk().flip_bit(&path, slot + 40, 1).unwrap();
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
                assert_serves_model(&log, &history.batches_that_must_survive(least), &context)
                    .await;
            });
        }
    }
}

#[test]
fn reopening_a_healthy_or_closed_partition_is_refused() {
    let sim = Sim::new(1);
    sim.run(async {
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
    let sim = Sim::new(2);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        let mut model = LogModel::default();
        let bytes = batch(0, &[3_000_000]);
        let appended = append_and_flush(&log, &bytes, Ack::Written).await;
        model.push(bytes, appended);
        // The next batch needs several writes. One hangs and another fails.
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on(".log"));
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log").from_nth(2));
        let lost = append(&log, &batch(1, &[3_000_000]), Ack::Written);
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert!(matches!(lost.get().unwrap(), Err(AppendError::Poisoned(_))));
        let new = Rc::new(Cell::new(None));
        let old = log.clone();
        let put = Rc::clone(&new);
        sim.platform().spawn().spawn(async move { put.set(Some(old.reopen().await)) });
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
        let sim = Sim::new(3);
        sim.run(async {
            let log = open(sim.platform(), LogConfig::default()).await;
            let mut history = AppendHistory::default();
            for tag in 0..5 {
                history.append(&log, batch(tag, &[5_000]), Ack::Written);
                log.flush(Ack::Written).await.unwrap();
            }
            sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(".log"));
            assert!(log.flush(Ack::Durable).await.is_err());
            let fault = sim.disk().inject(Fault::fail(errno::EIO).of(op).on(on).for_ever());
            let Err(error) = log.reopen().await else { panic!("{op:?} does not fail") };
            assert!(matches!(error, ReopenError::Open(_)), "{error}");
            assert!(error.to_string().contains(on), "{error}");
            sim.disk().lift(fault);
            // The partition is now closed, but the reopen can be retried.
            let (log, _) = log.reopen().await.unwrap();
            assert_serves_model(
                &log,
                &history.batches_that_must_survive(Ack::Written),
                &format!("{op:?} {on}"),
            )
            .await;
            append_and_flush(&log, &batch(9, &[10]), Ack::Durable).await;
        });
    }
}

/// A reopen first stores the mark at the durable end. Damage below that point therefore counts as
/// corruption, not as a torn tail.
#[test]
fn a_reopen_reports_damage_in_durable_batches_without_truncating() {
    let sim = Sim::new(4);
    sim.run(async {
        // Recovery starts at the last index entry, which must precede the damage.
        let config = LogConfig { index_step: 64 << 10, ..LogConfig::default() };
        let log = open(sim.platform(), config).await;
        let mut history = AppendHistory::default();
        for tag in 0..6 {
            history.append(&log, batch(tag, &[5_000]), Ack::Durable);
            log.flush(Ack::Durable).await.unwrap();
        }
        let len = history.appends[0].0.len() as u64;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        history.append(&log, batch(6, &[5_000]), Ack::Written);
        assert!(log.flush(Ack::Written).await.is_err());
        sim.disk().flip_bit(log_file(0), 3 * len + 1_000, 0).unwrap();
        let (log, report) = log.reopen().await.unwrap();
        assert_eq!(report.damage.len(), 1, "{report:?}");
        assert_eq!(log.watermarks().appended(), 6);
        assert_eq!(poll(&log, From::Offset(2), 1, 1).await.unwrap().message_count, 1);
        assert!(poll(&log, From::Offset(3), 1, 1).await.is_err());
        assert_eq!(append_and_flush(&log, &batch(9, &[10]), Ack::Durable).await.base_offset, 6);
    });
}

/// On a full copy-on-write file system, recovery can neither store the mark nor rewrite the batches
/// above it.
#[test]
fn a_partition_reopened_while_all_writes_fail_serves_its_durable_batches() {
    for scenario in SCENARIOS.into_iter().filter(|scenario| scenario.enforce_fsync) {
        let mut unsynced = 0;
        for seed in 0..20 {
            let sim = Sim::new(seed);
            sim.run(async {
                let Some((mut log, history, fault)) =
                    append_until_poisoned(&sim, scenario, seed).await
                else {
                    return;
                };
                sim.disk().lift(fault);
                let full = sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever());
                let _ = log.close().await;
                let durable = log.watermarks().durable();
                let context = format!("{scenario:?}, seed {seed}");
                let promised = history.batches_that_must_survive(Ack::Durable);
                for _ in 0..2 {
                    let report;
                    (log, report) = log.reopen().await.expect(&context);
                    assert_serves_model(&log, &promised, &context).await;
                    if !report.unsynced {
                        return;
                    }
                    assert_eq!(log.readable_end(), durable, "{context}");
                    assert_eq!(
                        log.snapshot().await.unwrap().end().next_offset,
                        durable,
                        "{context}"
                    );
                }
                unsynced += 1;
                sim.disk().lift(full);
                let (log, report) = log.reopen().await.expect(&context);
                assert!(!report.read_only && !report.unsynced, "{context}");
                assert_serves_model(&log, &promised, &context).await;
            });
        }
        assert!(unsynced > 5, "{scenario:?}: {unsynced}");
    }
}
