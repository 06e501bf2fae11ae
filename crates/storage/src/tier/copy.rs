//! The local copy of a partition's remote manifest.
//!
//! It lets a partition open, count and expire its segments without the bucket, and replaces a manifest
//! that the bucket has lost. It may lag: on a full disk, eviction must not wait for it.

use std::path::Path;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;
use corelog_io::{BLOCK, Buf, Disk, File, IoError, IoOp, Open, align_up};

/// The copy while it is written.
pub(crate) const TEMPORARY_FILE: &str = "tier-manifest.tmp";

/// Bytes that are read or written at once.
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

/// Replaces the copy atomically. The directory's next sync makes that durable.
pub(crate) async fn store<D: Disk>(
    disk: &D,
    alloc: impl Fn(usize) -> Option<D::Buf>,
    dir: &Path,
    bytes: &[u8],
) -> Result<(), IoError> {
    let temporary = dir.join(TEMPORARY_FILE);
    let file = match disk.open(&temporary, Open { create_new: true, ..Open::default() }).await {
        Err(error) if error.source.kind() == std::io::ErrorKind::AlreadyExists => {
            disk.open(&temporary, Open { write: true, ..Open::default() }).await?
        }
        opened => opened?,
    };
    for (at, piece) in (0..).step_by(PIECE).zip(bytes.chunks(PIECE)) {
        let len = align_up(piece.len() as u64) as usize;
        let busy = || IoError::new(IoOp::Write, &temporary, std::io::ErrorKind::WouldBlock.into());
        let mut buf = alloc(len).ok_or_else(busy)?;
        let (data, padding) = buf.as_mut().split_at_mut(piece.len());
        data.copy_from_slice(piece);
        padding.fill(0);
        file.write_at(buf.freeze(len), at).await?;
    }
    file.set_len(bytes.len() as u64).await?;
    file.sync().await?;
    file.close().await?;
    disk.rename(&temporary, &dir.join(MANIFEST_COPY_FILE)).await
}
