//! The local copy of a partition's remote manifest.
//!
//! The copy lets a partition open, count and expire its segments without the bucket, and replaces a
//! manifest that the bucket has lost. It may be out of date, because eviction must not wait for it
//! on a full disk.

use std::path::Path;

use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;
use corelog_io::{Disk, File, IoError, Open};

use super::read_blocks;

/// Loads the copy in `dir`. Returns `None` if it is damaged or unreadable.
pub(crate) async fn load<D: Disk>(
    disk: &D,
    dir: &Path,
    incarnation: u64,
) -> Result<Option<PublishedManifest>, IoError> {
    let file = disk.open(&dir.join(MANIFEST_COPY_FILE), Open::default()).await?;
    let len = file.len().await?.min(WHOLE_OBJECT_BYTES_MAX);
    let bytes = read_blocks(&file, 0, len as usize).await?.bytes;
    file.close().await?;
    Ok(PublishedManifest::decode(&bytes, incarnation).ok())
}
