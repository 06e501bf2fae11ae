//! Reports a shard's file operations to an observer, and periodically asks the observer to check
//! for hung operations.

use std::any::Any;
use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use corelog_io::IoOp;
use corelog_io::task::then;

use crate::executor::spawn::catch_panic;
use crate::runtime_selection::Runtime;

/// Observes the file operations of one shard, on its thread.
pub trait IoObserver: Any {
    /// Records the start of an operation, and returns an id for [`IoObserver::end`].
    fn begin(&self, op: IoOp, path: &Rc<Path>, position: Option<u64>) -> usize;

    /// Records the end of an operation. Its id may then be reused.
    fn end(&self, id: usize, failed: bool);

    /// The time between two calls of [`IoObserver::report_hangs`].
    fn check_interval(&self) -> Duration;

    /// Reports each hung operation once. Returns whether any operation is in flight.
    fn report_hangs(&self) -> bool;
}

/// A file operation in flight. Dropping it reports its end.
pub struct ObservedOperation {
    observer: Rc<dyn IoObserver>,
    id: usize,
    failed: bool,
}

impl ObservedOperation {
    /// Reports the start of an operation to `observer`.
    pub fn begin(
        observer: Rc<dyn IoObserver>,
        op: IoOp,
        path: &Rc<Path>,
        position: Option<u64>,
    ) -> ObservedOperation {
        ObservedOperation { id: observer.begin(op, path, position), observer, failed: false }
    }

    /// Reports the end of the operation, and whether it failed.
    pub fn end(mut self, failed: bool) {
        self.failed = failed;
    }
}

impl Drop for ObservedOperation {
    fn drop(&mut self) {
        self.observer.end(self.id, self.failed);
    }
}

/// A shard's observer, and the state of the task that checks for hung operations.
pub(crate) struct IoMonitor {
    pub(crate) observer: Rc<dyn IoObserver>,
    is_hang_check_running: Cell<bool>,
    is_stopped: Cell<bool>,
}

impl IoMonitor {
    pub(crate) fn new(observer: Rc<dyn IoObserver>) -> Rc<IoMonitor> {
        Rc::new(IoMonitor {
            observer,
            is_hang_check_running: Cell::new(false),
            is_stopped: Cell::new(false),
        })
    }

    /// Reports the start of an operation, and starts the task that checks for hung operations
    /// unless it is already running.
    pub(crate) fn begin_operation(
        self: &Rc<Self>,
        runtime: Runtime,
        op: IoOp,
        path: &Rc<Path>,
        position: Option<u64>,
    ) -> ObservedOperation {
        let operation = ObservedOperation::begin(Rc::clone(&self.observer), op, path, position);
        if !self.is_stopped.get() && !self.is_hang_check_running.replace(true) {
            runtime.queue_task(then(catch_panic(Rc::clone(self).check_for_hangs(runtime)), drop));
        }
        operation
    }

    /// Makes the task that checks for hung operations end when it is next polled.
    pub(crate) fn stop_hang_checks(&self) {
        self.is_stopped.set(true);
    }

    /// Checks for hangs as long as any operation is in flight. The task must end when shutdown
    /// wakes it, because glommio leaks a task that is asleep when its executor is dropped. That
    /// would also leak the observer and its histograms.
    async fn check_for_hangs(self: Rc<Self>, runtime: Runtime) {
        loop {
            let mut sleep = pin!(runtime.sleep(self.observer.check_interval()));
            let slept_or_stopped = poll_fn(|cx| match self.is_stopped.get() {
                true => Poll::Ready(()),
                false => sleep.as_mut().poll(cx),
            });
            slept_or_stopped.await;
            if self.is_stopped.get() || !self.observer.report_hangs() {
                return self.is_hang_check_running.set(false);
            }
        }
    }
}
