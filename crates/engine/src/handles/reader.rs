//! Reads a handle's messages, as an iterator or as a stream.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Context, ready};
use std::time::Duration;
use std::{fmt, mem};

use corelog_shard::{PollError, Record, ShardThread};
use corelog_storage::LogBounds;
use futures_core::Stream;
use futures_timer::Delay;
use futures_util::future::OptionFuture;

use super::binding::Binding;
use super::{Pending, Topic};
use crate::api::tail::{AtLogEnd, MergedItem, MergedTails, Tail, TailError};
use crate::error::TopicError;
use crate::limits::FOREVER;
use crate::{Error, Poll, Result};

/// An iterator over messages in offset order, from [`Topic::read`] and similar methods. It blocks
/// while it reads; async code uses [`into_stream`](Reader::into_stream).
///
/// It ends at the message that was the last when it was created, unless it [follows](Reader::follow)
/// the log. It passes losses that an operator has accepted. If retention or a trim deletes messages
/// before it fetches them, it fails with [`TailError::Overtaken`], and after a
/// [truncation](Topic::truncate) below its position with [`TailError::Truncated`]. After any error, such as damage or
/// the deletion of the topic, it ends.
///
/// A reader of several partitions keeps the order within each, but not among them;
/// [`Record::partition`] tells them apart. Partitions that lag take turns, eight at a time.
///
/// It fetches one message at first, and more as it goes on, up to about 1 MiB at a time. A reader of
/// one partition then fetches the next MiB while its messages are being taken. The readers of
/// an engine share 32 MiB, so each fetches less while many of them lag.
#[must_use = "a reader reads nothing until its messages are taken"]
pub struct Reader {
    binding: Arc<Binding>,
    /// The prefix of the errors that do not come from a tail.
    subject: Arc<str>,
    /// One state for each tail. `None` once the tails have received them.
    initial: Option<Pending<Vec<InitialState>>>,
    /// `None` after an error.
    tails: Option<Box<MergedTails>>,
    /// What the tails were last told.
    at_log_end: AtLogEnd,
    is_reversed: bool,
    /// The argument of [`Reader::follow_for`].
    timeout: Option<Duration>,
    /// The text of the first error.
    failure: Option<String>,
}

/// The state of a log when a reader was created.
struct InitialState {
    bounds: LogBounds,
    /// Replaces the start of the tail.
    start: Option<u64>,
}

impl Reader {
    /// Reads the partitions that `topic` covers. `request_start` can replace `start` for each of them.
    pub(super) fn new(
        topic: &Topic,
        start: Poll,
        end_offset: u64,
        request_start: impl Fn(&Topic, &Tail) -> Option<Pending<u64>>,
    ) -> Reader {
        let begin = |partition: &Topic| {
            let tail = partition.tail(start, end_offset)?;
            let requests = (request_start(partition, &tail), partition.bounds(|bounds| bounds));
            Ok((tail, requests))
        };
        let begun: Result<(Vec<_>, Vec<_>)> =
            topic.covered_partitions().and_then(|all| all.iter().map(begin).collect());
        let (tails, requests) = match begun {
            Ok((tails, requests)) => (Some(Box::new(MergedTails::new(tails))), Ok(requests)),
            Err(error) => (None, Err(error)),
        };
        let initial = topic.pending(async move {
            let mut states = Vec::new();
            for (start, bounds) in requests? {
                let start = OptionFuture::from(start).await.transpose()?;
                states.push(InitialState { bounds: bounds.await?, start });
            }
            Ok(states)
        });
        Reader {
            binding: Arc::clone(&topic.binding),
            subject: Arc::clone(&topic.lane.subject),
            initial: Some(initial),
            tails,
            at_log_end: AtLogEnd::Stop,
            is_reversed: false,
            timeout: None,
            failure: None,
        }
    }

    /// Waits for new messages at the end of the log. The reader then ends only at the end of its range
    /// or, if the range has none, when the engine closes.
    pub fn follow(mut self) -> Reader {
        self.timeout = None;
        self.set_at_log_end(AtLogEnd::Wait);
        self
    }

    /// Like [`Reader::follow`], but `next` returns `None` when no message has arrived for `timeout`. A
    /// further call waits again. If the engine closes, it returns an error.
    ///
    /// After an error, it returns no further message, but [`TopicError::ReaderFailed`] at the end of each
    /// wait. A caller that ignores errors thus neither spins nor takes the log for idle.
    pub fn follow_for(mut self, timeout: Duration) -> Reader {
        self.timeout = Some(timeout);
        self.set_at_log_end(AtLogEnd::WaitFor(timeout));
        self
    }

