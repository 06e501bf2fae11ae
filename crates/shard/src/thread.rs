//! Distinguishes shard threads, which must never block, from other threads, which may block on a
//! call.

use std::cell::Cell;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

thread_local! {
    static SHARD_GUARD_COUNT: Cell<usize> = const { Cell::new(0) };
    static UNPARK_WAKER: Waker = Waker::from(Arc::new(ThreadUnparker(thread::current())));
}

/// A guard that marks the current thread as a shard's thread. Blocking calls on that thread fail
/// with `OnShard` instead of deadlocking the shard.
///
/// [`crate::Shard::run`] holds one guard. A runtime creates another before it starts the shard, so
/// that startup and shutdown are covered too.
#[derive(Debug)]
pub struct ShardThread {
    /// Makes the guard `!Send`: it increments a thread-local counter, so it must be dropped on the
    /// same thread.
    _not_send: PhantomData<*const ()>,
}

impl ShardThread {
    /// Marks the calling thread.
    #[must_use = "the mark ends when this is dropped"]
    pub fn enter() -> Self {
        SHARD_GUARD_COUNT.with(|shards| shards.set(shards.get() + 1));
        ShardThread { _not_send: PhantomData }
    }

    /// Whether the calling thread is a shard's thread.
    pub fn is_current() -> bool {
        SHARD_GUARD_COUNT.with(|shards| shards.get() > 0)
    }
}

impl Drop for ShardThread {
    fn drop(&mut self) {
        SHARD_GUARD_COUNT.with(|shards| shards.set(shards.get() - 1));
    }
}

struct ThreadUnparker(Thread);

impl Wake for ThreadUnparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks this thread until `future` completes. The waker is created once per thread.
pub(crate) fn block_on<F: Future + Unpin>(mut future: F) -> F::Output {
    let waker = UNPARK_WAKER.with(Waker::clone);
    let mut cx = Context::from_waker(&waker);
    loop {
        match std::pin::Pin::new(&mut future).poll(&mut cx) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_counts_as_a_shard_thread_until_its_last_guard_is_dropped() {
        assert!(!ShardThread::is_current());
        let outer = ShardThread::enter();
        let inner = ShardThread::enter();
        drop(outer);
        assert!(ShardThread::is_current());
        thread::spawn(|| assert!(!ShardThread::is_current())).join().unwrap();
        drop(inner);
        assert!(!ShardThread::is_current());
    }
}
