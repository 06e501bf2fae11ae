//! A byte budget for the connections of one shard. Waiters are served in FIFO order, so that small
//! frames cannot starve a large one.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

/// A single-threaded semaphore of bytes, with a FIFO queue of waiters.
pub(crate) struct MemoryBudget {
    capacity_bytes: usize,
    used_bytes: Cell<usize>,
    /// The part of `used_bytes` that is held by permits whose actual size is not known yet.
    bytes_acquired_on_estimate: Cell<usize>,
    waiting: RefCell<VecDeque<Rc<Waiter>>>,
    /// The statistics, which other threads can read.
    stats: Arc<BudgetStats>,
}

/// A budget's statistics. They are aligned to avoid false sharing, because those of all shards are
/// allocated consecutively.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct BudgetStats {
    pub(crate) used_bytes: AtomicU64,
    /// The number of times that a request had to wait.
    pub(crate) wait_count: AtomicU64,
}

/// An entry in the wait queue.
struct Waiter {
    bytes: usize,
    is_granted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// Bytes that were acquired from a budget. They are released when this is dropped.
pub(crate) struct BudgetPermit {
    budget: Rc<MemoryBudget>,
    bytes: usize,
    is_size_estimated: bool,
}

/// The future of a queued request for bytes.
struct AcquireFuture {
    budget: Rc<MemoryBudget>,
    waiter: Option<Rc<Waiter>>,
}

impl MemoryBudget {
    pub(crate) fn new(max: usize, stats: Arc<BudgetStats>) -> Rc<MemoryBudget> {
        let used = Cell::default();
        let provisional_bytes = Cell::default();
        Rc::new(MemoryBudget {
            capacity_bytes: max,
            used_bytes: used,
            bytes_acquired_on_estimate: provisional_bytes,
            waiting: RefCell::default(),
            stats,
        })
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// The bytes that are not in use.
    pub(crate) fn available_bytes(&self) -> usize {
        self.capacity_bytes.saturating_sub(self.used_bytes.get())
    }

    /// Acquires `bytes`, waiting in FIFO order until they are available. A request larger than the
    /// capacity is granted when no bytes are in use. Cancel-safe.
    pub(crate) async fn acquire(self: &Rc<Self>, bytes: usize) -> BudgetPermit {
        let budget = Rc::clone(self);
        if self.waiting.borrow().is_empty() && self.can_grant(bytes) {
            self.charge(bytes);
            return BudgetPermit { budget, bytes, is_size_estimated: false };
        }
        self.stats.wait_count.fetch_add(1, Ordering::Relaxed);
        let waiter = Waiter { bytes, is_granted: Cell::default(), waker: RefCell::default() };
        let waiter = Rc::new(waiter);
        self.waiting.borrow_mut().push_back(Rc::clone(&waiter));
        AcquireFuture { budget, waiter: Some(waiter) }.await
    }

    /// Acquires `bytes` as an estimated upper bound, which [`BudgetPermit::set_actual_size`] later
    /// corrects. Cancel-safe.
    pub(crate) async fn acquire_estimated(self: &Rc<Self>, bytes: usize) -> BudgetPermit {
        let mut permit = self.acquire(bytes).await;
        permit.is_size_estimated = true;
        self.bytes_acquired_on_estimate.set(self.bytes_acquired_on_estimate.get() + bytes);
        permit
    }

    /// Whether the first waiter is blocked by bytes that are actually in use. Permits with an
    /// estimated size do not count, because the broker soon corrects their size without waiting for
    /// a client.
    pub(crate) fn is_exhausted(&self) -> bool {
        let waiting = self.waiting.borrow();
        let in_use = self.used_bytes.get() - self.bytes_acquired_on_estimate.get();
        waiting.front().is_some_and(|next| in_use > 0 && in_use + next.bytes > self.capacity_bytes)
    }

    fn can_grant(&self, bytes: usize) -> bool {
        let used = self.used_bytes.get();
        used == 0 || (used < self.capacity_bytes && bytes <= self.capacity_bytes - used)
    }

    fn charge(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() + bytes);
        self.stats.used_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Releases `bytes`, and grants the waiters at the front of the queue that now fit.
    fn release(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - bytes);
        self.stats.used_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
        self.grant_waiters();
    }

