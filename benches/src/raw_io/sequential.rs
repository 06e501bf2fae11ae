//! Sequential writes and reads at a given block size and queue depth. The rings are kept full
//! throughout.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use corelog_io::sim::Rng;

use super::parallel::{self, RingTiming};
use super::ring::{Ring, WriteSync};
use super::sync_schedule::{SyncPlan, SyncSchedule};
use super::{Chores, Measured, RawIo, RawIoError, Shape, Step, WritesAndReads, file};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Write,
    Read,
}

/// Measures sequential writes. Also returns the duration of the final sync.
pub(super) fn measure_write(
    raw_io: &RawIo,
    bytes: u64,
    shape: Shape,
    chores: Chores,
) -> Result<(Measured, Duration), RawIoError> {
    let mut jobs = ring_jobs(shape, Direction::Write, |ring| raw_io.sequential_file_path(ring));
    for job in &mut jobs {
        job.buffer_count = shape.depth.max(chores.memory / shape.block);
        job.allocation_step_bytes = chores.allocation_step;
        job.source_blocks = vec![0; chores.sources * shape.block];
        Rng::new(u64::MAX).fill(&mut job.source_blocks);
    }
    let measured = combine_timings(bytes, shape, &run_jobs(raw_io, bytes, shape, &jobs)?);
    let written = Instant::now();
    // Always sync, so that the next phase does not wait for data that the device still caches.
    sync_files(&jobs)?;
    Ok((measured, written.elapsed()))
}

/// Measures sequential writes including all their syncs. Also returns the number of syncs before
/// the final one.
pub(super) fn write_and_count_periodic_syncs(
    raw_io: &RawIo,
    bytes: u64,
    shape: Shape,
    sync_plan: SyncPlan,
) -> Result<(Measured, u64), RawIoError> {
    // A ring's queue has space for only one sync per buffer slot, so limit the syncs in flight to
    // the depth.
    let sync_plan =
        SyncPlan { in_flight_max: sync_plan.in_flight_max.min(shape.depth as u64), ..sync_plan };
    let mut jobs = ring_jobs(shape, Direction::Write, |ring| raw_io.sequential_file_path(ring));
    for (ring, job) in jobs.iter_mut().enumerate() {
        job.sync_schedule =
            SyncSchedule::new(sync_plan, ring, shape.rings, blocks_per_ring(bytes, shape));
    }
    let mut measured = combine_timings(bytes, shape, &run_jobs(raw_io, bytes, shape, &jobs)?);
    let written = Instant::now();
    sync_files(&jobs)?;
    measured.elapsed += written.elapsed();
    Ok((measured, jobs.into_iter().map(|job| job.completed_syncs.into_inner()).sum()))
}

pub(super) fn measure_read(
    raw_io: &RawIo,
    bytes: u64,
    shape: Shape,
    slots: usize,
) -> Result<Measured, RawIoError> {
    let mut jobs = ring_jobs(shape, Direction::Read, |ring| raw_io.sequential_file_path(ring));
    jobs.iter_mut().for_each(|job| job.buffer_count = slots);
    Ok(combine_timings(bytes, shape, &run_jobs(raw_io, bytes, shape, &jobs)?))
}

/// Writes one set of files while reading another.
pub(super) fn measure_concurrent_write_and_read(
    raw_io: &RawIo,
    bytes: u64,
    shape: Shape,
) -> Result<WritesAndReads, RawIoError> {
    let old = ring_jobs(shape, Direction::Write, |ring| raw_io.mixed_workload_read_file_path(ring));
    run_jobs(raw_io, bytes, shape, &old)?;
    sync_files(&old)?;
    let mut both = ring_jobs(shape, Direction::Write, |ring| raw_io.sequential_file_path(ring));
    both.extend(ring_jobs(shape, Direction::Read, |ring| {
        raw_io.mixed_workload_read_file_path(ring)
    }));
    let timings = run_jobs(raw_io, bytes, shape, &both)?;
    let (wrote, read) = timings.split_at(shape.rings);
    let writes = combine_timings(bytes, shape, wrote);
    let ended = Instant::now();
    sync_files(&both[..shape.rings])?;
    Ok(WritesAndReads {
        writes,
        writes_with_final_sync: Measured { elapsed: writes.elapsed + ended.elapsed(), ..writes },
        concurrent_reads: Some(combine_timings(bytes, shape, read)),
    })
}

