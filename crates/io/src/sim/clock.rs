//! The simulated clock, which tests can step, and the simulated task spawner.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::panic::Location;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::executor::{EventTimeTieBreakerAndId, Executor};
use crate::{Clock, Spawn};

/// The initial wall time, 2023-11-14, so that timestamps look realistic.
const INITIAL_WALL_TIME_US: i64 = 1_700_000_000_000_000;

/// How far ahead of the clock the timestamp upper bound is set. It is raised again when the clock
/// comes within `TIMESTAMP_BOUND_RENEWAL_MARGIN_US` of it. This mimics the engine, which persists a
/// new bound about once a second.
const TIMESTAMP_BOUND_AHEAD_OF_CLOCK_US: u64 = 2_000_000;
const TIMESTAMP_BOUND_RENEWAL_MARGIN_US: u64 = 1_000_000;

/// The simulated wall clock. Clones share the same state.
#[derive(Clone)]
pub struct SimClock {
    executor: Rc<Executor>,
    wall: Rc<WallClock>,
}

struct WallClock {
    /// The offset from virtual time to wall time. Tests can change it.
    offset_from_virtual_time_us: Cell<i64>,
    /// The lowest time that the clock returns: the timestamp upper bound at the last crash.
    min_time_us: Cell<u64>,
    timestamp_upper_bound_us: Cell<u64>,
    is_upper_bound_frozen: Cell<bool>,
}

impl SimClock {
    pub(super) fn new(executor: Rc<Executor>) -> Self {
        let wall = WallClock {
            offset_from_virtual_time_us: Cell::new(INITIAL_WALL_TIME_US),
            min_time_us: Cell::new(0),
            timestamp_upper_bound_us: Cell::new(0),
            is_upper_bound_frozen: Cell::new(false),
        };
        SimClock { executor, wall: Rc::new(wall) }
    }

    /// Moves wall time forwards or backwards by `by_us` microseconds. Timers and sleeps are not
    /// affected.
    pub fn step(&self, by_us: i64) {
        self.wall
            .offset_from_virtual_time_us
            .set(self.wall.offset_from_virtual_time_us.get().saturating_add(by_us));
    }

    /// While `held` is true, the timestamp upper bound does not advance, as if the clock record
    /// could not be written.
    pub fn hold_ceiling(&self, held: bool) {
        self.ceiling_us();
        self.wall.is_upper_bound_frozen.set(held);
    }

    /// The virtual time since the simulation began. It never decreases.
    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(self.executor.now_us())
    }

    /// Simulates a restart: the clock resumes at or above the current timestamp upper bound.
    pub(super) fn resume_after_crash(&self) {
        let ceiling = self.wall.timestamp_upper_bound_us.get();
        self.wall.min_time_us.set(self.wall.min_time_us.get().max(ceiling));
        let behind = self.wall.min_time_us.get().saturating_sub(self.wall_us());
        self.step(i64::try_from(behind).unwrap_or(i64::MAX));
        self.wall.is_upper_bound_frozen.set(false);
    }

    fn wall_us(&self) -> u64 {
        self.executor.now_us().saturating_add_signed(self.wall.offset_from_virtual_time_us.get())
    }
}

impl Clock for SimClock {
    fn now_us(&self) -> u64 {
        self.wall_us().max(self.wall.min_time_us.get())
    }

    fn monotonic_us(&self) -> u64 {
        self.executor.now_us()
    }

    fn ceiling_us(&self) -> u64 {
        let now = self.now_us();
        if !self.wall.is_upper_bound_frozen.get()
            && self.wall.timestamp_upper_bound_us.get() < now + TIMESTAMP_BOUND_RENEWAL_MARGIN_US
        {
            self.wall.timestamp_upper_bound_us.set(now + TIMESTAMP_BOUND_AHEAD_OF_CLOCK_US);
        }
        self.wall.timestamp_upper_bound_us.get()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        let micros = u64::try_from(duration.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX);
        Sleep { executor: Rc::clone(&self.executor), duration_us: micros, timer: None }
    }
}

/// A timer that starts when it is first polled and is cancelled when it is dropped.
struct Sleep {
    executor: Rc<Executor>,
    duration_us: u64,
    timer: Option<(EventTimeTieBreakerAndId, Rc<TimerState>)>,
}

struct TimerState {
    fired: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some((_, alarm)) = &self.timer {
            if alarm.fired.get() {
                return Poll::Ready(());
            }
            alarm.waker.set(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        let alarm = Rc::new(TimerState {
            fired: Cell::new(false),
            waker: Cell::new(Some(cx.waker().clone())),
        });
        let scheduled_alarm = Rc::clone(&alarm);
        let key = self.executor.schedule_after(
            self.duration_us,
            Box::new(move || {
                scheduled_alarm.fired.set(true);
                if let Some(waker) = scheduled_alarm.waker.take() {
                    waker.wake();
                }
            }),
        );
        self.timer = Some((key, alarm));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some((key, alarm)) = &self.timer
            && !alarm.fired.get()
        {
            self.executor.cancel(*key);
        }
    }
}

/// The simulation's task spawner.
#[derive(Clone)]
pub struct SimSpawn {
    executor: Rc<Executor>,
    tasks_survive_crashes: bool,
}

impl SimSpawn {
    pub(super) fn new(executor: Rc<Executor>) -> Self {
        SimSpawn { executor, tasks_survive_crashes: false }
    }

    /// Returns a spawner whose tasks survive power cuts and kills, for the test's own tasks.
    pub fn harness(&self) -> SimSpawn {
        SimSpawn { executor: Rc::clone(&self.executor), tasks_survive_crashes: true }
    }
}

impl Spawn for SimSpawn {
    #[track_caller]
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.executor.spawn(Box::pin(task), self.tasks_survive_crashes, Location::caller());
    }

    /// Each poll of a task counts as one event-loop iteration.
    fn turns(&self) -> u64 {
        self.executor.poll_count()
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        let mut yielded = false;
        poll_fn(move |cx| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
    }
}
