//! The matched baseline: raw I/O plus the work that no log can avoid.
//!
//! It spreads its blocks over one file per partition, copies every byte before writing it, and
//! verifies a checksum over every byte that it reads. Each request is submitted before the next
//! block is copied or verified, so that I/O and CPU work overlap. It uses as few buffers as
//! possible, because more would add CPU cache misses, a cost that a log can avoid.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use corelog_format::checksum::xxh3;
use corelog_io::sim::Rng;

use super::buffers::BufferSlots;
use super::ring::{Ring, WriteSync};
use super::{RawIo, RawIoError, Shape, Step, file, parallel};
use crate::stats::mb_per_s;

/// The maximum number of files. It must fit within the file descriptors that an open engine leaves
/// for the rest of the process.
const FILES_MAX: usize = 64;
const BLOCK_BYTES_MAX: usize = 1 << 20;
/// Requests in flight per ring.
const QUEUE_DEPTH: usize = 8;
/// The number of buffers per ring: one per request in flight, plus one for the block that is being
/// verified.
const BUFFERS_PER_RING: usize = QUEUE_DEPTH + 1;
/// The stored size of a message with 1,000 bytes of payload.
const FRAME_BYTES: usize = 1048;
/// The size of the block number that starts each block, and of the checksum that starts each frame.
const BLOCK_OR_FRAME_HEADER_BYTES: usize = 8;

/// The dimensions of the matched baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WorkloadMatchedBaseline {
    pub(crate) file_count: usize,
    ring_count: usize,
    block_bytes: usize,
    blocks_per_ring: usize,
}

impl WorkloadMatchedBaseline {
    /// Sizes the baseline for `bytes` spread over `partitions`, using the raw baseline's block size
    /// and ring count. Rings stand for the engine's shards, and files for its partitions. A shard
    /// without a partition does no work, so there are never more rings than files.
    pub(crate) fn new(bytes: u64, partitions: u32, raw: Shape) -> WorkloadMatchedBaseline {
        let block = raw.block.min(BLOCK_BYTES_MAX);
        let blocks = bytes.div_ceil(block as u64).max(1) as usize;
        let files = (partitions as usize).min(FILES_MAX.max(raw.rings)).min(blocks);
        let rings = raw.rings.min(files);
        WorkloadMatchedBaseline {
            file_count: files,
            ring_count: rings,
            block_bytes: block,
            blocks_per_ring: blocks.div_ceil(rings),
        }
    }

    /// Writes new, preallocated files, and returns MB/s. The final sync of the files is not timed.
    pub(crate) fn measure_write_mb_per_s(self, raw_io: &RawIo) -> Result<f64, RawIoError> {
        let rate = self.measure_mb_per_s(raw_io, Some(&checksummed_block(self.block_bytes)))?;
        for path in self.paths(raw_io) {
            let synced = file::open_existing_direct(&path)?.sync_all();
            synced.map_err(Step::Sync.failed_on(&path))?;
        }
        Ok(rate)
    }

    /// Reads and verifies the files that `measure_write_mb_per_s` wrote, and returns MB/s.
    pub(crate) fn measure_read_mb_per_s(self, raw_io: &RawIo) -> Result<f64, RawIoError> {
        self.measure_mb_per_s(raw_io, None)
    }

    pub(crate) fn remove_files(self, raw_io: &RawIo) -> Result<(), RawIoError> {
        self.paths(raw_io).try_for_each(|path| file::remove_if_exists(&path))
    }

    fn paths(self, raw_io: &RawIo) -> impl Iterator<Item = PathBuf> {
        (0..self.file_count).map(|number| raw_io.dir.join(format!("matched-{number}")))
    }

