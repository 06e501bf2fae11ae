//! Follows a partition as a stream of messages, with one long poll at a time.

use std::fmt;
use std::future::{Future, poll_fn};
use std::iter::FusedIterator;
use std::pin::Pin;
use std::task::{self, Context, ready};
use std::time::{Duration, Instant};

use corelog_format::FormatError;
use corelog_shard::{
    Call, ControlError, Messages, PartitionId, PollCall, PollError, Record, Records, ShardThread,
};
use corelog_storage::{From as Start, LogBounds, PollQuery};
use futures_core::{FusedStream, Stream};
use futures_timer::Delay;

use crate::api::client::Client;
use crate::api::poll::Poll;

const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before a retry doubles from 1 ms up to this.
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The number of retries, about two seconds in total, for a partition that is in the catalog but
/// not open.
const PARTITION_NOT_OPEN_RETRIES_MAX: u32 = 25;

/// Why a [`Tail`] ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TailError {
    /// The partition was deleted.
    #[error("{0} was deleted while it was being tailed")]
    Deleted(PartitionId),
    /// The partition was purged, or deleted and created again, so its offsets restarted at 0.
    #[error("{0} was purged or re-created and its offsets restarted at 0; start a new tail")]
    Purged(PartitionId),
    /// A poll failed. After damage, the error has the offset at which a new tail can start.
    #[error("{0}")]
    Poll(#[from] PollError),
    /// A batch has a damaged layout. This is possible only if `verify_reads` is off.
    #[error("a polled batch is damaged: {0}")]
    Format(#[from] FormatError),
}

/// The messages of a partition in offset order, including those still to be appended. A [`Stream`]
/// for any runtime, from [`Client::tail`].
///
/// It polls again only when the previous poll's messages have been taken, so a slow consumer holds
/// one poll's worth of memory. Dropping it ends its long poll.
///
/// | event | effect |
/// | --- | --- |
/// | no new messages | it waits in a long poll |
/// | `Busy` | it retries after a pause of 1 to 100 ms |
/// | retention overtakes it | it continues at the first retained message |
/// | the engine closes | the stream ends |
/// | deletion, purge, damage or another failure | it yields one [`TailError`] and ends |
#[must_use = "a tail reads nothing until its messages are taken"]
pub struct Tail {
    client: Client,
    partition: PartitionId,
    /// Changes when the partition is purged or re-created.
    incarnation: Option<u64>,
    query: PollQuery,
    buffered: Messages,
    state: TailState,
    /// The number of consecutive retries, which determines the backoff.
    consecutive_retries: u32,
    /// The number of consecutive polls that found the partition not open.
    partition_not_open_retries: u32,
}

enum TailState {
    Idle,
    ReadingBounds { call: Call<LogBounds, ControlError>, messages_before_end: u32 },
    Polling { call: PollCall, sent_at: Instant },
    BackingOff(Delay),
    Ended,
}

impl Client {
    /// Follows `partition` from the position of `start`; `Poll::last(0)` yields what is appended
    /// after this call.
    ///
    /// `max_bytes` and `max_messages` limit each of the tail's polls, and `max_wait` is ignored.
    /// [`Poll::auto_commit`] stores offsets per poll, ahead of the messages that are still buffered;
    /// for at-least-once delivery, call [`Client::store_offset`] instead.
    ///
    /// ```
    /// # use corelog::{Client, PartitionId, Poll, error::TailError};
    /// # async fn example(client: &Client, partition: PartitionId) -> Result<(), TailError> {
    /// let mut tail = client.tail(partition, Poll::first());
    /// while let Some(record) = tail.next().await {
    ///     println!("{:?}", record?.payload());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn tail(&self, partition: PartitionId, start: Poll) -> Tail {
        let mut query = PollQuery::from(start.max_wait(LONG_POLL_TIMEOUT));
        query.max_messages = query.max_messages.max(1);
        let mut tail = Tail {
            client: self.clone(),
            partition,
            incarnation: self.incarnation(partition),
            query,
            buffered: Messages::default(),
            state: TailState::Idle,
            consecutive_retries: 0,
            partition_not_open_retries: 0,
        };
        if matches!(query.from, Start::Last(_)) {
            tail.send_request();
        }
        tail
    }

    /// [`Client::tail`] as an iterator that waits on this thread. On a shard it yields `OnShard`.
    pub fn tail_blocking(&self, partition: PartitionId, start: Poll) -> BlockingTail {
        BlockingTail(self.tail(partition, start))
    }

    fn incarnation(&self, partition: PartitionId) -> Option<u64> {
        self.control.catalog.model().partition_entry(partition).map(|entry| entry.incarnation)
    }
}

