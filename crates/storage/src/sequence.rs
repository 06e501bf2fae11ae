//! Makes a producer's appends fail after one of them has failed, so that the log holds a prefix.
//!
//! The appends of a sequence belong to numbered runs. A failure ends its run: the later appends of
//! that run are refused with the same error. The producer begins the next run once it knows of the
//! failure.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};

use corelog_io::counted::Mutex;

use crate::error::AppendError;

/// The appends of one producer to one partition. Clones refer to the same sequence.
#[derive(Debug, Clone, Default)]
pub struct Sequence(Arc<State>);

#[derive(Debug, Default)]
struct State {
    current_run: AtomicU64,
    /// The runs below this one have failed.
    first_intact_run: AtomicU64,
    /// The error that ended the latest failed run.
    cause: Mutex<Option<AppendError>>,
}

/// One run of a [`Sequence`].
#[derive(Debug, Clone)]
pub struct Run {
    state: Arc<State>,
    number: u64,
}

impl Sequence {
    /// The run to which new appends belong.
    pub fn current_run(&self) -> Run {
        Run { state: Arc::clone(&self.0), number: self.0.current_run.load(Ordering::Acquire) }
    }

    /// Makes later appends independent of a failure in the run `number`.
    pub fn restart_after(&self, number: u64) {
        self.0.current_run.fetch_max(number + 1, Ordering::AcqRel);
    }
}

impl Run {
    /// The run's number, for [`Sequence::restart_after`].
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Ends the run, unless an earlier error has. A conflict does not end it, so that a writer that
    /// repeats its batches continues after those that are stored already.
    pub fn fail(&self, error: &AppendError) {
        if matches!(error, AppendError::Conflict(_)) {
            return;
        }
        let mut cause = self.state.cause.lock().unwrap_or_else(PoisonError::into_inner);
        if self.state.first_intact_run.fetch_max(self.number + 1, Ordering::AcqRel) <= self.number {
            *cause = Some(error.clone());
        }
    }

    /// The error with which the run's remaining appends are refused.
    #[inline]
    pub fn failure(&self) -> Option<AppendError> {
        if self.number >= self.state.first_intact_run.load(Ordering::Acquire) {
            return None;
        }
        self.state.cause.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
