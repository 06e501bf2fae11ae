//! Starts tasks and blocking work with their types erased.
//!
//! tokio's task machinery is compiled for each type of future that it is given. An async function
//! and its drop glue are also compiled in every code generation unit that awaits it. A future that
//! has passed through [`boxed`] is compiled once, for the price of an allocation.

use std::any::Any;
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::AsyncRuntime;
use openraft::impls::TokioRuntime as Tokio;
use tokio::task::JoinHandle;

/// Erases the type of `future`. Use it for large futures that are off the path of a send.
// If this were inlined, each caller would compile its own copy of the future for the vtable.
#[inline(never)]
pub(crate) fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Spawns a task on the current runtime.
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(boxed(task))
}

/// Runs blocking file I/O off the node's thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let output = spawn_blocking(Box::new(|| Ok(Box::new(work()?)))).await??;
    Ok(*output.downcast().expect("the work returns a `T`"))
}

type ErasedOutput = io::Result<Box<dyn Any + Send>>;

fn spawn_blocking(work: Box<dyn FnOnce() -> ErasedOutput + Send>) -> JoinHandle<ErasedOutput> {
    tokio::task::spawn_blocking(work)
}

/// openraft's tokio runtime, except that tasks start through [`spawn`].
#[derive(Debug)]
pub(crate) struct RaftRuntime(Tokio);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, F: Future<Output = R> + Send> = <Tokio as AsyncRuntime>::Timeout<R, F>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<F>(task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        spawn(task)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(time: Duration, work: F) -> Self::Timeout<R, F> {
        Tokio::timeout(time, work)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        work: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, work)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Tokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> RaftRuntime {
        RaftRuntime(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, work: F) -> T {
        self.0.block_on(work)
    }
}
