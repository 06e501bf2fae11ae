//! Tracks the shard that runs on this thread, so that the runtime can poll its mailbox between
//! tasks and wake-ups can be routed to it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use crate::transport::remote_wake::{RemoteWakeQueue, wake_ignoring_panic};

thread_local! {
    static CURRENT_SHARD: RefCell<Option<CurrentShard>> = const { RefCell::new(None) };
}

#[derive(Clone)]
struct CurrentShard {
    wake_queue: Arc<RemoteWakeQueue>,
    shard: Rc<dyn PollMailbox>,
}

/// A shard whose mailbox the runtime can poll between tasks.
pub(crate) trait PollMailbox {
    /// Serves newly arrived requests and wake-ups, or ensures that they are served soon. It is
    /// cheap if there are none.
    fn poll_mailbox(&self);
}

/// Polls the mailbox of this thread's shard: serves a bounded number of requests from other
/// threads, and wakes the local tasks whose responses have arrived.
///
/// The runtime should call this between any two tasks. Otherwise a busy shard would notice such
/// work only when the runtime next processes I/O. It takes a few nanoseconds if nothing has
/// arrived, and does nothing if this thread has no shard.
pub fn poll_own_mailbox() {
    // Clone the shard to end the borrow, because polling it calls wakers, which run arbitrary code.
    let shard = CURRENT_SHARD
        .with_borrow(|current| current.as_ref().map(|current| Rc::clone(&current.shard)));
    if let Some(shard) = shard {
        shard.poll_mailbox();
    }
}

/// A guard that registers a shard as its thread's current shard. If several shards share a thread
/// (in a simulation), only the first is registered. That is enough, because its wake queue wakes
/// tasks on the same thread.
pub(crate) struct CurrentShardGuard {
    wake_queue: Arc<RemoteWakeQueue>,
}

pub(crate) fn register_current_shard(
    wake_queue: &Arc<RemoteWakeQueue>,
    shard: Rc<dyn PollMailbox>,
) -> CurrentShardGuard {
    let current = CurrentShard { wake_queue: Arc::clone(wake_queue), shard };
    CURRENT_SHARD.with_borrow_mut(|registered| {
        registered.get_or_insert(current);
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

/// The waker of a waiting task, and the wake queue of the shard on which the task runs.
pub(crate) struct Waiter {
    waker: Waker,
    /// `None` if the task does not run on a shard.
    wake_queue: Option<Arc<RemoteWakeQueue>>,
}

impl Waiter {
    /// Creates a waiter for a task on the current thread.
    pub(crate) fn new(waker: Waker) -> Waiter {
        let wake_queue = CURRENT_SHARD
            .with_borrow(|current| current.as_ref().map(|current| Arc::clone(&current.wake_queue)));
        Waiter { waker, wake_queue }
    }

    /// Wakes the task, through its shard's wake queue if that shard is on another thread. Callable
    /// from any thread.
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
            _ => wake_ignoring_panic(waker),
        }
    }
}
