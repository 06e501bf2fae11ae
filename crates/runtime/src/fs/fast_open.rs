//! A fast path that opens and closes files on the shard's own thread when that cannot wait for a
//! device.
//!
//! A round trip to a file thread wakes two sleeping threads, which costs more than the open or
//! close itself. With more partitions than cached handles, every access to a partition closes one
//! file and opens another.
//!
//! The open uses RESOLVE_CACHED, as io_uring does before it falls back to a worker, so it succeeds
//! only if the kernel has the path in memory. Every other case is left to a file thread: missing
//! files, new files, directories that `known_dirs` cannot prove, and all errors.
//! Closing is slow only if it frees blocks, which happens only for
//! an unlinked file.
//!
//! The fast path is used only on ext2, ext3 and ext4, with O_DIRECT, and within the data
//! directory's file system. Elsewhere, even a cached open may contact a server (FUSE, NFS), and a
//! close may begin a transaction (XFS) or flush buffered writes. A fanotify listener that must
//! permit each open does make the shard wait.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use corelog_io::{IoError, Open};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

use super::file_stat::FileStat;
use super::file_system::FileSystemKind;
use super::fileops;
use super::known_dirs::KnownDirs;

const DIRECTORY_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// A directory whose files can be opened and closed through the fast path.
#[derive(Debug)]
pub(crate) struct FastOpenDir {
    path: PathBuf,
    /// A descriptor of the directory, which shortens path lookups below it.
    dir: OwnedFd,
    device: u64,
    known_dirs: KnownDirs,
}

impl FastOpenDir {
    /// Opens the directory `path`. Returns `None` unless it is on ext2, ext3 or ext4.
    pub(crate) fn try_new(path: &Path) -> Option<FastOpenDir> {
        let dir = rustix::fs::openat(CWD, path, DIRECTORY_FLAGS, Mode::empty()).ok()?;
        let device = rustix::fs::fstat(&dir).ok()?.st_dev;
        FileSystemKind::of_file(&dir).is_ext().then(|| FastOpenDir {
            path: path.to_path_buf(),
            dir,
            device,
            known_dirs: KnownDirs::containing(path),
        })
    }

    /// Like [`fileops::open_and_stat`] with O_DIRECT, if the kernel can open the file without
    /// blocking. Otherwise returns `None`, without side effects.
    pub(crate) fn open_and_stat_if_path_cached(
        &self,
        path: &Path,
        open_options: Open,
    ) -> Option<Result<(OwnedFd, FileStat), IoError>> {
        if open_options.create_new {
            return None;
        }
        let (parent, name) = path.parent().zip(path.file_name())?;
        let below = parent.strip_prefix(&self.path).ok()?;
        let below = if below.as_os_str().is_empty() { Path::new(".") } else { below };
        let resolve = ResolveFlags::CACHED | ResolveFlags::NO_XDEV;
        let mode = Mode::empty();
        let dir = rustix::fs::openat2(&self.dir, below, DIRECTORY_FLAGS, mode, resolve).ok();
        let dir = dir.filter(|dir| self.known_dirs.is_proven(parent, dir.as_fd()))?;
        let fd =
            rustix::fs::openat2(dir, name, fileops::open_flags(open_options, true), mode, resolve);
        Some(fileops::validate_and_lock_opened_file(fd.ok()?, path, open_options, true))
    }

    /// Whether the last reference to `fd`'s file may be dropped on this thread. That requires a
    /// file on this file system that is still linked, so that closing frees no blocks.
    pub(crate) fn can_close_without_blocking(&self, fd: BorrowedFd<'_>) -> bool {
        FileStat::read(fd).is_ok_and(|stat| stat.device == self.device && stat.link_count > 0)
    }
}

#[cfg(test)]
mod tests;
