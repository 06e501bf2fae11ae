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
const MAIN_TASK: u64 = 0;

/// The sort key of an event: its time, a seeded tie-breaker within that microsecond, and a unique
/// id.
pub(super) type EventKey = (u64, u64, u64);

struct State {
    now_us: u64,
    rng: Rng,
    /// Tasks that are not being polled right now.
    tasks: BTreeMap<u64, Task>,
    wakers: BTreeMap<u64, Arc<TaskWaker>>,
    ready: Vec<u64>,
    events: BTreeMap<EventKey, Box<dyn FnOnce()>>,
    next_id: u64,
    crash_count: u64,
    panics: Vec<TaskPanic>,
}

/// The executor; shared by the clock, the spawner and the disk of one simulation.
pub(super) struct Executor {
    state: RefCell<State>,
    woken: WokenTasks,
    running: Cell<bool>,
    halted: Cell<bool>,
    steps: Cell<u64>,
    steps_max: Cell<u64>,
}

/// The reason why a run stopped before its future completed.
pub(super) enum StopReason {
    /// A halt fault was triggered.
    Halted,
    /// Nothing can ever run again.
    Deadlock,
    PollLimit,
}

impl Executor {
    pub(super) fn new(rng: Rng, steps_max: u64) -> Rc<Self> {
        Rc::new(Executor {
            state: RefCell::new(State {
                now_us: 0,
                rng,
                tasks: BTreeMap::new(),
                wakers: BTreeMap::new(),
                ready: Vec::new(),
                events: BTreeMap::new(),
                next_id: MAIN_TASK + 1,
                crash_count: 0,
                panics: Vec::new(),
            }),
            woken: Arc::default(),
            running: Cell::new(false),
            halted: Cell::new(false),
            steps: Cell::new(0),
            steps_max: Cell::new(steps_max),
        })
    }

    /// Microseconds of virtual time since the simulation began.
    pub(super) fn now_us(&self) -> u64 {
        self.state.borrow().now_us
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps.get()
    }

    pub(super) fn set_steps_max(&self, steps: u64) {
        self.steps_max.set(steps);
    }

    /// Ends the run before the next poll.
    pub(super) fn halt(&self) {
        self.halted.set(true);
    }

    pub(super) fn take_panics(&self) -> Vec<TaskPanic> {
        std::mem::take(&mut self.state.borrow_mut().panics)
    }

    /// Schedules `event` to run after `delay_us`, between two polls. Returns a key for cancelling
    /// it.
    pub(super) fn schedule_after(&self, delay_us: u64, event: Box<dyn FnOnce()>) -> EventKey {
        let mut state = self.state.borrow_mut();
        let id = state.next_id;
        state.next_id += 1;
        let key = (state.now_us.saturating_add(delay_us), state.rng.next_u64(), id);
        state.events.insert(key, event);
        key
    }

    pub(super) fn cancel(&self, key: EventKey) {
        let event = self.state.borrow_mut().events.remove(&key);
        // Dropped after the borrow ends, because its destructor may call back into the executor.
        drop(event);
    }

    pub(super) fn spawn(
        &self,
        future: Pin<Box<dyn Future<Output = ()>>>,
        is_harness: bool,
        spawned_at: &'static Location<'static>,
    ) {
        let mut state = self.state.borrow_mut();
        let id = state.next_id;
        state.next_id += 1;
        let task_waker = TaskWaker::queued(id, &self.woken);
        let waker = Waker::from(Arc::clone(&task_waker));
        let crash_count = state.crash_count;
        state.wakers.insert(id, task_waker);
        state.tasks.insert(
            id,
            Task {
                future,
                waker,
                is_harness,
                crash_count_at_spawn: crash_count,
                spawned_at,
                polls: 0,
            },
        );
        state.ready.push(id);
    }

    /// Drops every task of the program under test, as the death of a process does. A task that
    /// calls this is dropped when its poll returns.
    pub(super) fn kill_program_tasks(&self) {
        let dead: Vec<Task> = {
            let mut state = self.state.borrow_mut();
            state.crash_count += 1;
            let ids: Vec<u64> =
                state.tasks.iter().filter(|(_, t)| !t.is_harness).map(|(id, _)| *id).collect();
            state.wakers.retain(|id, _| !ids.contains(id));
            ids.iter().filter_map(|id| state.tasks.remove(id)).collect()
        };
        drop(dead);
    }