/// The work of one ring: a file to write or read.
struct RingJob {
    path: PathBuf,
    direction: Direction,
    /// The number of buffers, which are used round-robin. It may exceed the queue depth.
    buffer_count: usize,
    /// Blocks that are copied round-robin into the buffers before each write. If empty, nothing is
    /// copied.
    source_blocks: Vec<u8>,
    /// See [`Chores::allocation_step`].
    allocation_step_bytes: Option<u64>,
    sync_schedule: SyncSchedule,
    completed_syncs: AtomicU64,
}

fn ring_jobs(shape: Shape, direction: Direction, path: impl Fn(usize) -> PathBuf) -> Vec<RingJob> {
    let job = |path| RingJob {
        path,
        direction,
        buffer_count: shape.depth,
        source_blocks: Vec::new(),
        allocation_step_bytes: None,
        sync_schedule: SyncSchedule::default(),
        completed_syncs: AtomicU64::new(0),
    };
    (0..shape.rings).map(path).map(job).collect()
}

fn sync_files(jobs: &[RingJob]) -> Result<(), RawIoError> {
    jobs.iter().try_for_each(|RingJob { path, .. }| {
        let synced = file::open_existing_direct(path)?.sync_all();
        synced.map_err(Step::Sync.failed_on(path))
    })
}

/// Runs all jobs concurrently, each with its own thread and ring. Returns their timings in job
/// order.
fn run_jobs(
    raw_io: &RawIo,
    bytes: u64,
    shape: Shape,
    jobs: &[RingJob],
) -> Result<Vec<RingTiming>, RawIoError> {
    assert!(bytes > 0 && shape.depth > 0 && shape.rings > 0);
    let blocks = blocks_per_ring(bytes, shape);
    let block = shape.block as u64;
    parallel::run_jobs(
        jobs,
        |job| prepare_ring(job, blocks, shape),
        |job, ring| {
            JobRunner { baseline: raw_io, job, ring, block_bytes: block, copied_blocks: 0 }
                .read_or_write_all_blocks(blocks, shape.depth)
        },
    )
}

fn blocks_per_ring(bytes: u64, shape: Shape) -> u64 {
    bytes.div_ceil(shape.rings as u64).div_ceil(shape.block as u64)
}

/// Combines the timings of rings that transferred `bytes` in total into one measurement.
fn combine_timings(bytes: u64, shape: Shape, timings: &[RingTiming]) -> Measured {
    Measured {
        bytes: blocks_per_ring(bytes, shape) * shape.block as u64 * shape.rings as u64,
        elapsed: parallel::elapsed_across_rings(timings),
        granted: timings[0].kernel_features,
    }
}

/// Sets up the file, the buffers, their contents and the ring, so that this work is not timed.
fn prepare_ring(job: &RingJob, blocks: u64, shape: Shape) -> Result<Ring, RawIoError> {
    let path = &job.path;
    let bytes = blocks * shape.block as u64;
    let file = match job.direction {
        Direction::Write => {
            file::create_preallocated(path, job.allocation_step_bytes.unwrap_or(bytes))?
        }
        Direction::Read => file::open_existing_direct(path)?,
    };
    let count = job.buffer_count.min(usize::try_from(blocks).unwrap_or(usize::MAX));
    super::prepare_ring(vec![file], count, shape.block, path)
}