    fn measure_mb_per_s(self, raw_io: &RawIo, source: Option<&[u8]>) -> Result<f64, RawIoError> {
        let job = |ring| WorkloadMatchedRingJob {
            raw_baseline: raw_io,
            paths: self.paths(raw_io).skip(ring).step_by(self.ring_count).collect(),
            block_bytes: self.block_bytes,
            block_count: self.blocks_per_ring,
            block_to_write: source,
        };
        let jobs: Vec<_> = (0..self.ring_count).map(job).collect();
        let timings = parallel::run_jobs(
            &jobs,
            WorkloadMatchedRingJob::prepare_ring,
            WorkloadMatchedRingJob::read_or_write_all_blocks,
        )?;
        let bytes = self.ring_count * self.blocks_per_ring * self.block_bytes;
        Ok(mb_per_s(bytes as u64, parallel::elapsed_across_rings(&timings)))
    }
}

/// A block of random frames with their checksums.
fn checksummed_block(bytes: usize) -> Vec<u8> {
    let mut block = vec![0; bytes];
    Rng::new(0).fill(&mut block);
    for frame in block[BLOCK_OR_FRAME_HEADER_BYTES..].chunks_mut(FRAME_BYTES) {
        let (checksum, body) = frame.split_at_mut(BLOCK_OR_FRAME_HEADER_BYTES);
        checksum.copy_from_slice(&xxh3(body).to_le_bytes());
    }
    block
}

fn is_intact(block: &[u8], number: usize) -> bool {
    let is_valid = |frame: &[u8]| {
        frame[..BLOCK_OR_FRAME_HEADER_BYTES]
            == xxh3(&frame[BLOCK_OR_FRAME_HEADER_BYTES..]).to_le_bytes()
    };
    block[..BLOCK_OR_FRAME_HEADER_BYTES] == (number as u64).to_le_bytes()
        && block[BLOCK_OR_FRAME_HEADER_BYTES..].chunks(FRAME_BYTES).all(is_valid)
}

/// One ring's share of the work. Its blocks go to its files round-robin.
struct WorkloadMatchedRingJob<'a> {
    raw_baseline: &'a RawIo,
    paths: Vec<PathBuf>,
    block_bytes: usize,
    block_count: usize,
    /// The block to copy into each write, or `None` if the job reads.
    block_to_write: Option<&'a [u8]>,
}

