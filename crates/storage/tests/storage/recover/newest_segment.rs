//! Recovery of a newest segment that has a damaged first header, is empty, is only preallocated, or
//! was being created during a crash. The file is reused, kept or quarantined, and never blocks the
//! creation of the next segment.

use crate::common::*;
use corelog_storage::OpenDamage;

/// Payload sizes. The batch at offset 0 fills the first segment, and the others are in the second.
const PAYLOAD_SIZES: [usize; 4] = [1 << 20, 700, 600, 500];

/// How the previous run ended, and whether its manifest survived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreviousShutdown {
    Closed,
    Killed,
    ManifestLost,
}

use PreviousShutdown::{Closed, Killed, ManifestLost};

fn simulate_previous_run(sim: &Sim, previous_run: PreviousShutdown, sizes: &[usize]) -> LogModel {
    let model = match previous_run {
        Killed => append_batches_and_kill(sim, small_segment_config(), sizes),
        _ => write_closed_log(sim, small_segment_config(), sizes),
    };
    if previous_run == ManifestLost {
        sim.disk().delete(manifest_path()).unwrap();
    }
    model
}

/// Returns the offsets of the batches that polls serve, skipping damage.
async fn served_offsets(log: &Log) -> Vec<u64> {
    let read = read_skipping_damage(log, "").await;
    assert!(read.damage.iter().all(|it| it.corrupt_at.is_some() && it.resume_offset.is_some()));
    read.offsets()
}

#[test]
fn a_newest_segment_with_a_damaged_first_header_is_kept_and_appends_continue() {
    for previous_run in [Closed, Killed, ManifestLost] {
        for sizes in [&PAYLOAD_SIZES[..2], &PAYLOAD_SIZES[..]] {
            let context = format!("{previous_run:?}, {} batches in it", sizes.len() - 1);
            let sim = Sim::new(1);
            let model = simulate_previous_run(&sim, previous_run, sizes);
            sim.disk().flip_bit(log_file(1), 9, 0).unwrap();
            let damaged = sim.disk().contents(log_file(1)).unwrap();
            let intact = sim.disk().contents(log_file(0)).unwrap();
            // A damaged last batch above the mark is truncated. Other damage stays in the file, and
            // polls skip it.
            let mut expected = Vec::from_iter([0].into_iter().chain(2..model.end_offset()));
            let least = if previous_run == Closed { model.end_offset() } else { 1 };
            for round in 0..3 {
                sim.run(async {
                    let (log, report) =
                        try_open(sim.platform(), small_segment_config()).await.unwrap();
                    if round == 0 {
                        let is_expected_damage = |d: &OpenDamage| {
                            matches!(d, OpenDamage::Corrupt { segment: 1, position: 0, .. })
                        };
                        let is_truncated = previous_run == Killed && sizes.len() == 2;
                        let is_reported = report.damage.iter().any(is_expected_damage);
                        assert_eq!(is_reported, !is_truncated, "{context}");
                        // Recovery quarantines a file without any valid batch if the next segment
                        // needs that file's name.
                        let moved = previous_run == ManifestLost && sizes.len() == 2;
                        assert_eq!(report.cut_bytes > 0, is_truncated || moved, "{context}");
                        assert_eq!(report.quarantined.is_empty(), !moved, "{context}");
                    }
                    let next =
                        append_and_flush(&log, &batch(90 + round, &[40]), Ack::Durable).await;
                    assert!(next.base_offset >= least, "{context}: {}", next.base_offset);
                    assert!(expected.iter().all(|offset| *offset < next.base_offset), "{context}");
                    expected.push(next.base_offset);
                    assert_eq!(served_offsets(&log).await, expected, "{context}, round {round}");
                });
                sim.disk().process_kill(round);
            }
            assert!(sim.disk().contents(log_file(0)).unwrap() == intact, "{context}");
            let mut files = sim.disk().files().into_iter().filter(|p| !p.ends_with("manifest"));
            let kept = files.any(|path| {
                let bytes = sim.disk().contents(path).unwrap();
                let all = damaged.iter().rposition(|byte| *byte != 0).unwrap() + 1;
                bytes.starts_with(&damaged[..all])
            });
            assert!(kept, "{context}: what may be read one day is kept");
        }
    }
}

#[test]
fn the_newest_segment_may_be_empty_or_hold_only_zeros() {
    for previous_run in [Closed, Killed, ManifestLost] {
        for zeros in [0, 1, 255, 256, 4096, 9_000, 1 << 20] {
            for sizes in [&[][..], &PAYLOAD_SIZES[..1], &PAYLOAD_SIZES[..]] {
                let context = format!("{previous_run:?}, {zeros} zeros, {} batches", sizes.len());
                let sim = Sim::new(2);
                let mut model = simulate_previous_run(&sim, previous_run, sizes);
                sim.disk().put(log_file(model.end_offset()), &vec![0; zeros]).unwrap();
                for round in 0..3 {
                    sim.run(async {
                        let opened = try_open(sim.platform(), small_segment_config()).await;
                        let (log, report) = opened.unwrap();
                        // Without a manifest, recovery may infer from the name of the later file
                        // that batches are missing, and report damage.
                        let gap = previous_run == ManifestLost && round == 0 && sizes.len() == 4;
                        assert!(gap || report.damage.is_empty(), "{context}: {:?}", report.damage);
                        let end = model.end_offset();
                        assert_eq!(log.watermarks().appended(), end, "{context}");
                        for from in [From::Last(1), From::Offset(end.saturating_sub(1))] {
                            let got = poll(&log, from, 9, 1).await.unwrap();
                            assert_eq!(got.message_count, u32::from(end > 0), "{context}");
                        }
                        let got = poll(&log, From::Offset(end), 9, 1).await.unwrap();
                        assert_eq!(got.message_count, 0);
                        model.append(&log, batch(90 + round, &[40]), Ack::Durable).await;
                        model.assert_matches(&log, &mut Rng::new(round)).await;
                    });
                    sim.disk().process_kill(round);
                }
            }
        }
    }
}

