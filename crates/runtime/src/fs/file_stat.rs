//! Reads the attributes of a file, without the times of its last change.
//!
//! Since Linux 6.13, a query of those gives the file's next write a new timestamp, however soon it
//! follows. That dirties the inode, which ext4 without a journal then writes in every sync.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, StatxAttributes, StatxFlags, makedev, statat, statx};

use super::fileops::retry_on_eintr;

#[derive(Debug)]
pub(crate) struct FileStat {
    pub(super) file_type: FileType,
    pub(super) len: u64,
    pub(super) link_count: u64,
    pub(super) device: u64,
    pub(super) inode: u64,
    /// Seconds and nanoseconds, if the file system reports both them and the inode number.
    pub(super) created: Option<(i64, u32)>,
    pub(super) is_mount_point: bool,
}

impl FileStat {
    pub(super) fn read(fd: impl AsFd) -> io::Result<FileStat> {
        FileStat::read_at(fd, Path::new(""), AtFlags::empty())
    }

    /// Reads the attributes of `path` below `at`, or of `at` itself if `path` is empty.
    pub(super) fn read_at(at: impl AsFd, path: &Path, flags: AtFlags) -> io::Result<FileStat> {
        let fields = StatxFlags::TYPE
            | StatxFlags::SIZE
            | StatxFlags::NLINK
            | StatxFlags::INO
            | StatxFlags::BTIME;
        match retry_on_eintr(|| statx(&at, path, AtFlags::EMPTY_PATH | flags, fields)) {
            Ok(stat) => Ok(FileStat {
                file_type: FileType::from_raw_mode(stat.stx_mode.into()),
                len: stat.stx_size,
                link_count: stat.stx_nlink.into(),
                device: makedev(stat.stx_dev_major, stat.stx_dev_minor),
                inode: stat.stx_ino,
                created: StatxFlags::from_bits_retain(stat.stx_mask)
                    .contains(StatxFlags::INO | StatxFlags::BTIME)
                    .then_some((stat.stx_btime.tv_sec, stat.stx_btime.tv_nsec)),
                is_mount_point: stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
            }),
            // Old seccomp profiles refuse `statx`.
            Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => {
                let stat = statat(&at, path, AtFlags::EMPTY_PATH)?;
                Ok(FileStat {
                    file_type: FileType::from_raw_mode(stat.st_mode),
                    len: stat.st_size.cast_unsigned(),
                    link_count: stat.st_nlink as _,
                    device: stat.st_dev,
                    inode: stat.st_ino,
                    created: None,
                    is_mount_point: false,
                })
            }
            Err(error) => Err(error),
        }
    }
}
