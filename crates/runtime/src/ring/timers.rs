//! The deadlines of sleeping tasks. No kernel timers are used: the event loop limits its wait for
//! I/O to the earliest deadline.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::local_state;

/// The pending sleeps of one executor.
#[derive(Default)]
pub(super) struct Timers {
    /// The wakers of sleeping tasks, by deadline and a sequence number that breaks ties.
    wakers_by_deadline_and_id: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_sleeper_id: Cell<u64>,
}

impl Timers {
    /// Returns the earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.wakers_by_deadline_and_id.borrow().first_key_value().map(|(key, _)| key.0)
    }

    /// Returns the number of pending sleeps.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.wakers_by_deadline_and_id.borrow().len()
    }

    /// Removes and returns the waker with the earliest deadline, if that is due by `now`.
    pub(super) fn pop_due(&self, now: Instant) -> Option<Waker> {
        let mut sleepers = self.wakers_by_deadline_and_id.borrow_mut();
        let first = sleepers.first_entry().filter(|first| first.key().0 <= now)?;
        Some(first.remove())
    }
}

/// Returns a future that completes `duration` after its first poll. Dropping it cancels the timer.
///
/// # Panics
///
/// If it is first polled on a thread without an executor.
pub(crate) fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
    Sleep { duration, entry: None }
}

struct Sleep {
    duration: Duration,
    entry: Option<TimerEntry>,
}

struct TimerEntry {
    /// `None` if the deadline overflows `Instant`, so that the sleep never ends.
    deadline_and_id: Option<(Instant, u64)>,
    timers: Rc<Timers>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        let duration = self.duration;
        let entry = self.entry.get_or_insert_with(|| {
            let timers = Rc::clone(&local_state::expect_current().timers);
            let number = timers.next_sleeper_id.replace(timers.next_sleeper_id.get() + 1);
            TimerEntry { deadline_and_id: now.checked_add(duration).map(|at| (at, number)), timers }
        });
        let Some(key) = entry.deadline_and_id else { return Poll::Pending };
        let old = if key.0 <= now {
            entry.timers.wakers_by_deadline_and_id.borrow_mut().remove(&key)
        } else {
            entry.timers.wakers_by_deadline_and_id.borrow_mut().insert(key, cx.waker().clone())
        };
        // Drop the waker outside the borrow, because it may be the last reference to its task.
        drop(old);
        if key.0 <= now { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(TimerEntry { deadline_and_id: Some(key), timers }) = &self.entry {
            let old = timers.wakers_by_deadline_and_id.borrow_mut().remove(key);
            drop(old);
        }
    }
}
