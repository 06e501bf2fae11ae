//! A queue of callers that wait for capacity, in order of arrival.
//!
//! Only the first waiter tries to acquire capacity, and new requests must not use the capacity that
//! waiters have reserved. A waiter joins the queue and then tries to acquire. A thread that
//! releases capacity updates the counter and then checks for waiters. Each has a fence between its
//! two steps, so at least one of them sees the other.
//!
//! A waiter whose future is no longer polled blocks everyone after it. Futures that are handed to
//! users must therefore wait through the `watchdog`, which removes such waiters after a timeout.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, PoisonError};
use std::task::Poll;

use super::current::Waiter;
use super::sync::{AtomicBool, Mutex, MutexGuard, Ordering, fence};

/// The capacity that a new request must leave for the waiters.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reserved {
    pub(crate) requests: usize,
    pub(crate) bytes: usize,
}

/// A first-in, first-out queue of waiters. Every request reads it, so it is aligned to avoid false
/// sharing with frequently written counters.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WaitQueue {
    has_tickets: AtomicBool,
    tickets: Mutex<Tickets>,
}

#[derive(Default)]
struct Tickets {
    waiters: BTreeMap<u64, Option<Waiter>>,
    bytes: usize,
}

/// A waiter's position in a [`WaitQueue`]. Dropping the ticket leaves the queue, and wakes the next
/// waiter if this one was first.
pub(crate) struct Ticket {
    queue: Arc<WaitQueue>,
    number: u64,
    bytes: usize,
}

impl WaitQueue {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_tickets.load(Ordering::Acquire)
    }

    pub(crate) fn reserved(&self) -> Reserved {
        if self.is_empty() {
            return Reserved::default();
        }
        let tickets = self.lock();
        Reserved { requests: tickets.waiters.len(), bytes: tickets.bytes }
    }

    /// Joins the queue, reserving one request of `bytes` bytes until the ticket is dropped.
    pub(crate) fn join(self: &Arc<Self>, bytes: usize) -> Ticket {
        let mut tickets = self.lock();
        let number = tickets.waiters.last_key_value().map_or(0, |(last, _)| last + 1);
        tickets.waiters.insert(number, None);
        tickets.bytes += bytes;
        self.has_tickets.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        Ticket { queue: Arc::clone(self), number, bytes }
    }

    pub(crate) fn wake_first(&self) {
        fence(Ordering::SeqCst);
        if !self.is_empty() {
            let first = self.lock().waiters.values_mut().next().and_then(Option::take);
            first.into_iter().for_each(Waiter::wake);
        }
    }

    /// No waker is cloned, woken or dropped under this lock.
    fn lock(&self) -> MutexGuard<'_, Tickets> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for WaitQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitQueue").field("is_empty", &self.is_empty()).finish()
    }
}

impl Ticket {
    /// Waits until this ticket is the first and `attempt` succeeds. A failed `attempt` must not
    /// call `wake_first`, or the task would keep waking itself.
    pub(crate) async fn until<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> T {
        poll_fn(|cx| {
            let waiter = Waiter::new(cx.waker().clone());
            let mut tickets = self.queue.lock();
            let _previous = tickets.waiters.insert(self.number, Some(waiter));
            let is_first = tickets.waiters.keys().next() == Some(&self.number);
            drop(tickets);
            is_first.then(&mut attempt).flatten().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut tickets = self.queue.lock();
        let was_first = tickets.waiters.keys().next() == Some(&self.number);
        let _own = tickets.waiters.remove(&self.number);
        tickets.bytes -= self.bytes;
        self.queue.has_tickets.store(!tickets.waiters.is_empty(), Ordering::Release);
        drop(tickets);
        if was_first {
            self.queue.wake_first();
        }
    }
}
