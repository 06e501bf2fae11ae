//! File access: `discover` finds segment files, and [`Source`] reads one through windows.
//! `input`, `kind` and `export` open and identify the files that are named on the command line.
//!
//! A file is memory-mapped where that is safe (`map`, guarded by `sigbus`) and read otherwise. O_DIRECT
//! is used on request and for files that an engine holds (`live`).

pub(crate) mod discover;
pub(crate) mod export;
pub(crate) mod input;
pub(crate) mod kind;
pub(crate) mod live;
pub(crate) mod map;
mod read_ahead;
mod reader;
pub(crate) mod sigbus;
#[cfg(test)]
mod tests;
mod whole;

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Mode, OFlags, SeekFrom};

use corelog_format::first_nonzero;

use crate::failure::Failure;
use crate::output::progress::Progress;

use live::FlockStatus;
use map::{Mapping, Pattern};
use reader::{BlockReader, FileRef};
use whole::WholeFileReader;

/// Bytes read ahead by one read, and the longest window of a mapping that nobody asked to be
/// longer. One read of this size is far cheaper than the checksums over what it brings.
const STEP_BYTES: u64 = 1 << 20;

/// The same while a few bytes are looked at here and there.
const SPARSE_STEP_BYTES: u64 = 4096;

/// How often a file is looked at that becomes shorter meanwhile.
const ATTEMPTS_IF_TRUNCATED: u32 = 3;

/// How often, and how soon, what may be a write under way is looked at again.
const REREADS_MAX: u32 = 100;
const REREAD_INTERVAL: Duration = Duration::from_millis(10);

/// How files are opened.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AccessOptions {
    /// Map files that nobody holds. Otherwise all are read.
    pub(crate) map: bool,
    /// Read everything with O_DIRECT, so that the page cache is left alone.
    pub(crate) use_direct_io: bool,
    /// The locks are our own, so nobody else writes: not to be treated as in motion.
    pub(crate) ignore_locks: bool,
    /// Say on standard error how far a long file is read, where that is a terminal.
    pub(crate) progress: bool,
}

/// Whether the last part of a path may be a symbolic link. What a user names may be one; what we
/// found in a directory may not, so that a planted link never leads out of the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SymlinkPolicy {
    /// Follow it.
    Follow,
    /// Refuse it.
    Refuse,
}

/// One open file. Its length is taken once, at open; nothing beyond it is ever looked at.
#[derive(Debug)]
pub(crate) struct Source {
    path: PathBuf,
    file: File,
    len: u64,
    lock_status: FlockStatus,
    backend: Backend,
    step_bytes: u64,
    pattern: Pattern,
    progress: Option<Progress>,
    rereads_left: u32,
}

enum Backend {
    Mapped(Mapping),
    Read(BlockReader),
    Whole(WholeFileReader),
}

impl Source {
    /// Opens a regular file. Anything else (a directory, a pipe, a device) is refused by name,
    /// without blocking on it.
    pub(crate) fn open(
        path: &Path,
        links: SymlinkPolicy,
        access: AccessOptions,
    ) -> Result<Source, Failure> {
        // NONBLOCK: opening a pipe without a writer would wait for one. It changes nothing for
        // regular files.
        let mut flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
        if links == SymlinkPolicy::Refuse {
            flags |= OFlags::NOFOLLOW;
        }
        let file = rustix::fs::open(path, flags, Mode::empty())
            .map(File::from)
            .map_err(|errno| Failure::io(path, "open")(errno.into()))?;
        Source::of_file(file, path, access)
    }

    fn of_file(file: File, path: &Path, access: AccessOptions) -> Result<Source, Failure> {
        let metadata = file.metadata().map_err(Failure::io(path, "stat"))?;
        if !metadata.is_file() {
            return Err(Failure::unusable_path(path, "not a regular file"));
        }
        let lock_status =
            if access.ignore_locks { FlockStatus::Unlocked } else { live::flock_status(&file) };
        let len = metadata.len();
        if access.use_direct_io || lock_status != FlockStatus::Unlocked {
            enable_direct_io(&file, path, access.use_direct_io)?;
        }
        let mappable = access.map && !access.use_direct_io && lock_status == FlockStatus::Unlocked;
        let mapping = match usize::try_from(len) {
            Ok(len) if len > 0 && mappable => Mapping::new(&file, len).ok(),
            _ => None,
        };
        let backend = match mapping {
            Some(mapping) => Backend::Mapped(mapping),
            // A file system that cannot map (or an address space that is too small) can read.
            None => Backend::Read(BlockReader::new()),
        };
        let progress = access.progress.then(|| Progress::for_file(path, len)).flatten();
        let path = path.to_path_buf();
        let (pattern, step_bytes) = (Pattern::Sequential, STEP_BYTES);
        let rereads_left = REREADS_MAX;
        Ok(Source {
            path,
            file,
            len,
            lock_status,
            backend,
            step_bytes,
            pattern,
            progress,
            rereads_left,
        })
    }

