//! A watchdog thread that wakes executors whose heartbeat has stopped.
//!
//! A glommio executor can park while tasks are ready, including the tasks that keep its heartbeat
//! going (see `timers`). On an overloaded machine a thread is descheduled at nearly every wake-up,
//! so all eight heartbeat reads are soon skipped in a row, and the executor then sleeps for ever. A
//! wake-up from another thread still reaches it, because glommio re-arms its notification event
//! before each sleep without needing a task. So this thread checks each heartbeat ten times per
//! second, and wakes a task of any executor whose heartbeat has not advanced.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, mem};

use super::interrupt::IoUringWaitInterrupter;

/// The time between two checks. Even the slowest heartbeat ticks 25 times in this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of checks between two wake-ups of an unresponsive executor. Wake-ups back off
/// because an executor that is stuck in a task does not process them, and each pending one uses one
/// of the task's 32,767 references.
const CHECKS_BETWEEN_WAKES_MAX: u32 = 128;

/// The state that an executor shares with the watchdog.
#[derive(Default)]
pub(crate) struct Heartbeat {
    beats: AtomicU64,
    /// Wakes a task that never completes or, before the first task has run, the thread itself.
    /// `None` while there is no executor.
    waker: Mutex<Option<Waker>>,
    startup_wait: Mutex<Option<StartupWait>>,
}

/// A period in which a starting executor could park without a task that the watchdog can wake.
struct StartupWait {
    since: Instant,
    thread: Arc<IoUringWaitInterrupter>,
}

