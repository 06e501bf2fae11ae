//! Memory for the frames of a shard's clients, in two parts: large frames wait for large ones, and
//! never are those of the size that most clients send in their way.

use std::sync::Arc;

use super::buffers::{BodyMemory, Buffers};
use super::{Budget, SMALL_BODY, Told};

/// Of all memory, the part of frames up to [`SMALL_BODY`]: one in so many.
const SMALL_PART: usize = 4;

/// Bytes for bodies of frames.
pub(crate) struct Frames {
    small: Buffers,
    large: Buffers,
}

impl Frames {
    /// `max` bytes of all frames together, but for one that is longer than its part alone.
    pub(crate) fn new(max: usize, told: &Arc<Told>) -> Frames {
        let small = max / SMALL_PART;
        let part = |max| Buffers::new(Budget::new(max, Arc::clone(told)));
        Frames { small: part(small), large: part(max - small) }
    }

    /// Waits until there is memory for a body of `len` bytes. Cancel-safe.
    pub(crate) async fn take(&self, len: usize) -> BodyMemory<'_> {
        let part = if len <= SMALL_BODY { &self.small } else { &self.large };
        part.reserve(len).await
    }

    /// Frees the buffers that have not been used since the previous call.
    pub(crate) fn free_idle(&self) {
        self.small.free_idle();
        self.large.free_idle();
    }

    /// True if a body of `len` bytes exceeds this shard's memory for large frames.
    pub(crate) fn is_oversized(&self, len: usize) -> bool {
        len > self.large.budget.max().max(SMALL_BODY)
    }

    /// True while somebody waits for what others use.
    pub(crate) fn is_short(&self) -> bool {
        self.small.budget.is_short() || self.large.budget.is_short()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use futures_lite::future::{block_on, poll_once};

    use super::*;
    use crate::limits::OWN_BODY;

    #[test]
    fn each_size_waits_for_its_own_and_all_have_an_end() {
        let told = Arc::default();
        let max = 8 * SMALL_BODY;
        let frames = Frames::new(max, &told);
        let take = |len| block_on(poll_once(Box::pin(frames.take(len))));
        let small = [(); 2].map(|()| take(SMALL_BODY).expect("two go in"));
        let large = [(); 3].map(|()| take(2 * SMALL_BODY).expect("three go in"));
        assert_eq!(told.used.load(Ordering::Relaxed), max as u64);
        let mut more = Box::pin(frames.take(OWN_BODY + 1));
        assert!(block_on(poll_once(&mut more)).is_none() && frames.is_short());
        drop(large);
        assert!(block_on(poll_once(&mut more)).is_none(), "that was for large ones");
        drop(small);
        assert!(block_on(poll_once(&mut more)).is_some() && !frames.is_short());
    }
}
