//! A shard's journal file: a two-slot head, followed by a ring buffer that holds groups of records.
//!
//! Positions count the bytes of the ring since the journal's creation, and never repeat. Each
//! header's checksum covers its position and the head's salt. This prevents a payload, or stale
//! data from before a wrap-around, from being mistaken for a header.

mod reassignment;
mod scan;
mod torn_write;

pub use reassignment::ReassignmentEvidence;
pub use scan::{JournalRecord, JournalScan, scan_journal};
pub use torn_write::JournalTear;

use crate::layout::{Field, journal_group as group, journal_head as at, journal_record as record};
use crate::slots::{self, SLOT_LEN, Slot, SlotError, SlotRecord};
use crate::{BatchHeader, checksum};

/// The ring begins at this byte of the file.
pub const JOURNAL_RING_AT: u64 = 2 * SLOT_LEN as u64;
/// The smallest ring, in bytes.
pub const JOURNAL_BYTES_MIN: u64 = 256 << 10;
/// The largest ring, in bytes.
pub const JOURNAL_BYTES_MAX: u64 = 4 << 30;
/// The exclusive upper bound on the size of a journaled batch, in bytes.
pub const JOURNAL_BATCH_BYTES: usize = 64 << 10;
/// The space in bytes that is enough for a group (the records of one journal write) that holds one
/// record of the maximum size.
pub const JOURNAL_GROUP_ROOM: u64 = JOURNAL_BATCH_BYTES as u64 + BLOCK_BYTES;

/// Each group of records in the ring starts at a multiple of this size.
const BLOCK_BYTES: u64 = 4096;

/// The file name of a shard's journal.
pub fn journal_file_name(shard: u32) -> String {
    format!("{shard}.journal")
}

/// The shard whose journal has this file name.
pub fn parse_journal_file_name(name: &str) -> Option<u32> {
    let shard = name.strip_suffix(".journal")?.parse().ok()?;
    (journal_file_name(shard) == name).then_some(shard)
}

/// The metadata at the start of a journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalHead {
    /// Incremented by every write. The file holds two copies (slots) of the head, and the one with
    /// the higher sequence is current.
    pub sequence: u64,
    /// A random value that is mixed into the checksum of every group and record header.
    pub salt: u64,
    /// The size of the ring in bytes.
    pub size: u64,
    /// The position of the oldest group of records that recovery still needs.
    pub start: u64,
    /// Everything from `start` up to this position was synced. Later data may have been synced too.
    pub synced: u64,
    /// The shard count of the engine that wrote the journal.
    pub shards: u32,
    /// The journal was closed and ends at `synced`.
    pub is_closed: bool,
}

impl JournalHead {
    /// Encodes the head as a slot.
    pub fn encode(&self) -> [u8; SLOT_LEN] {
        slots::encode(self)
    }

    /// The newer valid head of two slots, by the rules of [`crate::Manifest::pick`].
    ///
    /// # Errors
    /// The errors of `Manifest::pick`.
    pub fn pick(slot_a: &[u8], slot_b: &[u8]) -> Result<Option<(JournalHead, Slot)>, SlotError> {
        slots::decode_newer_slot(slot_a, slot_b)
    }

    /// The head of the journal file that begins with `bytes`, if it is valid and plausible.
    pub fn of_file(bytes: &[u8]) -> Option<JournalHead> {
        let (a, b) = bytes.get(..2 * SLOT_LEN).unwrap_or(bytes).split_at(SLOT_LEN.min(bytes.len()));
        JournalHead::pick(a, b).ok()?.map(|(head, _)| head).filter(JournalHead::is_plausible)
    }

    /// Whether the values are in the ranges that an engine can write. An implausible head is
    /// treated as lost.
    pub fn is_plausible(&self) -> bool {
        (JOURNAL_BYTES_MIN..=JOURNAL_BYTES_MAX).contains(&self.size)
            && [self.size, self.start, self.synced].iter().all(|n| n.is_multiple_of(BLOCK_BYTES))
            && self.synced < 1 << 62
            && self.synced.checked_sub(self.start).is_some_and(|live| live <= 2 * self.size)
            && self.shards > 0
    }

    /// Whether the journal was closed and has no records that are still needed.
    pub fn is_empty(&self) -> bool {
        self.is_closed && self.start == self.synced
    }

    /// Returns the position of the next group, given that the previous group ends at `end`. A group
    /// never wraps around, so the space at the end of the ring is skipped if it is too small for
    /// the largest record.
    pub fn next_group(&self, end: u64) -> u64 {
        let position = end.next_multiple_of(BLOCK_BYTES);
        let left = self.size - position % self.size;
        if left < JOURNAL_GROUP_ROOM { position + left } else { position }
    }

    /// Encodes the header of a group. `len` is the group's length, including the header.
    pub fn group_header(&self, position: u64, len: u32, synced: u64) -> [u8; group::LEN] {
        let mut header = [0; group::LEN];
        group::POSITION.put_u64(&mut header, position);
        group::SYNCED.put_u64(&mut header, synced);
        group::LENGTH.put_u32(&mut header, len);
        self.with_checksum(position, header)
    }

    /// Encodes the header of the record at `position`. `batch` is the header of the record's batch,
    /// which must already be stamped.
    pub fn record_header(
        &self,
        position: u64,
        incarnation: u64,
        batch: &BatchHeader,
    ) -> [u8; record::LEN] {
        let mut header = [0; record::LEN];
        record::INCARNATION.put_u64(&mut header, incarnation);
        record::BASE_OFFSET.put_u64(&mut header, batch.base_offset);
        record::BASE_TIMESTAMP.put_u64(&mut header, batch.base_timestamp);
        record::BATCH_CHECKSUM.put_u64(&mut header, batch.batch_checksum);
        record::MESSAGE_COUNT.put_u32(&mut header, batch.message_count);
        record::LENGTH.put_u32(&mut header, batch.batch_length as u32);
        self.with_checksum(position, header)
    }

    /// Fills in the checksum of `header`, which is the first field of both group and record
    /// headers.
    fn with_checksum<const N: usize>(&self, position: u64, mut header: [u8; N]) -> [u8; N] {
        group::CHECKSUM.put_u64(&mut header, self.salt ^ position);
        let sum = checksum::xxh3(&header);
        group::CHECKSUM.put_u64(&mut header, sum);
        header
    }
}

impl SlotRecord for JournalHead {
    const NAME: &'static str = "journal head";
    const MAGIC: [u8; 8] = *b"CLOGJRNL";
    const ZERO_PADDING: Field = at::RESERVED;

    fn sequence(&self) -> u64 {
        self.sequence
    }

    fn encode_fields(&self, slot: &mut [u8; SLOT_LEN]) {
        at::SALT.put_u64(slot, self.salt);
        at::SIZE.put_u64(slot, self.size);
        at::START.put_u64(slot, self.start);
        at::SYNCED.put_u64(slot, self.synced);
        at::SHARDS.put_u32(slot, self.shards);
        at::CLOSED.put_u32(slot, self.is_closed.into());
    }

    fn decode_fields(slot: &[u8; SLOT_LEN], sequence: u64) -> Self {
        JournalHead {
            sequence,
            salt: at::SALT.get_u64(slot),
            size: at::SIZE.get_u64(slot),
            start: at::START.get_u64(slot),
            synced: at::SYNCED.get_u64(slot),
            shards: at::SHARDS.get_u32(slot),
            is_closed: at::CLOSED.get_u32(slot) != 0,
        }
    }
}
