//! Small writes to many files in turn: the ceiling of appends that visit one partition after the other.
//!
//! It flatters what an engine can do: the files stay open, and nothing is verified or copied.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use super::buffers::Slots;
use super::ring::{Ring, Sync};
use super::{Ceiling, CeilingError, Shape, Step, file, sequential};
use crate::rng::Rng;

/// Writes that each file gets.
const VISITS: usize = 16;

/// Writes a second of all rings together, each over `files` files of its own.
pub(super) fn measure(ceiling: &Ceiling, files: usize, shape: Shape) -> Result<f64, CeilingError> {
    let path = |number| ceiling.dir.join(format!("scattered-{number}"));
    let paths: Vec<PathBuf> = (0..files * shape.rings).map(path).collect();
    let barrier = &Barrier::new(shape.rings);
    let spans: Result<Vec<_>, _> = thread::scope(|scope| {
        let one = |(number, paths)| {
            scope.spawn(move || {
                sequential::pin(number);
                let ring = prepare(paths, shape.block);
                // Also one that failed to prepare: the others must not wait for ever.
                barrier.wait();
                let (mut ring, start) = (ring?, Instant::now());
                visit(&mut ring, paths, shape).map(|()| (start, Instant::now()))
            })
        };
        let threads: Vec<_> = paths.chunks(files).enumerate().map(one).collect();
        threads.into_iter().map(|one| one.join().expect("a probe thread panicked")).collect()
    });
    paths.iter().try_for_each(|path| file::remove(path))?;
    let whole = spans?.into_iter().reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    let (start, end) = whole.expect("at least one ring");
    Ok((paths.len() * VISITS) as f64 / (end - start).as_secs_f64())
}

/// Fresh, allocated files, a slot for each.
fn prepare(paths: &[PathBuf], block: usize) -> Result<Ring, CeilingError> {
    let failed = |step| move |error| CeilingError::new(step, &paths[0], error);
    let files = paths.iter().map(|path| file::create(path, (block * VISITS) as u64));
    let files = files.collect::<Result<_, _>>()?;
    let slots = Slots::new(paths.len(), block).map_err(failed(Step::Map))?;
    let mut ring = Ring::over_files(files, slots).map_err(failed(Step::Ring))?;
    (0..paths.len()).for_each(|slot| Rng::new(slot as u64).fill(ring.idle_slot(slot)));
    Ok(ring)
}

fn visit(ring: &mut Ring, paths: &[PathBuf], shape: Shape) -> Result<(), CeilingError> {
    let mut positions = vec![0; paths.len()];
    let mut idle: VecDeque<usize> = (0..paths.len()).collect();
    while !idle.is_empty() || ring.in_flight() > 0 {
        while ring.in_flight() < shape.depth
            && let Some(slot) = idle.pop_front()
        {
            ring.write(slot, positions[slot], Sync::No);
        }
        ring.submit(1).map_err(|error| CeilingError::new(Step::Ring, &paths[0], error))?;
        while let Some(done) = ring.ended() {
            let (position, path) = (positions[done.slot], &paths[done.slot]);
            let failed = |error| CeilingError::new(Step::Write { position }, path, error);
            positions[done.slot] += u64::from(done.result.map_err(failed)?);
            if positions[done.slot] < (shape.block * VISITS) as u64 {
                idle.push_back(done.slot);
            }
        }
    }
    Ok(())
}
