//! The memory for batches that exceed a shard's own budgets. All shards share it, because there may
//! not be enough memory for one such batch per shard.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::BudgetStats;

/// How long a poll keeps its reservation without a result, so that a hung read does not block other
/// polls.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The broker's budget for oversized frames and replies. Waiters are served in order.
pub(crate) struct OversizedBudget {
    bytes: usize,
    free: Arc<Semaphore>,
    /// A poll of a batch longer than this needs a reservation from this budget, because the memory
    /// that every poll reserves from its shard's reply budget does not cover it. `None` if memory
    /// is so plentiful that no poll needs a reservation.
    ordinary_batch_max: Option<usize>,
    /// Cloned by each waiting request, so that its reference count is the number of waiters plus
    /// one.
    waiters: Arc<()>,
    /// Cloned by each reservation that is held until a client finishes sending or reading. A
    /// reference count above one shows that such a reservation exists.
    transfers: Arc<()>,
}

/// Bytes of the budget that are reserved while a frame is received or a reply is sent. They are
/// released when this is dropped.
pub(crate) struct Reservation {
    _permit: OwnedSemaphorePermit,
    _transfer: Option<Arc<()>>,
}

/// The memory that a poll has reserved from the [`OversizedBatchBudget`]. If that memory is not
/// available at once, the connection releases its permit from the shard's reply budget, waits for
/// the memory, and repeats the poll.
#[derive(Default)]
pub(crate) struct PollClaim {
    permit: Option<OwnedSemaphorePermit>,
    deferred_bytes: Option<u32>,
}

impl PollClaim {
    pub(crate) fn is_deferred(&self) -> bool {
        self.deferred_bytes.is_some()
    }

    /// Awaits `work`. If that takes longer than [`RESERVATION_TIMEOUT`], releases the reserved
    /// memory and keeps waiting.
    pub(crate) async fn hold_during<T, S: Future<Output = ()>>(
        &mut self,
        work: Pin<&mut impl Future<Output = T>>,
        sleep: impl FnOnce(Duration) -> S,
    ) -> T {
        if self.permit.is_none() {
            return work.await;
        }
        let expiry = Box::pin(async {
            sleep(RESERVATION_TIMEOUT).await;
            self.permit = None;
            std::future::pending().await
        });
        or(work, expiry).await
    }
}

/// A part of a reply that holds a reservation until it is sent.
struct ReservedView {
    view: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedView {
    fn as_ref(&self) -> &[u8] {
        &self.view
    }
}

impl OversizedBudget {
    pub(crate) fn new(bytes: usize, ordinary_batch_max: Option<usize>) -> OversizedBudget {
        OversizedBudget {
            bytes,
            free: Arc::new(Semaphore::new(bytes)),
            ordinary_batch_max,
            waiters: Arc::default(),
            transfers: Arc::default(),
        }
    }

    /// The peak memory of a poll of one long batch: the engine reads it, and returns a copy.
    pub(crate) fn poll_cost(batch_bytes: usize) -> usize {
        2 * batch_bytes
    }

    /// The longest batch that a poll with `reservation` may load.
    pub(crate) fn batch_max(&self, claim: &PollClaim) -> usize {
        let held = claim.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        match self.ordinary_batch_max {
            Some(ordinary) if held < self.bytes => {
                ordinary.max(held / OversizedBudget::poll_cost(1))
            }
            _ => usize::MAX,
        }
    }

    /// True if a batch of `len` bytes exceeds what a poll reserves from its shard's reply budget.
    fn is_oversized(&self, len: usize) -> bool {
        self.ordinary_batch_max.is_some_and(|ordinary| len > ordinary)
    }

    /// Reserves memory to receive a frame. Cancel-safe.
    pub(crate) async fn reserve_for_frame(&self, len: usize, stats: &BudgetStats) -> Reservation {
        let permit = self.acquire(self.permits(len), stats).await;
        Reservation { _permit: permit, _transfer: Some(Arc::clone(&self.transfers)) }
    }

