//! Deletes the directories of deleted partitions. A directory is renamed into `trash/` and removed
//! on a background thread, so that no catalog change waits for large files to be freed. Only what
//! the catalog records as deleted is ever removed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_format::{parse_file_name, parse_gap_file_name};
use corelog_io::{IoError, IoOp};
use corelog_shard::PartitionId;
use corelog_storage::MANIFEST_FILE;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::catalog::Ended;
use crate::data_dir::{Contents, DataDir, create_dirs, list, sync_dir};

/// What a partition's directory holds besides segments, gap records and the manifest.
const OWN_NAMES: [&str; 4] = ["consumer_offsets", "consumer_offsets.tmp", "offsets", "quarantine"];

/// The trash of one data directory.
pub(crate) struct Trash {
    dir: DataDir,
    stop: Arc<AtomicBool>,
    /// Deletions that are complete and durable, which the catalog may forget.
    removed: Arc<Mutex<Vec<Ended>>>,
    remover: Mutex<Option<JoinHandle<()>>>,
}

impl Trash {
    pub(crate) fn new(dir: DataDir) -> Trash {
        Trash { dir, stop: Arc::default(), removed: Arc::default(), remover: Mutex::default() }
    }

    /// Where the directory of `ended` waits for its removal.
    pub(crate) fn path(&self, ended: Ended) -> PathBuf {
        let Ended { id: PartitionId { stream, topic, partition }, incarnation } = ended;
        self.dir.trash().join(format!("{stream}-{topic}-{partition}-{incarnation}"))
    }

    /// Clears the place of a deleted partition, durably. A directory that cannot be moved (a link, a
    /// mount point, another file system, a full disk) is emptied where it is.
    pub(crate) fn discard(&self, ended: Ended) -> Result<(), IoError> {
        use io::ErrorKind::{AlreadyExists, CrossesDevices, DirectoryNotEmpty, ResourceBusy};
        let from = self.dir.partition(ended.id);
        let is_immovable = |error: &IoError| {
            let kind = error.source.kind();
            error.is_full()
                || matches!(kind, AlreadyExists | CrossesDevices | DirectoryNotEmpty | ResourceBusy)
        };
        self.check_unshared(&from)?;
        if from.is_symlink() {
            return empty_in_place(&from);
        }
        match self.rename(&from, &self.path(ended)) {
            Err(error) if is_immovable(&error) => empty_in_place(&from)?,
            moved => moved?,
        }
        self.dir.remove_empty_above(ended.id);
        Ok(())
    }

    /// Fails if `dir` is linked from outside the data directory and another engine writes to it, as
    /// after a copy that kept the links.
    fn check_unshared(&self, dir: &Path) -> Result<(), IoError> {
        match (dir.canonicalize(), self.dir.root().canonicalize()) {
            (Ok(real), Ok(root)) if !real.starts_with(&root) => {}
            _ => return Ok(()),
        }
        let paths = list(dir)?.into_iter().map(|entry| entry.path());
        let logs = paths.filter(|path| path.extension() == Some("log".as_ref()) && path.is_file());
        let Some(active) = logs.max().and_then(|path| fs::File::open(path).ok()) else {
            return Ok(());
        };
        // A read of our own may hold the lock for a moment after the close.
        for _ in 0..100 {
            if flock(&active, FlockOperation::NonBlockingLockShared) != Err(Errno::WOULDBLOCK) {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(5));
        }
        Err(IoError::new(IoOp::Remove, dir, io::Error::other("another engine writes to it")))
    }

    /// Removes the link of a deleted partition, so that it does not pass to the next owner of the id.
    pub(crate) fn unlink_emptied(&self, id: PartitionId) {
        let link = self.dir.partition(id);
        if link.is_symlink() && matches!(self.dir.contents(id), Ok(Contents::Nothing)) {
            let _ = fs::remove_file(link);
        }
    }

    /// Moves a directory that the catalog does not record as deleted to a name that is never
    /// removed, and returns that path.
    pub(crate) fn keep(&self, found: Ended) -> Result<PathBuf, IoError> {
        let mut names =
            (1_u64..).map(|copy| self.path(found).with_extension(format!("kept-{copy}")));
        let to = names.find(|path| !path.exists()).expect("there are unused names");
        self.rename(&self.dir.partition(found.id), &to)?;
        Ok(to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        let trash = self.dir.trash();
        create_dirs(&trash)?;
        match fs::rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !from.exists() => {
                return Ok(());
            }
            renamed => renamed.map_err(|source| IoError::new(IoOp::Rename, from, source))?,
        }
        sync_dir(&trash)?;
        from.parent().map_or(Ok(()), sync_dir)
    }

    /// Starts to remove `discarded` from the trash. The next startup retries what fails.
    pub(crate) fn remove(&self, discarded: Vec<Ended>) {
        let mut remover = self.remover.lock().unwrap_or_else(PoisonError::into_inner);
        if discarded.is_empty() || self.stop.load(Ordering::Relaxed) {
            return;
        }
        let mut work: Vec<_> =
            discarded.into_iter().map(|ended| (ended, self.path(ended))).collect();
        let (before, trash) = (remover.take(), self.dir.trash());
        let (stop, removed) = (Arc::clone(&self.stop), Arc::clone(&self.removed));
        let spawned = thread::Builder::new().name("corelog-trash".to_owned()).spawn(move || {
            if let Some(before) = before {
                let _ = before.join();
            }
            work.retain(|(_, path)| remove_tree(path, &stop));
            if sync_dir(&trash).err().is_none_or(|error| error.is_not_found()) {
                let mut removed = removed.lock().unwrap_or_else(PoisonError::into_inner);
                removed.extend(work.into_iter().map(|(ended, _)| ended));
            }
        });
        *remover = spawned.ok();
    }

    /// The deletions that were completed since the last call.
    pub(crate) fn removed(&self) -> Vec<Ended> {
        std::mem::take(&mut self.removed.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stops the removal between two files.
    pub(crate) fn close(&self) {
        self.stop.store(true, Ordering::Relaxed);
        let remover = self.remover.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(remover) = remover {
            let _ = remover.join();
        }
    }
}

impl Drop for Trash {
    fn drop(&mut self) {
        self.close();
    }
}

/// Removes `dir` file by file, so that a close need not wait for all of it. True if it is gone.
fn remove_tree(dir: &Path, stop: &AtomicBool) -> bool {
    let files = if dir.is_symlink() { Vec::new() } else { list(dir).unwrap_or_default() };
    for file in files {
        if stop.load(Ordering::Relaxed) {
            return false;
        }
        let _ = fs::remove_file(file.path());
    }
    remove(dir).is_ok()
}

/// Removes a partition's own files. The manifest goes last: after a crash it identifies the rest.
fn empty_in_place(dir: &Path) -> Result<(), IoError> {
    let is_own = |name: &str| {
        parse_file_name(name).is_some()
            || parse_gap_file_name(name).is_some()
            || OWN_NAMES.contains(&name)
    };
    for entry in list(dir)? {
        if entry.file_name().to_str().is_some_and(is_own) {
            remove(&entry.path())?;
        }
    }
    sync_dir(dir)?;
    remove(&dir.join(MANIFEST_FILE))?;
    sync_dir(dir)?;
    // A link or a mount point stays, so that a purged partition keeps its device.
    let _ = fs::remove_dir(dir);
    Ok(())
}

fn remove(path: &Path) -> Result<(), IoError> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(IoError::new(IoOp::Remove, path, error))
        }
        _ => Ok(()),
    }
}
