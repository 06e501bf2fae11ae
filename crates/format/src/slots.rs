//! Small records that are updated in place. Each has two slots that are written alternately, and
//! the newer valid slot is used.
//!
//! A slot is 4 KiB so that O_DIRECT can write it, and all its non-zero bytes are in the first 512.
//! If sector writes are atomic on power loss (`docs/durability.md`), slot writes are therefore
//! atomic too. The checksum still covers all 4 KiB, to detect any other damage.

use crate::layout::{Field, slot_header as at};
use crate::{FormatError, FormatErrorKind, checksum};

/// The size of one slot in bytes.
pub const SLOT_LEN: usize = 4096;

/// The format version of a record, unless its type overrides `SlotRecord::min_format_version`.
pub(crate) const DEFAULT_VERSION: u32 = 1;

/// One of the two copies of a record in its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Slot {
    /// Bytes 0..4096.
    #[default]
    A,
    /// Bytes 4096..8192.
    B,
}

impl Slot {
    /// Returns the other slot. The next write goes there, so that a torn write leaves this slot
    /// intact.
    #[must_use]
    pub fn other(self) -> Slot {
        match self {
            Slot::A => Slot::B,
            Slot::B => Slot::A,
        }
    }

    /// First byte of the slot in its file.
    pub fn position(self) -> u64 {
        match self {
            Slot::A => 0,
            Slot::B => SLOT_LEN as u64,
        }
    }
}

/// Why a record cannot be read from its two slots.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SlotError {
    /// Neither slot can be read, and at least one of them was written to.
    #[error(
        "neither slot of the {record} can be read: slot A: {}; slot B: {}",
        .faults[0],
        .faults[1]
    )]
    BothDamaged {
        /// The name of the record type.
        record: &'static str,
        /// The errors of slot A and slot B.
        faults: Box<[FormatError; 2]>,
    },
    /// An intact slot of a format version that this build does not know.
    #[error(
        "the {record} has format version {found}, which this build does not support; \
         open it with the release that wrote it or a newer one"
    )]
    UnknownVersion {
        /// The name of the record type.
        record: &'static str,
        /// The version in the slot.
        found: u32,
    },
}

/// A record kept in two slots.
pub(crate) trait SlotRecord: Sized {
    /// The name of the record type in error messages.
    const NAME: &'static str;
    /// The magic number in the first eight bytes of each slot.
    const MAGIC: [u8; 8];
    /// The zero padding between the record's last field and the end of the slot.
    const ZERO_PADDING: Field;

    /// Returns the zero padding of a slot of `version`, or `None` if that version is unknown.
    fn zero_padding_for_version(version: u32) -> Option<Field> {
        (version == DEFAULT_VERSION).then_some(Self::ZERO_PADDING)
    }

    /// The oldest version that can hold this record.
    fn min_format_version(&self) -> u32 {
        DEFAULT_VERSION
    }

    fn sequence(&self) -> u64;
    /// Writes the record's own fields.
    fn encode_fields(&self, slot: &mut [u8; SLOT_LEN]);
    /// Reads the record's own fields. The slot header has already been checked.
    fn decode_fields(slot: &[u8; SLOT_LEN], sequence: u64) -> Self;
}

/// Encodes `record` as a slot.
pub(crate) fn encode<R: SlotRecord>(record: &R) -> [u8; SLOT_LEN] {
    const { assert!(R::ZERO_PADDING.at <= 512, "a slot's fields must fit in its first sector") };
    let mut slot = [0; SLOT_LEN];
    slot[at::MAGIC.at..at::MAGIC.end()].copy_from_slice(&R::MAGIC);
    at::VERSION.put_u32(&mut slot, record.min_format_version());
    at::SEQUENCE.put_u64(&mut slot, record.sequence());
    record.encode_fields(&mut slot);
    let sum = checksum::xxh3(&slot[at::CHECKSUM.end()..]);
    at::CHECKSUM.put_u64(&mut slot, sum);
    slot
}

/// Returns the newer valid record of two slots, or `None` if neither slot was ever written.
pub(crate) fn decode_newer_slot<R: SlotRecord>(
    a: &[u8],
    b: &[u8],
) -> Result<Option<(R, Slot)>, SlotError> {
    choose_newer(R::NAME, R::sequence, read_slot::<R>(a)?, read_slot::<R>(b)?)
}

