//! Reads a handle's messages, as an iterator or as a stream.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Context, ready};
use std::time::Duration;

use corelog_shard::{PollError, Record, ShardThread};
use corelog_storage::LogBounds;
use futures_core::Stream;
use futures_timer::Delay;

use super::Pending;
use super::binding::Binding;
use crate::api::tail::{AtLogEnd, Tail, TailError};
use crate::error::TopicError;
use crate::limits::FOREVER;
use crate::{Error, Result};

/// An iterator over messages in offset order, from [`Topic::read`](super::Topic::read) and similar
/// methods. It blocks while it reads; async code uses [`into_stream`](Reader::into_stream).
///
/// It ends at the message that was the last when it was created, unless it [follows](Reader::follow)
/// the log. It fetches about 1 MiB at a time, and passes losses that an operator has accepted. If
/// retention or a trim deletes messages before it fetches them, it fails with
/// [`TailError::Overtaken`]. After any error, such as damage or the deletion of the topic, it ends.
#[must_use = "a reader reads nothing until its messages are taken"]
pub struct Reader {
    binding: Arc<Binding>,
    /// `None` once the tail has received it.
    initial: Option<Pending<InitialState>>,
    /// `None` after an error.
    tail: Option<Box<Tail>>,
    /// The argument of [`Reader::follow_for`].
    timeout: Option<Duration>,
    /// The text of the first error.
    failure: Option<String>,
}

/// The state of the log when a reader was created.
pub(super) struct InitialState {
    bounds: LogBounds,
    /// Replaces the start of the tail.
    start: Option<u64>,
}

impl From<LogBounds> for InitialState {
    fn from(bounds: LogBounds) -> Self {
        InitialState { bounds, start: None }
    }
}

impl Reader {
    pub(super) fn new(binding: Arc<Binding>, initial: Pending<InitialState>, tail: Tail) -> Reader {
        let (initial, tail) = (Some(initial), Some(Box::new(tail)));
        Reader { binding, initial, tail, timeout: None, failure: None }
    }

    /// Makes a new reader begin at the offset that `start` returns.
    pub(super) fn starting_at(mut self, start: Pending<u64>) -> Reader {
        self.initial = self.initial.map(|initial| {
            Pending::new(self.binding.subject(None), async move {
                let start = Some(start.await?);
                Ok(InitialState { start, ..initial.await? })
            })
        });
        self
    }

    pub(super) fn failed(binding: Arc<Binding>, error: Error) -> Reader {
        let initial = Some(Pending::new(binding.subject(None), async { Err(error) }));
        Reader { binding, initial, tail: None, timeout: None, failure: None }
    }

    /// Waits for new messages at the end of the log. The reader then ends only at the end of its range
    /// or, if the range has none, when the engine closes.
    pub fn follow(self) -> Reader {
        Reader { timeout: None, ..self }.with(AtLogEnd::Wait)
    }

    /// Like [`Reader::follow`], but returns `None` when no message has arrived for `timeout`. A further
    /// call of `next` waits again. If the engine closes, it returns an error.
    ///
    /// After an error, it returns no further message, but [`TopicError::ReaderFailed`] at the end of each
    /// wait. A caller that ignores errors thus neither spins nor takes the log for idle.
    pub fn follow_for(self, timeout: Duration) -> Reader {
        Reader { timeout: Some(timeout), ..self }.with(AtLogEnd::WaitFor(timeout))
    }

    /// Returns the same messages as a [`Stream`], for any async runtime.
    pub fn into_stream(self) -> ReaderStream {
        ReaderStream(self)
    }

    fn with(mut self, action: AtLogEnd) -> Reader {
        self.tail.iter_mut().for_each(|tail| tail.set_at_log_end(action));
        self
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> task::Poll<Option<Result<Record>>> {
        if let Some(initial) = &mut self.initial {
            let initial = ready!(Pin::new(initial).poll(cx));
            self.initial = None;
            match initial {
                Ok(InitialState { bounds, start }) => {
                    self.tail.iter_mut().for_each(|tail| tail.set_initial_bounds(bounds, start));
                }
                Err(error) => return task::Poll::Ready(Some(self.fail(error))),
            }
        }
        let Some(tail) = &mut self.tail else {
            self.initial = self.repeated_failure();
            return task::Poll::Ready(None);
        };
        let next = ready!(Pin::new(&mut **tail).poll_next(cx));
        task::Poll::Ready(next.map(|it| it.or_else(|error| self.fail(self.binding.explain(error)))))
    }

    /// Returns the next wait of a reader that has a timeout and has failed.
    fn repeated_failure(&self) -> Option<Pending<InitialState>> {
        let (timeout, cause) = (self.timeout?.min(FOREVER), self.failure.clone()?);
        Some(Pending::new(self.binding.subject(None), async move {
            Delay::new(timeout).await;
            Err(TopicError::ReaderFailed { cause }.into())
        }))
    }

    fn wait_for_next(&mut self) -> Option<Result<Record>> {
        let may_block = self.tail.is_some() || self.failure.is_some() && self.initial.is_some();
        if may_block && ShardThread::is_current() {
            return Some(self.fail(PollError::OnShard.into()));
        }
        futures_lite::future::block_on(poll_fn(|cx| self.poll_next(cx)))
    }

    fn fail(&mut self, error: Error) -> Result<Record> {
        (self.initial, self.tail) = (None, None);
        self.failure.get_or_insert_with(|| error.to_string());
        Err(error)
    }
}

impl Iterator for Reader {
    type Item = Result<Record>;

    #[inline]
    fn next(&mut self) -> Option<Result<Record>> {
        match self.tail.as_mut().and_then(|tail| tail.next_buffered()) {
            Some(Ok(record)) => Some(Ok(record)),
            Some(Err(error)) => Some(self.fail(TailError::from(error).into())),
            None => self.wait_for_next(),
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("topic", &self.binding.name).finish_non_exhaustive()
    }
}

/// The async form of a [`Reader`].
#[derive(Debug)]
#[must_use = "a reader reads nothing until its messages are taken"]
pub struct ReaderStream(Reader);

impl ReaderStream {
    /// The next message, or `None` at the end. Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Record>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for ReaderStream {
    type Item = Result<Record>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> task::Poll<Option<Self::Item>> {
        self.get_mut().0.poll_next(cx)
    }
}
