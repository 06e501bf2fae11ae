//! Why tiered storage cannot proceed.

use corelog_format::tier::{CATALOG_KEY, ObjectError};
use corelog_io::IoError;
use corelog_io::store::{StoreError, StoreErrorKind};

const REGAIN_BUCKET_OWNERSHIP_ADVICE: &str = "run `corelog-broker tier claim` on its owner's data directory and restart that \
                       node, or run `corelog-broker tier take-over --keep-local` on a backup";

/// Why an upload, a publication, an eviction or a deletion failed. Local data is not affected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TierError {
    /// A request to the store failed.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The local disk failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The bucket is owned by another data directory, or by a newer copy of this directory.
    #[error(
        "another data directory owns the bucket, so this one only reads it; check the URL, or stop \
         this node and run `corelog-broker tier take-over` if it is a copy or a former owner, and \
         otherwise `corelog-broker tier restore` into a new directory"
    )]
    Fenced,
    /// The bucket has no catalog, although one was expected.
    #[error(
        "the bucket has no object `{CATALOG_KEY}`; check its name and prefix, and that it is \
         mounted; if the object is lost, {REGAIN_BUCKET_OWNERSHIP_ADVICE}"
    )]
    NoCatalog,
    /// The catalog is damaged, and no manifest shows that this data directory owns the bucket.
    #[error("the object `{CATALOG_KEY}` {why}; to replace it, {REGAIN_BUCKET_OWNERSHIP_ADVICE}")]
    CatalogDamaged {
        /// The decoding error.
        why: ObjectError,
    },
    /// The bucket has no valid catalog, and holds segments of another data directory.
    #[error(
        "the bucket has segments of another data directory, and no sound object `{CATALOG_KEY}`; run \
         `corelog-broker tier restore` into a new directory to recover them, or use an empty prefix"
    )]
    Occupied,
    /// The bucket's catalog has changes that the local one lacks.
    #[error(
        "the local catalog is lost, rebuilt or older than the bucket's, so nothing is uploaded; \
         mount any missing directory, stop this node and run `corelog-broker rebuild-catalog`, or \
         `corelog-broker tier restore` into a new directory; to keep the local catalog and delete \
         what only the bucket has, run `corelog-broker tier discard`; a member of a cluster needs an \
         empty directory and `corelog-broker cluster replace` instead"
    )]
    Outdated,
    /// The store does not support conditional writes: it accepted a write whose condition did not
    /// hold.
    #[error(
        "the store ignores If-Match or If-None-Match; use one that supports conditional writes"
    )]
    Unconditional,
    /// The catalog or a manifest cannot be decoded.
    #[error("the object `{key}` {why}")]
    Object {
        /// The object's key.
        key: String,
        /// The decoding error.
        why: ObjectError,
    },
    /// A manifest is missing or outdated, and no local copy lists the evicted segments.
    #[error("the object `{key}` is missing, damaged or outdated; put it back, or purge the topic")]
    ManifestLost {
        /// The manifest's key.
        key: String,
    },
    /// The bucket and the local files hold different logs.
    #[error(
        "the bucket and the local files differ at offset {offset}; stop this node and run \
         `corelog-broker tier take-over` to adopt a bucket that is only ahead, or add --keep-local to \
         keep the local messages and set the bucket's aside"
    )]
    Diverged {
        /// The offset at which the logs differ.
        offset: u64,
    },
    /// An object and its local file each hold batches that the other has lost.
    #[error(
        "the object `{key}` and its local segment are both damaged, so both are kept; if this \
         persists, delete the object to give up the messages that only it holds"
    )]
    BothDamaged {
        /// The object's key.
        key: String,
    },
    /// The partition was closed meanwhile.
    #[error("the partition is closed")]
    Closed,
    /// The data directory is new, and the bucket holds the data of another directory.
    #[error(
        "this data directory is new, and the bucket has the data of another; to continue with that \
         data, stop this node and run `corelog-broker tier restore` with the same --data and --tier; \
         to start empty, or as a node of a cluster, use an empty prefix"
    )]
    NotRestored,
    /// The data directory is new, and its bucket was not read yet.
    #[error(
        "this data directory is new, and accepts no sends until it has read the bucket, which may \
         have data to restore; check the store, its URL and the event tier_catalog_failed"
    )]
    Unread,
}

impl TierError {
    pub(crate) fn unavailable(why: impl Into<String>) -> Self {
        StoreError::new(StoreErrorKind::Unavailable, why).into()
    }
}
