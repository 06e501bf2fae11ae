//! Drives futures on a plain thread: start many, then wait for the first to complete.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::interrupt::{Interrupt, Interrupted};

/// How often a wait checks whether the user has requested a stop.
pub(crate) const INTERRUPT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// A set of futures in flight.
pub struct Outstanding<F> {
    futures: Vec<Pin<Box<F>>>,
    waker: Waker,
}

impl<F: Future> Outstanding<F> {
    /// Creates an empty set. Only the calling thread may wait on it.
    pub fn on_this_thread() -> Outstanding<F> {
        let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
        Outstanding { futures: Vec::new(), waker }
    }

    /// Returns the number of futures in flight.
    pub fn in_flight(&self) -> usize {
        self.futures.len()
    }

    /// Adds a future and polls it once, so that the engine can work while this thread does something
    /// else. Returns the output if the future is already complete.
    pub fn push(&mut self, future: F) -> Option<F::Output> {
        let mut future = Box::pin(future);
        match future.as_mut().poll(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => {
                self.futures.push(future);
                None
            }
        }
    }

    /// Waits until a future completes. Returns `None` if no future is in flight. The wait can be
    /// interrupted, so that an unresponsive engine cannot hang the command.
    pub fn wait_any(&mut self, interrupt: &Interrupt) -> Result<Option<F::Output>, Interrupted> {
        loop {
            match self.wait_until(Instant::now() + INTERRUPT_CHECK_INTERVAL) {
                None if !self.futures.is_empty() => interrupt.check()?,
                output => return Ok(output),
            }
        }
    }

    /// Waits until a future completes. Returns `None` at `deadline`, or if no future is in flight.
    pub fn wait_until(&mut self, deadline: Instant) -> Option<F::Output> {
        loop {
            if let Some(ended) = self.take_first_ready() {
                return Some(ended);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if self.futures.is_empty() || left.is_zero() {
                return None;
            }
            // A wake-up since the last poll leaves an unpark token, which makes this return at once.
            thread::park_timeout(left);
        }
    }

    fn take_first_ready(&mut self) -> Option<F::Output> {
        let mut context = Context::from_waker(&self.waker);
        for at in 0..self.futures.len() {
            if let Poll::Ready(output) = self.futures[at].as_mut().poll(&mut context) {
                // `remove` keeps the oldest futures first, and they are the most likely to complete
                // next.
                drop(self.futures.remove(at));
                return Some(output);
            }
        }
        None
    }
}

/// Blocks until `future` completes. Fails if the user interrupts a long wait.
pub(crate) fn block_on<F: Future>(
    interrupt: &Interrupt,
    future: F,
) -> Result<F::Output, Interrupted> {
    let mut outstanding = Outstanding::on_this_thread();
    match outstanding.push(future) {
        Some(output) => Ok(output),
        None => Ok(outstanding.wait_any(interrupt)?.expect("one is in flight")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A future that is completed by hand through a clone, possibly on another thread.
    #[derive(Clone, Default)]
    struct ManuallyCompletedFuture(Arc<Mutex<(Option<u32>, Option<Waker>)>>);

    impl ManuallyCompletedFuture {
        fn complete(&self, value: u32) {
            let mut state = self.0.lock().unwrap();
            state.0 = Some(value);
            if let Some(waker) = state.1.take() {
                waker.wake();
            }
        }
    }

    impl Future for ManuallyCompletedFuture {
        type Output = u32;

        fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<u32> {
            let mut state = self.0.lock().unwrap();
            match state.0 {
                Some(value) => Poll::Ready(value),
                None => {
                    state.1 = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        }
    }

    #[test]
    fn futures_are_returned_as_they_complete_and_none_is_lost() {
        let futures: Vec<ManuallyCompletedFuture> =
            (0..100).map(|_| ManuallyCompletedFuture::default()).collect();
        let mut outstanding = Outstanding::on_this_thread();
        for future in &futures {
            assert!(outstanding.push(future.clone()).is_none());
        }
        futures[70].complete(70);
        let interrupt = Interrupt::default();
        let mut wait = || outstanding.wait_any(&interrupt).unwrap();
        assert_eq!(wait(), Some(70));
        let mut seen: Vec<u32> = thread::scope(|scope| {
            scope.spawn(|| {
                for (number, future) in futures.iter().enumerate().rev() {
                    future.complete(number as u32);
                    thread::yield_now();
                }
            });
            std::iter::from_fn(&mut wait).collect()
        });
        seen.sort_unstable();
        let expected: Vec<u32> = (0..100).filter(|number| *number != 70).collect();
        assert_eq!(seen, expected);
        assert_eq!(outstanding.in_flight(), 0);
    }

    #[test]
    fn wait_until_returns_at_the_deadline_or_on_completion() {
        let future = ManuallyCompletedFuture::default();
        let mut outstanding = Outstanding::on_this_thread();
        assert!(outstanding.wait_until(Instant::now() + Duration::from_secs(60)).is_none());
        assert!(outstanding.push(future.clone()).is_none());
        assert!(outstanding.wait_until(Instant::now() + Duration::from_millis(5)).is_none());
        assert_eq!(outstanding.in_flight(), 1);
        thread::scope(|scope| {
            scope.spawn(|| future.complete(3));
            let ended = outstanding.wait_until(Instant::now() + Duration::from_secs(60));
            assert_eq!(ended, Some(3));
        });
    }

    #[test]
    fn an_interrupt_ends_the_wait_for_a_stuck_future() {
        let mut outstanding = Outstanding::on_this_thread();
        assert!(outstanding.push(ManuallyCompletedFuture::default()).is_none());
        let interrupt = Interrupt::default();
        thread::scope(|scope| {
            scope.spawn(|| interrupt.raise());
            assert_eq!(outstanding.wait_any(&interrupt).unwrap_err(), Interrupted);
        });
    }
}
