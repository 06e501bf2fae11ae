//! Timers for a glommio executor, based on timerfd instead of glommio's own timers.
//!
//! While any glommio timer is pending, glommio 0.9 submits a timeout before each sleep and cancels
//! it after each wake-up. That is two system calls per cycle, and the second delays the task that
//! the I/O has woken. A pending read of a timerfd costs nothing until it completes.
//!
//! There are two timerfds. `alarm_timerfd` is set to the earliest deadline of a sleep.
//! `heartbeat_timerfd` ticks for ever, because glommio can park while tasks are ready to run. It
//! arms its preempt timer, and checks whether that has fired *before* it runs the first task. If
//! the thread was descheduled in between for longer than the timer (200 us; a busy neighbour is
//! enough), glommio runs nothing, concludes that nothing is ready, and parks until the next event,
//! possibly for ever. On a loaded machine this happened about once in 50,000 wake-ups. The
//! heartbeat guarantees that there is a next event.
//!
//! Each completed read is resubmitted by a task, and that task may be the one that glommio skips.
//! So several reads are pending at once. A tick completes only one of them, even after a stall in
//! which many ticks were due, so the heartbeat stops only if all of them are skipped in a row. On a
//! heavily overloaded machine that happens too, and the `watchdog` thread handles it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::executor_stats::executor_counts;
use super::fd;
use super::watchdog::Heartbeat;

/// The number of reads that wait for the next heartbeat tick.
const HEARTBEAT_TIMERFD_READER_COUNT: usize = 8;

/// The heartbeat period while the shard is busy. It bounds the length of a stall.
const BUSY_HEARTBEAT_PERIOD: Duration = Duration::from_millis(1);

/// The heartbeat period of an idle shard, which bounds the stall of its next request. It costs 250
/// wake-ups per second. With a period of 32 ms, one durable append in a thousand stalled for that
/// long.
const IDLE_HEARTBEAT_PERIOD: Duration = Duration::from_millis(4);

/// How often shutdown checks whether the pending timerfd reads have completed. The checks take at
/// least a second. A deadline instead would leak the buffer pool of a thread that is descheduled.
const STOP_CHECKS_MAX: u32 = 10_000;

thread_local! {
    static CURRENT: RefCell<Weak<Timers>> = const { RefCell::new(Weak::new()) };
}

/// The timers of this thread's executor. They must outlive the executor, because its rings read
/// from the descriptors.
pub(crate) struct Timers {
    alarm_timerfd: OwnedFd,
    heartbeat_timerfd: OwnedFd,
    /// The wakers of sleeping tasks, by deadline and a sequence number that breaks ties.
    wakers_by_deadline_and_id: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_sleeper_id: Cell<u64>,
    /// The deadline that `alarm_timerfd` is set to.
    alarm_deadline: Cell<Option<Instant>>,
    heartbeat_period: Cell<Duration>,
    /// The executor's count of task polls at the last tick.
    task_polls_at_last_tick: Cell<u64>,
    /// The number of tasks that read a timerfd. Once `is_stopping` is set, each exits at its next
    /// tick.
    timerfd_reader_count: Cell<usize>,
    is_stopping: Cell<bool>,
    heartbeat: Arc<Heartbeat>,
}

impl Timers {
    fn new(heartbeat: Arc<Heartbeat>) -> io::Result<Timers> {
        Ok(Timers {
            alarm_timerfd: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            heartbeat_timerfd: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            wakers_by_deadline_and_id: RefCell::default(),
            next_sleeper_id: Cell::new(0),
            alarm_deadline: Cell::new(None),
            heartbeat_period: Cell::new(BUSY_HEARTBEAT_PERIOD),
            task_polls_at_last_tick: Cell::new(0),
            timerfd_reader_count: Cell::new(0),
            is_stopping: Cell::new(false),
            heartbeat,
        })
    }

