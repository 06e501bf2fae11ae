//! The event loop and its shutdown.
//!
//! Each iteration collects wake-ups and due timers, runs tasks, submits their I/O and reaps
//! completions. An idle loop submits and waits in one system call. Neither tasks nor I/O can delay
//! the other for longer than [`TASK_TIME_PER_ITERATION`] plus one task poll.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::mem;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::local_state::{self, LocalExecutorState};
use super::queues::IoBackend;
use super::request::{Completion, WaitLimit};
use super::tasks::{ReadyTask, ignore_panic};
use crate::polling::{Polling, SCHEDULER};

/// The maximum number of tasks that run in one iteration.
const TASKS_PER_ITERATION: usize = 32;

/// An iteration starts no further task once it has run tasks for this long.
const TASK_TIME_PER_ITERATION: Duration = Duration::from_micros(50);

/// The number of completions that are reaped at a time.
const COMPLETIONS_PER_REAP: usize = 64;

/// How long to wait for abandoned operations when `run` ends. When the executor is dropped, it
/// waits this long again before cancelling them.
pub(super) const IN_FLIGHT_IO_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for cancelled operations to complete, before leaking their memory.
const CANCELLED_IO_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

impl LocalExecutorState {
    /// Collects the tasks that other threads have woken, and fires due timers.
    pub(super) fn begin_iteration(&self) {
        self.collect_remote_wakes();
        if self.timers.next_deadline().is_some() {
            let now = Instant::now();
            while let Some(waker) = self.timers.pop_due(now) {
                ignore_panic(|| waker.wake());
            }
        }
    }

    fn collect_remote_wakes(&self) {
        self.remote_wakes.take_all(|ready| self.remotely_woken_tasks.borrow_mut().push_back(ready));
    }

    /// Returns the next task to run. Tasks woken by other threads alternate with local ones,
    /// because those threads are waiting for a response.
    fn next_task(&self) -> Option<ReadyTask> {
        let mut first = &self.remotely_woken_tasks;
        let mut second = &self.run_queue;
        if self.task_polls.get() % 2 == 1 {
            mem::swap(&mut first, &mut second);
        }
        let next = first.borrow_mut().pop_front();
        next.or_else(|| second.borrow_mut().pop_front())
    }

    /// Returns the number of tasks that are ready to run.
    fn ready_task_count(&self) -> usize {
        self.remotely_woken_tasks.borrow().len() + self.run_queue.borrow().len()
    }

    /// Runs tasks until none is ready or the iteration's limits are reached. Tasks that other
    /// threads wake meanwhile are picked up at once.
    pub(super) fn run_tasks(&self) {
        let mut until = None;
        for _ in 0..TASKS_PER_ITERATION {
            let Some(ready) = self.next_task() else { return };
            self.task_polls.set(self.task_polls.get() + 1);
            let until = *until.get_or_insert_with(|| Instant::now() + TASK_TIME_PER_ITERATION);
            ignore_panic(|| _ = ready.run());
            if !self.iteration_end_waiters.borrow().is_empty() || Instant::now() >= until {
                return;
            }
            self.collect_remote_wakes();
        }
    }

    /// Submits I/O and reaps completions. If nothing is ready to run, it waits, at most until `until`.
    pub(super) fn end_iteration(
        &self,
        polling: Polling,
        until: Option<Instant>,
        is_woken: &dyn Fn() -> bool,
    ) {
        let is_idle =
            || self.ready_task_count() == 0 && self.remote_wakes.is_empty() && !is_woken();
        let waiters = mem::take(&mut *self.iteration_end_waiters.borrow_mut());
        if !waiters.is_empty() || !is_idle() {
            self.submit_and_wait(WaitLimit::NonBlocking);
        } else if !self.try_find_work_by_busy_polling(polling, &is_idle) {
            self.remote_wakes.prepare_to_sleep();
            self.submit_and_wait(if is_idle() {
                self.sleep_limit(until)
            } else {
                WaitLimit::NonBlocking
            });
            self.remote_wakes.mark_awake();
        }
        self.reap_completions();
        self.loop_iterations.set(self.loop_iterations.get() + 1);
        for waker in waiters {
            ignore_panic(|| waker.wake());
        }
    }

    /// How long the loop may sleep.
    fn sleep_limit(&self, until: Option<Instant>) -> WaitLimit {
        let next = self.timers.next_deadline().into_iter().chain(until).min();
        next.map_or(WaitLimit::Forever, |at| {
            WaitLimit::AtMost(at.saturating_duration_since(Instant::now()))
        })
    }

    /// Busy-polls as long as the policy allows. Returns whether work has arrived.
    fn try_find_work_by_busy_polling(&self, polling: Polling, is_idle: &dyn Fn() -> bool) -> bool {
        let in_flight = self.count_ops(IoBackend::outstanding_file_ops);
        let has_changed =
            self.ops_in_flight_when_last_idle.replace(Some(in_flight)) != Some(in_flight);
        let expected = polling.event_to_busy_poll_for(in_flight, has_changed);
        let timer = self.timers.next_deadline();
        let is_submitted = Cell::new(false);
        let has_work = || {
            // Submit pending I/O on the first check of the busy-poll, and not earlier. If there is
            // no busy-poll, the loop saves a system call by submitting and sleeping in one.
            if !is_submitted.replace(true) {
                self.submit_and_wait(WaitLimit::NonBlocking);
            }
            self.has_io_events() || !is_idle() || timer.is_some_and(|at| at <= Instant::now())
        };
        let found = expected.is_some_and(|expected| SCHEDULER.poll(expected, has_work));
        if found {
            // The kernel posts deferred completions only during io_uring_enter.
            self.submit_and_wait(WaitLimit::NonBlocking);
        }
        found
    }

