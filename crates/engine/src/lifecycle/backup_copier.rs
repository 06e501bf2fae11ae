//! Copies one partition's files into a backup. All functions block.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use corelog_format::tier::{Found, Walk};
use corelog_format::{INDEX_ENTRY_LEN, IndexEntry, index_file_name, segment_file_name};
use corelog_io::{BLOCK, IoError, IoOp};
use corelog_storage::Snapshot;
use rustix::fs::OFlags;

use super::backup::ProgressCounters;
use super::tier::download::first_uncovered_range;
use crate::catalog::PartitionEntry;
use crate::data_dir::{create_dirs, proven, read_file_prefix};

/// The size of each read, in bytes.
const CHUNK_BYTES: usize = 1 << 20;
/// A copy is synced after this many bytes: a long sync would stall appends on the same file system.
const BYTES_PER_SYNC: usize = 16 << 20;
/// The maximum size of a valid index file.
pub(super) const INDEX_BYTES_MAX: u64 = 96 << 20;

/// Takes the place of a block that the disk cannot read. It is not zero, because zeros mark the end
/// of a segment's batches.
const UNREADABLE_BLOCK_FILLER: [u8; BLOCK] = [0xa5; BLOCK];

/// A copy of a file.
struct FileCopy {
    bytes: u64,
    /// The error of a block that could not be read, and was replaced by filler.
    unreadable: Option<IoError>,
}