impl Heartbeat {
    /// Records a heartbeat tick.
    pub(crate) fn beat(&self) {
        self.beats.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the executor could hang from now until [`Heartbeat::end_startup_wait`].
    pub(super) fn begin_startup_wait(&self, thread: &Arc<IoUringWaitInterrupter>) {
        // Reset the watchdog's backoff, which has grown while the thread was busy.
        self.beat();
        *self.startup_wait() =
            Some(StartupWait { since: Instant::now(), thread: Arc::clone(thread) });
    }

    pub(super) fn end_startup_wait(&self) {
        *self.startup_wait() = None;
    }

    /// Whether the executor is parked, after waiting for `time` to run a task at startup.
    pub(crate) fn has_hung_at_startup_for(&self, time: Duration) -> bool {
        let is_hung =
            |wait: &StartupWait| wait.since.elapsed() >= time && wait.thread.may_be_parked();
        self.startup_wait().as_ref().is_some_and(is_hung)
    }

    fn startup_wait(&self) -> MutexGuard<'_, Option<StartupWait>> {
        self.startup_wait.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the waker that the watchdog uses if the heartbeat stops.
    pub(crate) fn set_waker(&self, waker: &Waker) {
        let old = self.lock().replace(waker.clone());
        drop(old);
    }

    /// Removes the waker, so that the watchdog wakes nothing after this returns. Call it on the
    /// executor's thread, before the executor is dropped.
    pub(crate) fn clear_waker(&self) {
        let old = self.lock().take();
        drop(old);
    }

    /// Like [`Heartbeat::clear_waker`], but leaks the waker. Use it when the executor is leaked and
    /// its task must not be touched.
    pub(crate) fn leak_waker(&self) {
        mem::forget(self.lock().take());
    }

    /// Wakes the task while holding the lock, so that the executor cannot be dropped meanwhile.
    fn wake_executor(&self) {
        self.lock().iter().for_each(Waker::wake_by_ref);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The watchdog thread for all executors of an engine. Dropping this stops the thread.
pub(crate) struct Watchdog {
    /// Sends the thread another heartbeat to watch, or `None` to stop it.
    sender: mpsc::Sender<Option<Arc<Heartbeat>>>,
    thread: Option<JoinHandle<()>>,
}

struct WatchedExecutor {
    heartbeat: Arc<Heartbeat>,
    beats_at_last_check: u64,
    /// The number of checks since the heartbeat last advanced.
    checks_since_last_beat: u32,
}

impl Watchdog {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread could not be spawned.
    pub(crate) fn start() -> io::Result<Watchdog> {
        let (sender, receiver) = mpsc::channel();
        let run = move || {
            let mut executors = Vec::new();
            loop {
                match receiver.recv_timeout(CHECK_INTERVAL) {
                    Ok(Some(heartbeat)) => executors.push(WatchedExecutor::new(heartbeat)),
                    Err(RecvTimeoutError::Timeout) => {
                        executors.iter_mut().for_each(WatchedExecutor::wake_if_stalled);
                    }
                    Ok(None) | Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        let thread = thread::Builder::new().name("corelog-watch".to_owned()).spawn(run)?;
        Ok(Watchdog { sender, thread: Some(thread) })
    }

    /// Creates and starts monitoring a heartbeat for one more executor.
    pub(crate) fn add_heartbeat(&self) -> Arc<Heartbeat> {
        let heartbeat = Arc::new(Heartbeat::default());
        let _ = self.sender.send(Some(Arc::clone(&heartbeat)));
        heartbeat
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.sender.send(None);
        // Ignore the join result: a panic of the watchdog thread would not matter at shutdown.
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl WatchedExecutor {
    fn new(heartbeat: Arc<Heartbeat>) -> WatchedExecutor {
        WatchedExecutor { heartbeat, beats_at_last_check: 0, checks_since_last_beat: 0 }
    }

    fn wake_if_stalled(&mut self) {
        let beats = self.heartbeat.beats.load(Ordering::Relaxed);
        self.checks_since_last_beat = if beats == self.beats_at_last_check {
            self.checks_since_last_beat.saturating_add(1)
        } else {
            0
        };
        self.beats_at_last_check = beats;
        // Wake at once, and then with exponential backoff.
        let is_due = self.checks_since_last_beat.is_power_of_two()
            || self.checks_since_last_beat.is_multiple_of(CHECKS_BETWEEN_WAKES_MAX);
        if self.checks_since_last_beat > 0 && is_due {
            self.heartbeat.wake_executor();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::task::Wake;

    use corelog_testkit::wait::until;

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicU32);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn executor_with_wake_counter() -> (WatchedExecutor, Arc<WakeCounter>) {
        let heartbeat = Arc::new(Heartbeat::default());
        let woken = Arc::new(WakeCounter::default());
        heartbeat.set_waker(&Waker::from(Arc::clone(&woken)));
        (WatchedExecutor::new(heartbeat), woken)
    }

    #[test]
    fn an_executor_with_a_live_heartbeat_is_not_woken() {
        let (mut watched, woken) = executor_with_wake_counter();
        for _ in 0..100 {
            watched.heartbeat.beat();
            watched.wake_if_stalled();
        }
        assert_eq!(woken.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_stalled_executor_is_woken_with_exponential_backoff() {
        let (mut watched, woken) = executor_with_wake_counter();
        let mut at = Vec::new();
        for check in 1..=400_u32 {
            let before = woken.0.load(Ordering::Relaxed);
            watched.wake_if_stalled();
            if woken.0.load(Ordering::Relaxed) > before {
                at.push(check);
            }
        }
        assert_eq!(at, [1, 2, 4, 8, 16, 32, 64, 128, 256, 384]);
        watched.heartbeat.beat();
        watched.wake_if_stalled();
        watched.wake_if_stalled();
        assert_eq!(woken.0.load(Ordering::Relaxed), 11, "at once, when it stops again");
    }

    #[test]
    fn an_executor_that_cleared_its_waker_is_not_woken() {
        let (mut watched, woken) = executor_with_wake_counter();
        watched.heartbeat.clear_waker();
        watched.wake_if_stalled();
        assert_eq!(woken.0.load(Ordering::Relaxed), 0);
        assert_eq!(Arc::strong_count(&woken), 1);
    }

    #[test]
    fn only_a_thread_that_is_parked_on_a_ring_during_a_startup_wait_has_hung() {
        let heartbeat = Heartbeat::default();
        let has_hung = || heartbeat.has_hung_at_startup_for(Duration::ZERO);
        heartbeat.begin_startup_wait(&IoUringWaitInterrupter::for_this_thread());
        assert!(!has_hung(), "this thread is running");

        thread::scope(|scope| {
            let (_stop_on_drop, stopped) = oneshot::channel::<()>();
            scope.spawn(|| {
                let executor = crate::ring::Executor::new(Default::default()).unwrap();
                heartbeat.begin_startup_wait(&IoUringWaitInterrupter::for_this_thread());
                executor.run(stopped.into_future()).unwrap_err();
            });
            until("a parked thread", has_hung, |has_hung| *has_hung);
            assert!(!heartbeat.has_hung_at_startup_for(Duration::MAX));
            heartbeat.end_startup_wait();
            assert!(!has_hung());
        });
    }

    #[test]
    fn the_watchdog_thread_wakes_stalled_executors_and_stops_on_drop() {
        let watchdog = Watchdog::start().unwrap();
        let heartbeat = watchdog.add_heartbeat();
        let woken = Arc::new(WakeCounter::default());
        heartbeat.set_waker(&Waker::from(Arc::clone(&woken)));
        until("a wake", || woken.0.load(Ordering::Relaxed), |wakes| *wakes > 0);
        drop(watchdog);
        assert_eq!(Arc::strong_count(&heartbeat), 1);
    }
}
