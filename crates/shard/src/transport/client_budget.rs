//! A client's limit on requests and bytes in flight, divided so that shards share no counter.
//!
//! Each shard has a share of the unused capacity. A request takes from the share of its shard and
//! returns to it. Only a share that runs out takes from the others, so capacity moves to where the
//! load is, and the limit stays exact.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, PoisonError};

use super::budget::InFlight;
use super::sync::{AtomicBool, AtomicUsize, Mutex};
use super::wait_queue::{ReservedCapacity, WaitQueue};

/// The maximum number of shares into which a client's budget is divided, which bounds the memory
/// per client. With more shards than this, several shards use the same share.
const SHARD_SHARES_MAX: usize = 64;

/// The budget of a client and its clones. The alignment avoids false sharing with the `Arc`'s
/// reference count.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct ClientBudget {
    /// The length is a power of two.
    shard_shares: Box<[Arc<ShardShare>]>,
    requests_max: usize,
    bytes_max: usize,
    /// Held while capacity moves between shares.
    rebalance_lock: Mutex<()>,
    /// Set while one share collects capacity from the others, so that new requests wait until that
    /// is done. The shares are read one by one, so a caller that alternates between shards could
    /// otherwise appear to hold capacity in several of them, and a request would be refused below
    /// the limit.
    is_rebalancing: AtomicBool,
}

/// One shard's share of the client's unused capacity. It is aligned to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
struct ShardShare {
    available_requests: AtomicUsize,
    available_bytes: AtomicUsize,
    /// The number of bytes by which an oversized request in flight exceeds the client's whole
    /// limit.
    bytes_over_limit: AtomicUsize,
    /// The sends to this shard that wait for capacity. Only the first in the queue tries to acquire
    /// it.
    send_queue: Arc<WaitQueue>,
    /// The sends to any shard that wait for the client's capacity. All shares point to the same
    /// queue.
    client_wide_waiters: Arc<WaitQueue>,
}

/// One request's part of a [`ClientBudget`], returned when dropped.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    share: Arc<ShardShare>,
    bytes: usize,
    exceeds_byte_limit: bool,
    is_released: bool,
}

impl ClientBudget {
    pub(crate) fn new(requests_max: usize, bytes_max: usize, shards: usize) -> Self {
        let bytes_max = bytes_max.max(1);
        let count = shards.next_power_of_two().min(SHARD_SHARES_MAX);
        let waiters = Arc::default();
        let share = |index| {
            let part =
                |all: usize| AtomicUsize::new(all / count + usize::from(index < all % count));
            Arc::new(ShardShare {
                available_requests: part(requests_max),
                available_bytes: part(bytes_max),
                bytes_over_limit: 0.into(),
                send_queue: Arc::default(),
                client_wide_waiters: Arc::clone(&waiters),
            })
        };
        ClientBudget {
            shard_shares: (0..count).map(share).collect(),
            requests_max,
            bytes_max,
            rebalance_lock: Mutex::new(()),
            is_rebalancing: AtomicBool::new(false),
        }
    }

    /// Charges a request of `len` bytes to `shard`, or returns `None` if the client is at a limit.
    /// A request larger than the limit takes all of it, so it is accepted only when no bytes are in
    /// flight.
    pub(crate) fn take(&self, shard: usize, len: usize) -> Option<ClientPermit> {
        // Appends (`len > 0`) may not use the capacity that waiting sends have reserved. Other
        // requests may, because a busy producer would otherwise starve the polls of the same
        // client.
        let reserved =
            if len > 0 { self.waiters().reserved_capacity() } else { ReservedCapacity::default() };
        self.take_leaving_reserved_capacity(shard, len, reserved)
    }

    /// As [`ClientBudget::take`], but waits for its turn and for the capacity.
    pub(crate) async fn acquire(&self, shard: usize, len: usize) -> ClientPermit {
        self.waiters()
            .join(len)
            .wait_for_turn_and_acquire(|| {
                self.take_leaving_reserved_capacity(shard, len, ReservedCapacity::default())
            })
            .await
    }

    fn take_leaving_reserved_capacity(
        &self,
        shard: usize,
        len: usize,
        reserved: ReservedCapacity,
    ) -> Option<ClientPermit> {
        let index = shard & (self.shard_shares.len() - 1);
        let share = &self.shard_shares[index];
        let bytes = len.min(self.bytes_max);
        if !self.try_take_from_share(index, 1, reserved.requests, |share| &share.available_requests)
        {
            return None;
        }
        if bytes > 0
            && !self
                .try_take_from_share(index, bytes, reserved.bytes, |share| &share.available_bytes)
        {
            share.available_requests.fetch_add(1, SeqCst);
            return None;
        }
        let is_oversized = len > bytes;
        if is_oversized {
            share.bytes_over_limit.store(len - bytes, SeqCst);
        }
        Some(ClientPermit {
            share: Arc::clone(share),
            bytes,
            exceeds_byte_limit: is_oversized,
            is_released: false,
        })
    }

