//! Faults in a journal file, and their required effects.
//!
//! | Damaged part | The batch, unless the segment has a copy | The journal's partitions |
//! | --- | --- | --- |
//! | one slot of the head, or unused bytes | is served | accept appends |
//! | a batch | is reported as corrupt; its offsets stay taken | accept appends |
//! | one byte of a header | is served | are read-only, unless they have a record in a later group |
//! | more of a header, the whole head or the file | is reported as corrupt if its partition has a later record, otherwise lost | as in the previous row |
//!
//! The expected result is derived by comparing the file's bytes, not from the engine's scan of
//! them.

use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::{JOURNAL_DIR, JOURNAL_RING_AT, SLOT_LEN};
use corelog_io::sim::Rng;

use super::case::{Fault, FaultCase};
use super::expected_damage::ExpectedDamage;
use super::journal::{RecordLocation, UndamagedJournal};
use super::reference_dir::ReferenceDir;

const SECTOR_BYTES: usize = 512;
const BLOCK_BYTES: usize = 4096;
const RING_START_POSITION: usize = JOURNAL_RING_AT as usize;
/// The number of bytes at the start of a slot of the journal's head that hold its fields.
const FILE_HEADER_USED_BYTES: usize = 72;
/// The directory that an operator creates to accept a loss of journaled batches, which makes the
/// affected partitions writable again.
pub(super) const ACCEPT_LOSS_MARKER_DIR: &str = "accept-loss";

/// A fault in the journal of `shard`. `seed` determines its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JournalFault {
    kind: JournalFaultKind,
    shard: usize,
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JournalFaultKind {
    FileRemoved,
    /// A bit flips in one of the two copies of the journal's file header.
    BitFlipInOneFileHeaderCopy,
    /// A bit flips in both copies of the journal's file header.
    BitFlipInBothFileHeaderCopies,
    /// A bit flips in a batch that is only in the journal.
    BitFlipInUndrainedBatch,
    /// A bit flips in a partition's last batch, which is only in the journal.
    BitFlipInLastBatch,
    /// A bit flips in a batch that the segment has too.
    BitFlipInDrainedBatch,
    BitFlipInRecordHeader,
    BitFlipInLastRecordHeader,
    BitFlipInWriteGroupHeader,
    BitFlipInLastWriteGroupHeader,
    /// A sector of a record reads as zeros.
    ZeroedSector,
    /// The file ends within a record.
    TruncatedInsideRecord,
    /// The file ends before its ring buffer begins.
    TruncatedBeforeRing,
    /// Both copies of the journal's file header read as zeros.
    ZeroedFileHeader,
    /// A bit flips anywhere in the ring buffer.
    BitFlipAnywhereInRing,
}

use JournalFaultKind::*;
use RecordState::*;

const FAULT_KINDS: [(JournalFaultKind, &str); 15] = [
    (FileRemoved, "removed"),
    (BitFlipInOneFileHeaderCopy, "slot"),
    (BitFlipInBothFileHeaderCopies, "head"),
    (BitFlipInUndrainedBatch, "batch"),
    (BitFlipInLastBatch, "last-batch"),
    (BitFlipInDrainedBatch, "drained-batch"),
    (BitFlipInRecordHeader, "record-header"),
    (BitFlipInLastRecordHeader, "last-record-header"),
    (BitFlipInWriteGroupHeader, "group-header"),
    (BitFlipInLastWriteGroupHeader, "last-group-header"),
    (ZeroedSector, "sector"),
    (TruncatedInsideRecord, "truncated"),
    (TruncatedBeforeRing, "emptied"),
    (ZeroedFileHeader, "blank-head"),
    (BitFlipAnywhereInRing, "ring"),
];

/// Returns the `nth` random journal case. The fault kinds rotate, so even a short campaign covers
/// them all.
pub(super) fn random_case(reference: &ReferenceDir, rng: &mut Rng, nth: u64) -> FaultCase {
    let kind = FAULT_KINDS[nth as usize % FAULT_KINDS.len()].0;
    let shard = rng.below(reference.journals.len() as u64) as usize;
    FaultCase(Fault::Journal(JournalFault { kind, shard, seed: rng.next_u64() }))
}

/// Returns many cases of each fault kind, or none if the reference directory has no journals.
pub(super) fn all_cases(reference: &ReferenceDir, rng: &mut Rng) -> Vec<FaultCase> {
    let count = 32 * FAULT_KINDS.len() * reference.journals.len();
    (0..count as u64).map(|nth| random_case(reference, rng, nth)).collect()
}

/// The state of a record after the fault.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordState {
    Intact,
    /// The batch is damaged, but the headers still identify it.
    BatchDamaged,
    /// The batch is intact, and recovery can find it although a header in its group is damaged.
    RecoverableDespiteBadHeader,
    DamagedBeyondIdentification,
}

