//! Damage to a journal file, and what it must cost.
//!
//! | what changed | its batch, unless the segment has it | the journal's partitions |
//! | --- | --- | --- |
//! | one slot of the head, or unused bytes | is served | take appends |
//! | a batch | is reported as corrupt; its offsets stay taken | take appends |
//! | one byte of a header | is served | read-only without a record in a later group |
//! | more of it, the head or the file | as for a batch before a later record, else gone | the same |
//!
//! The expectation comes from comparing the file's bytes, not from the engine's scan of them.

use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::{JOURNAL_DIR, JOURNAL_RING_AT, SLOT_LEN};
use corelog_io::sim::Rng;

use super::case::{Case, Harm};
use super::expect::Expect;
use super::journal::{Journal, Record};
use super::specimen::Specimen;

const SECTOR: usize = 512;
const BLOCK: usize = 4096;
const RING_AT: usize = JOURNAL_RING_AT as usize;
/// The bytes of a slot that hold its fields.
const SLOT_FIELDS: usize = 72;
/// The directory by which an operator accepts a loss.
pub(super) const ACCEPT_LOSS: &str = "accept-loss";

/// What happens to the journal of `shard`; `seed` draws the place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JournalWound {
    what: What,
    shard: usize,
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    Removed,
    /// A bit in one slot of the head.
    Slot,
    /// A bit in each slot.
    Head,
    /// A bit in a batch that is only in the journal.
    Batch,
    /// The same in a partition's last batch.
    LastBatch,
    /// A bit in a batch that the segment has too.
    DrainedBatch,
    RecordHeader,
    LastRecordHeader,
    GroupHeader,
    LastGroupHeader,
    /// A sector of a record reads as zeros.
    Sector,
    /// The file ends within a record.
    Truncated,
    /// The file ends before its ring.
    Emptied,
    /// Both slots read as zeros.
    BlankHead,
    /// A bit anywhere in the ring.
    Ring,
}

const ALL: [(What, &str); 15] = [
    (What::Removed, "removed"),
    (What::Slot, "slot"),
    (What::Head, "head"),
    (What::Batch, "batch"),
    (What::LastBatch, "last-batch"),
    (What::DrainedBatch, "drained-batch"),
    (What::RecordHeader, "record-header"),
    (What::LastRecordHeader, "last-record-header"),
    (What::GroupHeader, "group-header"),
    (What::LastGroupHeader, "last-group-header"),
    (What::Sector, "sector"),
    (What::Truncated, "truncated"),
    (What::Emptied, "emptied"),
    (What::BlankHead, "blank-head"),
    (What::Ring, "ring"),
];

/// The `nth` drawn wound. The kinds take turns, so a short run has them all.
pub(super) fn drawn(specimen: &Specimen, rng: &mut Rng, nth: u64) -> Case {
    let what = ALL[nth as usize % ALL.len()].0;
    let shard = rng.below(specimen.journals.len() as u64) as usize;
    Case(Harm::Journal(JournalWound { what, shard, seed: rng.next_u64() }))
}

/// Many wounds of each kind; none for a specimen without journals.
pub(super) fn every(specimen: &Specimen, rng: &mut Rng) -> Vec<Case> {
    let count = 32 * ALL.len() * specimen.journals.len();
    (0..count as u64).map(|nth| drawn(specimen, rng, nth)).collect()
}

/// What became of a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Intact,
    /// Its headers still say which batch it was.
    Damaged,
    /// It is intact, and found although a header of its group is not.
    Salvaged,
    Unidentified,
}

/// What a wound has destroyed.
struct Destroyed {
    fates: Vec<Fate>,
    /// If something cannot be identified: the records from this one on come after it.
    loss_before: Option<usize>,
}

impl JournalWound {
    pub(super) fn parse(text: &str) -> Option<JournalWound> {
        let words: Vec<&str> = text.split(' ').collect();
        let ["journal", what, shard, seed] = words[..] else { return None };
        let (what, _) = *ALL.iter().find(|(_, name)| *name == what)?;
        Some(JournalWound { what, shard: shard.parse().ok()?, seed: seed.parse().ok()? })
    }

    /// False if the specimen has no such journal.
    pub(super) fn fits(&self, specimen: &Specimen) -> bool {
        self.shard < specimen.journals.len()
    }