    /// Starts the timers of the current executor. They keep running across its `run` calls, until
    /// [`Timers::stop`].
    pub(crate) fn start(heartbeat: Arc<Heartbeat>) -> io::Result<Rc<Timers>> {
        let timers = Rc::new(Timers::new(Arc::clone(&heartbeat))?);
        // The task that the watchdog wakes. It must have no join handle, because another thread
        // wakes it.
        let asleep = poll_fn(move |cx| -> Poll<()> {
            heartbeat.set_waker(cx.waker());
            heartbeat.end_startup_wait();
            Poll::Pending
        });
        super::tasks::queue_task(asleep);
        set_timerfd(&timers.heartbeat_timerfd, BUSY_HEARTBEAT_PERIOD, BUSY_HEARTBEAT_PERIOD)?;
        CURRENT.replace(Rc::downgrade(&timers));
        for _ in 0..HEARTBEAT_TIMERFD_READER_COUNT {
            spawn_timerfd_reader(&timers, &timers.heartbeat_timerfd, |timers| {
                timers.on_heartbeat(executor_counts().task_polls)
            });
        }
        spawn_timerfd_reader(&timers, &timers.alarm_timerfd, |timers| {
            timers.on_alarm(Instant::now())
        });
        Ok(timers)
    }

    /// Wakes all sleeping tasks before their deadlines.
    pub(crate) fn wake_all(&self) {
        self.wakers_by_deadline_and_id.take().into_values().for_each(Waker::wake);
    }

    /// Completes the pending timerfd reads. Call it in the executor's last `run`. A read that is in
    /// flight when its executor is dropped is leaked, along with its buffer and the buffer's pool.
    ///
    /// glommio's own timers provide the heartbeat from here until the executor is dropped. Their
    /// tasks are leaked too, but they hold nothing.
    pub(crate) async fn stop(&self) {
        for beat in 1..=HEARTBEAT_TIMERFD_READER_COUNT as u32 {
            glommio::spawn_local(run_shutdown_heartbeat(BUSY_HEARTBEAT_PERIOD * beat)).detach();
        }
        self.is_stopping.set(true);
        let soon = Duration::from_micros(20);
        // A tick completes only one pending read, so make both timerfds tick rapidly.
        let ticking = set_timerfd(&self.heartbeat_timerfd, soon, soon)
            .and_then(|()| set_timerfd(&self.alarm_timerfd, soon, soon));
        for _ in 0..STOP_CHECKS_MAX {
            if ticking.is_err() || self.timerfd_reader_count.get() == 0 {
                break;
            }
            // This module's `sleep` cannot be used, because it depends on the alarm.
            glommio::timer::sleep(Duration::from_micros(100)).await;
        }
    }

    /// Handles a heartbeat tick. The period is reset to `BUSY_HEARTBEAT_PERIOD` if the shard has
    /// run other tasks since the last tick, and is otherwise doubled up to `IDLE_HEARTBEAT_PERIOD`.
    fn on_heartbeat(&self, task_polls: u64) {
        self.heartbeat.beat();
        // The task that handled the previous tick accounts for one poll, so only an increase of
        // more than one shows that other tasks have run.
        let worked =
            task_polls.saturating_sub(self.task_polls_at_last_tick.replace(task_polls)) > 1;
        let period = if worked {
            BUSY_HEARTBEAT_PERIOD
        } else {
            (self.heartbeat_period.get() * 2).min(IDLE_HEARTBEAT_PERIOD)
        };
        if self.heartbeat_period.replace(period) != period {
            // This cannot fail with a valid descriptor and time. If it did, the old period would
            // remain.
            let _ = set_timerfd(&self.heartbeat_timerfd, period, period);
        }
    }

    /// Wakes the tasks whose deadlines have passed, and sets the alarm to the next deadline.
    fn on_alarm(&self, now: Instant) {
        self.alarm_deadline.set(None);
        loop {
            let mut sleepers = self.wakers_by_deadline_and_id.borrow_mut();
            let Some(first) = sleepers.first_entry() else { return };
            let at = first.key().0;
            if at > now {
                drop(sleepers);
                return self.arm_alarm(at, now);
            }
            let waker = first.remove();
            drop(sleepers);
            waker.wake();
        }
    }

    /// Sets the alarm to `at`, unless it is already set to fire by then.
    fn arm_alarm(&self, at: Instant, now: Instant) {
        if self.alarm_deadline.get().is_some_and(|armed| armed <= at) {
            return;
        }
        // This cannot fail with a valid descriptor and time. If it did, the sleep would last until
        // the alarm next fires.
        let _ = set_timerfd(&self.alarm_timerfd, at.saturating_duration_since(now), Duration::ZERO);
        self.alarm_deadline.set(Some(at));
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        // The remaining wakers belong to tasks of an executor that no longer exists, so dropping
        // them is not safe.
        std::mem::forget(self.wakers_by_deadline_and_id.take());
    }
}

