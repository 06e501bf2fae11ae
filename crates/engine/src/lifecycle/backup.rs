//! Copies a running engine's data directory. All functions block.
//!
//! A marker file flags the backup as incomplete: it is made durable first and removed last. Until
//! the end, the backup's catalog is an invalid file, so that older releases, which do not know the
//! marker, also refuse to open the directory. If messages are missing from the source, everything
//! else is copied and the marker is kept.

mod holes;
mod lock;
mod options;
mod partition;
mod progress;
mod remote;
mod shortfall;

pub(crate) use lock::{BackupGuard, BackupLock};
pub use options::BackupOptions;
pub(crate) use partition::FoundDamage;
pub use progress::BackupProgress;
pub(super) use progress::ProgressCounters;
pub use shortfall::{Expected, Shortfall};

use std::cell::OnceCell;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;

use corelog_format::names::{self, DataDirEntry};
use corelog_format::tier::{OWNER_FILE, RemoteManifest};
use corelog_format::{INCOMPLETE_BACKUP_FILE, JOURNAL_DIR, Manifest, SLOT_LEN, segment_file_name};
use corelog_io::store::StoreError;
use corelog_io::{IoError, IoOp};
use corelog_shard::{Call, Client, ControlError, PartitionId, Unavailable};
use corelog_storage::{AppendError, LogError, MANIFEST_FILE, Snapshot};

use self::partition::PartitionBackup;
use super::backup_copier::{Copier, to_io_error, write_new_file};
use super::error::OpenError;
use super::tier::owner_file;
use super::tier::settings::Tier;
use crate::catalog::{
    CatalogError, CatalogJobQueue, CatalogModel, CatalogQueueError, CatalogSnapshot, PartitionEntry,
};
use crate::data_dir::volumes::Volumes;
use crate::data_dir::{DataDir, create_dirs, durable, list_dir, proven, sync_dir};
use crate::lifecycle::reconcile::PartitionReconciler;
use crate::limits::BUSY_RETRY_DELAY;

/// The maximum number of concurrent snapshot requests. Each one flushes a partition.
const SNAPSHOTS_IN_FLIGHT_MAX: usize = 64;

/// The backup fails if replication has interrupted this many attempts.
const ATTEMPTS_MAX: usize = 4;

const INCOMPLETE_MARKER_TEXT: &str = "This backup is being written, was interrupted or lacks messages. \
    Use it only if the backup command has reported that everything else was saved.\n";

/// A completed backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// The backup's directory, as an absolute path.
    pub path: PathBuf,
    /// The number of partitions in the backup.
    pub partitions: usize,
    /// The bytes of sealed segments that the backup shares with the engine through hard links.
    pub linked_bytes: u64,
    /// Bytes that were copied.
    pub copied_bytes: u64,
    /// Bytes that were downloaded from the bucket: evicted, missing or damaged segments.
    pub downloaded_bytes: u64,
    /// The number of evicted messages that are only in the bucket, and not in this backup.
    pub omitted_messages: u64,
    /// The size of the omitted messages in bytes. It is a lower bound if only part of an object
    /// is omitted, or if a partition's `tier-manifest` is outdated, as on a full disk.
    pub omitted_bytes: u64,
    /// Whether the backup is inside the data directory. It then shares the directory's fate, and
    /// takes space from it.
    pub is_inside_data_dir: bool,
    /// Whether the backup accepts no appends until it has taken over its bucket.
    pub needs_take_over: bool,
}

/// What a backup must hold, and where it can get what the data directory lacks.
pub(crate) struct BackupSettings {
    pub(crate) options: BackupOptions,
    pub(crate) tier: Option<Tier>,
    pub(crate) expected: Expected,
}

