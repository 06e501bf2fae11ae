//! Identifies a stream, topic, user or group by number or by name: `[kind u8][length u8][value]`.

use crate::reader::Reader;
use crate::{FormatError, FormatErrorKind, Name};

const KIND_NUMERIC: u8 = 1;
const KIND_STRING: u8 = 2;

/// A numeric id or a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Identifier<'a> {
    /// By number: kind 1, four bytes.
    Numeric(u32),
    /// By name: kind 2, 1..=255 bytes of UTF-8. The bytes after the kind are those of a [`Name`].
    String(Name<'a>),
}

impl<'a> Identifier<'a> {
    /// Decodes an identifier, which must occupy all of `bytes`.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        Reader::decode_exact(bytes, "identifier", Self::read)
    }

    /// Decodes an identifier from the start of `bytes`, and returns it with its encoded length.
    pub fn decode_prefix(bytes: &'a [u8]) -> Result<(Self, usize), FormatError> {
        Reader::decode_prefix(bytes, Self::read)
    }

    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Self, FormatError> {
        match reader.read_u8("identifier kind")? {
            KIND_NUMERIC => {
                reader.expect_length_byte(4, "identifier length")?;
                reader.read_u32("identifier value").map(Identifier::Numeric)
            }
            KIND_STRING => Name::read(reader).map(Identifier::String),
            other => {
                let kind = FormatErrorKind::UnknownCode { found: u64::from(other) };
                Err(reader.error_before_cursor(1, "identifier kind", kind))
            }
        }
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Identifier::Numeric(id) => {
                out.extend_from_slice(&[KIND_NUMERIC, 4]);
                out.extend_from_slice(&id.to_le_bytes());
            }
            Identifier::String(name) => {
                out.push(KIND_STRING);
                name.encode(out);
            }
        }
    }
}
