//! Dispatches spawns and sleeps to the executor that runs on this thread, at the cost of one
//! branch.

use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use corelog_io::task::{BoxFuture, boxed, then};
use pin_project_lite::pin_project;

use super::erased_task::{ErasedTask, TaskQueue};
use super::spawn::catch_panic;
use crate::runtime_selection::Runtime;
use crate::{glommio, ring};

impl TaskQueue for Runtime {
    #[inline(never)]
    fn queue_erased<const BYTES: usize>(self, task: ErasedTask<BYTES>) {
        self.queue_on_executor(task);
    }
}

impl Runtime {
    /// Queues `task` after the tasks that are already ready. The task never runs before this
    /// returns.
    pub(crate) fn queue_task(self, task: impl Future<Output = ()> + 'static) {
        self.erase_and_queue(task);
    }

    /// Like [`Runtime::queue_task`], but compiles both executors for the type of `task`.
    pub(super) fn queue_on_executor(self, task: impl Future<Output = ()> + 'static) {
        match self {
            Runtime::Glommio => glommio::tasks::queue_task(task),
            Runtime::Ring | Runtime::Epoll => ring::spawn(task),
        }
    }

    /// Returns a future that completes `duration` after its first poll.
    pub(crate) fn sleep(self, duration: Duration) -> impl Future<Output = ()> + 'static {
        match self {
            Runtime::Glommio => RuntimeFuture::Glommio { future: glommio::timers::sleep(duration) },
            Runtime::Ring | Runtime::Epoll => RuntimeFuture::Ring { future: ring::sleep(duration) },
        }
    }

    /// Returns a future that completes when `fd` is readable. See `ShardContext::readable`.
    pub(crate) fn wait_until_readable(
        self,
        fd: BorrowedFd<'_>,
    ) -> io::Result<impl Future<Output = ()> + 'static> {
        Ok(match self {
            Runtime::Glommio => {
                RuntimeFuture::Glommio { future: glommio::readable::wait_until_readable(fd)? }
            }
            Runtime::Ring | Runtime::Epoll => {
                RuntimeFuture::Ring { future: ring::wait_until_readable(fd)? }
            }
        })
    }

    /// See [`corelog_io::Spawn::yield_now`].
    pub(crate) fn yield_now(self) -> impl Future<Output = ()> + 'static {
        match self {
            Runtime::Glommio => RuntimeFuture::Glommio { future: glommio::tasks::yield_now() },
            Runtime::Ring | Runtime::Epoll => RuntimeFuture::Ring { future: ring::yield_now() },
        }
    }

    /// See [`corelog_io::Spawn::turn_to_io`].
    pub(crate) fn yield_to_io(self) -> impl Future<Output = ()> + 'static {
        match self {
            Runtime::Glommio => {
                RuntimeFuture::Glommio { future: glommio::tasks::yield_until_io_polled() }
            }
            Runtime::Ring | Runtime::Epoll => {
                RuntimeFuture::Ring { future: ring::yield_until_io_polled() }
            }
        }
    }

    /// See [`corelog_io::Spawn::turns`].
    pub(crate) fn event_loop_iterations(self) -> u64 {
        match self {
            Runtime::Glommio => glommio::executor_stats::executor_counts().loop_iterations,
            Runtime::Ring | Runtime::Epoll => ring::loop_iterations(),
        }
    }

    /// Runs `task` to completion even if the returned future is dropped, and returns its panic as
    /// an error. The task starts without being queued, either in this call or at the first poll.
    /// Use this only for tasks that no other thread wakes; see
    /// [`Runtime::run_detached_with_remote_wakes`].
    pub(crate) fn run_detached<T: 'static>(
        self,
        task: impl Future<Output = io::Result<T>> + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        match self {
            Runtime::Glommio => {
                RuntimeFuture::Glommio { future: glommio::tasks::run_detached(task) }
            }
            Runtime::Ring | Runtime::Epoll => {
                RuntimeFuture::Ring { future: run_inline_or_spawn_on_drop(task) }
            }
        }
    }

    /// Like [`Runtime::run_detached`], for tasks that other threads may also wake.
    ///
    /// Such a task must never be awaited through a glommio `JoinHandle`, because glommio 0.9 can
    /// then free it twice. When another thread drops a task's last waker, it decrements the
    /// reference count to zero, and then increments it again to send the task back to its executor
    /// for destruction. If the handle is dropped between these two steps, it sees a finished task
    /// without references and frees it. The other thread then sends back a freed task.
    ///
    /// The race is easy to hit: the other thread queues the wake-up, writes to an eventfd and only
    /// then drops the waker, while the task runs and completes. Without a handle, only the
    /// reference count matters, and only the thread that drops the last reference frees the task.
    pub(crate) fn run_detached_with_remote_wakes<T: 'static>(
        self,
        task: impl Future<Output = io::Result<T>> + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        match self {
            Runtime::Glommio => RuntimeFuture::Glommio { future: self.spawn_with_result(task) },
            Runtime::Ring | Runtime::Epoll => {
                RuntimeFuture::Ring { future: run_inline_or_spawn_on_drop(task) }
            }
        }
    }

    /// Like [`Runtime::run_detached_with_remote_wakes`], but always queues `task` as a separate
    /// task of the executor.
    pub(crate) fn spawn_with_result<T: 'static>(
        self,
        task: impl Future<Output = io::Result<T>> + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        let (reply, receiver) = oneshot::channel();
        self.queue_task(then(catch_panic(task), move |outcome| {
            // Sending fails only if the receiving future was dropped, so the result is not needed.
            let _ = reply.send(outcome);
        }));
        async {
            match receiver.await {
                Ok(outcome) => outcome.map_err(io::Error::other)?,
                Err(oneshot::RecvError) => Err(io::Error::other("the shard has ended")),
            }
        }
    }
}

/// Polls `task` inside the awaiting task, which avoids scheduling it separately, and returns its
/// panic as an error. If the future is dropped early, `task` continues as a task of the ring
/// executor: its result is lost, but the operation completes.
fn run_inline_or_spawn_on_drop<T: 'static>(
    task: impl Future<Output = io::Result<T>> + 'static,
) -> impl Future<Output = io::Result<T>> {
    let mut inline_task = SpawnOnDrop { task: Some(boxed(catch_panic(task))) };
    let outcome = poll_fn(move |cx| {
        let task = inline_task.task.as_mut().expect("polled after it was ready");
        let outcome = ready!(task.as_mut().poll(cx));
        inline_task.task = None;
        Poll::Ready(outcome)
    });
    async { outcome.await.map_err(io::Error::other)? }
}

struct SpawnOnDrop<T: 'static> {
    /// `None` once the task has completed.
    task: Option<BoxFuture<'static, T>>,
}

impl<T: 'static> Drop for SpawnOnDrop<T> {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            Runtime::Ring.queue_task(then(task, drop));
        }
    }
}

pin_project! {
    /// A future of either the glommio executor or the ring executor.
    #[project = RuntimeFutureProjected]
    enum RuntimeFuture<G, R> {
        Glommio { #[pin] future: G },
        Ring { #[pin] future: R },
    }
}

impl<G: Future, R: Future<Output = G::Output>> Future for RuntimeFuture<G, R> {
    type Output = G::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<G::Output> {
        match self.project() {
            RuntimeFutureProjected::Glommio { future } => future.poll(cx),
            RuntimeFutureProjected::Ring { future } => future.poll(cx),
        }
    }
}
