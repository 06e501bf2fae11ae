//! Limits on a shard's buffer memory. They are fixed when the engine opens, and a buffer counts
//! until its last user drops it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use corelog_io::BLOCK;

/// A thread-local limit in bytes. Appends and reads have separate budgets, so that neither can
/// starve the other: a consumer that holds on to its replies never blocks a producer.
#[derive(Clone)]
pub(crate) struct Budget {
    state: Rc<BudgetState>,
}

struct BudgetState {
    limit_bytes: usize,
    used_bytes: Cell<usize>,
    waiters: RefCell<VecDeque<Rc<Waiter>>>,
}

/// A queued request. The code that releases bytes grants them directly, so the first waiter cannot
/// be overtaken between its wake-up and its next poll.
struct Waiter {
    requested_bytes: usize,
    granted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// Bytes reserved from a [`Budget`]. Dropping the charge releases them.
pub(crate) struct BudgetCharge {
    state: Rc<BudgetState>,
    bytes: usize,
}

/// The request can never be met: it is larger than the whole budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a buffer of {bytes} bytes exceeds the shard's budget of {limit}")]
pub(crate) struct OverLimit {
    /// Bytes the request would occupy.
    pub(crate) bytes: usize,
    /// The size of the budget in bytes.
    pub(crate) limit: usize,
}

/// Returns the bytes that a buffer of `len` bytes occupies. The pool is a buddy allocator that
/// rounds up to powers of two, so a buffer of 1 MiB + 4 KiB takes 2 MiB and is charged for that.
pub(crate) fn allocated_bytes_for(len: usize) -> usize {
    len.max(BLOCK).checked_next_power_of_two().unwrap_or(usize::MAX)
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        let waiters = RefCell::new(VecDeque::new());
        Budget {
            state: Rc::new(BudgetState { limit_bytes: limit, used_bytes: Cell::new(0), waiters }),
        }
    }

    /// Reserves budget for a buffer of `len` bytes, or returns `None` if not enough is free.
    /// Waiters in [`Budget::reserve`] have priority.
    pub(crate) fn try_reserve(&self, len: usize) -> Option<BudgetCharge> {
        if self.has_waiters() {
            return None;
        }
        self.state.reserve_if_available(allocated_bytes_for(len))
    }

    /// Reserves budget for a buffer of `len` bytes, waiting in FIFO order. Cancel-safe: dropping
    /// the future leaves the queue, or releases bytes that were already granted.
    pub(crate) async fn reserve(&self, len: usize) -> Result<BudgetCharge, OverLimit> {
        let bytes = allocated_bytes_for(len);
        if bytes > self.state.limit_bytes {
            return Err(OverLimit { bytes, limit: self.state.limit_bytes });
        }
        if let Some(charge) = self.try_reserve(len) {
            return Ok(charge);
        }
        let waiter = Rc::new(Waiter {
            requested_bytes: bytes,
            granted: Cell::new(false),
            waker: RefCell::new(None),
        });
        self.state.waiters.borrow_mut().push_back(Rc::clone(&waiter));
        let mut guard = WaiterGuard { state: Rc::clone(&self.state), waiter: Some(waiter) };
        poll_fn(|cx| {
            let waiter = guard.waiter.as_ref().expect("polled after it was ready");
            if !waiter.granted.get() {
                let mut waker = waiter.waker.borrow_mut();
                match waker.as_mut() {
                    Some(known) => known.clone_from(cx.waker()),
                    None => *waker = Some(cx.waker().clone()),
                }
                return Poll::Pending;
            }
            guard.waiter = None;
            Poll::Ready(())
        })
        .await;
        Ok(BudgetCharge { state: Rc::clone(&self.state), bytes })
    }

    /// Returns the size of the budget in bytes.
    pub(crate) fn limit_bytes(&self) -> usize {
        self.state.limit_bytes
    }

    /// Returns the bytes that are currently reserved.
    pub(crate) fn used_bytes(&self) -> usize {
        self.state.used_bytes.get()
    }

    /// Whether any task is waiting in [`Budget::reserve`].
    pub(crate) fn has_waiters(&self) -> bool {
        !self.state.waiters.borrow().is_empty()
    }
}

impl BudgetState {
    fn reserve_if_available(self: &Rc<Self>, bytes: usize) -> Option<BudgetCharge> {
        let used =
            self.used_bytes.get().checked_add(bytes).filter(|used| *used <= self.limit_bytes)?;
        self.used_bytes.set(used);
        Some(BudgetCharge { state: Rc::clone(self), bytes })
    }

