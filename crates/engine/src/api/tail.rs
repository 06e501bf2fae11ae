//! Follows a partition as a stream of messages, with one long poll at a time.

mod backwards;
mod fetch_budget;
mod merged;
mod truncation;
mod turns;

use std::fmt;
use std::future::{Future, poll_fn};
use std::iter::FusedIterator;
use std::mem;
use std::ops::{ControlFlow, Range};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Context, ready};
use std::time::{Duration, Instant};

use corelog_format::FormatError;
use corelog_shard::{
    Call, ControlError, Messages, PartitionId, PollCall, PollError, Record, Records, ShardThread,
};
use corelog_storage::{From as Start, LogBounds, PollQuery, TruncationWatch};
use futures_core::{FusedStream, Stream};
use futures_timer::Delay;

use crate::api::client::Client;
use crate::api::poll::Poll;
use crate::catalog::PartitionIncarnation;
use backwards::Backwards;
use fetch_budget::{FetchLimit, FetchShare};

pub(crate) use fetch_budget::FetchBudget;
pub(crate) use merged::{MergedItem, MergedTails};

/// The timeout of a tail's polls. It is long, so that idle tails do no work.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(86_400);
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
    /// Retention or a trim has deleted messages that the tail had yet to return.
    #[error(
        "offsets {} to {} of {partition} were deleted before they were read; resume at offset {}",
        missed.start, missed.end - 1, missed.end
    )]
    Overtaken {
        /// The partition.
        partition: PartitionId,
        /// The deleted offsets. Their end was the first stored message, where a new tail can start.
        missed: Range<u64>,
    },
    /// The log was truncated below the tail's position, so the offsets that it has passed may now
    /// belong to other messages.
    #[error(
        "{partition} was truncated to offset {end}, below this reader's position; read again from there"
    )]
    Truncated {
        /// The partition.
        partition: PartitionId,
        /// The first offset that was deleted.
        end: u64,
    },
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
/// | the shard has too many long polls | it polls without waiting, at least every 100 ms |
/// | `Busy` | it retries after a pause of 1 to 100 ms |
/// | its start is deleted already | it begins at the first stored message |
/// | the engine closes | the stream ends |
/// | retention or a trim overtakes it; a truncation below its position; deletion, purge, damage or another failure | it yields one [`TailError`] and ends |
#[must_use = "a tail reads nothing until its messages are taken"]
pub struct Tail {
    client: Client,
    partition: PartitionId,
    /// Changes when the partition is purged or re-created.
    incarnation: Option<u64>,
    query: PollQuery,
    truncations: TruncationWatch,
    /// The count of `truncations` that the position and the fetched messages allow for.
    known_truncations: u64,
    /// No message from this offset on is returned.
    end_offset: u64,
    /// The visible end when the tail was created. `None` until the shard has reported it.
    initial_log_end: Option<u64>,
    /// Whether the next offset is one that the tail must return.
    has_begun: bool,
    at_log_end: AtLogEnd,
    buffered: Messages,
    /// Limits the polls of a handle's reader.
    share: Option<FetchShare>,
    /// Set for the only tail of a reader. Of several, the others fetch while one is being read.
    may_fetch_ahead: bool,
    backwards: Option<Box<Backwards>>,
    /// Set while it has one of a reader's [`turns::Turns`]. It then stops at the end of the log.
    fetches_left_in_turn: Option<u32>,
    state: TailState,
    /// The number of consecutive retries, which determines the backoff.
    consecutive_retries: u32,
    first_retry_at: Option<Instant>,
    /// The number of consecutive polls that found the partition not open.
    partition_not_open_retries: u32,
}

/// What a tail does when it has returned the messages that the log had at its creation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AtLogEnd {
    Stop,
    /// It stops once no message has arrived for this long.
    WaitFor(Duration),
    Wait,
}

enum TailState {
    Idle,
    ReadingBounds(Call<LogBounds, ControlError>),
    Polling {
        call: PollCall,
        sent_at: Instant,
    },
    /// A poll has skipped the offset `wanted`. The bounds tell a deletion from skipped damage.
    CheckingSkip {
        call: Call<LogBounds, ControlError>,
        wanted: u64,
        polled: Records,
        sent_at: Instant,
    },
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
        let mut tail = Tail::new(self.clone(), partition, self.incarnation(partition), start);
        if matches!(tail.query.from, Start::Last(_)) {
            tail.send_request();
        } else {
            tail.initial_log_end = Some(u64::MAX);
        }
        tail
    }

    fn incarnation(&self, partition: PartitionId) -> Option<u64> {
        self.control.catalog.model().incarnation(partition)
    }
}

