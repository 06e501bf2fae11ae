//! The result of a handle's request.

use std::fmt;
use std::future::{self, Future};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use corelog_shard::{AppendCall, AppendError, ShardThread};
use corelog_storage::Appended;

use super::binding::Binding;
use crate::{Error, Result};

/// The result of a request: `.await` it on any async runtime, or block with [`wait`](Pending::wait).
///
/// The request was made when the method was called, so several can be in flight. Dropping this does not
/// cancel an append, a commit or a trim, but hides its failure. If a program keeps dropping results while
/// the disk falls behind, its further calls block until there is room.
#[must_use = "await this or call `wait` to learn whether the request succeeded"]
pub struct Pending<T>(State<T>);

enum State<T> {
    /// An append that was queued at once. It needs no allocation, and a blocked caller can busy-poll.
    Append {
        call: AppendCall,
        finish: fn(Appended) -> T,
        binding: Arc<Binding>,
    },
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

    pub(super) fn from_append(
        call: AppendCall,
        finish: fn(Appended) -> T,
        binding: Arc<Binding>,
    ) -> Self {
        Pending(State::Append { call, finish, binding })
    }
}

impl<T> Pending<T> {
    /// Blocks the thread until the request completes. In async code, use `.await` instead.
    ///
    /// # Errors
    /// The errors of the request, or `OnShard` if it would block one of the engine's own threads.
    pub fn wait(self) -> Result<T> {
        match self.0 {
            State::Append { call, finish, binding } => {
                call.wait().map(finish).map_err(|error| binding.explain(error))
            }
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
            State::Append { call, finish, binding } => {
                Pin::new(call).poll(cx).map_ok(*finish).map_err(|error| binding.explain(error))
            }
            State::Other(future) => future.as_mut().poll(cx),
        }
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
