//! Interrupts and fails every step of recovery, for each row of the recovery table. The final
//! result must equal that of an uninterrupted recovery.

use crate::common::recovery_cases::{check_read_only, recovery_case, recovery_table_row_names};
use crate::common::*;
use corelog_storage::{OpenError, OpenReport};

/// The result of opening the partition, or `None` if the simulation halted first.
type OpenOutcome = Option<Result<(Log, OpenReport), OpenError>>;

/// Opens the partition with `fault` injected. Also returns whether the fault was triggered.
fn open_and_check_fault_hit(sim: &Sim, fault: Fault) -> (bool, OpenOutcome) {
    let fault = sim.disk().inject(fault);
    let opened = sim.run_until_halt(1_000_000, try_open(sim.platform(), small_segment_config()));
    (sim.disk().hits(fault) > 0, opened)
}

#[test]
fn recovery_interrupted_at_any_step_reaches_the_same_result() {
    for row in recovery_table_row_names() {
        let case = recovery_case(row);
        let mut steps = 0;
        for nth in 1.. {
            let mut was_triggered = false;
            for (is_power_cut, seed) in [(false, nth), (true, nth + 1_000)] {
                let context =
                    format!("{row}, cut off at operation {nth}, power {is_power_cut}, seed {seed}");
                let sim = case.build_sim(seed);
                // Interrupt the second attempt as well.
                for at in [nth, 1 + seed % (steps + 1)] {
                    let (hit, opened) = open_and_check_fault_hit(&sim, Fault::halt().from_nth(at));
                    was_triggered |= hit && at == nth;
                    drop(opened);
                    crash(&sim, is_power_cut, seed);
                    case.reset_faults(&sim);
                }
                case.check_recovery(&sim, false, &context);
            }
            if !was_triggered {
                break;
            }
            steps = nth;
        }
        assert!(steps > 10, "{row}: {steps} operations");
    }
}

#[test]
fn recovery_that_fails_at_any_step_loses_nothing_and_succeeds_on_retry() {
    let can_fail_with = |op, code| match code {
        errno::EMFILE => op == IoOp::Open,
        _ => !matches!(op, IoOp::Read | IoOp::Sync | IoOp::SyncDir),
    };
    for row in recovery_table_row_names() {
        let case = recovery_case(row);
        for code in [errno::ENOSPC, errno::EMFILE] {
            for nth in 1.. {
                let context = format!("{row}, error {code} at operation {nth}");
                let sim = case.build_sim(nth);
                // A run without faults and with the same seed shows which operation is the nth.
                let (_, opened) = open_and_check_fault_hit(&sim, Fault::fail(0).on("nowhere"));
                drop(opened);
                let Some(event) = sim.disk().trace().get(nth as usize - 1).cloned() else { break };
                if !can_fail_with(event.op, code) {
                    continue;
                }
                let sim = case.build_sim(nth);
                let (was_triggered, opened) =
                    open_and_check_fault_hit(&sim, Fault::fail(code).from_nth(nth));
                assert!(was_triggered, "{context}");
                match opened.expect("nothing halts") {
                    Ok((log, report)) if report.read_only => {
                        case.reset_faults(&sim);
                        sim.run(check_read_only(&case, &log, &context));
                    }
                    Ok((log, _)) => assert!(log.fault().is_none(), "{context}"),
                    Err(OpenError::Io(error)) => {
                        assert_eq!(error.source.raw_os_error(), Some(code), "{context}: {error}");
                    }
                    Err(error) => panic!("{context}: {error}"),
                }
                sim.disk().process_kill(nth);
                case.reset_faults(&sim);
                case.check_recovery(&sim, false, &context);
            }
        }
    }
}

/// Recovery quarantines a segment that does not continue the log, and is killed at each step in
/// turn. The log then grows past that segment's first offset, and the power fails.
#[test]
fn a_quarantined_segment_does_not_reappear_after_the_log_grows_past_it() {
    let mut nth = 0;
    let mut was_triggered = true;
    while was_triggered {
        nth += 1;
        for seed in 0..6 {
            let context = format!("killed at {nth}, power cut {seed}");
            let sim = Sim::new(seed);
            let mut model = write_closed_log(&sim, small_segment_config(), &[10, 10]);
            let time = model.batches[1].1.base_timestamp;
            let stray = stamp_batch_header(&batch(77, &[150]), PARTITION_ID, 9, time);
            sim.disk().put(log_file(9), &stray).unwrap();
            let (hit, opened) = open_and_check_fault_hit(&sim, Fault::halt().from_nth(nth));
            was_triggered = hit;
            drop(opened);
            sim.disk().process_kill(seed);
            sim.disk().lift_all();
            sim.run(async {
                let log = open(sim.platform(), small_segment_config()).await;
                model.append_batches(&log, 0..24, &[60_000], Ack::Durable).await;
                // The durable mark advances within a second.
                sim.platform().clock().sleep(Duration::from_secs(3)).await;
                model.append(&log, batch(24, &[10]), Ack::Durable).await;
            });
            sim.disk().power_cut(seed);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!((&report.damage[..], &report.altered), (&[][..], &None), "{context}");
                assert_eq!(log.watermarks().durable(), model.end_offset(), "{context}");
                model.assert_matches(&log, &mut Rng::new(seed)).await;
            });
        }
    }
    assert!(nth > 10, "{nth} operations");
}