impl Tail {
    fn new(client: Client, partition: PartitionId, incarnation: Option<u64>, start: Poll) -> Tail {
        let mut query = PollQuery::from(start);
        query.max_messages = query.max_messages.max(1);
        Tail {
            truncations: client.shard_client.watch_truncations(partition),
            known_truncations: 0,
            client,
            partition,
            incarnation,
            query,
            end_offset: u64::MAX,
            initial_log_end: None,
            has_begun: false,
            at_log_end: AtLogEnd::Wait,
            buffered: Messages::default(),
            share: None,
            may_fetch_ahead: false,
            backwards: None,
            fetches_left_in_turn: None,
            state: TailState::Idle,
            consecutive_retries: 0,
            first_retry_at: None,
            partition_not_open_retries: 0,
        }
    }

    /// Creates a tail that stops before `end_offset`, or at the end of the log that is passed to
    /// [`Tail::set_initial_bounds`]. After it has stopped, it continues if [`Tail::set_at_log_end`]
    /// allows that.
    pub(crate) fn bounded(
        client: Client,
        partition: PartitionIncarnation,
        start: Poll,
        end_offset: u64,
        budget: &Arc<FetchBudget>,
    ) -> Tail {
        let tail = Tail::new(client, partition.id, Some(partition.incarnation), start);
        let share = Some(FetchShare::new(budget));
        Tail { end_offset, at_log_end: AtLogEnd::Stop, share, ..tail }
    }

    pub(crate) fn set_at_log_end(&mut self, action: AtLogEnd) {
        // A poll in a turn does not use the timeout. If each change cancelled it, it might never finish.
        let keeps_poll = self.fetches_left_in_turn.is_some()
            && matches!((self.at_log_end, action), (AtLogEnd::WaitFor(_), AtLogEnd::WaitFor(new)) if !new.is_zero());
        if mem::replace(&mut self.at_log_end, action) != action && !keeps_poll {
            self.cancel_poll();
        }
    }

    /// Drops a poll in flight. The next one asks for the same offset.
    fn cancel_poll(&mut self) {
        if matches!(self.state, TailState::Polling { .. }) {
            self.state = TailState::Idle;
        }
    }

    /// Makes a bounded tail that does not wait return its remaining messages in reverse.
    pub(crate) fn reverse(&mut self) {
        self.cancel_poll();
        self.backwards = self.share.take().map(|share| Box::new(Backwards::new(share)));
    }

    /// Continues with exactly `offsets`.
    fn seek(&mut self, offsets: Range<u64>) {
        self.query.from = Start::Offset(offsets.start);
        self.end_offset = offsets.end;
        self.has_begun = true;
        (self.buffered, self.state) = (Messages::default(), TailState::Idle);
    }

    /// Whether it has fetched all messages up to the offset at which it stops.
    fn is_complete(&self) -> bool {
        let is_bounded = self.at_log_end == AtLogEnd::Stop || self.end_offset < u64::MAX;
        is_bounded && matches!(self.query.from, Start::Offset(next) if next >= self.stop_offset())
    }

    /// The next message, or `None` at the end of the stream. Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Record, TailError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// The offset at which the tail stops.
    fn stop_offset(&self) -> u64 {
        let log_end = self.initial_log_end.filter(|_| self.at_log_end == AtLogEnd::Stop);
        self.end_offset.min(log_end.unwrap_or(u64::MAX))
    }

    fn poll_timeout(&self) -> Duration {
        match self.at_log_end {
            _ if self.fetches_left_in_turn.is_some() => Duration::ZERO,
            AtLogEnd::Stop => Duration::ZERO,
            AtLogEnd::WaitFor(timeout) => timeout.min(crate::limits::FOREVER),
            AtLogEnd::Wait => LONG_POLL_TIMEOUT,
        }
    }

    fn send_request(&mut self) {
        // The bounds are read in call order, and hold no buffer while the tail is not polled.
        if self.initial_log_end.is_none() {
            let call = self.client.shard_client.bounds(self.partition);
            self.state = TailState::ReadingBounds(call);
            return;
        }
        let limit = self.share.as_mut().map(FetchShare::begin_fetch);
        self.send_poll(limit.filter(|limit| !limit.allows_whole_batches));
    }

    /// Sends the next poll while the fetched messages are being read.
    fn fetch_ahead(&mut self) {
        if self.may_fetch_ahead
            && !self.is_complete()
            && self.share.as_mut().is_some_and(FetchShare::try_begin_fetch_ahead)
        {
            self.send_poll(None);
        }
    }