struct JobRunner<'a> {
    baseline: &'a RawIo,
    job: &'a RingJob,
    ring: &'a mut Ring,
    block_bytes: u64,
    /// The number of source blocks copied into buffers so far.
    copied_blocks: u64,
}

impl JobRunner<'_> {
    /// Keeps `depth` requests in flight until `blocks` blocks have been transferred.
    fn read_or_write_all_blocks(&mut self, blocks: u64, depth: usize) -> Result<(), RawIoError> {
        let mut positions = vec![0; self.ring.slot_count()];
        // The slot that has been idle longest is used next.
        let mut idle: VecDeque<usize> = (0..positions.len()).collect();
        let mut next = 0;
        let mut syncs = self.job.sync_schedule;
        loop {
            while next < blocks
                && self.ring.in_flight() < depth + syncs.in_flight() as usize
                && let Some(&slot) = idle.front()
                && let Some(sync) = syncs.try_schedule_sync_for_block(next, blocks)
            {
                idle.pop_front();
                positions[slot] = next * self.block_bytes;
                self.extend_file_if_needed(positions[slot])?;
                self.copy_source_block(next, slot);
                next += 1;
                self.queue_request(slot, positions[slot], sync);
            }
            if self.ring.in_flight() == 0 {
                self.job.completed_syncs.store(syncs.completed_syncs, Ordering::Relaxed);
                return Ok(());
            }
            if !self.job.source_blocks.is_empty() {
                // Like the engine, copy the next blocks while the device is busy.
                self.ring
                    .submit(0)
                    .map_err(|error| self.read_or_write_error(positions[0], error))?;
                (next..blocks)
                    .zip(&idle)
                    .take(depth)
                    .for_each(|(at, slot)| self.copy_source_block(at, *slot));
            }
            let waited = self.ring.submit(1);
            waited.map_err(|error| self.read_or_write_error(positions[0], error))?;
            while let Some(done) = self.ring.next_completion() {
                if done.is_fdatasync {
                    done.transferred_bytes.map_err(Step::Sync.failed_on(&self.job.path))?;
                    syncs.completed_syncs += 1;
                    continue;
                }
                self.check_completed_io(
                    done.buffer_slot,
                    positions[done.buffer_slot],
                    done.transferred_bytes,
                )?;
                self.baseline.live_counters.add(self.block_bytes, 0);
                idle.push_back(done.buffer_slot);
            }
            self.baseline.check_interrupt(&self.job.path)?;
        }
    }

    /// Extends the file by one allocation step if `position` is at a step boundary.
    fn extend_file_if_needed(&self, position: u64) -> Result<(), RawIoError> {
        match self.job.allocation_step_bytes {
            Some(step) if position.is_multiple_of(step) => {
                file::allocate(&self.ring.files()[0], &self.job.path, position + step)
            }
            _ => Ok(()),
        }
    }

    /// Copies the source data of block `number` into `slot`, unless it has been copied already.
    fn copy_source_block(&mut self, number: u64, slot: usize) {
        let source = &self.job.source_blocks;
        if number == self.copied_blocks && !source.is_empty() {
            let from = (number * self.block_bytes % source.len() as u64) as usize;
            self.ring
                .idle_slot_mut(slot)
                .copy_from_slice(&source[from..][..self.block_bytes as usize]);
            self.copied_blocks += 1;
        }
    }

    fn queue_request(&mut self, slot: usize, position: u64, sync: WriteSync) {
        match self.job.direction {
            Direction::Write => {
                embedded_file_position_mut(self.ring.idle_slot_mut(slot))
                    .copy_from_slice(&position.to_le_bytes());
                self.ring.queue_write(slot, position, sync);
            }
            Direction::Read => self.ring.queue_read(slot, position),
        }
    }

    /// Checks that a whole block was transferred and, for a read, that the block starts with its
    /// own file position, as it did when it was written.
    fn check_completed_io(
        &mut self,
        slot: usize,
        position: u64,
        result: io::Result<u32>,
    ) -> Result<(), RawIoError> {
        let transferred_bytes =
            result.map_err(|error| self.read_or_write_error(position, error))?;
        if u64::from(transferred_bytes) != self.block_bytes {
            let message =
                format!("only {transferred_bytes} bytes of {} were transferred", self.block_bytes);
            return Err(self.read_or_write_error(position, io::Error::other(message)));
        }
        if self.job.direction == Direction::Read
            && *embedded_file_position_mut(self.ring.idle_slot_mut(slot)) != position.to_le_bytes()
        {
            let message = "the block read back differs from the block written";
            return Err(self.read_or_write_error(
                position,
                io::Error::new(io::ErrorKind::InvalidData, message),
            ));
        }
        Ok(())
    }

    fn read_or_write_error(&self, position: u64, error: io::Error) -> RawIoError {
        let step = match self.job.direction {
            Direction::Write => Step::Write { position },
            Direction::Read => Step::Read { position },
        };
        RawIoError::new(step, &self.job.path, error)
    }
}

