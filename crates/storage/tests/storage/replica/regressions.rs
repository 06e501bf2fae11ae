//! Regression tests for interleavings of truncations, trims and rolls that the simulator found.

use corelog_format::names::TRUNCATE_INTENT_FILE;

use super::holes::extend_with_missing_offsets;
use super::*;

/// The process is killed before the truncation's sync, and again during the recovery that repeats
/// the truncation. This leaves an empty segment that resembles a completed roll.
#[test]
fn a_truncation_that_is_interrupted_twice_becomes_durable() {
    let mut unsynced = 0;
    // The seed decides whether an operation in flight takes effect.
    for seed in 0..8 {
        let sim = Sim::new(seed);
        let disk = sim.disk();
        let kept = leader_batch(0, 0);
        let log = sim.run(async {
            let (log, _) = open_replica(&sim).await;
            append_up_to(&log, 0, 6).await;
            log.close().await.unwrap();
            open_replica(&sim).await.0
        });
        disk.inject(Fault::halt().of(IoOp::Sync).on(".log"));
        assert!(sim.run_until_halt(1 << 24, truncate_or_reset(&log, Cut::Truncate(2))).is_none());
        disk.process_kill(seed);
        drop(log);
        disk.inject(Fault::halt().of(IoOp::Remove).on(file_name(&index_file(2))));
        assert!(sim.run_until_halt(1 << 24, open_replica(&sim)).is_none());
        disk.process_kill(seed);
        assert_eq!(segment_offsets(&sim), [0, 2]);
        let is_durable = || disk.durable_contents(log_file(0)).unwrap() == kept;
        unsynced += u32::from(!is_durable());

        assert_eq!(sim.run(open_replica(&sim)).0.bounds().end, 2);
        assert!(is_durable(), "seed {seed}");
    }
    assert!(unsynced > 0);
}

/// The segment after the hole does not continue the log, which would otherwise suggest a lost file.
#[test]
fn a_truncation_that_is_interrupted_before_a_hole_is_not_reported_as_an_altered_tail() {
    let sim = Sim::new(1);
    let log = sim.run(async {
        let (log, _) = open_replica(&sim).await;
        append_up_to(&log, 0, 4).await;
        let log = extend_with_missing_offsets(&log, 0, 8).await;
        append_up_to(&log, 0, 10).await;
        log.close().await.unwrap();
        open_replica(&sim).await.0
    });
    sim.disk().inject(Fault::halt().of(IoOp::Remove).on(".log"));
    assert!(sim.run_until_halt(1 << 24, truncate_or_reset(&log, Cut::Truncate(4))).is_none());
    for seed in 0..16 {
        let sim = Sim::from_image(seed, &sim.disk().image_of_power_cut(seed));
        let (log, report) = sim.run(open_replica(&sim));
        assert_eq!((log.bounds().end, report.altered, report.damage), (4, None, vec![]), "{seed}");
    }
}

/// The failed sync included the intent file's entry, so a later sync does not make it durable. Only
/// that file explains why the mark's segment is missing while recovery creates it again.
#[test]
fn a_truncation_whose_first_directory_sync_fails_is_never_reported_as_an_altered_tail() {
    for step in 1.. {
        let mut is_done = false;
        for seed in 0..8 {
            let sim = Sim::new(seed);
            sim.run(async {
                let (log, _) = open_replica(&sim).await;
                let plan = log.plan_cut(Cut::Truncate(0)).await.unwrap();
                sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
                fail_all(&sim, errno::EIO, IoOp::Remove, TRUNCATE_INTENT_FILE);
                log.cut(plan).await.map(drop).unwrap_err();
            });
            sim.disk().lift_all();
            is_done = run_until_operation(&sim, step, open_replica(&sim)).is_some();
            sim.disk().power_cut(seed);
            let (_, report) = sim.run(open_replica(&sim));
            assert_eq!((report.altered, report.damage), (None, vec![]), "{step}, seed {seed}");
        }
        if is_done {
            return assert!(step > 10, "{step} operations");
        }
    }
}

/// The trim's failed directory sync included the new segment's entry, so a later sync by the roll
/// cannot be trusted to make it durable.
#[test]
fn a_roll_does_not_continue_after_a_trim_has_failed_to_sync_the_directory() {
    let sim = Sim::new(1);
    let disk = sim.disk();
    let pause = || sim.clock().sleep(Duration::from_secs(1));
    let stored = sim.run(async {
        let (log, _) = open_replica(&sim).await;
        append_up_to(&log, 0, 14).await;
        log.set_visible(8);
        let roll = disk.inject(Fault::stall().of(IoOp::Sync).on(file_name(&log_file(16))));
        for offset in [14, 16] {
            let batch = AdmittedBatch::admit(leader_batch(0, offset)).unwrap().already_stamped();
            log.append(batch, Ack::Durable, AppendReply::default());
        }
        pause().await;
        let sync = disk.inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
        log.trim(8).await.unwrap_err();
        assert_eq!((disk.hits(roll), disk.hits(sync)), (1, 1));
        disk.lift(roll);
        pause().await;
        assert_eq!(log.stats().sealed_segments, 1, "the second roll has stopped");
        let (log, _) = log.reopen().await.unwrap();
        append_up_to(&log, 0, 20).await;
        read_whole_log(&log).await
    });
    for seed in 0..8 {
        let sim = Sim::from_image(seed, &disk.image_of_power_cut(seed));
        let (log, report) = sim.run(open_replica(&sim));
        assert!(report.damage.is_empty() && sim.run(read_whole_log(&log)) == stored, "{report:?}");
    }
}
