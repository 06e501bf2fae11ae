//! Where a poll starts: `[kind u8][value u64]`, always nine bytes.

use crate::reader::Reader;
use crate::{FormatError, FormatErrorKind};

/// The ways to specify where a poll starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PollingKind {
    /// Kind 1: the value is an offset.
    Offset,
    /// Kind 2: the value is a timestamp in microseconds.
    Timestamp,
    /// Kind 3: the beginning of the partition.
    First,
    /// Kind 4: the end of the partition.
    Last,
    /// Kind 5: after the stored consumer offset.
    Next,
}

impl PollingKind {
    /// The kind byte.
    pub const fn code(self) -> u8 {
        match self {
            PollingKind::Offset => 1,
            PollingKind::Timestamp => 2,
            PollingKind::First => 3,
            PollingKind::Last => 4,
            PollingKind::Next => 5,
        }
    }

    /// Returns the kind with this code, or `None` if the code is unknown.
    pub const fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => PollingKind::Offset,
            2 => PollingKind::Timestamp,
            3 => PollingKind::First,
            4 => PollingKind::Last,
            5 => PollingKind::Next,
            _ => return None,
        })
    }
}

/// The starting point of a poll. The value is unused for `First`, `Last` and `Next`, but is kept so
/// that a decoded strategy encodes to the same bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PollingStrategy {
    /// The kind of starting point.
    pub kind: PollingKind,
    /// An offset, or a timestamp in microseconds, depending on `kind`.
    pub value: u64,
}

impl PollingStrategy {
    /// The length of the encoding in bytes.
    pub const LEN: usize = 9;

    /// Decodes a strategy, which must occupy all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Reader::decode_exact(bytes, "polling strategy", Self::read)
    }

    /// Decodes a strategy from the start of `bytes`, and returns it with its encoded length (nine).
    pub fn decode_prefix(bytes: &[u8]) -> Result<(Self, usize), FormatError> {
        Reader::decode_prefix(bytes, Self::read)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let code = reader.read_u8("polling strategy kind")?;
        let Some(kind) = PollingKind::from_code(code) else {
            let kind = FormatErrorKind::UnknownCode { found: u64::from(code) };
            return Err(reader.error_before_cursor(1, "polling strategy kind", kind));
        };
        Ok(PollingStrategy { kind, value: reader.read_u64("polling strategy value")? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.kind.code());
        out.extend_from_slice(&self.value.to_le_bytes());
    }
}
