//! Takes capacity back from futures that their owners have stopped polling.
//!
//! A fair queue keeps capacity for its first waiter, so a waiter that is never polled again would
//! block the rest. Only a timeout can distinguish it from a waiter on a slow executor. The watchdog
//! therefore owns whatever a waiter holds, and drops it if a wake-up is not followed by a poll
//! within a grace period.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use super::current::Waiter;
use super::sync::{Mutex, MutexGuard};

/// The interval between the watchdog's checks. It is also the initial grace period: the time within
/// which a future must be polled after it was woken.
const TICK_INTERVAL: Duration = Duration::from_millis(10);
const GRACE_TICKS_MAX: u32 = 128;

/// Takes reserved capacity back from waiting futures that are no longer polled. For Corelog's own
/// crates; not a stable API.
pub struct Watchdog {
    state: Mutex<WatchdogState>,
    spawn_timer_task: Box<dyn Fn(Arc<Watchdog>) + Send + Sync>,
}

#[derive(Default)]
struct WatchdogState {
    futures_by_id: BTreeMap<u64, WatchedFuture>,
    last_id: u64,
    is_timer_task_running: bool,
    is_closed: bool,
}

struct WatchedFuture {
    /// `None` from a wake-up until the next poll.
    waiter: Option<Waiter>,
    grace_ticks_left: u32,
    _revocable_resource: Arc<dyn Send + Sync>,
}

