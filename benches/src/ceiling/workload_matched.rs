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
use super::{Ceiling, CeilingError, Shape, Step, file, parallel};
use crate::stats::mb_per_s;

/// The maximum number of files. It must fit within the file descriptors that an open engine leaves
/// for the rest of the process.
const FILES_MAX: usize = 64;
const BLOCK_MAX: usize = 1 << 20;
/// Requests in flight per ring.
const DEPTH: usize = 8;
/// The number of buffers per ring: one per request in flight, plus one for the block that is being
/// verified.
const BUFFERS: usize = DEPTH + 1;
/// The stored size of a message with 1,000 bytes of payload.
const FRAME_BYTES: usize = 1048;
/// The size of the block number that starts each block, and of the checksum that starts each frame.
const PREFIX_BYTES: usize = 8;

/// The dimensions of the matched baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MatchedBaseline {
    pub(crate) files: usize,
    rings: usize,
    block: usize,
    blocks_per_ring: usize,
}

impl MatchedBaseline {
    /// Sizes the baseline for `bytes` spread over `partitions`, using the raw baseline's block size
    /// and ring count. Rings stand for the engine's shards, and files for its partitions. A shard
    /// without a partition does no work, so there are never more rings than files.
    pub(crate) fn new(bytes: u64, partitions: u32, raw: Shape) -> MatchedBaseline {
        let block = raw.block.min(BLOCK_MAX);
        let blocks = bytes.div_ceil(block as u64).max(1) as usize;
        let files = (partitions as usize).min(FILES_MAX.max(raw.rings)).min(blocks);
        let rings = raw.rings.min(files);
        MatchedBaseline { files, rings, block, blocks_per_ring: blocks.div_ceil(rings) }
    }

    /// Writes new, preallocated files, and returns MB/s. The final sync of the files is not timed.
    pub(crate) fn write(self, ceiling: &Ceiling) -> Result<f64, CeilingError> {
        let rate = self.measure(ceiling, Some(&checksummed_block(self.block)))?;
        for path in self.paths(ceiling) {
            let synced = file::reopen(&path)?.sync_all();
            synced.map_err(|error| CeilingError::new(Step::Sync, &path, error))?;
        }
        Ok(rate)
    }

    /// Reads and verifies what `write` wrote, and returns MB/s.
    pub(crate) fn read(self, ceiling: &Ceiling) -> Result<f64, CeilingError> {
        self.measure(ceiling, None)
    }

    pub(crate) fn remove_files(self, ceiling: &Ceiling) -> Result<(), CeilingError> {
        self.paths(ceiling).try_for_each(|path| file::remove(&path))
    }

    fn paths(self, ceiling: &Ceiling) -> impl Iterator<Item = PathBuf> {
        (0..self.files).map(|number| ceiling.dir.join(format!("matched-{number}")))
    }

    fn measure(self, ceiling: &Ceiling, source: Option<&[u8]>) -> Result<f64, CeilingError> {
        let job = |ring| MatchedJob {
            ceiling,
            paths: self.paths(ceiling).skip(ring).step_by(self.rings).collect(),
            block: self.block,
            blocks: self.blocks_per_ring,
            source,
        };
        let jobs: Vec<_> = (0..self.rings).map(job).collect();
        let timings = parallel::run(&jobs, MatchedJob::prepare, MatchedJob::transfer)?;
        let bytes = self.rings * self.blocks_per_ring * self.block;
        Ok(mb_per_s(bytes as u64, parallel::elapsed(&timings)))
    }
}

/// A block of random frames with their checksums.
fn checksummed_block(bytes: usize) -> Vec<u8> {
    let mut block = vec![0; bytes];
    Rng::new(0).fill(&mut block);
    for frame in block[PREFIX_BYTES..].chunks_mut(FRAME_BYTES) {
        let (checksum, body) = frame.split_at_mut(PREFIX_BYTES);
        checksum.copy_from_slice(&xxh3(body).to_le_bytes());
    }
    block
}

fn is_intact(block: &[u8], number: usize) -> bool {
    let is_valid =
        |frame: &[u8]| frame[..PREFIX_BYTES] == xxh3(&frame[PREFIX_BYTES..]).to_le_bytes();
    block[..PREFIX_BYTES] == (number as u64).to_le_bytes()
        && block[PREFIX_BYTES..].chunks(FRAME_BYTES).all(is_valid)
}

/// One ring's share of the work. Its blocks go to its files round-robin.
struct MatchedJob<'a> {
    ceiling: &'a Ceiling,
    paths: Vec<PathBuf>,
    block: usize,
    blocks: usize,
    /// The block to copy into each write, or `None` if the job reads.
    source: Option<&'a [u8]>,
}

