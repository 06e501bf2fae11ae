//! Reads the data that recovery and repairs have moved into the partitions' quarantines. It only
//! reads, with blocking I/O.
//!
//! A quarantined batch may belong to a branch of the log that was later abandoned. However, two
//! logs that agree on a batch agree on all earlier batches. So if the caller can identify one batch
//! as valid (the *proof*), the consecutive batches before it are valid too.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use corelog_format::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, Batch, BatchHeader, FRAME_HEADER_LEN, QUARANTINE_DIR,
    QuarantineKind, SearchBudget, UnverifiedBatch, next_any_header, skip_sound_frames,
};
use corelog_io::sort;
use corelog_shard::PartitionId;

use super::relative_partition_path;

/// The approximate size limit of one [`Quarantine::read`]. That call searches at most
/// `FILES_SEARCHED_PER_READ_MAX` files: those that begin closest to the batch that its caller knows
/// to be valid.
const READ_BYTES_SOFT_MAX: u64 = 1 << 20;
const FILES_SEARCHED_PER_READ_MAX: usize = 16;
/// The distance in bytes between index entries. All indexes are dropped when they exceed
/// `INDEX_ENTRIES_MAX` entries in total.
const INDEX_STEP_BYTES: u64 = 16 << 10;
const INDEX_ENTRIES_MAX: usize = 2 << 20;
const BATCH_HEADER_BYTES: u64 = BATCH_HEADER_LEN as u64;
const FRAME_HEADER_BYTES: u64 = FRAME_HEADER_LEN as u64;

/// The quarantines of a data directory. For `corelog-cluster`; not a stable API.
#[derive(Debug)]
pub struct Quarantine {
    root: PathBuf,
    /// The runs found in each file, by path and modification time, so that each version of a file
    /// is scanned only once.
    batch_runs_by_file: HashMap<(PathBuf, SystemTime), Vec<ContiguousBatchRun>>,
    index_entry_count: usize,
}

/// A file in a partition's quarantine.
struct QuarantinedFile {
    /// The file holds no batch below this offset.
    lowest_offset: u64,
    path: PathBuf,
}

/// A run of intact batches whose offsets and file positions are consecutive.
#[derive(Debug, Default)]
struct ContiguousBatchRun {
    /// A sparse index of the batches' starts. It always includes the first batch.
    index: Vec<BatchBoundary>,
    end: BatchBoundary,
}

/// The start or the end of a batch.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct BatchBoundary {
    offset: u64,
    position: u64,
}

/// Identifies a batch that the caller of [`Quarantine::read`] knows to be valid.
#[derive(Clone, Copy)]
struct Proof {
    end_offset: u64,
    timestamp: u64,
}

/// Consecutive batches from one quarantined file.
struct Batches {
    base_offset: u64,
    bytes: Vec<u8>,
}

impl Quarantine {
    /// Creates a reader for the quarantines of the data directory `root`.
    pub fn new(root: &Path) -> Quarantine {
        Quarantine {
            root: root.to_owned(),
            batch_runs_by_file: HashMap::new(),
            index_entry_count: 0,
        }
    }

    /// True if the partition's quarantine is known to hold no part of a segment.
    pub fn is_empty(&self, id: PartitionId) -> bool {
        self.list_files(id, Some(QuarantineKind::Batches)).is_ok_and(|files| files.is_empty())
    }

    /// Returns the offsets at which recovery has truncated damage that a crash cannot explain.
    ///
    /// # Errors
    /// The quarantine cannot be listed.
    pub fn altered(&self, id: PartitionId) -> io::Result<Vec<u64>> {
        Ok(self
            .list_files(id, Some(QuarantineKind::Altered))?
            .iter()
            .map(|file| file.lowest_offset)
            .collect())
    }

    /// Calls `visit` for every intact batch, including those of an abandoned history. It also
    /// passes the bytes before the batch, up to the length of a frame header.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn for_each(
        &self,
        id: PartitionId,
        mut visit: impl FnMut(&[u8], &Batch<'_>),
    ) -> io::Result<()> {
        self.list_files(id, None)?.iter().try_for_each(|file| {
            QuarantineReader::open(&file.path)?
                .for_each_intact_batch(id, |_, before, batch| visit(before, batch))
        })
    }

