//! The CPU affinity of a thread and its io_uring workers, and the limit on the number of workers.
#![allow(unsafe_code, reason = "the kernel's CPU mask is a C struct that only its bytes describe")]

use std::io;

use io_uring::IoUring;
use rustix::thread::CpuSet;

use crate::memory::memlock::retry_until_refunded;

/// The maximum number of io_uring kernel worker threads (io-wq) per shard. Each sync in flight
/// occupies a worker, and more workers let more syncs share one flush of the device. The limit is
/// set explicitly, because the kernel's default is at most the size of the thread's first ring.
const IOWQ_WORKERS_MAX: u32 = 64;

/// Returns the CPUs that this thread may run on, in ascending order.
pub(crate) fn allowed_cpus() -> io::Result<Vec<usize>> {
    let set = rustix::thread::sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect())
}

/// Builds a CPU set from `cpus`, which must come from [`allowed_cpus`].
pub(crate) fn cpu_set_of(cpus: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    set
}

/// Pins the calling thread to `cpu`.
pub(crate) fn pin_to(cpu: usize) -> io::Result<()> {
    let mut set = CpuSet::new();
    if cpu >= CpuSet::MAX_CPU {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    set.set(cpu);
    Ok(rustix::thread::sched_setaffinity(None, &set)?)
}

/// Sets the calling thread's limit on io-wq workers, and restricts the workers to `cpus` unless
/// that is empty. The kernel stores both settings per thread, not per ring, so setting them on a
/// temporary ring also affects the executor's ring.
pub(crate) fn configure_iowq_workers(cpus: &[usize]) -> io::Result<()> {
    let ring = retry_until_refunded(|| IoUring::new(IOWQ_WORKERS_MAX))?;
    // Ignore a failure: kernels before Linux 5.15 lack this call, and keep their default limit of
    // at most four workers per CPU.
    let _ = ring.submitter().register_iowq_max_workers(&mut [IOWQ_WORKERS_MAX, 0]);
    if cpus.is_empty() {
        return Ok(());
    }
    // SAFETY: `cpu_set_t` is an array of integers, and all zeros is a valid value: the empty set.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for cpu in cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU) {
        // SAFETY: the filter above checked the CPU number against the size of the set.
        unsafe { libc::CPU_SET(*cpu, &mut set) };
    }
    ring.submitter().register_iowq_aff(&set)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_io_uring_worker_limit_applies_to_rings_that_the_thread_creates_later() {
        let limits = std::thread::spawn(|| {
            configure_iowq_workers(&allowed_cpus().unwrap()).unwrap();
            let mut limits = [0, 0];
            IoUring::new(256).unwrap().submitter().register_iowq_max_workers(&mut limits).unwrap();
            limits
        });
        assert_eq!(limits.join().unwrap()[0], IOWQ_WORKERS_MAX);
    }
}
