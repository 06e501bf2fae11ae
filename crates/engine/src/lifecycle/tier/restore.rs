//! Rebuilds a data directory from a bucket, without downloading segments. Blocks.
//!
//! The marker of an incomplete restore is the first thing to become durable and the last to go. Another
//! attempt removes what an interrupted one left, and takes the bucket over again.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use corelog_format::tier::{Owner, RemoteCatalog, RemoteManifest};
use corelog_io::task::join_all;
use corelog_io::{IoError, IoOp};
use corelog_shard::{PartitionId, ShardThread, Unavailable};
use corelog_storage::{Snapshot, TierError, claim_partition, take_over};
use futures_lite::future::block_on;

use super::owner_file;
use super::settings::{Tier, is_embedders};
use crate::catalog::{CatalogCopy, CatalogError, Entry, now_us};
use crate::data_dir::lock::{DirLock, LockError};
use crate::data_dir::{DataDir, list, sync_dir};
use crate::lifecycle::copy::{failed, write};
use crate::lifecycle::error::OpenError;

const MARKER: &str = "RESTORE-INCOMPLETE";
const MARKER_TEXT: &str = "This restore is running or was interrupted. Run it again.\n";
/// Manifests that are claimed at a time.
const CLAIMS_AT_ONCE: usize = 32;

/// A completed restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// Every partition of the bucket's catalog, by id. One whose manifest is damaged or lost gets no
    /// directory, and its objects stay.
    pub partitions: Vec<(PartitionId, Result<RestoredLog, TierError>)>,
    /// The embedder's files that were put back.
    pub files: Vec<String>,
}

/// A restored partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredLog {
    /// The first retained offset.
    pub start: u64,
    /// The offset of the next append. The former owner may have given it, and higher ones, to messages
    /// that it did not upload.
    pub end: u64,
    /// Segments in the bucket.
    pub segments: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Those of them that were damaged when they were uploaded.
    pub damaged_segments: usize,
}

/// A restore was not completed. Run it again, with the same directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The directory has entries, and is not an interrupted restore. Nothing was changed.
    #[error("{} is not empty; restore into a new or empty directory", path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is in use.
    #[error("{0}")]
    Lock(#[from] LockError),
    /// The bucket cannot be read or taken over.
    #[error("cannot restore: {0}")]
    Bucket(#[from] TierError),
    /// The bucket's catalog is invalid, or the local one cannot be written.
    #[error("cannot restore: {0}")]
    Catalog(#[from] CatalogError),
    /// A local file cannot be written.
    #[error("cannot restore: {0}")]
    Io(#[from] IoError),
    /// Called on a shard's own thread.
    #[error("{}", Unavailable::OnShard)]
    OnShard,
}

pub(crate) fn refuse_incomplete(dir: &DataDir) -> Result<(), OpenError> {
    match fs::symlink_metadata(dir.root().join(MARKER)) {
        Ok(_) => Err(OpenError::IncompleteRestore { path: dir.root().to_owned() }),
        Err(_) => Ok(()),
    }
}

/// Makes `path`, a new or empty directory, the owner of `tier`'s bucket, and fills it with the catalog,
/// the embedder's files and a partition that continues each uploaded log. Open it with the same store.
///
/// A former owner that still runs can no longer change the bucket. What it had not uploaded is lost, and
/// **those offsets are given out again**.
///
/// # Errors
/// See [`RestoreError`]. Damage to one partition's manifest is reported in [`Restored`] instead.
pub fn restore(path: impl AsRef<Path>, tier: &Tier) -> Result<Restored, RestoreError> {
    if ShardThread::is_current() {
        return Err(RestoreError::OnShard);
    }
    let dir = DataDir::create(path.as_ref())?;
    leftovers(&dir)?;
    let _lock = DirLock::take(&dir)?;
    let (leftovers, marker) = (leftovers(&dir)?, dir.root().join(MARKER));
    let (store, owner) = (&*tier.store, owner_file::new_id(&dir)?);
    // The former owner is only displaced by a directory that can be written.
    let accept = |remote: &RemoteCatalog| {
        let catalog = CatalogCopy::from_remote(&remote.rows)?;
        if !marker.exists() {
            write(&marker, MARKER_TEXT.as_bytes())?;
        }
        sync_dir(dir.root())?;
        Ok::<_, RestoreError>(catalog)
    };
    let (remote, catalog) = block_on(take_over(store, owner, now_us(), accept))?;
    for path in leftovers {
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(failed(IoOp::Remove, &path))?;
    }
    let mut partitions = Vec::with_capacity(catalog.partitions.len());
    for entries in catalog.partitions.chunks(CLAIMS_AT_ONCE) {
        let claim = |entry: &Entry| claim_partition(store, entry.incarnation, remote.generation);
        for (entry, claimed) in entries.iter().zip(block_on(join_all(entries.iter().map(claim)))) {
            let restored = match claimed {
                Ok(manifest) => Ok(create_partition(&dir, entry, manifest)?),
                Err(lost @ (TierError::Object { .. } | TierError::ManifestLost { .. })) => {
                    Err(lost)
                }
                Err(error) => return Err(error.into()),
            };
            partitions.push((entry.id, restored));
        }
    }
    let mut files = Vec::new();
    for (name, bytes) in remote.files.into_iter().filter(|(name, _)| is_embedders(name)) {
        // They may hold credentials.
        create(&dir.root().join(&name), &bytes, 0o600)?;
        files.push(name);
    }
    owner_file::store(&dir, &Owner { id: owner, sequence: remote.sequence, is_claimed: true })?;
    let synced = File::open(dir.root()).and_then(|root| Ok(rustix::fs::syncfs(root)?));
    synced.map_err(failed(IoOp::Sync, dir.root()))?;
    catalog.write(&dir.catalog())?;
    fs::remove_file(&marker).map_err(failed(IoOp::Remove, &marker))?;
    sync_dir(dir.root())?;
    Ok(Restored { partitions, files })
}

/// What an interrupted restore has left in `dir`. Anything else there is an error.
fn leftovers(dir: &DataDir) -> Result<Vec<PathBuf>, RestoreError> {
    let (mut entries, marker) = (list(dir.root())?, dir.root().join(MARKER));
    entries.retain(|entry| {
        !["lost+found", "LOCK", MARKER].iter().any(|name| entry.file_name() == *name)
    });
    match entries.is_empty() || marker.exists() {
        true => Ok(entries.iter().map(fs::DirEntry::path).collect()),
        false => Err(RestoreError::NotEmpty { path: dir.root().to_owned() }),
    }
}

fn create_partition(
    dir: &DataDir,
    entry: &Entry,
    manifest: RemoteManifest,
) -> Result<RestoredLog, IoError> {
    let log = RestoredLog {
        start: manifest.start,
        end: manifest.end(),
        segments: manifest.segments.len(),
        bytes: manifest.segments.iter().map(|segment| segment.bytes).sum(),
        damaged_segments: manifest.segments.iter().filter(|segment| segment.is_damaged).count(),
    };
    let path = dir.partition(entry.id);
    fs::create_dir_all(&path).map_err(failed(IoOp::CreateDir, &path))?;
    for (name, bytes) in Snapshot::restored_files(manifest, &entry.follow.groups) {
        create(&path.join(name), &bytes, 0o644)?;
    }
    Ok(log)
}

/// Creates a file without syncing it.
fn create(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IoError> {
    let file = File::options().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut file| file.write_all(bytes)).map_err(failed(IoOp::Write, path))
}
