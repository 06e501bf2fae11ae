//! The counters that keep a shard's in-flight requests and bytes within its limits.

use std::sync::Arc;

use super::client_budget::{ClientBudget, ClientPermit};
use super::sync::{AtomicU64, AtomicUsize, Ordering};
use super::wait_queue::WaitQueue;

/// The requests that a budget is charged for, and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct InFlight {
    pub(crate) requests: usize,
    pub(crate) bytes: usize,
}

/// Counts and limits the requests and bytes in flight on one shard. It is aligned to avoid false
/// sharing.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Budget {
    requests_in_flight: AtomicUsize,
    bytes_in_flight: AtomicUsize,
    requests_max: usize,
    bytes_max: usize,
    refused_requests: AtomicU64,
    /// The sends that wait for capacity. The first is woken when a request completes, a reply slot
    /// is freed or the mailbox is drained.
    pub(crate) waiters: Arc<WaitQueue>,
}

impl Budget {
    pub(crate) fn new(requests_max: usize, bytes_max: usize) -> Self {
        Budget {
            requests_in_flight: AtomicUsize::new(0),
            bytes_in_flight: AtomicUsize::new(0),
            requests_max,
            bytes_max,
            refused_requests: AtomicU64::new(0),
            waiters: Arc::default(),
        }
    }

    /// Acquires capacity for one request of `bytes` bytes. On failure, nothing is acquired.
    ///
    /// A request larger than the byte limit is accepted when no bytes are in flight. Otherwise it
    /// could never succeed.
    pub(crate) fn try_acquire(&self, bytes: usize) -> bool {
        let taken = try_update_counter(&self.requests_in_flight, |n| {
            (n < self.requests_max).then(|| n + 1)
        }) && {
            let fits = try_update_counter(&self.bytes_in_flight, |n| {
                let sum = n.checked_add(bytes)?;
                (sum <= self.bytes_max || n == 0).then_some(sum)
            });
            if !fits {
                self.requests_in_flight.fetch_sub(1, Ordering::Relaxed);
            }
            fits
        };
        if !taken {
            self.refused_requests.fetch_add(1, Ordering::Relaxed);
        }
        taken
    }

    /// Whether a new request of `bytes` would exceed a limit, counting both in-flight and waiting
    /// requests.
    fn is_full_for(&self, bytes: usize) -> bool {
        let reserved = self.waiters.reserved_capacity();
        let in_flight = self.in_flight();
        let used = in_flight.bytes.saturating_add(reserved.bytes);
        in_flight.requests + reserved.requests >= self.requests_max
            || (used > 0 && used.saturating_add(bytes) > self.bytes_max)
    }

    /// Releases the capacity that [`Budget::try_acquire`] acquired.
    pub(crate) fn release(&self, bytes: usize) {
        self.requests_in_flight.fetch_sub(1, Ordering::SeqCst);
        self.bytes_in_flight.fetch_sub(bytes, Ordering::SeqCst);
    }

    pub(crate) fn in_flight(&self) -> InFlight {
        InFlight {
            requests: self.requests_in_flight.load(Ordering::Relaxed),
            bytes: self.bytes_in_flight.load(Ordering::Relaxed),
        }
    }

    /// The number of requests that were refused for lack of capacity.
    pub(crate) fn refused_requests(&self) -> u64 {
        self.refused_requests.load(Ordering::Relaxed)
    }
}

/// Applies `next` to `counter`, and returns whether it succeeded. The counters guard no other
/// memory, so relaxed ordering is enough.
fn try_update_counter(counter: &AtomicUsize, next: impl FnMut(usize) -> Option<usize>) -> bool {
    counter.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
}

/// A client's budget, and the index of the shard that it calls.
pub(crate) type ClientBudgetAndShardIndex<'a> = (&'a ClientBudget, usize);

/// The capacity that one request holds in the shard's and the client's budgets. It is released on
/// drop.
#[derive(Debug)]
pub(crate) struct Permit {
    shard_budget: Arc<Budget>,
    client_permit: Option<ClientPermit>,
    /// `None` once the capacity is returned.
    unreleased_bytes: Option<usize>,
}

