//! Runs several rings in parallel, each on its own pinned thread, with a common start.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::RawIoError;
use super::ring::{Granted, Ring};

/// The start and end time of one ring's work, and the features that the kernel granted to the ring.
pub(super) struct RingTiming {
    start: Instant,
    end: Instant,
    pub(super) kernel_features: Granted,
}

/// Prepares a ring for each job, untimed, then runs all jobs concurrently. Returns the timings in
/// job order.
pub(super) fn run_jobs<J: Sync>(
    jobs: &[J],
    prepare: impl Fn(&J) -> Result<Ring, RawIoError> + Sync,
    work: impl Fn(&J, &mut Ring) -> Result<(), RawIoError> + Sync,
) -> Result<Vec<RingTiming>, RawIoError> {
    let barrier = Barrier::new(jobs.len());
    let run_job = &|number, job| {
        pin_to_cpu(number);
        let ready = prepare(job);
        // A thread whose preparation failed must also reach the barrier, or the others would wait
        // for ever.
        barrier.wait();
        let mut ring = ready?;
        let start = Instant::now();
        work(job, &mut ring)?;
        Ok(RingTiming { start, end: Instant::now(), kernel_features: ring.kernel_features() })
    };
    thread::scope(|scope| {
        let spawn = |(number, job)| scope.spawn(move || run_job(number, job));
        let threads: Vec<_> = jobs.iter().enumerate().map(spawn).collect();
        threads.into_iter().map(|one| one.join().expect("a probe thread panicked")).collect()
    })
}

/// Returns the time from the earliest start to the latest end, which is never zero.
pub(super) fn elapsed_across_rings(timings: &[RingTiming]) -> Duration {
    let start = timings.iter().map(|timing| timing.start).min().expect("at least one ring");
    let end = timings.iter().map(|timing| timing.end).max().expect("at least one ring");
    end.duration_since(start).max(Duration::from_nanos(1))
}

/// Pins this thread to its `index`-th allowed CPU, as the engine pins its shards. If there are more
/// rings than CPUs, they share CPUs. If pinning fails, the thread runs unpinned.
fn pin_to_cpu(index: usize) {
    let Ok(allowed) = sched_getaffinity(None) else { return };
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let Some(cpu) = cpus.get(index % cpus.len().max(1)) else { return };
    let mut one = CpuSet::new();
    one.set(*cpu);
    let _ = sched_setaffinity(None, &one);
}
