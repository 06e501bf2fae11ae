//! File access: `discover` finds segment files, and [`Source`] reads a file as borrowed byte slices
//! ("windows"). `input`, `kind` and `export` open and identify the files that are named on the
//! command line.
//!
//! A file is memory-mapped where that is safe (`mmap`) and read otherwise.
//! O_DIRECT is used on request and for files that an engine has locked (`flock`).

pub(crate) mod discover;
pub(crate) mod export;
pub(crate) mod flock;
pub(crate) mod input;
pub(crate) mod kind;
mod lock_table;
pub(crate) mod mmap;
mod read_ahead;
mod reader;
#[cfg(test)]
mod tests;
mod whole_file_reader;

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{Mode, OFlags, SeekFrom};

use corelog_format::first_nonzero;

use crate::failure::Failure;
use crate::output::progress::FileReadProgress;

use flock::FlockStatus;
use mmap::{AccessPattern, Mapping};
use reader::{BlockReader, FileRef};
use whole_file_reader::WholeFileReader;

/// The number of bytes that one read fetches, and the default length of a window into a mapping. A
/// read of this size costs far less than checksumming its data.
const SEQUENTIAL_READ_BYTES: u64 = 1 << 20;

/// The read size for [`AccessPattern::Sparse`] access.
const SPARSE_READ_BYTES: u64 = 4096;

/// The number of attempts to read a file that shrinks during the read.
const READ_ATTEMPTS_IF_TRUNCATED: u32 = 3;

/// How many times, and at what interval, data that may be a write in progress is read again.
const REREADS_MAX: u32 = 100;
const REREAD_INTERVAL: Duration = Duration::from_millis(10);

/// The options for opening and reading files.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AccessOptions {
    /// Whether to map files that are not locked. Otherwise all files are read with `pread`.
    pub(crate) use_mmap: bool,
    /// Whether to read everything with O_DIRECT, so that the page cache is not disturbed.
    pub(crate) use_direct_io: bool,
    /// Whether to skip the lock lookup and assume that no other process writes, as when this
    /// process holds the locks.
    pub(crate) ignore_locks: bool,
}

/// Whether the last component of a path may be a symbolic link. A path that the user names may be
/// one. An entry found in a directory may not, so that a planted link never leads out of the data
/// directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SymlinkPolicy {
    Follow,
    #[default]
    Refuse,
}

/// An open file that is read as borrowed byte slices ("windows"). Nothing is read beyond its length
/// at open or at the last `refresh_len_and_discard_buffer`.
pub(crate) struct Source {
    path: PathBuf,
    file: File,
    len: u64,
    modified_at_open: Option<SystemTime>,
    lock_status: FlockStatus,
    backend: Backend,
    pattern: AccessPattern,
    progress: Option<FileReadProgress>,
    rereads_left: u32,
}

enum Backend {
    Mapped(Mapping),
    Buffered(BlockReader),
    FullScan(WholeFileReader),
}

impl Source {
    /// Opens a regular file. Anything else (a directory, a pipe, a device) is refused without
    /// blocking.
    pub(crate) fn open(
        path: &Path,
        links: SymlinkPolicy,
        access: AccessOptions,
    ) -> Result<Source, Failure> {
        // Without NONBLOCK, opening a pipe would wait for a writer. The flag has no effect on
        // regular files.
        let mut flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
        if links == SymlinkPolicy::Refuse {
            flags |= OFlags::NOFOLLOW;
        }
        let file = rustix::fs::open(path, flags, Mode::empty())
            .map(File::from)
            .map_err(|errno| Failure::io(path, "open")(errno.into()))?;
        Source::from_file(file, path, access)
    }

    fn from_file(file: File, path: &Path, access: AccessOptions) -> Result<Source, Failure> {
        let metadata = file.metadata().map_err(Failure::io(path, "stat"))?;
        if !metadata.is_file() {
            return Err(Failure::unusable_path(path, "not a regular file"));
        }
        let lock_status = if access.ignore_locks {
            FlockStatus::Unlocked
        } else {
            flock::flock_status(&file, path)
        };
        let len = metadata.len();
        if access.use_direct_io || lock_status != FlockStatus::Unlocked {
            enable_direct_io(&file, path, access.use_direct_io)?;
        }
        let mappable =
            access.use_mmap && !access.use_direct_io && lock_status == FlockStatus::Unlocked;
        let mapping = match usize::try_from(len) {
            Ok(len) if len > 0 && mappable => Mapping::new(&file, len).ok(),
            _ => None,
        };
        let backend = match mapping {
            Some(mapping) => Backend::Mapped(mapping),
            // Plain reads also work if the file system cannot map files or the address space is too
            // small.
            None => Backend::Buffered(BlockReader::new()),
        };
        Ok(Source {
            path: path.to_path_buf(),
            file,
            len,
            modified_at_open: metadata.modified().ok(),
            lock_status,
            backend,
            pattern: AccessPattern::Sequential,
            progress: FileReadProgress::for_file(path, len),
            rereads_left: REREADS_MAX,
        })
    }

