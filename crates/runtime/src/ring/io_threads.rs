//! A bounded pool of threads that make blocking file calls for one executor.
//!
//! The threads see only descriptors and addresses. Files and buffers stay with the shard, whose memory
//! budgets also bound the queue.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::thread::CpuSet;

use super::remote_wake::RemoteWakeQueue;
use super::request::{Completion, FileIoRequest};

/// A thread exits once it has not been needed for one to two of these periods.
const IDLE_THREAD_TIMEOUT: Duration = Duration::from_secs(2);
const SPAWN_RETRY_DELAY: Duration = Duration::from_secs(1);
const STACK_BYTES: usize = 256 << 10;

pub(crate) struct IoThreads {
    shared: Arc<PoolShared>,
    threads: Vec<JoinHandle<()>>,
    /// The maximum number of threads, which start on demand.
    threads_max: usize,
    /// When spawning a thread last failed.
    last_spawn_failure: Option<Instant>,
    /// Requests whose completions have not been taken.
    in_flight: usize,
}

struct PoolShared {
    thread_name: &'static str,
    cpus: CpuSet,
    remote_wakes: Option<Arc<RemoteWakeQueue>>,
    state: Mutex<PoolState>,
    wake_worker: Condvar,
    /// Written only while `state` is locked. Relaxed ordering is enough: the fences in
    /// [`RemoteWakeQueue`] ensure that the event loop either sees this flag before it sleeps, or is
    /// woken.
    has_completions: AtomicBool,
}

#[derive(Default)]
struct PoolState {
    queued_requests_with_keys: VecDeque<(FileIoRequest, u64)>,
    completions: VecDeque<Completion>,
    waker: Option<Waker>,
    thread_count: usize,
    idle_threads: usize,
    /// The most threads that were needed at once in this period.
    peak_threads: usize,
    previous_peak_threads: usize,
    peak_period_start: Option<Instant>,
    is_closed: bool,
}

impl IoThreads {
    /// Creates a pool whose completions wake the event loop of `remote`, if one is given.
    pub(super) fn for_event_loop(
        name: &'static str,
        remote: Option<Arc<RemoteWakeQueue>>,
        cpus: CpuSet,
        threads_max: usize,
    ) -> IoThreads {
        let (state, wake_worker, has_completions) = Default::default();
        let shared = Arc::new(PoolShared {
            thread_name: name,
            cpus,
            remote_wakes: remote,
            state,
            wake_worker,
            has_completions,
        });
        IoThreads {
            shared,
            threads: Vec::new(),
            threads_max,
            last_spawn_failure: None,
            in_flight: 0,
        }
    }

    /// Creates a pool of one thread, whose completions are taken with [`IoThreads::poll_next_result`].
    pub(crate) fn new(name: &'static str, cpus: CpuSet) -> IoThreads {
        IoThreads::for_event_loop(name, None, cpus, 1)
    }

    /// Queues `request`. If no thread can be spawned at all, performs it on the calling thread
    /// instead.
    pub(crate) fn push(&mut self, request: FileIoRequest, key: u64) {
        self.in_flight += 1;
        let mut state = self.shared.state();
        let needed = (self.in_flight - state.completions.len()).min(self.threads_max);
        state.peak_threads = state.peak_threads.max(needed);
        if state.thread_count < needed
            && self.last_spawn_failure.is_none_or(|at| at.elapsed() >= SPAWN_RETRY_DELAY)
        {
            self.threads.retain(|thread| !thread.is_finished());
            match self.shared.spawn_worker() {
                Ok(thread) => {
                    self.threads.push(thread);
                    state.thread_count += 1;
                }
                Err(_) => self.last_spawn_failure = Some(Instant::now()),
            }
        }
        if state.thread_count == 0 {
            let result = request.perform_blocking();
            return self.shared.complete(&mut state, Completion { op_key: key, result });
        }
        state.queued_requests_with_keys.push_back((request, key));
        let has_idle = state.idle_threads > 0;
        drop(state);
        if has_idle {
            self.shared.wake_worker.notify_one();
        }
    }

    /// Takes the [`Completion::result`] of the next completion.
    pub(crate) fn poll_next_result(&mut self, cx: &Context<'_>) -> Poll<i32> {
        let mut state = self.shared.state();
        let Some(completion) = state.completions.pop_front() else {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        self.in_flight -= 1;
        Poll::Ready(completion.result)
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn has_completions(&self) -> bool {
        self.shared.has_completions.load(Ordering::Relaxed)
    }

    /// Moves completions to `into`, and returns their number.
    pub(super) fn take_completions(&mut self, into: &mut [Completion]) -> usize {
        if !self.has_completions() {
            return 0;
        }
        let completions = &mut self.shared.state().completions;
        let count = completions.len().min(into.len());
        into.iter_mut()
            .zip(completions.drain(..count))
            .for_each(|(slot, completion)| *slot = completion);
        self.shared.has_completions.store(!completions.is_empty(), Ordering::Relaxed);
        self.in_flight -= count;
        count
    }

    /// Completes the requests that no thread has started with ECANCELED.
    pub(super) fn cancel_queued(&mut self) {
        let mut state = self.shared.state();
        while let Some((_, key)) = state.queued_requests_with_keys.pop_front() {
            self.shared.complete(&mut state, Completion { op_key: key, result: -libc::ECANCELED });
        }
    }
}

impl Drop for IoThreads {
    /// This does not block for long, because an executor with requests in flight is leaked instead
    /// of dropped.
    fn drop(&mut self) {
        self.shared.state().is_closed = true;
        self.shared.wake_worker.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl PoolShared {
    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn_worker(self: &Arc<Self>) -> io::Result<JoinHandle<()>> {
        let shared = Arc::clone(self);
        let builder =
            thread::Builder::new().name(self.thread_name.to_owned()).stack_size(STACK_BYTES);
        builder.spawn(move || shared.run_worker())
    }

    fn run_worker(&self) {
        // On failure the thread shares the shard's CPU, which is slower but correct.
        let _ = rustix::thread::sched_setaffinity(None, &self.cpus);
        while let Some((request, key)) = self.wait_for_next_request_with_key() {
            // The completion releases the request's memory, so it must follow the call.
            let result = request.perform_blocking();
            let mut state = self.state();
            self.complete(&mut state, Completion { op_key: key, result });
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
            self.remote_wakes.iter().for_each(|remote| remote.wake_event_loop());
        }
    }

    /// Waits for the next request. Returns `None` if this thread should exit.
    fn wait_for_next_request_with_key(&self) -> Option<(FileIoRequest, u64)> {
        let mut state = self.state();
        while state.queued_requests_with_keys.is_empty() {
            if state.peak_period_start.is_none_or(|began| began.elapsed() >= IDLE_THREAD_TIMEOUT) {
                state.peak_period_start = Some(Instant::now());
                state.previous_peak_threads = std::mem::take(&mut state.peak_threads);
            }
            if state.is_closed
                || state.thread_count > state.peak_threads.max(state.previous_peak_threads)
            {
                state.thread_count -= 1;
                return None;
            }
            state.idle_threads += 1;
            state = self
                .wake_worker
                .wait_timeout(state, IDLE_THREAD_TIMEOUT)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
            state.idle_threads -= 1;
        }
        state.queued_requests_with_keys.pop_front()
    }

    fn complete(&self, state: &mut PoolState, completion: Completion) {
        state.completions.push_back(completion);
        self.has_completions.store(true, Ordering::Relaxed);
    }
}
