//! What becomes of the partition when one of its tasks panics, which is a bug of ours or of who is
//! answered: it is poisoned, nobody waits for the task for ever, and it can still be closed.

use std::rc::Rc;

use corelog_io::{IoError, IoOp, Platform};

use super::Inner;
use crate::appender::Appender;
use crate::batch::Answer;

/// Poisons the partition when it is dropped by a panic.
pub(in crate::partition) struct PoisonOnPanic<P: Platform, A: Answer> {
    pub(in crate::partition) inner: Rc<Inner<P, A>>,
    on_panic: fn(&mut Appender<P::Disk, A>),
}

impl<P: Platform, A: Answer> PoisonOnPanic<P, A> {
    /// `stopped` tells the appender that what this watches is not under way any more.
    pub(in crate::partition) fn new(
        inner: Rc<Inner<P, A>>,
        on_panic: fn(&mut Appender<P::Disk, A>),
    ) -> Self {
        PoisonOnPanic { inner, on_panic }
    }

    /// It came to its end.
    pub(in crate::partition) fn disarm(self) {}
}

impl<P: Platform, A: Answer> Drop for PoisonOnPanic<P, A> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // A panic may have happened under a borrow; then the next call meets the same bug.
        let Ok(mut appender) = self.inner.appender.0.try_borrow_mut() else { return };
        (self.on_panic)(&mut appender);
        drop(appender);
        let text = "a task of the partition panicked: please report it";
        let dir = &self.inner.view.location.dir;
        self.inner.poison(IoError::other(IoOp::Write, dir, text));
        self.inner.spawn_driver();
    }
}

/// A close that is under way. Dropped by a panic it lets the files go, and whoever waits for the close
/// is not left waiting.
pub(super) struct ClosePanicGuard<P: Platform, A: Answer>(pub(super) Rc<Inner<P, A>>);

impl<P: Platform, A: Answer> Drop for ClosePanicGuard<P, A> {
    fn drop(&mut self) {
        if let Some(_promise) = self.0.close_promise.take() {
            drop(self.0.file.take());
            self.0.view.instance.release_all();
        }
    }
}

/// Sees that what is due is given where an answer panics.
pub(super) struct AckPanicGuard<'a, P: Platform, A: Answer>(pub(super) &'a Rc<Inner<P, A>>);

impl<P: Platform, A: Answer> Drop for AckPanicGuard<'_, P, A> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.spawn_driver();
        }
    }
}
