//! Counts a shard's running tasks, so that a shutdown can wait for them.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

#[derive(Clone, Default)]
pub(crate) struct TaskCounter {
    inner: Rc<TaskCounterState>,
}

#[derive(Default)]
struct TaskCounterState {
    running: Cell<usize>,
    idle_waiter: RefCell<Option<Waker>>,
}

/// A guard that counts one running task. It is dropped when the task ends, panics or is dropped by
/// its executor.
pub(crate) struct TaskGuard(Rc<TaskCounterState>);

impl TaskCounter {
    /// Counts a new task until the returned guard is dropped.
    pub(crate) fn track_task(&self) -> TaskGuard {
        self.inner.running.set(self.inner.running.get() + 1);
        TaskGuard(Rc::clone(&self.inner))
    }

    pub(crate) fn running(&self) -> usize {
        self.inner.running.get()
    }

    /// Waits until no task is running. Only one waiter at a time is supported.
    pub(crate) async fn wait_until_idle(&self) {
        poll_fn(|cx| {
            if self.running() == 0 {
                return Poll::Ready(());
            }
            let old = self.inner.idle_waiter.replace(Some(cx.waker().clone()));
            drop(old);
            Poll::Pending
        })
        .await;
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.running.set(self.0.running.get() - 1);
        if self.0.running.get() == 0 {
            let waiter = self.0.idle_waiter.take();
            waiter.into_iter().for_each(Waker::wake);
        }
    }
}
