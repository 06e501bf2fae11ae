//! Durable changes of files and directories, for the engine, the cluster and the broker. Not a stable API.
//!
//! Each function blocks until its change and the directory entry are synced. A failed directory sync may drop the
//! change, and a second sync would then falsely succeed. A retry therefore makes the change again: a creation or a
//! rename is undone after the failure, and the path is remembered until a later change of it has been synced.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use corelog_format::names;
use corelog_io::{IoError, IoOp};

use super::{list_dir, proven};

#[cfg(test)]
mod tests;

/// The mode of a file without secrets, before the umask.
pub const FILE_MODE: u32 = 0o666;
/// The mode of a new data directory, before the umask. It keeps other users from all files below.
pub const DATA_DIR_MODE: u32 = 0o750;
const DIR_MODE: u32 = 0o755;

/// Replaces or creates `path` through the file `temporary` in the same directory.
///
/// # Errors
/// Those of the file system. As after a crash, the file then has its old contents or its new ones.
pub fn replace(path: &Path, temporary: &str, bytes: &[u8], mode: u32) -> Result<(), IoError> {
    let temporary = path.with_file_name(temporary);
    ignore_missing(proven::remove_file(&temporary))
        .map_err(to_io_error(IoOp::Remove, &temporary))?;
    write_and_sync_new_file(&temporary, bytes, mode)
        .map_err(to_io_error(IoOp::Write, &temporary))?;
    change_entry_and_sync(IoOp::Rename, path, EntryKind::File, || proven::rename(&temporary, path))
}

/// Like [`replace`], for a file `draft` that the caller has written in the same directory.
///
/// # Errors
/// As for [`replace`].
pub fn install(draft: &Path, path: &Path) -> Result<(), IoError> {
    File::open(draft).and_then(|file| file.sync_all()).map_err(to_io_error(IoOp::Sync, draft))?;
    change_entry_and_sync(IoOp::Rename, path, EntryKind::File, || proven::rename(draft, path))
}

/// Stores a record of at most one sector. An existing file is overwritten in place, which is atomic and works on a
/// full disk.
///
/// # Errors
/// As for [`replace`].
pub fn overwrite(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IoError> {
    let write = |mut file: File| {
        file.write_all(bytes)?;
        if file.metadata()?.len() > bytes.len() as u64 {
            file.set_len(bytes.len() as u64)?;
        }
        file.sync_data()
    };
    if !unsynced_paths().contains_key(path) {
        match proven::open_for_writing(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            file => return file.and_then(write).map_err(to_io_error(IoOp::Write, path)),
        }
    }
    let temporary = names::temporary_path(path);
    replace(path, &temporary.file_name().unwrap_or_default().to_string_lossy(), bytes, mode)
}

/// Creates a marker file, unless it exists. Only its existence is reliable: a crash may leave `text` incomplete.
///
/// # Errors
/// Those of the file system.
pub fn create_marker(path: &Path, text: &str) -> Result<(), IoError> {
    create_entry_and_sync(IoOp::Write, path, EntryKind::File, || {
        write_and_sync_new_file(path, text.as_bytes(), FILE_MODE)
    })
}

/// Creates `dir` with `mode`, and its missing parents. If it exists, its entry is synced, because the process that
/// created it may have been killed before the sync.
///
/// # Errors
/// Those of the file system. A file named `dir` is not an error.
pub fn create_dir(dir: &Path, mode: u32) -> Result<(), IoError> {
    proven::check(dir).map_err(to_io_error(IoOp::CreateDir, dir))?;
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_dirs(parent)?;
    }
    create_entry_and_sync(IoOp::CreateDir, dir, EntryKind::Directory, || {
        proven::create_dir(dir, mode)
    })
}

/// Creates `dir` and its missing parents. Unlike [`create_dir`], it does not sync an existing directory.
///
/// # Errors
/// As for [`create_dir`].
pub fn create_dirs(dir: &Path) -> Result<(), IoError> {
    create_dir_if_missing(dir, DIR_MODE)
}

pub(super) fn create_dir_if_missing(dir: &Path, mode: u32) -> Result<(), IoError> {
    if dir.is_dir() && !unsynced_paths().contains_key(dir) {
        return Ok(());
    }
    create_dir(dir, mode)
}

