//! Sizes the fetches of readers. A reader starts with one message and fetches more as it goes on, as
//! far as its share of the engine's budget allows.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::api::poll::DEFAULT_MAX_BYTES;

/// The bytes that all readers of an engine aim to hold. A reader can always fetch one message.
const BUDGET_BYTES: usize = 32 << 20;
/// The rest of the budget is left to the readers that have nothing to return.
const FETCH_AHEAD_BELOW_BYTES: usize = BUDGET_BYTES / 2;
/// While the budget is used up, a reader gets only this fraction of its fair share. It does not wait
/// instead, because the others may never continue.
const OVERDRAFT_DIVISOR: usize = 4;
/// A fetch is at most this many times as large as the previous one.
pub(super) const GROWTH: usize = 8;
/// The size to which a fetch may grow at once, however small the previous one was.
const SMALL_FETCH_BYTES: usize = 16 << 10;
const FETCH_BYTES_MAX: usize = 8 << 20;

/// What the readers of an engine have fetched, or are fetching.
#[derive(Default)]
pub(crate) struct FetchBudget {
    held_bytes: AtomicUsize,
    /// The number of readers that hold any bytes.
    holders: AtomicUsize,
}

/// One reader's part of a [`FetchBudget`].
pub(super) struct FetchShare {
    budget: Arc<FetchBudget>,
    held_bytes: usize,
    /// The last fetch that returned messages.
    last_bytes: usize,
    last_messages: usize,
    /// The size of the last fetch of whole batches, which a large batch can put above any limit.
    whole_bytes: usize,
    is_whole: bool,
    is_lagging: bool,
}

/// The size of one fetch.
pub(super) struct FetchLimit {
    pub(super) bytes: usize,
    /// The number of messages that are likely to fit. Unlike `bytes`, it can divide a batch.
    pub(super) messages: u32,
    /// Whether a poll of the default size and with whole batches is within the limit.
    pub(super) allows_whole_batches: bool,
}

impl FetchShare {
    pub(super) fn new(budget: &Arc<FetchBudget>) -> FetchShare {
        FetchShare {
            budget: Arc::clone(budget),
            held_bytes: 0,
            last_bytes: 0,
            last_messages: 0,
            whole_bytes: 0,
            is_whole: false,
            is_lagging: false,
        }
    }

    /// Call this when the messages of the previous fetch have been taken.
    pub(super) fn begin_fetch(&mut self) -> FetchLimit {
        self.release();
        let mut allowed = SMALL_FETCH_BYTES.max(GROWTH * self.last_bytes);
        if let others @ 1.. = self.budget.holders.load(Relaxed) {
            let fair = BUDGET_BYTES / (others + 1);
            allowed = allowed.min(fair);
            if self.budget.held_bytes.load(Relaxed) + allowed > BUDGET_BYTES {
                allowed = allowed.min(fair / OVERDRAFT_DIVISOR);
            }
        }
        let whole = self.whole_bytes.max(DEFAULT_MAX_BYTES);
        let bytes = allowed.min(FETCH_BYTES_MAX);
        self.is_whole = allowed >= whole;
        // A reader that may wait for new messages holds nothing meanwhile.
        if self.is_lagging {
            self.hold(if self.is_whole { whole } else { bytes });
        }
        let messages = (bytes * self.last_messages).checked_div(self.last_bytes).unwrap_or(0);
        FetchLimit { bytes, messages: messages.max(1) as u32, allows_whole_batches: self.is_whole }
    }

    /// Whether the reader may fetch whole batches again before it has taken the last fetch.
    pub(super) fn try_begin_fetch_ahead(&mut self) -> bool {
        let whole = self.whole_bytes.max(DEFAULT_MAX_BYTES);
        let is_allowed = self.is_whole
            && self.is_lagging
            && self.budget.held_bytes.load(Relaxed) + whole <= FETCH_AHEAD_BELOW_BYTES;
        if is_allowed {
            self.hold(self.held_bytes + whole);
        }
        is_allowed
    }

    /// Records the result of a fetch. Returns whether the reader should copy it, because it may refer
    /// to much larger buffers than the budget knows of.
    pub(super) fn end_fetch(&mut self, bytes: usize, messages: usize, is_lagging: bool) -> bool {
        self.hold(bytes);
        self.is_lagging = is_lagging;
        if messages > 0 {
            (self.last_bytes, self.last_messages) = (bytes, messages);
        }
        if self.is_whole {
            self.whole_bytes = bytes;
        }
        is_lagging && !self.is_whole
    }

    /// Whether the last fetch has left messages in the log.
    pub(super) fn is_lagging(&self) -> bool {
        self.is_lagging
    }

    pub(super) fn release(&mut self) {
        self.hold(0);
    }

    fn hold(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.held_bytes, bytes);
        if bytes != before {
            // The additions wrap around, so they also subtract.
            let holders = usize::from(bytes > 0).wrapping_sub(usize::from(before > 0));
            self.budget.holders.fetch_add(holders, Relaxed);
            self.budget.held_bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for FetchShare {
    fn drop(&mut self) {
        self.release();
    }
}