    /// Opens a file for one pass over all of it: read ahead of its use and never mapped, so that
    /// neither a page cache nor a file that is cut meanwhile suffers. What the device does not give
    /// back is stepped over, see [`Source::unreadable`]. One that an engine holds is read as by
    /// [`Source::open`].
    pub(crate) fn open_whole(
        path: &Path,
        links: SymlinkPolicy,
        access: AccessOptions,
    ) -> Result<Source, Failure> {
        Ok(Source::open(path, links, AccessOptions { map: false, ..access })?.for_one_pass(access))
    }

    fn for_one_pass(mut self, access: AccessOptions) -> Source {
        if self.lock_status == FlockStatus::Unlocked && !access.use_direct_io {
            self.backend = Backend::Whole(WholeFileReader::new(self.len));
        }
        self
    }

    /// Blocks that the device did not give back, in ascending order; in the windows every byte of
    /// them is 0xFF, which no batch begins with.
    pub(crate) fn unreadable(&self) -> Vec<Range<u64>> {
        match &self.backend {
            Backend::Mapped(_) | Backend::Read(_) => Vec::new(),
            Backend::Whole(whole) => whole.unreadable(),
        }
    }

    /// Length of the file when it was opened.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Whether a process holds the file, so that its tail may be in motion.
    pub(crate) fn is_live(&self) -> bool {
        self.lock_status == FlockStatus::Locked
    }

    /// Bytes that were read from the file so far, beyond what a mapping brings by itself.
    pub(crate) fn bytes_read(&self) -> u64 {
        match &self.backend {
            Backend::Mapped(_) => 0,
            Backend::Read(reader) => reader.bytes_read,
            Backend::Whole(whole) => whole.bytes_read(),
        }
    }

    /// What comes next: one window after the other, or a few bytes here and there.
    pub(crate) fn set_pattern(&mut self, pattern: Pattern) {
        // Said for each header that is hopped over; a system call only where something changes.
        if self.pattern == pattern {
            return;
        }
        self.pattern = pattern;
        if let Backend::Mapped(map) = &self.backend {
            map.advise(pattern);
        }
        self.step_bytes = match pattern {
            Pattern::Sequential => STEP_BYTES,
            Pattern::Sparse => SPARSE_STEP_BYTES,
        };
    }

    /// The bytes from file position `at`: at least `len` of them, fewer only where the file ends.
    /// Costs no read and no copy where they are at hand, and memory of about
    /// `max(len, 1 MiB)` where they are not.
    pub(crate) fn window(&mut self, at: u64, len: u64) -> Result<&[u8], Failure> {
        let at = at.min(self.len);
        let end = at.saturating_add(len).min(self.len);
        let ahead = end.max(at.saturating_add(self.step_bytes).min(self.len));
        if let Some(progress) = &mut self.progress {
            progress.update(at);
        }
        match &mut self.backend {
            Backend::Mapped(map) if map.was_truncated() => {
                Err(shrank_error(&self.file, &self.path, self.len))
            }
            Backend::Mapped(map) => Ok(&map[at as usize..ahead as usize]),
            Backend::Read(reader) => {
                let of = FileRef { file: &self.file, path: &self.path, len: self.len };
                reader.window(&of, at, end, ahead)
            }
            Backend::Whole(whole) => {
                let of = FileRef { file: &self.file, path: &self.path, len: self.len };
                whole.window(&of, at, end, ahead)
            }
        }
    }

    /// Refuses what was read, if the file became shorter since it was opened: then zeros may have
    /// been seen that never stood in it. Asked wherever a pass would speak of damage or of the end.
    pub(crate) fn check_not_truncated(&self) -> Result<(), Failure> {
        let metadata = self.file.metadata().map_err(Failure::io(&self.path, "stat"))?;
        let was_truncated = matches!(&self.backend, Backend::Mapped(map) if map.was_truncated());
        if was_truncated || metadata.len() < self.len {
            return Err(shrank_error(&self.file, &self.path, self.len));
        }
        Ok(())
    }