    fn has_io_events(&self) -> bool {
        self.io_backend.borrow_mut().as_mut().is_some_and(IoBackend::has_events)
    }

    fn submit_and_wait(&self, wait: WaitLimit) {
        let entered = match &mut *self.io_backend.borrow_mut() {
            Some(queues) => queues.submit_and_wait(wait),
            None => Ok(()),
        };
        if let Err((call, error)) = entered {
            panic!("{call} failed: {error}");
        }
    }

    /// Wakes the tasks whose operations have completed.
    fn reap_completions(&self) {
        let before = self.count_ops(IoBackend::outstanding_file_ops);
        let mut batch = [Completion { op_key: 0, result: 0 }; COMPLETIONS_PER_REAP];
        loop {
            let count = match &mut *self.io_backend.borrow_mut() {
                Some(queues) => queues.take_completions(&mut batch),
                None => 0,
            };
            batch[..count].iter().for_each(|completion| self.ops.complete(*completion));
            if count < COMPLETIONS_PER_REAP {
                break;
            }
        }
        if self.count_ops(IoBackend::outstanding_file_ops) < before {
            self.ops_in_flight_when_last_idle.set(None);
        }
    }

    fn count_ops(&self, count: impl Fn(&IoBackend) -> usize) -> usize {
        self.io_backend.borrow().as_ref().map_or(0, count)
    }

    /// Runs the tasks that are ready, and continues until no file operation is in flight or
    /// `timeout` has passed. Readiness waits are ignored, because they may never complete.
    pub(super) fn run_until_io_completes(&self, timeout: Duration) {
        let until = Instant::now() + timeout;
        let mut ready = self.ready_task_count() as u64;
        loop {
            self.begin_iteration();
            let before = self.task_polls.get();
            self.run_tasks();
            ready = ready.saturating_sub(self.task_polls.get() - before);
            let is_over = (ready == 0 && self.count_ops(IoBackend::outstanding_file_ops) == 0)
                || Instant::now() >= until;
            // Always finish the iteration, because some tasks may be waiting for its end.
            self.end_iteration(Polling::default(), Some(until), &|| is_over);
            if is_over {
                return;
            }
        }
    }

    /// Drops every task. Returns false if a task could not be dropped in time, because another
    /// thread stalled while waking it.
    pub(super) fn try_drop_all_tasks(&self) -> bool {
        let until = Instant::now() + IN_FLIGHT_IO_WAIT_TIMEOUT;
        loop {
            // Wake every task, so that it can be taken from the run queue and dropped.
            for waker in self.live_tasks.all_wakers() {
                ignore_panic(|| waker.wake());
            }
            self.collect_remote_wakes();
            while let Some(ready) = self.next_task() {
                ignore_panic(|| drop(ready));
            }
            if self.live_tasks.is_empty() {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            std::thread::yield_now();
        }
    }

    /// Waits for all operations to complete, and cancels them after a timeout. Returns whether all
    /// of them completed.
    pub(super) fn try_finish_or_cancel_all_io(&self) -> bool {
        let wait_for_ops = |timeout: Duration, cancel: bool| {
            let until = Instant::now() + timeout;
            while self.count_ops(IoBackend::outstanding_ops) > 0 {
                let now = Instant::now();
                if now >= until {
                    return false;
                }
                if cancel && let Some(queues) = &mut *self.io_backend.borrow_mut() {
                    queues.cancel_all();
                }
                // This also submits operations that did not fit into the ring earlier. They can
                // only be cancelled in the next pass of this loop.
                self.remote_wakes.prepare_to_sleep();
                self.submit_and_wait(WaitLimit::AtMost(
                    (until - now).min(Duration::from_millis(100)),
                ));
                self.remote_wakes.mark_awake();
                self.reap_completions();
            }
            true
        };
        wait_for_ops(IN_FLIGHT_IO_WAIT_TIMEOUT, false)
            || wait_for_ops(CANCELLED_IO_WAIT_TIMEOUT, true)
    }
}

/// Ends the current event-loop iteration, and completes once earlier I/O is submitted and
/// completions are reaped.
pub(crate) fn yield_until_io_polled() -> impl Future<Output = ()> + 'static {
    let mut first_poll_iteration = None;
    poll_fn(move |cx| {
        let local = local_state::expect_current();
        let iterations = local.loop_iterations.get();
        if *first_poll_iteration.get_or_insert(iterations) != iterations {
            return Poll::Ready(());
        }
        local.iteration_end_waiters.borrow_mut().push(cx.waker().clone());
        Poll::Pending
    })
}

/// Returns the number of event-loop iterations that this thread's executor has completed.
///
/// # Panics
///
/// On a thread without an executor.
pub(crate) fn loop_iterations() -> u64 {
    local_state::expect_current().loop_iterations.get()
}
