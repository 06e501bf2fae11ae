//! Helpers that read little-endian integers from byte slices and fixed-size records.

use crate::{FormatError, FormatErrorKind};

/// Returns the `N` bytes at position `at`, or a `Truncated` error for `field`.
pub(crate) fn read_array<const N: usize>(
    bytes: &[u8],
    at: usize,
    field: &'static str,
) -> Result<[u8; N], FormatError> {
    match bytes.get(at..).and_then(|rest| rest.first_chunk::<N>()) {
        Some(chunk) => Ok(*chunk),
        None => Err(FormatError::new(
            at as u64,
            field,
            FormatErrorKind::Truncated {
                needed: N as u64,
                have: bytes.len().saturating_sub(at) as u64,
            },
        )),
    }
}

/// Reads the u32 at position `at` of a fixed-size record.
#[inline(always)]
pub(crate) fn get_u32<const N: usize>(record: &[u8; N], at: usize) -> u32 {
    u32::from_le_bytes(get_array(record, at))
}

/// Reads the u64 at position `at` of a fixed-size record.
#[inline(always)]
pub(crate) fn get_u64<const N: usize>(record: &[u8; N], at: usize) -> u64 {
    u64::from_le_bytes(get_array(record, at))
}

/// Reads the u128 at position `at` of a fixed-size record.
#[inline(always)]
pub(crate) fn get_u128<const N: usize>(record: &[u8; N], at: usize) -> u128 {
    u128::from_le_bytes(get_array(record, at))
}

#[inline(always)]
fn get_array<const N: usize, const W: usize>(record: &[u8; N], at: usize) -> [u8; W] {
    let mut out = [0; W];
    out.copy_from_slice(&record[at..at + W]);
    out
}

/// Reads the u8 at position `at`.
pub(crate) fn read_u8(bytes: &[u8], at: usize, field: &'static str) -> Result<u8, FormatError> {
    read_array::<1>(bytes, at, field).map(|b| b[0])
}

/// Reads the u32 at position `at`.
pub(crate) fn read_u32(bytes: &[u8], at: usize, field: &'static str) -> Result<u32, FormatError> {
    read_array(bytes, at, field).map(u32::from_le_bytes)
}

/// Reads the u64 at position `at`.
pub(crate) fn read_u64(bytes: &[u8], at: usize, field: &'static str) -> Result<u64, FormatError> {
    read_array(bytes, at, field).map(u64::from_le_bytes)
}
