//! Deletes the directories of deleted partitions. A directory is renamed into `trash/` and removed
//! on a background thread, so that no catalog change waits for large files to be freed. Only
//! directories that the catalog records as deleted are removed. Files that a symbolic link places
//! outside the data directory are never removed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_format::names::{self, MANIFEST_FILE, PartitionDirEntry, Sibling};
use corelog_io::{IoError, IoOp, sort};
use corelog_shard::PartitionId;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::catalog::{CatalogJobQueue, CatalogModel, CatalogQueueError, EndedIncarnation};
use crate::data_dir::proven;
use crate::data_dir::{DataDir, PartitionDirContents, create_dirs, durable, list_dir, sync_dir};
use crate::observe::EventLogger;

/// The trash of one data directory.
pub(crate) struct Trash {
    dir: DataDir,
    jobs: CatalogJobQueue,
    events: EventLogger,
    stop_requested: Arc<AtomicBool>,
    /// The deletions that are complete and durable, whose tombstones the catalog may drop.
    completed_deletions: Arc<Mutex<Vec<EndedIncarnation>>>,
    removal_thread: Mutex<Option<JoinHandle<()>>>,
}

impl Trash {
    pub(crate) fn new(dir: DataDir, jobs: CatalogJobQueue, events: EventLogger) -> Trash {
        Trash {
            dir,
            jobs,
            events,
            stop_requested: Default::default(),
            completed_deletions: Default::default(),
            removal_thread: Default::default(),
        }
    }

    /// Returns the path in the trash for the directory of `ended`.
    pub(crate) fn path_in_trash(&self, ended: EndedIncarnation) -> PathBuf {
        let EndedIncarnation { id: PartitionId { stream, topic, partition }, incarnation } = ended;
        self.dir.trash_dir().join(names::trash_entry_name(stream, topic, partition, incarnation))
    }

    /// Durably moves a deleted partition's directory to the trash. A directory that cannot be moved
    /// (a link, a mount point, another file system, a full disk) is emptied in place.
    pub(crate) fn discard_partition_dir(
        &self,
        model: &CatalogModel,
        ended: EndedIncarnation,
    ) -> Result<(), IoError> {
        use io::ErrorKind::{AlreadyExists, CrossesDevices, DirectoryNotEmpty, ResourceBusy};
        let from = self.dir.partition_dir(ended.id);
        let is_immovable = |error: &IoError| {
            let kind = error.source.kind();
            error.is_full()
                || matches!(kind, AlreadyExists | CrossesDevices | DirectoryNotEmpty | ResourceBusy)
        };
        if let Some(real) = self.real_path_outside_data_dir(&from) {
            check_no_other_writer(&from)?;
            let left = self.detach_symlinked_directory(model, ended, real)?;
            self.events.log_external_directory_not_deleted(ended.id, &left);
            return Ok(());
        }
        if from.is_symlink() {
            return remove_partition_files_in_place(&from);
        }
        match self.rename_into_trash(&from, &self.path_in_trash(ended)) {
            Err(error) if is_immovable(&error) => remove_partition_files_in_place(&from)?,
            moved => moved?,
        }
        self.dir.remove_empty_parents(ended.id);
        Ok(())
    }

    /// Returns the real path of `dir` if a symbolic link places it outside the data directory.
    fn real_path_outside_data_dir(&self, dir: &Path) -> Option<PathBuf> {
        let root = self.dir.root().canonicalize().ok()?;
        dir.canonicalize().ok().filter(|real| !real.starts_with(root))
    }

    /// Unlinks or renames a partition directory whose files are at `real`, outside the data
    /// directory, and returns their path. The files are kept, because a copy of the data directory
    /// may share them.
    fn detach_symlinked_directory(
        &self,
        model: &CatalogModel,
        ended: EndedIncarnation,
        real: PathBuf,
    ) -> Result<PathBuf, IoError> {
        let EndedIncarnation { id, incarnation } = ended;
        let from = self.dir.partition_dir(id);
        // How many trailing components of `streams/S/topics/T/partitions/P` are no longer needed: 1
        // if the topic still exists, 3 if only the stream does, and 5 if the stream was deleted
        // too.
        let unused = match model.topic_options(id.stream, id.topic) {
            Some(_) => 1,
            None if model.has_stream(id.stream) => 3,
            None => 5,
        };
        let levels: Vec<_> = from.ancestors().take(unused).collect();
        // Remove the highest symbolic link among those levels, unless the link itself is outside
        // the data directory.
        let link = levels.into_iter().rfind(|level| level.is_symlink());
        let link = link.and_then(|link| Some((link, link.parent()?)));
        if let Some((link, parent)) =
            link.filter(|(_, parent)| self.real_path_outside_data_dir(parent).is_none())
        {
            let target = link.canonicalize().unwrap_or(real);
            proven::remove_file(link).map_err(|source| IoError::new(IoOp::Remove, link, source))?;
            if model.has_partition(id) {
                symlink_to_new_sibling_dir(link, &target, incarnation);
            }
            sync_dir(parent)?;
            return Ok(target);
        }
        let to = unused_sibling_path(&from, Sibling::Deleted, incarnation);
        durable::rename(&from, &to)?;
        Ok(to.canonicalize().unwrap_or(to))
    }

