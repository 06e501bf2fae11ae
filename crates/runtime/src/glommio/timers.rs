//! The timers of an executor, off glommio's own.
//!
//! Where any glommio timer is pending, glommio 0.9 hands the next one to the kernel before each
//! sleep and takes it back after each wake: two calls a cycle, and the one after the wake delays
//! whatever the I/O has woken. A read that waits for a timerfd costs nothing until it ends.
//!
//! There are two of them. `alarm` is set to the next sleep that is due. `pulse` ticks for ever,
//! because glommio can go to sleep over tasks that are ready to run: it arms its preempt timer, and
//! then looks whether it has fired BEFORE it runs the first task. Where the thread was off its CPU
//! in between, for longer than the timer (200 us; a busy neighbour is enough), it runs nothing,
//! takes that for "nothing to run", and parks: until some later event, for ever where there is none.
//! Measured on a loaded machine: once in about 50,000 wakes. Any event ends such a sleep, so there
//! is always one to come.
//!
//! Always: the read that a tick has ended is renewed by a task, and that task may be the one that is
//! slept over. So several reads wait. A tick ends one of them, also after a standstill in which many
//! were due, so that all of them must be slept over one after the other before none is left. On a
//! machine with far more work than CPUs that happens, too: `watch` has a thread for it.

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

use glommio::TaskQueueHandle;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::counts::counts;
use super::fd;
use super::watchdog::Heartbeat;

/// Reads that wait for the next tick.
const HEARTBEAT_READS: usize = 8;

/// The period while the shard works: the bound of a stall.
const BUSY_PERIOD: Duration = Duration::from_millis(1);

/// The period of a shard that has nothing to do, and so the bound of a stall of its first request.
/// 250 wakes a second; with 32 ms instead, one durable append in a thousand took as long.
const IDLE_PERIOD: Duration = Duration::from_millis(4);

/// How long the end of a shard waits for the reads behind its timers.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static CURRENT: RefCell<Weak<Timers>> = const { RefCell::new(Weak::new()) };
}

/// The timers of the executor of this thread. Kept until the executor is gone: its rings read from
/// the descriptors.
pub(crate) struct Timers {
    alarm: OwnedFd,
    heartbeat_fd: OwnedFd,
    /// Who sleeps, by the time it is due and a number that tells equal times apart.
    sleepers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_sequence: Cell<u64>,
    /// What `alarm` is set to.
    alarm_deadline: Cell<Option<Instant>>,
    period: Cell<Duration>,
    /// Tasks the executor had run at the last tick.
    last_task_polls: Cell<u64>,
    /// Tasks that read ticks; they end with the next one where `stopping` is set.
    reader_count: Cell<usize>,
    is_stopping: Cell<bool>,
    heartbeat: Arc<Heartbeat>,
}

impl Timers {
    /// Starts the timers of the executor this is called on. They run over all its `run` calls, up
    /// to [`Timers::stop`].
    pub(crate) fn start(heartbeat: Arc<Heartbeat>) -> io::Result<Rc<Timers>> {
        let timers = Rc::new(Timers {
            alarm: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            heartbeat_fd: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            sleepers: RefCell::default(),
            next_sequence: Cell::new(0),
            alarm_deadline: Cell::new(None),
            period: Cell::new(BUSY_PERIOD),
            last_task_polls: Cell::new(0),
            reader_count: Cell::new(0),
            is_stopping: Cell::new(false),
            heartbeat: Arc::clone(&heartbeat),
        });
        // Without a handle: another thread wakes it.
        let asleep = poll_fn(move |cx| -> Poll<()> {
            heartbeat.set_waker(cx.waker());
            Poll::Pending
        });
        let queued = glommio::spawn_local_into(asleep, TaskQueueHandle::default());
        queued.expect("the default queue is always there").detach();
        set_timerfd(&timers.heartbeat_fd, BUSY_PERIOD, BUSY_PERIOD)?;
        CURRENT.replace(Rc::downgrade(&timers));
        for _ in 0..HEARTBEAT_READS {
            spawn_tick_reader(&timers, &timers.heartbeat_fd, |timers| {
                timers.on_heartbeat(counts().task_polls)
            });
        }
        spawn_tick_reader(&timers, &timers.alarm, |timers| timers.on_alarm(Instant::now()));
        Ok(timers)
    }

    /// Wakes everyone who sleeps, before their time.
    pub(crate) fn wake_all(&self) {
        self.sleepers.take().into_values().for_each(Waker::wake);
    }

    /// Ends the reads behind the timers, in the executor's last `run`. One that is on its way when its
    /// executor is dropped is never freed, nor is its buffer, nor the pool that the buffer is from.
    ///
    /// The pulse goes on until the executor is gone, by glommio's own timers: their tasks are leaked
    /// as well, and hold nothing.
    pub(crate) async fn stop(&self) {
        for beat in 1..=HEARTBEAT_READS as u32 {
            glommio::spawn_local(fallback_heartbeat(BUSY_PERIOD * beat)).detach();
        }
        self.is_stopping.set(true);
        let (soon, until) = (Duration::from_micros(20), Instant::now() + STOP_TIMEOUT);
        // Each read needs a tick of its own.
        let ticking = set_timerfd(&self.heartbeat_fd, soon, soon)
            .and_then(|()| set_timerfd(&self.alarm, soon, soon));
        while ticking.is_ok() && self.reader_count.get() > 0 && Instant::now() < until {
            // Not `sleep`, which needs the alarm.
            glommio::timer::sleep(Duration::from_micros(100)).await;
        }
    }

