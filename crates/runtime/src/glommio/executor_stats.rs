//! Running totals of the statistics of this thread's executor. This is the only caller of glommio's
//! `executor_stats`.

use std::cell::Cell;

/// Running totals of the executor of this thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExecutorCounts {
    /// The number of event-loop iterations. Each one submits pending I/O to the kernel and fires
    /// due timers.
    pub(crate) loop_iterations: u64,
    /// The number of task polls.
    pub(crate) task_polls: u64,
}

thread_local! {
    static COUNTS: Cell<ExecutorCounts> = const { Cell::new(ExecutorCounts { loop_iterations: 0, task_polls: 0 }) };
}

/// Returns the current totals.
///
/// # Panics
///
/// If no executor runs on this thread.
pub(crate) fn executor_counts() -> ExecutorCounts {
    // glommio 0.9 resets its counters whenever they are read, so two readers would each see only a
    // part. The totals are therefore kept here.
    let since = glommio::executor().executor_stats();
    let before = COUNTS.get();
    let now = ExecutorCounts {
        // glommio runs its task scheduler once per event-loop iteration.
        loop_iterations: before.loop_iterations + since.scheduler_runs(),
        task_polls: before.task_polls + since.tasks_executed(),
    };
    COUNTS.set(now);
    now
}