/// A backup was not completed. If its directory was created, it is marked as incomplete; delete it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The destination is not empty. Nothing was written.
    #[error("{} is not empty; back up to a new or empty directory", path.display())]
    NotEmpty {
        /// The destination.
        path: PathBuf,
    },
    /// The destination is in a directory that the engine manages. Nothing was written.
    #[error("{} is among the engine's own files; choose another directory", path.display())]
    InsideData {
        /// The destination.
        path: PathBuf,
    },
    /// The destination's file system is too small. The destination was left empty.
    #[error(
        "the backup needs {needed_bytes} bytes in {}, but only {free_bytes} bytes are free",
        path.display()
    )]
    NoSpace {
        /// The destination.
        path: PathBuf,
        /// An estimate of the backup's size.
        needed_bytes: u64,
        /// The free space of the destination's file system.
        free_bytes: u64,
    },
    /// Another backup of this engine is running. Nothing was written.
    #[error("another backup is running; retry when it has finished")]
    Running,
    /// A partition cannot be read.
    #[error("cannot back up {partition}: {why}")]
    Partition {
        /// The partition.
        partition: PartitionId,
        /// The cause.
        #[source]
        why: ControlError,
    },
    /// A file could not be read or written.
    #[error("the backup failed: {0}")]
    Io(#[from] IoError),
    /// The backup's catalog could not be written.
    #[error("the backup failed: {0}")]
    Catalog(#[from] CatalogError),
    /// The engine was closed.
    #[error("the engine was closed before the backup was complete")]
    Closed,
    /// A blocking call was made on a shard's thread. The backup continues.
    #[error("{}", Unavailable::OnShard)]
    OnShard,
    /// The backup needs evicted segments, but no object store is configured.
    #[error("{partition} has messages that are only in a bucket, and no tier is configured")]
    NoTier {
        /// The partition.
        partition: PartitionId,
    },
    /// The backup could not read from the object store.
    #[error("the backup failed: {0}; retry when the store is available")]
    Store(#[from] StoreError),
    /// The data directory lacks messages that were neither deleted nor accepted as lost. Everything else
    /// was saved, and the backup opens once `marker` is removed.
    #[error("the backup is incomplete: {shortfall}. Everything else was saved; to use it anyway, remove {}", marker.display())]
    Incomplete {
        /// The data that the backup lacks.
        shortfall: Shortfall,
        /// The file that marks the backup as incomplete.
        marker: PathBuf,
    },
    /// A replica has deleted or reopened a partition in order to rejoin its cluster, or has
    /// truncated or repaired one during each attempt.
    #[error(
        "a truncation or replication has changed a partition during each attempt of the backup; repeat \
         it, or in a cluster back up another node"
    )]
    Overtaken,
}

pub(crate) fn reject_incomplete_backup(dir: &DataDir) -> Result<(), OpenError> {
    match fs::symlink_metadata(dir.root().join(INCOMPLETE_BACKUP_FILE)) {
        Ok(_) => Err(OpenError::IncompleteBackup { path: dir.root().to_owned() }),
        Err(_) => Ok(()),
    }
}

/// Copies the data directory to `to`.
pub(crate) fn back_up(
    reconciler: &PartitionReconciler,
    to: &Path,
    client: &Client,
    jobs: &CatalogJobQueue,
    settings: &BackupSettings,
    guard: &BackupGuard,
    damage: &mut FoundDamage,
) -> Result<BackupReport, BackupError> {
    let to = create_destination(reconciler.dir(), to)?;
    for _ in 0..ATTEMPTS_MAX {
        match attempt_backup(reconciler, &to, client, jobs, settings, guard, damage) {
            // Copying only the changed partition again would show it at a later instant.
            Err(BackupError::Overtaken) if !guard.is_abandoned() => {
                let markers = [INCOMPLETE_BACKUP_FILE, names::CATALOG_FILE];
                durable::remove_matching(to.root(), |name| markers.iter().all(|it| name != *it))?;
            }
            result => return result,
        }
    }
    Err(BackupError::Overtaken)
}

