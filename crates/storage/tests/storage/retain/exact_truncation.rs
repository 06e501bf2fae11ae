//! The rare cases of an exact truncation. The simulator has its crashes.

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest};
use corelog_storage::{LogError, NewEnd, Retention};

use crate::common::*;

#[test]
fn retention_deletes_nothing_between_the_plan_and_the_truncation() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        append_batches(&log, 0..6, &[200_000; 3], Ack::Durable).await;
        let plan = log.plan_new_end(NewEnd::Truncate(2)).await.unwrap().unwrap();
        let rule = Retention { sealed_bytes: Some(1), ..Retention::default() };
        assert_eq!(log.retain(rule).await.unwrap().segments, 0);
        assert_visible_offsets(&log.cut(plan).await.unwrap().0, 0..2).await;
    });
}

#[test]
fn a_log_that_was_once_tiered_is_not_truncated() {
    let sim = Sim::new(2);
    write_closed_log(&sim, small_segment_config(), &[10, 20]);
    let location = default_location();
    let copy = RemoteManifest { incarnation: location.incarnation, ..RemoteManifest::default() };
    sim.disk().put(location.dir.join(MANIFEST_COPY_FILE), &copy.encode()).unwrap();
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let planned = log.plan_new_end(NewEnd::Truncate(1)).await;
        assert!(matches!(planned, Err(LogError::HasCopies)), "{planned:?}");
    });
}

#[test]
fn a_segment_whose_removal_was_not_synced_does_not_return() {
    for seed in 0..72 {
        let nth_sync = 1 + seed % 3;
        let nth_open = 1 + seed / 3 % 3;
        let sim = Sim::new(seed);
        let end = sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            append_batches(&log, 0..3, &[200_000; 3], Ack::Durable).await;
            let plan = log.plan_new_end(NewEnd::Truncate(3)).await.unwrap().unwrap();
            let fail = || Fault::fail(errno::EIO);
            sim.disk().inject(fail().of(IoOp::SyncDir).from_nth(nth_sync));
            // The file cannot be created again as a reminder, as if the process had been killed.
            sim.disk().inject(fail().of(IoOp::Open).on("06.log").from_nth(nth_open));
            assert!(log.cut(plan).await.is_err());
            sim.disk().lift_all();
            open(sim.platform(), small_segment_config()).await.watermarks().appended()
        });
        sim.disk().power_cut(seed);
        assert_eq!(sim.disk().exists(log_file(6)), end == 9, "seed {seed}");
    }
}

#[test]
fn a_log_whose_consumer_offsets_are_unknown_keeps_its_end() {
    simulate(3, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(0, &[10; 3]), Ack::Durable).await;
        log.store_offset(consumer(1), 2, Ack::Durable).await.unwrap();
        let plan = log.plan_new_end(NewEnd::Truncate(1)).await.unwrap().unwrap();
        sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Open).on("consumer_offsets"));
        let (log, _) = log.cut(plan).await.unwrap();
        let planned = log.plan_new_end(NewEnd::Restart(9)).await;
        assert!(matches!(planned, Err(LogError::Unusable(_))), "{planned:?}");
    });
}