impl MatchedJob<'_> {
    fn prepare(&self) -> Result<Ring, CeilingError> {
        let failed = |step| move |error| CeilingError::new(step, &self.paths[0], error);
        let bytes = self.blocks.div_ceil(self.paths.len()) * self.block;
        let files = self.paths.iter().map(|path| match self.source {
            Some(_) => file::create(path, bytes as u64),
            None => file::reopen(path),
        });
        let files = files.collect::<Result<_, _>>()?;
        let slots =
            BufferSlots::new(BUFFERS.min(self.blocks), self.block).map_err(failed(Step::Map))?;
        Ring::with_files(files, slots).map_err(failed(Step::Ring))
    }

    fn transfer(&self, ring: &mut Ring) -> Result<(), CeilingError> {
        let mut numbers = vec![0; ring.slots()];
        let mut idle: VecDeque<usize> = (0..ring.slots()).collect();
        let mut unsent = 0..self.blocks;
        let mut completed: Option<usize> = None;
        loop {
            while ring.in_flight() < DEPTH
                && let Some(number) = unsent.next()
            {
                let slot = idle.pop_front().expect("there are more buffers than requests");
                numbers[slot] = number;
                self.submit(ring, slot, number)
                    .map_err(|error| self.error_at_block(number, error))?;
            }
            if let Some(slot) = completed.take() {
                if self.source.is_none() && !is_intact(ring.idle_slot(slot), numbers[slot]) {
                    let message = "the block read back differs from the block written";
                    return Err(self.error_at_block(numbers[slot], io::Error::other(message)));
                }
                self.ceiling.live.add(self.block as u64, 0);
                idle.push_back(slot);
            }
            if ring.in_flight() == 0 {
                return Ok(());
            }
            self.ceiling.check_interrupt(&self.paths[0])?;
            let Some(done) = ring.next_completion() else {
                let waited = ring.submit(1);
                waited.map_err(|error| CeilingError::new(Step::Ring, &self.paths[0], error))?;
                continue;
            };
            let number = numbers[done.slot];
            let transferred = done.result.map_err(|error| self.error_at_block(number, error))?;
            if transferred as usize != self.block {
                let message =
                    format!("only {transferred} bytes of {} were transferred", self.block);
                return Err(self.error_at_block(number, io::Error::other(message)));
            }
            completed = Some(done.slot);
        }
    }

    fn submit(&self, ring: &mut Ring, slot: usize, number: usize) -> io::Result<()> {
        let (file, position) = self.locate(number);
        ring.set_slot_file(slot, file);
        match self.source {
            Some(source) => {
                let buffer = ring.idle_slot(slot);
                buffer.copy_from_slice(source);
                buffer[..PREFIX_BYTES].copy_from_slice(&(number as u64).to_le_bytes());
                ring.write(slot, position, WriteSync::Unsynced);
            }
            None => ring.read(slot, position),
        }
        ring.submit(0)
    }

    /// Returns the index in `paths` of the file that holds block `number`, and the block's byte
    /// position in that file.
    fn locate(&self, number: usize) -> (usize, u64) {
        (number % self.paths.len(), (number / self.paths.len() * self.block) as u64)
    }

    fn error_at_block(&self, number: usize, error: io::Error) -> CeilingError {
        let (file, position) = self.locate(number);
        let step = match self.source {
            Some(_) => Step::Write { position },
            None => Step::Read { position },
        };
        CeilingError::new(step, &self.paths[file], error)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::interrupt::Interrupt;
    use crate::place::tests::test_dir;

    const RAW_SHAPE: Shape = Shape { block: 4096, depth: 4, rings: 2 };

    #[test]
    fn the_matched_baseline_has_one_file_per_partition_up_to_a_limit() {
        for (bytes, partitions, expected) in
            [(1 << 30, 1, (1, 1)), (1 << 30, 5, (5, 2)), (1 << 30, 999, (64, 2)), (9000, 9, (3, 2))]
        {
            let matched = MatchedBaseline::new(bytes, partitions, RAW_SHAPE);
            assert_eq!((matched.files, matched.rings), expected);
        }
    }

    #[test]
    fn a_ring_has_one_buffer_more_than_requests_in_flight() {
        let dir = test_dir("matched-buffers");
        let ceiling = Ceiling::new(dir.ceiling_dir().unwrap(), Interrupt::default());
        let paths = vec![ceiling.dir.join("only")];
        let job = MatchedJob {
            ceiling: &ceiling,
            paths,
            block: 4096,
            blocks: 100,
            source: Some(&[0; 4096]),
        };
        let mut ring = job.prepare().unwrap();
        job.transfer(&mut ring).unwrap();
        assert_eq!(ring.slots(), DEPTH + 1);
    }

    #[test]
    fn a_read_verifies_whole_blocks_in_every_file() {
        let dir = test_dir("matched");
        let ceiling = Ceiling::new(dir.ceiling_dir().unwrap(), Interrupt::default());
        let matched = MatchedBaseline::new(96 * 4096, 5, RAW_SHAPE);
        matched.write(&ceiling).unwrap();
        matched.read(&ceiling).unwrap();
        for (path, at) in matched.paths(&ceiling).zip([0, 8, 1000, 3000, 4095]) {
            let intact = fs::read(&path).unwrap();
            let (mut damaged, last) = (intact.clone(), intact.len() - 4096);
            damaged[last + at] ^= 1;
            fs::write(&path, damaged).unwrap();
            let error = matched.read(&ceiling).unwrap_err();
            assert_eq!((error.step, &error.path), (Step::Read { position: last as u64 }, &path));
            fs::write(&path, intact).unwrap();
        }
    }
}
