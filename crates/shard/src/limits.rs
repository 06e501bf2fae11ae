//! Limits fixed at open, and the counters that hold requests and bytes in flight below them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::client_budget::{Charge, ClientBudget};
use crate::transport::wait_queue::WaitQueue;

/// What one shard takes in before it answers `Busy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardLimits {
    /// Requests that wait in the mailbox. Default 4096.
    pub mailbox_requests: usize,
    /// Appends not answered yet, of all clients. Default 8192.
    pub appends_in_flight: usize,
    /// Bytes of them. An append is always taken when none is in flight, however long. Default
    /// 256 MiB.
    pub append_bytes_in_flight: usize,
    /// Polls not answered yet, of all clients. Default 8192.
    pub polls_in_flight: usize,
    /// Most bytes one poll gets, whatever it asks for (one batch may be longer). Default 8 MiB.
    pub poll_bytes: usize,
    /// Requests that the shard hands out before it lets other tasks and I/O run. Default 64.
    pub run_requests: usize,
    /// Bytes of batches that the shard copies before it turns to its I/O (one batch may be longer):
    /// a copy holds up the device's next write. Default 256 KiB.
    pub run_bytes: usize,
    /// Partitions that are opened or closed side by side. Default 64.
    pub openings: usize,
}

impl Default for ShardLimits {
    fn default() -> Self {
        ShardLimits {
            mailbox_requests: 4096,
            appends_in_flight: 8192,
            append_bytes_in_flight: 256 << 20,
            polls_in_flight: 8192,
            poll_bytes: 8 << 20,
            run_requests: 64,
            run_bytes: 256 << 10,
            openings: 64,
        }
    }
}

/// What one client has in flight, on all shards together, before it is answered `Busy`. Clones of
/// a client share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientLimits {
    /// Requests not answered yet. Default 4096.
    pub requests_in_flight: usize,
    /// Bytes of appends not answered yet. An append is always taken when none is in flight,
    /// however long. Default 128 MiB.
    pub bytes_in_flight: usize,
}

impl Default for ClientLimits {
    fn default() -> Self {
        ClientLimits { requests_in_flight: 4096, bytes_in_flight: 128 << 20 }
    }
}

impl ClientLimits {
    /// Multiplies the limits that are at their defaults by the number of shards.
    #[must_use]
    pub fn scaled(self, shards: usize) -> Self {
        let default = ClientLimits::default();
        let scale = |value: usize, default| {
            if value == default { value.saturating_mul(shards) } else { value }
        };
        ClientLimits {
            requests_in_flight: scale(self.requests_in_flight, default.requests_in_flight),
            bytes_in_flight: scale(self.bytes_in_flight, default.bytes_in_flight),
        }
    }
}

/// Requests and bytes in flight on one shard, below a limit of each. On cache lines of its own.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Budget {
    requests: AtomicUsize,
    bytes: AtomicUsize,
    requests_max: usize,
    bytes_max: usize,
    refused: AtomicU64,
    /// Woken when a request completes, the mailbox gets room, or the shard ends.
    pub(crate) released: WaitQueue,
}

impl Budget {
    pub(crate) fn new(requests_max: usize, bytes_max: usize) -> Self {
        Budget {
            requests: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            requests_max,
            bytes_max,
            refused: AtomicU64::new(0),
            released: WaitQueue::default(),
        }
    }

