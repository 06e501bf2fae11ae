//! A FUSE file that acts as a disk with a volatile write cache. Behind a loop device, each cache
//! flush arrives as an fsync, so a power cut also loses direct writes that were never synced.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request,
    WriteFlags,
};

use crate::random::Random;

/// Bytes of the device, and of a sector, which is written whole or not at all.
pub const BYTES: u64 = 2 << 30;
pub const SECTOR: usize = 4096;

const TTL: Duration = Duration::from_secs(3600);

struct Medium {
    image: File,
    /// Sectors that are not in the image yet, by position.
    cache: BTreeMap<u64, Vec<u8>>,
    is_powered: bool,
}

/// The file system, in which every name is the device.
#[derive(Clone)]
pub struct Device(Arc<Mutex<Medium>>);

impl Device {
    pub fn new(image: File) -> Device {
        Device(Arc::new(Mutex::new(Medium { image, cache: BTreeMap::new(), is_powered: true })))
    }

    /// From now on nothing becomes durable. Half of the cuts lose the whole cache, the others a
    /// random half of it. Requests still succeed, so that the file system can be unmounted.
    pub fn cut_power(&self, random: &mut Random) {
        let mut medium = self.0.lock().unwrap();
        medium.is_powered = false;
        if random.once_in(2) {
            for (at, sector) in medium.cache.iter().filter(|_| random.once_in(2)) {
                medium.image.write_all_at(sector, *at).unwrap();
            }
        }
    }

    pub fn restore_power(&self) {
        let mut medium = self.0.lock().unwrap();
        medium.cache.clear();
        medium.is_powered = true;
    }
}

fn attributes(ino: INodeNo) -> FileAttr {
    let is_root = ino == INodeNo::ROOT;
    FileAttr {
        ino,
        size: if is_root { 0 } else { BYTES },
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: if is_root { FileType::Directory } else { FileType::RegularFile },
        perm: 0o700,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: SECTOR as u32,
        flags: 0,
    }
}

fn is_aligned(offset: u64, len: usize) -> bool {
    offset.is_multiple_of(SECTOR as u64) && len.is_multiple_of(SECTOR)
}

impl Filesystem for Device {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&TTL, &attributes(INodeNo(2)), Generation(0));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &attributes(ino));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let medium = self.0.lock().unwrap();
        let mut bytes = vec![0; size as usize];
        if !is_aligned(offset, bytes.len())
            || medium.image.read_exact_at(&mut bytes, offset).is_err()
        {
            return reply.error(Errno::EIO);
        }
        for (at, sector) in medium.cache.range(offset..offset + u64::from(size)) {
            bytes[(at - offset) as usize..][..SECTOR].copy_from_slice(sector);
        }
        reply.data(&bytes);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        if !is_aligned(offset, data.len()) {
            return reply.error(Errno::EIO);
        }
        let sectors = (offset..).step_by(SECTOR).zip(data.chunks(SECTOR).map(<[u8]>::to_vec));
        self.0.lock().unwrap().cache.extend(sectors);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut medium = self.0.lock().unwrap();
        if medium.is_powered {
            for (at, sector) in std::mem::take(&mut medium.cache) {
                medium.image.write_all_at(&sector, at).unwrap();
            }
        }
        reply.ok();
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u64,
        _: i32,
        reply: ReplyEmpty,
    ) {
        reply.error(Errno::EOPNOTSUPP);
    }
}
