//! How many small requests per second the device completes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::ring::WriteSync;
use super::{BLOCK_BYTES, RawIo, RawIoError, Shape, Step, file, parallel, prepare_ring};

const QUEUE_DEPTH: usize = 32;
/// The number of blocks in each ring's file.
const BLOCKS_PER_FILE: usize = 2048;
/// The distance in blocks between consecutive requests. This stride visits every block, and keeps
/// the requests in flight non-adjacent so that the kernel cannot merge them.
const STRIDE_BLOCKS: usize = 37;
/// This initial period is not counted, because a throttled volume allows a short burst.
const WARM_UP_TIME: Duration = Duration::from_millis(200);
const MEASURED_TIME: Duration = Duration::from_millis(300);

/// Scattered 4 KiB requests per second.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Iops {
    pub(crate) reads_per_s: f64,
    pub(crate) writes_per_s: f64,
}

impl Iops {
    /// Measures read and write IOPS. This overwrites the sequential baseline's files, and then
    /// removes them.
    pub(crate) fn measure(raw_io: &RawIo, rings: usize) -> Result<Iops, RawIoError> {
        let bytes = (rings * BLOCKS_PER_FILE * BLOCK_BYTES) as u64;
        raw_io.write_once(bytes, Shape { block: 1 << 20, depth: 2, rings })?;
        let iops = Iops {
            reads_per_s: measure_requests_per_s(raw_io, rings, false)?,
            writes_per_s: measure_requests_per_s(raw_io, rings, true)?,
        };
        raw_io.remove_files(rings)?;
        Ok(iops)
    }
}

fn measure_requests_per_s(raw_io: &RawIo, rings: usize, writes: bool) -> Result<f64, RawIoError> {
    let paths: Vec<_> = (0..rings).map(|ring| raw_io.sequential_file_path(ring)).collect();
    let total = AtomicU64::new(0);
    parallel::run_jobs(
        &paths,
        |path| {
            prepare_ring(vec![file::open_existing_direct(path)?], QUEUE_DEPTH, BLOCK_BYTES, path)
        },
        |path, ring| {
            let failed = Step::Ring.failed_on(path);
            let mut idle: Vec<usize> = (0..QUEUE_DEPTH).collect();
            let start = Instant::now();
            let mut block = 0;
            let mut count = 0;
            while start.elapsed() < WARM_UP_TIME + MEASURED_TIME {
                raw_io.check_interrupt(path)?;
                for slot in idle.drain(..) {
                    block = (block + STRIDE_BLOCKS) % BLOCKS_PER_FILE;
                    let position = (block * BLOCK_BYTES) as u64;
                    match writes {
                        true => ring.queue_write(slot, position, WriteSync::Unsynced),
                        false => ring.queue_read(slot, position),
                    }
                }
                ring.submit(1).map_err(failed)?;
                while let Some(done) = ring.next_completion() {
                    done.transferred_bytes.map_err(failed)?;
                    idle.push(done.buffer_slot);
                }
                if start.elapsed() >= WARM_UP_TIME {
                    count += idle.len() as u64;
                }
            }
            total.fetch_add(count, Ordering::Relaxed);
            Ok(())
        },
    )?;
    Ok(total.into_inner().max(1) as f64 / MEASURED_TIME.as_secs_f64())
}
