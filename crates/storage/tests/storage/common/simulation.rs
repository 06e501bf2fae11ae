//! Background tasks, faults and crashes in the simulator.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use corelog_io::sim::FaultId;

use super::*;

/// Runs `test` in a new simulation.
pub fn simulate<T>(seed: u64, test: impl AsyncFnOnce(&Sim) -> T) -> T {
    let sim = Sim::new(seed);
    sim.run(test(&sim))
}

/// Runs `work` in the background. The returned cell holds its result once it has ended.
pub fn spawn_task<T: 'static>(
    sim: &Sim,
    work: impl Future<Output = T> + 'static,
) -> Rc<RefCell<Option<T>>> {
    let result = Rc::new(RefCell::new(None));
    let slot = Rc::clone(&result);
    sim.platform().spawn().spawn(async move { _ = slot.replace(Some(work.await)) });
    result
}

/// Runs `work` in the background, after `delay`.
pub fn spawn_after(sim: &Sim, delay: Duration, work: impl Future<Output = ()> + 'static) {
    let clock = sim.clock().clone();
    sim.platform().spawn().spawn(async move {
        clock.sleep(delay).await;
        work.await;
    });
}

/// Returns the result of `work`, or `None` if it takes longer than `timeout`.
pub async fn with_timeout<T>(
    sim: &Sim,
    timeout: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    let mut timeout = pin!(sim.clock().sleep(timeout));
    poll_fn(|cx| match work.as_mut().poll(cx).map(Some) {
        Poll::Pending => timeout.as_mut().poll(cx).map(|()| None),
        ready => ready,
    })
    .await
}

/// Runs `work`, and returns its result and the highest value of `probe` meanwhile.
pub async fn sample_peak<T>(
    sim: &Sim,
    interval: Duration,
    probe: impl Fn() -> usize + 'static,
    work: impl Future<Output = T>,
) -> (T, usize) {
    let peak = Rc::new(Cell::new(0));
    let seen = Rc::downgrade(&peak);
    let clock = sim.clock().clone();
    sim.platform().spawn().spawn(async move {
        while seen.strong_count() > 0 {
            clock.sleep(interval).await;
            seen.upgrade().inspect(|peak| peak.set(peak.get().max(probe())));
        }
    });
    (work.await, peak.get())
}

/// Makes every `op` on a path that contains `path` fail with `code`, until the fault is lifted.
pub fn fail_all(sim: &Sim, code: i32, op: IoOp, path: impl Into<String>) -> FaultId {
    sim.disk().inject(Fault::fail(code).of(op).on(path).for_ever())
}

/// Injects a harmless fault whose hits count each `op` on a path that contains `path`.
pub fn count_operations(sim: &Sim, op: IoOp, path: &str) -> FaultId {
    sim.disk().inject(Fault::delay(Duration::ZERO).of(op).on(path).for_ever())
}

/// Runs `work` with `fault` injected. Returns whether the fault was hit, and the result.
pub async fn with_fault<T>(sim: &Sim, fault: Fault, work: impl Future<Output = T>) -> (bool, T) {
    let fault = sim.disk().inject(fault);
    let result = work.await;
    let was_hit = sim.disk().hits(fault) > 0;
    sim.disk().lift(fault);
    (was_hit, result)
}

/// Runs `work` until the `nth` disk operation is in flight. Returns its result if it ends earlier.
pub fn run_until_operation<T>(sim: &Sim, nth: u64, work: impl Future<Output = T>) -> Option<T> {
    let halt = sim.disk().inject(Fault::halt().from_nth(nth));
    let result = sim.run_until_halt(u64::MAX >> 1, work);
    sim.disk().lift(halt);
    result
}

/// Ends the run by a power cut, or by a kill of the process.
pub fn crash(sim: &Sim, is_power_cut: bool, seed: u64) {
    match is_power_cut {
        true => sim.disk().power_cut(seed),
        false => sim.disk().process_kill(seed),
    }
}

/// Simulates a power cut with each of `seeds` on a copy of the disk, and passes the recovered log
/// and the seed to `check`.
pub fn check_after_power_cuts(
    sim: &Sim,
    seeds: Range<u64>,
    config: &LogConfig,
    check: impl AsyncFn(Log, u64),
) {
    for seed in seeds {
        let copy = Sim::from_image(seed, &sim.disk().image_of_power_cut(seed));
        copy.run(async { check(open(copy.platform(), config.clone()).await, seed).await });
    }
}