    fn of<'a>(&self, specimen: &'a Specimen) -> &'a Journal {
        &specimen.journals[self.shard]
    }

    pub(super) fn file(&self, specimen: &Specimen) -> PathBuf {
        self.of(specimen).file.clone()
    }

    pub(super) fn apply(&self, specimen: &Specimen, dir: &Path) -> io::Result<()> {
        let path = dir.join(self.file(specimen));
        match self.what {
            What::Removed => fs::remove_file(path),
            _ => fs::write(path, self.wounded(specimen)),
        }
    }

    /// The record that is aimed at. A closed journal has none.
    fn target<'a>(&self, specimen: &'a Specimen, rng: &mut Rng) -> Option<&'a Record> {
        let records = &self.of(specimen).records;
        let is_meant = |record: &&Record| {
            let batches = &specimen.partitions[record.partition].batches;
            let is_drained = batches[record.number].is_in_segment();
            match self.what {
                What::Batch => !is_drained,
                What::LastBatch => !is_drained && record.number + 1 == batches.len(),
                What::DrainedBatch => is_drained,
                _ => true,
            }
        };
        let meant: Vec<&Record> = records.iter().filter(is_meant).collect();
        match self.what {
            What::LastRecordHeader | What::LastGroupHeader => records.last(),
            _ => (!meant.is_empty()).then(|| rng.pick(&meant)),
        }
    }

    /// The file afterwards.
    fn wounded(&self, specimen: &Specimen) -> Vec<u8> {
        let mut bytes = self.of(specimen).bytes.to_vec();
        let (mut rng, ring) = (Rng::new(self.seed), RING_AT..bytes.len());
        let target = self.target(specimen, &mut rng);
        let mut within = |range: Range<usize>| range.start + rng.below(range.len() as u64) as usize;
        let aimed = match (self.what, target) {
            (What::Ring, _) | (_, None) => ring,
            (What::RecordHeader | What::LastRecordHeader, Some(record)) => record.header.clone(),
            (What::GroupHeader | What::LastGroupHeader, Some(one)) => one.group_header.clone(),
            (What::Sector | What::Truncated, Some(one)) => one.header.start..one.batch.end,
            (_, Some(record)) => record.batch.clone(),
        };
        let (at, bit, field) = (within(aimed), 1 << within(0..8), within(0..SLOT_FIELDS));
        match self.what {
            What::Removed => bytes.clear(),
            What::Slot => bytes[within(0..2) * SLOT_LEN + field] ^= bit,
            What::Head => [0, SLOT_LEN].into_iter().for_each(|slot| bytes[slot + field] ^= bit),
            What::BlankHead => bytes[..RING_AT].fill(0),
            What::Sector => bytes[at / SECTOR * SECTOR..][..SECTOR].fill(0),
            What::Truncated => bytes.truncate(at),
            What::Emptied => bytes.truncate([0, 100, RING_AT][within(0..3)]),
            _ => bytes[at] ^= bit,
        }
        bytes
    }

    fn destroyed(&self, specimen: &Specimen) -> Destroyed {
        let (journal, after) = (self.of(specimen), self.wounded(specimen));
        let is_changed =
            |range: &Range<usize>| after.get(range.clone()) != journal.bytes.get(range.clone());
        let is_head_lost = is_changed(&(0..SLOT_LEN)) && is_changed(&(SLOT_LEN..RING_AT));
        let (mut fates, mut broken_group) = (Vec::new(), None);
        let mut hidden_group = None;
        for record in &journal.records {
            // A record is found by the lengths in the headers before it.
            if is_changed(&record.group_header) || is_changed(&record.header) {
                broken_group = Some(&record.group_header);
            }
            let changed = record.header.clone().filter(|at| is_changed(&(*at..at + 1))).count();
            if broken_group == Some(&record.group_header)
                && (changed > 1 || is_changed(&record.batch))
            {
                hidden_group = broken_group;
            }
            fates.push(match is_head_lost || broken_group == Some(&record.group_header) {
                true if !is_head_lost && hidden_group != broken_group => Fate::Salvaged,
                true => Fate::Unidentified,
                false if is_changed(&record.batch) => Fate::Damaged,
                false => Fate::Intact,
            });
        }
        // Nothing shows then that no further group was written.
        let is_end_lost = journal.next_group.is_some_and(|at| at + BLOCK > after.len());
        let loss_before = match is_head_lost || is_end_lost {
            true => Some(fates.len()),
            false => fates
                .iter()
                .rposition(|fate| matches!(fate, Fate::Salvaged | Fate::Unidentified))
                .map(|at| at + 1),
        };
        Destroyed { fates, loss_before }
    }

    /// What it does to each partition.
    pub(super) fn expect(&self, specimen: &Specimen) -> Vec<(usize, Expect)> {
        let (journal, Destroyed { fates, loss_before }) =
            (self.of(specimen), self.destroyed(specimen));
        let of = |number: usize| {
            let batches = &specimen.partitions[number].batches;
            let own = || journal.records.iter().enumerate().filter(|(_, r)| r.partition == number);
            let last_known = own().rfind(|(at, _)| fates[*at] != Fate::Unidentified);
            let last_known = last_known.map(|(at, _)| at);
            let mut expect = Expect::default();
            for (at, record) in own() {
                if matches!(fates[at], Fate::Intact | Fate::Salvaged)
                    || batches[record.number].is_in_segment()
                {
                    continue;
                }
                expect.hurt.insert(record.number);
                if last_known.is_some_and(|last| at <= last) {
                    expect.has_journal_gap = true;
                } else {
                    expect.cut_from.get_or_insert(record.number);
                    expect.may_vanish = true;
                }
            }
            expect.is_in_doubt = journal.partitions.contains(&number)
                && loss_before.is_some_and(|loss| last_known.is_none_or(|last| last < loss));
            (number, expect)
        };
        (0..specimen.partitions.len()).map(of).collect()
    }

    /// After the last life: a damaged file is kept, no other is, and an accepted loss is used up.
    pub(super) fn check_remains(&self, specimen: &Specimen, dir: &Path) -> Result<(), String> {
        let Destroyed { fates, loss_before } = self.destroyed(specimen);
        let (dir, wounded) = (dir.join(JOURNAL_DIR), self.wounded(specimen));
        if dir.join(ACCEPT_LOSS).exists() {
            return Err(format!("{ACCEPT_LOSS} was not removed, and would cover a later loss"));
        }
        let files = fs::read_dir(dir.join("quarantine")).into_iter().flatten().flatten();
        let kept: Vec<_> = files.map(|file| fs::read(file.path()).unwrap_or_default()).collect();
        let is_damaged = loss_before.is_some() || fates.contains(&Fate::Damaged);
        let owed = Vec::from_iter((is_damaged && !wounded.is_empty()).then_some(wounded));
        match kept == owed {
            true => Ok(()),
            false => Err(format!(
                "the quarantine should hold {} unchanged journals, and holds {} files",
                owed.len(),
                kept.len()
            )),
        }
    }
}

impl fmt::Display for JournalWound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = ALL.iter().find(|(what, _)| *what == self.what).map_or("", |(_, name)| name);
        write!(f, "journal {what} {} {}", self.shard, self.seed)
    }
}