/// Moves a file or a directory to the unused name `to`, and syncs both parents.
///
/// # Errors
/// Those of the file system. After a failed sync it is moved back, if possible.
pub fn rename(from: &Path, to: &Path) -> Result<(), IoError> {
    let open = |path| {
        OpenDirectory::open(parent_or_current_dir(path)).map_err(to_io_error(IoOp::Rename, from))
    };
    let target = open(to)?;
    let source = (parent_or_current_dir(from) != parent_or_current_dir(to))
        .then(|| open(from))
        .transpose()?;
    let kind = fs::symlink_metadata(from).map_or(EntryKind::File, |found| EntryKind::of(&found));
    proven::rename(from, to).map_err(to_io_error(IoOp::Rename, from))?;
    let synced = target.sync().and_then(|()| source.map_or(Ok(()), |source| source.sync()));
    if synced.is_err() && proven::rename(to, from).is_err() {
        // `from` is gone, but a power cut may bring it back.
        unsynced_paths().insert(from.to_owned(), kind);
    }
    synced
}

/// Removes a file, a link or an empty directory. Returns whether it existed.
///
/// # Errors
/// Those of the file system.
pub fn remove(path: &Path) -> Result<bool, IoError> {
    proven::check(path).map_err(to_io_error(IoOp::Remove, path))?;
    let existed = path.symlink_metadata().is_ok();
    let Some(kind) = find_or_recreate_entry_to_remove(path)? else { return Ok(false) };
    change_entry_and_sync(IoOp::Remove, path, kind, || ignore_missing(kind.remove(path)))
        .map(|()| existed)
}

/// Removes the entries of `dir` whose names match, with their contents. It syncs `dir` once, even if none matches.
///
/// # Errors
/// Those of the file system.
pub fn remove_matching(dir: &Path, matches: impl Fn(&str) -> bool) -> Result<(), IoError> {
    remove_matching_dyn(dir, &matches)
}

fn remove_matching_dyn(dir: &Path, matches: &dyn Fn(&str) -> bool) -> Result<(), IoError> {
    let mut paths: Vec<PathBuf> = list_dir(dir)?.iter().map(fs::DirEntry::path).collect();
    paths
        .extend(unsynced_paths().keys().filter(|path| parent_or_current_dir(path) == dir).cloned());
    paths.retain(|path| path.file_name().and_then(OsStr::to_str).is_some_and(matches));
    let directory = OpenDirectory::open(dir).map_err(to_io_error(IoOp::Open, dir))?;
    let mut removed = Vec::new();
    for path in &paths {
        let Some(kind) = find_or_recreate_entry_to_remove(path)? else { continue };
        let result = match kind {
            EntryKind::File => proven::remove_file(path),
            EntryKind::Directory => proven::remove_dir_all(path),
        };
        ignore_missing(result).map_err(to_io_error(IoOp::Remove, path))?;
        // If a later removal fails, this one is left without a sync.
        unsynced_paths().insert(path.clone(), kind);
        removed.push((path.as_path(), kind));
    }
    directory.sync_and_update_unsynced_paths(&removed)
}

/// Syncs directory entries that the caller has just created in bulk, or that a killed process may
/// have left unsynced. After an error the caller must recreate the entries or abandon them, because
/// a second sync may succeed without making them durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), IoError> {
    OpenDirectory::open(dir).map_err(to_io_error(IoOp::SyncDir, dir))?.sync()
}

#[derive(Clone, Copy)]
enum EntryKind {
    File,
    Directory,
}

impl EntryKind {
    fn of(metadata: &fs::Metadata) -> Self {
        if metadata.is_dir() { EntryKind::Directory } else { EntryKind::File }
    }

    fn remove(self, path: &Path) -> io::Result<()> {
        match self {
            EntryKind::File => proven::remove_file(path),
            EntryKind::Directory => proven::remove_dir(path),
        }
    }
}

