//! The envelope (magic, checksum and version) of each tiered storage record, and helpers that
//! encode and decode its fields.

use crate::reader::Reader;
use crate::{FormatError, FormatErrorKind, checksum};

pub(super) const FIRST_VERSION: u64 = 1;
/// The checksum covers everything from this byte on.
const CHECKSUMMED_RANGE_START: usize = 16;

/// Why a record cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ObjectError {
    /// The record is damaged.
    #[error("is damaged: {0}")]
    Damaged(#[from] FormatError),
    /// The record is intact, but has this unsupported version.
    #[error("has format version {0}; use the release that wrote it or a newer one")]
    Newer(u64),
}

/// Builds a record. Every number takes eight bytes.
pub(super) struct RecordWriter(Vec<u8>);

impl RecordWriter {
    pub(super) fn new(magic: [u8; 8]) -> Self {
        RecordWriter::with_version(magic, FIRST_VERSION)
    }

    pub(super) fn with_version(magic: [u8; 8], version: u64) -> Self {
        let mut writer = RecordWriter(magic.to_vec());
        writer.put_u64s([0, version]);
        writer
    }

    pub(super) fn put_u64s<const N: usize>(&mut self, numbers: [u64; N]) {
        self.0.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
    }

    pub(super) fn put_length_prefixed_bytes(&mut self, bytes: &[u8]) {
        self.put_u64s([bytes.len() as u64]);
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn put_list<T>(&mut self, items: &[T], mut put: impl FnMut(&mut Self, &T)) {
        self.put_u64s([items.len() as u64]);
        items.iter().for_each(|item| put(self, item));
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        let sum = checksum::xxh3(&self.0[CHECKSUMMED_RANGE_START..]);
        self.0[8..CHECKSUMMED_RANGE_START].copy_from_slice(&sum.to_le_bytes());
        self.0
    }
}

/// Checks the envelope and reads the rest with `body`.
pub(super) fn decode_record<'a, T>(
    bytes: &'a [u8],
    magic: [u8; 8],
    body: impl FnOnce(&mut Reader<'a>) -> Result<T, FormatError>,
) -> Result<T, ObjectError> {
    decode_versioned_record(bytes, magic, FIRST_VERSION, |reader, _| body(reader))
}

/// Like [`decode_record`], for a record with versions up to `latest`. `body` receives the version.
pub(super) fn decode_versioned_record<'a, T>(
    bytes: &'a [u8],
    magic: [u8; 8],
    latest: u64,
    body: impl FnOnce(&mut Reader<'a>, u64) -> Result<T, FormatError>,
) -> Result<T, ObjectError> {
    let ([found, stored, version], _) =
        Reader::decode_prefix(bytes, |reader| read_u64s(reader, "header"))?;
    let expected = u64::from_le_bytes(magic);
    let sum = checksum::xxh3(&bytes[CHECKSUMMED_RANGE_START..]);
    if found != expected {
        return Err(
            FormatError::new(0, "magic", FormatErrorKind::Mismatch { expected, found }).into()
        );
    }
    if stored != sum {
        let kind = FormatErrorKind::Checksum { expected: sum, found: stored };
        return Err(FormatError::new(8, "checksum", kind).into());
    }
    if !(FIRST_VERSION..=latest).contains(&version) {
        return Err(ObjectError::Newer(version));
    }
    Ok(Reader::decode_exact(bytes, "record", |reader| {
        read_u64s::<3>(reader, "header")?;
        body(reader, version)
    })?)
}

pub(super) fn read_u64s<const N: usize>(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<[u64; N], FormatError> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = reader.read_u64(field)?;
    }
    Ok(numbers)
}

pub(super) fn read_length_prefixed_bytes<'a>(
    reader: &mut Reader<'a>,
    field: &'static str,
) -> Result<&'a [u8], FormatError> {
    let len = reader.read_u64(field)?;
    reader.read_bytes(len, field)
}

/// Reads a count, then that many items. Nothing is preallocated, so a false count cannot exhaust
/// memory.
pub(super) fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    field: &'static str,
    mut item: impl FnMut(&mut Reader<'a>) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    (0..reader.read_u64(field)?).map(|_| item(reader)).collect()
}

/// Returns `found` if it is in `min..=max`, and an `OutOfRange` error otherwise.
pub(super) fn check_range(
    found: u64,
    min: u64,
    max: u64,
    field: &'static str,
) -> Result<u64, FormatError> {
    let kind = FormatErrorKind::OutOfRange { found, min, max };
    (min..=max).contains(&found).then_some(found).ok_or(FormatError::new(0, field, kind))
}

pub(super) fn checked_id(found: u64, field: &'static str) -> Result<u32, FormatError> {
    Ok(check_range(found, 0, u32::MAX.into(), field)? as u32)
}
