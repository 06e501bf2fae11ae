//! Holds the requests of handles that found a limit reached, and sends them in call order.
//!
//! A future cannot do that by itself: its caller may wait for a later request first, or not poll it for
//! a long time. So a thread sends them, which exists only while the queue is not empty. Each entry
//! belongs to a future that a caller holds, and is removed with it, so the queue keeps no memory that
//! its callers have given up.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, thread};

/// The waiting requests for one shard.
#[derive(Default)]
pub(crate) struct OverflowQueue {
    /// Whether the thread is running. It changes only while `state` is locked.
    is_sending: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_number: u64,
    sends_by_number: BTreeMap<u64, Box<dyn FnOnce() + Send>>,
}

/// Withdraws its request when dropped, unless that is being sent already.
struct Entry {
    queue: Arc<OverflowQueue>,
    number: u64,
}

impl OverflowQueue {
    /// Whether every earlier request has been sent, so that a new one may go to the shard directly.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_sending.load(Ordering::Acquire)
    }

    /// Runs `send`, which blocks until there is capacity, after the earlier ones. The future returns
    /// its result, or fails if no thread can be started.
    pub(crate) fn push<C: Send + 'static>(
        self: &Arc<Self>,
        send: impl FnOnce() -> C + Send + 'static,
    ) -> impl Future<Output = io::Result<C>> + Send + 'static {
        let (done, sent) = oneshot::channel();
        let entry = self.insert(Box::new(move || drop(done.send(send()))));
        async move {
            let _entry = entry?;
            sent.await.map_err(|_| io::Error::other("sending a request has panicked"))
        }
    }

    fn insert(self: &Arc<Self>, send: Box<dyn FnOnce() + Send>) -> io::Result<Entry> {
        let mut state = self.state();
        if self.is_idle() {
            let queue = Arc::clone(self);
            thread::Builder::new().name("corelog-send".to_owned()).spawn(move || queue.run())?;
            self.is_sending.store(true, Ordering::Release);
        }
        let number = state.next_number;
        state.next_number += 1;
        state.sends_by_number.insert(number, send);
        Ok(Entry { queue: Arc::clone(self), number })
    }

    fn run(&self) {
        while let Some(send) = self.pop_or_become_idle() {
            // A caller's waker may panic, which must not strand the later requests.
            let _ = catch_unwind(AssertUnwindSafe(send));
        }
    }

    fn pop_or_become_idle(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let mut state = self.state();
        let first = state.sends_by_number.pop_first();
        self.is_sending.store(first.is_some(), Ordering::Release);
        first.map(|(_, send)| send)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let withdrawn = self.queue.state().sends_by_number.remove(&self.number);
        // Dropping it runs a waker, so the lock is released first.
        drop(withdrawn);
    }
}
