//! What keeps an exact truncation from being planned, and what its plan holds back.

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest};
use corelog_io::sim::Sim;
use corelog_storage::{Ack, LogError, NewEnd, Retention};

use crate::common::*;

#[test]
fn retention_deletes_nothing_between_the_plan_and_the_truncation() {
    let sim = Sim::new(1);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        for tag in 0..6 {
            append_and_flush(&log, &batch(tag, &[200_000; 3]), Ack::Durable).await;
        }
        let plan = log.plan_new_end(NewEnd::Truncate(2)).await.unwrap().unwrap();
        let mut rule = Retention::default();
        rule.sealed_bytes = Some(1);
        assert_eq!(log.retain(rule).await.unwrap().segments, 0);
        assert_visible_offsets(&log.cut(plan).await.unwrap().0, 0..2).await;
    });
}

#[test]
fn a_log_that_was_once_tiered_is_not_truncated() {
    let sim = Sim::new(2);
    sim.run(append_batches_and_close(sim.platform(), small_segment_config(), &[10, 20]));
    let location = default_location();
    let copy = RemoteManifest { incarnation: location.incarnation, ..RemoteManifest::default() };
    sim.disk().put(location.dir.join(MANIFEST_COPY_FILE), &copy.encode()).unwrap();
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let planned = log.plan_new_end(NewEnd::Truncate(1)).await;
        assert!(matches!(planned, Err(LogError::HasCopies)), "{planned:?}");
    });
}
