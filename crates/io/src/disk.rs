//! The disk and file traits: the operations that storage may use, and their guarantees.

use std::ffi::OsString;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::{IoError, Spawn};

/// The alignment, in bytes, of the position, length and memory address of every read and write. It
/// satisfies O_DIRECT on all common devices (512-byte and 4096-byte sectors).
pub const BLOCK: usize = 4096;

/// `position` rounded down to a block boundary.
pub const fn align_down(position: u64) -> u64 {
    position & !(BLOCK as u64 - 1)
}

/// `position` rounded up to a block boundary. If that would overflow, it is rounded down instead.
/// No file is that long, so the caller's bounds check rejects the result.
pub const fn align_up(position: u64) -> u64 {
    match position.checked_add(BLOCK as u64 - 1) {
        Some(p) => align_down(p),
        None => align_down(position),
    }
}

/// How to open a file. The default opens an existing file for reading only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Open {
    /// Open for writing as well.
    pub write: bool,
    /// Create the file; it must not exist (EEXIST otherwise). Implies `write`.
    pub create_new: bool,
    /// Every write returns only when its bytes are durable, through O_DSYNC or a sync after the
    /// write. Earlier writes through other handles are not necessarily made durable.
    pub dsync: bool,
    /// Take the exclusive advisory lock (flock) on the file. It is held until the handle is closed
    /// and all of its operations have completed. If another handle holds the lock, opening fails
    /// with `IoOp::Lock` and `WouldBlock`.
    pub lock: bool,
    /// A hint that the file is always small, so closing it is fast even if that frees its blocks.
    pub short: bool,
}

/// Distinguishes a file from its copies, and from later files that reuse its inode number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    /// The file system's device number.
    pub device: u64,
    /// The inode number.
    pub inode: u64,
    /// The creation time, in nanoseconds since the Unix epoch.
    pub created_ns: i64,
}

/// What a path refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// A file or directory, with its identity if the file system provides one.
    Found(Option<FileId>),
    /// The path does not exist.
    Missing,
    /// The lookup failed, or the disk does not support it.
    Unknown,
}

impl Lookup {
    /// Whether the file with the identity `expected` was removed from the path, moved or replaced.
    /// `None` if that is unknown.
    pub fn is_removed(self, expected: Option<FileId>) -> Option<bool> {
        match self {
            Lookup::Found(found) => Some(found.zip(expected).is_some_and(|(a, b)| a != b)),
            Lookup::Missing => Some(true),
            Lookup::Unknown => None,
        }
    }
}

/// A writable, block-aligned buffer of a fixed capacity. The initial contents are UNSPECIFIED and
/// may be another write's bytes, so the caller must zero any padding.
pub trait Buf: AsRef<[u8]> + AsMut<[u8]> + 'static {
    /// The immutable form of the buffer.
    type Bytes: SharedBytes;

    /// Keeps the first `len` bytes and makes them immutable. Panics unless `len` is a multiple of
    /// [`BLOCK`] and at most the capacity.
    fn freeze(self, len: usize) -> Self::Bytes;
}

/// Immutable, thread-local bytes that are cheap to clone. They are freed with the last clone.
pub trait SharedBytes: AsRef<[u8]> + Clone + 'static {}

impl<T: AsRef<[u8]> + Clone + 'static> SharedBytes for T {}

