//! Reads the attributes of an open file, without its timestamps.
//!
//! Since Linux 6.13, a query of those gives the file's next write a new timestamp, however soon it
//! follows. That dirties the inode, which ext4 without a journal then writes in every sync.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::{AtFlags, FileType, StatxFlags, fstat, makedev, statx};

use super::fileops::retry_on_eintr;

pub(super) struct FileStat {
    pub(super) file_type: FileType,
    pub(super) len: u64,
    pub(super) link_count: u64,
    pub(super) device: u64,
}

impl FileStat {
    pub(super) fn read(fd: impl AsFd) -> io::Result<FileStat> {
        let fields = StatxFlags::TYPE | StatxFlags::SIZE | StatxFlags::NLINK;
        match retry_on_eintr(|| statx(&fd, "", AtFlags::EMPTY_PATH, fields)) {
            Ok(stat) => Ok(FileStat {
                file_type: FileType::from_raw_mode(stat.stx_mode.into()),
                len: stat.stx_size,
                link_count: stat.stx_nlink.into(),
                device: makedev(stat.stx_dev_major, stat.stx_dev_minor),
            }),
            // Old seccomp profiles refuse `statx`.
            Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => {
                let stat = fstat(fd)?;
                Ok(FileStat {
                    file_type: FileType::from_raw_mode(stat.st_mode),
                    len: stat.st_size.cast_unsigned(),
                    link_count: stat.st_nlink as _,
                    device: stat.st_dev,
                })
            }
            Err(error) => Err(error),
        }
    }
}
