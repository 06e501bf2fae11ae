//! A newer batch format stores a *producer section* in header bytes that are otherwise reserved. A
//! batch with such a section and a valid checksum is not damage. It is never truncated, repaired or
//! skipped, and its offsets are not reused.

use corelog_format::checksum::xxh3;
use corelog_storage::{AdmittedBatch, OnGap, OpenError};

use super::recovery_fixtures::{BATCH_LEN, write_manifest, write_segment};
use crate::common::*;

/// Writes a segment with two batches in the current format and a third in the newer format. Returns
/// its bytes.
fn write_segment_with_newer_format_batch(sim: &Sim) -> Vec<u8> {
    write_segment(sim, 0..3);
    let mut file = sim.disk().contents(log_file(0)).unwrap();
    let last = &mut file[2 * BATCH_LEN as usize..];
    (last[52], last[56], last[64], last[68]) = (1, 7, 8, 9);
    let sum =
        xxh3(&[&last[..40], &last[48..53], &last[56..66], &last[68..72], &last[256..264]].concat());
    last[40..48].copy_from_slice(&sum.to_le_bytes());
    assert!(AdmittedBatch::admit(last.to_vec().into()).is_err(), "a send stays refused");
    sim.disk().put(log_file(0), &file).unwrap();
    file
}

#[test]
fn a_log_ending_in_a_newer_format_batch_is_refused_and_left_unchanged() {
    for mark in [None, Some(0), Some(2), Some(3)] {
        let sim = Sim::new(1);
        let file = write_segment_with_newer_format_batch(&sim);
        mark.inspect(|end| write_manifest(&sim, [0, 0], 0, *end));
        let files = sim.disk().files();
        let error = sim.run(try_open(sim.platform(), small_segment_config())).err().unwrap();
        assert!(matches!(error, OpenError::NewerFormat { .. }), "{mark:?}: {error}");
        assert_eq!((sim.disk().files(), sim.disk().contents(log_file(0)).unwrap()), (files, file));
    }
}

#[test]
fn a_flipped_format_flag_is_damage_and_later_offsets_are_not_reused() {
    let sim = Sim::new(1);
    write_segment_with_newer_format_batch(&sim);
    sim.disk().flip_bit(log_file(0), BATCH_LEN + 52, 0).unwrap();
    let (log, report) = sim.run(try_open(sim.platform(), small_segment_config())).unwrap();
    assert_eq!((report.row, log.bounds().end), ("damage without a mark", 3));
}

#[test]
fn a_sealed_newer_format_batch_is_neither_skipped_nor_counted_as_damage() {
    let sim = Sim::new(1);
    write_segment_with_newer_format_batch(&sim);
    write_segment(&sim, 3..4);
    write_manifest(&sim, [0, 0], 3, 4);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        set_policy_with(&log, |policy| policy.on_gap = OnGap::Skip);
        assert_eq!(poll(&log, From::Offset(0), 10, 1 << 20).await.unwrap().next_offset, 2);
        let error = poll(&log, From::Offset(2), 1, 1).await.err().unwrap();
        assert!(error.to_string().contains("newer format"), "{error}");
        let scrubbed = log.scrub(0, 1 << 30).await.unwrap();
        assert_eq!((scrubbed.damaged, scrubbed.unchecked), (0, 1));
    });
}
