//! What the engine knows about each kind of file system.

use std::os::fd::AsFd;
use std::path::Path;

const EXT_MAGIC: u32 = 0x0000_EF53;
const XFS_MAGIC: u32 = 0x5846_5342;
const BTRFS_MAGIC: u32 = 0x9123_683E;
const TMPFS_MAGIC: u32 = 0x0102_1994;
const ZFS_MAGIC: u32 = 0x2FC1_2FC1;
const F2FS_MAGIC: u32 = 0xF2F5_2010;
const FUSE_MAGIC: u32 = 0x6573_5546;

/// The kind of a file system, by its magic number. It is unknown if `statfs` fails.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileSystemKind(Option<u32>);

impl FileSystemKind {
    /// Returns the kind of the file system at `path`. This may block.
    pub(super) fn of_path(path: &Path) -> FileSystemKind {
        FileSystemKind(rustix::fs::statfs(path).ok().map(|stat| stat.f_type as u32))
    }

    /// Returns the kind of the file system of `file`. This may block.
    pub(crate) fn of_file(file: impl AsFd) -> FileSystemKind {
        FileSystemKind(rustix::fs::fstatfs(file).ok().map(|stat| stat.f_type as u32))
    }

    /// Whether it is ext2, ext3 or ext4.
    pub(super) fn is_ext(self) -> bool {
        self.0 == Some(EXT_MAGIC)
    }

    pub(super) fn is_btrfs(self) -> bool {
        self.0 == Some(BTRFS_MAGIC)
    }

    /// Whether `O_DSYNC` and `RWF_DSYNC` are trusted to make an overwrite of synced blocks durable.
    /// btrfs allocates new blocks for every write, FUSE sends no sync for an asynchronous write,
    /// and overlayfs may be on top of any file system.
    ///
    /// XFS allocates too if a reflink copy shares the block, which can begin at any moment. Only the
    /// kernel can check that without a race, and it does: it marks such a write `IOMAP_F_SHARED` under
    /// the inode's lock, and then completes it with an `fdatasync` of its own.
    pub(super) fn honours_dsync(self) -> bool {
        matches!(self.0, Some(EXT_MAGIC | XFS_MAGIC))
    }

    /// Whether no read, write or sync fails with ECANCELED here, so that this error comes from
    /// io_uring itself. Neither the block layer nor these file systems return it from those calls,
    /// but a FUSE server can return any error.
    pub(crate) fn never_reports_cancellation(self) -> bool {
        matches!(self.0, Some(EXT_MAGIC | XFS_MAGIC | BTRFS_MAGIC))
    }

    /// Whether a directory keeps its inode number and creation time while it exists. FUSE may change
    /// them while it is closed, and overlayfs when it is first written to.
    pub(super) fn has_stable_inodes(self) -> bool {
        matches!(
            self.0,
            Some(EXT_MAGIC | XFS_MAGIC | BTRFS_MAGIC | TMPFS_MAGIC | ZFS_MAGIC | F2FS_MAGIC)
        )
    }

    /// Whether a blocking write may be made on a separate thread. On FUSE such a write holds the
    /// file's lock until it completes, and io_uring waits for that lock on the shard's thread, so
    /// one hung write would stop the shard.
    pub(super) fn allows_writes_on_helper_thread(self) -> bool {
        self.0.is_some_and(|magic| magic != FUSE_MAGIC)
    }

    /// Whether the file system may accept `O_DIRECT` and still write through the page cache. btrfs
    /// does so for checksummed files on some kernels, and ext4 does so with `data=journal`.
    pub(super) fn may_buffer_direct_writes(self) -> bool {
        matches!(self.0, Some(EXT_MAGIC | BTRFS_MAGIC))
    }

    pub(super) fn name(self) -> String {
        let name = match self.0 {
            None => "unknown",
            Some(EXT_MAGIC) => "ext4",
            Some(XFS_MAGIC) => "xfs",
            Some(BTRFS_MAGIC) => "btrfs",
            Some(FUSE_MAGIC) => "fuse",
            Some(TMPFS_MAGIC) => "tmpfs",
            Some(0x794C_7630) => "overlay",
            Some(0x0000_6969) => "nfs",
            Some(ZFS_MAGIC) => "zfs",
            Some(0x0000_F15F) => "ecryptfs",
            Some(F2FS_MAGIC) => "f2fs",
            Some(0x0102_1997) => "9p",
            Some(other) => return format!("type {other:#x}"),
        };
        name.to_owned()
    }
}

/// The name of the file system at `path`, such as `xfs`. This may block. For Corelog's own crates; not a stable API.
pub fn file_system_name(path: &Path) -> String {
    FileSystemKind::of_path(path).name()
}

/// One mounted file system.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileSystem {
    /// The `st_dev` of its files.
    pub(crate) device: u64,
    pub(crate) kind: FileSystemKind,
}

impl FileSystem {
    /// The file system of `file`. This may block.
    pub(super) fn of_file(file: impl AsFd) -> FileSystem {
        let device = rustix::fs::fstat(&file).map_or(0, |stat| stat.st_dev);
        FileSystem { device, kind: FileSystemKind::of_file(file) }
    }
}