fn attempt_backup(
    reconciler: &PartitionReconciler,
    to: &DataDir,
    client: &Client,
    jobs: &CatalogJobQueue,
    settings: &BackupSettings,
    guard: &BackupGuard,
    damage: &mut FoundDamage,
) -> Result<BackupReport, BackupError> {
    let from = reconciler.dir();
    let expected = &settings.expected;
    let shards = client.shards().clone();
    // The catalog cannot change between its copy and the instant that the partitions show.
    let (catalog, barrier) = query_catalog_model(jobs, move |model| {
        (CatalogSnapshot::from_model(model), shards.raise_snapshot_barrier())
    })?;
    let mut report = BackupReport {
        path: to.root().to_owned(),
        partitions: catalog.partitions.len(),
        linked_bytes: 0,
        copied_bytes: 0,
        downloaded_bytes: 0,
        omitted_messages: 0,
        omitted_bytes: 0,
        is_inside_data_dir: is_inside(to.root(), from.root()),
        needs_take_over: false,
    };
    let mut shortfall = Shortfall { missing: Vec::new(), warning: expected.warning.clone() };
    let is_cancelled = || jobs.is_closed() || guard.is_abandoned();
    let mut is_untiered = false;
    let store_error = OnceCell::new();
    let lost_object = OnceCell::new();
    let copy_files = || -> Result<(), BackupError> {
        let mut snapshots = Vec::with_capacity(catalog.partitions.len());
        for entries in catalog.partitions.chunks(SNAPSHOTS_IN_FLIGHT_MAX) {
            snapshots.extend(take_snapshots(client, entries, |entry| {
                was_partition_never_used(reconciler, jobs, entry)
            })?);
        }
        if barrier.is_revoked() {
            return Err(BackupError::Overtaken);
        }
        drop(barrier);
        // Without a partition, nothing shows that tiering is turned off.
        is_untiered = snapshots.iter().any(Option::is_some)
            && snapshots.iter().flatten().all(Snapshot::is_independent_of_bucket);
        let mut total_bytes = 0;
        let mut needed_bytes = 0;
        for (entry, snapshot) in catalog.partitions.iter().zip(&snapshots) {
            let Some(snapshot) = snapshot else { continue };
            let bytes = partition::bytes_to_save(snapshot, settings.options);
            let is_linked = settings.options.link
                && device_of(&from.partition_dir(entry.id)) == device_of(to.root());
            total_bytes += bytes;
            needed_bytes += bytes - if is_linked { partition::sealed_bytes(snapshot) } else { 0 };
        }
        refuse_if_too_large(from, to, needed_bytes)?;
        // These files, such as the users, must be of the same time as the catalog.
        let mut copier = Copier::new(&is_cancelled);
        copy_top_level_files(&mut copier, from, to)?;
        report.copied_bytes += copier.copied_bytes;
        guard.progress().restart(total_bytes);
        for (entry, snapshot) in catalog.partitions.iter().zip(snapshots) {
            let backup = PartitionBackup {
                entry,
                committed: expected.committed.get(&entry.incarnation).cloned().unwrap_or_default(),
                from: &from.partition_dir(entry.id),
                to: &to.partition_dir(entry.id),
                settings,
                store_error: &store_error,
                lost_object: &lost_object,
                is_cancelled: &is_cancelled,
                progress: guard.progress(),
            };
            let missing = match snapshot {
                Some(snapshot) => backup.run(snapshot, &mut report, damage)?,
                None => {
                    create_empty_partition(entry.incarnation, backup.to)?;
                    Vec::from_iter(Some(backup.committed).filter(|it| !it.is_empty()))
                }
            };
            shortfall.missing.extend(missing.into_iter().map(|it| (entry.id, it)));
        }
        Ok(())
    };
    let copied = copy_files();
    // Once this engine is closed, another engine may change the source files.
    if jobs.is_closed() {
        return Err(BackupError::Closed);
    }
    if guard.is_abandoned() {
        return Err(BackupError::Overtaken);
    }
    copied?;
    if settings.options.refer_to_bucket && !is_untiered {
        owner_file::mark_backup_as_non_owner(from, to)?;
    }
    report.needs_take_over = to.root().join(OWNER_FILE).exists();
    // What is absent from another directory at that path proves nothing.
    proven::check_dir(from.root()).map_err(to_io_error(IoOp::Read, from.root()))?;
    catalog.write(&to.catalog_path())?;
    let marker = to.root().join(INCOMPLETE_BACKUP_FILE);
    if shortfall != Shortfall::default() {
        let store_warning =
            store_error.get().map(|it| format!("the bucket could not be read: {it}"));
        let object_warning = lost_object.get().map(|object| {
            format!(
                "{object} is missing or damaged, so check the tier's URL, put the object back, or \
                 review the loss with `corelog-broker losses --full`"
            )
        });
        shortfall.warning = shortfall.warning.or(store_warning).or(object_warning);
        sync_dir(to.root())?;
        return Err(BackupError::Incomplete { shortfall, marker });
    }
    durable::remove(&marker)?;
    Ok(report)
}

fn device_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|it| it.dev())
}

/// Fails unless `log_bytes` and a margin fit into `to`, which is then emptied so that it can be used
/// again.
fn refuse_if_too_large(from: &DataDir, to: &DataDir, log_bytes: u64) -> Result<(), BackupError> {
    let path = to.root().to_owned();
    let Some(volume) = Volumes::new(Vec::new(), vec![path.clone()]).measure().pop() else {
        return Ok(());
    };
    // Indexes need about 1 %. The engine's own disk must also keep space for appends, because
    // retention waits for the backup.
    let is_shared = device_of(from.root()) == device_of(&path);
    let margin = if is_shared { log_bytes.min(volume.total_bytes / 10) } else { log_bytes / 100 };
    let needed_bytes = log_bytes + margin;
    if needed_bytes <= volume.free_bytes {
        return Ok(());
    }
    durable::remove(&to.catalog_path())?;
    durable::remove(&path.join(INCOMPLETE_BACKUP_FILE))?;
    Err(BackupError::NoSpace { path, needed_bytes, free_bytes: volume.free_bytes })
}

