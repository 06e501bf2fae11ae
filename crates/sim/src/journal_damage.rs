//! Damages journals between processes, and reports to the oracle exactly which batches are lost as
//! a result.

use std::collections::{BTreeMap, BTreeSet};

use corelog_format::{
    JOURNAL_RING_AT, JournalHead, JournalRecord, JournalScan, SLOT_LEN, scan_journal,
};
use corelog_io::sim::Rng;

use crate::coverage_probes::Probe;
use crate::engine::incarnation;
use crate::journals::journal_path;
use crate::world::World;

/// The records that injected damage has destroyed, by journal number.
pub(crate) type LostRecordsByJournal = BTreeMap<u32, Vec<JournalRecord>>;

fn scan_journal_file(world: &World, number: u32) -> Option<JournalScan> {
    let bytes = world.sim.disk().contents(journal_path(number)).ok()?;
    Some(scan_journal(&JournalHead::of_file(&bytes)?, bytes.get(JOURNAL_RING_AT as usize..)?, &[]))
}

/// True if the journal was closed and needs no replay.
pub(crate) fn is_journal_empty(world: &World, number: u32) -> bool {
    let bytes = world.sim.disk().contents(journal_path(number)).unwrap_or_default();
    JournalHead::of_file(&bytes).is_some_and(|head| head.is_empty())
}

/// Flips a bit in a record or in the head of a journal that holds batches, or deletes the file.
pub(crate) fn damage_journal(world: &World, rng: &mut Rng) {
    let catalog = world.journal_state.journal_numbers_in_catalog.borrow().clone();
    let scans =
        catalog.into_iter().filter_map(|number| Some((number, scan_journal_file(world, number)?)));
    let scans: Vec<_> = scans.filter(|(_, scan)| !scan.records.is_empty()).collect();
    if scans.is_empty() {
        return;
    }
    let (number, before) = &scans[rng.index(scans.len())];
    let batch = &before.records[rng.index(before.records.len())].batch;
    let start = JOURNAL_RING_AT + batch.start as u64;
    let end = JOURNAL_RING_AT + batch.end as u64;
    let slot = SLOT_LEN as u64;
    let bytes = match rng.below(12) {
        0 => vec![],
        1 => vec![rng.below(64) + slot * rng.below(2)],
        2 => vec![rng.below(64), slot + rng.below(64)],
        // A byte just before the batch: in the header of its journal record, or in the header of
        // the group of records that were written together.
        3..6 => vec![start - rng.between(1, 72)],
        _ => vec![rng.between(start, end - 1)],
    };
    world.log_event(&format!("journal {number} is damaged at {bytes:?}"));
    world.record_coverage(Probe::JournalDamaged);
    let disk = world.sim.disk();
    if bytes.is_empty() {
        disk.delete(journal_path(*number)).expect("the journal file exists");
    }
    for byte in bytes {
        disk.flip_bit(journal_path(*number), byte, rng.below(8) as u8)
            .expect("the journal file exists");
    }
    let after = scan_journal_file(world, *number).unwrap_or_default();
    let lost_records =
        before.records.iter().filter(|old| old.is_intact && !after.records.contains(old));
    world
        .journal_state
        .lost_records
        .borrow_mut()
        .entry(*number)
        .or_default()
        .extend(lost_records.cloned());
}

/// Reports to the oracles which batches a journal has lost. Call it before the replay. Returns true
/// if the journal was damaged.
pub(crate) fn report_losses_and_check_damaged(world: &World, number: u32) -> bool {
    let now = scan_journal_file(world, number);
    let has_head = now.is_some();
    let now = now.unwrap_or_default();
    let all_lost_records = world.journal_state.lost_records.borrow();
    let lost_records = all_lost_records.get(&number);
    for (partition, part) in world.partitions.iter().enumerate() {
        let incarnation_id = incarnation(world, partition);
        let is_own = |record: &&JournalRecord| record.incarnation == incarnation_id;
        let end_of = |record: &JournalRecord| record.base_offset + u64::from(record.message_count);
        let own: Vec<_> = now.records.iter().filter(is_own).collect();
        let ends: BTreeSet<u64> = own.iter().map(|record| end_of(record)).collect();
        let has_gap = own
            .iter()
            .skip(1)
            .any(|record| record.position < now.synced && !ends.contains(&record.base_offset));
        world.record_coverage_if(has_gap && lost_records.is_none(), Probe::WritePathSwitched);
        let Some(lost_records) = lost_records else { continue };
        let mut oracle = part.oracle.borrow_mut();
        oracle.set_incarnation(world.partitions[partition].incarnation.get());
        for record in lost_records.iter().filter(is_own) {
            oracle.record_journal_loss(record.base_offset..end_of(record));
            // Damage to the records of the last sync before a crash is indistinguishable from a
            // torn write.
            if record.position >= now.torn_from && has_head {
                oracle.allow_log_end_at_journal_loss();
            }
        }
        // Once the journal has lost records to damage, recovery cannot tell whether another gap is
        // damage too or only a torn write. Unsynced batches may then be missing from the middle of
        // the log.
        if let Some(end) = ends.last().filter(|_| !now.lost.is_empty()) {
            oracle.allow_unsynced_batch_loss_in(0..*end);
        }
    }
    lost_records.is_some()
}
