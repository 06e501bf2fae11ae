//! Reads one journal file. Its ring is in memory only during the scan; batches are read again on
//! demand.
//!
//! The file header holds the positions `start` and `synced`. A running engine overwrites
//! the ring below `start` and extends it above `synced`. So invalid data counts as damage
//! only between `start`, as seen after the read, and `synced`, as seen before the read.

use std::cell::RefCell;
use std::ops::Range;
use std::path::PathBuf;

use corelog_format::layout::journal_record;
use corelog_format::{
    Batch, JOURNAL_RING_AT, JournalHead, JournalRecord, JournalScan, SLOT_LEN, SlotError,
    UnverifiedBatch, first_nonzero, scan_journal,
};
use corelog_io::BLOCK;
use memmap2::{MmapMut, MmapOptions};

use crate::failure::Failure;
use crate::scan::metadata_files::split_slots;
use crate::scan::walk::Verdict;
use crate::source::discover::Segment;
use crate::source::mmap::AccessPattern;
use crate::source::{AccessOptions, Source, SymlinkPolicy};

/// A journal file and the result of scanning it.
pub(crate) struct Journal {
    pub(crate) file: Segment,
    pub(crate) file_bytes: u64,
    /// Whether an engine holds the file's lock, or the file changed during the read.
    pub(crate) is_in_use: bool,
    pub(crate) file_header: FileHeaderState,
    /// Whether one of the file header's two slots is damaged. This loses nothing, because the other
    /// is valid.
    pub(crate) has_damaged_header_slot: bool,
    pub(crate) ring: RingContents,
    /// The number of bytes that the device failed to read.
    pub(crate) unreadable_bytes: u64,
    reader: RefCell<Option<Source>>,
}

/// The state of the header at the start of a journal file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FileHeaderState {
    Valid(JournalHead),
    /// The file holds only zeros: its creation was not completed.
    Blank,
    /// Holds the reason why the header is unusable. Without it, no record can be identified.
    Unusable(String),
}

/// The contents of the journal's ring. Positions are logical: they keep growing when the ring wraps
/// around.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RingContents {
    /// Sorted by incarnation, then by position.
    pub(crate) records: Vec<JournalRecord>,
    /// Ranges that were synced but hold no identifiable records.
    pub(crate) lost_position_ranges: Vec<Range<u64>>,
    pub(crate) synced_position: u64,
    /// The position of the first invalid data at or above `synced_position`, or else the end.
    pub(crate) torn_start_position: u64,
    pub(crate) end_position: u64,
}

impl Journal {
    /// Reads and verifies `file`.
    pub(crate) fn read(file: &Segment, access: AccessOptions) -> Result<Journal, Failure> {
        file.open_for_full_scan(access)?.retry_if_truncated(|source| {
            let first = Journal::read_without_retry(file, source, source.is_in_use())?;
            if first.is_in_use || first.verdict() == Verdict::Clean {
                return Ok(first);
            }
            // The apparent damage may be a concurrent write by an engine in another container,
            // whose lock is not visible here. Read again: real damage gives the same result twice.
            source.refresh_len_and_discard_buffer()?;
            let second = Journal::read_without_retry(file, source, false)?;
            if first.file_header == second.file_header && first.ring == second.ring {
                return Ok(first);
            }
            source.refresh_len_and_discard_buffer()?;
            Journal::read_without_retry(file, source, true)
        })
    }

    /// Returns a placeholder for a journal that the catalog lists but that is missing at `path`.
    pub(crate) fn placeholder_for_missing_file(path: PathBuf) -> Journal {
        let why = "the catalog lists this journal, but the file is missing or empty";
        Journal::new(
            Segment::without_offset_in_name(path, SymlinkPolicy::Refuse),
            FileHeaderState::Unusable(why.to_owned()),
        )
    }

    fn new(file: Segment, head: FileHeaderState) -> Journal {
        Journal {
            file,
            file_bytes: 0,
            is_in_use: false,
            file_header: head,
            has_damaged_header_slot: false,
            ring: RingContents::default(),
            unreadable_bytes: 0,
            reader: RefCell::default(),
        }
    }

