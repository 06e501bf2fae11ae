//! The transport's atomics, locks and queues. The loom test replaces this module with its own, so
//! that it checks the real transport code, not a copy.

pub(crate) use std::sync::atomic::{
    AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
pub(crate) use std::sync::{Mutex, MutexGuard, OnceLock};

use crossbeam_channel as channel;

/// A bounded multi-producer, multi-consumer queue whose operations never block.
pub(crate) struct Queue<T> {
    sender: channel::Sender<T>,
    receiver: channel::Receiver<T>,
}

impl<T> Queue<T> {
    /// Creates a queue for at most `depth` items (at least 1). All its memory is allocated up
    /// front.
    pub(crate) fn new(depth: usize) -> Self {
        let (push, pop) = channel::bounded(depth.max(1));
        Queue { sender: push, receiver: pop }
    }

    /// Appends `item`, or returns it if the queue is full.
    pub(crate) fn push(&self, item: T) -> Result<(), T> {
        self.sender.try_send(item).map_err(channel::TrySendError::into_inner)
    }

    pub(crate) fn pop(&self) -> Option<T> {
        self.receiver.try_recv().ok()
    }

    pub(crate) fn len(&self) -> usize {
        self.receiver.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }
}