    /// Returns consecutive batches, starting with the earliest available batch that ends after
    /// `offset`. `proof` is the end offset and timestamp of a batch that the caller knows to be
    /// valid, and the returned batches come from a run that contains that batch. The caller must
    /// verify them. Unreadable files are passed to `report` and skipped.
    pub fn read(
        &mut self,
        id: PartitionId,
        offset: u64,
        proof: (u64, u64),
        report: impl Fn(&Path, &io::Error),
    ) -> Bytes {
        if self.index_entry_count > INDEX_ENTRIES_MAX {
            *self = Quarantine::new(&self.root);
        }
        let files = self
            .list_files(id, Some(QuarantineKind::Batches))
            .inspect_err(|error| report(&self.dir(id), error));
        let proof = Proof { end_offset: proof.0, timestamp: proof.1 };
        let mut earliest = Batches { base_offset: u64::MAX, bytes: Vec::new() };
        let closest =
            files.iter().flatten().rev().filter(|file| file.lowest_offset < proof.end_offset);
        for QuarantinedFile { path, .. } in closest.take(FILES_SEARCHED_PER_READ_MAX) {
            match self.read_file(id, path, offset, proof) {
                Ok(Some(found)) if found.base_offset <= offset => return found.bytes.into(),
                Ok(Some(found)) if found.base_offset < earliest.base_offset => earliest = found,
                Ok(_) => {}
                Err(error) => report(path, &error),
            }
        }
        earliest.bytes.into()
    }

    /// Like `read`, for one file.
    fn read_file(
        &mut self,
        id: PartitionId,
        path: &Path,
        offset: u64,
        Proof { end_offset: end, timestamp }: Proof,
    ) -> io::Result<Option<Batches>> {
        let reader = QuarantineReader::open(path)?;
        let key = (path.to_owned(), reader.file.metadata()?.modified()?);
        if !self.batch_runs_by_file.contains_key(&key) {
            // If the scan fails, the runs found before the error stay cached and usable.
            let runs = self.batch_runs_by_file.entry(key.clone()).or_default();
            reader.for_each_intact_batch(id, |at, _, batch| {
                let header = batch.header();
                let start = BatchBoundary { offset: header.base_offset, position: at };
                let mut run = runs.pop_if(|run| run.end == start).unwrap_or_default();
                if run.index.last().is_none_or(|last| at - last.position >= INDEX_STEP_BYTES) {
                    run.index.push(start);
                    self.index_entry_count += 1;
                }
                run.end = BatchBoundary {
                    offset: header.end_offset().unwrap_or(u64::MAX),
                    position: at + header.batch_length,
                };
                runs.push(run);
            })?;
        }
        let may_prove = |run: &&ContiguousBatchRun| {
            offset.max(run.index[0].offset) < end && end <= run.end.offset
        };
        for run in self.batch_runs_by_file[&key].iter().filter(may_prove) {
            let (last_at, last) = reader.find_batch_by_offset(run, end - 1)?;
            if (last.end_offset(), last.base_timestamp) == (Some(end), timestamp) {
                let (at, first) = reader.find_batch_by_offset(run, offset)?;
                let len = (last_at + last.batch_length - at)
                    .min(READ_BYTES_SOFT_MAX)
                    .max(first.batch_length);
                let bytes = reader.read_zero_padded(at, len)?;
                return Ok(Some(Batches { base_offset: first.base_offset, bytes }));
            }
        }
        Ok(None)
    }

    /// The partition's quarantine directory, which may not exist.
    pub fn dir(&self, id: PartitionId) -> PathBuf {
        self.root.join(relative_partition_path(id)).join(QUARANTINE_DIR)
    }