/// Chooses the valid slot with the higher sequence.
pub(crate) fn choose_newer<R>(
    record: &'static str,
    sequence: impl Fn(&R) -> u64,
    a: SlotContents<R>,
    b: SlotContents<R>,
) -> Result<Option<(R, Slot)>, SlotError> {
    match (a, b) {
        (SlotContents::Absent, SlotContents::Absent) => Ok(None),
        (SlotContents::Valid(a), SlotContents::Valid(b)) if sequence(&b) > sequence(&a) => {
            Ok(Some((b, Slot::B)))
        }
        (SlotContents::Valid(a), _) => Ok(Some((a, Slot::A))),
        (_, SlotContents::Valid(b)) => Ok(Some((b, Slot::B))),
        (a, b) => {
            let faults = Box::new([a.into_error(), b.into_error()]);
            Err(SlotError::BothDamaged { record, faults })
        }
    }
}

/// The result of decoding one slot.
pub(crate) enum SlotContents<R> {
    /// Never written.
    Absent,
    Valid(R),
    Damaged(FormatError),
}

impl<R> SlotContents<R> {
    fn into_error(self) -> FormatError {
        match self {
            SlotContents::Damaged(why) => why,
            SlotContents::Absent | SlotContents::Valid(_) => {
                let kind = FormatErrorKind::Truncated { needed: SLOT_LEN as u64, have: 0 };
                FormatError::new(0, "slot", kind)
            }
        }
    }
}

/// Decodes one slot. An unknown version is an error only if the slot's checksum is valid, because a
/// torn slot's version cannot be trusted.
fn read_slot<R: SlotRecord>(bytes: &[u8]) -> Result<SlotContents<R>, SlotError> {
    if bytes.iter().all(|&byte| byte == 0) {
        return Ok(SlotContents::Absent);
    }
    let Ok(slot) = <&[u8; SLOT_LEN]>::try_from(bytes) else {
        let kind = if bytes.len() < SLOT_LEN {
            FormatErrorKind::Truncated { needed: SLOT_LEN as u64, have: bytes.len() as u64 }
        } else {
            FormatErrorKind::Trailing { extra: (bytes.len() - SLOT_LEN) as u64 }
        };
        return Ok(SlotContents::Damaged(FormatError::new(0, "slot", kind)));
    };
    if let Err(why) = check_magic_and_checksum::<R>(slot) {
        return Ok(SlotContents::Damaged(why));
    }
    let found = at::VERSION.get_u32(slot);
    let reserved = R::zero_padding_for_version(found)
        .ok_or(SlotError::UnknownVersion { record: R::NAME, found })?;
    if let Err(why) = check_zeros(slot, &at::RESERVED).and_then(|()| check_zeros(slot, &reserved)) {
        return Ok(SlotContents::Damaged(why));
    }
    Ok(SlotContents::Valid(R::decode_fields(slot, at::SEQUENCE.get_u64(slot))))
}

fn check_magic_and_checksum<R: SlotRecord>(slot: &[u8; SLOT_LEN]) -> Result<(), FormatError> {
    let magic = &slot[at::MAGIC.at..at::MAGIC.end()];
    if magic != R::MAGIC {
        let kind = FormatErrorKind::Mismatch {
            expected: u64::from_le_bytes(R::MAGIC),
            found: crate::le::get_u64(slot, at::MAGIC.at),
        };
        return Err(FormatError::new(at::MAGIC.at as u64, at::MAGIC.name, kind));
    }
    let expected = checksum::xxh3(&slot[at::CHECKSUM.end()..]);
    let found = at::CHECKSUM.get_u64(slot);
    if expected != found {
        let kind = FormatErrorKind::Checksum { expected, found };
        return Err(FormatError::new(at::CHECKSUM.at as u64, at::CHECKSUM.name, kind));
    }
    Ok(())
}

fn check_zeros(slot: &[u8; SLOT_LEN], field: &Field) -> Result<(), FormatError> {
    let bytes = &slot[field.at..field.end()];
    match bytes.iter().position(|&byte| byte != 0) {
        None => Ok(()),
        Some(index) => {
            let kind = FormatErrorKind::NotZero { found: bytes[index] };
            Err(FormatError::new((field.at + index) as u64, field.name, kind))
        }
    }
}
