//! The blocking file system calls that the file threads perform.

use std::any::Any;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use corelog_io::{BLOCK, IoError, IoOp, Open, align_down, align_up};
use rustix::fs::{FallocateFlags, FileType, FlockOperation, OFlags};

use super::file_stat::FileStat;
use super::known_dirs::KnownDirs;
use super::proven_entry::ProvenEntry;

/// Formats a panic's message for an error or a report.
pub(crate) fn panic_text(what: &str, panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message");
    format!("{what} panicked: {text}")
}

/// Repeats a system call that a signal interrupted.
pub(crate) fn retry_on_eintr<T>(mut call: impl FnMut() -> rustix::io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(rustix::io::Errno::INTR) => {}
            other => return other.map_err(io::Error::from),
        }
    }
}

/// Opens `path` as [`corelog_io::Disk::open`] specifies, and also returns the file's attributes.
/// `direct` adds O_DIRECT.
///
/// The flock is taken on the same open file description that all I/O goes through
/// (`glommio/fd.rs`). A write that a killed process left in flight therefore keeps the description,
/// and with it the lock, until the write has completed.
pub(crate) fn open_and_stat(
    known: &KnownDirs,
    path: &Path,
    open_options: Open,
    direct: bool,
) -> Result<(OwnedFd, FileStat), IoError> {
    let is_for_writing = open_options.write || open_options.create_new;
    let entry = if is_for_writing { known.entry(path) } else { known.entry_for_reading(path) };
    let fd = entry
        .and_then(|entry| entry.open(open_flags(open_options, direct), 0o644))
        .map_err(|source| IoError::new(IoOp::Open, path, source))?;
    validate_and_lock_opened_file(fd, path, open_options, direct)
}

/// Returns the flags for opening a file. NONBLOCK keeps the thread from blocking if a FIFO has a
/// segment's name. [`validate_and_lock_opened_file`] clears it again, because io_uring returns
/// EAGAIN on non-blocking descriptors.
pub(crate) fn open_flags(open_options: Open, direct: bool) -> OFlags {
    let mut flags = OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    flags |=
        if open_options.write || open_options.create_new { OFlags::RDWR } else { OFlags::RDONLY };
    flags.set(OFlags::CREATE | OFlags::EXCL, open_options.create_new);
    // Use libc's constant, because rustix's `OFlags::DSYNC` has the value of `O_SYNC`. That also
    // flushes timestamps, and keeps the kernel from using a single forced-unit-access (FUA) write.
    flags.set(OFlags::from_bits_retain(libc::O_DSYNC.cast_unsigned()), open_options.dsync);
    flags.set(OFlags::DIRECT, direct);
    flags
}