/// Returns the first eight bytes of a block, which store its position in the file.
fn embedded_file_position_mut(block: &mut [u8]) -> &mut [u8; 8] {
    block.first_chunk_mut().expect("a block is at least 4096 bytes")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::interrupt::Interrupt;
    use crate::work_dir::tests::test_dir;

    const KIB: usize = 1024;

    #[test]
    fn written_blocks_are_read_back_for_every_block_size_and_depth() {
        let (raw_io, dir) = RawIo::for_test("sequential");
        for (bytes, block, depth, rings, moved) in [
            (1, 4 * KIB, 1, 1, 4096),
            (100_000, 4 * KIB, 7, 1, 102_400),
            (1 << 20, 64 * KIB, 4, 1, 1 << 20),
            (3 << 20, 1 << 20, 2, 2, 4 << 20),
            (10_000, 8 * KIB, 16, 3, 24_576),
        ] {
            let shape = Shape { block, depth, rings };
            let wrote = raw_io.write_once(bytes, shape).unwrap();
            let read = raw_io.read_once(bytes, shape).unwrap();
            assert_eq!((wrote.bytes, read.bytes), (moved, moved), "{bytes} bytes as {shape:?}");
            let round = raw_io.read_round(bytes, shape, 5 * block).unwrap();
            assert_eq!(round.bytes, moved, "{bytes} bytes as {shape:?}, round in five buffers");
            let each = moved / rings as u64;
            for ring in 0..rings {
                let bytes = fs::read(raw_io.sequential_file_path(ring)).unwrap();
                assert_eq!(bytes.len() as u64, each);
                for (number, chunk) in bytes.chunks(block).enumerate() {
                    assert_eq!(chunk[..8], ((number * block) as u64).to_le_bytes());
                    assert!(chunk[8..].chunks(512).all(|part| part.iter().any(|byte| *byte != 0)));
                }
            }
            raw_io.remove_files(rings).unwrap();
        }
        assert_eq!(fs::read_dir(dir.raw_io_dir().unwrap()).unwrap().count(), 0);
    }

    #[test]
    fn writes_can_copy_source_blocks_and_grow_the_file_in_steps() {
        let (raw_io, _dir) = RawIo::for_test("sequential-chores");
        let shape = Shape { block: 4 * KIB, depth: 2, rings: 1 };
        let chores = Chores { memory: 20 * KIB, sources: 3, allocation_step: Some(32 << 10) };
        assert_eq!(raw_io.write_with(80 << 10, shape, chores).unwrap().bytes, 80 << 10);
        let bytes = fs::read(raw_io.sequential_file_path(0)).unwrap();
        assert_eq!(bytes.len(), 96 * KIB);
        let blocks: Vec<_> = bytes.chunks(4 * KIB).take(20).map(|block| &block[8..]).collect();
        assert!(blocks.windows(4).all(|four| four[0] == four[3] && four[0] != four[1]));
        raw_io.read_once(80 << 10, shape).unwrap();
    }

    #[test]
    fn periodic_syncs_are_divided_among_rings_and_capped_at_one_per_write() {
        let (raw_io, _dir) = RawIo::for_test("sequential-syncing");
        let shape = Shape { block: 4 * KIB, depth: 2, rings: 2 };
        for (syncs, in_flight_max, expected) in [(1, 1, 1), (5, 1, 5), (u64::MAX, 9, 10)] {
            let sync_plan = SyncPlan { sync_count: syncs, in_flight_max };
            assert_eq!(
                raw_io.write_and_count_periodic_syncs(40 << 10, shape, sync_plan).unwrap().1,
                expected
            );
            raw_io.read_once(40 << 10, shape).unwrap();
        }
    }

    #[test]
    fn concurrent_writes_and_reads_both_transfer_all_bytes() {
        let (raw_io, dir) = RawIo::for_test("sequential-mixed");
        let shape = Shape { block: 8 * KIB, depth: 3, rings: 2 };
        let (wrote, read) = raw_io.mixed_once(200_000, shape).unwrap();
        assert_eq!((wrote.bytes, read.bytes), (212_992, 212_992));
        // A sequential read verifies the files that `mixed_once` wrote.
        assert_eq!(raw_io.read_once(200_000, shape).unwrap().bytes, 212_992);
        raw_io.remove_files(2).unwrap();
        assert_eq!(fs::read_dir(dir.raw_io_dir().unwrap()).unwrap().count(), 0);
    }

    #[test]
    fn a_corrupted_block_fails_the_read() {
        let (raw_io, _dir) = RawIo::for_test("sequential-damaged");
        let shape = Shape { block: 4 * KIB, depth: 2, rings: 1 };
        raw_io.write_once(32 * 1024, shape).unwrap();
        let path = raw_io.sequential_file_path(0);
        let mut bytes = fs::read(&path).unwrap();
        bytes[3 * 4096] ^= 1;
        fs::write(&path, bytes).unwrap();
        let error = raw_io.read_once(32 * 1024, shape).unwrap_err();
        assert_eq!(error.step, Step::Read { position: 3 * 4096 });
    }

    #[test]
    fn a_short_file_fails_the_read_with_its_position() {
        let (raw_io, _dir) = RawIo::for_test("sequential-short");
        let shape = Shape { block: 8 * KIB, depth: 1, rings: 1 };
        raw_io.write_once(64 * 1024, shape).unwrap();
        let file = fs::OpenOptions::new().write(true).open(raw_io.sequential_file_path(0)).unwrap();
        file.set_len(40 * 1024 + 512).unwrap();
        let error = raw_io.read_once(64 * 1024, shape).unwrap_err();
        assert_eq!(error.step, Step::Read { position: 40 * 1024 });
        assert!(error.to_string().contains("512 bytes of 8192"), "{error}");
    }

    #[test]
    fn an_interrupt_stops_a_sequential_write() {
        let dir = test_dir("sequential-stopped");
        let interrupt = Interrupt::default();
        let raw_io = RawIo::new(dir.raw_io_dir().unwrap(), interrupt.clone());
        interrupt.raise();
        let shape = Shape { block: 4 * KIB, depth: 1, rings: 2 };
        let error = raw_io.write_once(1 << 20, shape).unwrap_err();
        assert_eq!(error.step, Step::Interrupted);
    }

    #[test]
    fn the_error_for_a_missing_directory_contains_its_path() {
        let dir = test_dir("sequential-missing");
        let raw_io = RawIo::new(dir.path().join("nowhere"), Interrupt::default());
        let shape = Shape { block: 4 * KIB, depth: 1, rings: 2 };
        let error = raw_io.write_once(4096, shape).unwrap_err();
        assert_eq!(error.step, Step::OpenDirect);
        assert!(error.to_string().contains("nowhere"), "{error}");
    }
}
