//! The kernel threads (io-wq) on which io_uring performs a shard's syncs and other blocking requests.
//!
//! They belong to the shard's thread, not to a ring, so a temporary ring can set them up. They count
//! against RLIMIT_NPROC and `pids.max`. If the kernel cannot start another one, a request waits for
//! those that exist, and is cancelled only if there is none. The last worker stays while its thread
//! has a ring, unless it loses its CPU. Each shard therefore starts one before it is ready.
#![allow(unsafe_code, reason = "fills a C struct and submits an entry: crates/UNSAFE.md")]

use std::os::fd::{AsRawFd, BorrowedFd};
use std::{io, thread};

use io_uring::{IoUring, opcode, squeue};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::CpuSet;

use crate::io_thread_limits::IoThreadLimits;
use crate::memory::memlock::retry_until_refunded;

/// How often the first worker is requested. Some kernels also give up if a signal is pending.
const START_ATTEMPTS: usize = 8;
/// Older kernels never give up, so the limit on threads is checked at this interval.
const LIMIT_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The workers of the calling thread. Keep this until the thread has a ring of its own.
pub(crate) struct IoWorkers(IoUring);

impl IoWorkers {
    /// Limits the number of workers, and restricts them to `cpus` unless that is empty.
    pub(crate) fn configure(limits: IoThreadLimits, cpus: &[usize]) -> io::Result<IoWorkers> {
        // Zero leaves a limit as it is.
        let mut counts =
            [limits.kernel_workers, limits.non_file_workers.unwrap_or(0)].map(|it| it as u32);
        // Before Linux 5.15 the limit cannot be set. It is then the size of the thread's first ring,
        // and at most four workers per CPU.
        let ring = retry_until_refunded(|| IoUring::new(counts[0]))?;
        let _ = ring.submitter().register_iowq_max_workers(&mut counts);
        if !cpus.is_empty() {
            // SAFETY: `cpu_set_t` is an array of integers, and all zeros is the empty set.
            let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
            for cpu in cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU) {
                // SAFETY: the filter above checked the CPU number against the size of the set.
                unsafe { libc::CPU_SET(*cpu, &mut set) };
            }
            // This fails before Linux 5.14. The default affinity costs only performance.
            let _ = ring.submitter().register_iowq_aff(&set);
        }
        Ok(IoWorkers(ring))
    }

    /// Starts the first worker. Fails with EAGAIN if the limit on threads is reached.
    pub(crate) fn start_first(&mut self) -> io::Result<()> {
        for _ in 0..START_ATTEMPTS {
            if self.run_empty_request_on_worker()? != -libc::ECANCELED {
                return Ok(());
            }
            check_that_a_thread_can_start()?;
        }
        Err(io::Error::from_raw_os_error(libc::EAGAIN))
    }

    /// Returns the result of the request.
    fn run_empty_request_on_worker(&mut self) -> io::Result<i32> {
        let entry = opcode::Nop::new().build().flags(squeue::Flags::ASYNC);
        // SAFETY: the entry refers to neither memory nor a file.
        unsafe { self.0.submission().push(&entry) }.map_err(io::Error::other)?;
        self.0.submit()?;
        loop {
            if let Some(completion) = self.0.completion().next() {
                return Ok(completion.result());
            }
            // SAFETY: `self` keeps the ring's descriptor open.
            let ring = unsafe { BorrowedFd::borrow_raw(self.0.as_raw_fd()) };
            let mut ring = [PollFd::from_borrowed_fd(ring, PollFlags::IN)];
            match poll(&mut ring, Some(&LIMIT_CHECK_INTERVAL)) {
                Ok(0) => check_that_a_thread_can_start()?,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn check_that_a_thread_can_start() -> io::Result<()> {
    thread::Builder::new().spawn(|| ()).map(|thread| drop(thread.join()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::affinity::allowed_cpus;

    #[test]
    fn the_io_uring_worker_limit_applies_to_rings_that_the_thread_creates_later() {
        let limits = thread::spawn(|| {
            let limits = IoThreadLimits {
                kernel_workers: 37,
                non_file_workers: Some(3),
                ..IoThreadLimits::DEFAULT
            };
            let _workers = IoWorkers::configure(limits, &allowed_cpus().unwrap()).unwrap();
            let mut limits = [0, 0];
            IoUring::new(256).unwrap().submitter().register_iowq_max_workers(&mut limits).unwrap();
            limits
        });
        assert_eq!(limits.join().unwrap(), [37, 3]);
    }
}
