//! Reads a handle's messages, as an iterator or as a stream.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Context};
use std::time::Duration;

use corelog_shard::Record;
use futures_core::Stream;

use super::binding::Binding;
use crate::api::tail::{AtLogEnd, Tail};
use crate::{Error, Result};

/// An iterator over messages in offset order, from [`Topic::read`](super::Topic::read) and similar
/// methods. It blocks while it reads; async code uses [`into_stream`](Reader::into_stream).
///
/// It ends at the message that was the last when it was created, unless it [follows](Reader::follow)
/// the log. It reads about 1 MiB at a time, and skips messages that are deleted before it reaches them.
/// After an error, such as damage or the deletion of the topic, it ends.
#[must_use = "a reader reads nothing until its messages are taken"]
pub struct Reader {
    binding: Arc<Binding>,
    /// The error is `None` once it was returned.
    tail: Result<Box<Tail>, Option<Error>>,
}

impl Reader {
    pub(super) fn new(binding: Arc<Binding>, tail: Result<Tail>) -> Reader {
        Reader { binding, tail: tail.map(Box::new).map_err(Some) }
    }

    /// Waits for new messages at the end of the log. The reader then ends only at the end of its range
    /// or, if the range has none, when the engine closes.
    pub fn follow(self) -> Reader {
        self.with(AtLogEnd::Wait)
    }

    /// Like [`Reader::follow`], but returns `None` when no message has arrived for `timeout`. A further
    /// call of `next` waits again. If the engine closes, it returns an error.
    pub fn follow_for(self, timeout: Duration) -> Reader {
        self.with(AtLogEnd::WaitFor(timeout))
    }

    /// Returns the same messages as a [`Stream`], for any async runtime.
    pub fn into_stream(self) -> ReaderStream {
        ReaderStream(self)
    }

    fn with(mut self, action: AtLogEnd) -> Reader {
        self.tail.iter_mut().for_each(|tail| tail.set_at_log_end(action));
        self
    }
}

impl Iterator for Reader {
    type Item = Result<Record>;

    fn next(&mut self) -> Option<Result<Record>> {
        match &mut self.tail {
            Ok(tail) => Some(tail.next_blocking()?.map_err(|error| self.binding.explain(error))),
            Err(error) => error.take().map(Err),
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
        let Reader { binding, tail } = &mut self.get_mut().0;
        match tail {
            Ok(tail) => Pin::new(&mut **tail).poll_next(cx).map_err(|error| binding.explain(error)),
            Err(error) => task::Poll::Ready(error.take().map(Err)),
        }
    }
}
