//! A single-threaded executor with virtual time. It runs tasks, timers and I/O completions in a
//! seeded order, so a seed replays a run exactly.
//!
//! Time advances in two ways. Every poll of a task costs one microsecond, so a task that spins on
//! `yield_now` eventually sees its I/O complete. When no task can run, time jumps to the next
//! event. The seed determines which of several ready tasks runs next.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::future::Future;
use std::panic::{AssertUnwindSafe, Location, catch_unwind};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Waker};

use super::Rng;
use super::task::{Task, TaskPanic, TaskWaker, WokenTasks, panic_message};

/// The task id of the future passed to `run`. Spawned tasks have ids from 1.
const MAIN_TASK_ID: u64 = 0;

/// The sort key of an event: its time, a seeded tie-breaker within that microsecond, and a unique
/// id.
pub(super) type EventTimeTieBreakerAndId = (u64, u64, u64);

struct ExecutorState {
    now_us: u64,
    rng: Rng,
    /// Tasks that are not being polled right now.
    tasks_by_id: BTreeMap<u64, Task>,
    wakers_by_task_id: BTreeMap<u64, Arc<TaskWaker>>,
    ready_task_ids: Vec<u64>,
    scheduled_events: BTreeMap<EventTimeTieBreakerAndId, Box<dyn FnOnce()>>,
    next_id: u64,
    crash_count: u64,
    panics: Vec<TaskPanic>,
}

/// The executor; shared by the clock, the spawner and the disk of one simulation.
pub(super) struct Executor {
    state: RefCell<ExecutorState>,
    woken: WokenTasks,
    running: Cell<bool>,
    halt_requested: Cell<bool>,
    poll_count: Cell<u64>,
    poll_limit: Cell<u64>,
}

/// The reason why a run stopped before its future completed.
pub(super) enum StopReason {
    /// A halt fault was triggered.
    HaltedByFault,
    /// Nothing can ever run again.
    Deadlock,
    PollLimit,
}

impl Executor {
    pub(super) fn new(rng: Rng, poll_limit: u64) -> Rc<Self> {
        Rc::new(Executor {
            state: RefCell::new(ExecutorState {
                now_us: 0,
                rng,
                tasks_by_id: BTreeMap::new(),
                wakers_by_task_id: BTreeMap::new(),
                ready_task_ids: Vec::new(),
                scheduled_events: BTreeMap::new(),
                next_id: MAIN_TASK_ID + 1,
                crash_count: 0,
                panics: Vec::new(),
            }),
            woken: Arc::default(),
            running: Cell::new(false),
            halt_requested: Cell::new(false),
            poll_count: Cell::new(0),
            poll_limit: Cell::new(poll_limit),
        })
    }

    /// Microseconds of virtual time since the simulation began.
    pub(super) fn now_us(&self) -> u64 {
        self.state.borrow().now_us
    }

    pub(super) fn poll_count(&self) -> u64 {
        self.poll_count.get()
    }

    pub(super) fn set_poll_limit(&self, steps: u64) {
        self.poll_limit.set(steps);
    }

    /// Ends the run before the next poll.
    pub(super) fn halt(&self) {
        self.halt_requested.set(true);
    }

    pub(super) fn take_panics(&self) -> Vec<TaskPanic> {
        std::mem::take(&mut self.state.borrow_mut().panics)
    }

    /// Schedules `event` to run after `delay_us`, between two polls. Returns a key for cancelling
    /// it.
    pub(super) fn schedule_after(
        &self,
        delay_us: u64,
        event: Box<dyn FnOnce()>,
    ) -> EventTimeTieBreakerAndId {
        let mut state = self.state.borrow_mut();
        let id = state.next_id;
        state.next_id += 1;
        let key = (state.now_us.saturating_add(delay_us), state.rng.next_u64(), id);
        state.scheduled_events.insert(key, event);
        key
    }

    pub(super) fn cancel(&self, key: EventTimeTieBreakerAndId) {
        let event = self.state.borrow_mut().scheduled_events.remove(&key);
        // Dropped after the borrow ends, because its destructor may call back into the executor.
        drop(event);
    }

    pub(super) fn spawn(
        &self,
        future: Pin<Box<dyn Future<Output = ()>>>,
        survives_crashes: bool,
        spawned_at: &'static Location<'static>,
    ) {
        let mut state = self.state.borrow_mut();
        let id = state.next_id;
        state.next_id += 1;
        let task_waker = TaskWaker::for_queued_task(id, &self.woken);
        let waker = Waker::from(Arc::clone(&task_waker));
        let crash_count = state.crash_count;
        state.wakers_by_task_id.insert(id, task_waker);
        state.tasks_by_id.insert(
            id,
            Task {
                future,
                waker,
                survives_crashes,
                crash_count_at_spawn: crash_count,
                spawned_at,
                poll_count: 0,
            },
        );
        state.ready_task_ids.push(id);
    }

    /// Drops every task of the program under test, as the death of a process does. A task that
    /// calls this is dropped when its poll returns.
    pub(super) fn kill_tasks_under_test(&self) {
        let dead: Vec<Task> = {
            let mut state = self.state.borrow_mut();
            state.crash_count += 1;
            let ids: Vec<u64> = state
                .tasks_by_id
                .iter()
                .filter(|(_, t)| !t.survives_crashes)
                .map(|(id, _)| *id)
                .collect();
            state.wakers_by_task_id.retain(|id, _| !ids.contains(id));
            ids.iter().filter_map(|id| state.tasks_by_id.remove(id)).collect()
        };
        drop(dead);
    }