    fn read_without_retry(
        file: &Segment,
        source: &mut Source,
        is_live: bool,
    ) -> Result<Journal, Failure> {
        let mut journal = Journal::new(file.clone(), read_file_header(file, source)?);
        (journal.file_bytes, journal.is_in_use) = (source.len(), is_live);
        if let FileHeaderState::Valid(mut head) = journal.file_header {
            let ring = read_ring(file, source, &head)?;
            source.check_not_truncated()?;
            source.refresh_len_and_discard_buffer()?;
            if let FileHeaderState::Valid(after) = read_file_header(file, source)? {
                journal.is_in_use |= after != head;
                head.start = head.start.max(after.start);
                head.synced = head.synced.max(head.start);
            }
            let blocks =
                source.unreadable_ranges().into_iter().flat_map(|range| range.step_by(BLOCK));
            let blocks: Vec<u64> =
                blocks.filter_map(|at| at.checked_sub(JOURNAL_RING_AT)).collect();
            journal.ring = RingContents::scan(&head, &ring, &blocks, journal.is_in_use);
            journal.file_header = FileHeaderState::Valid(head);
            journal.has_damaged_header_slot =
                !journal.is_in_use && has_damaged_header_slot(source)?;
        }
        journal.unreadable_bytes = source.unreadable_bytes();
        Ok(journal)
    }

    pub(crate) fn valid_file_header(&self) -> Option<&JournalHead> {
        match &self.file_header {
            FileHeaderState::Valid(head) => Some(head),
            FileHeaderState::Blank | FileHeaderState::Unusable(_) => None,
        }
    }

    /// Whether some synced records cannot be identified, so that any of the journal's partitions
    /// may have lost batches.
    pub(crate) fn has_lost_synced_records(&self) -> bool {
        matches!(self.file_header, FileHeaderState::Unusable(_))
            || !self.ring.lost_position_ranges.is_empty()
    }

    /// Whether `record` may be part of an interrupted write. If synced data was lost, the engine
    /// treats no record as torn.
    pub(crate) fn may_be_torn(&self, record: &JournalRecord) -> bool {
        record.position >= self.ring.torn_start_position
            && self.ring.lost_position_ranges.is_empty()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let broken = || self.ring.records.iter().filter(|record| !record.is_intact);
        if self.has_lost_synced_records() || broken().any(|record| !self.may_be_torn(record)) {
            Verdict::Corrupt
        } else if self.ring.torn_start_position < self.ring.end_position {
            Verdict::TornTail
        } else {
            Verdict::Clean
        }
    }

    /// Converts a journal position to a file position.
    pub(crate) fn file_position_of(&self, position: u64) -> u64 {
        self.valid_file_header().map_or(0, |head| JOURNAL_RING_AT + position % head.size)
    }

    /// The records of one partition, in order.
    pub(crate) fn records_of(&self, incarnation: u64) -> &[JournalRecord] {
        let records = &self.ring.records;
        let from = records.partition_point(|record| record.incarnation < incarnation);
        &records[from..records.partition_point(|record| record.incarnation <= incarnation)]
    }

    /// Calls `on` with the batch of `record`, verified again, and its file position. Returns `None`
    /// if an engine has overwritten the record since the scan.
    pub(crate) fn with_batch<T>(
        &self,
        record: &JournalRecord,
        access: AccessOptions,
        on: impl FnOnce(u64, Batch<'_>) -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        let mut reader = self.reader.borrow_mut();
        if reader.is_none() {
            match self.file.open(AccessOptions { use_mmap: false, ..access }) {
                Err(failure) if failure.is_not_found() => {}
                opened => reader.insert(opened?).set_pattern(AccessPattern::Sparse),
            }
        }
        let (Some(source), Some(head)) = (reader.as_mut(), self.valid_file_header()) else {
            return Ok(None);
        };
        let at = self.file_position_of(record.position);
        let len = record.batch.len();
        let window = source.read_window(at, (journal_record::LEN + len) as u64)?;
        let batch = window.split_first_chunk().and_then(|(header, rest)| {
            let batch = UnverifiedBatch::new(rest.get(..len)?).ok()?;
            let named = head.record_header(record.position, record.incarnation, batch.header());
            batch.verify().ok().filter(|_| named == *header)
        });
        batch.map(|batch| on(at + journal_record::LEN as u64, batch)).transpose()
    }
}

impl RingContents {
    fn scan(head: &JournalHead, bytes: &[u8], unreadable: &[u64], is_live: bool) -> RingContents {
        let JournalScan { records, lost, synced, torn_from, end, .. } =
            scan_journal(head, bytes, unreadable);
        let mut ring = RingContents {
            records,
            lost_position_ranges: lost,
            synced_position: synced,
            torn_start_position: torn_from,
            end_position: end,
        };
        if is_live {
            // The read races with the engine. A group that was read late may claim that earlier
            // blocks are synced, although those blocks were read before the engine wrote them.
            ring.truncate_at_first_damage(head.synced);
        }
        ring.records.sort_unstable_by_key(|record| (record.incarnation, record.position));
        ring
    }