    /// Fast where the shard has run anything but beats since the last one; slower step by step
    /// where it has not.
    fn on_heartbeat(&self, tasks: u64) {
        self.heartbeat.beat();
        // The count is taken while this beat's run is not yet in it: between two beats of an idle
        // shard it grows by one.
        let worked = tasks.saturating_sub(self.last_task_polls.replace(tasks)) > 1;
        let period = if worked { BUSY_PERIOD } else { (self.period.get() * 2).min(IDLE_PERIOD) };
        if self.period.replace(period) != period {
            // It cannot fail with a descriptor and a time that are valid; the old period would stay.
            let _ = set_timerfd(&self.heartbeat_fd, period, period);
        }
    }

    /// Wakes who is due, and sets the alarm to who is next.
    fn on_alarm(&self, now: Instant) {
        self.alarm_deadline.set(None);
        loop {
            let mut due = self.sleepers.borrow_mut();
            let Some(first) = due.first_entry() else { return };
            let at = first.key().0;
            if at > now {
                drop(due);
                return self.arm(at, now);
            }
            let waker = first.remove();
            drop(due);
            waker.wake();
        }
    }

    /// Sets the alarm to `at` where it would ring later.
    fn arm(&self, at: Instant, now: Instant) {
        if self.alarm_deadline.get().is_some_and(|armed| armed <= at) {
            return;
        }
        // As above; a sleep would last until a later one is due.
        let _ = set_timerfd(&self.alarm, at.saturating_duration_since(now), Duration::ZERO);
        self.alarm_deadline.set(Some(at));
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        // Those who sleep still are tasks of an executor that is gone, and so is what their wakers
        // would call.
        std::mem::forget(self.sleepers.take());
    }
}

/// Calls `then` each time that `fd` has ticked, in a task of its own.
fn spawn_tick_reader(timers: &Rc<Timers>, fd: &OwnedFd, then: fn(&Timers)) {
    let file = fd::timerfd_reader(fd.as_fd());
    timers.reader_count.set(timers.reader_count.get() + 1);
    let timers = Rc::downgrade(timers);
    glommio::spawn_local(async move {
        loop {
            let ticked = file.read_at(0, size_of::<u64>()).await;
            let Some(timers) = timers.upgrade() else { return };
            if timers.is_stopping.get() {
                timers.reader_count.set(timers.reader_count.get() - 1);
                return;
            }
            then(&timers);
            if ticked.is_err() {
                // The kernel refuses the read for now: not as fast as it can be asked again.
                glommio::timer::sleep(BUSY_PERIOD).await;
            }
        }
    })
    .detach();
}

async fn fallback_heartbeat(period: Duration) {
    loop {
        glommio::timer::sleep(period).await;
    }
}

/// Sets a timerfd to tick in `first` and then every `period`, where it is not zero.
fn set_timerfd(fd: &OwnedFd, first: Duration, period: Duration) -> io::Result<()> {
    // Zero would switch it off.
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

/// Ends when `duration` has passed since it was polled first. Dropping it takes it off the list.
///
/// # Panics
///
/// When it is polled on a thread without timers.
pub(crate) fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
    Sleep { duration, key: None, timers: Weak::new() }
}

struct Sleep {
    duration: Duration,
    key: Option<(Instant, u64)>,
    timers: Weak<Timers>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        if self.key.is_none() {
            self.timers = CURRENT.with_borrow(Weak::clone);
        }
        let timers = self.timers.upgrade().expect("a shard's thread has timers");
        let key = match self.key {
            Some(key) if key.0 <= now => {
                timers.sleepers.borrow_mut().remove(&key);
                return Poll::Ready(());
            }
            Some(key) => key,
            None => {
                let number = timers.next_sequence.replace(timers.next_sequence.get() + 1);
                let key = (now + self.duration, number);
                timers.arm(key.0, now);
                self.key = Some(key);
                key
            }
        };
        timers.sleepers.borrow_mut().insert(key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let (Some(key), Some(timers)) = (self.key, self.timers.upgrade()) {
            timers.sleepers.borrow_mut().remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timers() -> Timers {
        let fd = || timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC).expect("fd");
        Timers {
            alarm: fd(),
            heartbeat_fd: fd(),
            sleepers: RefCell::default(),
            next_sequence: Cell::new(0),
            alarm_deadline: Cell::new(None),
            period: Cell::new(BUSY_PERIOD),
            last_task_polls: Cell::new(0),
            reader_count: Cell::new(0),
            is_stopping: Cell::new(false),
            heartbeat: Arc::default(),
        }
    }

    #[test]
    fn the_heartbeat_slows_when_idle_and_speeds_up_when_busy() {
        let timers = timers();
        for tasks in 1..20 {
            timers.on_heartbeat(tasks);
        }
        assert_eq!(timers.period.get(), IDLE_PERIOD);
        timers.on_heartbeat(40);
        assert_eq!(timers.period.get(), BUSY_PERIOD);
        timers.on_heartbeat(41);
        assert_eq!(timers.period.get(), 2 * BUSY_PERIOD);
    }

    #[test]
    fn the_alarm_is_set_to_the_earliest_deadline() {
        let timers = timers();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (number, ms) in [(0, 30), (1, 10), (2, 20)] {
            timers.sleepers.borrow_mut().insert((at(ms), number), Waker::noop().clone());
            timers.arm(at(ms), start);
        }
        assert_eq!(timers.alarm_deadline.get(), Some(at(10)));
        timers.on_alarm(at(20));
        assert_eq!(timers.alarm_deadline.get(), Some(at(30)));
        assert_eq!(timers.sleepers.borrow().len(), 1);
        timers.on_alarm(at(30));
        assert_eq!((timers.alarm_deadline.get(), timers.sleepers.borrow().len()), (None, 0));
    }
}