    fn send_poll(&mut self, limit: Option<FetchLimit>) {
        let shard = &self.client.shard_client;
        let id = self.partition;
        let mut query = PollQuery { max_wait: self.poll_timeout(), ..self.query };
        if let Start::Offset(next) = query.from {
            let remaining = u32::try_from(self.stop_offset().saturating_sub(next).max(1));
            query.max_messages = query.max_messages.min(remaining.unwrap_or(u32::MAX));
        }
        if let Some(limit) = limit {
            query.max_bytes = query.max_bytes.min(limit.bytes);
            query.max_messages = query.max_messages.min(limit.messages);
        }
        let mut call = shard.poll(id, query);
        // The long polls that fill the shard's limit may never end.
        if !query.max_wait.is_zero() && matches!(call.refusal(), Some(PollError::Busy)) {
            call = shard.poll(id, PollQuery { max_wait: Duration::ZERO, ..query });
        }
        self.state = TailState::Polling { call, sent_at: Instant::now() };
    }

    /// Fixes the tail's start, at `start` if that is given, and the end of the log at its creation.
    pub(crate) fn set_initial_bounds(&mut self, bounds: LogBounds, start: Option<u64>) {
        self.query.from = match (start, self.query.from) {
            (Some(offset), _) => Start::Offset(offset),
            (_, Start::Last(count)) => Start::Offset(bounds.visible.saturating_sub(count.into())),
            (_, unchanged) => unchanged,
        };
        match self.query.from {
            Start::Offset(offset) if offset >= bounds.visible_start => self.has_begun = true,
            Start::Offset(_) | Start::First => {
                self.query.from = Start::Offset(bounds.visible_start)
            }
            _ => {}
        }
        (self.initial_log_end, self.state) = (Some(bounds.visible), TailState::Idle);
    }

    /// Whether the long polls of a tail with a timeout have been refused for that long.
    fn has_timed_out_while_busy(&self) -> bool {
        let timeout = self.poll_timeout();
        matches!(self.at_log_end, AtLogEnd::WaitFor(_))
            && !timeout.is_zero()
            && self.consecutive_retries > 0
            && self.first_retry_at.is_some_and(|at| at.elapsed() >= timeout)
    }

