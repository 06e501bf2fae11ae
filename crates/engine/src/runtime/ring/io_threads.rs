//! A bounded pool of threads that make blocking file calls for one executor.
//!
//! The threads see only descriptors and addresses. Files and buffers stay with the shard, whose memory
//! budgets also bound the queue.
#![allow(unsafe_code, reason = "performs requests that name memory: docs/unsafe.md")]

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::thread::CpuSet;

use super::remote::Remote;
use super::request::{Ended, Request};

/// The most threads of a pool, and so its queue depth at the device. They start on demand.
pub(super) const THREADS_MAX: usize = 16;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const STACK_BYTES: usize = 256 << 10;

pub(super) struct IoThreads {
    exchange: Arc<Exchange>,
    threads: Vec<JoinHandle<()>>,
    /// When the system last refused a thread.
    refused: Option<Instant>,
    /// Requests whose completions have not been taken.
    in_flight: usize,
}

struct Exchange {
    name: &'static str,
    cpus: CpuSet,
    remote: Arc<Remote>,
    state: Mutex<State>,
    work: Condvar,
    /// Written under the lock. The fences of [`Remote`] order it against the loop's sleep.
    has_completions: AtomicBool,
}

#[derive(Default)]
struct State {
    requests: VecDeque<(Request, u64)>,
    completions: VecDeque<Ended>,
    idle: usize,
    is_closed: bool,
}

impl IoThreads {
    /// Starts one thread, so that requests complete even if no other can be started.
    pub(super) fn start(
        name: &'static str,
        remote: &Arc<Remote>,
        cpus: CpuSet,
    ) -> io::Result<IoThreads> {
        let exchange = Arc::new(Exchange {
            name,
            cpus,
            remote: Arc::clone(remote),
            state: Mutex::default(),
            work: Condvar::new(),
            has_completions: AtomicBool::new(false),
        });
        let threads = vec![exchange.spawn()?];
        Ok(IoThreads { exchange, threads, refused: None, in_flight: 0 })
    }

    /// # Safety
    ///
    /// The contract of [`Request::perform`] holds until [`IoThreads::take`] has returned `key`.
    pub(super) unsafe fn push(&mut self, request: Request, key: u64) {
        self.in_flight += 1;
        let mut state = self.exchange.state();
        state.requests.push_back((request, key));
        let (has_idle, unfinished) = (state.idle > 0, self.in_flight - state.completions.len());
        drop(state);
        if has_idle {
            self.exchange.work.notify_one();
        }
        if self.threads.len() < unfinished.min(THREADS_MAX)
            && self.refused.is_none_or(|at| at.elapsed() >= RETRY_AFTER)
        {
            match self.exchange.spawn() {
                Ok(thread) => self.threads.push(thread),
                Err(_) => self.refused = Some(Instant::now()),
            }
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn has_completions(&self) -> bool {
        self.exchange.has_completions.load(Ordering::Relaxed)
    }

    /// Moves completions to `into`, and returns their number.
    pub(super) fn take(&mut self, into: &mut [Ended]) -> usize {
        if !self.has_completions() {
            return 0;
        }
        let completions = &mut self.exchange.state().completions;
        let count = completions.len().min(into.len());
        into.iter_mut().zip(completions.drain(..count)).for_each(|(slot, ended)| *slot = ended);
        self.exchange.has_completions.store(!completions.is_empty(), Ordering::Relaxed);
        self.in_flight -= count;
        count
    }

    /// Fails the requests that no thread has begun.
    pub(super) fn cancel_queued(&mut self) {
        let mut state = self.exchange.state();
        while let Some((_, key)) = state.requests.pop_front() {
            self.exchange.complete(&mut state, Ended { key, result: -libc::ECANCELED });
        }
    }
}

impl Drop for IoThreads {
    /// Does not block for long: an executor with requests in flight is leaked, not dropped.
    fn drop(&mut self) {
        self.exchange.state().is_closed = true;
        self.exchange.work.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Exchange {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(self: &Arc<Self>) -> io::Result<JoinHandle<()>> {
        let exchange = Arc::clone(self);
        let builder = thread::Builder::new().name(self.name.to_owned()).stack_size(STACK_BYTES);
        builder.spawn(move || exchange.serve())
    }

    fn serve(&self) {
        // On failure the thread shares the shard's CPU, which is only slower.
        let _ = rustix::thread::sched_setaffinity(None, &self.cpus);
        while let Some((request, key)) = self.next() {
            // SAFETY: by the contract of `push`; the completion is published afterwards.
            let result = unsafe { request.perform() };
            self.complete(&mut self.state(), Ended { key, result });
            self.remote.wake();
        }
    }

    fn next(&self) -> Option<(Request, u64)> {
        let mut state = self.state();
        while state.requests.is_empty() && !state.is_closed {
            state.idle += 1;
            state = self.work.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
        }
        state.requests.pop_front()
    }

    fn complete(&self, state: &mut State, ended: Ended) {
        state.completions.push_back(ended);
        self.has_completions.store(true, Ordering::Relaxed);
    }
}
