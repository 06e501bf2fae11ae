//! The stored offsets of a partition's consumers and groups. Like the manifest, the table is kept
//! in two slots, but the slot size depends on the number of entries.

use crate::layout::{offset_entry as entry, offset_table as at, slot_header as head};
use crate::slots::{DEFAULT_VERSION, SLOT_LEN, Slot, SlotContents, SlotError, choose_newer};
use crate::{ConsumerKind, FormatError, FormatErrorKind, checksum};

const RECORD_NAME_IN_ERRORS: &str = "offset table";
const MAGIC: [u8; 8] = *b"CLOGOFFS";
/// The version of a table in which some entry has a name hash.
const NAMED_CONSUMERS_VERSION: u32 = 2;
/// The lowest name hash. The values below it are the codes of [`ConsumerKind`].
const NAME_HASH_MIN: u32 = 3;

/// The maximum number of entries in a table, which fills a slot of 16 MiB.
pub const OFFSET_ENTRIES_MAX: usize = ((16 << 20) - at::LEN) / entry::LEN;

/// The stored offsets of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetTable {
    /// Incremented by every write. The file holds two copies (slots) of the table, and the one with
    /// the higher sequence is current.
    pub sequence: u64,
    /// The incarnation of the partition.
    pub incarnation: u64,
    /// The entries, sorted by kind (consumers first), id and name hash, without duplicates.
    pub entries: Vec<OffsetEntry>,
}

/// The stored offset of one consumer or group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetEntry {
    /// Consumer or group.
    pub kind: ConsumerKind,
    /// The id of the consumer or group.
    pub id: u32,
    /// The [`OffsetEntry::hash_name`] of a consumer's name, or 0 if only its id is known.
    pub name_hash: u32,
    /// The stored offset.
    pub offset: u64,
}

impl OffsetEntry {
    /// Returns a second hash of a consumer's name, which distinguishes names with the same id.
    pub fn hash_name(name: &str) -> u32 {
        (checksum::xxh3(name.as_bytes()) as u32).max(NAME_HASH_MIN)
    }

    /// Identifies the entry, and determines its position in a table.
    pub fn sort_key(&self) -> (ConsumerKind, u32, u32) {
        (self.kind, self.id, self.name_hash)
    }

    /// The value of the stored `kind` field: the name hash, or the kind's code if there is none.
    pub(crate) fn stored_kind(&self) -> u32 {
        self.name_hash.max(self.kind.code().into())
    }

    /// Builds an entry from its stored fields. Returns `None` if the record's version does not
    /// allow `stored_kind`.
    pub(crate) fn from_stored(
        stored_kind: u32,
        id: u32,
        offset: u64,
        allows_names: bool,
    ) -> Option<OffsetEntry> {
        let (kind, name_hash) = match stored_kind {
            1 => (ConsumerKind::Consumer, 0),
            2 => (ConsumerKind::ConsumerGroup, 0),
            NAME_HASH_MIN.. if allows_names => (ConsumerKind::Consumer, stored_kind),
            _ => return None,
        };
        Some(OffsetEntry { kind, id, name_hash, offset })
    }
}

impl OffsetTable {
    /// Returns the size in bytes of a slot for the given number of entries: 4,096 times a power of
    /// two.
    pub fn slot_len(entries: usize) -> usize {
        let bytes = at::LEN + entries * entry::LEN;
        bytes.next_multiple_of(SLOT_LEN).next_power_of_two()
    }