    /// Opens a file for one sequential pass. It is read ahead and never mapped, which spares the
    /// page cache and is safe if the file is truncated. Unreadable blocks are skipped, see
    /// [`Source::unreadable_ranges`]. A file that an engine has locked is read as by
    /// [`Source::open`].
    pub(crate) fn open_for_full_scan(
        path: &Path,
        links: SymlinkPolicy,
        access: AccessOptions,
    ) -> Result<Source, Failure> {
        Ok(Source::open(path, links, AccessOptions { use_mmap: false, ..access })?
            .with_full_scan_backend(access))
    }

    fn with_full_scan_backend(mut self, access: AccessOptions) -> Source {
        if self.lock_status == FlockStatus::Unlocked && !access.use_direct_io {
            self.backend = Backend::FullScan(WholeFileReader::new(self.len));
        }
        self
    }

    /// Returns the ranges that the device failed to read, in ascending order. In windows they are
    /// filled with 0xFF, which is never a valid batch header.
    pub(crate) fn unreadable_ranges(&self) -> Vec<Range<u64>> {
        match &self.backend {
            Backend::Mapped(_) | Backend::Buffered(_) => Vec::new(),
            Backend::FullScan(whole) => whole.unreadable_ranges(),
        }
    }

    pub(crate) fn unreadable_bytes(&self) -> u64 {
        self.unreadable_ranges().iter().map(|range| range.end - range.start).sum()
    }

    /// The length of the file at open or at the last `refresh_len_and_discard_buffer`.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Whether a process has locked the file, so that its tail may be changing.
    pub(crate) fn is_locked(&self) -> bool {
        self.lock_status == FlockStatus::Locked
    }

    /// Whether the file is locked, or has signs of a writer whose lock is not listed.
    pub(crate) fn is_in_use(&self) -> bool {
        matches!(self.lock_status, FlockStatus::Locked | FlockStatus::MaybeLocked)
    }

    /// Whether a process may be writing the file. Nothing that a write explains is then a finding.
    pub(crate) fn may_be_written(&self) -> bool {
        self.lock_status != FlockStatus::Unlocked
    }

    /// The number of bytes read from the file so far. Access through a mapping is not counted.
    pub(crate) fn bytes_read(&self) -> u64 {
        match &self.backend {
            Backend::Mapped(_) => 0,
            Backend::Buffered(reader) => reader.bytes_read,
            Backend::FullScan(whole) => whole.bytes_read(),
        }
    }

    /// Sets the expected access pattern, which determines how much is read ahead.
    pub(crate) fn set_pattern(&mut self, pattern: AccessPattern) {
        // This is called for each header in a scan, so make a system call only if the pattern
        // changes.
        if self.pattern == pattern {
            return;
        }
        self.pattern = pattern;
        if let Backend::Mapped(map) = &self.backend {
            map.advise(pattern);
        }
    }

    /// Returns at least `len` bytes from file position `at`, or fewer at the end of the file.
    /// Buffered or mapped bytes cost no read or copy. Otherwise this needs about `max(len, 1 MiB)`
    /// of memory.
    pub(crate) fn read_window(&mut self, at: u64, len: u64) -> Result<&[u8], Failure> {
        let at = at.min(self.len);
        let end = at.saturating_add(len).min(self.len);
        let bytes_per_read = match self.pattern {
            AccessPattern::Sequential => SEQUENTIAL_READ_BYTES,
            AccessPattern::Sparse => SPARSE_READ_BYTES,
        };
        let ahead = end.max(at.saturating_add(bytes_per_read).min(self.len));
        if let Some(progress) = &mut self.progress {
            progress.update(at..end);
        }
        let file = FileRef { file: &self.file, path: &self.path, len: self.len };
        match &mut self.backend {
            Backend::Mapped(map) if map.was_truncated() => {
                Err(file_shrank_error(&self.file, &self.path, self.len))
            }
            Backend::Mapped(map) => Ok(&map[at as usize..ahead as usize]),
            Backend::Buffered(reader) => reader.read_window(&file, at, end, ahead),
            Backend::FullScan(whole) => whole.read_window(&file, at, end, ahead),
        }
    }

    /// Fails if the file has shrunk since it was opened, because reads may then have returned zeros
    /// that it never contained. Call this before reporting damage or the end of the data.
    pub(crate) fn check_not_truncated(&self) -> Result<(), Failure> {
        let metadata = self.file.metadata().map_err(Failure::io(&self.path, "stat"))?;
        let was_truncated = matches!(&self.backend, Backend::Mapped(map) if map.was_truncated());
        if was_truncated || metadata.len() < self.len {
            return Err(file_shrank_error(&self.file, &self.path, self.len));
        }
        Ok(())
    }

