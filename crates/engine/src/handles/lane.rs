//! What the appends of one handle to one partition share, so that none is stored after a failed one
//! and no failure is lost.
//!
//! | the failed append | later appends fail | until |
//! | --- | --- | --- |
//! | reached its shard | from any thread, with the same error | a result of that run is seen or dropped |
//! | was refused by the handle | from the same thread | its result is seen or dropped |
//!
//! A dropped failure is recorded for the next flush, unless its thread has seen an earlier failure of
//! the same run, which implies it. The next flush of that thread reports it too, because clones of a
//! handle share their lane.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

use corelog_io::counted::Mutex;
use corelog_shard::AppendError;
use corelog_storage::{Run, Sequence, TruncationWatch};

use crate::api::dropped_failures::{AppendTarget, DroppedFailures};
use crate::error::TopicError;
use crate::{Error, Result};

/// Threads may end without a flush, so only the latest of their dropped failures are kept.
const UNAWARE_THREADS_MAX: usize = 256;

pub(super) struct Lane {
    pub(super) target: AppendTarget,
    /// The prefix of the handle's errors.
    pub(super) subject: Arc<str>,
    /// The partition's incarnation when the handle was made, or 0 if no partition is selected.
    pub(super) incarnation: u64,
    pub(super) sequence: Sequence,
    /// The truncations by other handles since this one last read the log's bounds.
    pub(super) truncations: TruncationWatch,
    dropped_failures: Arc<DroppedFailures>,
    /// Whether `state.refusals` has an entry.
    has_refusals: AtomicBool,
    has_early_acks: AtomicBool,
    /// The number of the partition's dropped failures that this lane's flushes have reported.
    reported_count: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The refused appends whose results are still held and unseen, at most one per thread.
    refusals: Vec<(Origin, String)>,
    last_seen_failure: Option<Origin>,
    /// The threads that have not flushed since a dropped failure of theirs, with its cause.
    unaware_threads: Vec<(ThreadId, String)>,
}

/// Identifies an append within its lane.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) thread: ThreadId,
    /// Counts the appends of the thread.
    pub(super) number: u64,
    pub(super) run: u64,
}

impl Lane {
    pub(super) fn new(
        target: AppendTarget,
        subject: Arc<str>,
        incarnation: u64,
        truncations: TruncationWatch,
        dropped_failures: Arc<DroppedFailures>,
    ) -> Lane {
        Lane {
            reported_count: dropped_failures.reported_count(&target).into(),
            target,
            subject,
            incarnation,
            sequence: Sequence::default(),
            truncations,
            dropped_failures,
            has_refusals: AtomicBool::new(false),
            has_early_acks: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    /// Call this before an append that is acknowledged before its write, and that a reopen may drop.
    #[inline]
    pub(super) fn expect_early_ack(&self) {
        if !self.has_early_acks.load(Ordering::Acquire) {
            self.dropped_failures.expect_early_acks(&self.target);
            self.has_early_acks.store(true, Ordering::Release);
        }
    }

    /// Fails if `thread` holds the unseen result of a refused append.
    #[inline]
    pub(super) fn check_no_refusal(&self, thread: ThreadId) -> Result<()> {
        if !self.has_refusals.load(Ordering::Relaxed) {
            return Ok(());
        }
        let state = self.state();
        let refusal = state.refusals.iter().find(|(origin, _)| origin.thread == thread);
        refusal.map_or(Ok(()), |(_, cause)| Err(earlier_failure(cause)))
    }

    pub(super) fn begin_refusal(&self, origin: Origin, error: &Error) {
        let refusals = &mut self.state().refusals;
        if refusals.iter().all(|(earlier, _)| earlier.thread != origin.thread) {
            refusals.push((origin, error.to_string()));
            self.has_refusals.store(true, Ordering::Relaxed);
        }
    }

    /// Lets the thread of a refused append continue. Returns the cause, unless it had been ended.
    pub(super) fn end_refusal(&self, origin: Origin) -> Option<String> {
        let refusals = &mut self.state().refusals;
        let is_cause =
            |(it, _): &(Origin, _)| it.thread == origin.thread && it.number <= origin.number;
        let (_, cause) = refusals.swap_remove(refusals.iter().position(is_cause)?);
        self.has_refusals.store(!refusals.is_empty(), Ordering::Relaxed);
        Some(cause)
    }

    /// Handles the dropped result of a refused append.
    pub(super) fn drop_refusal(&self, origin: Origin) {
        if let Some(cause) = self.end_refusal(origin) {
            self.record_dropped_failure(origin, &cause);
        }
    }

    /// Handles a failure on the shard that the program has seen.
    pub(super) fn see_failure(&self, origin: Origin, error: &AppendError) {
        if is_conflict(error) {
            return;
        }
        let seen = &mut self.state().last_seen_failure;
        if seen.is_none_or(|seen| !seen.implies(origin)) {
            *seen = Some(origin);
        }
        self.sequence.restart_after(origin.run);
    }

    /// Handles a failure on the shard whose result was dropped.
    pub(super) fn drop_failure(&self, origin: Origin, error: &AppendError) {
        if is_conflict(error) {
            return self.record_dropped_failure(origin, error);
        }
        let is_unknown = self.state().last_seen_failure.is_none_or(|seen| !seen.implies(origin));
        if is_unknown {
            self.record_dropped_failure(origin, error);
        }
        self.sequence.restart_after(origin.run);
    }

    fn record_dropped_failure(&self, origin: Origin, cause: &dyn std::fmt::Display) {
        self.dropped_failures.record(&self.target, cause);
        let threads = &mut self.state().unaware_threads;
        if threads.iter().all(|(thread, _)| *thread != origin.thread) {
            threads.drain(..threads.len().saturating_sub(UNAWARE_THREADS_MAX));
            threads.push((origin.thread, cause.to_string()));
        }
    }

    /// Fails if an append before a completed flush has failed, and the program has not seen that.
    /// `run` was current when the flush was requested.
    pub(super) fn report_failures(&self, run: &Run) -> Result<()> {
        let known = self.reported_count.load(Ordering::Relaxed);
        let dropped = self.dropped_failures.report_after(&self.target, known);
        let held = run.failure().inspect(|_| self.sequence.restart_after(run.number()));
        let is_own = |(id, _): &mut (ThreadId, String)| *id == thread::current().id();
        let own = self.state().unaware_threads.extract_if(.., is_own).next();
        if let Some((count, cause)) = dropped {
            self.reported_count.fetch_max(count, Ordering::Relaxed);
            return Err(earlier_failure(&cause));
        }
        let cause = own.map(|(_, cause)| cause).or(held.map(|error| error.to_string()));
        cause.map_or(Ok(()), |cause| Err(earlier_failure(&cause)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Origin {
    /// Whether the failure of this append means that `other` has failed too.
    fn implies(self, other: Origin) -> bool {
        (self.thread, self.run) == (other.thread, other.run) && self.number <= other.number
    }
}

/// A conflict does not end its run: see [`Run::fail`].
fn is_conflict(error: &AppendError) -> bool {
    matches!(error, AppendError::Conflict { .. })
}

fn earlier_failure(cause: &dyn std::fmt::Display) -> Error {
    TopicError::EarlierAppendFailed { cause: cause.to_string() }.into()
}
