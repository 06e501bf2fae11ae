//! Wraps a closure and its reply channel as a job for a shard's job queue.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use corelog_io::task::Panic;

use crate::jobs::user_tasks::Job;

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
    /// The task used glommio, and panicked because the shard has another runtime.
    #[error(
        "the task panicked, because it uses glommio on a shard with another runtime: open the \
         engine with `EngineBuilder::runtime(Runtime::Glommio)`"
    )]
    NeedsGlommio,
}

impl RunError {
    fn from_panic(panic: Panic) -> RunError {
        let text = panic.downcast_ref::<&str>().copied();
        let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        if text.is_some_and(is_missing_glommio) {
            RunError::NeedsGlommio
        } else {
            RunError::Panicked
        }
    }
}

/// Whether `panic_message` is the one that glommio gives on a thread without its executor.
pub(crate) fn is_missing_glommio(panic_message: &str) -> bool {
    panic_message.starts_with("cannot access a scoped thread local variable")
}

/// The sending side of a job's result channel. The job and the queue share it: an executor that
/// dies never drops its jobs, so the queue must be able to wake the waiting caller.
pub(crate) struct ReplySlot<T> {
    sender: Mutex<Option<oneshot::Sender<T>>>,
}

/// A type-erased reply that can be cancelled.
pub(crate) trait CancellableReply: Send + Sync {
    /// Drops the sender, which wakes the waiting caller with an error. Does nothing if the reply
    /// was sent.
    fn cancel(&self);
}

impl<T> ReplySlot<T> {
    pub(crate) fn new(sender: oneshot::Sender<T>) -> Arc<ReplySlot<T>> {
        Arc::new(ReplySlot { sender: Mutex::new(Some(sender)) })
    }

    fn send(&self, reply: T) {
        if let Some(sender) = self.take_sender() {
            // Sending fails only if the caller has stopped waiting.
            let _ = sender.send(reply);
        }
    }

    fn take_sender(&self) -> Option<oneshot::Sender<T>> {
        self.sender.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl<T: Send> CancellableReply for ReplySlot<T> {
    fn cancel(&self) {
        drop(self.take_sender());
    }
}

/// Returns a job that runs `code` and sends its result, or `Panicked`, to `reply`.
pub(crate) fn job_with_reply<C, T, F>(
    code: impl FnOnce(C) -> F + Send + 'static,
    reply: &Arc<ReplySlot<Result<T, RunError>>>,
) -> Job<C>
where
    C: 'static,
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let reply = Arc::clone(reply);
    Box::new(move |context| {
        Box::pin(async move {
            let created = catch_unwind(AssertUnwindSafe(|| code(context)));
            let result = match created {
                Ok(future) => catch_panic(future).await,
                Err(panic) => Err(RunError::from_panic(panic)),
            };
            reply.send(result);
        })
    })
}

/// Runs an embedder's task, and turns its panic into an error.
pub(crate) fn catch_panic<F: Future>(task: F) -> impl Future<Output = Result<F::Output, RunError>> {
    corelog_io::task::caught(Box::pin(task), RunError::from_panic)
}