    /// Switches to O_DIRECT for later reads, if the file system supports it.
    pub(crate) fn bypass_page_cache(&self) {
        let _ = enable_direct_io(&self.file, &self.path, false);
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether this is the file that `path` names now.
    pub(crate) fn is_same_file_as(&self, path: &Path) -> bool {
        let there = std::fs::symlink_metadata(path);
        let same =
            |a: &std::fs::Metadata, b: &std::fs::Metadata| (a.dev(), a.ino()) == (b.dev(), b.ino());
        there.is_ok_and(|there| self.file.metadata().is_ok_and(|own| same(&there, &own)))
    }

    /// Updates the file's length and discards buffered bytes. Fails if the file was truncated while
    /// mapped, because zeros may have been mistaken for its content.
    pub(crate) fn refresh_len_and_discard_buffer(&mut self) -> Result<(), Failure> {
        let metadata = self.file.metadata().map_err(Failure::io(&self.path, "stat"))?;
        let len = metadata.len();
        match &mut self.backend {
            Backend::Mapped(map) if map.was_truncated() => {
                return Err(file_shrank_error(&self.file, &self.path, self.len));
            }
            Backend::Mapped(_) if len == self.len => {}
            // The file is changing, so switch from the mapping to reads.
            Backend::Mapped(_) => {
                self.bypass_page_cache();
                self.backend = Backend::Buffered(BlockReader::new());
            }
            Backend::Buffered(reader) => reader.discard_buffer(),
            Backend::FullScan(whole) => whole.reset(len),
        }
        self.len = len;
        Ok(())
    }

    /// Whether invalid data may be a write in progress, because the file may be locked or has
    /// changed. If so, sleeps briefly and refreshes, so that the next window has the current content.
    /// Returns false after one second of waiting in total, as no write takes longer.
    pub(crate) fn wait_if_being_written(&mut self) -> Result<bool, Failure> {
        self.check_not_truncated()?;
        let has_changed = |now: std::fs::Metadata| {
            now.len() > self.len || now.modified().ok() != self.modified_at_open
        };
        let may_be_changing = self.may_be_written() || self.file.metadata().is_ok_and(has_changed);
        if !may_be_changing || self.rereads_left == 0 {
            return Ok(false);
        }
        self.rereads_left -= 1;
        std::thread::sleep(REREAD_INTERVAL);
        self.check_not_truncated()?;
        self.refresh_len_and_discard_buffer()?;
        Ok(true)
    }

    /// Calls `read`, and calls it again if the file shrinks meanwhile. An engine truncates the
    /// preallocated space when it seals a segment, and a torn tail during recovery. All commands
    /// that read use this.
    pub(crate) fn retry_if_truncated<T>(
        &mut self,
        mut read: impl FnMut(&mut Source) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        for _ in 1..READ_ATTEMPTS_IF_TRUNCATED {
            match read(self) {
                Err(Failure::FileShrank { .. }) => self.refresh_len_and_discard_buffer()?,
                done => return done,
            }
        }
        read(self)
    }

    /// Returns the first position at or after `at` that is not in a hole, or the file's length if
    /// only a hole remains. Returns `at` if the file system does not report holes.
    pub(crate) fn position_after_file_hole(&self, at: u64) -> u64 {
        match rustix::fs::seek(&self.file, SeekFrom::Data(at)) {
            Ok(data) => data.clamp(at, self.len.max(at)),
            Err(rustix::io::Errno::NXIO) => self.len.max(at),
            Err(_) => at,
        }
    }

    /// Whether only zeros are left from `at` on. Holes are not read.
    pub(crate) fn is_zero_to_end(&mut self, mut at: u64) -> Result<bool, Failure> {
        loop {
            at = self.position_after_file_hole(at);
            let window = self.read_window(at, 1)?;
            if window.is_empty() {
                return Ok(true);
            }
            if first_nonzero(window).is_some() {
                return Ok(false);
            }
            at += window.len() as u64;
        }
    }
}

/// Enables O_DIRECT on `file`, because an engine that writes with O_DIRECT may leave stale pages in
/// the cache. If the file system refuses, the engine's writes also went through the cache and a
/// plain read is correct. A refusal is therefore an error only if `is_required`.
fn enable_direct_io(file: &File, path: &Path, is_required: bool) -> Result<(), Failure> {
    match rustix::fs::fcntl_setfl(file, OFlags::DIRECT) {
        Ok(()) => Ok(()),
        Err(_) if !is_required => Ok(()),
        Err(errno) => {
            let why = format!("the file system does not support O_DIRECT ({errno}); omit --direct");
            Err(Failure::unusable_path(path, why))
        }
    }
}

/// Returns the error for a file that has become shorter than `old_len`.
fn file_shrank_error(file: &File, path: &Path, old_len: u64) -> Failure {
    let new_len = file.metadata().map_or(0, |metadata| metadata.len());
    Failure::FileShrank { path: path.to_path_buf(), old_len, new_len }
}