    /// The queue of appends that wait to be sent to `shard`.
    pub(crate) fn send_queue(&self, shard: usize) -> &Arc<WaitQueue> {
        &self.shard_shares[shard & (self.shard_shares.len() - 1)].send_queue
    }

    fn waiters(&self) -> &Arc<WaitQueue> {
        &self.shard_shares[0].client_wide_waiters
    }

    pub(crate) fn in_flight(&self) -> InFlight {
        let _transfer = self.rebalance_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let limit = InFlight { requests: self.requests_max, bytes: self.bytes_max };
        self.shard_shares.iter().fold(limit, |InFlight { requests, bytes }, share| {
            let bytes =
                bytes - share.available_bytes.load(SeqCst) + share.bytes_over_limit.load(SeqCst);
            InFlight { requests: requests - share.available_requests.load(SeqCst), bytes }
        })
    }

    /// Takes `amount` from a counter of share `index`, refilling it from the other shares if
    /// necessary. Returns false if that would leave less than `reserved`.
    fn try_take_from_share(
        &self,
        index: usize,
        amount: usize,
        reserved: usize,
        counter: impl Fn(&ShardShare) -> &AtomicUsize,
    ) -> bool {
        let own = counter(&self.shard_shares[index]);
        if reserved == 0
            && !self.is_rebalancing.load(SeqCst)
            && own.fetch_update(SeqCst, SeqCst, |unused| unused.checked_sub(amount)).is_ok()
        {
            return true;
        }
        let _transfer = self.rebalance_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut gathered = own.swap(0, SeqCst);
        let needed = amount + reserved;
        if gathered < needed {
            self.is_rebalancing.store(true, SeqCst);
            for share in self.shard_shares[index..].iter().chain(&self.shard_shares[..index]) {
                // Take at least half of the other share, so that transfers stay rare.
                let part = |unused: usize| (needed - gathered).max(unused / 2).min(unused);
                let rest = |unused| (unused > 0).then(|| unused - part(unused));
                gathered += counter(share).fetch_update(SeqCst, SeqCst, rest).map_or(0, part);
                if gathered >= needed {
                    break;
                }
            }
            self.is_rebalancing.store(false, SeqCst);
        }
        own.fetch_add(if gathered >= needed { gathered - amount } else { gathered }, SeqCst);
        gathered >= needed
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        self.release();
        self.share.client_wide_waiters.wake_first();
    }
}

impl ClientPermit {
    /// Releases the capacity, at most once, without waking waiters.
    pub(crate) fn release(&mut self) {
        if std::mem::replace(&mut self.is_released, true) {
            return;
        }
        if self.exceeds_byte_limit {
            self.share.bytes_over_limit.store(0, SeqCst);
        }
        self.share.available_bytes.fetch_add(self.bytes, SeqCst);
        self.share.available_requests.fetch_add(1, SeqCst);
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_charged_only_to_its_shards_share_of_the_client_budget() {
        let budget = ClientBudget::new(40, 400, 4);
        let _charge = budget.take(2, 30).unwrap();
        let state = |share: &Arc<ShardShare>| {
            (
                share.available_requests.load(SeqCst),
                share.available_bytes.load(SeqCst),
                Arc::strong_count(share),
            )
        };
        let states: Vec<_> = budget.shard_shares.iter().map(state).collect();
        assert_eq!(states, [(10, 100, 1), (10, 100, 1), (9, 70, 2), (10, 100, 1)]);
    }

    #[test]
    fn any_shard_can_use_exactly_the_whole_limit() {
        let budget = ClientBudget::new(10, 100, 100);
        for shard in 0..100 {
            for (len, count) in [(0, 10), (7, 10), (25, 4), (51, 1), (1000, 1)] {
                let held: Vec<_> = (0..20).filter_map(|_| budget.take(shard, len)).collect();
                assert_eq!(
                    (held.len(), budget.in_flight()),
                    (count, InFlight { requests: count, bytes: count * len })
                );
                assert!(budget.take(shard + 1, len).is_none());
            }
        }
        let _small = budget.take(0, 1).unwrap();
        assert!(budget.take(1, usize::MAX).is_none());
        assert_eq!(budget.in_flight(), InFlight { requests: 1, bytes: 1 });
    }

    #[test]
    fn concurrent_requests_are_refused_only_above_the_limit() {
        for threads in [3, 6] {
            let budget = ClientBudget::new(3, 30, 8);
            let held = AtomicUsize::new(0);
            let work = || {
                for shard in 0..50_000 {
                    let Some(_charge) = budget.take(shard, 10) else {
                        assert!(threads > 3, "refused below the limit");
                        continue;
                    };
                    assert!(held.fetch_add(1, SeqCst) < 3);
                    held.fetch_sub(1, SeqCst);
                }
            };
            std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
            assert_eq!(budget.in_flight(), InFlight::default());
        }
    }
}