    /// Drops all tasks and events. This breaks the reference cycle from tasks through the disk to
    /// the executor.
    pub(super) fn drop_tasks_and_events(&self) {
        let mut state = self.state.borrow_mut();
        let tasks = std::mem::take(&mut state.tasks_by_id);
        let events = std::mem::take(&mut state.scheduled_events);
        drop(state);
        drop((tasks, events));
    }

    /// Polls `future` to completion, along with every spawned task.
    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> Result<T, StopReason> {
        let _running = self.start_running();
        let mut future = pin!(future);
        let mut output = None;
        self.run_main_task(&mut |cx| {
            let Poll::Ready(value) = future.as_mut().poll(cx) else { return Poll::Pending };
            output = Some(value);
            Poll::Ready(())
        })?;
        Ok(output.expect("the main task has completed"))
    }

    fn start_running(&self) -> RunningGuard<'_> {
        assert!(!self.running.replace(true), "this simulation is running already: await instead");
        RunningGuard(&self.running)
    }

    /// The event loop. It is not generic, because tests run hundreds of types of future.
    fn run_main_task(
        &self,
        poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>,
    ) -> Result<(), StopReason> {
        self.halt_requested.set(false);
        let task_waker = TaskWaker::for_queued_task(MAIN_TASK_ID, &self.woken);
        let waker = Waker::from(Arc::clone(&task_waker));
        {
            let mut state = self.state.borrow_mut();
            state.wakers_by_task_id.insert(MAIN_TASK_ID, task_waker);
            state.ready_task_ids.retain(|id| *id != MAIN_TASK_ID);
            state.ready_task_ids.push(MAIN_TASK_ID);
        }
        loop {
            if self.halt_requested.replace(false) {
                return Err(StopReason::HaltedByFault);
            }
            let Some(id) = self.next_ready_task() else { return Err(StopReason::Deadlock) };
            if self.poll_count.get() >= self.poll_limit.get() {
                return Err(StopReason::PollLimit);
            }
            self.poll_count.set(self.poll_count.get() + 1);
            if id == MAIN_TASK_ID {
                let polled = poll(&mut Context::from_waker(&waker));
                self.state.borrow_mut().now_us += 1;
                if polled.is_ready() {
                    return Ok(());
                }
            } else {
                self.poll_task(id);
                self.state.borrow_mut().now_us += 1;
            }
        }
    }

    /// Fires all due events, then picks a random ready task. Returns `None` if no task can ever run
    /// again.
    fn next_ready_task(&self) -> Option<u64> {
        loop {
            self.fire_due_events();
            let mut state = self.state.borrow_mut();
            let state = &mut *state;
            state
                .ready_task_ids
                .append(&mut self.woken.lock().unwrap_or_else(PoisonError::into_inner));
            if !state.ready_task_ids.is_empty() {
                let at = state.rng.index(state.ready_task_ids.len());
                let id = state.ready_task_ids.swap_remove(at);
                let Some(task_waker) = state.wakers_by_task_id.get(&id) else { continue };
                // Clear the waker's `is_queued` flag before the poll, so that a wake during the
                // poll queues the task again.
                task_waker.clear_queued_flag();
                return Some(id);
            }
            let ((time, ..), _) = state.scheduled_events.first_key_value()?;
            state.now_us = state.now_us.max(*time);
        }
    }

    fn fire_due_events(&self) {
        loop {
            let event = {
                let mut state = self.state.borrow_mut();
                let now_us = state.now_us;
                match state.scheduled_events.first_entry() {
                    Some(first) if first.key().0 <= now_us => first.remove(),
                    _ => return,
                }
            };
            event();
        }
    }

    fn poll_task(&self, id: u64) {
        let Some(mut task) = self.state.borrow_mut().tasks_by_id.remove(&id) else { return };
        task.poll_count += 1;
        let waker = task.waker.clone();
        let polled = catch_unwind(AssertUnwindSafe(|| {
            task.future.as_mut().poll(&mut Context::from_waker(&waker))
        }));
        let (done, panicked) = match polled {
            Ok(Poll::Pending) => (false, None),
            Ok(Poll::Ready(())) => (true, None),
            Err(payload) => (true, Some(panic_message(payload.as_ref()))),
        };
        let mut state = self.state.borrow_mut();
        if let Some(message) = panicked {
            state.panics.push(TaskPanic { spawned_at: task.spawned_at, message });
        }
        if done || (task.crash_count_at_spawn != state.crash_count && !task.survives_crashes) {
            state.wakers_by_task_id.remove(&id);
            drop(state);
            // Destructors may spawn, close files or panic, so run them outside the borrow and catch
            // panics.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(task)));
        } else {
            state.tasks_by_id.insert(id, task);
        }
    }

    /// Lists the waiting tasks, one per line, for the panic message of a stuck run.
    pub(super) fn describe_waiting_tasks(&self) -> String {
        let state = self.state.borrow();
        let mut out = format!(
            "virtual time {} us, {} polls, {} timers and I/O completions to come\n  the future \
             given to run: waiting\n",
            state.now_us,
            self.poll_count.get(),
            state.scheduled_events.len()
        );
        for (id, task) in &state.tasks_by_id {
            let _ = writeln!(
                out,
                "  task {id}, spawned at {}: waiting, polled {} times",
                task.spawned_at, task.poll_count
            );
        }
        out
    }
}

/// Clears the `running` flag on every exit path, including a panic of the main future.
struct RunningGuard<'a>(&'a Cell<bool>);

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}