    /// Encodes the table into `slot`, overwriting every byte.
    ///
    /// # Panics
    /// When the entries do not fit, or the length is not one that [`OffsetTable::slot_len`]
    /// returns.
    pub fn encode(&self, slot: &mut [u8]) {
        let len = slot.len();
        let need = Self::slot_len(self.entries.len());
        assert!(len >= need && is_valid_slot_len(len), "{len} bytes for {need}");
        let (fixed, entries) = slot.split_first_chunk_mut::<{ at::LEN }>().expect("4,096 or more");
        fixed.fill(0);
        fixed[head::MAGIC.at..head::MAGIC.end()].copy_from_slice(&MAGIC);
        let has_names = self.entries.iter().any(|entry| entry.name_hash != 0);
        let version = if has_names { NAMED_CONSUMERS_VERSION } else { DEFAULT_VERSION };
        head::VERSION.put_u32(fixed, version);
        head::SEQUENCE.put_u64(fixed, self.sequence);
        at::INCARNATION.put_u64(fixed, self.incarnation);
        at::ENTRIES.put_u32(fixed, self.entries.len() as u32);
        at::SLOT_BYTES.put_u32(fixed, len as u32);
        entries.fill(0);
        let (records, _) = entries.as_chunks_mut::<{ entry::LEN }>();
        for (record, stored) in records.iter_mut().zip(&self.entries) {
            entry::KIND.put_u32(record, stored.stored_kind());
            entry::ID.put_u32(record, stored.id);
            entry::OFFSET.put_u64(record, stored.offset);
        }
        let sum = checksum::xxh3(&slot[head::CHECKSUM.end()..]);
        let fixed = slot.first_chunk_mut::<{ at::LEN }>().expect("as above");
        head::CHECKSUM.put_u64(fixed, sum);
    }

    /// Returns the valid table with the higher sequence in `file`, its slot and the slot length, by
    /// the rules of [`crate::Manifest::pick`]. Returns `None` if neither slot was ever written.
    ///
    /// # Errors
    /// The errors of `Manifest::pick`. A file that is not two slots long is damaged.
    pub fn pick(file: &[u8]) -> Result<Option<(OffsetTable, Slot, usize)>, SlotError> {
        let (a, b) = file.split_at(file.len() / 2);
        let newer = choose_newer(
            RECORD_NAME_IN_ERRORS,
            |table: &OffsetTable| table.sequence,
            read_slot(a)?,
            read_slot(b)?,
        )?;
        Ok(newer.map(|(table, slot)| (table, slot, a.len())))
    }

    /// Whether the file has at least one valid slot and no damaged slot.
    pub fn is_sound(file: &[u8]) -> bool {
        let (a, b) = file.split_at(file.len() / 2);
        matches!(
            (read_slot(a), read_slot(b)),
            (Ok(SlotContents::Valid(_)), Ok(SlotContents::Valid(_) | SlotContents::Absent))
                | (Ok(SlotContents::Absent), Ok(SlotContents::Valid(_)))
        )
    }
}

fn is_valid_slot_len(len: usize) -> bool {
    len.is_multiple_of(SLOT_LEN) && len.is_power_of_two()
}

/// Decodes one slot. An unknown version is an error only if the slot's checksum is valid.
fn read_slot(slot: &[u8]) -> Result<SlotContents<OffsetTable>, SlotError> {
    if slot.iter().all(|&byte| byte == 0) {
        return Ok(SlotContents::Absent);
    }
    let fixed = match verify_slot(slot) {
        Ok(fixed) => fixed,
        Err(why) => return Ok(SlotContents::Damaged(why)),
    };
    let found = head::VERSION.get_u32(fixed);
    if !(DEFAULT_VERSION..=NAMED_CONSUMERS_VERSION).contains(&found) {
        return Err(SlotError::UnknownVersion { record: RECORD_NAME_IN_ERRORS, found });
    }
    Ok(match decode_table(slot, fixed) {
        Ok(table) => SlotContents::Valid(table),
        Err(why) => SlotContents::Damaged(why),
    })
}

fn field_error(at: usize, field: &'static str, kind: FormatErrorKind) -> FormatError {
    FormatError::new(at as u64, field, kind)
}

/// Verifies a slot's length, magic and checksum, and returns its fixed part.
fn verify_slot(slot: &[u8]) -> Result<&[u8; at::LEN], FormatError> {
    let Some(fixed) = slot.first_chunk::<{ at::LEN }>().filter(|_| is_valid_slot_len(slot.len()))
    else {
        let kind = FormatErrorKind::Truncated { needed: SLOT_LEN as u64, have: slot.len() as u64 };
        return Err(field_error(0, "slot", kind));
    };
    if fixed[head::MAGIC.at..head::MAGIC.end()] != MAGIC {
        let expected = u64::from_le_bytes(MAGIC);
        let found = crate::le::get_u64(fixed, 0);
        let kind = FormatErrorKind::Mismatch { expected, found };
        return Err(field_error(head::MAGIC.at, head::MAGIC.name, kind));
    }
    let expected = checksum::xxh3(&slot[head::CHECKSUM.end()..]);
    let found = head::CHECKSUM.get_u64(fixed);
    if expected != found {
        let kind = FormatErrorKind::Checksum { expected, found };
        return Err(field_error(head::CHECKSUM.at, head::CHECKSUM.name, kind));
    }
    Ok(fixed)
}

