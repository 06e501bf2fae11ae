//! Small round-robin writes to many files: the raw I/O baseline for appends that are spread over
//! many partitions.
//!
//! It is an optimistic bound for an engine: the files stay open, and nothing is verified or copied.

use std::collections::VecDeque;
use std::path::PathBuf;

use super::ring::{Ring, WriteSync};
use super::{RawIo, RawIoError, Shape, Step, file, parallel};

const WRITES_PER_FILE: usize = 16;

/// Returns the total writes per second of all rings. Each ring writes to its own `files` files.
pub(super) fn measure_writes_per_s(
    raw_io: &RawIo,
    files: usize,
    shape: Shape,
) -> Result<f64, RawIoError> {
    let path = |number| raw_io.dir.join(format!("scattered-{number}"));
    let paths: Vec<PathBuf> = (0..files * shape.rings).map(path).collect();
    let timings = parallel::run_jobs(
        &paths.chunks(files).collect::<Vec<_>>(),
        |paths| prepare_ring(paths, shape.block),
        |paths, ring| write_round_robin(raw_io, ring, paths, shape),
    );
    paths.iter().try_for_each(|path| file::remove_if_exists(path))?;
    Ok((paths.len() * WRITES_PER_FILE) as f64
        / parallel::elapsed_across_rings(&timings?).as_secs_f64())
}

/// Creates preallocated files and a ring with one buffer slot per file.
fn prepare_ring(paths: &[PathBuf], block: usize) -> Result<Ring, RawIoError> {
    let files =
        paths.iter().map(|path| file::create_preallocated(path, (block * WRITES_PER_FILE) as u64));
    let files = files.collect::<Result<_, _>>()?;
    super::prepare_ring(files, paths.len(), block, &paths[0])
}

fn write_round_robin(
    raw_io: &RawIo,
    ring: &mut Ring,
    paths: &[PathBuf],
    shape: Shape,
) -> Result<(), RawIoError> {
    let mut positions = vec![0; paths.len()];
    let mut idle: VecDeque<usize> = (0..paths.len()).collect();
    while !idle.is_empty() || ring.in_flight() > 0 {
        while ring.in_flight() < shape.depth
            && let Some(slot) = idle.pop_front()
        {
            ring.queue_write(slot, positions[slot], WriteSync::Unsynced);
        }
        raw_io.check_interrupt(&paths[0])?;
        ring.submit(1).map_err(|error| RawIoError::new(Step::Ring, &paths[0], error))?;
        while let Some(done) = ring.next_completion() {
            let position = positions[done.buffer_slot];
            let path = &paths[done.buffer_slot];
            let failed = Step::Write { position }.failed_on(path);
            positions[done.buffer_slot] += u64::from(done.transferred_bytes.map_err(failed)?);
            if positions[done.buffer_slot] < (shape.block * WRITES_PER_FILE) as u64 {
                idle.push_back(done.buffer_slot);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use corelog_io::sim::Rng;

    use super::*;
    use crate::interrupt::Interrupt;
    use crate::work_dir::tests::test_dir;

    const IO_SHAPE: Shape = Shape { block: 12 << 10, depth: 2, rings: 2 };

    #[test]
    fn each_file_receives_the_expected_number_of_writes() {
        let (raw_io, _dir) = RawIo::for_test("scattered");
        let paths = ["a", "b", "c"].map(|name| raw_io.dir.join(name));
        write_round_robin(
            &raw_io,
            &mut prepare_ring(&paths, IO_SHAPE.block).unwrap(),
            &paths,
            IO_SHAPE,
        )
        .unwrap();
        for (path, seed) in paths.iter().zip(0..) {
            let mut block = vec![0; IO_SHAPE.block];
            Rng::new(seed).fill(&mut block);
            assert!(fs::read(path).unwrap() == block.repeat(WRITES_PER_FILE), "{path:?}");
        }
    }

    #[test]
    fn an_interrupt_stops_the_measurement_and_removes_its_files() {
        let dir = test_dir("scattered-stopped");
        let interrupt = Interrupt::default();
        interrupt.raise();
        let raw_io = RawIo::new(dir.raw_io_dir().unwrap(), interrupt);
        assert_eq!(raw_io.scattered(3, IO_SHAPE).unwrap_err().step, Step::Interrupted);
        assert_eq!(fs::read_dir(&raw_io.dir).unwrap().count(), 0);
    }
}
