//! Remembers which directories an engine has opened, so that it never adopts what is at their paths
//! later.
//!
//! A path can come to mean another directory: a volume is mounted or unmounted, or an operator moves
//! things. Each change of a directory therefore needs a [`ProvenEntry`], which only [`KnownDirs`]
//! can make. A directory is recorded at its first change, once the nearest recorded directory above
//! it has been found in place. The record lasts until the engine itself removes or renames the
//! directory.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, PoisonError, RwLockReadGuard, RwLockWriteGuard};

use corelog_io::counted::{Mutex, RwLock};
use corelog_io::{is_out_of_files, replaced_error};
use rustix::fs::{Mode, OFlags};

use super::file_identity::Identity;
use super::fileops::retry_on_eintr;
use super::proven_entry::ProvenEntry;

/// What a directory below the data directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirRole {
    /// Files that the engine relies on. No other directory may take its place.
    Files,
    /// Only other directories. Another directory may take its place while it is no volume and
    /// nothing in it is in use.
    Directories,
    /// Files that an operator may remove with their directory, such as a quarantine. Only the
    /// directories above it are checked.
    Disposable,
}

#[derive(Debug, Clone, Copy)]
struct Record {
    identity: Identity,
    /// Whether the directory has the role [`DirRole::Files`], or is a mount point or a link.
    is_irreplaceable: bool,
}

#[derive(Debug, Default)]
struct RecordTable {
    /// Every open of a file looks up its directory here. A search among thousands of sorted paths
    /// would cost more than the system calls of the check.
    by_path: HashMap<Arc<Path>, Record>,
    /// The keys of `by_path`. The directories in a directory sort directly after it.
    sorted_paths: BTreeSet<Arc<Path>>,
}

#[derive(Debug)]
struct Records {
    root: PathBuf,
    /// Takes a path relative to `root`.
    role_of: fn(&Path) -> DirRole,
    /// Never locked during a system call, which could hang.
    table: RwLock<RecordTable>,
}

/// The recorded directories of one data directory. The default value checks nothing, and serves
/// paths outside every data directory. Cheap to clone. All methods may block. For Corelog's own
/// crates; not a stable API.
#[derive(Debug, Clone, Default)]
pub struct KnownDirs(Option<Arc<Records>>);

/// Makes [`KnownDirs::containing`] find a data directory, until it is dropped.
#[derive(Debug)]
pub struct WatchedDataDir(Arc<Records>);

/// The data directories that this process has locked, oldest first.
fn watched() -> MutexGuard<'static, Vec<Arc<Records>>> {
    static WATCHED: Mutex<Vec<Arc<Records>>> = Mutex::new(Vec::new());
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl WatchedDataDir {
    /// Records that the absolute path `root` must keep referring to the open directory `opened`.
    ///
    /// # Errors
    /// `root` is inside another data directory whose directories are not in place.
    pub fn new(root: &Path, opened: impl AsFd, role_of: fn(&Path) -> DirRole) -> io::Result<Self> {
        root.parent().map_or(Ok(()), |parent| KnownDirs::containing(parent).check(parent))?;
        let record = Record { identity: Identity::of_file(opened)?, is_irreplaceable: true };
        let table = RwLock::new(RecordTable::default());
        let records = Arc::new(Records { root: root.to_owned(), role_of, table });
        records.write().insert_if_absent(root, record);
        watched().push(Arc::clone(&records));
        Ok(WatchedDataDir(records))
    }
}

impl Drop for WatchedDataDir {
    fn drop(&mut self) {
        watched().retain(|other| !Arc::ptr_eq(other, &self.0));
    }
}

impl KnownDirs {
    /// The records of the innermost data directory that is or contains the absolute path `dir`.
    pub fn containing(dir: &Path) -> KnownDirs {
        let watched = watched();
        let around = watched.iter().filter(|it| dir.starts_with(&it.root));
        KnownDirs(around.max_by_key(|it| it.root.components().count()).cloned())
    }

