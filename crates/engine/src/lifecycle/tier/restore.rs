//! Rebuilds a data directory from a bucket, without downloading segments. All functions block.
//!
//! The marker of an incomplete restore is made durable first and removed last. A new attempt
//! replaces the files of an interrupted one, unless messages have since been added, and takes the
//! bucket over again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_format::gap_file_name;
use corelog_format::names;
use corelog_format::tier::{CATALOG_KEY, Owner, PublishedManifest, RemoteCatalog};
use corelog_io::{IoError, IoOp};
use corelog_shard::{PartitionId, ShardThread, Unavailable};
use corelog_storage::{Snapshot, TierError, claim_published_manifest, recorded_gaps, take_over};
use futures_lite::future::block_on;

use super::bucket_reader::{
    dry_run_claim_partition, is_manifest_unusable, read_catalog, read_manifest,
    try_map_concurrently,
};
use super::new_data_dir::{self, may_hold_messages};
use super::settings::{Tier, is_embedder_file_name};
use super::{lost_catalog, owner_file};
use crate::catalog::{
    CatalogError, CatalogModel, CatalogSnapshot, MergeSide, PartitionEntry, now_us,
};
use crate::data_dir::lock::{DirLock, LockError};
use crate::data_dir::proven;
use crate::data_dir::{DataDir, durable, list_dir};
use crate::lifecycle::backup_copier::to_io_error;
use crate::lifecycle::error::OpenError;
use crate::topic::STREAMS_MAX;

const INCOMPLETE_MARKER: &str = names::INCOMPLETE_RESTORE_FILE;
const INCOMPLETE_MARKER_TEXT: &str = "This restore is running or was interrupted. Run it again.\n";

/// A completed restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The result for every partition in the bucket's catalog, by id. A partition whose manifest is
    /// unusable gets no directory, and its objects are kept.
    pub partitions: Vec<(PartitionId, Result<RestoredLog, TierError>)>,
    /// The embedder's files that were restored.
    pub files: Vec<String>,
    /// The bucket's catalog was lost or damaged. The partitions were found by their objects, and have new
    /// topics with placeholder names and no retention. The embedder's files are lost.
    pub is_catalog_rebuilt: bool,
    /// Incarnations whose objects stay in the bucket although no partition serves them.
    pub unlisted: Vec<u64>,
    /// The ids of new streams for partitions that are newer than the bucket's catalog. Their topics have
    /// placeholder names and no retention.
    pub placeholder_streams: Vec<u32>,
}

/// A restored partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredLog {
    /// The first retained offset.
    pub start: u64,
    /// The offset of the next append. The former owner may have assigned this and higher offsets to
    /// messages that it did not upload.
    pub end: u64,
    /// The number of segments in the bucket.
    pub segments: usize,
    /// The total size of those segments, in bytes.
    pub bytes: u64,
    /// The number of segments that were already damaged when they were uploaded.
    pub damaged_segments: usize,
    /// The manifest was lost or damaged, and was rebuilt from the objects. The consumer offsets are lost.
    pub is_manifest_rebuilt: bool,
}

/// A restore was not completed. Run it again, with the same directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The directory holds messages, or is neither empty nor an interrupted restore. Nothing was
    /// changed.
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

pub(crate) fn reject_incomplete_restore_or_take_over(dir: &DataDir) -> Result<(), OpenError> {
    match fs::symlink_metadata(dir.root().join(INCOMPLETE_MARKER)) {
        Ok(_) => Err(OpenError::IncompleteRestore { path: dir.root().to_owned() }),
        Err(_) if dir.root().join(super::take_over::INCOMPLETE_MARKER).exists() => {
            Err(OpenError::IncompleteTakeOver { path: dir.root().to_owned() })
        }
        Err(_) => Ok(()),
    }
}

/// Makes `path`, a new or empty directory, the owner of `tier`'s bucket, and fills it with the
/// catalog, the embedder's files and a partition that continues each uploaded log. Open it with the
/// same store. A directory that an engine [reports as new](crate::internal::TierStatus::is_new) is
/// accepted until it has a message.
///
/// A former owner that still runs can no longer change the bucket. Messages that it had not
/// uploaded are lost, and **their offsets are assigned again**.
///
/// # Errors
/// See [`RestoreError`]. Damage to one partition's manifest is reported in [`Restored`] instead.
pub fn restore(path: impl AsRef<Path>, tier: &Tier) -> Result<Restored, RestoreError> {
    restore_into(path.as_ref(), tier, BucketAccess::Owner)
}

