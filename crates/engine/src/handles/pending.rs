//! The result of a handle's request.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use corelog_shard::{AppendError, ShardThread};
use corelog_storage::Appended;

use super::append::Append;
use crate::{Error, Result};

/// The result of a request: `.await` it on any async runtime, or block with [`wait`](Pending::wait).
///
/// The request was made when the method was called, so several can be in flight. Dropping this does not
/// cancel an append, a commit or a trim. The failure of a dropped append is reported by the next
/// [`flush`](crate::Topic::flush), or else by the close. If a program keeps dropping results while the disk
/// falls behind, its further calls block until there is room.
#[must_use = "await this or call `wait` to learn whether the request succeeded"]
pub struct Pending<T>(State<T>);

enum State<T> {
    Append(Append, fn(Appended) -> T),
    /// The text is the subject of its errors.
    Other(Pin<Box<dyn Future<Output = Result<T>> + Send>>, Arc<str>),
}

impl<T: Send + 'static> Pending<T> {
    /// The errors of `future` get `subject` as a prefix.
    pub(super) fn new(
        subject: Arc<str>,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        Pending(State::Other(Box::pin(future), subject))
    }

    pub(super) fn from_append(append: Append, finish: fn(Appended) -> T) -> Self {
        Pending(State::Append(append, finish))
    }
}

impl<T> Pending<T> {
    /// Blocks the thread until the request completes. In async code, use `.await` instead.
    ///
    /// # Errors
    /// The errors of the request, or `OnShard` if it would block one of the engine's own threads.
    pub fn wait(self) -> Result<T> {
        match self.0 {
            State::Append(append, finish) => append.wait().map(finish),
            State::Other(mut future, subject) if ShardThread::is_current() => {
                match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(result) => result.map_err(|error| error.about(&subject)),
                    Poll::Pending => Err(Error::from(AppendError::OnShard).about(&subject)),
                }
            }
            State::Other(..) => futures_lite::future::block_on(self),
        }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        match &mut self.get_mut().0 {
            State::Append(append, finish) => append.poll(cx).map_ok(*finish),
            State::Other(future, subject) => {
                future.as_mut().poll(cx).map_err(|error| error.about(subject))
            }
        }
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