#[test]
fn a_crash_at_any_step_of_creating_a_segment_is_recovered() {
    let every = [(false, false), (false, true), (true, false), (true, true)];
    for (enforce_fsync, preallocate_segments) in every {
        let config = LogConfig { enforce_fsync, preallocate_segments, ..small_segment_config() };
        let mut stored = 0;
        let mut lost = 0;
        for step in 1.. {
            let mut completed = 0;
            for (seed, is_power_cut) in [(step, false), (step + 1_000, true), (step + 2_000, true)]
            {
                let context = format!("{config:?} step {step} power {is_power_cut}");
                let sim = Sim::new(seed);
                let mut model = LogModel::default();
                let log = sim.run(open(sim.platform(), config.clone()));
                sim.run(model.append(&log, batch(0, &[PAYLOAD_SIZES[0]]), Ack::Durable));
                let done = run_until_operation(&sim, step, async {
                    model.append(&log, batch(1, &[PAYLOAD_SIZES[1]]), Ack::Durable).await;
                    log.close().await.unwrap();
                });
                drop(log);
                crash(&sim, is_power_cut, seed);
                for round in 0..2 {
                    sim.run(async {
                        let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
                        assert_eq!(report.damage, [], "{context}");
                        let end = log.watermarks().appended();
                        let allowed = model.end_offset()..=2 + round;
                        assert!(allowed.contains(&end), "{context}: end {end}");
                        if round == 0 {
                            lost += u32::from(end == 1);
                            stored += u32::from(end == 2);
                        }
                        model.add_unacknowledged_batches(&log).await;
                        model.append(&log, batch(90 + round, &[40]), Ack::Durable).await;
                        model.assert_matches(&log, &mut Rng::new(round)).await;
                    });
                    sim.disk().power_cut(seed);
                }
                completed += u32::from(done.is_some());
            }
            if completed == 3 {
                break;
            }
        }
        assert!(lost > 2 && stored > 2, "both happened: {lost}, {stored}");
    }
}

/// Creating the next segment fails temporarily, with various errors. The append fails and the next
/// append retries. No leftover file causes trouble, before or after a restart.
#[test]
fn a_failed_segment_creation_does_not_block_later_appends() {
    for code in [errno::ENOSPC, errno::EMFILE, errno::EACCES] {
        for op in [IoOp::Open, IoOp::Allocate] {
            let is_refusal = code == errno::ENOSPC || op == IoOp::Open;
            let fault = Fault::fail(code).of(op).on(file_name(&log_file(1))).for_ever();
            check_failed_segment_creation(&format!("{code} at {op:?}"), is_refusal, |sim| {
                sim.disk().inject(fault.clone());
            });
        }
    }
    // The file is created, but no file descriptor is left to sync its directory.
    check_failed_segment_creation("one descriptor", true, |sim| {
        sim.disk().set_open_files_max(sim.disk().open_files() + 1);
    });
}

fn check_failed_segment_creation(context: &str, is_refusal: bool, inject_fault: impl Fn(&Sim)) {
    let sim = Sim::new(3);
    let mut model = sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let mut model = LogModel::default();
        model.append(&log, batch(0, &[PAYLOAD_SIZES[0]]), Ack::Durable).await;
        // Wait until the mark is stored, because that also needs a file descriptor.
        sim.clock().sleep(Duration::from_secs(3)).await;
        inject_fault(&sim);
        for _ in 0..3 {
            let refused = append(&log, &batch(1, &[10]), Ack::Durable);
            let _ = log.flush(Ack::Durable).await;
            let refused = refused.get().unwrap().unwrap_err();
            let poisoned = matches!(refused, AppendError::Poisoned(_));
            assert_eq!(poisoned, !is_refusal, "{context}: {refused}");
        }
        sim.disk().lift_all();
        sim.disk().set_open_files_max(usize::MAX);
        if log.fault().is_none() {
            let appended = model.append(&log, batch(1, &[10]), Ack::Durable).await;
            assert_eq!(appended.base_offset, 1, "{context}: no offset was used");
        }
        model
    });
    sim.disk().process_kill(3);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!(report.damage, [], "{context}");
        model.append(&log, batch(2, &[10]), Ack::Durable).await;
        model.assert_matches(&log, &mut Rng::new(3)).await;
    });
}
