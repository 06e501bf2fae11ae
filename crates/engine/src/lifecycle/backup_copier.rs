//! Copies one partition's files into a backup. All functions block.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use corelog_format::checksum::Xxh3Stream;
use corelog_format::{INDEX_ENTRY_LEN, IndexEntry, index_file_name, segment_file_name};
use corelog_io::{BLOCK, IoError, IoOp};
use corelog_storage::Snapshot;

use crate::data_dir::{create_dirs, sync_dir};

/// The size of each read, in bytes.
const CHUNK_BYTES: usize = 1 << 20;
/// A copy is synced after this many chunks: a long sync would stall appends on the same file system.
const CHUNKS_PER_SYNC: u64 = 16;
/// The maximum size of a valid index file.
pub(super) const INDEX_BYTES_MAX: u64 = 96 << 20;

/// Copies files and counts their bytes.
pub(super) struct Copier<'a> {
    /// The read buffer. It has one spare block, so that a chunk can be aligned for direct I/O.
    buffer: Vec<u8>,
    is_cancelled: &'a dyn Fn() -> bool,
    pub(super) hard_linked_bytes: u64,
    pub(super) copied_bytes: u64,
}

pub(super) fn to_io_error(op: IoOp, path: &Path) -> impl FnOnce(io::Error) -> IoError {
    move |source| IoError::new(op, path, source)
}

/// Creates the file `path`, writes `bytes` and syncs it.
pub(super) fn write_new_file(path: &Path, bytes: &[u8]) -> Result<(), IoError> {
    let mut file = File::create_new(path).map_err(to_io_error(IoOp::Open, path))?;
    file.write_all(bytes).map_err(to_io_error(IoOp::Write, path))?;
    file.sync_all().map_err(to_io_error(IoOp::Sync, path))
}

impl<'a> Copier<'a> {
    pub(super) fn new(is_cancelled: &'a dyn Fn() -> bool) -> Self {
        Copier {
            buffer: vec![0; CHUNK_BYTES + BLOCK],
            is_cancelled,
            hard_linked_bytes: 0,
            copied_bytes: 0,
        }
    }

    /// Durably creates the partition directory `to` from the snapshot of `from`. Sealed segments
    /// that already exist in `to` were downloaded, and are skipped.
    pub(super) fn copy_partition(
        &mut self,
        snapshot: &Snapshot,
        groups: &[u32],
        from: &Path,
        to: &Path,
    ) -> Result<(), IoError> {
        create_dirs(to)?;
        for segment in snapshot.sealed() {
            let name = segment_file_name(*segment);
            let (log, link) = (from.join(&name), to.join(&name));
            if link.exists() {
                continue;
            }
            match fs::hard_link(&log, &link).and_then(|()| fs::metadata(&link)) {
                Ok(file) => self.hard_linked_bytes += file.len(),
                // The destination is on another file system, or on one without hard links.
                Err(_) => self.copy_file(&log, &link, None)?,
            }
            self.copy_index(*segment, u64::MAX, from, to)?;
        }
        let end = snapshot.end();
        let name = segment_file_name(end.segment);
        if end.position > 0 {
            self.copy_file(&from.join(&name), &to.join(&name), Some(end.position))?;
            self.copy_index(end.segment, end.position, from, to)?;
        }
        if end.position == 0 || snapshot.journaled().next().is_some() {
            let path = to.join(segment_file_name(end.next_offset));
            self.write_journaled_batches(snapshot, &path)
                .map_err(to_io_error(IoOp::Write, &path))?;
        }
        for (name, bytes) in snapshot.metadata_files(groups) {
            write_new_file(&to.join(name), &bytes)?;
        }
        sync_dir(to)
    }

    /// Creates the segment `path` with the snapshot's journaled batches, if any.
    fn write_journaled_batches(&mut self, snapshot: &Snapshot, path: &Path) -> io::Result<()> {
        let mut file = BufWriter::new(File::create_new(path)?);
        for batch in snapshot.journaled() {
            file.write_all(batch)?;
            self.copied_bytes += batch.len() as u64;
        }
        file.into_inner()?.sync_all()
    }

    /// Returns the XXH3-64 checksum of a file.
    pub(super) fn checksum(&mut self, path: &Path) -> Result<u64, IoError> {
        let mut checksum = Xxh3Stream::default();
        self.read_chunks(path, u64::MAX, |bytes| {
            checksum.update(bytes);
            Ok(())
        })?;
        Ok(checksum.finish())
    }

