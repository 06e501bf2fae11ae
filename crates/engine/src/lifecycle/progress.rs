//! Reports the progress of startup to a listener.

use std::fmt;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The interval between progress reports. There is at least one per second, however long a
/// partition takes.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of startup; see [`EngineBuilder::on_progress`](crate::EngineBuilder::on_progress).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenProgress {
    /// The number of partitions that have opened or failed to open.
    pub done: usize,
    /// The total number of partitions.
    pub partitions: usize,
    /// The time since the first partition began to open.
    pub elapsed: Duration,
}

/// The embedder's progress callback.
#[derive(Clone)]
pub(crate) struct ProgressListener(Arc<dyn Fn(OpenProgress) -> ControlFlow<()> + Send + Sync>);

impl ProgressListener {
    pub(crate) fn new(
        listener: impl Fn(OpenProgress) -> ControlFlow<()> + Send + Sync + 'static,
    ) -> ProgressListener {
        ProgressListener(Arc::new(listener))
    }

    /// Calls the listener, which breaks to cancel startup. A panic also cancels it, instead of
    /// unwinding through a half-opened engine. The panic hook has already reported the message.
    fn report(&self, progress: OpenProgress) -> ControlFlow<()> {
        catch_unwind(AssertUnwindSafe(|| (self.0)(progress))).unwrap_or(ControlFlow::Break(()))
    }
}

impl fmt::Debug for ProgressListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

/// Counts partitions as they are opened, and records whether startup was cancelled.
#[derive(Debug, Default)]
pub(crate) struct StartupProgressTracker {
    total_partitions: AtomicUsize,
    finished_partitions: AtomicUsize,
    cancelled: AtomicBool,
}

impl StartupProgressTracker {
    pub(crate) fn set_total(&self, partitions: usize) {
        self.total_partitions.store(partitions, Ordering::Relaxed);
    }

    /// Counts one partition that has opened or failed to open.
    pub(crate) fn record_partition_finished(&self) {
        self.finished_partitions.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether startup was cancelled, so that no further partition should be opened.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Runs `work` while a separate thread reports its progress to `listener`. If that thread
    /// cannot be spawned, the work runs without reports.
    pub(crate) fn run_with_reports<T>(
        &self,
        listener: Option<&ProgressListener>,
        work: impl FnOnce() -> T,
    ) -> T {
        let Some(listener) = listener else { return work() };
        let (end, ended) = oneshot::channel::<()>();
        let started = Instant::now();
        thread::scope(|scope| {
            let report_loop = move || {
                while ended.recv_timeout(REPORT_INTERVAL) == Err(oneshot::RecvTimeoutError::Timeout)
                {
                    let progress = OpenProgress {
                        done: self.finished_partitions.load(Ordering::Relaxed),
                        partitions: self.total_partitions.load(Ordering::Relaxed),
                        elapsed: started.elapsed(),
                    };
                    if listener.report(progress).is_break() {
                        self.cancelled.store(true, Ordering::Relaxed);
                        return;
                    }
                }
            };
            let name = "corelog-progress".to_owned();
            let _ = thread::Builder::new().name(name).spawn_scoped(scope, report_loop);
            let done = work();
            drop(end);
            done
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use corelog_testkit::wait::until;

    use super::*;

    #[test]
    fn the_listener_receives_progress_reports_and_can_cancel_startup() {
        let tracker = StartupProgressTracker::default();
        let reports = Arc::new(Mutex::new(Vec::new()));
        tracker.set_total(3);
        let notes = Arc::clone(&reports);
        let listener = ProgressListener::new(move |progress| {
            let mut notes = notes.lock().unwrap();
            notes.extend((progress.done > 0).then_some((progress.done, progress.partitions)));
            if notes.len() == 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let work = || {
            tracker.record_partition_finished();
            until("the listener stops it", || &tracker, |tracker| tracker.is_cancelled());
            7
        };
        assert_eq!(tracker.run_with_reports(Some(&listener), work), 7);
        assert_eq!(*reports.lock().unwrap(), [(1, 3), (1, 3)]);
    }

    #[test]
    fn a_panic_in_the_listener_is_caught_and_cancels_startup() {
        let tracker = StartupProgressTracker::default();
        let listener = ProgressListener::new(|_| panic!("in a listener"));
        let work = || {
            until("the listener stops it", || &tracker, |tracker| tracker.is_cancelled());
        };
        tracker.run_with_reports(Some(&listener), work);
    }

    #[test]
    fn progress_is_reported_at_least_once_a_second() {
        assert!(REPORT_INTERVAL < Duration::from_secs(1));
    }

    #[test]
    fn without_a_progress_listener_startup_runs_and_is_not_cancelled() {
        let tracker = StartupProgressTracker::default();
        assert_eq!(tracker.run_with_reports(None, || 1), 1);
        assert!(!tracker.is_cancelled());
    }
}