    fn grant_waiters(&self) {
        loop {
            let next = self.waiting.borrow().front().map(Rc::clone);
            let Some(next) = next.filter(|next| self.can_grant(next.bytes)) else { return };
            self.waiting.borrow_mut().pop_front();
            self.charge(next.bytes);
            next.is_granted.set(true);
            next.waker.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl BudgetPermit {
    /// Replaces the permit's estimated size with `bytes`. Any excess over the estimate is charged
    /// without waiting, because that memory is already allocated.
    pub(crate) fn set_actual_size(&mut self, bytes: usize) {
        self.mark_size_final();
        let reserved = std::mem::replace(&mut self.bytes, bytes);
        match bytes.checked_sub(reserved) {
            Some(more) => self.budget.charge(more),
            None => self.budget.release(reserved - bytes),
        }
    }

    fn mark_size_final(&mut self) {
        if std::mem::take(&mut self.is_size_estimated) {
            self.budget
                .bytes_acquired_on_estimate
                .set(self.budget.bytes_acquired_on_estimate.get() - self.bytes);
        }
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        self.mark_size_final();
        self.budget.release(self.bytes);
    }
}

impl Future for AcquireFuture {
    type Output = BudgetPermit;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<BudgetPermit> {
        let waiter = self.waiter.as_ref().expect("not polled after completion");
        if !waiter.is_granted.get() {
            *waiter.waker.borrow_mut() = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let bytes = waiter.bytes;
        self.waiter = None;
        Poll::Ready(BudgetPermit {
            budget: Rc::clone(&self.budget),
            bytes,
            is_size_estimated: false,
        })
    }
}

/// A cancelled waiter leaves the queue, and releases any bytes that it was already granted.
impl Drop for AcquireFuture {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        if waiter.is_granted.get() {
            return self.budget.release(waiter.bytes);
        }
        self.budget.waiting.borrow_mut().retain(|other| !Rc::ptr_eq(other, &waiter));
        self.budget.grant_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    fn budget(max: usize) -> Rc<MemoryBudget> {
        MemoryBudget::new(max, Arc::default())
    }

    /// Acquires `bytes` if that is possible without waiting.
    fn try_acquire(budget: &Rc<MemoryBudget>, bytes: usize) -> Option<BudgetPermit> {
        block_on(poll_once(Box::pin(budget.acquire(bytes))))
    }

    #[test]
    fn a_request_above_the_capacity_is_granted_only_while_no_bytes_are_in_use() {
        let budget = budget(100);
        let one = try_acquire(&budget, 60).unwrap();
        let two = try_acquire(&budget, 40).unwrap();
        assert!(try_acquire(&budget, 1).is_none() && try_acquire(&budget, 0).is_none());
        drop(one);
        assert!(try_acquire(&budget, 61).is_none());
        let three = try_acquire(&budget, 60).unwrap();
        drop((two, three));
        assert_eq!(budget.used_bytes.get(), 0);
        assert!(try_acquire(&budget, 1000).is_some(), "an unused budget grants any size");
    }

    #[test]
    fn waiters_are_served_in_order_and_can_be_cancelled() {
        let budget = budget(100);
        let all = try_acquire(&budget, 100).unwrap();
        let mut large = Box::pin(budget.acquire(80));
        let mut gone = Box::pin(budget.acquire(90));
        let mut small = Box::pin(budget.acquire(10));
        assert!(block_on(poll_once(&mut large)).is_none());
        assert!(block_on(poll_once(&mut gone)).is_none());
        assert!(block_on(poll_once(&mut small)).is_none());
        assert!(budget.is_exhausted());
        drop(all);
        assert!(block_on(poll_once(&mut small)).is_none(), "earlier waiters come first");
        let large = block_on(poll_once(&mut large)).expect("enough bytes are free");
        drop(gone);
        let small = block_on(poll_once(&mut small)).expect("no earlier waiter remains");
        assert_eq!(budget.used_bytes.get(), 90);
        drop((large, small));
        assert_eq!((budget.used_bytes.get(), budget.is_exhausted()), (0, false));
        assert_eq!(budget.stats.wait_count.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn bytes_granted_to_a_cancelled_waiter_are_released() {
        let budget = budget(10);
        let all = try_acquire(&budget, 10).unwrap();
        let mut waiting = Box::pin(budget.acquire(5));
        assert!(block_on(poll_once(&mut waiting)).is_none());
        drop(all);
        assert_eq!(budget.used_bytes.get(), 5, "granted, but not yet polled");
        drop(waiting);
        assert_eq!(budget.used_bytes.get(), 0);
    }

    #[test]
    fn setting_the_actual_size_of_an_estimated_permit_releases_or_charges_the_difference() {
        let budget = budget(100);
        let mut one = block_on(budget.acquire_estimated(100));
        let mut waiting = Box::pin(budget.acquire_estimated(100));
        assert!(block_on(poll_once(&mut waiting)).is_none());
        assert!(!budget.is_exhausted(), "an estimated permit does not count");
        one.set_actual_size(30);
        assert!(block_on(poll_once(&mut waiting)).is_none());
        assert!(budget.is_exhausted(), "the actual size counts");
        drop(one);
        let mut two = block_on(poll_once(&mut waiting)).expect("enough bytes are free");
        two.set_actual_size(150);
        assert_eq!(budget.used_bytes.get(), 150, "the excess is charged");
        assert!(try_acquire(&budget, 1).is_none());
        drop(two);
        drop(block_on(budget.acquire_estimated(100)));
        assert_eq!((budget.used_bytes.get(), budget.bytes_acquired_on_estimate.get()), (0, 0));
        assert_eq!(budget.stats.used_bytes.load(Ordering::Relaxed), 0);
    }
}