    /// Removes the symbolic link of a deleted partition, so that the next partition with this id
    /// does not inherit it.
    pub(crate) fn remove_symlink_to_empty_dir(&self, id: PartitionId) {
        let link = self.dir.partition_dir(id);
        if link.is_symlink()
            && matches!(self.dir.classify_partition_dir(id), Ok(PartitionDirContents::Empty))
        {
            let _ = proven::remove_file(&link);
        }
    }

    /// Renames a directory that the catalog does not record as deleted, and returns its new path.
    /// The engine never removes it from there.
    pub(crate) fn move_aside_and_keep(&self, found: EndedIncarnation) -> Result<PathBuf, IoError> {
        let to = unused_sibling_path(&self.path_in_trash(found), Sibling::Kept, 1);
        let from = self.dir.partition_dir(found.id);
        match self.rename_into_trash(&from, &to) {
            Err(error) if error.source.kind() == io::ErrorKind::CrossesDevices => {
                rename_with_kept_suffix(&from)
            }
            moved => moved.map(|()| to),
        }
    }

    fn rename_into_trash(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        create_dirs(&self.dir.trash_dir())?;
        match durable::rename(from, to) {
            Err(error) if error.is_not_found() && !from.exists() => Ok(()),
            renamed => renamed,
        }
    }

    /// Frees the space of directories that this run has just discarded.
    /// [`Trash::remove_in_background`] completes their deletion.
    pub(crate) fn free_space_now(&self, discarded: &[EndedIncarnation]) {
        for ended in discarded {
            try_remove_tree(&self.path_in_trash(*ended), &self.stop_requested);
        }
        // A file system reuses freed blocks only after it has committed their release, so force a
        // commit.
        let _ = fs::File::open(self.dir.root()).map(rustix::fs::syncfs);
    }

    /// Starts removing `discarded` from the trash in the background. The next startup retries any
    /// failed removal.
    pub(crate) fn remove_in_background(&self, discarded: Vec<EndedIncarnation>) {
        let mut remover = self.removal_thread.lock().unwrap_or_else(PoisonError::into_inner);
        if discarded.is_empty() || self.stop_requested.load(Ordering::Relaxed) {
            return;
        }
        let source =
            |ended: &EndedIncarnation| Some(self.dir.partition_dir(ended.id).parent()?.to_owned());
        let sources: BTreeSet<PathBuf> = sort::into_tree(discarded.iter().filter_map(source));
        let mut work: Vec<_> =
            discarded.into_iter().map(|ended| (ended, self.path_in_trash(ended))).collect();
        let before = remover.take();
        let trash = self.dir.trash_dir();
        let jobs = self.jobs.clone();
        let stop = Arc::clone(&self.stop_requested);
        let removed = Arc::clone(&self.completed_deletions);
        let spawned = thread::Builder::new().name("corelog-trash".to_owned()).spawn(move || {
            if let Some(before) = before {
                let _ = before.join();
            }
            // Sync first: an earlier run may have died before its rename was durable. Otherwise a
            // power cut could bring the directory back without the manifest that identifies it.
            let renamed = sources.iter().chain([&trash]);
            if renamed
                .map(|dir| sync_dir(dir))
                .any(|it| it.is_err_and(|error| !error.is_not_found()))
            {
                return;
            }
            work.retain(|(_, path)| try_remove_tree(path, &stop));
            if sync_dir(&trash).err().is_none_or(|error| error.is_not_found()) {
                let done = work.into_iter().map(|(ended, _)| ended);
                removed.lock().unwrap_or_else(PoisonError::into_inner).extend(done);
                drop_tombstones(&jobs, &removed, &stop);
            }
        });
        *remover = spawned.ok();
    }

    /// Returns the deletions that were completed since the last call.
    pub(crate) fn take_completed_deletions(&self) -> Vec<EndedIncarnation> {
        take_incarnations(&self.completed_deletions)
    }

    /// Stops the background removal after the current file, and waits for its thread.
    pub(crate) fn stop_removal_thread(&self) {
        self.stop_requested.store(true, Ordering::Relaxed);
        let remover = self.removal_thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(remover) = remover {
            let _ = remover.join();
        }
    }
}

impl Drop for Trash {
    fn drop(&mut self) {
        self.stop_removal_thread();
    }
}

/// Makes the catalog drop the tombstones of `removed` now, instead of at its next change.
fn drop_tombstones(
    jobs: &CatalogJobQueue,
    removed: &Arc<Mutex<Vec<EndedIncarnation>>>,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        let removed = Arc::clone(removed);
        if jobs.submit(move |writer| writer.drop_directory_tombstones(take_incarnations(&removed)))
            != Err(CatalogQueueError::Busy)
        {
            break;
        }
        thread::sleep(Duration::from_millis(5));
    }
}

