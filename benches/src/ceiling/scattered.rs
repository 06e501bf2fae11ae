//! Small writes to many files in turn: the ceiling of appends that visit one partition after the other.
//!
//! It flatters what an engine can do: the files stay open, and nothing is verified or copied.

use std::collections::VecDeque;
use std::path::PathBuf;

use corelog_io::sim::Rng;

use super::buffers::Slots;
use super::ring::{Ring, Sync};
use super::{Ceiling, CeilingError, Shape, Step, file, together};

/// Writes that each file gets.
const VISITS: usize = 16;

/// Writes a second of all rings together, each over `files` files of its own.
pub(super) fn measure(ceiling: &Ceiling, files: usize, shape: Shape) -> Result<f64, CeilingError> {
    let path = |number| ceiling.dir.join(format!("scattered-{number}"));
    let paths: Vec<PathBuf> = (0..files * shape.rings).map(path).collect();
    let spans = together::run(
        &paths.chunks(files).collect::<Vec<_>>(),
        |paths| prepare(paths, shape.block),
        |paths, ring| visit(ceiling, ring, paths, shape),
    );
    paths.iter().try_for_each(|path| file::remove(path))?;
    Ok((paths.len() * VISITS) as f64 / together::elapsed(&spans?).as_secs_f64())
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

fn visit(
    ceiling: &Ceiling,
    ring: &mut Ring,
    paths: &[PathBuf],
    shape: Shape,
) -> Result<(), CeilingError> {
    let mut positions = vec![0; paths.len()];
    let mut idle: VecDeque<usize> = (0..paths.len()).collect();
    while !idle.is_empty() || ring.in_flight() > 0 {
        while ring.in_flight() < shape.depth
            && let Some(slot) = idle.pop_front()
        {
            ring.write(slot, positions[slot], Sync::No);
        }
        ceiling.check_interrupt(&paths[0])?;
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::interrupt::Interrupt;
    use crate::place::tests::test_dir;

    const SHAPE: Shape = Shape { block: 12 << 10, depth: 2, rings: 2 };

    #[test]
    fn each_file_gets_the_writes_that_are_counted() {
        let dir = test_dir("scattered");
        let ceiling = Ceiling::new(dir.ceiling_dir().unwrap(), Interrupt::default());
        let paths = ["a", "b", "c"].map(|name| ceiling.dir.join(name));
        visit(&ceiling, &mut prepare(&paths, SHAPE.block).unwrap(), &paths, SHAPE).unwrap();
        for (path, seed) in paths.iter().zip(0..) {
            let mut block = vec![0; SHAPE.block];
            Rng::new(seed).fill(&mut block);
            assert!(fs::read(path).unwrap() == block.repeat(VISITS), "{path:?}");
        }
    }

    #[test]
    fn an_interrupt_ends_it_and_leaves_no_file() {
        let (dir, interrupt) = (test_dir("scattered-stopped"), Interrupt::default());
        interrupt.raise();
        let ceiling = Ceiling::new(dir.ceiling_dir().unwrap(), interrupt);
        assert_eq!(ceiling.scattered(3, SHAPE).unwrap_err().step, Step::Interrupted);
        assert_eq!(fs::read_dir(&ceiling.dir).unwrap().count(), 0);
    }
}
