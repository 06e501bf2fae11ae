//! A closure and the place of its answer, as a job that a shard's door takes.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use crate::jobs::guests::Job;

/// Why a task did not run to completion on a shard.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// There is no such shard.
    #[error("shard {index} does not exist; there are {shards}, numbered from 0")]
    NoSuchShard {
        /// The requested index.
        index: usize,
        /// The number of shards. Indexes start at 0.
        shards: usize,
    },
    /// The shard's task queue is full. The task was not started; retry later.
    #[error("the shard's job queue is full; retry later")]
    Busy,
    /// The engine was closed before the task finished.
    #[error("the engine was closed before the task finished")]
    Closed,
    /// The task panicked.
    #[error("the task panicked; the shard is still running")]
    Panicked,
}

/// Where code on a shard answers. Code and door share it: an executor that dies never drops the code,
/// and whoever waits for the answer is to hear of it all the same.
pub(crate) struct Answer<T> {
    done: Mutex<Option<oneshot::Sender<T>>>,
}

/// An answer that will not come.
pub(crate) trait GiveUp: Send + Sync {
    /// Tells whoever waits, if the answer was not given.
    fn give_up(&self);
}

impl<T> Answer<T> {
    pub(crate) fn new(done: oneshot::Sender<T>) -> Arc<Answer<T>> {
        Arc::new(Answer { done: Mutex::new(Some(done)) })
    }

    fn send(&self, answer: T) {
        if let Some(done) = self.take() {
            // Nobody waits any more where this fails.
            let _ = done.send(answer);
        }
    }

    fn take(&self) -> Option<oneshot::Sender<T>> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl<T: Send> GiveUp for Answer<T> {
    fn give_up(&self) {
        drop(self.take());
    }
}

/// `code`, which answers at `answer`, or drops it.
pub(crate) fn job<C, T, F>(
    code: impl FnOnce(C) -> F + Send + 'static,
    answer: &Arc<Answer<Result<T, RunError>>>,
) -> Job<C>
where
    C: 'static,
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let answer = Arc::clone(answer);
    Box::new(move |context| {
        Box::pin(async move {
            let made = catch_unwind(AssertUnwindSafe(|| code(context)));
            let result = match made {
                Ok(future) => caught(future).await,
                Err(_) => Err(RunError::Panicked),
            };
            answer.send(result);
        })
    })
}

/// Runs an embedder's task, and turns its panic into an error.
pub(crate) fn caught<F: Future>(task: F) -> impl Future<Output = Result<F::Output, RunError>> {
    corelog_io::task::caught(Box::pin(task), |_| RunError::Panicked)
}