fn take_incarnations(removed: &Mutex<Vec<EndedIncarnation>>) -> Vec<EndedIncarnation> {
    std::mem::take(&mut removed.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Fails if another engine is writing to `dir`, which can happen if the data directory was copied
/// with its symbolic links.
fn check_no_other_writer(dir: &Path) -> Result<(), IoError> {
    let paths = list_dir(dir)?.into_iter().map(|entry| entry.path());
    let logs = paths.filter(|path| names::has_suffix(path, names::LOG_SUFFIX) && path.is_file());
    let Some(active) = logs.max().and_then(|path| fs::File::open(path).ok()) else {
        return Ok(());
    };
    // One of this engine's reads may still hold the lock briefly after the partition was closed.
    for _ in 0..100 {
        if flock(&active, FlockOperation::NonBlockingLockShared) != Err(Errno::WOULDBLOCK) {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(5));
    }
    Err(IoError::new(IoOp::Remove, dir, io::Error::other("another engine is writing to it")))
}

/// Links a purged partition to a new directory next to `old`, so that it stays on the same device.
/// If that is not possible, the partition continues in the data directory.
fn symlink_to_new_sibling_dir(link: &Path, old: &Path, incarnation: u64) {
    let new = unused_sibling_path(old, Sibling::Successor, incarnation);
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    if old.parent().and_then(device) == device(old) && create_dirs(&new).is_ok() {
        let _ = proven::create_symlink(&new, link);
    }
}

/// Renames a partition's directory to `ID.kept-N` in the same parent directory, and returns the new
/// path.
pub(super) fn rename_with_kept_suffix(dir: &Path) -> Result<PathBuf, IoError> {
    let to = unused_sibling_path(dir, Sibling::Kept, 1);
    durable::rename(dir, &to).map(|()| to)
}

/// Returns the path of a sibling of `path`, with `number` or a higher one if that path exists.
fn unused_sibling_path(path: &Path, sibling: Sibling, number: u64) -> PathBuf {
    let mut paths = sibling.paths(path, number);
    paths.find(|path| path.symlink_metadata().is_err()).expect("there are unused names")
}

/// Removes `dir` file by file, so that shutdown can interrupt it. Returns whether the directory is
/// gone.
fn try_remove_tree(dir: &Path, stop: &AtomicBool) -> bool {
    let files = if dir.is_symlink() { Vec::new() } else { list_dir(dir).unwrap_or_default() };
    for file in files {
        if stop.load(Ordering::Relaxed) {
            return false;
        }
        let _ = proven::remove_file(&file.path());
    }
    let removed = if dir.is_dir() { proven::remove_dir_all(dir) } else { proven::remove_file(dir) };
    removed.err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Removes a partition's own files from `dir`. The manifest is removed last, because it identifies
/// the other files after a crash.
fn remove_partition_files_in_place(dir: &Path) -> Result<(), IoError> {
    let is_own = |name: &str| match PartitionDirEntry::classify(name) {
        PartitionDirEntry::Segment(_)
        | PartitionDirEntry::Index(_)
        | PartitionDirEntry::Damaged(_)
        | PartitionDirEntry::Repaired(_)
        | PartitionDirEntry::Gap(_)
        | PartitionDirEntry::Fork(_)
        | PartitionDirEntry::Generation(_)
        | PartitionDirEntry::ManifestCopy
        | PartitionDirEntry::ManifestCopyTemporary
        | PartitionDirEntry::Offsets
        | PartitionDirEntry::OffsetsTemporary
        | PartitionDirEntry::OffsetsPartial
        | PartitionDirEntry::OffsetsLowering
        | PartitionDirEntry::AcceptLoss
        | PartitionDirEntry::TruncateIntent
        | PartitionDirEntry::SegmentCopyIntent
        | PartitionDirEntry::EmptySegmentIntent
        | PartitionDirEntry::Temporary
        | PartitionDirEntry::Quarantine
        | PartitionDirEntry::IggyOffsets
        | PartitionDirEntry::IggyMetadata => true,
        PartitionDirEntry::Manifest | PartitionDirEntry::Unknown => false,
    };
    durable::remove_matching(dir, is_own)?;
    durable::remove_matching(dir, |name| name == MANIFEST_FILE)?;
    // This fails for a symbolic link or a mount point, as intended: a purged partition then stays
    // on the same device.
    let _ = proven::remove_dir(dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A purged partition continues in the same directory, and must inherit nothing.
    #[test]
    fn emptying_a_partition_in_place_removes_all_of_its_files_and_no_others() {
        let dir = tempfile::tempdir().unwrap();
        let own = [
            "00000000000000000000.log",
            "00000000000000000005-9.fork",
            "manifest",
            "accept-loss",
            "cut.tmp",
            "unlink.tmp",
            "segment.tmp",
            "repair.tmp",
            "decision.record.tmp",
        ];
        for name in own.iter().chain(&["notes.fork"]) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        remove_partition_files_in_place(dir.path()).unwrap();
        let left = Vec::from_iter(list_dir(dir.path()).unwrap().iter().map(|it| it.file_name()));
        assert_eq!(left, ["notes.fork"]);
    }
}
