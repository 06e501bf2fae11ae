//! The record of a partition's objects that are waiting to be deleted.

use super::envelope::{
    ObjectError, RecordWriter, decode_record, read_length_prefixed_bytes, read_list,
};
use crate::{FormatError, FormatErrorKind};

const MAGIC: [u8; 8] = *b"CLOGTGAR";

/// The key of a partition's [`Garbage`].
pub fn garbage_key(incarnation: u64) -> String {
    format!("{incarnation}/garbage")
}

/// A list of objects that are waiting to be deleted, and the start of their grace period. Whether
/// an object may be deleted is decided by the manifest, not by this list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Garbage {
    /// The start of the grace period, in microseconds since the Unix epoch.
    pub since_us: u64,
    /// The keys of the objects.
    pub keys: Vec<String>,
}

impl Garbage {
    /// Encodes the record as an object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = RecordWriter::new(MAGIC);
        out.put_u64s([self.since_us]);
        out.put_list(&self.keys, |out, key| out.put_length_prefixed_bytes(key.as_bytes()));
        out.finish()
    }

    /// Reads the object.
    ///
    /// # Errors
    /// It is damaged or of a newer version.
    pub fn decode(object: &[u8]) -> Result<Self, ObjectError> {
        decode_record(object, MAGIC, |reader| {
            let since_us = reader.read_u64("since")?;
            let keys = read_list(reader, "keys", |reader| {
                String::from_utf8(read_length_prefixed_bytes(reader, "key")?.to_vec())
                    .map_err(|_| FormatError::new(0, "key", FormatErrorKind::NotUtf8))
            })?;
            Ok(Garbage { since_us, keys })
        })
    }
}