/// Copies files and counts their bytes.
pub(super) struct Copier<'a> {
    /// The read buffer. It has one spare block, so that a chunk can be aligned for direct I/O.
    buffer: Vec<u8>,
    is_cancelled: &'a dyn Fn() -> bool,
    /// Whether sealed segments may be hard links.
    pub(super) may_link: bool,
    pub(super) hard_linked_bytes: u64,
    pub(super) copied_bytes: u64,
    /// Also receives the bytes, while a file is still being copied.
    pub(super) progress: Option<&'a ProgressCounters>,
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
            may_link: false,
            hard_linked_bytes: 0,
            copied_bytes: 0,
            progress: None,
        }
    }

    /// Creates the partition directory `to` with the segments of the snapshot of `from`. Sealed
    /// segments that already exist in `to` were downloaded, and are skipped.
    ///
    /// Each segment is verified in `to`. Damage does not stop the copy. New damage is recorded in
    /// `snapshot`, and the first offsets of the affected segments are returned.
    pub(super) fn copy_segments(
        &mut self,
        snapshot: &mut Snapshot,
        entry: &PartitionEntry,
        from: &Path,
        to: &Path,
    ) -> Result<Vec<u64>, IoError> {
        create_dirs(to)?;
        let end = snapshot.end();
        let mut damaged = Vec::new();
        let sealed = snapshot.sealed().iter().filter_map(|it| snapshot.sealed_extent(*it));
        let active = (end.position > 0).then_some((end.segment..end.next_offset, end.position));
        for (offsets, len) in Vec::from_iter(sealed.chain(active)) {
            let segment = offsets.start;
            let name = segment_file_name(offsets.start);
            let log = from.join(&name);
            let path = to.join(&name);
            if path.exists() {
                continue;
            }
            self.check_not_cancelled(&log)?;
            let limit = if segment == end.segment { len } else { u64::MAX };
            let copy = self.link_or_copy_segment(&log, &path, limit)?;
            if copy.is_some() {
                self.copy_index(segment, limit, from, to)?;
            }
            let lost = match copy {
                Some(FileCopy { bytes, .. }) => {
                    self.lost_offsets_in_copy(entry.id.partition, offsets.clone(), bytes, to)?
                }
                None => Vec::from([offsets.clone()]),
            };
            let known = snapshot.missing().into_iter().chain(snapshot.given_up());
            if first_uncovered_range(&lost, known).is_some() {
                snapshot.set_segment_verified(&offsets, lost);
                damaged.push(segment);
            }
        }
        if end.position == 0 || snapshot.journaled().next().is_some() {
            let path = to.join(segment_file_name(end.next_offset));
            self.write_journaled_batches(snapshot, &path)
                .map_err(to_io_error(IoOp::Write, &path))?;
        }
        Ok(damaged)
    }

    fn check_not_cancelled(&self, path: &Path) -> Result<(), IoError> {
        match (self.is_cancelled)() {
            true => {
                Err(IoError::new(IoOp::Read, path, io::Error::other("the backup was cancelled")))
            }
            false => Ok(()),
        }
    }

    /// Copies up to `limit` bytes of a segment, or links it if it has no limit and may be linked.
    /// Returns `None` if the file is missing.
    fn link_or_copy_segment(
        &mut self,
        from: &Path,
        to: &Path,
        limit: u64,
    ) -> Result<Option<FileCopy>, IoError> {
        // Linking fails if the destination is on another file system, or on one without hard links.
        if self.may_link && limit == u64::MAX && proven::hard_link(from, to).is_ok() {
            let bytes = fs::metadata(to).map_err(to_io_error(IoOp::Open, to))?.len();
            self.hard_linked_bytes += bytes;
            self.progress.inspect(|progress| progress.add(bytes));
            return Ok(Some(FileCopy { bytes, unreadable: None }));
        }
        match self.copy_readable_blocks(from, to, limit) {
            Err(error) if error.is_not_found() && error.path == from => Ok(None),
            copy => copy.map(Some),
        }
    }

    /// Returns the `offsets` that have no intact batch in the `bytes` of their segment in `dir`.
    fn lost_offsets_in_copy(
        &mut self,
        partition: u32,
        offsets: Range<u64>,
        bytes: u64,
        dir: &Path,
    ) -> Result<Vec<Range<u64>>, IoError> {
        let path = dir.join(segment_file_name(offsets.start));
        let mut lost = Vec::new();
        let index = dir.join(index_file_name(offsets.start));
        let index = read_file_prefix(&index, INDEX_BYTES_MAX as usize).unwrap_or_default();
        let hints = index.as_chunks().0.iter().map(IndexEntry::decode).collect();
        let mut walk = Walk::new(partition, offsets, 0..bytes, hints);
        let mut note = |found| {
            if let Found::Lost(range) = found {
                lost.push(range.offsets);
            }
        };
        // A hard link has the unreadable blocks of its source.
        let read = |range, consume: ChunkConsumer<'_>| self.read_range(&path, range, consume);
        copy_around_bad_blocks(bytes, bytes, read, |chunk| {
            walk.feed(chunk, &mut note);
            Ok(())
        })?;
        walk.finish(&mut note);
        Ok(lost)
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

    /// Copies up to `limit` bytes of a file, or all of it, with its permissions.
    pub(super) fn copy_file(
        &mut self,
        from: &Path,
        to: &Path,
        limit: Option<u64>,
    ) -> Result<(), IoError> {
        self.copy_readable_blocks(from, to, limit.unwrap_or(u64::MAX))?
            .unreadable
            .map_or(Ok(()), Err)
    }

    /// Like [`Copier::copy_file`], but continues after blocks that the disk cannot read.
    fn copy_readable_blocks(
        &mut self,
        from: &Path,
        to: &Path,
        limit: u64,
    ) -> Result<FileCopy, IoError> {
        let metadata = proven::open_for_reading(from, OFlags::PATH)
            .and_then(|it| it.metadata())
            .map_err(to_io_error(IoOp::Open, from))?;
        let mut options = File::options();
        // Keep the copy private until it has the source's permissions, because it may hold
        // credentials.
        let file = options.write(true).create_new(true).mode(0o600).open(to);
        let mut file = file.map_err(to_io_error(IoOp::Open, to))?;
        let mut unsynced = 0;
        let progress = self.progress;
        let write = |bytes: &[u8]| {
            file.write_all(bytes).map_err(to_io_error(IoOp::Write, to))?;
            progress.inspect(|progress| progress.add(bytes.len() as u64));
            unsynced += bytes.len();
            if unsynced >= BYTES_PER_SYNC {
                unsynced = 0;
                file.sync_data().map_err(to_io_error(IoOp::Sync, to))?;
            }
            Ok(())
        };
        let read = |range, consume: ChunkConsumer<'_>| self.read_range(from, range, consume);
        let copy = copy_around_bad_blocks(limit, metadata.len(), read, write)?;
        self.copied_bytes += copy.bytes;
        // Some file systems have no permissions.
        let _ = file.set_permissions(metadata.permissions());
        file.sync_all().map_err(to_io_error(IoOp::Sync, to))?;
        Ok(copy)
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
        let name = index_file_name(segment);
        let mut bytes = Vec::new();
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

    /// Passes up to `len` bytes of a file to `consume`.
    pub(super) fn read_chunks(
        &mut self,
        path: &Path,
        len: u64,
        mut consume: impl FnMut(&[u8]) -> Result<(), IoError>,
    ) -> Result<(), IoError> {
        self.read_range(path, 0..len, &mut consume)
    }

    /// Passes a range of a file, which begins at a block, to `consume`. Reads bypass the page cache
    /// where possible, because the engine's direct writes can leave cached pages stale.
    fn read_range(
        &mut self,
        path: &Path,
        Range { start: mut at, end: len }: Range<u64>,
        consume: ChunkConsumer<'_>,
    ) -> Result<(), IoError> {
        let open = |flags| proven::open_for_reading(path, flags);
        let file = open(OFlags::DIRECT).or_else(|_| open(OFlags::NONBLOCK));
        let mut file = file.map_err(to_io_error(IoOp::Open, path))?;
        let mut may_fall_back = true;
        let aligned = self.buffer.as_ptr().align_offset(BLOCK);
        while at < len {
            self.check_not_cancelled(path)?;
            let wanted = (len - at).min(CHUNK_BYTES as u64) as usize;
            let chunk = &mut self.buffer[aligned..][..wanted.next_multiple_of(BLOCK)];
            let got = match file.read_at(chunk, at) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // A direct read first writes back dirty pages, which fails if an error has made the
                // file system read-only.
                Err(error)
                    if error.kind() == io::ErrorKind::ReadOnlyFilesystem && may_fall_back =>
                {
                    file = open(OFlags::NONBLOCK).map_err(to_io_error(IoOp::Open, path))?;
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
        Ok(())
    }
}

type ChunkConsumer<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), IoError>;

/// Passes up to `limit` bytes of a file to `write`. `read` reads a range of it. A chunk that the disk
/// cannot read is read again block by block, and filler replaces the blocks that fail, up to
/// `file_len`.
fn copy_around_bad_blocks(
    limit: u64,
    file_len: u64,
    mut read: impl FnMut(Range<u64>, ChunkConsumer<'_>) -> Result<(), IoError>,
    mut write: impl FnMut(&[u8]) -> Result<(), IoError>,
) -> Result<FileCopy, IoError> {
    let mut at = 0;
    let mut single_blocks_end = 0;
    let mut unreadable = None;
    while at < limit {
        let is_single_block = at < single_blocks_end;
        let end = if is_single_block { limit.min(at + BLOCK as u64) } else { limit };
        match read(at..end, &mut |bytes| write(bytes).map(|()| at += bytes.len() as u64)) {
            Ok(()) if at < end => break,
            Ok(()) => {}
            Err(error) if !error.is_unreadable() => return Err(error),
            Err(error) if is_single_block => {
                let len = end.min(file_len).saturating_sub(at);
                write(&UNREADABLE_BLOCK_FILLER[..len as usize])?;
                (at, unreadable) = (at + len, Some(error));
                if at < end {
                    break;
                }
            }
            Err(_) => single_blocks_end = at + CHUNK_BYTES as u64,
        }
    }
    Ok(FileCopy { bytes: at, unreadable })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreadable_blocks_are_replaced_in_a_copy() {
        let source: Vec<u8> = (0..3 * CHUNK_BYTES + 100).map(|at| (at % 101) as u8).collect();
        let bad_blocks = [CHUNK_BYTES + BLOCK, 3 * CHUNK_BYTES];
        let read = |range: Range<u64>, consume: ChunkConsumer<'_>| {
            let end = range.end.min(source.len() as u64) as usize;
            for at in (range.start as usize..end).step_by(CHUNK_BYTES) {
                let chunk = at..end.min(at + CHUNK_BYTES);
                if bad_blocks.iter().any(|bad| chunk.contains(bad)) {
                    let failed = io::Error::from_raw_os_error(libc::EIO);
                    return Err(IoError::new(IoOp::Read, Path::new("segment"), failed));
                }
                consume(&source[chunk])?;
            }
            Ok(())
        };
        let mut written = Vec::new();
        let mut expected = source.clone();
        let write = |bytes: &[u8]| {
            written.extend_from_slice(bytes);
            Ok(())
        };
        let copy = copy_around_bad_blocks(u64::MAX, source.len() as u64, read, write).unwrap();
        expected[bad_blocks[0]..][..BLOCK].copy_from_slice(&UNREADABLE_BLOCK_FILLER);
        expected[bad_blocks[1]..].copy_from_slice(&UNREADABLE_BLOCK_FILLER[..100]);
        assert!(written == expected);
        assert!(copy.bytes == source.len() as u64 && copy.unreadable.is_some());
    }
}
