//! The result of a handle's request.

use std::fmt;
use std::future::{self, Future};
use std::pin::Pin;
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
    Other(Pin<Box<dyn Future<Output = Result<T>> + Send>>),
}

impl<T: Send + 'static> Pending<T> {
    pub(super) fn new(future: impl Future<Output = Result<T>> + Send + 'static) -> Self {
        Pending(State::Other(Box::pin(future)))
    }

    pub(super) fn ready(result: Result<T>) -> Self {
        Pending::new(future::ready(result))
    }

    pub(super) fn failed(error: Error) -> Self {
        Pending::ready(Err(error))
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
            State::Other(mut future) if ShardThread::is_current() => {
                match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(result) => result,
                    Poll::Pending => Err(AppendError::OnShard.into()),
                }
            }
            State::Other(future) => futures_lite::future::block_on(future),
        }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        match &mut self.get_mut().0 {
            State::Append(append, finish) => append.poll(cx).map_ok(*finish),
            State::Other(future) => future.as_mut().poll(cx),
        }
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