impl Watchdog {
    /// Creates a watchdog. `start` is called, on any thread, whenever [`Watchdog::run`] must be
    /// spawned.
    pub fn new(start: impl Fn(Arc<Watchdog>) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Watchdog { state: Mutex::default(), spawn_timer_task: Box::new(start) })
    }

    /// Awaits the future that `wait` returns. Returns `None` if the watchdog is closed.
    ///
    /// If the caller stops polling, that future is dropped. The next poll calls `wait` again and
    /// doubles the grace period, so that a slow caller is not starved.
    pub async fn acquire<F>(self: &Arc<Self>, mut wait: impl FnMut() -> F) -> Option<F::Output>
    where
        F: Future + Send + 'static,
    {
        let mut output = None;
        let mut grace = 1;
        while output.is_none() && !self.lock().is_closed {
            output = self
                .poll_unless_revoked(Box::pin(wait()), grace, |wait, cx| wait.as_mut().poll(cx))
                .await;
            grace = GRACE_TICKS_MAX.min(2 * grace);
        }
        output
    }

    /// Awaits `work` and then drops `permit`. The permit is dropped earlier if the caller stops
    /// polling.
    pub async fn hold<T>(
        self: &Arc<Self>,
        permit: impl Send + 'static,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        match self.poll_unless_revoked(permit, 1, |_, cx| work.as_mut().poll(cx)).await {
            Some(output) => output,
            None => work.await,
        }
    }

    /// Calls `poll` until it is ready. Returns `None` if the watchdog has dropped `held` before
    /// then.
    async fn poll_unless_revoked<H: Send + 'static, T>(
        self: &Arc<Self>,
        held: H,
        grace: u32,
        mut poll: impl FnMut(&mut H, &mut Context<'_>) -> Poll<T>,
    ) -> Option<T> {
        // Only this future takes the lock, so it is never contended.
        let owned = Arc::new(std::sync::Mutex::new(held));
        let held = Arc::downgrade(&owned);
        let registration = self.register(WatchedFuture {
            waiter: None,
            grace_ticks_left: grace,
            _revocable_resource: owned,
        })?;
        let waker = Waker::from(Arc::clone(&registration.0));
        poll_fn(|cx| {
            let Some(held) =
                held.upgrade().filter(|_| registration.try_reset_grace_period(cx.waker(), grace))
            else {
                return Poll::Ready(None);
            };
            let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
            poll(&mut held, &mut Context::from_waker(&waker)).map(Some)
        })
        .await
    }

    fn register(self: &Arc<Self>, entry: WatchedFuture) -> Option<WatchedFutureGuard> {
        let mut state = self.lock();
        if state.is_closed {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.futures_by_id.insert(id, entry);
        Some(WatchedFutureGuard(Arc::new(WatchedFutureWaker { watchdog: Arc::clone(self), id })))
    }

    /// Checks the watched futures at intervals, until every future that was woken has been polled
    /// or has expired.
    pub async fn run<F: Future<Output = ()>>(&self, sleep: impl Fn(Duration) -> F) {
        loop {
            sleep(TICK_INTERVAL).await;
            if self.expire_futures().is_break() {
                return;
            }
        }
    }

    /// Drops the resources of futures whose grace period has expired. Breaks if no further tick is
    /// needed.
    fn expire_futures(&self) -> ControlFlow<()> {
        let mut state = self.lock();
        let mut overdue = Vec::new();
        let mut others = Vec::new();
        for (id, entry) in
            state.futures_by_id.iter_mut().filter(|(_, entry)| entry.waiter.is_none())
        {
            match entry.grace_ticks_left {
                0 => overdue.push(*id),
                _ => entry.grace_ticks_left -= 1,
            }
        }
        let overdue: Vec<_> =
            overdue.iter().filter_map(|id| state.futures_by_id.remove(id)).collect();
        if !overdue.is_empty() {
            // Wake all other waiters too, so that every unpolled future is detected within one more
            // grace period, instead of one period per future.
            others.extend(state.futures_by_id.values_mut().filter_map(|entry| entry.waiter.take()));
        }
        let is_running = state.futures_by_id.values().any(|entry| entry.waiter.is_none());
        state.is_timer_task_running = is_running;
        drop(state);
        drop(overdue);
        others.into_iter().for_each(Waiter::wake);
        if is_running { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Wakes every watched future and drops the resources that it holds. [`Watchdog::acquire`]
    /// fails from now on.
    pub fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let entries = mem::take(&mut state.futures_by_id);
        drop(state);
        entries.into_values().filter_map(|entry| entry.waiter).for_each(Waiter::wake);
    }

    /// No waker is called and no entry is dropped under this lock.
    fn lock(&self) -> MutexGuard<'_, WatchdogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The waker of a watched future. It wakes the task that owns the future, and starts the grace
/// period within which that task must poll it.
struct WatchedFutureWaker {
    watchdog: Arc<Watchdog>,
    id: u64,
}

impl Wake for WatchedFutureWaker {
    fn wake(self: Arc<Self>) {
        let mut state = self.watchdog.lock();
        let waiter = state.futures_by_id.get_mut(&self.id).and_then(|entry| entry.waiter.take());
        let Some(waiter) = waiter else { return };
        let was_running = mem::replace(&mut state.is_timer_task_running, true);
        drop(state);
        waiter.wake();
        if !was_running {
            (self.watchdog.spawn_timer_task)(Arc::clone(&self.watchdog));
        }
    }
}

/// A guard that removes a watched future's entry when it is dropped.
struct WatchedFutureGuard(Arc<WatchedFutureWaker>);

impl WatchedFutureGuard {
    /// Records that the future was polled, and resets its grace period. Returns false if its entry
    /// was removed.
    fn try_reset_grace_period(&self, waker: &Waker, grace: u32) -> bool {
        let mut waiter = Some(Waiter::new(waker.clone()));
        let mut state = self.0.watchdog.lock();
        let Some(entry) = state.futures_by_id.get_mut(&self.0.id) else { return false };
        mem::swap(&mut entry.waiter, &mut waiter);
        entry.grace_ticks_left = grace;
        true
    }
}

impl Drop for WatchedFutureGuard {
    fn drop(&mut self) {
        let entry = self.0.watchdog.lock().futures_by_id.remove(&self.0.id);
        drop(entry);
    }
}