    /// Reserves enough memory to poll a batch of `longest_batch_bytes`. If that memory is not
    /// available at once, records in `reservation` how many bytes to wait for.
    pub(crate) fn reserve_for_poll(&self, claim: &mut PollClaim, longest: usize) {
        let held = std::mem::take(claim).permit;
        if self.is_oversized(longest) {
            let bytes = self.permits(OversizedBudget::poll_cost(longest));
            let held = held.and_then(|mut permit| permit.split(bytes as usize));
            claim.permit =
                held.or_else(|| Arc::clone(&self.free).try_acquire_many_owned(bytes).ok());
            claim.deferred_bytes = claim.permit.is_none().then_some(bytes);
        }
    }

    /// Waits for the memory that `reserve_for_poll` could not reserve at once. Cancel-safe.
    pub(crate) async fn acquire_deferred(&self, claim: &mut PollClaim, stats: &BudgetStats) {
        if let Some(bytes) = claim.deferred_bytes {
            *claim =
                PollClaim { permit: Some(self.acquire(bytes, stats).await), deferred_bytes: None };
        }
    }

    /// Releases a poll's reservation. If the reply in `views` is oversized, as many bytes as it
    /// occupies stay reserved until its last buffer is dropped.
    pub(crate) fn settle(&self, claim: PollClaim, views: &mut [Bytes]) {
        let len = views.iter().map(Bytes::len).sum();
        if self.is_oversized(len)
            && let Some((mut permit, last)) = claim.permit.zip(views.last_mut())
        {
            let permit = permit.split(len).unwrap_or(permit);
            let _reservation =
                Reservation { _permit: permit, _transfer: Some(Arc::clone(&self.transfers)) };
            *last = Bytes::from_owner(ReservedView { view: std::mem::take(last), _reservation });
        }
    }

    /// Whether a request is waiting while a transfer to or from a client holds part of the budget.
    pub(crate) fn is_exhausted(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1 && Arc::strong_count(&self.transfers) > 1
    }

    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.bytes)).expect("a batch has at most 64 MiB")
    }

    async fn acquire(&self, bytes: u32, stats: &BudgetStats) -> OwnedSemaphorePermit {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_many_owned(bytes) {
            return permit;
        }
        stats.waits.fetch_add(1, Relaxed);
        let _waiting = Arc::clone(&self.waiters);
        // Boxed to keep the future of every request small.
        let permit = Box::pin(Arc::clone(&self.free).acquire_many_owned(bytes)).await;
        permit.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once, yield_now};

    use super::*;

    fn claim(budget: &OversizedBudget, longest: usize) -> PollClaim {
        let mut claim = PollClaim::default();
        budget.reserve_for_poll(&mut claim, longest);
        claim
    }

    #[test]
    fn a_hung_poll_loses_its_reservation_after_the_timeout() {
        let budget = OversizedBudget::new(200, Some(10));
        let (mut claim, mut hung) = (claim(&budget, 100), std::future::pending::<()>());
        let mut poll = Box::pin(claim.hold_during(Pin::new(&mut hung), |_| yield_now()));
        for free in [0, 200] {
            assert!(block_on(poll_once(&mut poll)).is_none());
            assert_eq!(budget.free.available_permits(), free);
        }
    }

    #[test]
    fn only_an_oversized_reply_keeps_its_reservation() {
        let (budget, stats) = (OversizedBudget::new(200, Some(10)), BudgetStats::default());
        assert!(claim(&budget, 10).permit.is_none());
        let mut short = [Bytes::from(vec![0; 10])];
        budget.settle(claim(&budget, 100), &mut short);
        assert_eq!(budget.free.available_permits(), 200);

        let mut long = [Bytes::from(vec![0; 90])];
        budget.settle(claim(&budget, 100), &mut long);
        assert_eq!(budget.free.available_permits(), 110);
        let mut deferred = claim(&budget, 90);
        let mut next = Box::pin(budget.acquire_deferred(&mut deferred, &stats));
        assert!(block_on(poll_once(&mut next)).is_none() && budget.is_exhausted());
        drop(long);
        block_on(next);
        assert!(deferred.permit.is_some() && !budget.is_exhausted());
    }
}
