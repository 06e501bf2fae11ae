//! A recovery may change a partition's files, and then fail or crash before it returns its report.
//! This module tells the oracle what such a recovery did, from the evidence that it left.

use corelog_format::names::QuarantineEntry;
use corelog_format::{FileKind, QUARANTINE_DIR, UnverifiedBatch};
use corelog_io::IoOp;
use corelog_storage::OpenReport;

use crate::engine::partition_dir;
use crate::file_damage::{files_with_first_offsets, intact_end, segment_offsets_and_lengths};
use crate::world::World;

/// Call this after each crash and each failed open.
pub(crate) fn record_possibility(world: &World, partition: usize) {
    if world.faults().has_errors_for_op(IoOp::Read) {
        world.partitions[partition].may_have_skipped_unreadable_bytes.set(true);
    }
}

/// Call this after each successful open, with the `end` of the log.
pub(crate) fn infer_effects(world: &World, partition: usize, report: &OpenReport, end: u64) {
    let part = &world.partitions[partition];
    infer_replay_gaps(world, partition, report);
    if part.may_have_skipped_unreadable_bytes.take() {
        part.oracle.borrow_mut().infer_damage_skipped_by_recovery(end, &report.earlier_damage);
        infer_torn_drains(world, partition);
    }
}

/// If a replay has skipped a gap that began a segment, that leaves an empty file with a damage
/// marker.
fn infer_replay_gaps(world: &World, partition: usize, report: &OpenReport) {
    let segments = segment_offsets_and_lengths(world, partition);
    for (&(start, len), &(end, _)) in segments.iter().zip(segments.iter().skip(1)) {
        if len == 0 && report.earlier_damage.contains(&start) {
            world.oracle_mut(partition).record_replay_gap(start..end);
        }
    }
}

/// After a read error, recovery cannot prove that a drain was torn. It seals the segment with the
/// tear, and quarantines the journal's copies of the batches in it.
fn infer_torn_drains(world: &World, partition: usize) {
    let disk = world.sim.disk();
    let quarantine = partition_dir(partition).join(QUARANTINE_DIR);
    let mut sealed = files_with_first_offsets(world, partition, FileKind::Log);
    sealed.pop();
    let mut oracle = world.oracle_mut(partition);
    for copy in disk.files().into_iter().filter(|path| path.starts_with(&quarantine)) {
        if copy.file_name().map(QuarantineEntry::classify) != Some(QuarantineEntry::Unreplayed) {
            continue;
        }
        let copies = disk.contents(&copy).unwrap_or_default();
        let Ok((first, _)) = UnverifiedBatch::split_first(&copies) else { continue };
        let offset = first.header().base_offset;
        let time = first.header().base_timestamp;
        // Other copies follow a torn write of the journal, and never became part of the log.
        if let Some((segment, path)) = sealed.iter().rfind(|(segment, _)| *segment <= offset)
            && oracle.known_batch_timestamps().contains(&time)
        {
            let (tear, _) = intact_end(world, *segment, path);
            if oracle.batch_at(*segment, tear).is_some_and(|torn| torn.start >= offset) {
                oracle.record_damage(*segment, tear..u64::MAX);
            }
        }
    }
}