    /// Reads around the page cache from here on, where the file system lets us.
    pub(crate) fn bypass_page_cache(&self) {
        let _ = enable_direct_io(&self.file, &self.path, false);
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether this is the file that `path` names now.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        let there = std::fs::symlink_metadata(path);
        let same =
            |a: &std::fs::Metadata, b: &std::fs::Metadata| (a.dev(), a.ino()) == (b.dev(), b.ino());
        there.is_ok_and(|there| self.file.metadata().is_ok_and(|own| same(&there, &own)))
    }

    /// Looks at the file again: its length now, and none of the bytes that were read before. One
    /// that was cut under its mapping stays an error: zeros may have been taken for its bytes.
    pub(crate) fn refresh(&mut self) -> Result<(), Failure> {
        let metadata = self.file.metadata().map_err(Failure::io(&self.path, "stat"))?;
        let len = metadata.len();
        match &mut self.backend {
            Backend::Mapped(map) if map.was_truncated() => {
                return Err(shrank_error(&self.file, &self.path, self.len));
            }
            Backend::Mapped(_) if len == self.len => {}
            // It is in motion now: from here on it is read.
            Backend::Mapped(_) => {
                self.bypass_page_cache();
                self.backend = Backend::Read(BlockReader::new());
            }
            Backend::Read(reader) => reader.discard(),
            Backend::Whole(whole) => whole.reset(len),
        }
        self.len = len;
        Ok(())
    }

    /// Whether what was read may be a write under way: somebody holds the file, or it has become
    /// longer. Then a moment has passed, and the next window reads what stands there now. What is
    /// damage still, after a second in all, is damage: no write is under way for longer.
    pub(crate) fn wait_if_being_written(&mut self) -> Result<bool, Failure> {
        self.check_not_truncated()?;
        let has_grown = |metadata: &std::fs::Metadata| metadata.len() > self.len;
        let may_be_changing =
            self.is_live() || self.file.metadata().is_ok_and(|metadata| has_grown(&metadata));
        if !may_be_changing || self.rereads_left == 0 {
            return Ok(false);
        }
        self.rereads_left -= 1;
        std::thread::sleep(REREAD_INTERVAL);
        self.check_not_truncated()?;
        self.refresh()?;
        Ok(true)
    }

    /// What `look` finds. Where the file becomes shorter meanwhile, `look` is called again for what
    /// is left of it: an engine that seals its segment takes the preallocated end off, and one that
    /// opens its directory cuts a torn tail. The one rule for every command that reads.
    pub(crate) fn retry_if_truncated<T>(
        &mut self,
        mut read: impl FnMut(&mut Source) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        for _ in 1..ATTEMPTS_IF_TRUNCATED {
            match read(self) {
                Err(Failure::Shrank { .. }) => self.refresh()?,
                done => return done,
            }
        }
        read(self)
    }

    /// The first position at or after `at` that may hold something other than zeros, as the file
    /// system tells; the length where only a hole is left. `at` itself where it does not tell.
    pub(crate) fn next_data(&self, at: u64) -> u64 {
        match rustix::fs::seek(&self.file, SeekFrom::Data(at)) {
            Ok(data) => data.clamp(at, self.len.max(at)),
            Err(rustix::io::Errno::NXIO) => self.len.max(at),
            Err(_) => at,
        }
    }

    /// Whether only zeros are left from `at` on. Holes are not read.
    pub(crate) fn is_zero_to_end(&mut self, mut at: u64) -> Result<bool, Failure> {
        loop {
            at = self.next_data(at);
            let window = self.window(at, 1)?;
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

/// Reads of `file` go around the page cache from here on: an engine that writes with O_DIRECT
/// leaves old pages there. Where the file system refuses that, the engine's own writes went through
/// the page cache as well and a plain read is right, unless O_DIRECT was `asked` for.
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

/// What to say of a file that is shorter than it was.
fn shrank_error(file: &File, path: &Path, old_len: u64) -> Failure {
    let new_len = file.metadata().map_or(0, |metadata| metadata.len());
    Failure::Shrank { path: path.to_path_buf(), old_len, new_len }
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Backend::Mapped(_) => "Mapped",
            Backend::Read(_) => "Read",
            Backend::Whole(_) => "Whole",
        })
    }
}
