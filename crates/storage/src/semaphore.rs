//! A counting semaphore for one thread.

use std::cell::Cell;
use std::rc::Rc;

use crate::signal::Signal;

pub(crate) struct Semaphore {
    free_units: Cell<usize>,
    units_released: Rc<Signal>,
}

/// Units acquired from a semaphore. They are released when this is dropped.
pub(crate) struct SemaphorePermit(Rc<Semaphore>, usize);

impl Semaphore {
    pub(crate) fn new(units: usize) -> Rc<Self> {
        Rc::new(Semaphore { free_units: Cell::new(units), units_released: Rc::default() })
    }

    /// Waits until `units` are free, and acquires them. `units` must not exceed the semaphore's
    /// total.
    pub(crate) async fn acquire(self: &Rc<Self>, units: usize) -> SemaphorePermit {
        while self.free_units.get() < units {
            self.units_released.wait().await;
        }
        self.free_units.update(|free| free - units);
        SemaphorePermit(Rc::clone(self), units)
    }
}

impl Drop for SemaphorePermit {
    fn drop(&mut self) {
        self.0.free_units.update(|free| free + self.1);
        self.0.units_released.raise();
    }
}

/// Counts running tasks, such as trims, so that a truncation or a close can wait for them.
pub(crate) struct TaskTracker(Rc<Semaphore>);

impl Default for TaskTracker {
    fn default() -> Self {
        TaskTracker(Semaphore::new(usize::MAX))
    }
}

impl TaskTracker {
    /// Counts a task as running until the returned permit is dropped.
    pub(crate) fn begin_task(&self) -> SemaphorePermit {
        self.0.free_units.update(|free| free - 1);
        SemaphorePermit(Rc::clone(&self.0), 1)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.free_units.get() == usize::MAX
    }

    pub(crate) async fn wait_until_idle(&self) {
        self.0.acquire(usize::MAX).await;
    }
}
