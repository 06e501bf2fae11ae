//! The bucket's catalog, and the local record of a data directory's ownership of the bucket.

use super::envelope::{
    ObjectError, RecordWriter, check_range, checked_id, decode_record, read_length_prefixed_bytes,
    read_list, read_u64s,
};
use crate::{FormatError, FormatErrorKind};

/// The key of the [`RemoteCatalog`].
pub const CATALOG_KEY: &str = "catalog";

const CATALOG_MAGIC: [u8; 8] = *b"CLOGTCAT";
const OWNER_MAGIC: [u8; 8] = *b"CLOGTOWN";

/// The object that records a bucket's owner and lists its partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteCatalog {
    /// The [`Owner::id`] of the data directory that may write to the bucket.
    pub owner: u64,
    /// Incremented each time the engine that owns the bucket starts, and by each restore from the
    /// bucket.
    pub generation: u64,
    /// Incremented by each write.
    pub sequence: u64,
    /// Every partition.
    pub partitions: Vec<RemotePartition>,
    /// Incarnations that were deleted or purged, and whose objects may remain.
    pub ended: Vec<u64>,
    /// The rows of the engine's catalog, in the engine's own encoding.
    pub rows: Vec<u8>,
    /// The names and contents of the embedding application's files in the data directory.
    pub files: Vec<(String, Vec<u8>)>,
}

/// A partition in a [`RemoteCatalog`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemotePartition {
    /// Its stream's id.
    pub stream: u32,
    /// Its topic's id.
    pub topic: u32,
    /// The partition's id within its topic.
    pub partition: u32,
    /// The partition's incarnation, which is the prefix of its object keys.
    pub incarnation: u64,
}

impl RemoteCatalog {
    /// Encodes the catalog as an object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = RecordWriter::new(CATALOG_MAGIC);
        out.put_u64s([self.owner, self.generation, self.sequence]);
        out.put_list(&self.partitions, |out, p| {
            out.put_u64s([p.stream.into(), p.topic.into(), p.partition.into(), p.incarnation]);
        });
        out.put_list(&self.ended, |out, incarnation| out.put_u64s([*incarnation]));
        out.put_length_prefixed_bytes(&self.rows);
        out.put_list(&self.files, |out, (name, content)| {
            out.put_length_prefixed_bytes(name.as_bytes());
            out.put_length_prefixed_bytes(content);
        });
        out.finish()
    }

    /// Reads the object.
    ///
    /// # Errors
    /// It is damaged or of a newer version.
    pub fn decode(object: &[u8]) -> Result<Self, ObjectError> {
        decode_record(object, CATALOG_MAGIC, |reader| {
            let [owner, generation, sequence] = read_u64s(reader, "header")?;
            check_range(generation.max(sequence), 0, u64::MAX / 2, "generation")?;
            let partitions = read_list(reader, "partitions", |reader| {
                let [stream, topic, partition, incarnation] = read_u64s(reader, "partition")?;
                let stream = checked_id(stream, "stream")?;
                let topic = checked_id(topic, "topic")?;
                let partition = checked_id(partition, "partition")?;
                Ok(RemotePartition { stream, topic, partition, incarnation })
            })?;
            let ended = read_list(reader, "ended", |reader| reader.read_u64("incarnation"))?;
            let rows = read_length_prefixed_bytes(reader, "rows")?.to_vec();
            let files = read_list(reader, "files", |reader| {
                let name = str::from_utf8(read_length_prefixed_bytes(reader, "name")?)
                    .map_err(|_| FormatError::new(0, "name", FormatErrorKind::NotUtf8))?;
                Ok((name.to_owned(), read_length_prefixed_bytes(reader, "file")?.to_vec()))
            })?;
            Ok(RemoteCatalog { owner, generation, sequence, partitions, ended, rows, files })
        })
    }
}

/// A data directory's claim on its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// A random id of the data directory. A restore generates a new one.
    pub id: u64,
    /// An upper bound on the sequence of every catalog that this directory has uploaded.
    pub sequence: u64,
    /// Whether a catalog was ever uploaded. If so, a bucket without a catalog is the wrong bucket.
    pub is_claimed: bool,
}

impl Owner {
    /// Encodes the file's contents.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = RecordWriter::new(OWNER_MAGIC);
        out.put_u64s([self.id, self.sequence, self.is_claimed.into()]);
        out.finish()
    }

    /// Reads the file.
    ///
    /// # Errors
    /// It is damaged or of a newer version.
    pub fn decode(file: &[u8]) -> Result<Self, ObjectError> {
        decode_record(file, OWNER_MAGIC, |reader| {
            let [id, sequence, flags] = read_u64s(reader, "owner")?;
            Ok(Owner { id, sequence, is_claimed: check_range(flags, 0, 1, "flags")? == 1 })
        })
    }
}
