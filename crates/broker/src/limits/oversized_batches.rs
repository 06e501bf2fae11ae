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
const POLL_RESERVATION_HOLD_TIME_MAX: Duration = Duration::from_secs(10);

/// The broker's budget for oversized frames and replies. Waiters are served in order.
pub(crate) struct OversizedBatchBudget {
    capacity_bytes: usize,
    available_bytes: Arc<Semaphore>,
    /// A poll of a batch longer than this needs a reservation from this budget, because the memory
    /// that every poll reserves from its shard's reply budget does not cover it. `None` if memory
    /// is so plentiful that no poll needs a reservation.
    oversized_threshold_bytes: Option<usize>,
    /// Cloned by each waiting request, so that its reference count is the number of waiters plus
    /// one.
    waiter_refcount: Arc<()>,
    /// Cloned by each reservation that is held until a client finishes sending or reading. A
    /// reference count above one shows that such a reservation exists.
    transfers_in_flight_refcount: Arc<()>,
}

/// Bytes of the budget that are reserved while a frame is received or a reply is sent. They are
/// released when this is dropped.
pub(crate) struct SocketTransferReservation {
    _permit: OwnedSemaphorePermit,
    _refcount_guard: Option<Arc<()>>,
}

/// The memory that a poll has reserved from the [`OversizedBatchBudget`]. If that memory is not
/// available at once, the connection releases its permit from the shard's reply budget, waits for
/// the memory, and repeats the poll.
#[derive(Default)]
pub(crate) struct PollMemoryReservation {
    permit: Option<OwnedSemaphorePermit>,
    bytes_to_wait_for: Option<u32>,
}

impl PollMemoryReservation {
    pub(crate) fn must_wait_for_memory(&self) -> bool {
        self.bytes_to_wait_for.is_some()
    }

    /// Awaits `work`. If that takes longer than [`POLL_RESERVATION_HOLD_TIME_MAX`], releases the
    /// reserved memory and keeps waiting.
    pub(crate) async fn hold_until_done_or_timeout<T, S: Future<Output = ()>>(
        &mut self,
        work: Pin<&mut impl Future<Output = T>>,
        sleep: impl FnOnce(Duration) -> S,
    ) -> T {
        if self.permit.is_none() {
            return work.await;
        }
        let expiry = Box::pin(async {
            sleep(POLL_RESERVATION_HOLD_TIME_MAX).await;
            self.permit = None;
            std::future::pending().await
        });
        or(work, expiry).await
    }
}

/// A part of a reply that holds a reservation until it is sent.
struct BufferWithReservation {
    buffer: Bytes,
    _reservation: SocketTransferReservation,
}

impl AsRef<[u8]> for BufferWithReservation {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl OversizedBatchBudget {
    pub(crate) fn new(bytes: usize, ordinary_batch_max: Option<usize>) -> OversizedBatchBudget {
        OversizedBatchBudget {
            capacity_bytes: bytes,
            available_bytes: Arc::new(Semaphore::new(bytes)),
            oversized_threshold_bytes: ordinary_batch_max,
            waiter_refcount: Arc::default(),
            transfers_in_flight_refcount: Arc::default(),
        }
    }

    /// The peak memory of a poll of one long batch: the engine reads it, and returns a copy.
    pub(crate) fn peak_poll_memory(batch_bytes: usize) -> usize {
        2 * batch_bytes
    }

    /// The longest batch that a poll with `reservation` may load.
    pub(crate) fn max_pollable_batch_bytes(&self, reservation: &PollMemoryReservation) -> usize {
        let reserved_bytes =
            reservation.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        match self.oversized_threshold_bytes {
            Some(ordinary) if reserved_bytes < self.capacity_bytes => {
                ordinary.max(reserved_bytes / OversizedBatchBudget::peak_poll_memory(1))
            }
            _ => usize::MAX,
        }
    }

    /// True if a batch of `len` bytes exceeds what a poll reserves from its shard's reply budget.
    fn is_oversized(&self, len: usize) -> bool {
        self.oversized_threshold_bytes.is_some_and(|ordinary| len > ordinary)
    }

    /// Reserves memory to receive a frame. Cancel-safe.
    pub(crate) async fn reserve_for_frame(
        &self,
        len: usize,
        stats: &BudgetStats,
    ) -> SocketTransferReservation {
        let permit = self.acquire(self.permits_for_bytes(len), stats).await;
        SocketTransferReservation {
            _permit: permit,
            _refcount_guard: Some(Arc::clone(&self.transfers_in_flight_refcount)),
        }
    }

