//! Spawns tasks on a shard, and keeps their panics from terminating the executor.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::os::fd::BorrowedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use corelog_io::Spawn;
use corelog_io::task::{self, Caught, Panic};
use pin_project_lite::pin_project;

use super::erased_task::{ErasedTask, TaskQueue};
use crate::fs::fileops::panic_text;
use crate::runtime_selection::Runtime;

/// Called with the shard's number and the message when a task has panicked.
pub type PanicHook = Arc<dyn Fn(usize, &str) + Send + Sync>;

/// Spawns tasks on this thread's executor. Every task is polled and dropped under `catch_unwind`.
/// Otherwise a panic would go unreported, and on glommio it would also unwind through the event
/// loop and end the thread.
#[derive(Clone)]
pub struct RealSpawn {
    runtime: Runtime,
    shard: usize,
    hook: PanicHook,
    before_task_poll_hook: fn(),
    is_shut_down: Rc<Cell<bool>>,
}

impl RealSpawn {
    /// Creates the spawner for shard number `shard`. Panics in its tasks are reported to `hook`.
    pub(crate) fn new(runtime: Runtime, shard: usize, hook: PanicHook, before_poll: fn()) -> Self {
        RealSpawn {
            runtime,
            shard,
            hook,
            before_task_poll_hook: before_poll,
            is_shut_down: Rc::default(),
        }
    }

    /// From now on, a task that is woken is dropped instead of being polled.
    pub(crate) fn shut_down(&self) {
        self.is_shut_down.set(true);
    }
}

impl RealSpawn {
    /// Returns a future that completes when `fd`, a descriptor of the embedding application, is
    /// readable.
    pub fn readable(&self, fd: BorrowedFd<'_>) -> io::Result<impl Future<Output = ()> + 'static> {
        self.runtime.wait_until_readable(fd)
    }
}

impl TaskQueue for &RealSpawn {
    #[inline(never)]
    fn queue_erased<const BYTES: usize>(self, task: ErasedTask<BYTES>) {
        self.spawn_unerased(task);
    }
}

impl Spawn for RealSpawn {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.erase_and_queue(task);
    }

    fn spawn_unerased(&self, task: impl Future<Output = ()> + 'static) {
        let task = catch_panic(PollMailboxFirst { task, before_poll: self.before_task_poll_hook });
        self.runtime.queue_on_executor(SupervisedTask { task, spawner: self.clone() });
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        self.runtime.yield_now()
    }

    fn turn_to_io(&self) -> impl Future<Output = ()> + 'static {
        self.runtime.yield_to_io()
    }

    fn turns(&self) -> u64 {
        self.runtime.event_loop_iterations()
    }
}

pin_project! {
    /// Runs a task until it completes, or until it is woken after the shard has shut down. Reports
    /// its panic to the hook.
    struct SupervisedTask<F: Future> {
        #[pin]
        task: CatchPanic<PollMailboxFirst<F>>,
        spawner: RealSpawn,
    }
}

impl<F: Future<Output = ()>> Future for SupervisedTask<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        let ended = if this.spawner.is_shut_down.get() {
            this.task.give_up()
        } else {
            ready!(this.task.poll(cx))
        };
        if let Err(message) = ended {
            // The hook is the engine's own code, but a panic in it would still end the shard.
            let _ = catch_unwind(AssertUnwindSafe(|| {
                (this.spawner.hook)(this.spawner.shard, &message)
            }));
        }
        Poll::Ready(())
    }
}

pin_project! {
    /// Polls the shard's mailbox before each poll of the task, so that even a busy shard notices
    /// requests from other threads.
    struct PollMailboxFirst<F> {
        #[pin]
        task: F,
        before_poll: fn(),
    }
}

impl<F: Future> Future for PollMailboxFirst<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        // Project first. Reading a field through `self` would make a shared reference to all of the
        // task, which may hold mutable references into itself.
        let this = self.project();
        crate::ring::with_cross_thread_wake_priority(*this.before_poll);
        this.task.poll(cx)
    }
}

/// A future that returns the message of a panic as an error.
pub(crate) type CatchPanic<F> = Caught<F, fn(Panic) -> String>;

/// Wraps `task` so that a panic in it is returned as an error with the panic's message.
pub(crate) fn catch_panic<F: Future>(task: F) -> CatchPanic<F> {
    task::caught(task, |panic| panic_text("task", &*panic))
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::mem::size_of_val;

    use super::*;

    #[test]
    fn task_wrappers_add_only_a_constant_size_overhead() {
        let big = async {
            let buf = [0_u8; 10_000];
            pending::<()>().await;
            let _used = buf.len();
        };
        let alone = size_of_val(&big);
        let spawner = RealSpawn::new(Runtime::Ring, 0, Arc::new(|_, _| ()), || ());
        let guarded = size_of_val(&SupervisedTask {
            task: catch_panic(PollMailboxFirst { task: big, before_poll: || () }),
            spawner,
        });
        assert!(guarded <= alone + 128, "{guarded} of {alone}");
    }
}