/// Spawns a task that calls `on_tick` each time the timerfd `fd` ticks.
fn spawn_timerfd_reader(timers: &Rc<Timers>, fd: &OwnedFd, on_tick: fn(&Timers)) {
    let file = fd::timerfd_reader(fd.as_fd());
    timers.timerfd_reader_count.set(timers.timerfd_reader_count.get() + 1);
    let timers = Rc::downgrade(timers);
    glommio::spawn_local(async move {
        loop {
            let ticked = file.read_at(0, size_of::<u64>()).await;
            let Some(timers) = timers.upgrade() else { return };
            if timers.is_stopping.get() {
                timers.timerfd_reader_count.set(timers.timerfd_reader_count.get() - 1);
                return;
            }
            on_tick(&timers);
            if ticked.is_err() {
                // The kernel is refusing the read for now. Back off instead of retrying in a busy
                // loop.
                glommio::timer::sleep(BUSY_HEARTBEAT_PERIOD).await;
            }
        }
    })
    .detach();
}

async fn run_shutdown_heartbeat(period: Duration) {
    loop {
        glommio::timer::sleep(period).await;
    }
}

/// Sets a timerfd to tick after `first`, and then every `period` unless that is zero.
fn set_timerfd(fd: &OwnedFd, first: Duration, period: Duration) -> io::Result<()> {
    // Zero would disarm the timer.
    let first = first.max(Duration::from_nanos(1));
    let value = Itimerspec { it_interval: timespec(period), it_value: timespec(first) };
    timerfd_settime(fd, TimerfdTimerFlags::empty(), &value)?;
    Ok(())
}

fn timespec(duration: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: duration.subsec_nanos().into(),
    }
}

/// Returns a future that completes `duration` after its first poll. Dropping it cancels the timer.
///
/// # Panics
///
/// If it is polled on a thread without timers.
pub(crate) fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
    Sleep { duration, deadline_and_id: None, timers: Weak::new() }
}

struct Sleep {
    duration: Duration,
    deadline_and_id: Option<(Instant, u64)>,
    timers: Weak<Timers>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        if self.deadline_and_id.is_none() {
            self.timers = CURRENT.with_borrow(Weak::clone);
        }
        let timers = self.timers.upgrade().expect("a shard's thread has timers");
        let key = match self.deadline_and_id {
            Some(key) if key.0 <= now => {
                timers.wakers_by_deadline_and_id.borrow_mut().remove(&key);
                return Poll::Ready(());
            }
            Some(key) => key,
            None => {
                let number = timers.next_sleeper_id.replace(timers.next_sleeper_id.get() + 1);
                let key = (now + self.duration, number);
                timers.arm_alarm(key.0, now);
                self.deadline_and_id = Some(key);
                key
            }
        };
        timers.wakers_by_deadline_and_id.borrow_mut().insert(key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let (Some(key), Some(timers)) = (self.deadline_and_id, self.timers.upgrade()) {
            timers.wakers_by_deadline_and_id.borrow_mut().remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heartbeat_slows_when_idle_and_speeds_up_when_busy() {
        let timers = Timers::new(Arc::default()).unwrap();
        for tasks in 1..20 {
            timers.on_heartbeat(tasks);
        }
        assert_eq!(timers.heartbeat_period.get(), IDLE_HEARTBEAT_PERIOD);
        timers.on_heartbeat(40);
        assert_eq!(timers.heartbeat_period.get(), BUSY_HEARTBEAT_PERIOD);
        timers.on_heartbeat(41);
        assert_eq!(timers.heartbeat_period.get(), 2 * BUSY_HEARTBEAT_PERIOD);
    }

    #[test]
    fn the_alarm_is_set_to_the_earliest_deadline() {
        let timers = Timers::new(Arc::default()).unwrap();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (number, ms) in [(0, 30), (1, 10), (2, 20)] {
            timers
                .wakers_by_deadline_and_id
                .borrow_mut()
                .insert((at(ms), number), Waker::noop().clone());
            timers.arm_alarm(at(ms), start);
        }
        assert_eq!(timers.alarm_deadline.get(), Some(at(10)));
        timers.on_alarm(at(20));
        assert_eq!(timers.alarm_deadline.get(), Some(at(30)));
        assert_eq!(timers.wakers_by_deadline_and_id.borrow().len(), 1);
        timers.on_alarm(at(30));
        assert_eq!(
            (timers.alarm_deadline.get(), timers.wakers_by_deadline_and_id.borrow().len()),
            (None, 0)
        );
    }
}