    /// Returns the files of one `kind`, or all files, sorted by offset.
    fn list_files(
        &self,
        id: PartitionId,
        kind: Option<QuarantineKind>,
    ) -> io::Result<Vec<QuarantinedFile>> {
        let entries = match fs::read_dir(self.dir(id)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let parse = |path: PathBuf| {
            let (offset, found) = QuarantineKind::parse(path.file_name()?.to_str()?)?;
            kind.is_none_or(|kind| kind == found)
                .then_some(QuarantinedFile { lowest_offset: offset, path })
        };
        let mut files: Vec<_> = entries.iter().map(fs::DirEntry::path).filter_map(parse).collect();
        sort::by(&mut files, |a, b| (a.lowest_offset, &a.path).cmp(&(b.lowest_offset, &b.path)));
        Ok(files)
    }
}

/// A reader of one quarantined file. The file's range of offsets is unknown, and it may begin with
/// damage.
struct QuarantineReader {
    file: File,
    len: u64,
    search_budget: RefCell<SearchBudget>,
}

impl QuarantineReader {
    fn open(path: &Path) -> io::Result<QuarantineReader> {
        let file = File::open(path)?;
        let len = file.metadata()?.len();
        // The budget limits the number of bytes read. It exceeds the file's length, because damaged
        // bytes that look like a header can claim the maximum batch length, even in a short file.
        Ok(QuarantineReader {
            file,
            len,
            search_budget: SearchBudget::of_file(len + 4 * BATCH_BYTES_MAX).into(),
        })
    }

    /// Visits each intact batch with its position and the bytes before it. Stops early if the
    /// search budget runs out, which happens if many damaged ranges look like batch headers.
    fn for_each_intact_batch(
        &self,
        id: PartitionId,
        mut visit: impl FnMut(u64, &[u8], &Batch<'_>),
    ) -> io::Result<()> {
        let mut at = 0;
        while at < self.len && !self.search_budget.borrow().is_used_up() {
            let header =
                self.read_header_at(at)?.filter(|it| it.partition_id == u64::from(id.partition));
            let len = header.map_or(0, |it| it.batch_length);
            let lead = at.min(FRAME_HEADER_BYTES);
            let bytes = self.read_zero_padded(at - lead, lead + len)?;
            let (before, bytes) = bytes.split_at(lead as usize);
            if let Ok(batch) = UnverifiedBatch::new(bytes).and_then(UnverifiedBatch::verify_stored)
            {
                visit(at, before, &batch);
                at += len;
            } else {
                at = self.skip_damage(at, header)?;
            }
        }
        Ok(())
    }

    /// Returns the position at which to resume after the damaged batch at `position`. It uses the
    /// batch's header and intact frames before it resorts to a search, because a payload may itself
    /// contain batches. `Walk` in `corelog_format::tier` does the same, but needs to know the
    /// file's first and last offset.
    fn skip_damage(&self, position: u64, header: Option<BatchHeader>) -> io::Result<u64> {
        if let Some(header) = header
            && let Some(next) = self.read_header_at(position + header.batch_length)?
            && header.end_offset() == Some(next.base_offset)
        {
            return Ok(position + header.batch_length);
        }
        let frames = skip_sound_frames(self.len - position, |from, len| {
            self.read_zero_padded(position + from, len)
        })?;
        let mut from = position + frames.map_or(1, |(end, _)| end);
        while from < self.len {
            if let Some((found, _)) =
                next_any_header(&self.read_zero_padded(from, 16 * BATCH_HEADER_BYTES)?)
            {
                return Ok(from + found as u64);
            }
            from += 15 * BATCH_HEADER_BYTES;
        }
        Ok(from)
    }

    /// The position and header of the first batch of `run` that ends after `offset`.
    fn find_batch_by_offset(
        &self,
        run: &ContiguousBatchRun,
        offset: u64,
    ) -> io::Result<(u64, BatchHeader)> {
        let mut at = run.index
            [run.index.partition_point(|it| it.offset <= offset).saturating_sub(1)]
        .position;
        loop {
            let header = self.read_header_at(at)?.ok_or(io::ErrorKind::InvalidData)?;
            if header.end_offset() > Some(offset) {
                return Ok((at, header));
            }
            at += header.batch_length;
        }
    }

    fn read_header_at(&self, position: u64) -> io::Result<Option<BatchHeader>> {
        Ok(BatchHeader::parse_any(&self.read_zero_padded(position, BATCH_HEADER_BYTES)?).ok())
    }

    /// Reads `len` bytes at position `position`. Bytes beyond the end of the file read as zeros,
    /// because trailing zeros were stripped when the data was copied into the quarantine.
    fn read_zero_padded(&self, position: u64, len: u64) -> io::Result<Vec<u8>> {
        self.search_budget.borrow_mut().charge(len);
        let mut bytes = vec![0; len as usize];
        self.file.read_exact_at(
            &mut bytes[..self.len.saturating_sub(position).min(len) as usize],
            position,
        )?;
        Ok(bytes)
    }
}