    fn release(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - bytes);
        self.grant_waiters();
    }

    /// Grants queued requests in order, as long as they fit.
    fn grant_waiters(&self) {
        loop {
            let waker = {
                let mut waiting = self.waiters.borrow_mut();
                let Some(first) = waiting.front() else { return };
                let used = self.used_bytes.get() + first.requested_bytes;
                if used > self.limit_bytes {
                    return;
                }
                self.used_bytes.set(used);
                first.granted.set(true);
                let first = waiting.pop_front().expect("it was at the front");
                first.waker.borrow_mut().take()
            };
            // Wake outside the borrow, because a waker may run code that re-enters this budget.
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

impl BudgetCharge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for BudgetCharge {
    fn drop(&mut self) {
        self.state.release(self.bytes);
    }
}

/// A waiter's entry in the queue. Dropping it leaves the queue, or releases a grant that was not
/// collected.
struct WaiterGuard {
    state: Rc<BudgetState>,
    waiter: Option<Rc<Waiter>>,
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        if waiter.granted.get() {
            self.state.release(waiter.requested_bytes);
        } else {
            self.state.waiters.borrow_mut().retain(|other| !Rc::ptr_eq(other, &waiter));
            // Smaller requests that were queued after this one may fit now.
            self.state.grant_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    fn poll_once<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn charges_count_against_the_limit_until_dropped() {
        let budget = Budget::new(3 * BLOCK);
        let one = budget.try_reserve(BLOCK).expect("room for one");
        let two = budget.try_reserve(2 * BLOCK).expect("room for two more");
        assert!(budget.try_reserve(BLOCK).is_none(), "over the limit");
        drop(one);
        assert_eq!(budget.used_bytes(), 2 * BLOCK);
        assert!(budget.try_reserve(BLOCK).is_some());
        drop(two);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn the_allocated_size_of_a_buffer_is_rounded_up_to_a_power_of_two() {
        assert_eq!(allocated_bytes_for(1), BLOCK);
        assert_eq!(allocated_bytes_for(3 * BLOCK), 4 * BLOCK);
        assert_eq!(allocated_bytes_for((1 << 20) + BLOCK), 2 << 20);
        assert_eq!(allocated_bytes_for(usize::MAX), usize::MAX);
    }

    #[test]
    fn a_request_larger_than_the_budget_is_refused_not_queued() {
        let budget = Budget::new(4 * BLOCK);
        let refused = poll_once(pin!(budget.reserve(5 * BLOCK)));
        let want = OverLimit { bytes: 8 * BLOCK, limit: 4 * BLOCK };
        assert!(matches!(refused, Poll::Ready(Err(got)) if got == want));
        assert!(!budget.has_waiters());
    }

    #[test]
    fn waiters_are_served_in_order_even_if_a_later_request_fits() {
        let budget = Budget::new(4 * BLOCK);
        let held = budget.try_reserve(2 * BLOCK).expect("room");
        let mut large = Box::pin(budget.reserve(4 * BLOCK));
        let mut small = Box::pin(budget.reserve(BLOCK));
        assert!(poll_once(large.as_mut()).is_pending());
        assert!(poll_once(small.as_mut()).is_pending(), "it must not pass the large one");
        assert!(budget.try_reserve(BLOCK).is_none(), "nor may a third");
        drop(held);
        let Poll::Ready(Ok(got)) = poll_once(large.as_mut()) else {
            panic!("the large one's turn")
        };
        assert!(poll_once(small.as_mut()).is_pending());
        drop(got);
        assert!(matches!(poll_once(small.as_mut()), Poll::Ready(Ok(_))));
    }

    #[test]
    fn cancelling_a_waiter_unblocks_the_next_waiter() {
        let budget = Budget::new(4 * BLOCK);
        let _held = budget.try_reserve(2 * BLOCK).expect("room");
        let mut large = Box::pin(budget.reserve(4 * BLOCK));
        let mut small = Box::pin(budget.reserve(BLOCK));
        assert!(poll_once(large.as_mut()).is_pending());
        assert!(poll_once(small.as_mut()).is_pending());
        drop(large);
        assert!(matches!(poll_once(small.as_mut()), Poll::Ready(Ok(_))));
    }

    #[test]
    fn dropping_a_granted_waiter_releases_its_bytes() {
        let budget = Budget::new(BLOCK);
        let held = budget.try_reserve(BLOCK).expect("room");
        let mut waiting = Box::pin(budget.reserve(BLOCK));
        assert!(poll_once(waiting.as_mut()).is_pending());
        drop(held);
        assert_eq!(budget.used_bytes(), BLOCK, "granted at once");
        drop(waiting);
        assert_eq!(budget.used_bytes(), 0);
    }
}
