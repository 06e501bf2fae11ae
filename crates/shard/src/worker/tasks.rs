//! Counts a shard's running tasks, so that a close can wait for them.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// How many tasks run.
#[derive(Clone, Default)]
pub(crate) struct TaskCounter {
    inner: Rc<Inner>,
}

#[derive(Default)]
struct Inner {
    running: Cell<usize>,
    waiter: RefCell<Option<Waker>>,
}

/// One running task; dropped when it ends, also by a panic or when its executor drops it.
pub(crate) struct TaskGuard(Rc<Inner>);

impl TaskCounter {
    /// Counts a task that begins.
    pub(crate) fn enter(&self) -> TaskGuard {
        self.inner.running.set(self.inner.running.get() + 1);
        TaskGuard(Rc::clone(&self.inner))
    }

    /// Tasks that run now.
    pub(crate) fn running(&self) -> usize {
        self.inner.running.get()
    }

    /// Ends when no task runs. For one waiter at a time.
    pub(crate) async fn wait_until_idle(&self) {
        poll_fn(|cx| {
            if self.running() == 0 {
                return Poll::Ready(());
            }
            let old = self.inner.waiter.replace(Some(cx.waker().clone()));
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
            let waiter = self.0.waiter.take();
            waiter.into_iter().for_each(Waker::wake);
        }
    }
}