/// Decodes the table in a slot whose checksum is valid. Values that a correct writer never produces
/// still count as damage.
fn decode_table(slot: &[u8], fixed: &[u8; at::LEN]) -> Result<OffsetTable, FormatError> {
    let not_zero =
        |at: usize, name, found| field_error(at, name, FormatErrorKind::NotZero { found });
    let reserved = head::RESERVED.get_u32(fixed);
    if reserved != 0 {
        return Err(not_zero(head::RESERVED.at, head::RESERVED.name, reserved as u8));
    }
    let slot_bytes = u64::from(at::SLOT_BYTES.get_u32(fixed));
    if slot_bytes != slot.len() as u64 {
        let kind = FormatErrorKind::Mismatch { expected: slot.len() as u64, found: slot_bytes };
        return Err(field_error(at::SLOT_BYTES.at, at::SLOT_BYTES.name, kind));
    }
    let (records, _) = slot[at::LEN..].as_chunks::<{ entry::LEN }>();
    let count = at::ENTRIES.get_u32(fixed) as usize;
    let Some((used, free)) = records.split_at_checked(count) else {
        let max = records.len() as u64;
        let kind = FormatErrorKind::OutOfRange { found: count as u64, min: 0, max };
        return Err(field_error(at::ENTRIES.at, at::ENTRIES.name, kind));
    };
    let position = |number: usize| at::LEN + number * entry::LEN;
    let allows_names = head::VERSION.get_u32(fixed) >= NAMED_CONSUMERS_VERSION;
    let mut entries: Vec<OffsetEntry> = Vec::with_capacity(count);
    for (number, record) in used.iter().enumerate() {
        let code = entry::KIND.get_u32(record);
        let id = entry::ID.get_u32(record);
        let offset = entry::OFFSET.get_u64(record);
        let Some(stored) = OffsetEntry::from_stored(code, id, offset, allows_names) else {
            let kind = FormatErrorKind::UnknownCode { found: u64::from(code) };
            return Err(field_error(position(number), entry::KIND.name, kind));
        };
        if entries.last().is_some_and(|last| last.sort_key() >= stored.sort_key()) {
            let kind = FormatErrorKind::DuplicateKey;
            return Err(field_error(position(number), entry::ID.name, kind));
        }
        entries.push(stored);
    }
    if let Some(number) = free.iter().position(|record| *record != [0; entry::LEN]) {
        return Err(not_zero(position(count + number), "entry", 1));
    }
    let sequence = head::SEQUENCE.get_u64(fixed);
    let incarnation = at::INCARNATION.get_u64(fixed);
    Ok(OffsetTable { sequence, incarnation, entries })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_table(sequence: u64, count: u32) -> OffsetTable {
        let consumer = |id: u32| OffsetEntry {
            kind: ConsumerKind::Consumer,
            id: id * 3,
            name_hash: 0,
            offset: u64::from(id) << 33,
        };
        let mut entries: Vec<_> = (0..count).map(consumer).collect();
        let group =
            OffsetEntry { kind: ConsumerKind::ConsumerGroup, id: 0, name_hash: 0, offset: 7 };
        entries.push(group);
        OffsetTable { sequence, incarnation: 9, entries }
    }

    fn encode_slot(table: &OffsetTable, len: usize) -> Vec<u8> {
        let mut slot = vec![0xAA; len];
        table.encode(&mut slot);
        slot
    }

    #[test]
    fn the_slot_length_grows_with_the_number_of_entries() {
        for (entries, len) in [(0, 4096), (253, 4096), (254, 8192), (509, 8192), (510, 16384)] {
            assert_eq!(OffsetTable::slot_len(entries), len, "{entries}");
        }
        assert_eq!(OffsetTable::slot_len(OFFSET_ENTRIES_MAX), 16 << 20);
    }

    #[test]
    fn the_table_is_read_from_the_newer_valid_slot() {
        let old = sample_table(4, 3);
        let new = sample_table(5, 250);
        for (a, b, picked) in [(&old, &new, Slot::B), (&new, &old, Slot::A)] {
            let file = [encode_slot(a, 4096), encode_slot(b, 4096)].concat();
            let found = OffsetTable::pick(&file).unwrap();
            assert_eq!(found, Some((new.clone(), picked, 4096)));
        }
        let one = [encode_slot(&new, 8192), vec![0; 8192]].concat();
        assert_eq!(OffsetTable::pick(&one).unwrap(), Some((new.clone(), Slot::A, 8192)));
        assert_eq!(OffsetTable::pick(&[0; 8192]).unwrap(), None);
        assert_eq!(OffsetTable::pick(&[]).unwrap(), None);
    }

    #[test]
    fn a_table_needs_version_2_only_for_name_hashes() {
        let mut table = sample_table(1, 2);
        assert_eq!(encode_slot(&table, 4096)[head::VERSION.at], 1);
        for (entry, name) in table.entries.iter_mut().zip(["device-41588", "device-193075"]) {
            (entry.id, entry.name_hash) = (7, OffsetEntry::hash_name(name));
        }
        table.entries.sort_by_key(OffsetEntry::sort_key);
        let file = [encode_slot(&table, 4096), vec![0; 4096]].concat();
        assert_eq!(file[head::VERSION.at], 2);
        assert_eq!(OffsetTable::pick(&file).unwrap(), Some((table, Slot::A, 4096)));
    }

    #[test]
    fn a_torn_slot_falls_back_to_the_other_slot() {
        let old = encode_slot(&sample_table(4, 200), 4096);
        let new = encode_slot(&sample_table(5, 201), 4096);
        for torn_at in (0..4096).step_by(512).skip(1) {
            let torn = [&new[..torn_at], &old[torn_at..]].concat();
            let found = OffsetTable::pick(&[&old[..], &torn[..]].concat()).unwrap().unwrap();
            // If the write is torn after the last changed byte, the new slot is complete.
            assert!(found.0.sequence == 4 || torn == new, "cut at {torn_at}");
            assert!(OffsetTable::pick(&[&torn[..], &[0; 4096]].concat()).is_err() || torn == new);
        }
    }

    /// Flips each bit of the fixed part, the entries and the first unused entry, one at a time.
    #[test]
    fn every_flipped_bit_is_detected() {
        let good = encode_slot(&sample_table(1, 5), 4096);
        for bit in 0..8 * (at::LEN + 7 * entry::LEN) {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let file = [bad, vec![0; 4096]].concat();
            let error = OffsetTable::pick(&file).unwrap_err();
            assert!(matches!(error, SlotError::BothDamaged { .. }), "bit {bit}: {error}");
        }
    }

    /// The checksum is recomputed after each change, so only validation of the contents can detect
    /// it.
    #[test]
    fn invalid_contents_are_rejected_despite_a_valid_checksum() {
        let changes: [(usize, u8); 6] = [
            (head::RESERVED.at, 1),
            (at::ENTRIES.at + 3, 1),
            (at::SLOT_BYTES.at, 1),
            (at::LEN + entry::KIND.at, 3),
            (at::LEN + entry::LEN + entry::ID.at, 0),
            (4095, 1),
        ];
        for (position, value) in changes {
            let mut bad = encode_slot(&sample_table(1, 5), 4096);
            bad[position] = value;
            let sum = checksum::xxh3(&bad[head::CHECKSUM.end()..]);
            bad[8..16].copy_from_slice(&sum.to_le_bytes());
            let error = OffsetTable::pick(&[bad, vec![0; 4096]].concat()).unwrap_err();
            assert!(matches!(error, SlotError::BothDamaged { .. }), "byte {position}: {error}");
        }
        let mut newer = encode_slot(&sample_table(1, 5), 4096);
        newer[head::VERSION.at] = 3;
        let sum = checksum::xxh3(&newer[head::CHECKSUM.end()..]);
        newer[8..16].copy_from_slice(&sum.to_le_bytes());
        let error = OffsetTable::pick(&[newer, vec![0; 4096]].concat()).unwrap_err();
        assert!(matches!(error, SlotError::UnknownVersion { found: 3, .. }), "{error}");
        for len in [1, 4095, 4096, 8191, 12288] {
            assert!(OffsetTable::pick(&vec![1; len]).is_err(), "{len} bytes");
        }
    }
}
