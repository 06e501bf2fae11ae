//! Counts operations in flight, and lets tasks wait until there are none.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A thread-local count of operations in flight. Each shard has one, so that its executor shuts
/// down only after its I/O has drained (a buffer that the kernel still writes to must not be
/// freed). Each file has one, so that closing waits for the file's I/O.
#[derive(Clone, Default)]
pub(crate) struct InFlightCounter {
    state: Rc<CounterState>,
}

#[derive(Default)]
struct CounterState {
    count: Cell<usize>,
    wakers: RefCell<Vec<Waker>>,
}

/// Counts one operation as in flight until it is dropped.
pub(crate) struct InFlightGuard {
    state: Rc<CounterState>,
}

impl InFlightCounter {
    /// Counts one more operation until the returned guard is dropped.
    pub(crate) fn begin(&self) -> InFlightGuard {
        self.state.count.set(self.state.count.get() + 1);
        InFlightGuard { state: Rc::clone(&self.state) }
    }

    /// Returns the number of operations in flight.
    pub(crate) fn count(&self) -> usize {
        self.state.count.get()
    }

    /// Waits until no operation is in flight. Cancel-safe.
    pub(crate) async fn wait_idle(&self) {
        self.wait_until(|| self.count() == 0).await;
    }

    /// Waits until `is_done` returns true. It is checked each time the count falls to zero.
    /// Cancel-safe.
    pub(crate) async fn wait_until(&self, is_done: impl Fn() -> bool) {
        poll_fn(|cx| {
            if is_done() {
                return Poll::Ready(());
            }
            let mut waiting = self.state.wakers.borrow_mut();
            if !waiting.iter().any(|known| known.will_wake(cx.waker())) {
                waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let left = self.state.count.get() - 1;
        self.state.count.set(left);
        if left == 0 {
            for waker in self.state.wakers.take() {
                waker.wake();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    #[test]
    fn wait_idle_completes_when_the_last_operation_ends() {
        let counter = InFlightCounter::default();
        let one = counter.begin();
        let two = counter.begin();
        let mut idle = pin!(counter.wait_idle());
        let mut cx = Context::from_waker(Waker::noop());
        assert!(idle.as_mut().poll(&mut cx).is_pending());
        drop(one);
        assert!(idle.as_mut().poll(&mut cx).is_pending());
        assert_eq!(counter.count(), 1);
        drop(two);
        assert!(idle.as_mut().poll(&mut cx).is_ready());
    }
}
