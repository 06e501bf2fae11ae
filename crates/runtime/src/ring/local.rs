//! What the executor of a thread, its tasks, files and buffers share.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use super::memory::BufferPool;
use super::ops::OpTable;
use super::queues::IoQueues;
use super::remote::RemoteQueue;
use super::tasks::{LiveTasks, ReadyTask};
use super::timers::Timers;

thread_local! {
    static CURRENT: RefCell<Option<Rc<LocalState>>> = const { RefCell::new(None) };
}

/// One executor's state, local to its thread. Files keep it, so it may outlive the executor.
pub(super) struct LocalState {
    pub(super) remote: Arc<RemoteQueue>,
    /// Tasks that are to run, in their order.
    pub(super) run_queue: RefCell<VecDeque<ReadyTask>>,
    /// The same, woken by other threads.
    pub(super) remote_run_queue: RefCell<VecDeque<ReadyTask>>,
    pub(super) live_tasks: LiveTasks,
    /// None once the executor has gone.
    pub(super) io_queues: RefCell<Option<IoQueues>>,
    pub(super) ops: OpTable,
    pub(super) timers: Rc<Timers>,
    pub(super) pool: Rc<BufferPool>,
    /// Operations in flight when the loop was last idle; `None` if one has completed since.
    pub(super) in_flight_at_idle: Cell<Option<usize>>,
    pub(super) iterations: Cell<u64>,
    /// Tasks run, each time that one was run.
    pub(super) task_polls: Cell<u64>,
    /// Who waits for the end of a turn that has not begun yet, or of this one.
    pub(super) iteration_waiters: RefCell<Vec<Waker>>,
    /// The executor is being dropped, and its tasks with it.
    pub(super) is_closing: Cell<bool>,
}

/// The executor of this thread. None as well while the thread ends.
pub(super) fn current() -> Option<Rc<LocalState>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// The executor of this thread.
///
/// # Panics
///
/// Where there is none.
pub(super) fn expect_current() -> Rc<LocalState> {
    current().expect("this thread has no ring executor")
}

/// Makes `local` the executor of this thread, or none; answers who was.
pub(super) fn replace(local: Option<Rc<LocalState>>) -> Option<Rc<LocalState>> {
    CURRENT.replace(local)
}
