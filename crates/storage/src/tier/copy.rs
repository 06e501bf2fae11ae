//! The local copy of a partition's remote manifest.
//!
//! It lets a partition open, count and expire its segments without the bucket, and replaces a manifest
//! that the bucket has lost. It may lag: on a full disk, eviction must not wait for it.

use std::path::Path;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;
use corelog_io::{BLOCK, Disk, File, IoError, Open, align_up};

/// The copy while it is written.
pub(crate) const TEMPORARY_FILE: &str = "tier-manifest.tmp";

/// Bytes that are read at once.
const PIECE: usize = 16 * BLOCK;

/// The copy in `dir`; `None` if it is damaged or unreadable.
pub(crate) async fn load<D: Disk>(
    disk: &D,
    dir: &Path,
    incarnation: u64,
) -> Result<Option<RemoteManifest>, IoError> {
    let file = disk.open(&dir.join(MANIFEST_COPY_FILE), Open::default()).await?;
    let (len, mut bytes) = (file.len().await?.min(WHOLE_OBJECT_BYTES_MAX), Vec::new());
    for at in (0..len).step_by(PIECE) {
        match file.read_at(at, PIECE.min(align_up(len - at) as usize)).await {
            Ok(piece) => bytes.extend_from_slice(piece.as_ref()),
            Err(error) if error.is_unreadable() => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    file.close().await?;
    Ok(RemoteManifest::decode(&bytes, incarnation).ok())
}
