//! How many operations are on their way, and the wait until none is.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A count of operations in flight, local to its thread. One a shard, so that an executor is left
/// only after its I/O has drained (a buffer that the kernel still writes to must not be freed), and
/// one a file, so that closing waits for its I/O.
#[derive(Clone, Default)]
pub(crate) struct InFlightCounter {
    state: Rc<CounterState>,
}

#[derive(Default)]
struct CounterState {
    count: Cell<usize>,
    wakers: RefCell<Vec<Waker>>,
}

/// One operation; dropping it ends the operation.
pub(crate) struct InFlightGuard {
    state: Rc<CounterState>,
}

impl InFlightCounter {
    /// Counts one more operation until the answer is dropped.
    pub(crate) fn begin(&self) -> InFlightGuard {
        self.state.count.set(self.state.count.get() + 1);
        InFlightGuard { state: Rc::clone(&self.state) }
    }

    /// Operations on their way now.
    pub(crate) fn count(&self) -> usize {
        self.state.count.get()
    }

    /// Ends when nothing is in flight. Cancel-safe.
    pub(crate) async fn wait_idle(&self) {
        self.wait_until(|| self.count() == 0).await;
    }

    /// Ends when `is_done` holds, which is checked each time the count falls to zero. Cancel-safe.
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
        let (one, two) = (counter.begin(), counter.begin());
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
