//! Guards against a panic in a partition's task, whether in the engine or in an acknowledgement
//! callback. The partition is poisoned, no request waits for the task for ever, and the partition
//! can still be closed.

use std::rc::Rc;

use corelog_io::{IoError, IoOp, Platform};

use super::Inner;
use crate::appender::Appender;
use crate::batch::AppendResponder;

/// Poisons the partition when it is dropped by a panic.
pub(in crate::partition) struct PoisonOnPanic<P: Platform, A: AppendResponder> {
    pub(in crate::partition) inner: Rc<Inner<P, A>>,
    on_panic: fn(&mut Appender<P::Disk, A>),
}

impl<P: Platform, A: AppendResponder> PoisonOnPanic<P, A> {
    /// After a panic, `on_panic` is called to mark the guarded step as no longer in flight.
    pub(in crate::partition) fn new(
        inner: Rc<Inner<P, A>>,
        on_panic: fn(&mut Appender<P::Disk, A>),
    ) -> Self {
        PoisonOnPanic { inner, on_panic }
    }

    /// Consumes the guard after the step has completed normally.
    pub(in crate::partition) fn disarm(self) {}
}

impl<P: Platform, A: AppendResponder> Drop for PoisonOnPanic<P, A> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // If the appender is still borrowed, the partition cannot be poisoned here. The next call
        // into the appender then hits the same bug.
        let Ok(mut appender) = self.inner.appender.0.try_borrow_mut() else { return };
        (self.on_panic)(&mut appender);
        drop(appender);
        let text = "a task of the partition panicked: please report it";
        let dir = &self.inner.view.location.dir;
        self.inner.poison(IoError::other(IoOp::Write, dir, text));
        self.inner.spawn_driver();
    }
}

/// Guards a close in progress. If the close panics, this releases the files and wakes the caller
/// that is waiting for it.
pub(super) struct ClosePanicGuard<P: Platform, A: AppendResponder>(pub(super) Rc<Inner<P, A>>);

impl<P: Platform, A: AppendResponder> Drop for ClosePanicGuard<P, A> {
    fn drop(&mut self) {
        if let Some(_promise) = self.0.close_promise.take() {
            drop(self.0.active_file.take());
            self.0.view.partition_resources.release_cached_resources();
        }
    }
}

/// Ensures that the remaining acknowledgements are still sent if one callback panics.
pub(super) struct AckPanicGuard<'a, P: Platform, A: AppendResponder>(
    pub(super) &'a Rc<Inner<P, A>>,
);

impl<P: Platform, A: AppendResponder> Drop for AckPanicGuard<'_, P, A> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.spawn_driver();
        }
    }
}
