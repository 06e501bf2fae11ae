//! Records of tiered storage at the top of a data directory.

use super::RemoteCatalog;
use super::envelope::{
    FIRST_VERSION, ObjectError, RecordWriter, check_range, decode_record, decode_versioned_record,
    read_length_prefixed_bytes, read_list, read_u64s,
};

const ORIGIN_MAGIC: [u8; 8] = *b"CLOGTORG";
/// The version of an [`Origin`] that ends with a subvolume.
const SUBVOLUME_VERSION: u64 = 2;
const SAVED_CATALOG_MAGIC: [u8; 8] = *b"CLOGTSAV";

/// The file system and machine identity that distinguishes a data directory from a copy of it.
/// Unknown values are 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// The directory's inode.
    pub inode: u64,
    /// The directory's creation time, in nanoseconds since the Unix epoch.
    pub born_ns: u64,
    /// XXH3-64 of `/etc/machine-id`.
    pub machine: u64,
    /// The id of the directory's btrfs subvolume. A snapshot differs from its source only in this.
    pub subvolume: u64,
}

impl Origin {
    /// Encodes the file's contents.
    pub fn encode(&self) -> Vec<u8> {
        let version = if self.subvolume == 0 { FIRST_VERSION } else { SUBVOLUME_VERSION };
        let mut out = RecordWriter::with_version(ORIGIN_MAGIC, version);
        out.put_u64s([self.inode, self.born_ns, self.machine]);
        if version == SUBVOLUME_VERSION {
            out.put_u64s([self.subvolume]);
        }
        out.finish()
    }

    /// Reads the file.
    ///
    /// # Errors
    /// It is damaged or of a newer version.
    pub fn decode(file: &[u8]) -> Result<Self, ObjectError> {
        decode_versioned_record(file, ORIGIN_MAGIC, SUBVOLUME_VERSION, |reader, version| {
            let [inode, born_ns, machine] = read_u64s(reader, "origin")?;
            let subvolume = match version {
                FIRST_VERSION => 0,
                _ => check_range(reader.read_u64("subvolume")?, 1, u64::MAX, "subvolume")?,
            };
            Ok(Origin { inode, born_ns, machine, subvolume })
        })
    }
}

/// The local copy of the bucket's catalog, for repairs without access to the object store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedCatalog {
    /// The catalog as it was last written or read.
    pub catalog: RemoteCatalog,
    /// The incarnations of partitions whose directories had not been created yet.
    pub unmade: Vec<u64>,
}

impl SavedCatalog {
    /// Encodes the file's contents.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = RecordWriter::new(SAVED_CATALOG_MAGIC);
        out.put_length_prefixed_bytes(&self.catalog.encode());
        out.put_list(&self.unmade, |out, incarnation| out.put_u64s([*incarnation]));
        out.finish()
    }

    /// Reads the file.
    ///
    /// # Errors
    /// It is damaged or of a newer version.
    pub fn decode(file: &[u8]) -> Result<Self, ObjectError> {
        let (catalog, unmade) = decode_record(file, SAVED_CATALOG_MAGIC, |reader| {
            let catalog = read_length_prefixed_bytes(reader, "catalog")?;
            Ok((catalog, read_list(reader, "unmade", |reader| reader.read_u64("incarnation"))?))
        })?;
        Ok(SavedCatalog { catalog: RemoteCatalog::decode(catalog)?, unmade })
    }
}
