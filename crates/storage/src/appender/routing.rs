//! Routes each batch to the segment or to the journal, and stamps the batches that go to the
//! journal.
//!
//! | switch | when | how |
//! | --- | --- | --- |
//! | to the segment | enough arrives at once for a write of its own, or the journal declines | the backlog is copied first |
//! | to the journal | a second passes without that, and the journal accepts | the segment is synced first |

use corelog_format::JOURNAL_BATCH_BYTES;
use corelog_io::Disk;

use super::requests::{PendingRequest, ReadyResponse, Waiter};
use super::states::JournalMode;
use super::{Action, Appender, StepContext, StepResult};
use crate::batch::{Ack, AdmittedBatch, Appended, StampedParts};
use crate::canary::{self, Canary};
use crate::config::LogConfig;
use crate::error::AppendError;
use crate::journal::backlog::BacklogEntry;
use crate::journal::{BatchArrival, BatchOffer, BatchOfferDecision, FlushUrgency, StampedBatch};
use crate::watermarks::Watermarks;

/// Batches that arrive within this many microseconds count as one burst.
const BURST_WINDOW_US: u64 = 5_000;
/// After a burst that is large enough for its own write, batches go to the segment for this many
/// microseconds.
const JOURNAL_BYPASS_DURATION_US: u64 = 1_000_000;
/// At or above this mean batch length, a direct segment write costs less than writing the batch
/// twice (to the journal, then to the segment) and syncing the journal. The limit does not apply to
/// `Durable` appends, because they need a sync anyway. It doubles for `Written` appends, whose
/// direct writes cost more because they cannot be delayed to combine several batches.
const SMALL_BATCH_BYTES: usize = 8 << 10;

/// With this many bytes of durable appends in flight, a partition's group commits are so large
/// that writing them twice costs more than the journal saves.
const DURABLE_BYTES_IN_FLIGHT_MAX: usize = 256 << 10;
/// After a durable append, a partition's other small batches follow it into the journal for this
/// many microseconds, because each switch between the journal and the segment costs a sync.
const FOLLOW_DURABLE_APPENDS_US: u64 = 1_000_000;

/// The recent arrival pattern of a partition's batches.
#[derive(Default)]
pub(super) struct TrafficStats {
    /// The number of the last period in which this partition was counted. The journal counts the
    /// active partitions in each period, and uses this to count each only once.
    last_active_period_number: u64,
    burst_start_us: u64,
    journal_bypass_start_us: Option<u64>,
    burst_bytes: usize,
    /// Moving average of recent batch lengths.
    mean_batch_bytes: usize,
    last_durable_append_us: Option<u64>,
}

impl TrafficStats {
    /// `waiting_requests` is the number of the partition's requests that are not acknowledged yet.
    fn record_batch(&mut self, len: usize, level: Ack, waiting_requests: usize, now_us: u64) {
        let before = if self.mean_batch_bytes == 0 { len } else { self.mean_batch_bytes };
        self.mean_batch_bytes = (7 * before + len.min(JOURNAL_BATCH_BYTES)) / 8;
        let fills_a_write = if level == Ack::Durable {
            self.last_durable_append_us = Some(now_us);
            len >= JOURNAL_BATCH_BYTES
                || waiting_requests * self.mean_batch_bytes >= DURABLE_BYTES_IN_FLIGHT_MAX
        } else {
            if now_us.abs_diff(self.burst_start_us) >= BURST_WINDOW_US {
                (self.burst_start_us, self.burst_bytes) = (now_us, 0);
            }
            self.burst_bytes += len;
            self.burst_bytes >= JOURNAL_BATCH_BYTES
        };
        if fills_a_write {
            self.journal_bypass_start_us = Some(now_us);
        }
    }

    fn has_recent_durable_append(&self, now_us: u64) -> bool {
        self.last_durable_append_us
            .is_some_and(|at| now_us.abs_diff(at) < FOLLOW_DURABLE_APPENDS_US)
    }

    fn bypasses_journal(&self, now_us: u64) -> bool {
        self.journal_bypass_start_us
            .is_some_and(|at| now_us.abs_diff(at) < JOURNAL_BYPASS_DURATION_US)
    }
}

