//! The event loop and its shutdown.
//!
//! A turn collects wake-ups and due timers, runs tasks, submits their I/O and reaps completions. An idle
//! loop submits and waits in one system call. Neither tasks nor I/O can delay the other for longer than
//! [`TURN`] and one task.

use std::cell::Cell;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::local::{self, Local};
use super::queues::Queues;
use super::request::{Ended, Wait};
use super::tasks::{Ready, guarded};
use crate::polling::{Polling, SCHEDULER};

/// The most tasks that run in one turn.
const TASKS: usize = 32;

/// No further task starts after a turn has lasted this long.
const TURN: Duration = Duration::from_micros(50);

/// Completions that are reaped at a time.
const RUN: usize = 64;

/// How long operations that nobody waits for may take when a run ends, and again before they are
/// cancelled when the executor goes.
pub(super) const DRAIN_PATIENCE: Duration = Duration::from_secs(1);

/// How long the kernel may take to end what was cancelled, before the memory of it is leaked.
const CANCEL_PATIENCE: Duration = Duration::from_secs(10);

impl Local {
    /// Collects the tasks that other threads have woken, and fires due timers.
    pub(super) fn begin_turn(&self) {
        self.take_woken();
        if self.timers.next().is_some() {
            let now = Instant::now();
            while let Some(waker) = self.timers.pop_due(now) {
                guarded(|| waker.wake());
            }
        }
    }

    fn take_woken(&self) {
        self.remote.take(|ready| self.visitors.borrow_mut().push_back(ready));
    }

    /// The next task. Tasks that other threads have woken alternate with local ones, because their callers wait.
    fn next_task(&self) -> Option<Ready> {
        let (mut first, mut second) = (&self.visitors, &self.queue);
        if self.ran.get() % 2 == 1 {
            mem::swap(&mut first, &mut second);
        }
        let next = first.borrow_mut().pop_front();
        next.or_else(|| second.borrow_mut().pop_front())
    }

    /// Tasks that are ready.
    fn ready(&self) -> usize {
        self.visitors.borrow().len() + self.queue.borrow().len()
    }

    /// Runs tasks until none is left or the turn is over. Wake-ups from other threads join at once.
    pub(super) fn run_tasks(&self) {
        let mut until = None;
        for _ in 0..TASKS {
            let Some(ready) = self.next_task() else { return };
            self.ran.set(self.ran.get() + 1);
            let until = *until.get_or_insert_with(|| Instant::now() + TURN);
            guarded(|| _ = ready.run());
            if !self.turning.borrow().is_empty() || Instant::now() >= until {
                return;
            }
            self.take_woken();
        }
    }

    /// Submits I/O and reaps completions. If nothing is ready to run, it waits, at most until `until`.
    pub(super) fn end_turn(
        &self,
        polling: Polling,
        until: Option<Instant>,
        is_woken: &dyn Fn() -> bool,
    ) {
        let is_idle = || self.ready() == 0 && self.remote.is_empty() && !is_woken();
        let turning = mem::take(&mut *self.turning.borrow_mut());
        if !turning.is_empty() || !is_idle() {
            self.enter(Wait::No);
        } else if !self.poll_for_work(polling, &is_idle) {
            self.remote.fall_asleep();
            self.enter(if is_idle() { self.wait(until) } else { Wait::No });
            self.remote.awake();
        }
        self.reap();
        self.turns.set(self.turns.get() + 1);
        for waker in turning {
            guarded(|| waker.wake());
        }
    }

    /// How long the loop may sleep.
    fn wait(&self, until: Option<Instant>) -> Wait {
        let next = self.timers.next().into_iter().chain(until).min();
        next.map_or(Wait::Ever, |at| Wait::AtMost(at.saturating_duration_since(Instant::now())))
    }

    /// Polls as long as the policy allows. True if work has arrived.
    fn poll_for_work(&self, polling: Polling, is_idle: &dyn Fn() -> bool) -> bool {
        let in_flight = self.count(Queues::ending);
        let has_changed = self.idle_with.replace(Some(in_flight)) != Some(in_flight);
        let expected = polling.expected(in_flight, has_changed);
        let (timer, is_submitted) = (self.timers.next(), Cell::new(false));
        let has_work = || {
            // Not before polling has begun: a loop that sleeps submits in the same call.
            if !is_submitted.replace(true) {
                self.enter(Wait::No);
            }
            self.has_news() || !is_idle() || timer.is_some_and(|at| at <= Instant::now())
        };
        let found = expected.is_some_and(|expected| SCHEDULER.poll(expected, has_work));
        if found {
            // The kernel posts deferred completions only during a call.
            self.enter(Wait::No);
        }
        found
    }