/// Whether the existing directory `path` is below `root`, by whatever links or mounts either is named.
fn is_inside(path: &Path, root: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    id(root).is_some_and(|root| resolve_symlinks(path).ancestors().any(|it| id(it) == Some(root)))
}

/// Creates the destination and marks it as incomplete.
fn create_destination(from: &DataDir, to: &Path) -> Result<DataDir, BackupError> {
    let path = std::path::absolute(to).map_err(to_io_error(IoOp::CreateDir, to))?;
    let target = resolve_symlinks(&path);
    let root = resolve_symlinks(from.root());
    if [names::STREAMS_DIR, names::TRASH_DIR, JOURNAL_DIR]
        .iter()
        .any(|own| target.starts_with(resolve_symlinks(&root.join(own))))
    {
        return Err(BackupError::InsideData { path });
    }
    if !list_dir(&path)?.is_empty() {
        return Err(BackupError::NotEmpty { path });
    }
    let is_new = !path.exists();
    let to = DataDir::create(&path)?;
    write_new_file(&to.root().join(INCOMPLETE_BACKUP_FILE), INCOMPLETE_MARKER_TEXT.as_bytes())?;
    if let (true, Ok(source)) = (is_new, fs::metadata(from.root())) {
        // Give the backup the source's permissions, if the file system supports them.
        let _ = fs::set_permissions(to.root(), source.permissions());
    }
    sync_dir(to.root())?;
    durable::create_marker(&to.catalog_path(), INCOMPLETE_MARKER_TEXT)?;
    Ok(to)
}

/// Returns `path` with the symbolic links in its existing prefix resolved.
fn resolve_symlinks(path: &Path) -> PathBuf {
    let resolve = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// Reads the catalog on the catalog's thread. No change is then half applied, and every partition in
/// it has been opened.
fn query_catalog_model<T: Send + 'static>(
    jobs: &CatalogJobQueue,
    read: impl Fn(&CatalogModel) -> T + Clone + Send + 'static,
) -> Result<T, BackupError> {
    loop {
        let (done, copy) = oneshot::channel();
        let read = read.clone();
        match jobs.submit(move |writer| drop(done.send(read(&writer.model())))) {
            Ok(()) => return copy.recv().map_err(|_| BackupError::Closed),
            Err(CatalogQueueError::Busy) => thread::sleep(BUSY_RETRY_DELAY),
            Err(CatalogQueueError::Closed) => return Err(BackupError::Closed),
        }
    }
}

/// Whether the partition was never used: neither the catalog, the journals nor its files show that
/// its creation was completed.
fn was_partition_never_used(
    reconciler: &PartitionReconciler,
    jobs: &CatalogJobQueue,
    &PartitionEntry { id, incarnation, .. }: &PartitionEntry,
) -> bool {
    let is_blank = |file: &fs::DirEntry| {
        file.metadata().is_ok_and(|metadata| metadata.len() <= 2 * SLOT_LEN as u64)
            && fs::read(file.path())
                .is_ok_and(|bytes| is_left_by_interrupted_creation(&bytes, incarnation))
    };
    query_catalog_model(jobs, move |model| model.is_directory_creation_pending(incarnation))
        .unwrap_or(false)
        && !reconciler.journals().partitions_to_replay.contains(&id)
        && list_dir(&reconciler.dir().partition_dir(id))
            .is_ok_and(|files| files.iter().all(is_blank))
}

/// Whether `bytes` is what an interrupted partition creation leaves in a file: zeros, or only the
/// first slot of an empty log's manifest.
fn is_left_by_interrupted_creation(bytes: &[u8], incarnation: u64) -> bool {
    let (first, second) = bytes.split_at(SLOT_LEN.min(bytes.len()));
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let is_empty_log = matches!(Manifest::pick(first, second), Ok(Some((it, _))) if it.incarnation == incarnation && it.mark.next_offset == 0);
    is_zero(second) && (is_zero(first) || is_empty_log)
}

fn create_empty_partition(incarnation: u64, to: &Path) -> Result<(), IoError> {
    create_dirs(to)?;
    let empty = RemoteManifest { incarnation, ..RemoteManifest::default() };
    for (name, bytes) in Snapshot::restored_files(empty, &[]) {
        if name == MANIFEST_FILE || name == segment_file_name(0) {
            write_new_file(&to.join(name), &bytes)?;
        }
    }
    sync_dir(to)
}