/// Locks the set of paths whose last change has no successful directory sync. The set is
/// process-wide, because reopening an engine does not make those changes durable.
fn unsynced_paths() -> MutexGuard<'static, BTreeMap<PathBuf, EntryKind>> {
    static PATHS: Mutex<BTreeMap<PathBuf, EntryKind>> = Mutex::new(BTreeMap::new());
    PATHS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A directory that is opened before it is changed, so that a lack of descriptors cannot prevent the sync.
struct OpenDirectory<'a> {
    path: &'a Path,
    file: File,
}

impl<'a> OpenDirectory<'a> {
    fn open(path: &'a Path) -> io::Result<Self> {
        Ok(OpenDirectory { path, file: proven::open_dir(path)? })
    }

    fn sync(&self) -> Result<(), IoError> {
        #[cfg(test)]
        tests::inject_sync_failure_if_due().map_err(to_io_error(IoOp::SyncDir, self.path))?;
        self.file.sync_all().map_err(to_io_error(IoOp::SyncDir, self.path))
    }

    /// Syncs the directory. Adds the `changed` entries to [`unsynced_paths`] on failure, and
    /// removes them from it on success.
    fn sync_and_update_unsynced_paths(
        &self,
        changed: &[(&Path, EntryKind)],
    ) -> Result<(), IoError> {
        let synced = self.sync();
        let mut unsynced = unsynced_paths();
        for &(path, kind) in changed {
            match synced {
                Ok(()) => unsynced.remove(path),
                Err(_) => unsynced.insert(path.to_owned(), kind),
            };
        }
        synced
    }
}

/// Changes the entry `path` with `apply`, and syncs its directory.
fn change_entry_and_sync(
    op: IoOp,
    path: &Path,
    kind: EntryKind,
    apply: impl FnOnce() -> io::Result<()>,
) -> Result<(), IoError> {
    let directory =
        OpenDirectory::open(parent_or_current_dir(path)).map_err(to_io_error(op, path))?;
    apply().map_err(to_io_error(op, path))?;
    directory.sync_and_update_unsynced_paths(&[(path, kind)])
}

/// Creates the entry `path` with `make`, unless it exists, and syncs its directory.
fn create_entry_and_sync(
    op: IoOp,
    path: &Path,
    kind: EntryKind,
    make: impl FnOnce() -> io::Result<()>,
) -> Result<(), IoError> {
    let directory =
        OpenDirectory::open(parent_or_current_dir(path)).map_err(to_io_error(op, path))?;
    if unsynced_paths().contains_key(path) {
        match ignore_missing(kind.remove(path)) {
            // A directory that already has entries cannot be recreated, so only sync again.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                return directory.sync_and_update_unsynced_paths(&[(path, kind)]);
            }
            removed => removed.map_err(to_io_error(IoOp::Remove, path))?,
        }
    }
    match make() {
        // An existing entry is never removed after a failed sync: an earlier call may have created
        // it, and that caller relies on it.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => directory.sync(),
        Err(error) => Err(IoError::new(op, path, error)),
        Ok(()) => directory
            .sync_and_update_unsynced_paths(&[(path, kind)])
            .inspect_err(|_| drop(kind.remove(path))),
    }
}

/// Returns the kind of entry to remove at `path`, if there is one. If the sync of an earlier
/// removal failed, the entry is first created again, empty, so that the next sync has a removal to
/// cover.
fn find_or_recreate_entry_to_remove(path: &Path) -> Result<Option<EntryKind>, IoError> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(Some(EntryKind::of(&found))),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let Some(kind) = unsynced_paths().get(path).copied() else { return Ok(None) };
            let created = match kind {
                EntryKind::File => proven::create_new(path, FILE_MODE).map(drop),
                EntryKind::Directory => proven::create_dir(path, DIR_MODE),
            };
            match created {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                created => created.map(|()| Some(kind)).map_err(to_io_error(IoOp::Remove, path)),
            }
        }
        Err(error) => Err(IoError::new(IoOp::Remove, path, error)),
    }
}

fn write_and_sync_new_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = proven::create_new(path, mode)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn parent_or_current_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn to_io_error(op: IoOp, path: &Path) -> impl FnOnce(io::Error) -> IoError {
    move |source| IoError::new(op, path, source)
}
