//! Rings that work at the same time: a pinned thread each, one start, one span of time.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::CeilingError;
use super::ring::{Granted, Ring};

/// What one ring did.
pub(super) struct RingTiming {
    start: Instant,
    end: Instant,
    pub(super) granted: Granted,
}

/// Prepares a ring for each job off the clock, then has all of them work. The spans are in the
/// order of the jobs.
pub(super) fn run<J: Sync>(
    jobs: &[J],
    prepare: impl Fn(&J) -> Result<Ring, CeilingError> + Sync,
    work: impl Fn(&J, &mut Ring) -> Result<(), CeilingError> + Sync,
) -> Result<Vec<RingTiming>, CeilingError> {
    let barrier = Barrier::new(jobs.len());
    let one = &|number, job| {
        pin_to_cpu(number);
        let ready = prepare(job);
        // All rings pass, also one that failed to prepare: the others must not wait for ever.
        barrier.wait();
        let (mut ring, start) = (ready?, Instant::now());
        work(job, &mut ring)?;
        Ok(RingTiming { start, end: Instant::now(), granted: ring.granted() })
    };
    thread::scope(|scope| {
        let spawn = |(number, job)| scope.spawn(move || one(number, job));
        let threads: Vec<_> = jobs.iter().enumerate().map(spawn).collect();
        threads.into_iter().map(|one| one.join().expect("a probe thread panicked")).collect()
    })
}

/// From the first start to the last end; never zero.
pub(super) fn elapsed(spans: &[RingTiming]) -> Duration {
    let start = spans.iter().map(|span| span.start).min().expect("at least one ring");
    let end = spans.iter().map(|span| span.end).max().expect("at least one ring");
    end.duration_since(start).max(Duration::from_nanos(1))
}

/// Pins this thread to the `index`-th CPU it may use, as the engine pins its shards; more rings
/// than CPUs share. A refusal is no error: the figure is then an unpinned thread's.
fn pin_to_cpu(index: usize) {
    let Ok(allowed) = sched_getaffinity(None) else { return };
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let Some(cpu) = cpus.get(index % cpus.len().max(1)) else { return };
    let mut one = CpuSet::new();
    one.set(*cpu);
    let _ = sched_setaffinity(None, &one);
}