impl WorkloadMatchedRingJob<'_> {
    fn prepare_ring(&self) -> Result<Ring, RawIoError> {
        let failed = |step| move |error| RawIoError::new(step, &self.paths[0], error);
        let bytes = self.block_count.div_ceil(self.paths.len()) * self.block_bytes;
        let files = self.paths.iter().map(|path| match self.block_to_write {
            Some(_) => file::create_preallocated(path, bytes as u64),
            None => file::open_existing_direct(path),
        });
        let files = files.collect::<Result<_, _>>()?;
        let slots = BufferSlots::new(BUFFERS_PER_RING.min(self.block_count), self.block_bytes)
            .map_err(failed(Step::Map))?;
        Ring::with_files(files, slots).map_err(failed(Step::Ring))
    }

    fn read_or_write_all_blocks(&self, ring: &mut Ring) -> Result<(), RawIoError> {
        let mut numbers = vec![0; ring.slot_count()];
        let mut idle: VecDeque<usize> = (0..ring.slot_count()).collect();
        let mut unsent = 0..self.block_count;
        let mut completed: Option<usize> = None;
        loop {
            while ring.in_flight() < QUEUE_DEPTH
                && let Some(number) = unsent.next()
            {
                let slot = idle.pop_front().expect("there are more buffers than requests");
                numbers[slot] = number;
                self.submit_block(ring, slot, number)
                    .map_err(|error| self.error_at_block(number, error))?;
            }
            if let Some(slot) = completed.take() {
                if self.block_to_write.is_none()
                    && !is_intact(ring.idle_slot_mut(slot), numbers[slot])
                {
                    let message = "the block read back differs from the block written";
                    return Err(self.error_at_block(numbers[slot], io::Error::other(message)));
                }
                self.raw_baseline.live_counters.add(self.block_bytes as u64, 0);
                idle.push_back(slot);
            }
            if ring.in_flight() == 0 {
                return Ok(());
            }
            self.raw_baseline.check_interrupt(&self.paths[0])?;
            let Some(done) = ring.next_completion() else {
                let waited = ring.submit(1);
                waited.map_err(|error| RawIoError::new(Step::Ring, &self.paths[0], error))?;
                continue;
            };
            let number = numbers[done.buffer_slot];
            let transferred =
                done.transferred_bytes.map_err(|error| self.error_at_block(number, error))?;
            if transferred as usize != self.block_bytes {
                let message =
                    format!("only {transferred} bytes of {} were transferred", self.block_bytes);
                return Err(self.error_at_block(number, io::Error::other(message)));
            }
            completed = Some(done.buffer_slot);
        }
    }

    fn submit_block(&self, ring: &mut Ring, slot: usize, number: usize) -> io::Result<()> {
        let (file, position) = self.block_file_and_position(number);
        ring.set_slot_file(slot, file);
        match self.block_to_write {
            Some(source) => {
                let buffer = ring.idle_slot_mut(slot);
                buffer.copy_from_slice(source);
                buffer[..BLOCK_OR_FRAME_HEADER_BYTES]
                    .copy_from_slice(&(number as u64).to_le_bytes());
                ring.queue_write(slot, position, WriteSync::Unsynced);
            }
            None => ring.queue_read(slot, position),
        }
        ring.submit(0)
    }

    /// Returns the index in `paths` of the file that holds block `number`, and the block's byte
    /// position in that file.
    fn block_file_and_position(&self, number: usize) -> (usize, u64) {
        (number % self.paths.len(), (number / self.paths.len() * self.block_bytes) as u64)
    }

    fn error_at_block(&self, number: usize, error: io::Error) -> RawIoError {
        let (file, position) = self.block_file_and_position(number);
        let step = match self.block_to_write {
            Some(_) => Step::Write { position },
            None => Step::Read { position },
        };
        RawIoError::new(step, &self.paths[file], error)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const RAW_BASELINE_SHAPE: Shape = Shape { block: 4096, depth: 4, rings: 2 };

    #[test]
    fn the_workload_matched_baseline_has_one_file_per_partition_up_to_a_limit() {
        for (bytes, partitions, expected) in
            [(1 << 30, 1, (1, 1)), (1 << 30, 5, (5, 2)), (1 << 30, 999, (64, 2)), (9000, 9, (3, 2))]
        {
            let matched = WorkloadMatchedBaseline::new(bytes, partitions, RAW_BASELINE_SHAPE);
            assert_eq!((matched.file_count, matched.ring_count), expected);
        }
    }

    #[test]
    fn a_ring_has_one_buffer_more_than_requests_in_flight() {
        let (raw_io, _dir) = RawIo::for_test("matched-buffers");
        let paths = vec![raw_io.dir.join("only")];
        let job = WorkloadMatchedRingJob {
            raw_baseline: &raw_io,
            paths,
            block_bytes: 4096,
            block_count: 100,
            block_to_write: Some(&[0; 4096]),
        };
        let mut ring = job.prepare_ring().unwrap();
        job.read_or_write_all_blocks(&mut ring).unwrap();
        assert_eq!(ring.slot_count(), QUEUE_DEPTH + 1);
    }

    #[test]
    fn a_read_detects_a_flipped_bit_anywhere_in_a_block_of_any_file() {
        let (raw_io, _dir) = RawIo::for_test("matched");
        let matched = WorkloadMatchedBaseline::new(96 * 4096, 5, RAW_BASELINE_SHAPE);
        matched.measure_write_mb_per_s(&raw_io).unwrap();
        matched.measure_read_mb_per_s(&raw_io).unwrap();
        for (path, at) in matched.paths(&raw_io).zip([0, 8, 1000, 3000, 4095]) {
            let intact = fs::read(&path).unwrap();
            let mut damaged = intact.clone();
            let last = intact.len() - 4096;
            damaged[last + at] ^= 1;
            fs::write(&path, damaged).unwrap();
            let error = matched.measure_read_mb_per_s(&raw_io).unwrap_err();
            assert_eq!((error.step, &error.path), (Step::Read { position: last as u64 }, &path));
            fs::write(&path, intact).unwrap();
        }
    }
}
