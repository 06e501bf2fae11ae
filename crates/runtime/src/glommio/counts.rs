//! What this thread's executor has done so far. The only caller of glommio's `executor_stats`.

use std::cell::Cell;

/// Running totals of the executor of this thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExecutorCounts {
    /// Turns: each ends with the submissions in the kernel's hands, and the due timers fired.
    pub(crate) iterations: u64,
    /// Tasks run, each time that one was run.
    pub(crate) task_polls: u64,
}

thread_local! {
    static COUNTS: Cell<ExecutorCounts> = const { Cell::new(ExecutorCounts { iterations: 0, task_polls: 0 }) };
}

/// The totals by now.
///
/// # Panics
///
/// Where no executor runs on this thread.
pub(crate) fn counts() -> ExecutorCounts {
    // glommio 0.9 takes its counters away with each reading: two readers would each see what the
    // other has left, so that the sums are kept here.
    let since = glommio::executor().executor_stats();
    let before = COUNTS.get();
    let now = ExecutorCounts {
        // Each turn is followed by a run of the task queue.
        iterations: before.iterations + since.scheduler_runs(),
        task_polls: before.task_polls + since.tasks_executed(),
    };
    COUNTS.set(now);
    now
}
