//! Future combinators that store the wrapped future only once, and [`boxed`].
//!
//! An `async` block that captures a future and awaits it reserves space for it twice: as a capture
//! and at the await point. Each such wrapper doubles the size of a task. A few layers turn 15 KiB
//! into 150 KiB, which would be copied and allocated for every write. The wrappers here avoid that.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use pin_project_lite::pin_project;

/// A future of any type, on the heap. See [`boxed`].
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Moves `future` to the heap and erases its type. Await a large or widely used future through this
/// wherever one allocation does not matter: in recovery, tiering, repair and file management.
///
/// The body of an `async fn` and its drop glue are otherwise compiled in every code generation unit
/// that awaits it, and are optimised again inside each caller that inlines them. `Box::pin` alone
/// prevents neither. Here only this function refers to them, so they are compiled once.
#[inline(never)]
pub fn boxed<'a, F: Future + 'a>(future: F) -> BoxFuture<'a, F::Output> {
    Box::pin(future)
}

/// Polls `task` without inlining it, so that its body is not optimised again in each wrapper.
#[inline(never)]
pub fn poll_out_of_line<T>(
    task: Pin<&mut dyn Future<Output = T>>,
    cx: &mut Context<'_>,
) -> Poll<T> {
    task.poll(cx)
}

#[inline(never)]
fn poll_and_catch_panic<T>(
    task: Pin<&mut dyn Future<Output = T>>,
    cx: &mut Context<'_>,
) -> Result<Poll<T>, Panic> {
    catch_unwind(AssertUnwindSafe(|| task.poll(cx)))
}

pin_project! {
    /// See [`then`].
    #[must_use = "futures do nothing unless polled"]
    pub struct Then<F, G> {
        #[pin]
        task: F,
        then: Option<G>,
    }
}

/// Runs `task` and calls `then` with its output. If the task panics, `then` is dropped during
/// unwinding, which its destructor can detect. If the future is dropped, `then` is dropped after
/// the task.
pub fn then<F: Future, G: FnOnce(F::Output)>(task: F, then: G) -> Then<F, G> {
    Then { task, then: Some(then) }
}

impl<F: Future, G: FnOnce(F::Output)> Future for Then<F, G> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        // Moved to the stack during the poll, so that a panic in the task drops it while unwinding.
        let then = this.then.take().expect("polled after it was ready");
        match poll_out_of_line(this.task, cx) {
            Poll::Ready(result) => then(result),
            Poll::Pending => {
                *this.then = Some(then);
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }
}

