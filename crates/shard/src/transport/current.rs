//! The shard that runs on this thread, for those who come by between two of its tasks.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use crate::transport::remote_wake::{RemoteWakeQueue, wake};

thread_local! {
    static CURRENT_SHARD: RefCell<Option<CurrentShard>> = const { RefCell::new(None) };
}

#[derive(Clone)]
struct CurrentShard {
    wake_queue: Arc<RemoteWakeQueue>,
    shard: Rc<dyn PollMailbox>,
}

/// A shard that can be asked to look around.
pub(crate) trait PollMailbox {
    /// Serves what has come in meanwhile, or sees that it is served soon. Cheap where nothing has.
    fn poll_mailbox(&self);
}

/// Has the shard of this thread look whether something came in from other threads: requests, of
/// which it serves a run, and answers to its own tasks, which it wakes. To be called by the runtime
/// between any two tasks: a shard that is busy would see it only when the runtime turns to its I/O.
/// Without a shard on this thread it does nothing. A few nanoseconds where nothing has come.
pub fn glance() {
    // Cloned: a waker is foreign code.
    let shard = CURRENT_SHARD
        .with_borrow(|current| current.as_ref().map(|current| Rc::clone(&current.shard)));
    if let Some(shard) = shard {
        shard.poll_mailbox();
    }
}

/// While it lives, the shard is its thread's. The first one where there are several (in a
/// simulation); all of them are woken on that thread anyway.
pub(crate) struct CurrentShardGuard {
    wake_queue: Arc<RemoteWakeQueue>,
}

pub(crate) fn enter(
    wake_queue: &Arc<RemoteWakeQueue>,
    shard: Rc<dyn PollMailbox>,
) -> CurrentShardGuard {
    let current = CurrentShard { wake_queue: Arc::clone(wake_queue), shard };
    CURRENT_SHARD.with_borrow_mut(|now| {
        now.get_or_insert(current);
    });
    CurrentShardGuard { wake_queue: Arc::clone(wake_queue) }
}

impl Drop for CurrentShardGuard {
    fn drop(&mut self) {
        let old = CURRENT_SHARD.with_borrow_mut(|current| {
            current.take_if(|current| is_same_shard(current, &self.wake_queue))
        });
        drop(old);
        self.wake_queue.close();
    }
}

fn is_same_shard(current: &CurrentShard, wake_queue: &Arc<RemoteWakeQueue>) -> bool {
    Arc::ptr_eq(&current.wake_queue, wake_queue)
}

/// Somebody who waits, and where.
pub(crate) struct Waiter {
    waker: Waker,
    /// `None` off the shards.
    wake_queue: Option<Arc<RemoteWakeQueue>>,
}

impl Waiter {
    /// One on this thread.
    pub(crate) fn new(waker: Waker) -> Waiter {
        let wake_queue = CURRENT_SHARD
            .with_borrow(|current| current.as_ref().map(|current| Arc::clone(&current.wake_queue)));
        Waiter { waker, wake_queue }
    }

    /// From any thread.
    pub(crate) fn wake(self) {
        let Waiter { waker, wake_queue } = self;
        match wake_queue {
            Some(wake_queue)
                if !CURRENT_SHARD.with_borrow(|current| {
                    current.as_ref().is_some_and(|h| is_same_shard(h, &wake_queue))
                }) =>
            {
                wake_queue.send(waker);
            }
            _ => wake(waker),
        }
    }
}
