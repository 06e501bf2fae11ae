//! Identifies the file that a descriptor or a path refers to. Both lookups may block.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use corelog_io::{FileId, Lookup, Open};
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use super::fileops::retry_on_eintr;

/// See [`corelog_io::File::id`].
pub(super) fn file_id_if_locked(fd: impl AsFd, open_options: Open) -> Option<FileId> {
    open_options.lock.then(|| stat_file_id(fd, Path::new("")).ok()?)?
}

/// See [`corelog_io::Disk::look_up`].
pub(super) fn look_up_file_id(path: &Path) -> Lookup {
    match stat_file_id(CWD, path).map_err(|error| error.kind()) {
        Ok(id) => Lookup::Found(id),
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => Lookup::Missing,
        Err(_) => Lookup::Unknown,
    }
}

/// Returns `None` if the file system reports no creation time. An inode number alone proves
/// nothing: ext4 reuses it at once, and FUSE may change it while the file is closed.
fn stat_file_id(at: impl AsFd, path: &Path) -> io::Result<Option<FileId>> {
    let fields = StatxFlags::INO | StatxFlags::BTIME;
    let stat = retry_on_eintr(|| statx(&at, path, AtFlags::EMPTY_PATH, fields))?;
    let (seconds, nanoseconds) = (stat.stx_btime.tv_sec, stat.stx_btime.tv_nsec);
    Ok(StatxFlags::from_bits_retain(stat.stx_mask).contains(fields).then(|| FileId {
        device: makedev(stat.stx_dev_major, stat.stx_dev_minor),
        inode: stat.stx_ino,
        created_ns: seconds.wrapping_mul(1_000_000_000).wrapping_add(nanoseconds.into()),
    }))
}
