//! Tasks. Any thread may wake a task, but it runs and is dropped only on its executor's thread.
//!
//! The `async-task` crate keeps a task's state and reference count in one allocation. A woken task
//! is scheduled as a [`ReadyTask`]: directly into the run queue on its own thread, and through
//! [`RemoteWakeQueue`] from other threads. If another thread drops the last waker, the task is sent
//! back in the same way, to be dropped on its own thread.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use async_task::{Builder, Runnable};
use pin_project_lite::pin_project;

use super::local_state::{self, LocalExecutorState};
use super::remote_wake::{NextTaskLink, RemoteWakeQueue};

/// A task that is ready to run.
pub(super) type ReadyTask = Runnable<NextTaskLink>;

/// The wakers of all unfinished tasks. The executor uses them to find and drop its tasks at
/// shutdown.
#[derive(Default)]
pub(super) struct LiveTasks {
    wakers: RefCell<Vec<Option<Waker>>>,
    free_slots: RefCell<Vec<usize>>,
}

impl LiveTasks {
    fn reserve_slot(&self) -> usize {
        self.free_slots.borrow_mut().pop().unwrap_or_else(|| {
            let mut wakers = self.wakers.borrow_mut();
            wakers.push(None);
            wakers.len() - 1
        })
    }

    fn set_waker(&self, slot: usize, waker: Waker) {
        self.wakers.borrow_mut()[slot] = Some(waker);
    }

    fn release_slot(&self, slot: usize) {
        let waker = self.wakers.borrow_mut()[slot].take();
        self.free_slots.borrow_mut().push(slot);
        drop(waker);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.wakers.borrow().len() == self.free_slots.borrow().len()
    }

    /// Returns a waker for each unfinished task.
    pub(super) fn all_wakers(&self) -> Vec<Waker> {
        self.wakers.borrow().iter().flatten().cloned().collect()
    }
}

/// A task's entry in [`LiveTasks`], which is removed on drop.
struct LiveTaskGuard {
    slot: usize,
    local: Rc<LocalExecutorState>,
}

impl Drop for LiveTaskGuard {
    fn drop(&mut self) {
        self.local.live_tasks.release_slot(self.slot);
    }
}

pin_project! {
    /// Catches the panics of a task, including those of its destructor, on which `async-task` would
    /// abort.
    struct PanicSafeTask<F> {
        // `None` only once this is dropped.
        #[pin]
        task: Option<F>,
        live_guard: LiveTaskGuard,
    }

    impl<F> PinnedDrop for PanicSafeTask<F> {
        fn drop(this: Pin<&mut Self>) {
            ignore_panic(|| this.project().task.set(None));
        }
    }
}

impl<F: Future<Output = ()>> Future for PanicSafeTask<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut polled = Poll::Ready(());
        if let Some(task) = self.project().task.as_pin_mut() {
            ignore_panic(|| polled = task.poll(cx));
        }
        polled
    }
}

/// Queues `task` after the tasks that are already ready. It never runs before this returns. It runs
/// to completion, or is dropped with the executor. A panic ends the task and is not reported.
///
/// # Panics
///
/// On a thread without an executor.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    let local = local_state::expect_current();
    if local.is_closing.get() {
        // A task's destructor is spawning during shutdown, so drop the new task at once.
        return ignore_panic(|| drop(task));
    }
    let live_guard =
        LiveTaskGuard { slot: local.live_tasks.reserve_slot(), local: Rc::clone(&local) };
    let number = live_guard.slot;
    let caught = PanicSafeTask { task: Some(task), live_guard };
    let remote = Arc::clone(&local.remote_wakes);
    let schedule = move |ready: ReadyTask| schedule(&remote, ready);
    let builder = Builder::new().propagate_panic(false).metadata(NextTaskLink::default());
    let (ready, handle) = builder.spawn_local(move |_| caught, schedule);
    handle.detach();
    local.live_tasks.set_waker(number, ready.waker());
    local.run_queue.borrow_mut().push_back(ready);
}

thread_local! {
    static HAS_REMOTE_PRIORITY: Cell<bool> = const { Cell::new(false) };
}

/// Calls `wakes`, and schedules the tasks that it wakes with the same priority as tasks woken by
/// other threads. On a thread without a ring executor, scheduling is unaffected.
pub(crate) fn with_cross_thread_wake_priority(wakes: impl FnOnce()) {
    struct RestorePriorityOnDrop(bool);
    impl Drop for RestorePriorityOnDrop {
        fn drop(&mut self) {
            HAS_REMOTE_PRIORITY.set(self.0);
        }
    }
    let _restore = RestorePriorityOnDrop(HAS_REMOTE_PRIORITY.replace(true));
    wakes();
}

/// Puts a woken task into a run queue if this is its executor's thread, and sends it to that thread
/// otherwise.
fn schedule(remote: &Arc<RemoteWakeQueue>, ready: ReadyTask) {
    match local_state::current() {
        Some(local) if Arc::ptr_eq(&local.remote_wakes, remote) => {
            let queue = if HAS_REMOTE_PRIORITY.get() {
                &local.remotely_woken_tasks
            } else {
                &local.run_queue
            };
            queue.borrow_mut().push_back(ready);
        }
        _ => remote.push(ready),
    }
}

/// Runs foreign code, such as a task, a waker or a destructor, and discards any panic from it.
pub(super) fn ignore_panic(call: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(call)) {
        // Dropping the panic payload may itself panic, with a second payload that could do the
        // same. Leak the second payload to end the chain.
        if let Err(second) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
            std::mem::forget(second);
        }
    }
}
