//! Runs a phase of the raw I/O baseline and a phase of the engine back to back.
//!
//! The order alternates between rounds, so that neither always starts on an idle device, and the
//! file system is flushed before each. The ratio of two adjacent measurements cancels out drift in
//! the device's speed.

use crate::work_dir::{WorkDir, WorkDirError};

/// Runs the baseline and the engine, each after flushing the file system. The baseline runs first
/// in even rounds.
pub(crate) fn run_baseline_and_engine<C, E, F: From<WorkDirError>>(
    work_dir: &WorkDir,
    round: u32,
    baseline: impl FnOnce() -> Result<C, F>,
    engine: impl FnOnce() -> Result<E, F>,
) -> Result<(C, E), F> {
    work_dir.settle()?;
    if round.is_multiple_of(2) {
        let measured = baseline()?;
        work_dir.settle()?;
        return Ok((measured, engine()?));
    }
    let measured = engine()?;
    work_dir.settle()?;
    Ok((baseline()?, measured))
}

/// Runs the baseline before and after the engine's phase, and flushes the file system before each.
pub(crate) fn run_baseline_before_and_after<C, E, F: From<WorkDirError>>(
    work_dir: &WorkDir,
    baseline: impl Fn() -> Result<C, F>,
    engine: impl FnOnce() -> Result<E, F>,
) -> Result<([C; 2], E), F> {
    work_dir.settle()?;
    let before = baseline()?;
    work_dir.settle()?;
    let measured = engine()?;
    work_dir.settle()?;
    Ok(([before, baseline()?], measured))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::work_dir::tests::test_dir;

    #[test]
    fn the_order_of_baseline_and_engine_alternates_between_rounds() {
        let work_dir = test_dir("pairs");
        for (round, order) in [(0, ["ceiling", "engine"]), (1, ["engine", "ceiling"])] {
            let begun = RefCell::new(Vec::new());
            let begin = |name: &'static str| {
                begun.borrow_mut().push(name);
                Ok::<_, WorkDirError>(name)
            };
            let both =
                run_baseline_and_engine(&work_dir, round, || begin("ceiling"), || begin("engine"))
                    .unwrap();
            assert_eq!(both, ("ceiling", "engine"));
            assert_eq!(begun.into_inner(), order);
        }
    }

    #[test]
    fn the_baseline_runs_before_and_after_the_engine() {
        let work_dir = test_dir("pairs-around");
        let begun = RefCell::new(Vec::new());
        let begin = |name: &'static str| {
            begun.borrow_mut().push(name);
            Ok::<_, WorkDirError>(begun.borrow().len())
        };
        let all = run_baseline_before_and_after(&work_dir, || begin("ceiling"), || begin("engine"))
            .unwrap();
        assert_eq!(all, ([1, 3], 2));
        assert_eq!(begun.into_inner(), ["ceiling", "engine", "ceiling"]);
    }
}
