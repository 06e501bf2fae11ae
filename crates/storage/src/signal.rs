//! Single-threaded wake-up primitives: a signal that many tasks can wait for, and a one-shot
//! promise.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use corelog_io::task::{boxed, poll_out_of_line};

/// Wakes all waiting tasks each time it is raised. A waiter sees every raise after its
/// [`Signal::wait`] call, even a raise before its future is first polled.
#[derive(Default)]
pub(crate) struct Signal {
    inner: RefCell<SignalState>,
}

#[derive(Default)]
struct SignalState {
    raise_count: u64,
    /// The wakers of the waits since the last raise. Each wait knows its index, so that thousands of
    /// them cost no search.
    wakers: Vec<Option<Waker>>,
    unused_indexes: Vec<usize>,
}

impl Signal {
    /// Wakes all tasks that are waiting now.
    pub(crate) fn raise(&self) {
        let mut state = self.inner.borrow_mut();
        state.raise_count += 1;
        if state.wakers.is_empty() {
            return;
        }
        state.unused_indexes.clear();
        let mut wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.drain(..).flatten().for_each(Waker::wake);
        // Put the emptied vector back, so that repeated raises do not allocate.
        let mut state = self.inner.borrow_mut();
        if state.wakers.is_empty() {
            state.wakers = wakers;
        }
    }

    /// Returns a future that completes at the first raise after this call. Cancel-safe.
    pub(crate) fn wait(self: &Rc<Self>) -> SignalWait {
        let initial_raise_count = self.inner.borrow().raise_count;
        SignalWait { signal: Rc::clone(self), initial_raise_count, waker_index: None }
    }
}

/// The future of [`Signal::wait`]. Dropping it removes its waker, so that cancelled waits do not
/// accumulate in a signal that is never raised.
pub(crate) struct SignalWait {
    signal: Rc<Signal>,
    initial_raise_count: u64,
    /// Set by the first poll, and valid until the signal is raised.
    waker_index: Option<usize>,
}

impl Future for SignalWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let SignalWait { signal, initial_raise_count, waker_index } = self.get_mut();
        let mut state = signal.inner.borrow_mut();
        if state.raise_count != *initial_raise_count {
            return Poll::Ready(());
        }
        let index = *waker_index.get_or_insert_with(|| {
            state.unused_indexes.pop().unwrap_or_else(|| {
                state.wakers.push(None);
                state.wakers.len() - 1
            })
        });
        match &mut state.wakers[index] {
            Some(waker) => waker.clone_from(cx.waker()),
            unused => *unused = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl Drop for SignalWait {
    fn drop(&mut self) {
        let mut state = self.signal.inner.borrow_mut();
        let is_waiting = state.raise_count == self.initial_raise_count;
        if let Some(index) = self.waker_index.filter(|_| is_waiting) {
            let waker = state.wakers[index].take();
            state.unused_indexes.push(index);
            // Release the borrow first, because dropping a waker may run the task's code.
            drop(state);
            drop(waker);
        }
    }
}

/// Returns the result of `work`, or `None` if `deadline` completes first.
pub(crate) fn run_with_deadline<'a, T: 'a>(
    deadline: impl Future<Output = ()>,
    work: impl Future<Output = T> + 'a,
) -> impl Future<Output = Option<T>> {
    // Without the box, each level of nested futures would hold several copies of `work`.
    let work = boxed(work);
    async {
        let mut result = None;
        wait_for_either(async { result = Some(work.await) }, deadline).await;
        result
    }
}

/// Completes when either future completes, and drops the other.
pub(crate) async fn wait_for_either(
    one: impl Future<Output = ()>,
    other: impl Future<Output = ()>,
) {
    let mut one = pin!(one);
    let mut other = pin!(other);
    poll_fn(|cx| match poll_out_of_line(one.as_mut(), cx) {
        Poll::Pending => poll_out_of_line(other.as_mut(), cx),
        done => done,
    })
    .await;
}

/// The sending half of a single-threaded one-shot channel.
pub(crate) struct Promise<T> {
    slot: Rc<RefCell<PromiseState<T>>>,
}

enum PromiseState<T> {
    Waiting(Option<Waker>),
    Resolved(T),
    Closed,
}

impl<T: 'static> Promise<T> {
    /// Returns a promise and the future of its value. The future yields `None` if the promise is
    /// dropped without being resolved.
    pub(crate) fn new() -> (Self, impl Future<Output = Option<T>> + 'static) {
        let slot = Rc::new(RefCell::new(PromiseState::Waiting(None)));
        let promise = Promise { slot: Rc::clone(&slot) };
        let future = poll_fn(move |cx| {
            let mut state = slot.borrow_mut();
            match std::mem::replace(&mut *state, PromiseState::Closed) {
                PromiseState::Resolved(value) => Poll::Ready(Some(value)),
                PromiseState::Closed => Poll::Ready(None),
                PromiseState::Waiting(_) => {
                    *state = PromiseState::Waiting(Some(cx.waker().clone()));
                    Poll::Pending
                }
            }
        });
        (promise, future)
    }

    /// Completes the future with `value`.
    pub(crate) fn resolve(self, value: T) {
        self.set_state_and_wake(PromiseState::Resolved(value));
    }
}

