//! The pending result of a catalog change, which can be awaited or waited for.

use std::future::{Future, IntoFuture};
use std::pin::Pin;

use corelog_shard::ShardThread;

use crate::catalog::ChangeError;

type ResultReceiver<T> = oneshot::Receiver<Result<T, ChangeError>>;

/// A pending catalog change: `.await` it on any runtime, or block with [`Change::wait`]. Dropping
/// it discards the result but does not cancel the change.
#[must_use = "the result reports whether the change was applied"]
pub struct Change<T> {
    result_receiver: Result<ResultReceiver<T>, ChangeError>,
}

impl<T> Change<T> {
    pub(crate) fn new(result_receiver: Result<ResultReceiver<T>, ChangeError>) -> Change<T> {
        Change { result_receiver }
    }

    pub(crate) fn completed(result: Result<T, ChangeError>) -> Change<T> {
        let (done, receiver) = oneshot::channel();
        let _ = done.send(result);
        Change::new(Ok(receiver))
    }

    /// Whether the change was refused because too many are queued.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.result_receiver, Err(ChangeError::Busy))
    }

    /// Blocks until the change completes.
    ///
    /// # Errors
    /// The errors of the change, or `OnShard` if called on a shard's thread. `OnShard` does not
    /// cancel the change.
    pub fn wait(self) -> Result<T, ChangeError> {
        let receiver = self.result_receiver?;
        if ShardThread::is_current() {
            return Err(ChangeError::OnShard);
        }
        receiver.recv().unwrap_or(Err(ChangeError::Closed))
    }
}

impl<T: Send + 'static> IntoFuture for Change<T> {
    type Output = Result<T, ChangeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T, ChangeError>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.result_receiver?.await.unwrap_or(Err(ChangeError::Closed)) })
    }
}
