//! The wire encoding of a consumer or consumer group: `[kind u8][identifier]`.

use crate::reader::Reader;
use crate::{FormatError, FormatErrorKind, Identifier};

/// Whether a [`Consumer`] is an individual consumer or a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConsumerKind {
    /// An individual consumer (code 1).
    Consumer,
    /// A consumer group (code 2).
    ConsumerGroup,
}

impl ConsumerKind {
    /// The kind byte.
    pub const fn code(self) -> u8 {
        match self {
            ConsumerKind::Consumer => 1,
            ConsumerKind::ConsumerGroup => 2,
        }
    }
}

/// A consumer or a consumer group in message and offset commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Consumer<'a> {
    /// Consumer or group.
    pub kind: ConsumerKind,
    /// The numeric id or the name of the consumer or group.
    pub id: Identifier<'a>,
}

impl<'a> Consumer<'a> {
    /// Decodes a consumer, which must occupy all of `bytes`.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        Reader::decode_exact(bytes, "consumer", Self::read)
    }

    /// Decodes a consumer from the start of `bytes`, and returns it with its encoded length.
    pub fn decode_prefix(bytes: &'a [u8]) -> Result<(Self, usize), FormatError> {
        Reader::decode_prefix(bytes, Self::read)
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, FormatError> {
        let kind = match reader.read_u8("consumer kind")? {
            1 => ConsumerKind::Consumer,
            2 => ConsumerKind::ConsumerGroup,
            other => {
                let kind = FormatErrorKind::UnknownCode { found: u64::from(other) };
                return Err(reader.error_before_cursor(1, "consumer kind", kind));
            }
        };
        Ok(Consumer { kind, id: Identifier::read(reader)? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.kind.code());
        self.id.encode(out);
    }
}
