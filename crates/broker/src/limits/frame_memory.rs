//! The memory for a shard's request frames. It has two budgets, so that small frames, which most
//! clients send, never wait for large ones.

use std::sync::Arc;

use super::buffers::{BufferPool, RequestBodyReservation};
use super::{BudgetStats, MemoryBudget, SMALL_BODY_BYTES_MAX};

/// The pool for bodies up to [`SMALL_BODY_BYTES_MAX`] gets a quarter of the shard's frame memory.
const SMALL_POOL_SIZE_DIVISOR: usize = 4;

/// The budgets and buffers for small and large request bodies.
pub(crate) struct FrameMemory {
    small_body_pool: BufferPool,
    large_body_pool: BufferPool,
}

impl FrameMemory {
    /// Creates budgets of `max` bytes in total. A body that is larger than its whole budget is
    /// admitted once no other body uses that budget.
    pub(crate) fn new(max: usize, stats: &Arc<BudgetStats>) -> FrameMemory {
        let small = max / SMALL_POOL_SIZE_DIVISOR;
        let part = |max| BufferPool::new(MemoryBudget::new(max, Arc::clone(stats)));
        FrameMemory { small_body_pool: part(small), large_body_pool: part(max - small) }
    }

    /// Waits until there is memory for a body of `len` bytes. Cancel-safe.
    pub(crate) async fn reserve(&self, len: usize) -> RequestBodyReservation<'_> {
        let part =
            if len <= SMALL_BODY_BYTES_MAX { &self.small_body_pool } else { &self.large_body_pool };
        part.reserve(len).await
    }

    /// Frees the buffers that have not been used since the previous call.
    pub(crate) fn free_idle(&self) {
        self.small_body_pool.free_idle();
        self.large_body_pool.free_idle();
    }

    /// True if a body of `len` bytes exceeds this shard's memory for large frames.
    pub(crate) fn is_oversized(&self, len: usize) -> bool {
        len > self.large_body_pool.budget.capacity_bytes().max(SMALL_BODY_BYTES_MAX)
    }

    /// Whether a request is waiting for memory that other connections hold.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.small_body_pool.budget.is_exhausted() || self.large_body_pool.budget.is_exhausted()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use futures_lite::future::{block_on, poll_once};

    use super::*;
    use crate::limits::UNBUDGETED_BODY_BYTES_MAX;

    #[test]
    fn small_and_large_frames_wait_for_separate_budgets() {
        let stats = Arc::default();
        let max = 8 * SMALL_BODY_BYTES_MAX;
        let frames = FrameMemory::new(max, &stats);
        let take = |len| block_on(poll_once(Box::pin(frames.reserve(len))));
        let small = [(); 2].map(|()| take(SMALL_BODY_BYTES_MAX).expect("two fit"));
        let large = [(); 3].map(|()| take(2 * SMALL_BODY_BYTES_MAX).expect("three fit"));
        assert_eq!(stats.used_bytes.load(Ordering::Relaxed), max as u64);
        let mut more = Box::pin(frames.reserve(UNBUDGETED_BODY_BYTES_MAX + 1));
        assert!(block_on(poll_once(&mut more)).is_none() && frames.is_exhausted());
        drop(large);
        assert!(block_on(poll_once(&mut more)).is_none(), "only the large pool has space");
        drop(small);
        assert!(block_on(poll_once(&mut more)).is_some() && !frames.is_exhausted());
    }
}
