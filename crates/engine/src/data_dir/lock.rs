//! The lock that prevents a second engine from opening a data directory.
//!
//! Two `flock` locks are taken, in this order. The first is on the directory itself, which cannot
//! be replaced while it holds files, so deleting `LOCK` does not admit a second engine. The second
//! is on `LOCK`, which other tools check, and which holds the process id for the error message.
//!
//! Both locks belong to open file descriptions, so they also work between threads of one process,
//! and are released when a dead process's last descriptor closes. `LOCK` itself is never removed.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use corelog_format::names;
use corelog_io::{IoError, IoOp, found};
use corelog_runtime::WatchedDataDir;
use rustix::fs::{FlockOperation, OFlags, flock, syncfs};
use rustix::io::Errno;

use crate::data_dir::volumes::{Volume, Volumes};
use crate::data_dir::{DataDir, durable, is_disk_full, is_read_only, proven};

/// The maximum number of bytes read from a lock file. A process id has at most 10 digits.
const PID_BYTES_MAX: u64 = 32;

/// Held while an engine has the data directory open.
#[derive(Debug)]
pub(crate) struct DirLock {
    /// `None` if a read-only directory has no `LOCK`, as in a backup.
    lock_file: Option<File>,
    locked_dir: File,
    _watched: WatchedDataDir,
}

/// The data directory could not be locked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another engine, in this or another process, has the directory open.
    #[error(
        "{dir} is open in another engine{}: close that one first",
        .pid.map_or(String::new(), |pid| format!(" (process {pid})"))
    )]
    Held {
        /// The data directory.
        dir: PathBuf,
        /// The process id recorded in `LOCK`, if it is readable.
        pid: Option<u32>,
    },
    /// The directory or its lock file cannot be opened, written or locked.
    #[error("{0}")]
    Io(#[source] IoError),
}

/// The access that the holder of a [`DirLock`] needs to the data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirAccess {
    Write,
    /// An existing data directory may be read-only.
    WriteIfPossible,
}

impl DirLock {
    /// Locks `dir`. Fails immediately if it is already locked.
    pub(crate) fn acquire(dir: &DataDir) -> Result<DirLock, LockError> {
        DirLock::acquire_with_access(dir, DirAccess::Write)
    }

    /// Like [`DirLock::acquire`], for a holder that may not need to write.
    pub(crate) fn acquire_with_access(
        dir: &DataDir,
        access: DirAccess,
    ) -> Result<DirLock, LockError> {
        let flags = (OFlags::DIRECTORY | OFlags::CLOEXEC).bits() as i32;
        let root = dir.root();
        let opened = OpenOptions::new().read(true).custom_flags(flags).open(root);
        let directory = opened.map_err(|source| IoError::new(IoOp::Open, root, source))?;
        let path = dir.lock_path();
        if !try_lock(&directory, root)? {
            return Err(LockError::Held { dir: root.to_owned(), pid: read_holder_pid(&path) });
        }
        if !path.exists() && dir.catalog_path().exists() {
            sync_restored_backup(root)?;
        }
        let watched =
            dir.watch(&directory).map_err(|source| IoError::new(IoOp::Open, root, source))?;
        let (file, is_writable) = match open_lock_file(&path, OFlags::RDWR | OFlags::CREATE) {
            Err(error)
                if error.is_read_only()
                    && access == DirAccess::WriteIfPossible
                    && is_read_only(root) =>
            {
                (found(open_lock_file(&path, OFlags::RDONLY))?, false)
            }
            opened => (Some(opened?), true),
        };
        if let Some(file) = &file
            && !try_lock(file, &path)?
        {
            return Err(LockError::Held { dir: root.to_owned(), pid: read_holder_pid(&path) });
        }
        // The process id only improves an error message, so a full disk must not prevent opening.
        if is_writable
            && let Some(Err(source)) = file.as_ref().map(write_pid)
            && !is_disk_full(&source)
        {
            return Err(IoError::new(IoOp::Write, &path, source).into());
        }
        Ok(DirLock { lock_file: file, locked_dir: directory, _watched: watched })
    }
}

impl Drop for DirLock {
    /// Unlocks explicitly, `LOCK` first. A forked child has copies of the descriptors until it
    /// calls `exec`, which may be never, so closing the descriptors would not release the locks.
    fn drop(&mut self) {
        for file in self.lock_file.iter().chain([&self.locked_dir]) {
            // The error is ignored, because the descriptor is closed anyway.
            let _ = flock(file, FlockOperation::Unlock);
        }
    }
}

