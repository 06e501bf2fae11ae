//! Callers that wait for capacity, in order of arrival. Waking an empty queue costs one load.
//!
//! A waiter registers and then tries again, while a releaser changes its counter and then looks for
//! waiters. Both use sequentially consistent operations, so one of them sees the other.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use crate::transport::current::Waiter;

/// Has one entry per live [`Ticket`].
#[derive(Default)]
pub(crate) struct WaitQueue {
    has_tickets: AtomicBool,
    has_wakers: AtomicBool,
    tickets: Mutex<BTreeMap<u64, Option<Waiter>>>,
}

/// A position in the queue. Dropping the first one wakes the next.
pub(crate) struct Ticket<'a> {
    queue: &'a WaitQueue,
    number: u64,
}

impl WaitQueue {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_tickets.load(SeqCst)
    }

    pub(crate) fn join(&self) -> Ticket<'_> {
        let mut tickets = self.lock();
        let number = tickets.last_key_value().map_or(0, |(last, _)| last + 1);
        tickets.insert(number, None);
        self.has_tickets.store(true, SeqCst);
        Ticket { queue: self, number }
    }

    pub(crate) fn wake_all(&self) {
        if self.has_wakers.load(SeqCst) && self.has_wakers.swap(false, SeqCst) {
            let waiters: Vec<_> = self.lock().values_mut().filter_map(Option::take).collect();
            waiters.into_iter().for_each(Waiter::wake);
        }
    }

    /// No waker is cloned, woken or dropped under this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Option<Waiter>>> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for WaitQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitQueue").field("is_empty", &self.is_empty()).finish()
    }
}

impl Ticket<'_> {
    pub(crate) fn is_first(&self) -> bool {
        self.queue.lock().keys().next() == Some(&self.number)
    }

    /// Asks for one wake-up. The caller must check its condition afterwards.
    pub(crate) fn register(&self, waker: &Waker) {
        let waiter = Waiter::new(waker.clone());
        let _previous = self.queue.lock().insert(self.number, Some(waiter));
        self.queue.has_wakers.store(true, SeqCst);
        fence(SeqCst);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut tickets = self.queue.lock();
        let _own = tickets.remove(&self.number);
        self.queue.has_tickets.store(!tickets.is_empty(), SeqCst);
        let next = tickets.iter_mut().next().filter(|(number, _)| **number > self.number);
        let next = next.and_then(|(_, waiter)| waiter.take());
        drop(tickets);
        next.into_iter().for_each(Waiter::wake);
    }
}