    /// Copies the first `len` bytes of a file, or all of it, with its permissions.
    pub(super) fn copy_file(
        &mut self,
        from: &Path,
        to: &Path,
        len: Option<u64>,
    ) -> Result<(), IoError> {
        let metadata = fs::metadata(from).map_err(to_io_error(IoOp::Open, from))?;
        let mut options = File::options();
        // Keep the copy private until it has the source's permissions, because it may hold
        // credentials.
        let file = options.write(true).create_new(true).mode(0o600).open(to);
        let mut file = file.map_err(to_io_error(IoOp::Open, to))?;
        let mut chunks = 0_u64;
        let copied = self.read_chunks(from, len.unwrap_or(u64::MAX), |bytes| {
            file.write_all(bytes).map_err(to_io_error(IoOp::Write, to))?;
            chunks += 1;
            match chunks.is_multiple_of(CHUNKS_PER_SYNC) {
                true => file.sync_data().map_err(to_io_error(IoOp::Sync, to)),
                false => Ok(()),
            }
        })?;
        if len.is_some_and(|len| copied < len) {
            return Err(
                to_io_error(IoOp::Read, from)(io::ErrorKind::UnexpectedEof.into()).at(copied)
            );
        }
        self.copied_bytes += copied;
        // Some file systems have no permissions.
        let _ = file.set_permissions(metadata.permissions());
        file.sync_all().map_err(to_io_error(IoOp::Sync, to))
    }

    /// Copies the entries of a segment's index whose positions are below `end`. Indexes are
    /// rewritten in place, so they cannot be hard-linked. An unreadable index is skipped, and is
    /// rebuilt when the backup is opened.
    fn copy_index(
        &mut self,
        segment: u64,
        end: u64,
        from: &Path,
        to: &Path,
    ) -> Result<(), IoError> {
        let (name, mut bytes) = (index_file_name(segment), Vec::new());
        let read = self.read_chunks(&from.join(&name), INDEX_BYTES_MAX, |chunk| {
            bytes.extend_from_slice(chunk);
            Ok(())
        });
        // An index that is being written ends in zeros.
        let is_kept = |entry: &&[u8; INDEX_ENTRY_LEN]| {
            **entry != [0; INDEX_ENTRY_LEN] && IndexEntry::decode(entry).position < end
        };
        match bytes.as_chunks().0.iter().take_while(is_kept).count() {
            kept @ 1.. if read.is_ok() => {
                write_new_file(&to.join(name), &bytes[..kept * INDEX_ENTRY_LEN])
            }
            _ => Ok(()),
        }
    }

    /// Passes up to `len` bytes of a file to `consume`, and returns the number of bytes read. Reads
    /// bypass the page cache where possible, because the engine's direct writes can leave cached
    /// pages stale.
    pub(super) fn read_chunks(
        &mut self,
        path: &Path,
        len: u64,
        mut consume: impl FnMut(&[u8]) -> Result<(), IoError>,
    ) -> Result<u64, IoError> {
        let open = |flags| File::options().read(true).custom_flags(flags).open(path);
        let file = open(libc::O_DIRECT).or_else(|_| open(libc::O_NONBLOCK));
        let mut file = file.map_err(to_io_error(IoOp::Open, path))?;
        let mut may_fall_back = true;
        let aligned = self.buffer.as_ptr().align_offset(BLOCK);
        let mut at = 0;
        while at < len {
            if (self.is_cancelled)() {
                return Err(to_io_error(IoOp::Read, path)(io::Error::other(
                    "the engine was closed",
                )));
            }
            let wanted = (len - at).min(CHUNK_BYTES as u64) as usize;
            let chunk = &mut self.buffer[aligned..][..wanted.next_multiple_of(BLOCK)];
            let got = match file.read_at(chunk, at) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // A direct read first writes back dirty pages, which fails if an error has made the
                // file system read-only.
                Err(error)
                    if error.kind() == io::ErrorKind::ReadOnlyFilesystem && may_fall_back =>
                {
                    file = open(libc::O_NONBLOCK).map_err(to_io_error(IoOp::Open, path))?;
                    may_fall_back = false;
                    continue;
                }
                got => {
                    got.map_err(|error| to_io_error(IoOp::Read, path)(error).at(at))?.min(wanted)
                }
            };
            consume(&chunk[..got])?;
            at += got as u64;
            if got == 0 || !got.is_multiple_of(BLOCK) {
                break;
            }
        }
        Ok(at)
    }
}
