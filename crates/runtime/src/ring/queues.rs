//! The executor's interface to the kernel: io_uring, or epoll and I/O threads.

use std::io;

use super::epoll::Epoll;
use super::request::{Completion, FileIoRequest, WaitLimit};
use super::uring::Uring;

/// The I/O backend of an executor. See [`Uring`] for the documentation of the methods.
pub(super) enum IoBackend {
    Uring(Uring),
    Epoll(Epoll),
}

macro_rules! either {
    ($queues:expr, $it:ident => $call:expr) => {
        match $queues {
            IoBackend::Uring($it) => $call,
            IoBackend::Epoll($it) => $call,
        }
    };
}

impl IoBackend {
    /// Returns the ring, for registering memory. `None` on epoll.
    pub(super) fn uring(&mut self) -> Option<&mut Uring> {
        match self {
            IoBackend::Uring(ring) => Some(ring),
            IoBackend::Epoll(_) => None,
        }
    }

    #[inline]
    pub(super) fn push(&mut self, request: FileIoRequest, key: u64) {
        either!(self, it => it.push(request, key));
    }

    pub(super) fn outstanding_ops(&self) -> usize {
        either!(self, it => it.outstanding_ops())
    }

    pub(super) fn outstanding_file_ops(&self) -> usize {
        either!(self, it => it.outstanding_file_ops())
    }

    pub(super) fn has_events(&mut self) -> bool {
        either!(self, it => it.has_events())
    }

    /// See [`Uring::submit_and_wait`]. An error is returned with the name of the system call that
    /// failed.
    pub(super) fn submit_and_wait(
        &mut self,
        wait: WaitLimit,
    ) -> Result<(), (&'static str, io::Error)> {
        match self {
            IoBackend::Uring(ring) => {
                ring.submit_and_wait(wait).map_err(|error| ("io_uring_enter", error))
            }
            IoBackend::Epoll(epoll) => {
                epoll.wait_for_events(wait).map_err(|error| ("epoll_wait", error))
            }
        }
    }

    pub(super) fn take_completions(&mut self, into: &mut [Completion]) -> usize {
        either!(self, it => it.take_completions(into))
    }

    pub(super) fn cancel_wait(&mut self, key: u64) {
        either!(self, it => it.cancel_wait(key));
    }

    pub(super) fn cancel_all(&mut self) {
        either!(self, it => it.cancel_all());
    }
}