    /// Takes one request of `bytes` bytes, all of it or nothing.
    ///
    /// A request longer than the limit is taken when no bytes are in flight: it would be refused
    /// for ever otherwise.
    pub(crate) fn take(&self, bytes: usize) -> bool {
        let taken = add(&self.requests, |n| (n < self.requests_max).then(|| n + 1)) && {
            let fits = add(&self.bytes, |n| {
                let sum = n.checked_add(bytes)?;
                (sum <= self.bytes_max || n == 0).then_some(sum)
            });
            if !fits {
                self.requests.fetch_sub(1, Ordering::Relaxed);
            }
            fits
        };
        if !taken {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        taken
    }

    fn is_full_for(&self, bytes: usize) -> bool {
        let (requests, used) = self.in_flight();
        requests >= self.requests_max
            || (used > 0 && used.checked_add(bytes).is_none_or(|sum| sum > self.bytes_max))
    }

    /// Gives back what [`Budget::take`] took.
    pub(crate) fn give(&self, bytes: usize) {
        self.requests.fetch_sub(1, Ordering::SeqCst);
        self.bytes.fetch_sub(bytes, Ordering::SeqCst);
    }

    /// Requests and bytes in flight now.
    pub(crate) fn in_flight(&self) -> (usize, usize) {
        (self.requests.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    /// Requests that found no room.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

/// The counters order nothing but themselves, so relaxed is enough.
fn add(counter: &AtomicUsize, next: impl FnMut(usize) -> Option<usize>) -> bool {
    counter.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
}

/// A client's budget, and the number of the shard that it calls.
pub(crate) type Caller<'a> = (&'a ClientBudget, usize);

/// One request's share of two budgets, given back when dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    shard: Arc<Budget>,
    client: Option<Charge>,
    /// `None` once the capacity is returned.
    bytes: Option<usize>,
}

impl Permit {
    /// Charges a request of `bytes` bytes to the shard and, if there is one, to the client.
    pub(crate) fn take(
        shard: &Arc<Budget>,
        client: Option<Caller<'_>>,
        bytes: usize,
    ) -> Option<Self> {
        // Checked first, so that a waiting send does not wake itself by the rollback below.
        if shard.is_full_for(bytes) {
            shard.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let client = match client {
            Some((budget, index)) => Some(budget.take(index, bytes)?),
            None => None,
        };
        let bytes = shard.take(bytes).then_some(bytes);
        // After a lost race the drop wakes those who found the client's charge in their way.
        Some(Permit { shard: Arc::clone(shard), client, bytes }).filter(|_| bytes.is_some())
    }

    /// Returns the capacity. Waiters are woken only by the drop, so this may be called under a lock.
    pub(crate) fn give_back(&mut self) {
        self.bytes.take().into_iter().for_each(|bytes| self.shard.give(bytes));
        self.client.iter_mut().for_each(Charge::give_back);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.give_back();
        self.shard.released.wake_all();
        self.client.iter().for_each(Charge::wake_waiters);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_limits_hold_and_what_is_refused_takes_nothing() {
        let budget = Budget::new(2, 100);
        assert!(budget.take(60));
        assert!(!budget.take(41), "bytes are over");
        assert_eq!(budget.in_flight(), (1, 60));
        assert!(budget.take(40));
        assert!(!budget.take(0), "requests are over");
        assert_eq!((budget.in_flight(), budget.refused()), ((2, 100), 2));
        budget.give(60);
        budget.give(40);
        assert_eq!(budget.in_flight(), (0, 0));
    }

    #[test]
    fn a_request_over_the_limit_passes_alone() {
        let budget = Budget::new(10, 100);
        assert!(budget.take(1000));
        assert!(!budget.take(1));
        budget.give(1000);
        assert!(budget.take(1));
        assert!(!budget.take(1000), "it waits until nothing is in flight");
        assert!(!budget.take(usize::MAX));
    }

    #[test]
    fn a_permit_is_whole_or_not_at_all() {
        let (shard, client) = (Arc::new(Budget::new(1, 100)), ClientBudget::new(9, 900, 1));
        let permit = Permit::take(&shard, Some((&client, 0)), 70).unwrap();
        assert_eq!((shard.in_flight(), client.in_flight()), ((1, 70), (1, 70)));
        assert!(Permit::take(&shard, Some((&client, 0)), 1).is_none());
        assert_eq!((shard.in_flight(), client.in_flight()), ((1, 70), (1, 70)));
        drop(permit);
        assert_eq!((shard.in_flight(), client.in_flight()), ((0, 0), (0, 0)));
        drop(Permit::take(&shard, None, 100).unwrap());
        assert_eq!(shard.in_flight(), (0, 0));
    }

    #[test]
    fn threads_never_pass_the_limit() {
        let budget = Arc::new(Budget::new(3, 30));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20_000 {
                        if budget.take(10) {
                            let (requests, bytes) = budget.in_flight();
                            assert!(requests <= 3 && bytes <= 30, "{requests} {bytes}");
                            budget.give(10);
                        }
                    }
                });
            }
        });
        assert_eq!(budget.in_flight(), (0, 0));
    }
}