    fn back_off(&mut self) {
        if self.consecutive_retries == 0 {
            self.first_retry_at = Some(Instant::now());
        }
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

    /// The offset that the tail had to return next, if `records` begin after it.
    fn skipped_offset(&self, records: &Records) -> Option<u64> {
        let Start::Offset(wanted) = self.query.from else { return None };
        let found = records.first_offset().unwrap_or(records.next_offset());
        (self.has_begun && found > wanted).then_some(wanted)
    }

    /// Returns `Break` if the tail stops for lack of messages.
    fn handle_records(&mut self, mut records: Records, sent: Instant) -> ControlFlow<()> {
        if let Some(share) = &mut self.share
            && share.end_fetch(records.len(), records.messages() as usize, records.lag() > 0)
        {
            records = records.to_owned();
        }
        // Continue at the next offset, except after an empty poll by timestamp: a timestamp in the
        // future has no offset yet.
        if !(records.is_empty() && matches!(self.query.from, Start::Timestamp(_))) {
            self.query.from = Start::Offset(records.next_offset());
            self.has_begun = true;
        }
        // A poll does not wait if the partition is closing or the shard has too many long polls, so
        // back off to avoid a busy loop.
        let ended_early = records.is_empty() && sent.elapsed() < self.poll_timeout() / 2;
        if ended_early && !self.has_timed_out_while_busy() {
            self.back_off();
            return ControlFlow::Continue(());
        }
        let keeps_waiting =
            self.at_log_end == AtLogEnd::Wait && self.fetches_left_in_turn.is_none();
        let stops = records.is_empty() && !keeps_waiting;
        (self.consecutive_retries, self.partition_not_open_retries) = (0, 0);
        (self.buffered, self.state) = (records.into_iter(), TailState::Idle);
        if stops {
            return ControlFlow::Break(());
        }
        self.fetch_ahead();
        ControlFlow::Continue(())
    }

    fn finish_skip_check(
        &mut self,
        bounds: Result<LogBounds, ControlError>,
    ) -> Result<ControlFlow<()>, TailError> {
        self.fail_if_deleted_or_purged()?;
        match (mem::replace(&mut self.state, TailState::Idle), bounds) {
            (TailState::CheckingSkip { wanted, polled, sent_at, .. }, Ok(bounds)) => {
                let partition = self.partition;
                let missed = wanted..bounds.visible_start;
                match missed.is_empty() {
                    true => Ok(self.handle_records(polled, sent_at)),
                    false => Err(TailError::Overtaken { partition, missed }),
                }
            }
            // The poll is repeated.
            (_, Err(ControlError::Unavailable(why))) => {
                self.handle_poll_error(why.into()).map(ControlFlow::Continue)
            }
            _ => unreachable!("reading the bounds cannot fail"),
        }
    }

    fn handle_poll_error(&mut self, error: PollError) -> Result<(), TailError> {
        // The end of any other tail would claim that there are no further messages.
        let is_endless = self.at_log_end == AtLogEnd::Wait && self.end_offset == u64::MAX;
        match error {
            PollError::Busy => self.back_off(),
            PollError::Closed if is_endless => self.state = TailState::Ended,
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

    /// Returns the next message if it has been fetched already.
    #[inline]
    fn next_fetched(&mut self) -> Option<Result<Record, FormatError>> {
        if self.truncations.count() != self.known_truncations {
            return None;
        }
        match &mut self.backwards {
            Some(backwards) => backwards.next_fetched().map(Ok),
            None => self.next_buffered(),
        }
    }

    #[inline]
    fn next_buffered(&mut self) -> Option<Result<Record, FormatError>> {
        let next = self.buffered.next();
        if let Some(Ok(record)) = &next
            && record.offset() >= self.stop_offset()
        {
            (self.buffered, self.query.from) =
                (Messages::default(), Start::Offset(record.offset()));
            return None;
        }
        next
    }

    fn poll_in_direction(
        &mut self,
        cx: &mut Context<'_>,
    ) -> task::Poll<Result<Option<Record>, TailError>> {
        let Some(mut backwards) = self.backwards.take() else { return self.poll_forwards(cx) };
        let next = backwards.poll_next(self, cx);
        self.backwards = Some(backwards);
        next
    }

    fn poll_forwards(
        &mut self,
        cx: &mut Context<'_>,
    ) -> task::Poll<Result<Option<Record>, TailError>> {
        loop {
            if let Some(record) = self.next_buffered().transpose()? {
                return task::Poll::Ready(Ok(Some(record)));
            }
            let is_complete = self.is_complete();
            match &mut self.state {
                TailState::Idle if is_complete => {
                    self.share.iter_mut().for_each(FetchShare::release);
                    return task::Poll::Ready(Ok(None));
                }
                TailState::Idle => {
                    self.fail_if_deleted_or_purged()?;
                    self.send_request();
                }
                TailState::ReadingBounds(call) => {
                    let bounds = ready!(Pin::new(call).poll(cx));
                    self.fail_if_deleted_or_purged()?;
                    match bounds {
                        Ok(bounds) => self.set_initial_bounds(bounds, None),
                        Err(ControlError::Unavailable(why)) => {
                            self.handle_poll_error(why.into())?
                        }
                        Err(error) => unreachable!("reading the bounds cannot fail: {error}"),
                    }
                }
                TailState::Polling { call, sent_at: sent } => {
                    let polled = ready!(Pin::new(call).poll(cx));
                    let sent = *sent;
                    self.fail_if_deleted_or_purged()?;
                    match polled {
                        Ok(polled) if let Some(wanted) = self.skipped_offset(&polled) => {
                            let call = self.client.shard_client.bounds(self.partition);
                            self.state =
                                TailState::CheckingSkip { call, wanted, polled, sent_at: sent };
                        }
                        Ok(records) => {
                            if self.handle_records(records, sent).is_break() {
                                return task::Poll::Ready(Ok(None));
                            }
                        }
                        Err(PollError::Busy)
                            if self.has_timed_out_while_busy() || self.yields_turn_if_busy() =>
                        {
                            (self.consecutive_retries, self.state) = (0, TailState::Idle);
                            return task::Poll::Ready(Ok(None));
                        }
                        Err(error) => self.handle_poll_error(error)?,
                    }
                }
                TailState::CheckingSkip { call, .. } => {
                    let bounds = ready!(Pin::new(call).poll(cx));
                    if self.finish_skip_check(bounds)?.is_break() {
                        return task::Poll::Ready(Ok(None));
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
        (self.share, self.backwards) = (None, None);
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

/// A [`Tail`] that waits on the calling thread, from [`Tail::into_iter`]. On a shard it yields `OnShard`.
#[derive(Debug)]
#[must_use = "a tail reads nothing until its messages are taken"]
pub struct BlockingTail(Tail);

impl IntoIterator for Tail {
    type Item = Result<Record, TailError>;
    type IntoIter = BlockingTail;

    fn into_iter(self) -> BlockingTail {
        BlockingTail(self)
    }
}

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