impl Tail {
    /// The next message, or `None` at the end of the stream. Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Record, TailError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    fn send_request(&mut self) {
        let (shard, id) = (&self.client.shard_client, self.partition);
        self.state = match self.query.from {
            // Convert `Last` to an offset by reading the log's bounds, a request that is handled in
            // call order. A poll might locate the end of the log only after later appends, and so
            // skip them. `set_visible` with 0 changes nothing and returns the bounds.
            Start::Last(before_end) => TailState::ReadingBounds {
                call: shard.set_visible(id, 0),
                messages_before_end: before_end,
            },
            _ => TailState::Polling { call: shard.poll(id, self.query), sent_at: Instant::now() },
        };
    }

    fn set_next_poll_offset(&mut self, offset: u64) {
        (self.query.from, self.state) = (Start::Offset(offset), TailState::Idle);
    }

    fn back_off(&mut self) {
        let pause = Duration::from_millis(2_u64.saturating_pow(self.consecutive_retries));
        self.consecutive_retries = self.consecutive_retries.saturating_add(1);
        self.state = TailState::BackingOff(Delay::new(pause.min(BACKOFF_MAX)));
    }

    /// Fails if the partition was deleted or purged. The catalog changes before the shard does, so
    /// passing this check after a poll proves that the records belong to the original incarnation.
    fn fail_if_deleted_or_purged(&self) -> Result<(), TailError> {
        match (self.incarnation, self.client.incarnation(self.partition)) {
            (None, _) => Err(PollError::UnknownPartition(self.partition).into()),
            (_, None) => Err(TailError::Deleted(self.partition)),
            (then, now) if then != now => Err(TailError::Purged(self.partition)),
            _ => Ok(()),
        }
    }

    fn handle_records(&mut self, records: Records, sent: Instant) {
        // Continue at the next offset, except after an empty poll by timestamp: a timestamp in the
        // future has no offset yet.
        if !(records.is_empty() && matches!(self.query.from, Start::Timestamp(_))) {
            self.query.from = Start::Offset(records.next_offset());
        }
        // A partition that is closing ends long polls immediately, so back off to avoid a busy
        // loop.
        if records.is_empty() && sent.elapsed() < LONG_POLL_TIMEOUT / 2 {
            return self.back_off();
        }
        (self.consecutive_retries, self.partition_not_open_retries) = (0, 0);
        (self.buffered, self.state) = (records.into_iter(), TailState::Idle);
    }

    fn handle_poll_error(&mut self, error: PollError) -> Result<(), TailError> {
        match error {
            PollError::Busy => self.back_off(),
            PollError::Closed => self.state = TailState::Ended,
            // The partition is still being created, or is closing along with the engine.
            PollError::UnknownPartition(_)
            | PollError::Storage(corelog_storage::PollError::Closed)
                if self.partition_not_open_retries < PARTITION_NOT_OPEN_RETRIES_MAX =>
            {
                self.partition_not_open_retries += 1;
                self.back_off();
            }
            error => return Err(error.into()),
        }
        Ok(())
    }

    fn poll_next_record(
        &mut self,
        cx: &mut Context<'_>,
    ) -> task::Poll<Result<Option<Record>, TailError>> {
        loop {
            if let Some(record) = self.buffered.next() {
                return task::Poll::Ready(Ok(Some(record?)));
            }
            match &mut self.state {
                TailState::Idle => {
                    self.fail_if_deleted_or_purged()?;
                    self.send_request();
                }
                TailState::ReadingBounds { call, messages_before_end: before_end } => {
                    let (bounds, before_end) = (ready!(Pin::new(call).poll(cx)), *before_end);
                    self.fail_if_deleted_or_purged()?;
                    match bounds {
                        Ok(bounds) => self
                            .set_next_poll_offset(bounds.visible.saturating_sub(before_end.into())),
                        Err(ControlError::Unavailable(why)) => {
                            self.handle_poll_error(why.into())?
                        }
                        Err(error) => unreachable!("reading the bounds cannot fail: {error}"),
                    }
                }
                TailState::Polling { call, sent_at: sent } => {
                    let (polled, sent) = (ready!(Pin::new(call).poll(cx)), *sent);
                    self.fail_if_deleted_or_purged()?;
                    match polled {
                        Ok(records) => self.handle_records(records, sent),
                        Err(error) => self.handle_poll_error(error)?,
                    }
                }
                TailState::BackingOff(delay) => {
                    ready!(Pin::new(delay).poll(cx));
                    self.state = TailState::Idle;
                }
                TailState::Ended => return task::Poll::Ready(Ok(None)),
            }
        }
    }

    fn terminate(&mut self) {
        (self.buffered, self.state) = (Messages::default(), TailState::Ended);
    }
}

impl Stream for Tail {
    type Item = Result<Record, TailError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> task::Poll<Option<Self::Item>> {
        let next = ready!(self.poll_next_record(cx));
        task::Poll::Ready(next.inspect_err(|_| self.terminate()).transpose())
    }
}

impl FusedStream for Tail {
    fn is_terminated(&self) -> bool {
        matches!(self.state, TailState::Ended)
    }
}

impl fmt::Debug for Tail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tail")
            .field("partition", &self.partition)
            .field("next_poll", &self.query.from)
            .finish_non_exhaustive()
    }
}

/// A [`Tail`] that waits on the calling thread, from [`Client::tail_blocking`].
#[derive(Debug)]
#[must_use = "a tail reads nothing until its messages are taken"]
pub struct BlockingTail(Tail);

impl Iterator for BlockingTail {
    type Item = Result<Record, TailError>;

    fn next(&mut self) -> Option<Self::Item> {
        if ShardThread::is_current() && !self.0.is_terminated() {
            self.0.terminate();
            return Some(Err(PollError::OnShard.into()));
        }
        futures_lite::future::block_on(self.0.next())
    }
}

impl FusedIterator for BlockingTail {}
