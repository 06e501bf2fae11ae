//! How a send picks its partition: `[kind u8][length u8][value]`.

use crate::reader::Reader;
use crate::{FormatError, FormatErrorKind};

const KIND_BALANCED: u8 = 1;
const KIND_PARTITION_ID: u8 = 2;
const KIND_MESSAGES_KEY: u8 = 3;

/// How `SendMessages` picks the target partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Partitioning<'a> {
    /// Kind 1, no value: round-robin.
    Balanced,
    /// Kind 2: the partition with this id.
    PartitionId(u32),
    /// Kind 3: the partition is chosen by the hash of the key.
    MessagesKey(MessagesKey<'a>),
}

/// A routing key of 1..=255 bytes, borrowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MessagesKey<'a>(&'a [u8]);

impl<'a> MessagesKey<'a> {
    /// Creates a routing key. Fails unless `key` is 1..=255 bytes long.
    pub fn new(key: &'a [u8]) -> Result<Self, FormatError> {
        if key.is_empty() || key.len() > 255 {
            let found = key.len() as u64;
            let kind = FormatErrorKind::OutOfRange { found, min: 1, max: 255 };
            return Err(FormatError::new(0, "messages key length", kind));
        }
        Ok(MessagesKey(key))
    }

    /// The key's bytes. The Iggy server hashes them with XXH32 and seed 0.
    pub const fn as_bytes(&self) -> &'a [u8] {
        self.0
    }
}

impl<'a> Partitioning<'a> {
    /// Decodes a partitioning, which must occupy all of `bytes`.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        Reader::decode_exact(bytes, "partitioning", Self::read)
    }

    /// Decodes a partitioning from the start of `bytes`, and returns it with its encoded length.
    pub fn decode_prefix(bytes: &'a [u8]) -> Result<(Self, usize), FormatError> {
        Reader::decode_prefix(bytes, Self::read)
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, FormatError> {
        match reader.read_u8("partitioning kind")? {
            KIND_BALANCED => {
                reader.expect_length_byte(0, "partitioning length")?;
                Ok(Partitioning::Balanced)
            }
            KIND_PARTITION_ID => {
                reader.expect_length_byte(4, "partitioning length")?;
                reader.read_u32("partition_id").map(Partitioning::PartitionId)
            }
            KIND_MESSAGES_KEY => {
                let key =
                    reader.read_length_prefixed_bytes("partitioning length", "messages key")?;
                Ok(Partitioning::MessagesKey(MessagesKey(key)))
            }
            other => {
                let kind = FormatErrorKind::UnknownCode { found: u64::from(other) };
                Err(reader.error_before_cursor(1, "partitioning kind", kind))
            }
        }
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Partitioning::Balanced => out.extend_from_slice(&[KIND_BALANCED, 0]),
            Partitioning::PartitionId(id) => {
                out.extend_from_slice(&[KIND_PARTITION_ID, 4]);
                out.extend_from_slice(&id.to_le_bytes());
            }
            Partitioning::MessagesKey(key) => {
                let length = u8::try_from(key.0.len()).expect("a messages key is 1..=255 bytes");
                out.extend_from_slice(&[KIND_MESSAGES_KEY, length]);
                out.extend_from_slice(key.0);
            }
        }
    }
}