    /// Drops all tasks and events. This breaks the reference cycle from tasks through the disk to
    /// the executor.
    pub(super) fn clear(&self) {
        let mut state = self.state.borrow_mut();
        let tasks = std::mem::take(&mut state.tasks);
        let events = std::mem::take(&mut state.events);
        drop(state);
        drop((tasks, events));
    }

    /// Polls `future` to completion, along with every spawned task.
    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> Result<T, StopReason> {
        assert!(!self.running.replace(true), "this simulation is running already: await instead");
        let _running = RunningGuard(&self.running);
        self.halted.set(false);
        let mut future = pin!(future);
        let task_waker = TaskWaker::queued(MAIN_TASK, &self.woken);
        let waker = Waker::from(Arc::clone(&task_waker));
        {
            let mut state = self.state.borrow_mut();
            state.wakers.insert(MAIN_TASK, task_waker);
            state.ready.retain(|id| *id != MAIN_TASK);
            state.ready.push(MAIN_TASK);
        }
        loop {
            if self.halted.replace(false) {
                return Err(StopReason::Halted);
            }
            let Some(id) = self.next_ready() else { return Err(StopReason::Deadlock) };
            if self.steps.get() >= self.steps_max.get() {
                return Err(StopReason::PollLimit);
            }
            self.steps.set(self.steps.get() + 1);
            if id == MAIN_TASK {
                let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
                self.state.borrow_mut().now_us += 1;
                if let Poll::Ready(value) = polled {
                    return Ok(value);
                }
            } else {
                self.poll_task(id);
                self.state.borrow_mut().now_us += 1;
            }
        }
    }

    /// Fires all due events, then picks a random ready task. Returns `None` if no task can ever run
    /// again.
    fn next_ready(&self) -> Option<u64> {
        loop {
            self.fire_due_events();
            let mut state = self.state.borrow_mut();
            let state = &mut *state;
            state.ready.append(&mut self.woken.lock().unwrap_or_else(PoisonError::into_inner));
            if !state.ready.is_empty() {
                let at = state.rng.index(state.ready.len());
                let id = state.ready.swap_remove(at);
                let Some(task_waker) = state.wakers.get(&id) else { continue };
                // Clear the waker's `is_queued` flag before the poll, so that a wake during the
                // poll queues the task again.
                task_waker.rearm();
                return Some(id);
            }
            let ((time, ..), _) = state.events.first_key_value()?;
            state.now_us = state.now_us.max(*time);
        }
    }

    fn fire_due_events(&self) {
        loop {
            let event = {
                let mut state = self.state.borrow_mut();
                let now_us = state.now_us;
                match state.events.first_entry() {
                    Some(first) if first.key().0 <= now_us => first.remove(),
                    _ => return,
                }
            };
            event();
        }
    }

    fn poll_task(&self, id: u64) {
        let Some(mut task) = self.state.borrow_mut().tasks.remove(&id) else { return };
        task.polls += 1;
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
        if done || (task.crash_count_at_spawn != state.crash_count && !task.is_harness) {
            state.wakers.remove(&id);
            drop(state);
            // Destructors may spawn, close files or panic, so run them outside the borrow and catch
            // panics.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(task)));
        } else {
            state.tasks.insert(id, task);
        }
    }

    /// Lists the waiting tasks, one per line, for the panic message of a stuck run.
    pub(super) fn describe(&self) -> String {
        let state = self.state.borrow();
        let mut out = format!(
            "virtual time {} us, {} polls, {} timers and I/O completions to come\n  the future \
             given to run: waiting\n",
            state.now_us,
            self.steps.get(),
            state.events.len()
        );
        for (id, task) in &state.tasks {
            let _ = writeln!(
                out,
                "  task {id}, spawned at {}: waiting, polled {} times",
                task.spawned_at, task.polls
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
