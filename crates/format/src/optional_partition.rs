//! A partition id that may be left out: `[flag u8][partition_id u32]`, always five bytes.

use crate::reader::Reader;
use crate::{FormatError, FormatErrorKind};

/// An optional partition id. Decoding rejects flags other than 0 and 1, and a non-zero value with
/// flag 0, so each value has one encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OptionalPartition(pub Option<u32>);

impl OptionalPartition {
    /// The length of the encoding in bytes.
    pub const LEN: usize = 5;

    /// Decodes an optional partition id, which must occupy all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Reader::decode_exact(bytes, "optional partition", Self::read)
    }

    /// Decodes an optional partition id from the start of `bytes`, and returns it with its encoded
    /// length (five).
    pub fn decode_prefix(bytes: &[u8]) -> Result<(Self, usize), FormatError> {
        Reader::decode_prefix(bytes, Self::read)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let flag = reader.read_u8("optional partition flag")?;
        if flag > 1 {
            let kind = FormatErrorKind::UnknownCode { found: u64::from(flag) };
            return Err(reader.error_before_cursor(1, "optional partition flag", kind));
        }
        let id = reader.read_u32("partition_id")?;
        if flag == 0 && id != 0 {
            let kind = FormatErrorKind::Mismatch { expected: 0, found: u64::from(id) };
            return Err(reader.error_before_cursor(4, "partition_id", kind));
        }
        Ok(OptionalPartition((flag == 1).then_some(id)))
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.0.is_some()));
        out.extend_from_slice(&self.0.unwrap_or(0).to_le_bytes());
    }
}