/// Takes a snapshot of each partition. An entry is `None` for an unused partition whose directory
/// cannot be created, as on a full disk.
fn take_snapshots(
    client: &Client,
    entries: &[PartitionEntry],
    is_unused: impl Fn(&PartitionEntry) -> bool,
) -> Result<Vec<Option<Snapshot>>, BackupError> {
    let calls: Vec<_> = entries.iter().map(|entry| (entry, client.snapshot(entry.id))).collect();
    let take = |(entry, call): (&PartitionEntry, _)| match await_snapshot(client, entry.id, call) {
        Err(BackupError::Partition { .. }) if is_unused(entry) => Ok(None),
        snapshot => snapshot.map(Some),
    };
    calls.into_iter().map(take).collect()
}

/// Waits for `call`, and repeats it while the partition is busy. Replication may revoke the snapshot,
/// because a replica cannot rejoin its cluster until it has changed its log.
fn await_snapshot(
    client: &Client,
    partition: PartitionId,
    mut call: Call<Box<Snapshot>, ControlError>,
) -> Result<Snapshot, BackupError> {
    loop {
        match call.wait() {
            Ok(snapshot) => {
                snapshot.allow_revocation();
                return Ok(*snapshot);
            }
            // `Closed` comes from a partition that is being reopened.
            Err(
                ControlError::Unavailable(Unavailable::Busy)
                | ControlError::Log(LogError::Unusable(AppendError::Closed)),
            ) => thread::sleep(BUSY_RETRY_DELAY),
            Err(ControlError::Unavailable(Unavailable::Closed)) => return Err(BackupError::Closed),
            Err(why) => return Err(BackupError::Partition { partition, why }),
        }
        call = client.snapshot(partition);
    }
}

/// Copies the other regular files at the top of the data directory, such as a broker's credentials.
fn copy_top_level_files(
    copier: &mut Copier<'_>,
    from: &DataDir,
    to: &DataDir,
) -> Result<(), IoError> {
    for entry in list_dir(from.root())? {
        let name = entry.file_name();
        let path = entry.path();
        let is_copied = match DataDirEntry::classify(&name) {
            DataDirEntry::Clock
            | DataDirEntry::Credentials
            | DataDirEntry::OldCredentials
            | DataDirEntry::Incomplete
            | DataDirEntry::Scrub
            | DataDirEntry::AutoJournal
            | DataDirEntry::Unknown => true,
            // Outside a broker, a regular file with one of these names may be the embedder's.
            DataDirEntry::Cluster => true,
            DataDirEntry::Temporary => !corelog_format::names::is_reserved_name(&name),
            // A backup inherits neither the identity of this directory nor decisions about it.
            DataDirEntry::Lock
            | DataDirEntry::ControlSocket
            | DataDirEntry::ClusterNode
            | DataDirEntry::TierRecord
            | DataDirEntry::TierDecision => false,
            // A backup writes these itself, or does not need them.
            DataDirEntry::Catalog
            | DataDirEntry::CatalogReserve
            | DataDirEntry::OldCatalog
            | DataDirEntry::Streams
            | DataDirEntry::Journal
            | DataDirEntry::Trash
            | DataDirEntry::Reserved => false,
        };
        if is_copied && path.is_file() {
            match copier.copy_file(&path, &to.root().join(name), None) {
                // The source was a temporary file that has been renamed since the listing.
                Err(error) if error.is_not_found() && !path.exists() => {}
                copied => copied?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use corelog_format::Mark;

    use super::*;

    #[test]
    fn a_half_written_manifest_of_an_empty_log_means_partition_creation_was_interrupted() {
        let slot = |next_offset| {
            let mark = Mark { segment: next_offset, next_offset, ..Mark::default() };
            Manifest { sequence: 1, incarnation: 7, first_offset: 0, adopted_end: 0, mark }.encode()
        };
        let half = [slot(0), [0; SLOT_LEN]].concat();
        assert!(
            is_left_by_interrupted_creation(&half, 7)
                && is_left_by_interrupted_creation(&[], 7)
                && !is_left_by_interrupted_creation(&half, 8)
        );
        assert!(!is_left_by_interrupted_creation(&[slot(0), slot(0)].concat(), 7));
        assert!(!is_left_by_interrupted_creation(&[slot(1), [0; SLOT_LEN]].concat(), 7));
    }
}