    /// Drops everything from the first damaged record or gap at or above `synced`.
    fn truncate_at_first_damage(&mut self, synced: u64) {
        let broken = self.records.iter().find(|r| !r.is_intact && r.position >= synced);
        let gap =
            self.lost_position_ranges.iter().find(|lost| lost.end > synced).map(|lost| lost.start);
        let breaks = broken.map(|record| record.position).into_iter().chain(gap);
        let end = breaks.fold(self.torn_start_position, u64::min).max(synced);
        (self.synced_position, self.torn_start_position, self.end_position) = (synced, end, end);
        self.records.retain(|record| record.position < end);
        self.lost_position_ranges.retain_mut(|lost| {
            lost.end = lost.end.min(synced);
            !lost.is_empty()
        });
    }
}

fn has_damaged_header_slot(source: &mut Source) -> Result<bool, Failure> {
    let mut slots = source.read_window(0, JOURNAL_RING_AT)?.chunks(SLOT_LEN).take(2);
    Ok(slots.any(|slot| JournalHead::pick(slot, &[0; SLOT_LEN]).is_err()))
}

pub(super) fn read_file_header(
    file: &Segment,
    source: &mut Source,
) -> Result<FileHeaderState, Failure> {
    loop {
        let [a, b] = split_slots(source.read_window(0, JOURNAL_RING_AT)?);
        let why = match JournalHead::pick(a, b) {
            Ok(Some((head, _))) if head.is_plausible() => return Ok(FileHeaderState::Valid(head)),
            Ok(Some(_)) => "the head holds values that no engine writes".to_owned(),
            Ok(None) if source.is_zero_to_end(0)? => return Ok(FileHeaderState::Blank),
            Ok(None) => "the head is zeroed, but the ring holds data".to_owned(),
            Err(why @ SlotError::UnknownVersion { .. }) => {
                return Err(Failure::unusable_path(&file.path, why.to_string()));
            }
            Err(why) => why.to_string(),
        };
        if !source.wait_if_being_written()? {
            return Ok(FileHeaderState::Unusable(why));
        }
    }
}

/// Reads the ring, as far as the file contains it. Only non-zero blocks that may be needed take
/// memory.
fn read_ring(file: &Segment, source: &mut Source, head: &JournalHead) -> Result<MmapMut, Failure> {
    let len = head.size.min(source.len().saturating_sub(JOURNAL_RING_AT));
    let ring = MmapOptions::new().len(len as usize).no_reserve_swap().map_anon();
    let mut ring = ring.map_err(Failure::io(&file.path, "reserve memory for the ring"))?;
    let used = if head.is_closed { head.size.min(head.synced - head.start) } else { head.size };
    let from = head.start % head.size;
    for part in [from..from + used, 0..(from + used).saturating_sub(head.size)] {
        let end = JOURNAL_RING_AT + part.end.min(len);
        let mut at = source.position_after_file_hole(JOURNAL_RING_AT + part.start);
        while at < end {
            let window = source.read_window(at, 1)?;
            for block in window[..window.len().min((end - at) as usize)].chunks(BLOCK) {
                if first_nonzero(block).is_some() {
                    ring[(at - JOURNAL_RING_AT) as usize..][..block.len()].copy_from_slice(block);
                }
                at += block.len() as u64;
            }
            at = source.position_after_file_hole(at);
        }
    }
    Ok(ring)
}