/// A directory tree, and an allocator of aligned buffers for its files. Cheap to clone; local to
/// its thread.
///
/// Directory operations are visible to the process at once, and durable only after
/// [`Disk::sync_dir`] of the directory that holds the entry.
pub trait Disk: Clone + 'static {
    /// An open file of this disk.
    type File: File<Bytes = Self::Bytes>;
    /// A writable buffer of this disk.
    type Buf: Buf<Bytes = Self::Bytes>;
    /// A frozen buffer of this disk.
    type Bytes: SharedBytes;

    /// Allocates a buffer of `len` bytes, a non-zero multiple of [`BLOCK`], with unspecified
    /// contents. Returns `None` if the memory budget is exhausted. The caller must then wait for a
    /// buffer to be released.
    fn alloc(&self, len: usize) -> Option<Self::Buf>;

    /// Opens `path`. Symbolic links are not followed in the last component.
    fn open(&self, path: &Path, how: Open) -> impl Future<Output = Result<Self::File, IoError>>;

    /// Lists the names in `dir`, in no particular order. The flag is true for an entry that is not
    /// a regular file, such as a directory, link or pipe. A missing `dir` is an error
    /// (`is_not_found`).
    fn list(&self, dir: &Path) -> impl Future<Output = Result<Vec<(OsString, bool)>, IoError>>;

    /// Looks up `paths`, which should be on one device, without opening them. Returns one result for
    /// each, in order.
    fn look_up(&self, paths: Vec<PathBuf>) -> impl Future<Output = Vec<Lookup>> {
        async move { vec![Lookup::Unknown; paths.len()] }
    }

    /// The available fraction of the file system that holds `dir`, from 0 to 1, if it is known.
    fn free_fraction(&self, _dir: &Path) -> impl Future<Output = Option<f64>> {
        async { None }
    }

    /// Creates one directory. Succeeds if it already exists.
    fn create_dir(&self, dir: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Makes earlier creations, removals and renames in `dir` durable. An `IoOp::Open` error (such
    /// as EMFILE) means that no sync was attempted. After any other error, the durability of those
    /// changes is unknown, even if a later call succeeds.
    fn sync_dir(&self, dir: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Renames a file or directory, replacing a file at `to`. Atomic; durable after syncing both
    /// directories.
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> impl Future<Output = Result<(), IoError>>;

    /// Removes an empty directory. Fails if the directory is not empty.
    fn remove_dir(&self, dir: &Path) -> impl Future<Output = Result<(), IoError>>;
}

/// An open file. Methods take `&self`, so several reads and writes may be in flight. The CALLER
/// must ensure that two writes in flight never touch the same block.
///
/// A dropped handle closes itself; [`File::close`] also reports the error.
#[expect(clippy::len_without_is_empty, reason = "the length of a file, asked of the system")]
pub trait File: 'static {
    /// The buffer type that reads return and writes take.
    type Bytes: SharedBytes;

    /// Reads `len` bytes at `at` (both multiples of [`BLOCK`], `len` not zero). The result is
    /// shorter only at the end of the file, and empty beyond it. The implementation retries short
    /// transfers and EINTR.
    fn read_at(&self, at: u64, len: usize) -> impl Future<Output = Result<Self::Bytes, IoError>>;

    /// Writes all of `bytes` at `at` (both multiples of [`BLOCK`]). On success the device has
    /// received all the bytes, but only [`Open::dsync`] guarantees that they are durable. After an
    /// error, any block of the range may hold old or new bytes. Dropping the future does not stop
    /// the write.
    fn write_at(&self, bytes: Self::Bytes, at: u64) -> impl Future<Output = Result<(), IoError>>;

    /// Runs [`File::write_at`] in a new task, which calls `then` with the result, on this thread
    /// and after this call has returned. This saves the caller from spawning a task of its own just
    /// to await the write.
    fn write_then<S: Spawn>(
        self: &Rc<Self>,
        spawn: &S,
        bytes: Self::Bytes,
        at: u64,
        then: impl FnOnce(Result<(), IoError>) + 'static,
    ) {
        let file = Rc::clone(self);
        spawn.spawn(async move { then(file.write_at(bytes, at).await) });
    }

    /// Makes the file's length durable, and every write that returned before the call (fdatasync).
    /// After an error, the durability of those writes is unknown, even if a later sync succeeds.
    fn sync(&self) -> impl Future<Output = Result<(), IoError>>;

    /// Reserves space for the first `len` bytes, and extends a shorter file to `len`. The new bytes
    /// read as zeros. If the disk is full, fails with `is_full` and changes no data.
    fn allocate(&self, len: u64) -> impl Future<Output = Result<(), IoError>>;

    /// Like [`File::allocate`], for a file whose first `reserved` bytes are already allocated. XFS
    /// needs free space for the whole range of a request, even for parts that are allocated.
    fn extend(&self, _reserved: u64, len: u64) -> impl Future<Output = Result<(), IoError>> {
        self.allocate(len)
    }

    /// Sets the exact length, which need not be aligned. Added bytes read as zeros.
    fn set_len(&self, len: u64) -> impl Future<Output = Result<(), IoError>>;

    /// Returns the length in bytes. Before the first other operation on the handle, this may be the
    /// length at the time of opening. Only recovery should call it: afterwards, the code that
    /// appends to the file tracks where its data ends.
    fn len(&self) -> impl Future<Output = Result<u64, IoError>>;

    /// Identifies the device that holds the file. The data directory's device is 0.
    fn device(&self) -> u64 {
        0
    }

    /// The identity of a file that was opened with [`Open::lock`], or with [`Open::dsync`] and
    /// without [`Open::short`], if the file system provides one.
    fn id(&self) -> Option<FileId> {
        None
    }

    /// Whether the file has other names (hard links), through which a write would also be visible.
    fn is_linked(&self) -> impl Future<Output = Result<bool, IoError>> {
        async { Ok(false) }
    }

    /// The space that is available on the file's file system, in bytes.
    fn free_bytes(&self) -> impl Future<Output = Result<u64, IoError>> {
        async { Ok(u64::MAX) }
    }

    /// Closes the file and reports any error. Await every read and write first.
    fn close(self) -> impl Future<Output = Result<(), IoError>>;
}