/// As [`restore`], but for a recovery drill. Neither this function nor an engine on `path` writes
/// to the bucket, so its owner is not disturbed. The directory serves the messages that the bucket
/// has now, until the owner's retention deletes them. [`take_over`](crate::internal::take_over) can
/// make it the owner later.
///
/// # Errors
/// The errors of [`restore`].
pub fn restore_read_only(path: impl AsRef<Path>, tier: &Tier) -> Result<Restored, RestoreError> {
    restore_into(path.as_ref(), tier, BucketAccess::ReadOnly)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BucketAccess {
    Owner,
    ReadOnly,
}

fn restore_into(path: &Path, tier: &Tier, access: BucketAccess) -> Result<Restored, RestoreError> {
    if ShardThread::is_current() {
        return Err(RestoreError::OnShard);
    }
    let dir = DataDir::create(path)?;
    let tier = &tier.with_retries();
    refuse_if_not_empty(&dir)?;
    let _lock = DirLock::acquire(&dir)?;
    refuse_if_not_empty(&dir)?;
    let (remote, mut restored) = begin_restore(&dir, tier, access)?;
    let catalog = CatalogSnapshot::from_bucket_rows(&remote.rows)?;
    let store = &*tier.store;
    new_data_dir::prepare_for_restore(&dir, tier)?;
    for entry in list_dir(&dir.root().join(names::STREAMS_DIR))? {
        new_data_dir::remove_except_mount_points(&entry.path())?;
    }
    restored.partitions = try_map_concurrently(&catalog.partitions, async |entry| {
        let claimed = match access {
            BucketAccess::Owner => {
                claim_published_manifest(store, entry.incarnation, remote.generation).await
            }
            BucketAccess::ReadOnly => dry_run_claim_partition(tier, entry.incarnation).await,
        };
        match claimed {
            Ok(manifest) => {
                let gaps = recorded_gaps(store, entry.incarnation).await?;
                Ok((entry.id, Ok(create_partition(&dir, entry, manifest, &gaps)?)))
            }
            Err(lost) if is_manifest_unusable(&lost) => Ok((entry.id, Err(lost))),
            Err(error) => Err(RestoreError::from(error)),
        }
    })?;
    for (name, bytes) in remote.files.into_iter().filter(|(name, _)| is_embedder_file_name(name)) {
        owner_file::remove_top_level_entry(&dir, &name)?;
        // These files may hold credentials.
        create_unsynced_file(&dir.root().join(&name), &bytes, 0o600)?;
        restored.files.push(name);
    }
    let owner = Owner { id: remote.owner, sequence: remote.sequence, is_claimed: true };
    match access {
        BucketAccess::Owner => owner_file::record_bucket_ownership(&dir, &owner)?,
        BucketAccess::ReadOnly => owner_file::forbid_bucket_writes(&dir)?,
    }
    sync_file_systems(&dir, &catalog.partitions)?;
    catalog.write(&dir.catalog_path())?;
    owner_file::remove_top_level_entry(&dir, INCOMPLETE_MARKER)?;
    Ok(restored)
}

/// Syncs each file system that holds a partition, or a directory of `dir` above one.
fn sync_file_systems(dir: &DataDir, partitions: &[PartitionEntry]) -> Result<(), IoError> {
    let mut synced_devices = BTreeSet::new();
    let partition_dirs = partitions.iter().map(|entry| dir.partition_dir(entry.id));
    for deepest in partition_dirs.chain([dir.root().join(names::STREAMS_DIR), dir.journal_dir()]) {
        for path in deepest.ancestors().take_while(|it| it.starts_with(dir.root())) {
            let synced = match fs::metadata(path) {
                Ok(found) if synced_devices.insert(found.dev()) => {
                    File::open(path).and_then(|it| Ok(rustix::fs::syncfs(it)?))
                }
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
            synced.map_err(to_io_error(IoOp::Sync, path))?;
        }
    }
    Ok(())
}

/// Reads or rebuilds the bucket's catalog, marks the directory as incomplete, and claims the catalog.
fn begin_restore(
    dir: &DataDir,
    tier: &Tier,
    access: BucketAccess,
) -> Result<(RemoteCatalog, Restored), RestoreError> {
    // List the objects before reading the catalog, so that a partition that a running owner adds
    // meanwhile does not appear unlisted.
    let mut found = block_on(lost_catalog::list_highest_generation_by_incarnation(tier))?;
    let stored = block_on(read_catalog(tier))?;
    let is_catalog_rebuilt = stored.value.is_none();
    let ExtendedCatalog { catalog: mut remote, placeholder_streams } = match stored.value {
        Some(remote) => extend_catalog(tier, remote, found.clone())?,
        None => ExtendedCatalog {
            catalog: rebuild_catalog(tier, &found)?,
            placeholder_streams: Vec::new(),
        },
    };
    retain_incarnations_not_in_catalog(&mut found, &remote);
    let unlisted = found.into_keys().collect();
    let accept = |remote: &RemoteCatalog| {
        Ok::<_, RestoreError>(CatalogSnapshot::from_bucket_rows(&remote.rows)?)
    };
    accept(&remote)?;
    // Write the marker first, so that the former owner is fenced only if this directory is
    // writable.
    durable::create_marker(&dir.root().join(INCOMPLETE_MARKER), INCOMPLETE_MARKER_TEXT)?;
    if access == BucketAccess::Owner {
        let store = &*tier.store;
        if is_catalog_rebuilt || !placeholder_streams.is_empty() {
            block_on(lost_catalog::back_up_catalog(tier, remote.generation))?;
            let written =
                store.put_if(CATALOG_KEY, remote.encode().into(), stored.version.as_ref());
            block_on(written).map_err(TierError::from)?;
        }
        remote = block_on(take_over(store, owner_file::random_owner_id(dir)?, now_us(), accept))?.0;
    }
    Ok((
        remote,
        Restored {
            partitions: Vec::new(),
            files: Vec::new(),
            is_catalog_rebuilt,
            unlisted,
            placeholder_streams,
        },
    ))
}

fn retain_incarnations_not_in_catalog(
    generation_by_incarnation: &mut BTreeMap<u64, u64>,
    catalog: &RemoteCatalog,
) {
    for known in catalog.partitions.iter().map(|it| &it.incarnation).chain(&catalog.ended) {
        generation_by_incarnation.remove(known);
    }
}

/// A catalog that also lists the incarnations that were found only as objects.
struct ExtendedCatalog {
    catalog: RemoteCatalog,
    /// The ids of the streams that were added to the saved catalog for those incarnations.
    placeholder_streams: Vec<u32>,
}

/// Extends the catalog `remote` with the incarnations that were created after it was saved.
fn extend_catalog(
    tier: &Tier,
    remote: RemoteCatalog,
    mut generation_by_incarnation: BTreeMap<u64, u64>,
) -> Result<ExtendedCatalog, RestoreError> {
    let model = CatalogModel::from_bucket_rows(&remote.rows)?;
    let generation = generation_by_incarnation.values().copied().fold(remote.generation, u64::max);
    retain_incarnations_not_in_catalog(&mut generation_by_incarnation, &remote);
    let newer = Vec::from_iter(
        generation_by_incarnation
            .into_keys()
            .filter(|incarnation| model.was_issued_by_newer_catalog(*incarnation)),
    );
    let free =
        Vec::from_iter((0..STREAMS_MAX).filter(|id| !model.has_stream(*id)).take(newer.len()));
    let layout = lost_catalog::infer_topic_layout(tier, &newer, &free)?;
    if layout.partition_incarnations.is_empty() {
        return Ok(ExtendedCatalog { catalog: remote, placeholder_streams: Vec::new() });
    }
    let added =
        CatalogModel::with_placeholder_names(&layout.partition_incarnations, &layout.groups)?;
    let merged = model.merge(&added, MergeSide::Local, &mut |_| MergeSide::Local)?.model;
    let RemoteCatalog { partitions, rows, .. } = CatalogSnapshot::from_model(&merged).to_remote();
    let placeholder_streams = added.stream_infos().iter().map(|stream| stream.id).collect();
    // Clear the owner, as for a rebuilt catalog, because the former owner did not write these rows.
    let catalog =
        RemoteCatalog { owner: 0, generation: generation + 1, partitions, rows, ..remote };
    Ok(ExtendedCatalog { catalog, placeholder_streams })
}

/// Builds a catalog for the incarnations in `generation_by_incarnation` that have a readable batch.
fn rebuild_catalog(
    tier: &Tier,
    generation_by_incarnation: &BTreeMap<u64, u64>,
) -> Result<RemoteCatalog, RestoreError> {
    let incarnations: Vec<u64> = generation_by_incarnation.keys().copied().collect();
    let free = Vec::from_iter((0..STREAMS_MAX).take(incarnations.len()));
    let layout = lost_catalog::infer_topic_layout(tier, &incarnations, &free)?;
    if layout.partition_incarnations.is_empty() {
        // Distinguish a damaged catalog from a missing one in the error.
        let key = CATALOG_KEY.to_owned();
        let why = block_on(tier.store.get(&key))
            .ok()
            .and_then(|(bytes, _)| RemoteCatalog::decode(&bytes).err());
        return Err(why.map_or(TierError::NoCatalog, |why| TierError::Object { key, why }).into());
    }
    let generations = try_map_concurrently(&incarnations, async |incarnation| {
        let manifest = read_manifest(tier, *incarnation).await?.value;
        Ok::<_, TierError>(
            manifest.map_or(0, |it| it.generation).max(generation_by_incarnation[incarnation]),
        )
    })?;
    let generation = generations.into_iter().max().unwrap_or(0) + 1;
    let model =
        CatalogModel::with_placeholder_names(&layout.partition_incarnations, &layout.groups)?;
    Ok(RemoteCatalog { generation, ..CatalogSnapshot::from_model(&model).to_remote() })
}

/// Fails unless the directory is empty, new, or an interrupted restore to which no messages were
/// added. The empty directories of mounted volumes do not count.
fn refuse_if_not_empty(dir: &DataDir) -> Result<(), RestoreError> {
    let is_used = match dir.root().join(INCOMPLETE_MARKER).exists() {
        true => {
            holds_files(&dir.journal_dir())
                || may_hold_messages(&dir.root().join(names::STREAMS_DIR))?
        }
        false => list_dir(dir.root())?.iter().any(|entry| {
            let ours = [names::STREAMS_DIR, names::TRASH_DIR, corelog_format::JOURNAL_DIR];
            let is_ours = ours.iter().any(|name| entry.file_name() == *name);
            entry.path() != dir.lock_path() && (!is_ours || holds_files(&entry.path()))
        }),
    };
    if is_used && !new_data_dir::is_new_data_dir(dir)? {
        Err(RestoreError::NotEmpty { path: dir.root().to_owned() })
    } else {
        Ok(())
    }
}

/// Whether `path` is or contains anything other than directories, or cannot be listed.
fn holds_files(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|it| !it.is_dir())
        || !list_dir(path).is_ok_and(|entries| entries.iter().all(|it| !holds_files(&it.path())))
}

fn create_partition(
    dir: &DataDir,
    entry: &PartitionEntry,
    manifest: PublishedManifest,
    gaps: &[Range<u64>],
) -> Result<RestoredLog, IoError> {
    let log = RestoredLog {
        start: manifest.first_visible_offset(),
        end: manifest.end(),
        segments: manifest.segments.len(),
        bytes: manifest.segments.iter().map(|segment| segment.bytes).sum(),
        damaged_segments: manifest.segments.iter().filter(|segment| segment.is_damaged).count(),
        // A manifest with sequence 1 normally lists no segments. If it lists any, it was rebuilt
        // from the objects.
        is_manifest_rebuilt: manifest.sequence == 1 && !manifest.segments.is_empty(),
    };
    let path = dir.partition_dir(entry.id);
    proven::create_dir_all(&path).map_err(to_io_error(IoOp::CreateDir, &path))?;
    for (name, bytes) in partition_files(entry, manifest, gaps) {
        create_unsynced_file(&path.join(name), &bytes, 0o644)?;
    }
    Ok(log)
}

/// Returns the names and contents of the files of a partition that continues the log in `manifest`.
pub(super) fn partition_files(
    entry: &PartitionEntry,
    manifest: PublishedManifest,
    gaps: &[Range<u64>],
) -> Vec<(String, Vec<u8>)> {
    let start = manifest.start;
    let end = manifest.end();
    let mut files = Snapshot::files_from_bucket(manifest, &entry.retention_and_groups.groups);
    let retained = gaps.iter().filter(|gap| start < gap.end && gap.end <= end);
    files.extend(retained.map(|gap| (gap_file_name(gap), Vec::new())));
    files
}

fn create_unsynced_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IoError> {
    let file = proven::create_new(path, mode);
    file.and_then(|mut file| file.write_all(bytes)).map_err(to_io_error(IoOp::Write, path))
}
