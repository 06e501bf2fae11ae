//! Cancels long polls (polls that wait for messages) when their callers drop them.
//!
//! A long poll counts towards the limit of long polls in flight, perhaps for an hour. If it kept waiting
//! after its call was dropped, short-lived consumers would soon exhaust that limit and get `Busy`.
//! Dropping the call therefore notifies the shard, which ends the poll. The notification goes
//! through the mailbox. If the mailbox is full, a flag is set instead, which the shard checks on
//! its next drain.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use crate::error::Unavailable;
use crate::transport::reply::ReplySender;

/// The wakers of this shard's long polls, keyed by reply slot.
#[derive(Default)]
pub(crate) struct LongPolls {
    wakers_by_reply_slot: RefCell<HashMap<u32, Waker>>,
}

impl LongPolls {
    /// Runs `work` to completion, or returns `None` if the caller cancels first. Work that
    /// completes without waiting is never cancelled.
    pub(crate) async fn run_unless_cancelled<V, E: From<Unavailable>, T>(
        &self,
        reply: &ReplySender<V, E>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        let entry = WakerRegistration { long_polls: self, reply_slot: reply.slot() };
        let done = poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(done));
            }
            let old =
                self.wakers_by_reply_slot.borrow_mut().insert(entry.reply_slot, cx.waker().clone());
            drop(old);
            // Check only after registering the waker, so that a later cancellation cannot be
            // missed.
            if reply.is_cancelled() { Poll::Ready(None) } else { Poll::Pending }
        })
        .await;
        drop(entry);
        done
    }

    /// Wakes the poll in `slot` after a cancellation. The slot may belong to another poll by now,
    /// so the woken poll checks whether it was cancelled.
    pub(crate) fn wake_cancelled(&self, slot: u32) {
        let waker = self.wakers_by_reply_slot.borrow_mut().remove(&slot);
        waker.into_iter().for_each(Waker::wake);
    }

    /// If a cancellation did not fit into the mailbox, wakes all long polls so that each checks
    /// whether it was cancelled.
    pub(crate) fn wake_all_if_cancellation_missed(&self, missed: &AtomicBool) {
        if missed.load(Ordering::Relaxed) && missed.swap(false, Ordering::Acquire) {
            let all = self.wakers_by_reply_slot.take();
            all.into_values().for_each(Waker::wake);
        }
    }
}

/// A guard that removes a long poll's waker when the poll ends, for whatever reason.
struct WakerRegistration<'a> {
    long_polls: &'a LongPolls,
    reply_slot: u32,
}

impl Drop for WakerRegistration<'_> {
    fn drop(&mut self) {
        let waker = self.long_polls.wakers_by_reply_slot.borrow_mut().remove(&self.reply_slot);
        drop(waker);
    }
}
