//! A future that a thread can also block on.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use crate::error::Unavailable;
use crate::thread::{ShardThread, block_on};

pin_project_lite::pin_project! {
    /// The result of a request with several steps: `.await` it on any runtime, or block with
    /// [`wait`](Waitable::wait).
    #[must_use = "await this or call `wait` to learn whether the request succeeded"]
    pub struct Waitable<F> {
        #[pin]
        future: F,
    }
}

impl<T, E: From<Unavailable>, F: Future<Output = Result<T, E>>> Waitable<F> {
    /// Wraps `future`.
    pub fn new(future: F) -> Self {
        Waitable { future }
    }

    /// Blocks the thread until the request completes.
    ///
    /// # Errors
    /// The errors of the request. On a shard's thread it fails with `OnShard`, which has the effect
    /// of dropping the future.
    pub fn wait(self) -> Result<T, E> {
        if ShardThread::is_current() {
            return Err(Unavailable::OnShard.into());
        }
        block_on(pin!(self.future))
    }
}

impl<F: Future> Future for Waitable<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.project().future.poll(cx)
    }
}
