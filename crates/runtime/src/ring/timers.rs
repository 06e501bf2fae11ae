//! Who sleeps, and until when. Nothing of it is with the kernel: the wait for I/O ends in time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::local;

/// The sleeps of one executor.
#[derive(Default)]
pub(super) struct Timers {
    /// By the time that is waited for, and a number that tells equal times apart.
    sleepers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_sequence: Cell<u64>,
}

impl Timers {
    /// When the first sleep ends.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.sleepers.borrow().first_key_value().map(|(key, _)| key.0)
    }

    /// How many sleep.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.sleepers.borrow().len()
    }

    /// A waker whose time has come by `now`, the earliest first.
    pub(super) fn pop_due(&self, now: Instant) -> Option<Waker> {
        let mut due = self.sleepers.borrow_mut();
        let first = due.first_entry().filter(|first| first.key().0 <= now)?;
        Some(first.remove())
    }
}

/// Ends when `duration` has passed since it was polled first. Dropping it takes it off the list.
///
/// # Panics
///
/// When it is first polled on a thread without an executor.
pub(crate) fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
    Sleep { duration, entry: None }
}

struct Sleep {
    duration: Duration,
    entry: Option<TimerEntry>,
}

struct TimerEntry {
    /// None: later than the clock can tell.
    key: Option<(Instant, u64)>,
    timers: Rc<Timers>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        let duration = self.duration;
        let entry = self.entry.get_or_insert_with(|| {
            let timers = Rc::clone(&local::expect_current().timers);
            let number = timers.next_sequence.replace(timers.next_sequence.get() + 1);
            TimerEntry { key: now.checked_add(duration).map(|at| (at, number)), timers }
        });
        let Some(key) = entry.key else { return Poll::Pending };
        let old = if key.0 <= now {
            entry.timers.sleepers.borrow_mut().remove(&key)
        } else {
            entry.timers.sleepers.borrow_mut().insert(key, cx.waker().clone())
        };
        // Outside of the borrow: it may be the last of its task.
        drop(old);
        if key.0 <= now { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(TimerEntry { key: Some(key), timers }) = &self.entry {
            let old = timers.sleepers.borrow_mut().remove(key);
            drop(old);
        }
    }
}
