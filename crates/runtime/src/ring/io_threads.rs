//! A bounded pool of threads that make blocking file calls for one executor.
//!
//! The threads see only descriptors and addresses. Files and buffers stay with the shard, whose memory
//! budgets also bound the queue.
#![allow(unsafe_code, reason = "performs requests that name memory: docs/unsafe.md")]

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::thread::CpuSet;

use super::remote::Remote;
use super::request::{Ended, Request};

/// The most threads of a pool, and so its queue depth at the device. They start on demand.
pub(super) const THREADS_MAX: usize = 16;
/// Threads that were not needed for one to two of these periods end.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(1);
const STACK_BYTES: usize = 256 << 10;

pub(crate) struct IoThreads {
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
    remote: Option<Arc<Remote>>,
    state: Mutex<State>,
    work: Condvar,
    /// Written under the lock. The fences of [`Remote`] order it against the loop's sleep.
    has_completions: AtomicBool,
}

#[derive(Default)]
struct State {
    requests: VecDeque<(Request, u64)>,
    completions: VecDeque<Ended>,
    waker: Option<Waker>,
    threads: usize,
    idle: usize,
    /// The most threads that were needed at once, in this period and the previous one.
    needed: [usize; 2],
    period: Option<Instant>,
    is_closed: bool,
}

impl IoThreads {
    /// A pool whose completions wake the loop of `remote`.
    pub(super) fn of_loop(
        name: &'static str,
        remote: Option<Arc<Remote>>,
        cpus: CpuSet,
    ) -> IoThreads {
        let (state, work, has_completions) = Default::default();
        let exchange = Arc::new(Exchange { name, cpus, remote, state, work, has_completions });
        IoThreads { exchange, threads: Vec::new(), refused: None, in_flight: 0 }
    }

    /// A pool for [`IoThreads::poll_take`].
    pub(crate) fn new(name: &'static str, cpus: CpuSet) -> IoThreads {
        IoThreads::of_loop(name, None, cpus)
    }

    /// If the system allows no thread at all, this blocks until the request is complete.
    ///
    /// # Safety
    ///
    /// The contract of [`Request::perform`] holds until the completion with `key` has been taken.
    pub(crate) unsafe fn push(&mut self, request: Request, key: u64) {
        self.in_flight += 1;
        let mut state = self.exchange.state();
        let needed = (self.in_flight - state.completions.len()).min(THREADS_MAX);
        state.needed[0] = state.needed[0].max(needed);
        if state.threads < needed && self.refused.is_none_or(|at| at.elapsed() >= RETRY_AFTER) {
            self.threads.retain(|thread| !thread.is_finished());
            match self.exchange.spawn() {
                Ok(thread) => {
                    self.threads.push(thread);
                    state.threads += 1;
                }
                Err(_) => self.refused = Some(Instant::now()),
            }
        }
        if state.threads == 0 {
            // SAFETY: guaranteed by the caller.
            let result = unsafe { request.perform() };
            return self.exchange.complete(&mut state, Ended { key, result });
        }
        state.requests.push_back((request, key));
        let has_idle = state.idle > 0;
        drop(state);
        if has_idle {
            self.exchange.work.notify_one();
        }
    }

    /// Takes the [`Ended::result`] of the next completion.
    pub(crate) fn poll_take(&mut self, cx: &Context<'_>) -> Poll<i32> {
        let mut state = self.exchange.state();
        let Some(ended) = state.completions.pop_front() else {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        self.in_flight -= 1;
        Poll::Ready(ended.result)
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
            let mut state = self.state();
            self.complete(&mut state, Ended { key, result });
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
            self.remote.iter().for_each(|remote| remote.wake());
        }
    }

    /// The next request, or `None` if this thread is to end.
    fn next(&self) -> Option<(Request, u64)> {
        let mut state = self.state();
        while state.requests.is_empty() {
            if state.period.is_none_or(|began| began.elapsed() >= IDLE_PERIOD) {
                (state.period, state.needed) = (Some(Instant::now()), [0, state.needed[0]]);
            }
            if state.is_closed || state.threads > state.needed[0].max(state.needed[1]) {
                state.threads -= 1;
                return None;
            }
            state.idle += 1;
            state = self
                .work
                .wait_timeout(state, IDLE_PERIOD)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
            state.idle -= 1;
        }
        state.requests.pop_front()
    }

    fn complete(&self, state: &mut State, ended: Ended) {
        state.completions.push_back(ended);
        self.has_completions.store(true, Ordering::Relaxed);
    }
}