/// Syncs the file systems of a directory that has a catalog but was never opened, which is a backup
/// or a copy of one. Recovery takes sealed segments as durable, but a copy may be only in memory.
fn sync_restored_backup(root: &Path) -> Result<(), IoError> {
    for Volume { path, .. } in Volumes::new(vec![root.to_owned()], vec![root.to_owned()]).measure()
    {
        let dir = File::open(&path).map_err(|source| IoError::new(IoOp::Open, &path, source))?;
        if let Some(errno) = syncfs(dir).err().filter(|errno| *errno != Errno::ROFS) {
            // The kernel reports a lost write only once, so the next attempt would succeed.
            let _ = durable::create_marker(&root.join(names::INCOMPLETE_BACKUP_FILE), "");
            let why = format!(
                "{}; {} may have lost data, so delete it and copy the backup again; if the error came from \
                 another program's data, remove its file {}",
                io::Error::from(errno),
                root.display(),
                names::INCOMPLETE_BACKUP_FILE
            );
            return Err(IoError::new(IoOp::Sync, &path, io::Error::new(errno.kind(), why)));
        }
    }
    Ok(())
}

fn open_lock_file(path: &Path, access: OFlags) -> Result<File, IoError> {
    let opened = proven::open(path, access | OFlags::NOFOLLOW, 0o644);
    opened.map_err(|source| IoError::new(IoOp::Open, path, source))
}

/// Tries to lock `file`. Returns false if it is already locked.
fn try_lock(file: &File, path: &Path) -> Result<bool, IoError> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(errno) => Err(IoError::new(IoOp::Lock, path, errno.into())),
    }
}

fn write_pid(mut file: &File) -> io::Result<()> {
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())
}

/// The process id in a lock file, if it holds one.
fn read_holder_pid(path: &Path) -> Option<u32> {
    // `NONBLOCK` prevents a hang if `LOCK` is a named pipe.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path).ok()?;
    let mut text = String::new();
    file.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

impl From<IoError> for LockError {
    fn from(error: IoError) -> Self {
        LockError::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock_dir(dir: &Path) -> Result<DirLock, LockError> {
        DirLock::acquire(&DataDir::create(dir).unwrap())
    }

    #[test]
    fn a_second_lock_fails_with_the_holder_pid_until_the_first_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock_dir(dir.path()).unwrap();
        let error = lock_dir(dir.path()).unwrap_err();
        let here = std::process::id();
        assert!(matches!(error, LockError::Held { pid: Some(pid), .. } if pid == here), "{error}");
        assert!(error.to_string().contains(&dir.path().display().to_string()), "{error}");
        drop(first);
        lock_dir(dir.path()).unwrap();
        assert!(dir.path().join("LOCK").exists(), "it is never removed");
    }

    #[test]
    fn inherited_descriptors_do_not_keep_a_dropped_lock_held() {
        let dir = tempfile::tempdir().unwrap();
        let lock = lock_dir(dir.path()).unwrap();
        // Duplicate the descriptors, as a fork would. They share the open file descriptions.
        let inherited = [
            lock.lock_file.as_ref().unwrap().try_clone().unwrap(),
            lock.locked_dir.try_clone().unwrap(),
        ];
        assert!(lock_dir(dir.path()).is_err());
        drop(lock);
        lock_dir(dir.path()).unwrap();
        drop(inherited);
    }

    #[test]
    fn deleting_the_lock_file_does_not_release_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock_dir(dir.path()).unwrap();
        std::fs::remove_file(dir.path().join("LOCK")).unwrap();
        let error = lock_dir(dir.path()).unwrap_err();
        assert!(matches!(error, LockError::Held { pid: None, .. }), "{error}");
        assert!(!dir.path().join("LOCK").exists(), "the refused one leaves nothing behind");
    }

    #[test]
    fn locking_fails_while_another_tool_locks_only_the_lock_file() {
        let dir = tempfile::tempdir().unwrap();
        let tool = File::create(dir.path().join("LOCK")).unwrap();
        flock(&tool, FlockOperation::LockExclusive).unwrap();
        assert!(matches!(lock_dir(dir.path()), Err(LockError::Held { .. })));
    }

    #[test]
    fn a_symlinked_lock_file_or_a_file_as_the_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/etc/hostname", dir.path().join("LOCK")).unwrap();
        let error = lock_dir(dir.path()).unwrap_err();
        assert!(error.to_string().contains("LOCK"), "{error}");
        std::fs::remove_file(dir.path().join("LOCK")).unwrap();
        std::fs::write(dir.path().join("LOCK"), [0xFF; 100]).unwrap();
        let _held = lock_dir(dir.path()).unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, b"").unwrap();
        let error = lock_dir(&file).unwrap_err();
        assert!(
            matches!(&error, LockError::Io(e) if e.source.kind() == io::ErrorKind::NotADirectory),
            "{error}"
        );
    }
}
