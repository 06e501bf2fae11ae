//! Identifies the file that a descriptor or a path refers to. All lookups may block.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use corelog_io::{FileId, Lookup, Open};
use rustix::fs::{AtFlags, CWD};

use super::file_stat::FileStat;
use super::file_system::FileSystemKind;

/// See [`corelog_io::File::id`].
pub(super) fn file_id_if_required(stat: &FileStat, open_options: Open) -> Option<FileId> {
    file_id(stat).filter(|_| open_options.lock || (open_options.dsync && !open_options.short))
}

/// See [`corelog_io::Disk::look_up`].
pub(super) fn look_up_file_id(path: &Path) -> Lookup {
    match FileStat::read_at(CWD, path, AtFlags::empty()).map_err(|error| error.kind()) {
        Ok(stat) => Lookup::Found(file_id(&stat)),
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => Lookup::Missing,
        Err(_) => Lookup::Unknown,
    }
}

/// Returns `None` if the file system reports no creation time. An inode number alone proves
/// nothing: ext4 reuses it at once, and FUSE may change it while the file is closed.
fn file_id(stat: &FileStat) -> Option<FileId> {
    stat.created.map(|(seconds, nanoseconds)| FileId {
        device: stat.device,
        inode: stat.inode,
        created_ns: seconds.wrapping_mul(1_000_000_000).wrapping_add(nanoseconds.into()),
    })
}

/// What the file system reveals of a file or directory, to tell it from one that takes its path.
/// Unlike a [`FileId`], it exists on every file system, if only as a device number. For Corelog's
/// own crates; not a stable API.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    device: u64,
    inode: u64,
    created: Option<(i64, u32)>,
    is_mount_point: bool,
}

impl Identity {
    fn read(at: impl AsFd, path: &Path) -> io::Result<Identity> {
        // The fields used here never change, so a network file system need not contact its server.
        let FileStat { device, inode, created, is_mount_point, .. } =
            FileStat::read_at(at, path, AtFlags::STATX_DONT_SYNC)?;
        Ok(Identity { device, inode, created, is_mount_point })
    }

    pub(super) fn of_file(file: impl AsFd) -> io::Result<Identity> {
        Identity::read(file, Path::new(""))
    }

    /// Identifies what is at `path`, following links. Returns `None` if there is nothing.
    ///
    /// # Errors
    /// Those of the lookup.
    pub fn at(path: &Path) -> io::Result<Option<Identity>> {
        match Identity::read(CWD, path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    /// Whether this file or directory is still at `path`.
    ///
    /// # Errors
    /// Those of the lookup.
    pub fn is_at(&self, path: &Path) -> io::Result<bool> {
        Ok(Identity::at(path)?
            .is_some_and(|found| self.matches(found, || FileSystemKind::of_path(path))))
    }

    pub(super) fn is_file(&self, file: impl AsFd) -> io::Result<bool> {
        Ok(self.matches(Identity::of_file(&file)?, || FileSystemKind::of_file(&file)))
    }

    fn matches(&self, found: Identity, kind: impl FnOnce() -> FileSystemKind) -> bool {
        self.device == found.device
            && ((self.inode, self.created) == (found.inode, found.created)
                || !kind().has_stable_inodes())
    }

    /// Whether this directory is not simply part of the file system of its `parent`.
    pub(super) fn begins_volume(&self, parent: Option<Identity>) -> bool {
        self.is_mount_point || parent.is_none_or(|parent| parent.device != self.device)
    }
}