impl<T> Promise<T> {
    /// Whether the future of the value still exists.
    pub(crate) fn is_awaited(&self) -> bool {
        Rc::strong_count(&self.slot) > 1
    }

    fn set_state_and_wake(&self, next: PromiseState<T>) {
        let before = std::mem::replace(&mut *self.slot.borrow_mut(), next);
        if let PromiseState::Waiting(Some(waker)) = before {
            waker.wake();
        }
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        if matches!(*self.slot.borrow(), PromiseState::Waiting(_)) {
            self.set_state_and_wake(PromiseState::Closed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    struct WakeCounter(AtomicUsize);
    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_wait_completes_if_the_signal_is_raised_before_its_first_poll() {
        let signal = Rc::new(Signal::default());
        let mut wait = pin!(signal.wait());
        signal.raise();
        let waker = Waker::from(Arc::new(WakeCounter(AtomicUsize::new(0))));
        assert!(wait.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    }

    #[test]
    fn raising_the_signal_wakes_each_waiter_once() {
        let signal = Rc::new(Signal::default());
        let count = Arc::new(WakeCounter(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&count));
        let mut cx = Context::from_waker(&waker);
        let mut wait = pin!(signal.wait());
        assert!(wait.as_mut().poll(&mut cx).is_pending());
        assert!(wait.as_mut().poll(&mut cx).is_pending());
        signal.raise();
        assert_eq!(count.0.load(Ordering::Relaxed), 1, "polled twice, registered once");
        assert!(wait.as_mut().poll(&mut cx).is_ready());
    }

    #[test]
    fn a_dropped_wait_releases_its_waker() {
        let signal = Rc::new(Signal::default());
        for _ in 0..100 {
            let task = Arc::new(WakeCounter(AtomicUsize::new(0)));
            let waker = Waker::from(Arc::clone(&task));
            let mut wait = Box::pin(signal.wait());
            assert!(wait.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            drop((wait, waker));
            assert_eq!(Arc::strong_count(&task), 1, "the waker was released");
        }
    }

    #[test]
    fn dropping_one_wait_keeps_another_wait_of_the_same_task() {
        let signal = Rc::new(Signal::default());
        let count = Arc::new(WakeCounter(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&count));
        let mut cx = Context::from_waker(&waker);
        let mut kept = pin!(signal.wait());
        let mut dropped = Box::pin(signal.wait());
        assert!(kept.as_mut().poll(&mut cx).is_pending());
        assert!(dropped.as_mut().poll(&mut cx).is_pending());
        drop(dropped);
        signal.raise();
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(kept.as_mut().poll(&mut cx).is_ready());
    }

    #[test]
    fn a_promise_yields_its_value_or_none_if_dropped() {
        let waker = Waker::from(Arc::new(WakeCounter(AtomicUsize::new(0))));
        let mut cx = Context::from_waker(&waker);
        let (promise, future) = Promise::<u32>::new();
        let mut future = pin!(future);
        assert!(future.as_mut().poll(&mut cx).is_pending());
        drop(promise);
        assert_eq!(future.as_mut().poll(&mut cx), Poll::Ready(None));
        let (promise, future) = Promise::new();
        let mut future = pin!(future);
        promise.resolve(7);
        assert_eq!(future.as_mut().poll(&mut cx), Poll::Ready(Some(7)));
    }
}