/// The effect of a fault on a journal's records.
struct JournalDamage {
    record_states: Vec<RecordState>,
    /// Set if some loss cannot be attributed to a partition: the index of the first record after
    /// that loss.
    first_record_after_loss: Option<usize>,
}

impl JournalFault {
    pub(super) fn parse(text: &str) -> Option<JournalFault> {
        let words: Vec<&str> = text.split(' ').collect();
        let ["journal", kind, shard, seed] = words[..] else { return None };
        let (kind, _) = *FAULT_KINDS.iter().find(|(_, name)| *name == kind)?;
        Some(JournalFault { kind, shard: shard.parse().ok()?, seed: seed.parse().ok()? })
    }

    /// Returns `false` if the reference directory has no journal for this shard.
    pub(super) fn applies_to(&self, reference: &ReferenceDir) -> bool {
        self.shard < reference.journals.len()
    }

    fn journal<'a>(&self, reference: &'a ReferenceDir) -> &'a UndamagedJournal {
        &reference.journals[self.shard]
    }

    pub(super) fn file(&self, reference: &ReferenceDir) -> PathBuf {
        self.journal(reference).file.clone()
    }

    pub(super) fn apply(&self, reference: &ReferenceDir, dir: &Path) -> io::Result<()> {
        let path = dir.join(self.file(reference));
        match self.kind {
            FileRemoved => fs::remove_file(path),
            _ => fs::write(path, self.file_contents_after_fault(reference)),
        }
    }

    /// Picks the record to damage. A closed journal has none.
    fn target_record<'a>(
        &self,
        reference: &'a ReferenceDir,
        rng: &mut Rng,
    ) -> Option<&'a RecordLocation> {
        let records = &self.journal(reference).records;
        let is_candidate = |record: &&RecordLocation| {
            let batches = &reference.partitions[record.partition_index].batches;
            let is_drained = batches[record.batch_index].is_in_segment();
            match self.kind {
                BitFlipInUndrainedBatch => !is_drained,
                BitFlipInLastBatch => !is_drained && record.batch_index + 1 == batches.len(),
                BitFlipInDrainedBatch => is_drained,
                _ => true,
            }
        };
        let candidates: Vec<&RecordLocation> = records.iter().filter(is_candidate).collect();
        match self.kind {
            BitFlipInLastRecordHeader | BitFlipInLastWriteGroupHeader => records.last(),
            _ => (!candidates.is_empty()).then(|| rng.pick(&candidates)),
        }
    }

    /// Returns the file's contents after the fault.
    fn file_contents_after_fault(&self, reference: &ReferenceDir) -> Vec<u8> {
        let mut bytes = self.journal(reference).bytes.to_vec();
        let mut rng = Rng::new(self.seed);
        let ring = RING_START_POSITION..bytes.len();
        let target = self.target_record(reference, &mut rng);
        let mut within = |range: Range<usize>| range.start + rng.below(range.len() as u64) as usize;
        let target_range = match (self.kind, target) {
            (BitFlipAnywhereInRing, _) | (_, None) => ring,
            (BitFlipInRecordHeader | BitFlipInLastRecordHeader, Some(record)) => {
                record.record_header_range.clone()
            }
            (BitFlipInWriteGroupHeader | BitFlipInLastWriteGroupHeader, Some(one)) => {
                one.write_group_header_range.clone()
            }
            (ZeroedSector | TruncatedInsideRecord, Some(one)) => {
                one.record_header_range.start..one.batch_byte_range.end
            }
            (_, Some(record)) => record.batch_byte_range.clone(),
        };
        let at = within(target_range);
        let bit = 1 << within(0..8);
        let field = within(0..FILE_HEADER_USED_BYTES);
        match self.kind {
            FileRemoved => bytes.clear(),
            BitFlipInOneFileHeaderCopy => bytes[within(0..2) * SLOT_LEN + field] ^= bit,
            BitFlipInBothFileHeaderCopies => {
                [0, SLOT_LEN].into_iter().for_each(|slot| bytes[slot + field] ^= bit)
            }
            ZeroedFileHeader => bytes[..RING_START_POSITION].fill(0),
            ZeroedSector => bytes[at / SECTOR_BYTES * SECTOR_BYTES..][..SECTOR_BYTES].fill(0),
            TruncatedInsideRecord => bytes.truncate(at),
            TruncatedBeforeRing => bytes.truncate([0, 100, RING_START_POSITION][within(0..3)]),
            _ => bytes[at] ^= bit,
        }
        bytes
    }

    fn assess_damage(&self, reference: &ReferenceDir) -> JournalDamage {
        let journal = self.journal(reference);
        let after = self.file_contents_after_fault(reference);
        let is_changed =
            |range: &Range<usize>| after.get(range.clone()) != journal.bytes.get(range.clone());
        let is_head_lost =
            is_changed(&(0..SLOT_LEN)) && is_changed(&(SLOT_LEN..RING_START_POSITION));
        let mut record_states = Vec::new();
        let mut broken_group = None;
        let mut hidden_group = None;
        for record in &journal.records {
            // Recovery locates a record by the lengths in the preceding headers of its group.
            if is_changed(&record.write_group_header_range)
                || is_changed(&record.record_header_range)
            {
                broken_group = Some(&record.write_group_header_range);
            }
            let changed =
                record.record_header_range.clone().filter(|at| is_changed(&(*at..at + 1))).count();
            if broken_group == Some(&record.write_group_header_range)
                && (changed > 1 || is_changed(&record.batch_byte_range))
            {
                hidden_group = broken_group;
            }
            record_states.push(
                match is_head_lost || broken_group == Some(&record.write_group_header_range) {
                    true if !is_head_lost && hidden_group != broken_group => {
                        RecoverableDespiteBadHeader
                    }
                    true => DamagedBeyondIdentification,
                    false if is_changed(&record.batch_byte_range) => BatchDamaged,
                    false => Intact,
                },
            );
        }
        // If the file is truncated before the end of the block where the next group of records
        // would start, recovery cannot rule out that more records were written and lost.
        let is_end_lost =
            journal.next_write_position.is_some_and(|at| at + BLOCK_BYTES > after.len());
        let first_record_after_loss = match is_head_lost || is_end_lost {
            true => Some(record_states.len()),
            false => record_states
                .iter()
                .rposition(|state| {
                    matches!(state, RecoverableDespiteBadHeader | DamagedBeyondIdentification)
                })
                .map(|at| at + 1),
        };
        JournalDamage { record_states, first_record_after_loss }
    }

    /// Returns the expected damage for each partition.
    pub(super) fn expected_damage_by_partition(
        &self,
        reference: &ReferenceDir,
    ) -> Vec<(usize, ExpectedDamage)> {
        let journal = self.journal(reference);
        let JournalDamage { record_states, first_record_after_loss } =
            self.assess_damage(reference);
        let of = |number: usize| {
            let batches = &reference.partitions[number].batches;
            let own =
                || journal.records.iter().enumerate().filter(|(_, r)| r.partition_index == number);
            let last_known =
                own().rfind(|(at, _)| record_states[*at] != DamagedBeyondIdentification);
            let last_known = last_known.map(|(at, _)| at);
            let mut expect = ExpectedDamage::default();
            for (at, record) in own() {
                if matches!(record_states[at], Intact | RecoverableDespiteBadHeader)
                    || batches[record.batch_index].is_in_segment()
                {
                    continue;
                }
                expect.damaged_batch_indexes.insert(record.batch_index);
                if last_known.is_some_and(|last| at <= last) {
                    expect.must_report_lost_journal_batches = true;
                } else {
                    expect.may_truncate_from_batch.get_or_insert(record.batch_index);
                    expect.may_lose_batches_silently = true;
                }
            }
            expect.must_be_read_only = journal.partition_indexes.contains(&number)
                && first_record_after_loss
                    .is_some_and(|loss| last_known.is_none_or(|last| last < loss));
            (number, expect)
        };
        (0..reference.partitions.len()).map(of).collect()
    }

    /// Checks the state after the last run: the journal is in quarantine exactly if it was damaged,
    /// and `accept-loss` has been removed.
    pub(super) fn check_quarantine_and_accept_loss_marker_removal(
        &self,
        reference: &ReferenceDir,
        dir: &Path,
    ) -> Result<(), String> {
        let JournalDamage { record_states, first_record_after_loss } =
            self.assess_damage(reference);
        let dir = dir.join(JOURNAL_DIR);
        let damaged = self.file_contents_after_fault(reference);
        if dir.join(ACCEPT_LOSS_MARKER_DIR).exists() {
            return Err(format!(
                "{ACCEPT_LOSS_MARKER_DIR} was not removed, and would cover a later loss"
            ));
        }
        let files = fs::read_dir(dir.join("quarantine")).into_iter().flatten().flatten();
        let kept: Vec<_> = files.map(|file| fs::read(file.path()).unwrap_or_default()).collect();
        let is_damaged = first_record_after_loss.is_some() || record_states.contains(&BatchDamaged);
        let expected = Vec::from_iter((is_damaged && !damaged.is_empty()).then_some(damaged));
        match kept == expected {
            true => Ok(()),
            false => Err(format!(
                "the quarantine should hold {} unchanged journals, and holds {} files",
                expected.len(),
                kept.len()
            )),
        }
    }
}

impl fmt::Display for JournalFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind =
            FAULT_KINDS.iter().find(|(kind, _)| *kind == self.kind).map_or("", |(_, name)| name);
        write!(f, "journal {kind} {} {}", self.shard, self.seed)
    }
}