/// Runs `tasks` concurrently and returns their results in order. Every wake polls all that remain.
pub async fn join_all<F: Future>(tasks: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut tasks: Vec<_> = tasks.into_iter().map(|task| (Box::pin(task), None)).collect();
    std::future::poll_fn(|cx| {
        for (task, result) in tasks.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(output) = poll_out_of_line(task.as_mut(), cx) {
                *result = Some(output);
            }
        }
        if tasks.iter().all(|(_, result)| result.is_some()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    tasks.into_iter().filter_map(|(_, result)| result).collect()
}

/// A panic's payload, usually a string.
pub type Panic = Box<dyn Any + Send>;

pin_project! {
    /// See [`caught`].
    #[must_use = "futures do nothing unless polled"]
    pub struct Caught<F, M> {
        #[pin]
        task: Option<F>,
        message: M,
    }
}

/// Runs `task` and catches a panic, which `message` converts to an error. The task is dropped
/// before this future completes, and a panic in its destructor is also an error.
///
/// The caller is responsible for unwind safety: state that the task left half updated must not be
/// used.
pub fn caught<F: Future, E, M: Fn(Panic) -> E>(task: F, message: M) -> Caught<F, M> {
    Caught { task: Some(task), message }
}

impl<F: Future, E, M: Fn(Panic) -> E> Caught<F, M> {
    /// Cancels the task by dropping it immediately.
    ///
    /// # Errors
    ///
    /// If the task's destructor panics.
    pub fn give_up(self: Pin<&mut Self>) -> Result<(), E> {
        let mut this = self.project();
        catch_unwind(AssertUnwindSafe(|| this.task.set(None))).map_err(this.message)
    }
}

impl<F: Future, E, M: Fn(Panic) -> E> Future for Caught<F, M> {
    type Output = Result<F::Output, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.as_mut().project();
        let task = this.task.as_pin_mut().expect("polled after it was ready");
        let result = match poll_and_catch_panic(task, cx) {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(result)) => Ok(result),
            Err(panic) => Err((this.message)(panic)),
        };
        Poll::Ready(match self.give_up() {
            Ok(()) => result,
            // If both the poll and the destructor panicked, report the first panic.
            Err(dropped) => Err(result.err().unwrap_or(dropped)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, poll_fn};
    use std::mem::size_of_val;
    use std::pin::pin;
    use std::rc::Rc;
    use std::task::Waker;

    use super::*;

    fn poll_once<F: Future>(task: Pin<&mut F>) -> Poll<F::Output> {
        task.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn panic_message(panic: Panic) -> String {
        (*panic.downcast_ref::<&str>().expect("a text")).to_owned()
    }

    struct PanicsOnDrop;

    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("from drop");
        }
    }

    #[test]
    fn wrapping_a_future_in_combinators_does_not_double_its_size() {
        let big = || async {
            let buf = [0_u8; 10_000];
            pending::<()>().await;
            let _used = buf.len();
        };
        let alone = size_of_val(&big());
        assert!(alone >= 10_000);
        let wrapped = then(caught(then(big(), |()| ()), panic_message), |_| ());
        assert!(size_of_val(&wrapped) <= alone + 64, "{} of {alone}", size_of_val(&wrapped));
    }

    #[test]
    fn the_completion_callback_receives_the_tasks_output() {
        let received = Rc::new(Cell::new(0));
        let sink = Rc::clone(&received);
        assert_eq!(poll_once(pin!(then(async { 7 }, move |end| sink.set(end)))), Poll::Ready(()));
        assert_eq!(received.get(), 7);
    }

    #[test]
    fn dropping_an_unfinished_task_drops_its_callback() {
        let held = Rc::new(());
        let hold = Rc::clone(&held);
        let task = then(pending::<()>(), move |()| drop(hold));
        assert_eq!(Rc::strong_count(&held), 2);
        drop(task);
        assert_eq!(Rc::strong_count(&held), 1);
    }

    #[test]
    fn a_panic_drops_the_callback_during_unwinding() {
        struct UnwindDetector(Rc<Cell<bool>>);
        impl Drop for UnwindDetector {
            fn drop(&mut self) {
                self.0.set(std::thread::panicking());
            }
        }
        let unwound = Rc::new(Cell::new(false));
        let detector = UnwindDetector(Rc::clone(&unwound));
        let mut task = pin!(caught(
            then(async { panic!("here") }, move |(): ()| drop(detector)),
            panic_message
        ));
        assert_eq!(poll_once(task.as_mut()), Poll::Ready(Err("here".to_owned())));
        assert!(unwound.get());
    }

    #[test]
    fn the_panic_catching_wrapper_returns_a_panic_as_an_error() {
        assert_eq!(poll_once(pin!(caught(async { 7 }, panic_message))), Poll::Ready(Ok(7)));
        let panics = caught(async { panic!("in the task") }, panic_message);
        let result: Poll<Result<(), String>> = poll_once(pin!(panics));
        assert_eq!(result, Poll::Ready(Err("in the task".to_owned())));
    }

    #[test]
    fn a_panic_in_a_destructor_is_caught_too() {
        // The guard is captured, so it is dropped with the future, not while it is polled.
        let holds = |guard: PanicsOnDrop| {
            poll_fn(move |_| {
                let _captured = &guard;
                Poll::Ready(())
            })
        };
        let result = poll_once(pin!(caught(holds(PanicsOnDrop), panic_message)));
        assert_eq!(result, Poll::Ready(Err("from drop".to_owned())));
        let mut cancelled = pin!(caught(holds(PanicsOnDrop), panic_message));
        assert_eq!(cancelled.as_mut().give_up(), Err("from drop".to_owned()));
    }

    #[test]
    fn the_panic_catching_wrapper_drops_its_task_as_soon_as_it_completes() {
        let held = Rc::new(());
        let hold = Rc::clone(&held);
        let mut task = pin!(caught(
            poll_fn(move |_| {
                let _captured = &hold;
                Poll::Ready(())
            }),
            panic_message
        ));
        assert_eq!(poll_once(task.as_mut()), Poll::Ready(Ok(())));
        assert_eq!(Rc::strong_count(&held), 1);
    }
}