    fn has_news(&self) -> bool {
        self.queues.borrow_mut().as_mut().is_some_and(Queues::has_news)
    }

    fn enter(&self, wait: Wait) {
        let entered = match &mut *self.queues.borrow_mut() {
            Some(queues) => queues.enter(wait),
            None => Ok(()),
        };
        if let Err((call, error)) = entered {
            panic!("{call} failed: {error}");
        }
    }

    /// Wakes the tasks whose operations have completed.
    fn reap(&self) {
        let before = self.count(Queues::ending);
        let mut run = [Ended { key: 0, result: 0 }; RUN];
        loop {
            let count = match &mut *self.queues.borrow_mut() {
                Some(queues) => queues.take(&mut run),
                None => 0,
            };
            run[..count].iter().for_each(|ended| self.ops.end(*ended));
            if count < RUN {
                break;
            }
        }
        if self.count(Queues::ending) < before {
            self.idle_with.set(None);
        }
    }

    fn count(&self, of: impl Fn(&Queues) -> usize) -> usize {
        self.queues.borrow().as_ref().map_or(0, of)
    }

    /// Runs what is ready now, and goes on until no operation is under way or `patience` has
    /// passed. Waits, which may never end, are not waited for.
    pub(super) fn drain(&self, patience: Duration) {
        let until = Instant::now() + patience;
        let mut ready = self.ready() as u64;
        loop {
            self.begin_turn();
            let before = self.ran.get();
            self.run_tasks();
            ready = ready.saturating_sub(self.ran.get() - before);
            let is_over =
                (ready == 0 && self.count(Queues::ending) == 0) || Instant::now() >= until;
            // Some tasks wait for the end of a turn, so there is always a last one.
            self.end_turn(Polling::default(), Some(until), &|| is_over);
            if is_over {
                return;
            }
        }
    }

    /// Drops every task. False if one is missing, because a thread stalled while it was waking it.
    pub(super) fn drop_tasks(&self) -> bool {
        let until = Instant::now() + DRAIN_PATIENCE;
        loop {
            // A task that is woken is dropped as it comes out of the queue.
            for waker in self.alive.all() {
                guarded(|| waker.wake());
            }
            self.take_woken();
            while let Some(ready) = self.next_task() {
                guarded(|| drop(ready));
            }
            if self.alive.is_empty() {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            std::thread::yield_now();
        }
    }

    /// Waits until the kernel has answered every operation; true where it has.
    pub(super) fn end_io(&self) -> bool {
        let ended = |patience: Duration, cancel: bool| {
            let until = Instant::now() + patience;
            while self.count(Queues::under_way) > 0 {
                let now = Instant::now();
                if now >= until {
                    return false;
                }
                if cancel && let Some(queues) = &mut *self.queues.borrow_mut() {
                    queues.cancel_all();
                }
                // Those that were waiting for room come with the next round, and are cancelled
                // then.
                self.remote.fall_asleep();
                self.enter(Wait::AtMost((until - now).min(Duration::from_millis(100))));
                self.remote.awake();
                self.reap();
            }
            true
        };
        ended(DRAIN_PATIENCE, false) || ended(CANCEL_PATIENCE, true)
    }
}

/// Lets the tasks that are ready run first.
pub(crate) fn yield_now() -> impl Future<Output = ()> + 'static {
    let mut yielded = false;
    std::future::poll_fn(move |cx| {
        if mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Ends the turn, and completes once earlier I/O is submitted and completions are reaped.
pub(crate) fn turn_to_io() -> impl Future<Output = ()> + 'static {
    Turn { seen: None }
}

struct Turn {
    seen: Option<u64>,
}

impl Future for Turn {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let local = local::expect();
        let turns = local.turns.get();
        if *self.seen.get_or_insert(turns) != turns {
            return Poll::Ready(());
        }
        local.turning.borrow_mut().push(cx.waker().clone());
        Poll::Pending
    }
}

/// The number of turns that this thread's executor has completed.
///
/// # Panics
///
/// On a thread without an executor.
pub(crate) fn turns() -> u64 {
    local::expect().turns.get()
}
