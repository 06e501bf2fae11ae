//! A FUSE file system with a single file, which passes every request to a [`DeviceBackend`].
//!
//! Observed on Linux 6.18, with a loop device that uses direct I/O on the file: each O_DIRECT
//! write, and each write by the mounted file system, arrives as one FUSE write, or as several if it
//! is long. Each cache flush arrives as one FUSE fsync. The loop device offers no FUA, so the block
//! layer turns a FUA write into a write and then a flush. A write that is submitted during a flush
//! waits in the kernel. Discards and range zeroing arrive as fallocate, which is rejected, so the
//! kernel falls back to plain writes or skips them.

use std::ffi::OsStr;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyWrite, Request, WriteFlags,
};

pub(super) const FILE_NAME: &str = "device";
const FILE_INO: INodeNo = INodeNo(2);
const ATTR_CACHE_TTL: Duration = Duration::from_secs(3600);

/// The storage of a block device. Requests cover whole sectors within the device.
pub trait DeviceBackend: Send + Sync + 'static {
    /// The sector size in bytes.
    const SECTOR_BYTES: usize = 512;

    /// The size of the device.
    fn capacity_bytes(&self) -> u64;

    /// Fills `into` from position `at`.
    fn read(&self, at: u64, into: &mut [u8]);

    /// Writes `data` at position `at`. The request may be completed later, on any thread.
    fn write(&self, at: u64, data: &[u8], completion: PendingWriteReply);

    /// Makes the completed writes durable.
    fn flush(&self);
}

/// A write in flight. Dropping it fails the write.
#[derive(Debug)]
pub struct PendingWriteReply {
    reply: ReplyWrite,
    len: u32,
}

impl PendingWriteReply {
    /// Reports success to the kernel.
    pub fn complete(self) {
        self.reply.written(self.len);
    }
}

pub(super) struct SingleFileFs<M>(pub(super) M);

impl<M: DeviceBackend> SingleFileFs<M> {
    fn is_valid_range(&self, at: u64, len: usize) -> bool {
        at.is_multiple_of(M::SECTOR_BYTES as u64)
            && len.is_multiple_of(M::SECTOR_BYTES)
            && at.saturating_add(len as u64) <= self.0.capacity_bytes()
    }

    fn attr(&self, ino: INodeNo) -> Option<FileAttr> {
        let len = self.0.capacity_bytes();
        let (kind, perm, size) = match ino {
            INodeNo::ROOT => (FileType::Directory, 0o755, 0),
            FILE_INO => (FileType::RegularFile, 0o600, len),
            _ => return None,
        };
        Some(FileAttr {
            ino,
            size,
            blocks: size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }
}

impl<M: DeviceBackend> Filesystem for SingleFileFs<M> {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|missing| {
            io::Error::new(io::ErrorKind::Unsupported, format!("this kernel's FUSE: {missing:?}"))
        })?;
        // The loop device keeps up to 128 requests in flight.
        config.set_max_background(256).map_err(|_| io::ErrorKind::InvalidInput)?;
        config.set_max_write(1 << 20).map_err(|_| io::ErrorKind::InvalidInput)?;
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.attr(FILE_INO) {
            Some(attr) if parent == INodeNo::ROOT && name == FILE_NAME => {
                reply.entry(&ATTR_CACHE_TTL, &attr, Generation(0));
            }
            _ => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attr(ino) {
            Some(attr) => reply.attr(&ATTR_CACHE_TTL, &attr),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        // Bypass the page cache and allow parallel writes, like a real disk's queue.
        let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
        reply.opened(FileHandle(0), flags);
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
        if !self.is_valid_range(offset, size as usize) {
            return reply.error(Errno::EIO);
        }
        let mut bytes = vec![0; size as usize];
        self.0.read(offset, &mut bytes);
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
        if !self.is_valid_range(offset, data.len()) {
            return reply.error(Errno::EIO);
        }
        self.0.write(offset, data, PendingWriteReply { reply, len: data.len() as u32 });
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.flush();
        reply.ok();
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // A FUSE flush only means that a descriptor was closed. It is not a cache flush.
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
