//! A counting semaphore for one thread.

use std::cell::Cell;
use std::rc::Rc;

use crate::signal::Signal;

pub(crate) struct Turns {
    free: Cell<usize>,
    freed: Rc<Signal>,
}

/// Returns its units when it is dropped.
pub(crate) struct Turn(Rc<Turns>, usize);

impl Turns {
    pub(crate) fn new(units: usize) -> Rc<Self> {
        Rc::new(Turns { free: Cell::new(units), freed: Rc::default() })
    }

    /// Waits for `units`, which must not exceed the total.
    pub(crate) async fn take(self: &Rc<Self>, units: usize) -> Turn {
        while self.free.get() < units {
            self.freed.wait().await;
        }
        self.free.update(|free| free - units);
        Turn(Rc::clone(self), units)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.free.update(|free| free + self.1);
        self.0.freed.raise();
    }
}

/// Counts running tasks, such as trims, so that a cut or a close can wait for them.
pub(crate) struct Tasks(Rc<Turns>);

impl Default for Tasks {
    fn default() -> Self {
        Tasks(Turns::new(usize::MAX))
    }
}

impl Tasks {
    /// Counts a task until the result is dropped.
    pub(crate) fn begin(&self) -> Turn {
        self.0.free.update(|free| free - 1);
        Turn(Rc::clone(&self.0), 1)
    }

    pub(crate) async fn idle(&self) {
        self.0.take(usize::MAX).await;
    }
}
