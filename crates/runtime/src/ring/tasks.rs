//! Tasks: queued by whoever wakes them, run by the loop, dropped on their own thread.
//!
//! The crate `async-task` keeps a task's state and its references in one allocation. A task that is
//! woken, on any thread, comes here as a [`Ready`]: on its own thread it goes into the queue, from
//! others through [`Remote`]. Where the last waker goes on another thread, the task is sent home in
//! the same way, to be dropped there.

#![allow(unsafe_code, reason = "a pinned task that is dropped by hand: docs/unsafe.md")]

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use async_task::{Builder, Runnable};

use super::local::{self, LocalState};
use super::remote::{RemoteQueue, StackLink};

/// A task that is to run.
pub(super) type ReadyTask = Runnable<StackLink>;

/// Wakers of all tasks that have not ended, by which the end of the executor finds them.
#[derive(Default)]
pub(super) struct LiveTasks {
    wakers: RefCell<Vec<Option<Waker>>>,
    free: RefCell<Vec<usize>>,
}

impl LiveTasks {
    fn reserve_slot(&self) -> usize {
        self.free.borrow_mut().pop().unwrap_or_else(|| {
            let mut wakers = self.wakers.borrow_mut();
            wakers.push(None);
            wakers.len() - 1
        })
    }

    fn set(&self, slot: usize, waker: Waker) {
        self.wakers.borrow_mut()[slot] = Some(waker);
    }

    fn release_slot(&self, slot: usize) {
        let waker = self.wakers.borrow_mut()[slot].take();
        self.free.borrow_mut().push(slot);
        drop(waker);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.wakers.borrow().len() == self.free.borrow().len()
    }

    /// Wakers of all of them by now.
    pub(super) fn all_wakers(&self) -> Vec<Waker> {
        self.wakers.borrow().iter().flatten().cloned().collect()
    }
}

/// A task's place among those that have not ended.
struct LiveTaskGuard {
    slot: usize,
    local: Rc<LocalState>,
}

impl Drop for LiveTaskGuard {
    fn drop(&mut self) {
        self.local.live_tasks.release_slot(self.slot);
    }
}

/// A task whose panics stay in here: those of its destructor, too, over which `async-task` would
/// abort.
struct PanicSafeTask<F> {
    task: ManuallyDrop<F>,
    _live_guard: LiveTaskGuard,
}

impl<F: Future<Output = ()>> Future for PanicSafeTask<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // SAFETY: the task is not moved out of its place, neither here nor when `self` is dropped.
        let task = unsafe { self.map_unchecked_mut(|this| &mut *this.task) };
        let mut polled = Poll::Ready(());
        ignore_panic(|| polled = task.poll(cx));
        polled
    }
}

impl<F> Drop for PanicSafeTask<F> {
    fn drop(&mut self) {
        // SAFETY: dropped in its place, once, and not touched behind that.
        ignore_panic(|| unsafe { ManuallyDrop::drop(&mut self.task) });
    }
}

/// Queues `task` behind those that are ready; never runs it before this returns. It runs to its
/// end, or is dropped with the executor. A panic ends the task, and nobody hears of it.
///
/// # Panics
///
/// On a thread without an executor.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    let local = local::expect_current();
    if local.is_closing.get() {
        // The destructor of a task has spawned one.
        return ignore_panic(|| drop(task));
    }
    let live_guard =
        LiveTaskGuard { slot: local.live_tasks.reserve_slot(), local: Rc::clone(&local) };
    let number = live_guard.slot;
    let caught = PanicSafeTask { task: ManuallyDrop::new(task), _live_guard: live_guard };
    let remote = Arc::clone(&local.remote);
    let schedule = move |ready: ReadyTask| schedule(&remote, ready);
    let builder = Builder::new().propagate_panic(false).metadata(StackLink::default());
    let (ready, handle) = builder.spawn_local(move |_| caught, schedule);
    handle.detach();
    local.live_tasks.set(number, ready.waker());
    local.run_queue.borrow_mut().push_back(ready);
}

thread_local! {
    static HAS_REMOTE_PRIORITY: Cell<bool> = const { Cell::new(false) };
}

/// Calls `wakes`, which acts for other threads: the tasks that it wakes run as soon as those do
/// that another thread has woken itself. On a thread of another runtime it is a plain call.
pub(crate) fn with_remote_priority(wakes: impl FnOnce()) {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            HAS_REMOTE_PRIORITY.set(self.0);
        }
    }
    let _restore = Restore(HAS_REMOTE_PRIORITY.replace(true));
    wakes();
}

/// Where a task goes that was woken on this thread.
fn schedule(remote: &Arc<RemoteQueue>, ready: ReadyTask) {
    let elsewhere = match local::current() {
        Some(local) if Arc::ptr_eq(&local.remote, remote) => {
            let queue =
                if HAS_REMOTE_PRIORITY.get() { &local.remote_run_queue } else { &local.run_queue };
            queue.borrow_mut().push_back(ready);
            None
        }
        _ => Some(ready),
    };
    if let Some(ready) = elsewhere {
        remote.push(ready);
    }
}

/// Calls what is not ours: a task, a waker, the destructor of either. A panic in it stays in here.
pub(super) fn ignore_panic(call: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(call)) {
        // Its own destructor may panic, and then that of the new one: such a chain is not followed.
        if let Err(second) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
            std::mem::forget(second);
        }
    }
}
