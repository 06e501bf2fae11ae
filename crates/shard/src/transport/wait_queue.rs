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
pub(crate) struct ReservedCapacity {
    pub(crate) requests: usize,
    pub(crate) bytes: usize,
}

/// A first-in, first-out queue of waiters. Every request reads it, so it is aligned to avoid false
/// sharing with frequently written counters.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WaitQueue {
    has_waiters: AtomicBool,
    state: Mutex<WaitQueueState>,
}

#[derive(Default)]
struct WaitQueueState {
    waiters_by_ticket: BTreeMap<u64, Option<Waiter>>,
    reserved_bytes: usize,
}

/// A waiter's position in a [`WaitQueue`]. Dropping the ticket leaves the queue, and wakes the next
/// waiter if this one was first.
pub(crate) struct Ticket {
    queue: Arc<WaitQueue>,
    number: u64,
    reserved_bytes: usize,
}

impl WaitQueue {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_waiters.load(Ordering::Acquire)
    }

    pub(crate) fn reserved_capacity(&self) -> ReservedCapacity {
        if self.is_empty() {
            return ReservedCapacity::default();
        }
        let tickets = self.lock();
        ReservedCapacity {
            requests: tickets.waiters_by_ticket.len(),
            bytes: tickets.reserved_bytes,
        }
    }

    /// Joins the queue, reserving one request of `bytes` bytes until the ticket is dropped.
    pub(crate) fn join(self: &Arc<Self>, bytes: usize) -> Ticket {
        let mut tickets = self.lock();
        let number = tickets.waiters_by_ticket.last_key_value().map_or(0, |(last, _)| last + 1);
        tickets.waiters_by_ticket.insert(number, None);
        tickets.reserved_bytes += bytes;
        self.has_waiters.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        Ticket { queue: Arc::clone(self), number, reserved_bytes: bytes }
    }

    pub(crate) fn wake_first(&self) {
        fence(Ordering::SeqCst);
        if !self.is_empty() {
            let first = self.lock().waiters_by_ticket.values_mut().next().and_then(Option::take);
            first.into_iter().for_each(Waiter::wake);
        }
    }

    /// No waker is cloned, woken or dropped under this lock.
    fn lock(&self) -> MutexGuard<'_, WaitQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
    pub(crate) async fn wait_for_turn_and_acquire<T>(
        &self,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> T {
        poll_fn(|cx| {
            let waiter = Waiter::new(cx.waker().clone());
            let mut tickets = self.queue.lock();
            let _previous = tickets.waiters_by_ticket.insert(self.number, Some(waiter));
            let is_first = tickets.waiters_by_ticket.keys().next() == Some(&self.number);
            drop(tickets);
            is_first.then(&mut attempt).flatten().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut tickets = self.queue.lock();
        let was_first = tickets.waiters_by_ticket.keys().next() == Some(&self.number);
        let _own = tickets.waiters_by_ticket.remove(&self.number);
        tickets.reserved_bytes -= self.reserved_bytes;
        self.queue.has_waiters.store(!tickets.waiters_by_ticket.is_empty(), Ordering::Release);
        drop(tickets);
        if was_first {
            self.queue.wake_first();
        }
    }
}