    fn records_for(&self, path: &Path) -> Option<&Records> {
        self.0.as_deref().filter(|it| path.starts_with(&it.root))
    }

    /// Proves that the directory which holds `path` is the one that was opened, so that the entry
    /// can be changed. If `path` is a recorded directory, that must be in place too.
    ///
    /// # Errors
    /// [`replaced_error`], or those of looking up the directory.
    pub fn entry(&self, path: &Path) -> io::Result<ProvenEntry> {
        if self.is_recorded(path) {
            self.check(path)?;
        }
        let parent = path.parent().and_then(|dir| Some((dir, self.records_for(dir)?)));
        parent.map_or(Ok(()), |(dir, records)| records.record_down_to(dir))?;
        self.entry_for_reading(path)
    }

    /// Like [`KnownDirs::entry`], but records nothing.
    ///
    /// # Errors
    /// As for [`KnownDirs::entry`].
    pub fn entry_for_reading(&self, path: &Path) -> io::Result<ProvenEntry> {
        let dir = match path.parent().filter(|dir| self.records_for(dir).is_some()) {
            None => None,
            Some(dir) => match self.open(dir, OFlags::PATH) {
                // Deleting must work without descriptors. The check then precedes the change.
                Err(error) if is_out_of_files(&error) => self.check(dir).map(|()| None)?,
                opened => Some(opened?),
            },
        };
        Ok(ProvenEntry::new(self.clone(), dir, path))
    }

    /// Opens the directory `dir` with `access`, if it is the one that was opened.
    ///
    /// # Errors
    /// [`replaced_error`], or those of opening.
    pub fn open(&self, dir: &Path, access: OFlags) -> io::Result<OwnedFd> {
        let flags = access | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = retry_on_eintr(|| rustix::fs::open(dir, flags, Mode::empty()));
        let is_other = || opened.as_ref().is_ok_and(|fd| !self.is_proven(dir, fd.as_fd()));
        if opened.is_err() || is_other() {
            self.check(dir)?;
            // The recorded directory may have come back since `opened` was opened.
            if self.is_recorded(dir) && is_other() {
                return Err(replaced_error(dir));
            }
        }
        opened
    }

    /// Whether `opened` is known to be the directory `dir`, without a lookup of any path.
    pub(super) fn is_proven(&self, dir: &Path, opened: BorrowedFd<'_>) -> bool {
        match self.0.as_ref().and_then(|records| records.get(dir)) {
            Some(record) => record.identity.is_file(opened).unwrap_or(false),
            None => self.records_for(dir).is_none(),
        }
    }

    /// Checks the nearest recorded directory at or above `dir`.
    ///
    /// # Errors
    /// [`replaced_error`], or those of the lookup.
    pub fn check(&self, dir: &Path) -> io::Result<()> {
        self.records_for(dir).map_or(Ok(()), |records| records.check(dir))
    }

    /// Like [`KnownDirs::check`] for a directory that is to be deleted, which may already have been
    /// removed. Returns whether it still exists. A volume that is absent has not been removed.
    ///
    /// # Errors
    /// As for [`KnownDirs::check`].
    pub fn exists_for_deletion(&self, dir: &Path) -> io::Result<bool> {
        let is_missing =
            |dir: &Path| dir.symlink_metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound);
        let is_removed = |above: &&Path| {
            let record = self.records_for(above).and_then(|records| records.get(above));
            is_missing(above) && (*above == dir || record.is_none_or(|it| !it.is_irreplaceable))
        };
        let nearest = dir.ancestors().find(|above| !is_removed(above)).unwrap_or(dir);
        self.check(nearest).map(|()| nearest == dir)
    }

    /// Records `dir` now if it is a mount point or a link, because its volume may vanish before its
    /// first change.
    pub fn record_if_volume(&self, dir: &Path) {
        if let Some(records) = self.records_for(dir).filter(|_| is_volume(dir)) {
            // A directory that cannot be looked up now is recorded at its first change.
            let _ = records.record_down_to(dir);
        }
    }

    /// Whether `dir` has been recorded.
    pub fn is_recorded(&self, dir: &Path) -> bool {
        self.records_for(dir).is_some_and(|records| records.get(dir).is_some())
    }

    /// Forgets `dir` and the directories in it, because nothing relies on their contents any more.
    pub fn forget(&self, dir: &Path) {
        if let Some(records) = self.records_for(dir).filter(|_| self.is_recorded(dir)) {
            records.write().remove_subtree(dir);
        }
    }
}

