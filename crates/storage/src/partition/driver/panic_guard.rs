//! What becomes of the partition when one of its tasks panics, which is a bug of ours or of who is
//! answered: it is poisoned, nobody waits for the task for ever, and it can still be closed.

use std::rc::Rc;

use corelog_io::{IoError, IoOp, Platform};

use super::Inner;
use crate::appender::Appender;
use crate::batch::Answer;

/// Poisons the partition when it is dropped by a panic.
pub(in crate::partition) struct Watch<P: Platform, A: Answer> {
    pub(in crate::partition) inner: Rc<Inner<P, A>>,
    stopped: fn(&mut Appender<P::Disk, A>),
}

impl<P: Platform, A: Answer> Watch<P, A> {
    /// `stopped` tells the appender that what this watches is not under way any more.
    pub(in crate::partition) fn new(
        inner: Rc<Inner<P, A>>,
        stopped: fn(&mut Appender<P::Disk, A>),
    ) -> Self {
        Watch { inner, stopped }
    }

    /// It came to its end.
    pub(in crate::partition) fn ended(self) {}
}

impl<P: Platform, A: Answer> Drop for Watch<P, A> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // A panic may have happened under a borrow; then the next call meets the same bug.
        let Ok(mut appender) = self.inner.appender.0.try_borrow_mut() else { return };
        (self.stopped)(&mut appender);
        drop(appender);
        let text = "a task of the partition panicked: please report it";
        let dir = &self.inner.view.place.dir;
        self.inner.poison(IoError::other(IoOp::Write, dir, text));
        self.inner.pump_apart();
    }
}

/// A close that is under way. Dropped by a panic it lets the files go, and whoever waits for the close
/// is not left waiting.
pub(super) struct Closing<P: Platform, A: Answer>(pub(super) Rc<Inner<P, A>>);

impl<P: Platform, A: Answer> Drop for Closing<P, A> {
    fn drop(&mut self) {
        if let Some(_promise) = self.0.closing.take() {
            drop(self.0.file.take());
            self.0.view.life.end();
        }
    }
}

/// Sees that what is due is given where an answer panics.
pub(super) struct Giving<'a, P: Platform, A: Answer>(pub(super) &'a Rc<Inner<P, A>>);

impl<P: Platform, A: Answer> Drop for Giving<'_, P, A> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.pump_apart();
        }
    }
}
