//! Why tiered storage cannot proceed.

use corelog_format::tier::{CATALOG_KEY, ObjectError};
use corelog_io::IoError;
use corelog_io::store::StoreError;

/// Why something was not uploaded, published, evicted or deleted. Local data is not affected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TierError {
    /// A request to the store failed.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The local disk failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// Another data directory owns the bucket, or a newer copy of this one.
    #[error(
        "another data directory owns the bucket, so this one only reads it; use an empty prefix, \
         or restore from the bucket into a new directory"
    )]
    Fenced,
    /// The bucket has no catalog, although one was expected.
    #[error("the bucket has no object `{CATALOG_KEY}`; check its name and prefix")]
    NoCatalog,
    /// The store accepted a write whose condition did not hold.
    #[error(
        "the store ignores If-Match or If-None-Match; use one that supports conditional writes"
    )]
    Unconditional,
    /// The catalog or a manifest cannot be decoded.
    #[error("the object `{key}` {why}")]
    Object {
        /// Its key.
        key: String,
        /// What is wrong.
        why: ObjectError,
    },
    /// A manifest is missing or outdated, and no local copy lists the evicted segments.
    #[error("the object `{key}` is missing, damaged or outdated; put it back, or purge the topic")]
    ManifestLost {
        /// Its key.
        key: String,
    },
    /// The bucket and the local files hold different logs.
    #[error(
        "the bucket and the local files differ at offset {offset}; restore from the bucket into a \
         new directory, or purge the topic"
    )]
    Diverged {
        /// Where they differ.
        offset: u64,
    },
    /// The partition was closed meanwhile.
    #[error("the partition is closed")]
    Closed,
}