/// The route of the request at the front of the queue.
pub(super) enum Route<S> {
    /// The request goes to the segment, after the backlog is drained.
    Segment,
    /// The request stays in the queue for now.
    Wait,
    HandledByJournal(StepResult<S>),
}

/// A stamped batch for the journal, its urgency, and its response if that can be sent immediately.
pub(crate) type JournaledAppend<A> = (StampedBatch, FlushUrgency, Option<ReadyResponse<A>>);

impl<D: Disk, A> Appender<D, A> {
    /// Records the arrival of a batch, and returns whether the journal accepts it on the fast path,
    /// bypassing the queue. If so, the caller must call [`Appender::stamp_for_journal`] next, and
    /// otherwise [`Appender::push`].
    pub(crate) fn try_journal_fast_path(
        &mut self,
        batch: &AdmittedBatch,
        ack: Ack,
        now_us: u64,
        max_timestamp_us: u64,
        offer: impl FnOnce(BatchOffer<'_>) -> BatchOfferDecision,
    ) -> bool {
        let earliest_us = self.min_next_timestamp();
        let level = self.effective_ack_level(ack);
        let Some(journaling) = &mut self.journaling else { return false };
        // Requests that wait for the segment do not count. They gather while its writes are slower
        // than the journal's, and would keep the partition there.
        journaling.traffic.record_batch(batch.len(), level, journaling.waiters.len(), now_us);
        let is_eligible = journaling.mode == JournalMode::FastPath
            && batch.stamped_header().is_none()
            && batch.earlier_failure().is_none()
            && batch.matches_required_offset(journaling.journaled_end_offset)
            && earliest_us.max(now_us) <= max_timestamp_us
            && journaling.journaled_end_offset.checked_add(batch.message_count().into()).is_some();
        if is_eligible
            && self.offer_to_journal(batch.len(), ack, now_us, offer) == BatchOfferDecision::Accept
        {
            return true;
        }
        if self.pending_requests.capacity() == 0 {
            // The queue is freed after each batch, so allocate just one entry.
            self.pending_requests.reserve_exact(1);
        }
        false
    }

    /// Describes a batch for the journal's cost model. Returns `None` if the batch would bypass the
    /// journal anyway.
    pub(crate) fn batch_arrival_for_cost_model(
        &self,
        bytes: usize,
        ack: Ack,
        now_us: u64,
    ) -> Option<BatchArrival> {
        let traffic = &self.journaling.as_ref()?.traffic;
        let is_small = bytes < JOURNAL_BATCH_BYTES && !traffic.bypasses_journal(now_us);
        let level = self.effective_ack_level(ack);
        is_small.then(|| BatchArrival {
            now_us,
            batch_bytes: bytes,
            level,
            flush_after: self.config.flush_after,
            follows_durable_append: traffic.has_recent_durable_append(now_us),
            was_previous_batch_journaled: self.is_last_batch_journaled(),
        })
    }

    /// Routes this partition's batches directly to the segment for the next second.
    pub(crate) fn bypass_journal(&mut self, now_us: u64) {
        self.journaling_state_mut().traffic.journal_bypass_start_us = Some(now_us);
    }

    /// Offers a batch of `len` bytes to the journal, unless it is large or follows a large burst.
    fn offer_to_journal(
        &mut self,
        len: usize,
        ack: Ack,
        now_us: u64,
        offer: impl FnOnce(BatchOffer<'_>) -> BatchOfferDecision,
    ) -> BatchOfferDecision {
        let limit = if ack == Ack::Written { 2 * SMALL_BATCH_BYTES } else { SMALL_BATCH_BYTES };
        // Hysteresis: the limit is a quarter higher for a partition that already uses the journal,
        // so that it does not keep switching between the journal and the segment.
        let small_batch_bytes = limit + if self.is_last_batch_journaled() { limit / 4 } else { 0 };
        let is_durable = self.effective_ack_level(ack) == Ack::Durable;
        match self.journaling.as_mut().map(|journaling| &mut journaling.traffic) {
            Some(traffic) if len < JOURNAL_BATCH_BYTES && !traffic.bypasses_journal(now_us) => {
                offer(BatchOffer {
                    now_us,
                    is_small_or_durable: traffic.mean_batch_bytes < small_batch_bytes || is_durable,
                    last_active_period: &mut traffic.last_active_period_number,
                })
            }
            _ => BatchOfferDecision::Decline,
        }
    }

    /// Routes the request at the front of the queue, and handles it if it belongs to the journal.
    pub(super) fn route_first_pending_request(
        &mut self,
        context: &StepContext<'_, D>,
    ) -> Route<D::Bytes> {
        let Some(journaling) = &mut self.journaling else { return Route::Segment };
        journaling.mode.leave_if_in(JournalMode::AwaitsSegmentSync);
        let route = match self.pending_requests.front() {
            None => {
                if journaling.mode == JournalMode::ViaRequestQueue
                    && self.may_bypass_request_queue()
                {
                    self.journaling_state_mut().mode.switch_to(JournalMode::FastPath);
                }
                return Route::Segment;
            }
            Some(PendingRequest::Close) if journaling.drain_failure.is_some() => {
                return Route::Segment;
            }
            Some(PendingRequest::Close) => Route::Segment,
            Some(&PendingRequest::Flush { ack, .. }) => {
                self.route_flush(self.effective_ack_level(ack))
            }
            Some(PendingRequest::Append { .. })
                if journaling.mode == JournalMode::AwaitsSpace && self.lifecycle.is_open() =>
            {
                Route::Wait
            }
            Some(PendingRequest::Append { batch, ack, .. }) => {
                self.route_append(context, batch.len(), *ack)
            }
        };
        if let (Route::Segment, Some(journaling)) = (&route, &mut self.journaling) {
            journaling.drain_target_offset = journaling.journaled_end_offset;
        }
        route
    }

    fn route_flush(&mut self, ack: Ack) -> Route<D::Bytes> {
        self.watermarks = self.watermarks();
        // Earlier requests are acknowledged first.
        self.complete_journal_waiters();
        let end = self.watermarks.appended();
        let is_reached = end <= self.watermarks.for_ack_level(ack);
        if !is_reached && !self.is_last_batch_journaled() {
            return Route::Segment;
        }
        let Some(PendingRequest::Flush { waiter, .. }) = self.pending_requests.pop_front() else {
            panic!("the front of the queue was a flush");
        };
        if is_reached {
            self.ready_responses.push_back(waiter.into_response());
            return Route::HandledByJournal(StepResult::Progressed);
        }
        self.journaling_state_mut().waiters.push(ack, end, waiter);
        Route::HandledByJournal(StepResult::Perform(Action::FlushJournalUpToOffset(ack, end)))
    }

    fn route_append(
        &mut self,
        context: &StepContext<'_, D>,
        len: usize,
        ack: Ack,
    ) -> Route<D::Bytes> {
        let must_use_segment =
            self.is_in_mode(JournalMode::Replay) || self.drain_failure().is_some();
        if must_use_segment
            || !self.lifecycle.is_open()
            || !self.may_journal_first_pending_batch(context.visible_end_offset)
        {
            return Route::Segment;
        }
        let now_us = (context.now_us)();
        let ends_in_journal = self.is_last_batch_journaled();
        let are_predecessors_safe = ends_in_journal
            || self.durable_end.next_offset == self.watermarks.appended()
            || canary::is_active(Canary::UnanchoredJournal);
        let offer = self.offer_to_journal(len, ack, now_us, context.offer_to_journal);
        let journaling = self.journaling_state_mut();
        match offer {
            BatchOfferDecision::Decline => Route::Segment,
            // A backlog must hold consecutive offsets. Batches went directly to the segment after
            // those in the current backlog, so that backlog must be drained before a new batch is
            // journaled.
            _ if !ends_in_journal && journaling.backlog.borrow().first().is_some() => {
                match std::mem::replace(&mut journaling.is_drain_requested, true) {
                    true => Route::Segment,
                    false => Route::HandledByJournal(StepResult::Perform(Action::Drain)),
                }
            }
            _ if !are_predecessors_safe => {
                journaling.mode.switch_to(JournalMode::AwaitsSegmentSync);
                Route::Wait
            }
            BatchOfferDecision::Wait => {
                journaling.mode.switch_to(JournalMode::AwaitsSpace);
                Route::HandledByJournal(StepResult::Perform(Action::AwaitJournalSpace))
            }
            BatchOfferDecision::Accept => {
                match self.stamp_first_pending_batch_for_journal(
                    now_us,
                    context.max_assignable_timestamp_us,
                ) {
                    StepResult::Blocked => Route::Wait,
                    step => Route::HandledByJournal(step),
                }
            }
        }
    }

    /// Returns false for an already stamped batch that does not continue the log, or that is not
    /// visible yet. Such a batch may still be truncated, and a journal replay would bring it back.
    fn may_journal_first_pending_batch(&self, visible: u64) -> bool {
        let Some(PendingRequest::Append { batch, .. }) = self.pending_requests.front() else {
            return true;
        };
        batch.stamped_header().is_none_or(|header| {
            self.check_continues_log(header, self.watermarks.appended()).is_ok()
                && header.end_offset().is_some_and(|end| end <= visible)
        })
    }

    /// Stamps the batch at the front of the queue for the journal, if offsets and a timestamp are
    /// available for it.
    fn stamp_first_pending_batch_for_journal(
        &mut self,
        now_us: u64,
        max_timestamp_us: u64,
    ) -> StepResult<D::Bytes> {
        let Some(PendingRequest::Append { batch, .. }) = self.pending_requests.front() else {
            panic!("the front of the queue was an append");
        };
        let next_offset = self.watermarks.appended();
        if next_offset.checked_add(batch.message_count().into()).is_none() {
            self.refuse_first_pending_request(AppendError::OffsetsExhausted { next_offset });
            return StepResult::Progressed;
        }
        if batch.stamped_header().is_none()
            && now_us.max(self.min_next_timestamp()) > max_timestamp_us
        {
            return self.retry_later();
        }
        let Some(PendingRequest::Append { batch, ack, responder }) =
            self.pending_requests.pop_front()
        else {
            panic!("the front of the queue was an append");
        };
        self.pending_bytes -= batch.len();
        let (stamped, urgency, ready) = self.stamp_for_journal(batch, ack, responder, now_us);
        self.ready_responses.extend(ready);
        StepResult::Perform(Action::PushToJournal(stamped, urgency))
    }

    /// Stamps a batch that the journal has accepted, and adds it to the log.
    pub(crate) fn stamp_for_journal(
        &mut self,
        batch: AdmittedBatch,
        ack: Ack,
        responder: A,
        now_us: u64,
    ) -> JournaledAppend<A> {
        let existing_timestamp = batch.stamped_header().map(|header| header.base_timestamp);
        let base_timestamp = existing_timestamp.unwrap_or(now_us.max(self.min_next_timestamp()));
        let base_offset = self.watermarks.appended();
        let message_count = batch.message_count();
        let end = base_offset + u64::from(message_count);
        let StampedParts { header, bytes, .. } =
            batch.stamp(self.partition_id, base_offset, base_timestamp);
        let is_due = |marks: Watermarks, config: &LogConfig| {
            end - marks.written() >= config.messages_required_to_save.into()
        };
        if is_due(self.watermarks, &self.config) {
            self.watermarks = self.watermarks();
        }
        self.watermarks.set_appended(end);
        self.count_appended_batch(message_count, bytes.len() as u64);
        let awaited_level = self.effective_ack_level(ack);
        self.hidden_batches.hide(base_offset..end, awaited_level, self.watermarks);
        let urgency = FlushUrgency {
            ack: if is_due(self.watermarks, &self.config) {
                awaited_level.max(Ack::Written)
            } else {
                awaited_level
            },
            flush_after: self.config.flush_after,
            flush_threshold_bytes: self.config.size_of_messages_required_to_save,
        };
        let journaling = self.journaling_state_mut();
        (journaling.journaled_end_offset, journaling.last_journaled_timestamp_us) =
            (end, base_timestamp);
        journaling.undrained_bytes += bytes.len();
        journaling.has_journaled_since_open = true;
        let waiter =
            Waiter::Append(responder, Appended { base_offset, base_timestamp, message_count });
        let ready = match awaited_level {
            Ack::Appended => Some(waiter.into_response()),
            _ => {
                journaling.waiters.push(awaited_level, end, waiter);
                None
            }
        };
        let entry = BacklogEntry {
            bytes,
            base_offset,
            base_timestamp,
            message_count,
            ring_position: 0,
            may_follow_torn_write: false,
            may_follow_lost_records: false,
        };
        (StampedBatch { header, entry, awaited_ack_level: awaited_level }, urgency, ready)
    }
}
