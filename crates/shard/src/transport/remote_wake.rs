//! Delivers wake-ups from other threads to tasks that run on a shard.
//!
//! A runtime notices a wake-up from another thread only when it processes I/O, which a busy shard
//! does late. The responding thread therefore does not call the task's waker. It pushes the waker
//! into a queue of the task's shard, which checks that queue after each task ([`crate::poll_own_mailbox`])
//! and calls the waker itself. A sleeping shard is woken by its mailbox's protocol
//! ([`crate::transport::wake`]).
//!
//! | shard, when it stops | responding thread |
//! | --- | --- |
//! | sets `is_closed` | pushes |
//! | fence | fence |
//! | calls all queued wakers | reads `is_closed`; if it is set, calls all queued wakers itself |
//!
//! No waker is left in the queue of a stopped shard: the thread whose fence comes later sees the
//! other thread's push or flag. `tests/loom.rs` checks the interleavings.

use std::sync::Arc;
use std::task::Waker;

use super::sync::{AtomicBool, Ordering, Queue, fence};
use super::wake::SleepState;
use crate::panics::catch_panic;

/// The wakers that other threads have queued for the tasks of one shard. Any thread pushes, and the
/// shard drains.
pub(crate) struct RemoteWakeQueue {
    wakers: Queue<Waker>,
    sleep_state: Arc<SleepState>,
    is_closed: AtomicBool,
}

impl RemoteWakeQueue {
    /// Creates a queue for up to `depth` wakers. `sleep_state` is used to wake the shard.
    pub(crate) fn new(depth: usize, sleep_state: Arc<SleepState>) -> Self {
        RemoteWakeQueue {
            wakers: Queue::new(depth),
            sleep_state,
            is_closed: AtomicBool::new(false),
        }
    }

    /// Queues `waker` for the shard to call. If the queue is full or closed, the calling thread
    /// calls it instead.
    pub(crate) fn send(&self, waker: Waker) {
        if let Err(waker) = self.wakers.push(waker) {
            return wake_ignoring_panic(waker);
        }
        // A fence is needed between the push above and the load of `is_closed` below (see the
        // module documentation). `wake_if_sleeping` begins with one.
        self.sleep_state.wake_if_sleeping();
        if self.is_closed.load(Ordering::Relaxed) {
            self.wake_until_empty();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.wakers.is_empty()
    }

    /// Calls the wakers that were queued before this call. Called by the shard.
    pub(crate) fn wake_queued(&self) {
        for _ in 0..self.wakers.len() {
            self.wakers.pop().into_iter().for_each(wake_ignoring_panic);
        }
    }

    /// Marks the shard as stopped and calls all queued wakers. From now on, responding threads call
    /// wakers themselves. Callable from any thread, any number of times.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.wake_until_empty();
    }

    fn wake_until_empty(&self) {
        while let Some(waker) = self.wakers.pop() {
            wake_ignoring_panic(waker);
        }
    }
}

/// Calls `waker` and catches any panic. A waker runs the client's code, and a panic there must not
/// take the partition that is sending the response out of service.
pub(crate) fn wake_ignoring_panic(waker: Waker) {
    // The panic hook has already reported the message, so the error is ignored.
    let _ = catch_panic(|| waker.wake());
}