    /// Reserves enough memory to poll a batch of `longest_batch_bytes`. If that memory is not
    /// available at once, records in `reservation` how many bytes to wait for.
    pub(crate) fn reserve_for_poll(
        &self,
        reservation: &mut PollMemoryReservation,
        longest_batch_bytes: usize,
    ) {
        let held = std::mem::take(reservation).permit;
        if self.is_oversized(longest_batch_bytes) {
            let bytes =
                self.permits_for_bytes(OversizedBatchBudget::peak_poll_memory(longest_batch_bytes));
            let held = held.and_then(|mut permit| permit.split(bytes as usize));
            reservation.permit = held
                .or_else(|| Arc::clone(&self.available_bytes).try_acquire_many_owned(bytes).ok());
            reservation.bytes_to_wait_for = reservation.permit.is_none().then_some(bytes);
        }
    }

    /// Waits for the memory that `reserve_for_poll` could not reserve at once. Cancel-safe.
    pub(crate) async fn wait_for_poll_memory(
        &self,
        reservation: &mut PollMemoryReservation,
        stats: &BudgetStats,
    ) {
        if let Some(bytes) = reservation.bytes_to_wait_for {
            *reservation = PollMemoryReservation {
                permit: Some(self.acquire(bytes, stats).await),
                bytes_to_wait_for: None,
            };
        }
    }

    /// Releases a poll's reservation. If the reply in `views` is oversized, as many bytes as it
    /// occupies stay reserved until its last buffer is dropped.
    pub(crate) fn release_or_attach_to_reply(
        &self,
        reservation: PollMemoryReservation,
        views: &mut [Bytes],
    ) {
        let len = views.iter().map(Bytes::len).sum();
        if self.is_oversized(len)
            && let Some((mut permit, last)) = reservation.permit.zip(views.last_mut())
        {
            let permit = permit.split(len).unwrap_or(permit);
            let _reservation = SocketTransferReservation {
                _permit: permit,
                _refcount_guard: Some(Arc::clone(&self.transfers_in_flight_refcount)),
            };
            *last = Bytes::from_owner(BufferWithReservation {
                buffer: std::mem::take(last),
                _reservation,
            });
        }
    }

    /// Whether a request is waiting while a transfer to or from a client holds part of the budget.
    pub(crate) fn is_exhausted(&self) -> bool {
        Arc::strong_count(&self.waiter_refcount) > 1
            && Arc::strong_count(&self.transfers_in_flight_refcount) > 1
    }

    fn permits_for_bytes(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.capacity_bytes)).expect("a batch has at most 64 MiB")
    }

    async fn acquire(&self, bytes: u32, stats: &BudgetStats) -> OwnedSemaphorePermit {
        if let Ok(permit) = Arc::clone(&self.available_bytes).try_acquire_many_owned(bytes) {
            return permit;
        }
        stats.wait_count.fetch_add(1, Relaxed);
        let _waiting = Arc::clone(&self.waiter_refcount);
        // Boxed to keep the future of every request small.
        let permit = Box::pin(Arc::clone(&self.available_bytes).acquire_many_owned(bytes)).await;
        permit.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once, yield_now};

    use super::*;

    fn poll_reservation_for(
        budget: &OversizedBatchBudget,
        longest: usize,
    ) -> PollMemoryReservation {
        let mut claim = PollMemoryReservation::default();
        budget.reserve_for_poll(&mut claim, longest);
        claim
    }

    #[test]
    fn a_hung_poll_loses_its_reservation_after_the_timeout() {
        let budget = OversizedBatchBudget::new(200, Some(10));
        let mut claim = poll_reservation_for(&budget, 100);
        let mut hung = std::future::pending::<()>();
        let mut poll =
            Box::pin(claim.hold_until_done_or_timeout(Pin::new(&mut hung), |_| yield_now()));
        for free in [0, 200] {
            assert!(block_on(poll_once(&mut poll)).is_none());
            assert_eq!(budget.available_bytes.available_permits(), free);
        }
    }

    #[test]
    fn memory_stays_reserved_after_a_poll_only_if_the_reply_is_oversized() {
        let budget = OversizedBatchBudget::new(200, Some(10));
        let stats = BudgetStats::default();
        assert!(poll_reservation_for(&budget, 10).permit.is_none());
        let mut short = [Bytes::from(vec![0; 10])];
        budget.release_or_attach_to_reply(poll_reservation_for(&budget, 100), &mut short);
        assert_eq!(budget.available_bytes.available_permits(), 200);

        let mut long = [Bytes::from(vec![0; 90])];
        budget.release_or_attach_to_reply(poll_reservation_for(&budget, 100), &mut long);
        assert_eq!(budget.available_bytes.available_permits(), 110);
        let mut deferred = poll_reservation_for(&budget, 90);
        let mut next = Box::pin(budget.wait_for_poll_memory(&mut deferred, &stats));
        assert!(block_on(poll_once(&mut next)).is_none() && budget.is_exhausted());
        drop(long);
        block_on(next);
        assert!(deferred.permit.is_some() && !budget.is_exhausted());
    }
}
