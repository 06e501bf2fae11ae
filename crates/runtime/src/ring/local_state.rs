//! The state that a thread's executor shares with its tasks, files and buffers.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use super::memory::BufferPool;
use super::ops::OpTable;
use super::queues::IoBackend;
use super::remote_wake::RemoteWakeQueue;
use super::tasks::{LiveTasks, ReadyTask};
use super::timers::Timers;

thread_local! {
    static CURRENT: RefCell<Option<Rc<LocalExecutorState>>> = const { RefCell::new(None) };
}

/// One executor's thread-local state. Files hold a reference to it, so it may outlive the executor.
pub(super) struct LocalExecutorState {
    pub(super) remote_wakes: Arc<RemoteWakeQueue>,
    /// The ready tasks, in FIFO order.
    pub(super) run_queue: RefCell<VecDeque<ReadyTask>>,
    /// The ready tasks that other threads have woken, in FIFO order.
    pub(super) remotely_woken_tasks: RefCell<VecDeque<ReadyTask>>,
    pub(super) live_tasks: LiveTasks,
    /// `None` once the executor has been dropped.
    pub(super) io_backend: RefCell<Option<IoBackend>>,
    pub(super) ops: OpTable,
    pub(super) timers: Rc<Timers>,
    pub(super) pool: Rc<BufferPool>,
    /// The number of file operations in flight when the loop was last idle. `None` if a file
    /// operation has completed since.
    pub(super) ops_in_flight_when_last_idle: Cell<Option<usize>>,
    pub(super) loop_iterations: Cell<u64>,
    /// The number of task polls so far.
    pub(super) task_polls: Cell<u64>,
    /// The tasks that are waiting for the end of the current or the next event-loop iteration.
    pub(super) iteration_end_waiters: RefCell<Vec<Waker>>,
    /// Whether the executor is being dropped, along with its tasks.
    pub(super) is_closing: Cell<bool>,
}

/// Returns the state of this thread's executor. `None` if there is no executor, or the thread is
/// exiting.
pub(super) fn current() -> Option<Rc<LocalExecutorState>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Returns the state of this thread's executor.
///
/// # Panics
///
/// If the thread has no executor.
pub(super) fn expect_current() -> Rc<LocalExecutorState> {
    current().expect("this thread has no ring executor")
}

/// Sets or clears this thread's executor state, and returns the previous one.
pub(super) fn replace_current(
    local: Option<Rc<LocalExecutorState>>,
) -> Option<Rc<LocalExecutorState>> {
    CURRENT.replace(local)
}
