//! Reads the segment files back without the engine, comparing every byte and verifying batch and
//! frame checksums.
//!
//! Each file is evicted from the page cache and opened with O_DIRECT, so the bytes come from the
//! device. The files are read with the raw I/O baseline's ring, which shares no code with the
//! engine.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use corelog_format::names;
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, UnverifiedBatch};
use rustix::fs::{Advice, Mode, OFlags, fadvise, open};

use super::phase_stats::{PhaseStats, TimedOperation};
use super::{RoundContext, read_partitions_on_threads};
use crate::check::{BatchLocation, Mismatch, MismatchKind, PartitionChecker};
use crate::phases::plan::SentBatchCounts;
use crate::raw_io::{BufferSlots, Ring};
use crate::run_error::RunError;

/// The size of one read.
const BYTES_PER_READ: usize = 1 << 20;

/// The number of reads in flight per reader.
const QUEUE_DEPTH: usize = 4;

/// The stored topic to read back, and its expected contents.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TopicToVerify<'a> {
    /// The directory that holds a directory for each partition.
    pub(crate) dir: &'a Path,
    pub(crate) partitions: u32,
    pub(crate) reader_threads: u32,
    /// The counts of sent batches, or `None` if they are unknown, as after a crash.
    pub(crate) sent: Option<&'a SentBatchCounts>,
    pub(crate) producers: u16,
    /// Whether retention may have deleted old segments.
    pub(crate) has_retention: bool,
}

/// Returns the directory under `data` in which the engine stores a topic's partitions.
pub(crate) fn topic_dir(data: &Path, stream: u32, topic: u32) -> PathBuf {
    data.join(names::topic_dir(stream, topic)).join(names::PARTITIONS_DIR)
}

/// Reads and verifies all partitions, which are divided among the reader threads.
pub(crate) fn verify_segment_files(
    context: RoundContext<'_>,
    topic: TopicToVerify<'_>,
) -> Result<PhaseStats, RunError> {
    read_partitions_on_threads(
        context.interrupt,
        topic.partitions,
        topic.reader_threads,
        |partition, stats| verify_partition(context, topic, partition, stats),
    )
}

/// Verifies all segments of one partition, unless it is interrupted.
fn verify_partition(
    context: RoundContext<'_>,
    topic: TopicToVerify<'_>,
    partition: u32,
    stats: &mut PhaseStats,
) -> Result<(), RunError> {
    let RoundContext { content, round, .. } = context;
    let checker = if topic.has_retention {
        PartitionChecker::with_unknown_start_offset(content, round, partition, topic.producers)
    } else {
        PartitionChecker::new(content, round, partition, topic.producers)
    };
    let dir = topic.dir.join(partition.to_string());
    let mut reader = SegmentReader {
        checker,
        path: PathBuf::new(),
        batch_file_position: 0,
        partial_batch: Vec::new(),
    };
    for path in segment_paths(&dir).map_err(|source| read_back_error(&dir, source))? {
        let io = |source| read_back_error(&path, source);
        reader.path.clone_from(&path);
        (reader.batch_file_position, reader.partial_batch) = (0, Vec::new());
        if !reader
            .verify_file_unless_interrupted(context, stats)
            .map_err(|error| error.into_run_error(io))?
        {
            return Ok(());
        }
    }
    stats.messages += reader.checker.messages_checked();
    if let Some(sent) = topic.sent {
        reader.checker.check_log_end(sent.counts_by_producer(partition))?;
    }
    Ok(())
}

/// Returns a partition's `.log` files, oldest first. They are named after their first offsets, so
/// they sort by name.
fn segment_paths(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if names::has_suffix(&path, names::LOG_SUFFIX) {
            logs.push(path);
        }
    }
    logs.sort();
    Ok(logs)
}

fn read_back_error(path: &Path, source: io::Error) -> RunError {
    RunError::Engine {
        operation: format!("reading back {}", path.display()),
        source: source.into(),
    }
}

/// An error from reading back a segment file.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
}

impl ReadError {
    fn into_run_error(self, io: impl FnOnce(io::Error) -> RunError) -> RunError {
        match self {
            ReadError::Io(error) => io(error),
            ReadError::Mismatch(mismatch) => RunError::Mismatch(mismatch),
        }
    }
}

/// Reassembles batches from the blocks of a file and checks each batch.
struct SegmentReader<'a> {
    checker: PartitionChecker<'a>,
    path: PathBuf,
    /// The file position of the first byte of `partial_batch`.
    batch_file_position: u64,
    /// The bytes read so far of the current, incomplete batch.
    partial_batch: Vec<u8>,
}