impl Permit {
    /// Charges a request of `bytes` bytes to the shard and, if there is one, to the client.
    pub(crate) fn take(
        shard: &Arc<Budget>,
        client: Option<ClientBudgetAndShardIndex<'_>>,
        bytes: usize,
    ) -> Option<Self> {
        if shard.is_full_for(bytes) {
            shard.refused_requests.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let mut client = match client {
            Some((budget, index)) => Some(budget.take(index, bytes)?),
            None => None,
        };
        Permit::take_ignoring_waiters(shard, &mut client, bytes).or_else(|| {
            // The failed attempt was briefly counted against the budget, which may have made the
            // first waiter's attempt fail too. Wake that waiter so that it retries.
            shard.waiters.wake_first();
            None
        })
    }

    /// Charges a request of `bytes` bytes to the shard's budget, even if waiting sends have
    /// reserved that capacity. On success, the client's permit moves from `client` into the
    /// returned permit.
    pub(crate) fn take_ignoring_waiters(
        shard: &Arc<Budget>,
        client: &mut Option<ClientPermit>,
        bytes: usize,
    ) -> Option<Self> {
        shard.try_acquire(bytes).then(|| Permit {
            shard_budget: Arc::clone(shard),
            client_permit: client.take(),
            unreleased_bytes: Some(bytes),
        })
    }

    /// Releases the capacity. Waiters are woken only on drop, so this may be called under a lock.
    pub(crate) fn release(&mut self) {
        self.unreleased_bytes.take().into_iter().for_each(|bytes| self.shard_budget.release(bytes));
        self.client_permit.iter_mut().for_each(ClientPermit::release);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
        self.shard_budget.waiters.wake_first();
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;

    #[test]
    fn both_limits_are_enforced_and_a_refused_request_holds_no_capacity() {
        let budget = Budget::new(2, 100);
        assert!(budget.try_acquire(60));
        assert!(!budget.try_acquire(41), "exceeds the byte limit");
        assert_eq!(budget.in_flight(), InFlight { requests: 1, bytes: 60 });
        assert!(budget.try_acquire(40));
        assert!(!budget.try_acquire(0), "exceeds the request limit");
        assert_eq!(
            (budget.in_flight(), budget.refused_requests()),
            (InFlight { requests: 2, bytes: 100 }, 2)
        );
        budget.release(60);
        budget.release(40);
        assert_eq!(budget.in_flight(), InFlight::default());
    }

    #[test]
    fn an_oversized_request_is_accepted_only_when_no_bytes_are_in_flight() {
        let budget = Budget::new(10, 100);
        assert!(budget.try_acquire(1000));
        assert!(!budget.try_acquire(1));
        budget.release(1000);
        assert!(budget.try_acquire(1));
        assert!(!budget.try_acquire(1000), "it waits until nothing is in flight");
        assert!(!budget.try_acquire(usize::MAX));
    }

    #[test]
    fn a_permit_charges_both_the_shard_and_the_client_budget_or_neither() {
        let shard = Arc::new(Budget::new(1, 100));
        let client = ClientBudget::new(9, 900, 1);
        let permit = Permit::take(&shard, Some((&client, 0)), 70).unwrap();
        assert_eq!(
            (shard.in_flight(), client.in_flight()),
            (InFlight { requests: 1, bytes: 70 }, InFlight { requests: 1, bytes: 70 })
        );
        assert!(Permit::take(&shard, Some((&client, 0)), 1).is_none());
        assert_eq!(
            (shard.in_flight(), client.in_flight()),
            (InFlight { requests: 1, bytes: 70 }, InFlight { requests: 1, bytes: 70 })
        );
        drop(permit);
        assert_eq!(
            (shard.in_flight(), client.in_flight()),
            (InFlight::default(), InFlight::default())
        );
        drop(Permit::take(&shard, None, 100).unwrap());
        assert_eq!(shard.in_flight(), InFlight::default());
    }

    #[test]
    fn concurrent_threads_never_exceed_the_limit() {
        let budget = Arc::new(Budget::new(3, 30));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20_000 {
                        if budget.try_acquire(10) {
                            let InFlight { requests, bytes } = budget.in_flight();
                            assert!(requests <= 3 && bytes <= 30, "{requests} {bytes}");
                            budget.release(10);
                        }
                    }
                });
            }
        });
        assert_eq!(budget.in_flight(), InFlight::default());
    }
}