impl Records {
    fn read(&self) -> RwLockReadGuard<'_, RecordTable> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, RecordTable> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, dir: &Path) -> Option<Record> {
        self.read().by_path.get(dir).copied()
    }

    fn check(&self, dir: &Path) -> io::Result<()> {
        let mut replaced = None;
        for (path, record) in dir.ancestors().filter_map(|path| Some((path, self.get(path)?))) {
            if record.identity.is_at(path)? {
                break;
            }
            // Continue upwards, so that the error names the directory that was really replaced.
            if replaced.is_some() || !self.forget_if_unused(path) {
                replaced = Some(path);
            }
        }
        replaced.map_or(Ok(()), |path| Err(replaced_error(path)))
    }

    /// Forgets `dir` and the directories in it, unless one of them is irreplaceable.
    fn forget_if_unused(&self, dir: &Path) -> bool {
        let mut table = self.write();
        let is_unused = table.subtree(dir).all(|path| !table.by_path[path].is_irreplaceable);
        if is_unused {
            table.remove_subtree(dir);
        }
        is_unused
    }

    /// Records `dir` and the directories above it, as far as they exist and are not recorded yet.
    fn record_down_to(&self, dir: &Path) -> io::Result<()> {
        if self.get(dir).is_some_and(|it| it.is_irreplaceable) {
            return Ok(());
        }
        let mut found = Vec::new();
        // The first check forgets directories that were unused and are gone. The second one shows
        // that those found in between are inside the recorded ones.
        self.check(dir)?;
        for path in dir.ancestors().take_while(|path| self.get(path).is_none()) {
            let role = path.strip_prefix(&self.root).map_or(DirRole::Disposable, self.role_of);
            if role != DirRole::Disposable
                && let Some(identity) = Identity::at(path)?
            {
                let is_irreplaceable = role == DirRole::Files || is_volume(path);
                found.push((path, Record { identity, is_irreplaceable }));
            }
        }
        if !found.is_empty() {
            self.check(dir)?;
            let mut table = self.write();
            found.into_iter().for_each(|(path, record)| table.insert_if_absent(path, record));
        }
        Ok(())
    }
}

impl RecordTable {
    fn insert_if_absent(&mut self, dir: &Path, record: Record) {
        let dir = Arc::<Path>::from(dir);
        if self.sorted_paths.insert(Arc::clone(&dir)) {
            self.by_path.insert(dir, record);
        }
    }

    /// The recorded directories at and below `dir`.
    fn subtree<'a>(&'a self, dir: &'a Path) -> impl Iterator<Item = &'a Arc<Path>> {
        let from = self.sorted_paths.range::<Path, _>((Bound::Included(dir), Bound::Unbounded));
        from.take_while(move |path| path.starts_with(dir))
    }

    fn remove_subtree(&mut self, dir: &Path) {
        for path in Vec::from_iter(self.subtree(dir).cloned()) {
            self.by_path.remove(&path);
            self.sorted_paths.remove(&path);
        }
    }
}

/// Whether `dir` is a link, a mount point or a subvolume.
fn is_volume(dir: &Path) -> bool {
    let identity = |path| Identity::at(path).ok().flatten();
    dir.is_symlink()
        || identity(dir).is_some_and(|it| it.begins_volume(dir.parent().and_then(identity)))
}