impl SegmentReader<'_> {
    /// Reads and checks the file at `self.path`. Returns false if interrupted.
    fn verify_file_unless_interrupted(
        &mut self,
        context: RoundContext<'_>,
        stats: &mut PhaseStats,
    ) -> Result<bool, ReadError> {
        let file = open_uncached(&self.path)?;
        let len = file.metadata()?.len();
        let blocks = len.div_ceil(BYTES_PER_READ as u64);
        if blocks == 0 {
            return Ok(true);
        }
        let depth = QUEUE_DEPTH.min(usize::try_from(blocks).unwrap_or(QUEUE_DEPTH));
        let slots = BufferSlots::new(depth, BYTES_PER_READ)?;
        let mut ring = Ring::new(file, slots)?;
        let mut slots: Vec<(Instant, Option<usize>)> = vec![(Instant::now(), None); depth];
        for slot in 0..depth {
            ring.queue_read(slot, (slot * BYTES_PER_READ) as u64);
        }
        for block in 0..blocks {
            if context.interrupt.is_raised() {
                return Ok(false);
            }
            let slot = (block % depth as u64) as usize;
            let (sent_at, got) = wait_for_read(&mut ring, &mut slots, slot)?;
            let bytes = &ring.idle_slot_mut(slot)[..got];
            let operation = TimedOperation {
                scheduled_at: None,
                sent_at,
                bytes: bytes.len() as u64,
                messages: 0,
            };
            stats.record(operation, Instant::now());
            let checked_before = self.checker.messages_checked();
            self.feed(bytes, len)?;
            context
                .live_counters
                .add(operation.bytes, self.checker.messages_checked() - checked_before);
            let next = block + depth as u64;
            if next < blocks {
                slots[slot] = (Instant::now(), None);
                ring.queue_read(slot, next * BYTES_PER_READ as u64);
            }
        }
        if !self.partial_batch.is_empty() {
            return Err(self.mismatch_error(MismatchKind::TruncatedReply));
        }
        Ok(true)
    }

    /// Consumes the next bytes of the file, whose total length is `file_len`.
    fn feed(&mut self, mut bytes: &[u8], file_len: u64) -> Result<(), ReadError> {
        loop {
            let needed = self.bytes_needed_for_header_or_batch(file_len)?;
            let (now, rest) = bytes.split_at(bytes.len().min(needed - self.partial_batch.len()));
            self.partial_batch.extend_from_slice(now);
            bytes = rest;
            if self.partial_batch.len() < needed {
                return Ok(());
            }
            if needed > BATCH_HEADER_LEN {
                self.check_batch()?;
            }
        }
    }

    /// Returns how many bytes `partial_batch` must hold next: first a header, then the batch length
    /// from that header.
    fn bytes_needed_for_header_or_batch(&mut self, file_len: u64) -> Result<usize, ReadError> {
        if self.partial_batch.len() < BATCH_HEADER_LEN {
            return Ok(BATCH_HEADER_LEN);
        }
        let left = file_len - self.batch_file_position;
        match BatchHeader::parse(&self.partial_batch) {
            Ok(header) if header.batch_length <= BATCH_HEADER_LEN as u64 => {
                let error = "a batch without a message".to_owned();
                Err(self.mismatch_error(MismatchKind::InvalidBatch { error }))
            }
            Ok(header) if header.batch_length <= left => Ok(header.batch_length as usize),
            Ok(header) => {
                let error = format!("{} bytes long, but only {left} remain", header.batch_length);
                Err(self.mismatch_error(MismatchKind::InvalidBatch { error }))
            }
            Err(error) => {
                Err(self.mismatch_error(MismatchKind::InvalidBatch { error: error.to_string() }))
            }
        }
    }

    /// Checks a complete batch: first its content, then its checksums.
    fn check_batch(&mut self) -> Result<(), ReadError> {
        let batch = std::mem::take(&mut self.partial_batch);
        self.checker.feed(&batch).map_err(|mismatch| self.with_file_position(mismatch))?;
        let end = self.checker.next_offset();
        self.checker.check_reply_end(end).map_err(|mismatch| self.with_file_position(mismatch))?;
        // The checker compared the bytes with the expected ones. Also verify that the stored
        // checksums match those bytes.
        UnverifiedBatch::new(&batch).and_then(UnverifiedBatch::verify).map_err(|error| {
            self.mismatch_error(MismatchKind::InvalidBatch { error: error.to_string() })
        })?;
        self.batch_file_position += batch.len() as u64;
        self.partial_batch = batch;
        self.partial_batch.clear();
        Ok(())
    }

    fn mismatch_error(&self, kind: MismatchKind) -> ReadError {
        self.with_file_position(self.checker.mismatch_at_next_offset(kind))
    }

    fn with_file_position(&self, mismatch: Mismatch) -> ReadError {
        let location =
            Some(BatchLocation { path: self.path.clone(), position: self.batch_file_position });
        ReadError::Mismatch(Mismatch { location, ..mismatch })
    }
}

/// Waits for the read of `slot`. Returns its submission time and the number of bytes read.
fn wait_for_read(
    ring: &mut Ring,
    slots: &mut [(Instant, Option<usize>)],
    slot: usize,
) -> io::Result<(Instant, usize)> {
    loop {
        if let (sent, Some(bytes)) = slots[slot] {
            return Ok((sent, bytes));
        }
        ring.submit(1)?;
        while let Some(done) = ring.next_completion() {
            slots[done.buffer_slot].1 = Some(done.transferred_bytes? as usize);
        }
    }
}

/// Opens a file with O_DIRECT and evicts its pages from the page cache.
fn open_uncached(path: &Path) -> io::Result<File> {
    let file = open(path, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())?;
    let file = File::from(file);
    file.sync_data()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(file)
}

#[cfg(test)]
mod tests;