/// The second half of [`open_and_stat`]: checks that `fd` is a regular file, clears NONBLOCK,
/// and takes the lock if requested.
pub(crate) fn validate_and_lock_opened_file(
    fd: OwnedFd,
    path: &Path,
    open_options: Open,
    direct: bool,
) -> Result<(OwnedFd, FileStat), IoError> {
    let failed = |source: io::Error| IoError::new(IoOp::Open, path, source);
    let stat = FileStat::read(&fd).map_err(failed)?;
    if stat.file_type != FileType::RegularFile {
        return Err(failed(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")));
    }
    let kept = if direct { OFlags::DIRECT } else { OFlags::empty() };
    rustix::fs::fcntl_setfl(&fd, kept).map_err(|e| failed(e.into()))?;
    if open_options.lock {
        retry_on_eintr(|| rustix::fs::flock(&fd, FlockOperation::NonBlockingLockExclusive))
            .map_err(|source| IoError::new(IoOp::Lock, path, source))?;
    }
    Ok((fd, stat))
}

/// Reserves the bytes `from..len`, and extends the file to `len` if it is shorter.
///
/// On a file system without fallocate (some FUSE ones, NFS before 4.2), zeros are written from the
/// end of the file instead. That does not fill earlier holes, but an append-only engine leaves
/// none.
pub(crate) fn preallocate(fd: BorrowedFd<'_>, from: u64, len: u64) -> io::Result<()> {
    let Some(last) = len.checked_sub(1) else { return Ok(()) };
    // An empty range would not extend the file.
    let from = from.min(last);
    match retry_on_eintr(|| rustix::fs::fallocate(fd, FallocateFlags::empty(), from, len - from)) {
        Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => write_zeros(fd, len),
        other => other,
    }
}

fn write_zeros(fd: BorrowedFd<'_>, len: u64) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    let memory = vec![0_u8; CHUNK_BYTES + BLOCK];
    let start = memory.as_ptr().align_offset(BLOCK);
    let zeros = &memory[start..start + CHUNK_BYTES];
    let size = FileStat::read(fd)?.len;
    // Start at the first block boundary at or after the end of the file. The gap before it reads as
    // zeros once the file has grown.
    let mut at = align_up(size);
    while at < align_down(len) {
        let part = usize::try_from(align_down(len) - at).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        let count = retry_on_eintr(|| rustix::io::pwrite(fd, &zeros[..part], at))?;
        // Advance by whole blocks only, so that the next write stays aligned for O_DIRECT.
        match align_down(count as u64) {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => at += written,
        }
    }
    // The last, partial block is not reserved: any write to it would cover the whole block anyway.
    if len > size { retry_on_eintr(|| rustix::fs::ftruncate(fd, len)) } else { Ok(()) }
}

/// Returns the names in `dir`, each with a flag that is true for anything but a regular file, such
/// as a directory.
pub(crate) fn list_dir_with_non_file_flag(
    known: &KnownDirs,
    dir: &Path,
) -> Result<Vec<(OsString, bool)>, IoError> {
    let list = || {
        known.check(dir)?;
        let describe = |entry: fs::DirEntry| Ok((entry.file_name(), !entry.file_type()?.is_file()));
        let names = fs::read_dir(dir).and_then(|all| all.map(|it| it.and_then(describe)).collect());
        known.check(dir).and(names)
    };
    list().map_err(|source| IoError::new(IoOp::List, dir, source))
}

/// Creates one directory. Succeeds if it already exists.
pub(crate) fn create_dir(known: &KnownDirs, dir: &Path) -> Result<(), IoError> {
    match known.entry(dir).and_then(|entry| entry.create_dir(0o777)) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        other => other.map_err(|source| IoError::new(IoOp::CreateDir, dir, source)),
    }
}

/// Makes the entries of `dir` durable.
pub(crate) fn sync_dir(known: &KnownDirs, dir: &Path) -> Result<(), IoError> {
    let opened = known.open(dir, OFlags::RDONLY);
    let fd = opened.map_err(|source| IoError::new(IoOp::Open, dir, source))?;
    // Not retried: an fsync that failed once may report success the next time.
    rustix::fs::fsync(&fd).map_err(|e| IoError::new(IoOp::SyncDir, dir, e.into()))
}

/// Renames, replacing a file at `to`.
pub(crate) fn rename(known: &KnownDirs, from: &Path, to: &Path) -> Result<(), IoError> {
    let renamed = known.entry(from).and_then(|entry| entry.rename(known.entry(to)?));
    renamed.map_err(|source| IoError::new(IoOp::Rename, from, source))
}

/// Removes an empty directory.
pub(crate) fn remove_dir(known: &KnownDirs, dir: &Path) -> Result<(), IoError> {
    let removed = known.entry(dir).and_then(ProvenEntry::remove_dir);
    removed.map_err(|source| IoError::new(IoOp::Remove, dir, source))
}

pub(crate) fn remove(known: &KnownDirs, path: &Path) -> Result<(), IoError> {
    let removed = known.entry(path).and_then(ProvenEntry::remove_file);
    removed.map_err(|source| IoError::new(IoOp::Remove, path, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dsync_file_is_opened_with_o_dsync_not_o_sync() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (fd, _) = open_and_stat(
            &KnownDirs::default(),
            file.path(),
            Open { write: true, dsync: true, ..Open::default() },
            false,
        )
        .unwrap();
        let flags = rustix::fs::fcntl_getfl(fd).unwrap().bits().cast_signed();
        assert_eq!(flags & libc::O_SYNC, libc::O_DSYNC);
    }
}