    /// Returns the remaining messages newest first. If the oldest ones are deleted meanwhile, it fails
    /// with `Overtaken` after the others.
    ///
    /// A reversed reader cannot follow the log; it fails with [`TopicError::NotReversible`].
    pub fn rev(mut self) -> Reader {
        if mem::replace(&mut self.is_reversed, true) || self.at_log_end != AtLogEnd::Stop {
            self.refuse_reversal();
        }
        self.tails.iter_mut().for_each(|tails| tails.reverse());
        self
    }

    /// Returns the same messages as a [`Stream`], for any async runtime.
    pub fn into_stream(self) -> ReaderStream {
        ReaderStream(self)
    }

    fn set_at_log_end(&mut self, action: AtLogEnd) {
        if mem::replace(&mut self.at_log_end, action) == action {
            return;
        }
        if self.is_reversed {
            self.refuse_reversal();
        }
        if let Some(tails) = &mut self.tails {
            tails.update(|tail| tail.set_at_log_end(action));
        }
    }

    fn refuse_reversal(&mut self) {
        if self.tails.take().is_some() {
            let refusal = async { Err(TopicError::NotReversible.into()) };
            self.initial = Some(Pending::new(Arc::clone(&self.subject), refusal));
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> task::Poll<Option<Result<Record>>> {
        if let Some(initial) = &mut self.initial {
            let states = match ready!(Pin::new(initial).poll(cx)) {
                Ok(states) => states,
                Err(error) => return task::Poll::Ready(Some(Err(self.fail(error)))),
            };
            self.initial = None;
            let mut states = states.into_iter();
            if let Some(tails) = &mut self.tails {
                tails.update(|tail| {
                    let state = states.next().expect("each tail has a state");
                    tail.set_initial_bounds(state.bounds, state.start);
                });
            }
        }
        let Some(tails) = &mut self.tails else {
            self.initial = self.repeated_failure();
            return task::Poll::Ready(None);
        };
        tails.poll_next(cx).map(|next| next.map(|item| self.explain(item)))
    }

    /// Returns the next wait of a reader that has a timeout and has failed.
    fn repeated_failure(&self) -> Option<Pending<Vec<InitialState>>> {
        let timeout = self.timeout?.min(FOREVER);
        let cause = self.failure.clone()?;
        Some(Pending::new(Arc::clone(&self.subject), async move {
            Delay::new(timeout).await;
            Err(TopicError::ReaderFailed { cause }.into())
        }))
    }

    fn wait_for_next(&mut self) -> Option<Result<Record>> {
        let may_block = self.tails.is_some() || self.failure.is_some() && self.initial.is_some();
        if may_block && ShardThread::is_current() {
            let error = Error::from(PollError::OnShard).about(&self.subject);
            return Some(Err(self.fail(error)));
        }
        futures_lite::future::block_on(poll_fn(|cx| self.poll_next(cx)))
    }

    #[inline]
    fn explain(&mut self, item: MergedItem) -> Result<Record> {
        item.map_err(|(partition, error)| self.fail_in_partition(partition, error))
    }

    #[cold]
    fn fail_in_partition(&mut self, partition: u32, error: TailError) -> Error {
        self.fail(self.binding.explain(error).about(&self.binding.subject(Some(partition))))
    }

    fn fail(&mut self, error: Error) -> Error {
        (self.initial, self.tails) = (None, None);
        // The cause is quoted in an error that has its own subject.
        self.failure.get_or_insert_with(|| (*error).to_string());
        error
    }
}

impl Iterator for Reader {
    type Item = Result<Record>;

    #[inline]
    fn next(&mut self) -> Option<Result<Record>> {
        match self.tails.as_mut().and_then(|tails| tails.next_fetched()) {
            Some(item) => Some(self.explain(item)),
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
///
/// As a [`Stream`] it does not end on the timeout of [`Reader::follow_for`], because combinators such as
/// `select_all` would drop it. Only its own [`next`](ReaderStream::next) reports that timeout.
#[derive(Debug)]
#[must_use = "a reader reads nothing until its messages are taken"]
pub struct ReaderStream(Reader);

impl ReaderStream {
    /// The next message, or `None` at the end or after the reader's timeout. Dropping the future loses
    /// no message.
    pub async fn next(&mut self) -> Option<Result<Record>> {
        if let Some(timeout) = self.0.timeout {
            self.0.set_at_log_end(AtLogEnd::WaitFor(timeout));
        }
        poll_fn(|cx| self.0.poll_next(cx)).await
    }
}

impl Stream for ReaderStream {
    type Item = Result<Record>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> task::Poll<Option<Self::Item>> {
        let reader = &mut self.get_mut().0;
        if reader.timeout.is_some() {
            reader.set_at_log_end(AtLogEnd::WaitFor(FOREVER));
        }
        reader.poll_next(cx)
    }
}
