//! A spawned task and its waker.

use std::any::Any;
use std::future::Future;
use std::panic::Location;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Wake, Waker};

/// A panic of a spawned task.
#[derive(Debug, Clone)]
pub struct TaskPanic {
    /// Where the task was spawned.
    pub spawned_at: &'static Location<'static>,
    /// The panic message.
    pub message: String,
}

/// A spawned task that has not completed.
pub(super) struct Task {
    pub(super) future: Pin<Box<dyn Future<Output = ()>>>,
    pub(super) waker: Waker,
    /// Whether the task belongs to the test harness, and so survives power cuts and kills.
    pub(super) survives_crashes: bool,
    pub(super) crash_count_at_spawn: u64,
    pub(super) spawned_at: &'static Location<'static>,
    pub(super) poll_count: u64,
}

/// The ids of tasks woken since the executor last checked. This is the only executor state that a
/// waker accesses.
pub(super) type WokenTasks = Arc<Mutex<Vec<u64>>>;

/// Adds a task to the list of woken tasks, at most once between two polls.
pub(super) struct TaskWaker {
    task_id: u64,
    is_queued: AtomicBool,
    woken: WokenTasks,
}

impl TaskWaker {
    /// Creates the waker of a task that is already in the executor's ready list.
    pub(super) fn for_queued_task(task: u64, woken: &WokenTasks) -> Arc<Self> {
        Arc::new(TaskWaker {
            task_id: task,
            is_queued: AtomicBool::new(true),
            woken: Arc::clone(woken),
        })
    }

    /// Lets the next wake queue the task again. Called just before the task is polled.
    pub(super) fn clear_queued_flag(&self) {
        self.is_queued.store(false, Ordering::Release);
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.woken.lock().unwrap_or_else(PoisonError::into_inner).push(self.task_id);
        }
    }
}

pub(crate) fn panic_message(payload: &(dyn Any + Send)) -> String {
    if let Some(text) = payload.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = payload.downcast_ref::<String>() {
        text.clone()
    } else {
        "a panic without a message".to_owned()
    }
}
