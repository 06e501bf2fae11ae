//! Opens a file that was named on the command line: a regular file, gzip, a pipe or `-`.
//!
//! Reading needs random access, so anything but a plain file is first copied to an unnamed temporary file.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog_format::{BATCH_HEADER_LEN, first_nonzero};
use flate2::read::MultiGzDecoder;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};

use super::kind::{self, ContentKind, HEADER_SEARCH_BYTES};
use super::mmap::AccessPattern;
use super::{AccessOptions, Source, SymlinkPolicy};
use crate::failure::{EscapedPath, Failure};

/// How long to wait for a named pipe to get a writer.
const PIPE_WRITER_TIMEOUT: Timespec = Timespec { tv_sec: 3, tv_nsec: 0 };

const COPY_CHUNK_BYTES: u64 = 256 << 10;

/// A file from the command line, with its identified kind of content.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) kind: ContentKind,
    /// A temporary copy of the content, if it cannot be read directly from the path.
    pub(crate) temporary_copy: Option<TemporaryCopy>,
    /// The error that ended the copy early, so that `temporary_copy` holds only the beginning of
    /// the content.
    pub(crate) read_error: Option<Failure>,
}

/// An unnamed temporary file with the content of a pipe or a compressed file.
#[derive(Debug, Clone)]
pub(crate) struct TemporaryCopy(Arc<File>);

impl PartialEq for TemporaryCopy {
    fn eq(&self, other: &TemporaryCopy) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TemporaryCopy {}

impl TemporaryCopy {
    /// Opens the temporary copy. Error messages refer to it as `path`.
    pub(crate) fn open(&self, path: &Path, access: AccessOptions) -> Result<Source, Failure> {
        let file = self.0.try_clone().map_err(Failure::io(path, "open"))?;
        Source::from_file(
            file,
            path,
            AccessOptions { use_direct_io: false, ignore_locks: true, ..access },
        )
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.metadata().is_ok_and(|metadata| metadata.len() == 0)
    }
}

/// Whether `path` is `-`, which means standard input.
pub(crate) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Whether [`open`] would copy the content of `path`. Reads nothing from a pipe.
pub(crate) fn needs_temporary_copy(path: &Path) -> bool {
    let is_gzip = |mut source: Source| {
        source.bypass_page_cache();
        source.set_pattern(AccessPattern::Sparse);
        source.read_window(0, BATCH_HEADER_LEN as u64).is_ok_and(kind::is_gzip)
    };
    is_stdin(path)
        || std::fs::metadata(path).is_ok_and(|metadata| {
            metadata.file_type().is_fifo()
                || metadata.is_file()
                    && Source::open(path, SymlinkPolicy::Follow, AccessOptions::default())
                        .is_ok_and(is_gzip)
        })
}

/// Identifies the content of `path`. With `in_place`, pipes and compressed files are refused unread.
pub(crate) fn open(path: &Path, in_place: bool) -> Result<Input, Failure> {
    let refuse = |what: &str| {
        let why = format!("this command cannot work on {what}; save the content to a plain file");
        Err(Failure::unusable_path(path, why))
    };
    if is_stdin(path) {
        return if in_place {
            refuse("standard input")
        } else {
            copy_to_temporary_file(path, open_stdin(path)?)
        };
    }
    let file_type = std::fs::metadata(path).map_err(Failure::io(path, "open"))?.file_type();
    if file_type.is_fifo() {
        return if in_place { refuse("a pipe") } else { open_pipe(path) };
    }
    let mut source = Source::open(path, SymlinkPolicy::Follow, AccessOptions::default())?;
    source.bypass_page_cache();
    source.set_pattern(AccessPattern::Sparse);
    // If a read error prevents identification, infer the kind from the file name. The command later
    // reports or skips the unreadable part.
    let assumed = kind::journal_shard(path).map_or(ContentKind::Segment, |_| ContentKind::Journal);
    match kind::identify(path, &mut source).unwrap_or(assumed) {
        ContentKind::Gzip if in_place => refuse("a compressed file"),
        ContentKind::Gzip => {
            copy_to_temporary_file(path, File::open(path).map_err(Failure::io(path, "open"))?)
        }
        kind => Ok(Input { kind, temporary_copy: None, read_error: None }),
    }
}

fn open_stdin(path: &Path) -> Result<File, Failure> {
    static IS_STDIN_TAKEN: AtomicBool = AtomicBool::new(false);
    if IS_STDIN_TAKEN.swap(true, Ordering::Relaxed) {
        return Err(Failure::unusable_path(path, "standard input can be read only once"));
    }
    let file = File::from(io::stdin().as_fd().try_clone_to_owned().map_err(Failure::Stdin)?);
    if file.metadata().map_err(Failure::Stdin)?.file_type().is_char_device() {
        let why = "standard input is a terminal or device; redirect a file or a pipe to it";
        return Err(Failure::unusable_path(path, why));
    }
    Ok(file)
}

fn open_pipe(path: &Path) -> Result<Input, Failure> {
    let failed = |errno: rustix::io::Errno| Failure::io(path, "open")(errno.into());
    // A blocking open would wait for a writer forever.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).map_err(failed)?);
    let ready = poll(&mut [PollFd::new(&file, PollFlags::IN)], Some(&PIPE_WRITER_TIMEOUT));
    let timed_out = ready.map_err(failed)? == 0;
    rustix::fs::fcntl_setfl(&file, OFlags::empty()).map_err(failed)?;
    let input = copy_to_temporary_file(path, file)?;
    if timed_out && input.temporary_copy.as_ref().is_some_and(TemporaryCopy::is_empty) {
        return Err(Failure::unusable_path(
            path,
            "nothing writes to this pipe; start the writer first",
        ));
    }
    Ok(input)
}

/// Copies `file` to a temporary file, and decompresses it if it is gzip. Stops early if the content
/// is not a segment, index or journal.
fn copy_to_temporary_file(path: &Path, mut file: File) -> Result<Input, Failure> {
    let mut head = Vec::new();
    let read = (&mut file).take(BATCH_HEADER_LEN as u64).read_to_end(&mut head);
    read.map_err(Failure::io(path, "read"))?;
    let is_gzip = kind::is_gzip(&head);
    let raw = io::Cursor::new(head).chain(file);
    let (from, action): (Box<dyn Read>, _) = match is_gzip {
        true => (Box::new(MultiGzDecoder::new(raw)), "decompress"),
        false => (Box::new(raw), "read"),
    };
    let mut copier = TemporaryCopyWriter::new(path, from)?;
    copier.copy_until_len(HEADER_SEARCH_BYTES)?;
    let kind = kind::identify(path, &mut copier.destination.open(path, AccessOptions::default())?)?;
    let is_wanted =
        matches!(kind, ContentKind::Segment | ContentKind::Index | ContentKind::Journal);
    if is_wanted {
        copier.copy_until_len(u64::MAX)?;
    }
    match copier.read_error.map(Failure::io(path, action)) {
        Some(failure) if !is_wanted || copier.copied_bytes == 0 => Err(failure),
        read_error => Ok(Input { kind, temporary_copy: Some(copier.destination), read_error }),
    }
}

struct TemporaryCopyWriter<'a> {
    input_path: &'a Path,
    reader: Box<dyn Read>,
    destination: TemporaryCopy,
    temporary_dir: PathBuf,
    copied_bytes: u64,
    /// The read error that ended the copy.
    read_error: Option<io::Error>,
}

