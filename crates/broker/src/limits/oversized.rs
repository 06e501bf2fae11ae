//! Memory for batches that exceed a shard's own budgets. All shards share it: one such batch on each
//! of them might not fit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Told;

/// The broker's budget for oversized frames and replies. Waiters are served in order.
pub(crate) struct Oversized {
    bytes: usize,
    free: Arc<Semaphore>,
    /// The longest batch that a poll's reply memory covers; `None` if any batch fits anyway.
    ordinary_bytes: Option<usize>,
    /// The longest frame or reply of this run, if that is above `ordinary_bytes`.
    longest: AtomicUsize,
    /// Cloned by each request that waits.
    waiters: Arc<()>,
    /// Cloned by each reservation that only a client's progress can release.
    transfers: Arc<()>,
}

/// Bytes of the budget, which are released when this is dropped.
pub(crate) struct Reservation {
    permit: OwnedSemaphorePermit,
    _transfer: Option<Arc<()>>,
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

impl Oversized {
    pub(crate) fn new(bytes: usize, ordinary_bytes: Option<usize>) -> Oversized {
        Oversized {
            bytes,
            free: Arc::new(Semaphore::new(bytes)),
            ordinary_bytes,
            longest: AtomicUsize::new(0),
            waiters: Arc::default(),
            transfers: Arc::default(),
        }
    }

    /// The peak memory of a poll of one long batch: the engine reads it, and returns a copy.
    pub(crate) fn poll_cost(batch_bytes: usize) -> usize {
        2 * batch_bytes
    }

    /// False if there is so much memory that polls never need a reservation.
    pub(crate) fn limits_polls(&self) -> bool {
        self.ordinary_bytes.is_some()
    }

    /// Notes that a batch of `len` bytes may be stored, and returns whether that is oversized for a poll.
    pub(crate) fn observe(&self, len: usize) -> bool {
        let is_oversized = self.ordinary_bytes.is_some_and(|ordinary| len > ordinary);
        if is_oversized {
            self.longest.fetch_max(len, Relaxed);
        }
        is_oversized
    }

    /// Reserves memory to receive a frame. Cancel-safe.
    pub(crate) async fn for_frame(&self, len: usize, stats: &Told) -> Reservation {
        let permit = self.take(len, stats).await;
        Reservation { permit, _transfer: Some(Arc::clone(&self.transfers)) }
    }

    /// Reserves memory for a poll, if it may meet an oversized batch: one that was observed, or another of
    /// up to `unobserved_bytes`. Cancel-safe.
    pub(crate) async fn for_poll(
        &self,
        unobserved_bytes: usize,
        stats: &Told,
    ) -> Option<Reservation> {
        let longest = self.longest.load(Relaxed).max(unobserved_bytes);
        self.ordinary_bytes.filter(|ordinary| longest > *ordinary)?;
        let permit = self.take(Oversized::poll_cost(longest), stats).await;
        Some(Reservation { permit, _transfer: None })
    }

    /// Releases a poll's reservation, except for what an oversized reply occupies until it is sent.
    pub(crate) fn settle(&self, reserved: Option<Reservation>, views: &mut [Bytes]) {
        let len = views.iter().map(Bytes::len).sum();
        if self.observe(len)
            && let Some((Reservation { mut permit, .. }, last)) = reserved.zip(views.last_mut())
        {
            let permit = permit.split(len).unwrap_or(permit);
            let _reservation = Reservation { permit, _transfer: Some(Arc::clone(&self.transfers)) };
            *last = Bytes::from_owner(ReservedView { view: std::mem::take(last), _reservation });
        }
    }

    /// True while a request waits and a client's transfer holds some of the budget.
    pub(crate) fn is_short(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1 && Arc::strong_count(&self.transfers) > 1
    }

    async fn take(&self, bytes: usize, stats: &Told) -> OwnedSemaphorePermit {
        let bytes = u32::try_from(bytes.min(self.bytes)).expect("a batch has at most 64 MiB");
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
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn only_an_oversized_reply_keeps_its_reservation() {
        let (budget, stats) = (Oversized::new(200, Some(10)), Told::default());
        assert!(block_on(budget.for_poll(0, &stats)).is_none());
        let mut short = [Bytes::from(vec![0; 10])];
        budget.settle(block_on(budget.for_poll(100, &stats)), &mut short);
        assert_eq!(budget.free.available_permits(), 200);

        let mut long = [Bytes::from(vec![0; 90])];
        budget.settle(block_on(budget.for_poll(100, &stats)), &mut long);
        assert_eq!(budget.free.available_permits(), 110);
        let mut next = Box::pin(budget.for_poll(0, &stats));
        assert!(block_on(poll_once(&mut next)).is_none() && budget.is_short());
        drop(long);
        assert!(block_on(next).is_some() && !budget.is_short());
    }
}
