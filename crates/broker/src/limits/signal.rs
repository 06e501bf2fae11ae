//! A single-threaded, one-shot signal that one task waits for.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::task::{Poll, Waker};

/// A flag that is set once, and wakes its waiter.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Signal {
    /// Sets the signal and wakes the waiter.
    pub(crate) fn set(&self) {
        self.is_set.set(true);
        let waiting = self.waker.take();
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.get()
    }

    /// Waits until the signal is set. Only one task may wait: a second waiter replaces the first
    /// one's waker.
    pub(crate) fn wait(&self) -> impl Future<Output = ()> + '_ {
        poll_fn(|cx| {
            if self.is_set.get() {
                return Poll::Ready(());
            }
            let mut waiting = self.waker.borrow_mut();
            match &mut *waiting {
                Some(waker) => waker.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
            Poll::Pending
        })
    }
}