impl<'a> TemporaryCopyWriter<'a> {
    fn new(path: &'a Path, from: Box<dyn Read>) -> Result<TemporaryCopyWriter<'a>, Failure> {
        let (mut dir, is_chosen) = temporary_dir_and_is_user_chosen();
        let mut file = tempfile::tempfile_in(&dir);
        if file.is_err() && !is_chosen {
            dir = PathBuf::from("/tmp");
            file = tempfile::tempfile_in(&dir);
        }
        let to = TemporaryCopy(Arc::new(
            file.map_err(|error| temporary_copy_error(path, &dir, &error))?,
        ));
        Ok(TemporaryCopyWriter {
            input_path: path,
            reader: from,
            destination: to,
            temporary_dir: dir,
            copied_bytes: 0,
            read_error: None,
        })
    }

    /// Copies until the input ends or the temporary file has `len` bytes. Runs of zeros become file
    /// holes.
    fn copy_until_len(&mut self, len: u64) -> Result<(), Failure> {
        let failed = |error| temporary_copy_error(self.input_path, &self.temporary_dir, &error);
        let mut chunk = Vec::new();
        while self.copied_bytes < len && self.read_error.is_none() {
            chunk.clear();
            self.read_error =
                (&mut self.reader).take(COPY_CHUNK_BYTES).read_to_end(&mut chunk).err();
            if chunk.is_empty() {
                break;
            }
            if first_nonzero(&chunk).is_some() {
                self.destination.0.write_all_at(&chunk, self.copied_bytes).map_err(failed)?;
            }
            self.copied_bytes += chunk.len() as u64;
        }
        self.destination.0.set_len(self.copied_bytes).map_err(failed)
    }
}

/// The directory for temporary copies, and whether the user chose it.
pub(crate) fn temporary_dir_and_is_user_chosen() -> (PathBuf, bool) {
    // /tmp is often held in memory, so the default is /var/tmp.
    let is_chosen = std::env::var_os("TMPDIR").is_some_and(|dir| !dir.is_empty());
    (if is_chosen { std::env::temp_dir() } else { PathBuf::from("/var/tmp") }, is_chosen)
}

pub(crate) fn temporary_copy_error(path: &Path, dir: &Path, error: &io::Error) -> Failure {
    let why = format!(
        "cannot write a temporary copy to {}: {error}; set TMPDIR to a directory with free space",
        EscapedPath(dir)
    );
    Failure::unusable_path(path, why)
}
