//! The appender: a state machine that stamps batches (assigns their offsets and timestamps), copies
//! them into the tail buffer, and returns the I/O to perform next. It does no I/O itself and never
//! awaits.
//!
//! The acknowledgement levels guarantee the following:
//!
//! - `Appended`: the batch has its offset.
//! - `Written`: every byte up to the end of the batch is written to the device.
//! - `Durable`: a sync that began after that write has returned.
//!
//! Batches are stamped in call order. A batch never reaches a level before the earlier batches have
//! reached it. Readers see it once it has the level that its append requested (`visibility`).
//!
//! A full tail buffer is written immediately, even if other writes are in flight. A partly filled
//! buffer is written only when no write is in flight, and one of these holds: a request waits for
//! it, a flush threshold is reached, `flush_after` has passed, or another partition waits for the
//! file handle. Batches therefore accumulate during a write, and the next write covers all of them.
//! As an exception, if a request waits for the only unwritten batch, the buffer with that batch's
//! end is written while the buffers with its beginning are still in flight.
//!
//! Every write also waits for the shard's scheduler (`scheduling`). `buffer_sizing` chooses the
//! length of each tail buffer, and `group_commit` decides whether a write waits one event-loop
//! iteration for more appends.

mod buffer_sizing;
mod completion;
mod draining;
mod group_commit;
mod idle_file;
mod journaling;
mod prealloc;
pub(crate) mod requests;
mod routing;
mod scheduling;
mod segment_size;
mod stamping;
mod states;
mod syncing;
mod tail;
mod visibility;
mod writes;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, Mark};
use corelog_io::Disk;

use self::buffer_sizing::TailBufferSizing;
pub(crate) use self::completion::DiskFullOutcome;
use self::group_commit::GroupCommitState;
use self::journaling::JournalingState;
use self::prealloc::Preallocation;
use self::requests::{PendingRequest, ReadyResponse, WaitQueues, Waiter};
use self::routing::Route;
pub(crate) use self::scheduling::WriteScheduling;
pub(crate) use self::segment_size::SegmentSizes;
use self::states::{Lifecycle, RollEvent, RollState};
use self::tail::BufferedSegmentTail;
use self::visibility::HiddenBatches;
use self::writes::{DispatchedWrite, WriteQueue};
use crate::batch::Ack;
use crate::canary::{self, Canary};
use crate::config::{LogConfig, SharedLimits};
use crate::error::{AppendError, Fault};
use crate::journal::{BatchOffer, BatchOfferDecision, FlushUrgency, StampedBatch};
use crate::resources::scheduler::IoRequest;
use crate::resources::tail_cache::{BatchLocation, Chunk, TailCache};
use crate::segment::index::SparseIndex;
use crate::stats::PartitionCounters;
use crate::watermarks::Watermarks;

/// An action that the partition must perform for its appender.
pub(crate) enum Action<S> {
    /// Write `bytes` at `position` in the active file, then call [`Appender::on_write_completed`].
    Write { id: u64, bytes: S, position: u64, request: IoRequest },
    /// Reopen the active file, then call [`Appender::on_file_opened`] or
    /// [`Appender::on_open_failed`].
    OpenFile,
    /// Sync the active file, then call [`Appender::on_sync_completed`].
    Sync(Mark),
    /// Allocate the active file up to this length, then call [`Appender::on_allocation_completed`].
    AllocateFileUpTo(u64),
    /// Seal the active segment and create the next one. No I/O is in flight.
    Seal,
    /// Close the files. No I/O is in flight, and no more requests are accepted.
    Close,
    /// Send the ready responses, yield to the tasks that they wake, then call
    /// [`Appender::on_group_commit_yield_ended`].
    YieldForGroupCommit,
    /// Call [`Appender::on_flush_timer`] after `flush_after`. Unless a request waits for the write
    /// (`is_write_awaited`), the scheduler may lengthen the delay.
    StartFlushTimer { is_write_awaited: bool },
    /// Call [`Appender::on_retry_timer`] shortly. An append is throttled, lacks a buffer, or needs
    /// a timestamp above the clock's current upper bound.
    StartRetryTimer,
    /// Push this batch into the journal, before performing any other action.
    PushToJournal(StampedBatch, FlushUrgency),
    /// Make the journal flush the batches below this offset to this level, then call
    /// [`Appender::on_journal_progress`].
    FlushJournalUpToOffset(Ack, u64),
    /// Wait until the journal has free space, then call [`Appender::on_journal_space_available`].
    AwaitJournalSpace,
    /// Drain the backlog of journaled batches to the segment.
    Drain,
}

/// The partition's resources and state that the appender borrows for one step.
pub(crate) struct StepContext<'a, D: Disk> {
    pub(crate) alloc_buffer: &'a dyn Fn(usize) -> Option<D::Buf>,
    pub(crate) tail_cache: &'a RefCell<TailCache<D::Bytes>>,
    pub(crate) index: &'a RefCell<SparseIndex>,
    /// Reads the clock. It is called lazily, because most steps do not need the time.
    pub(crate) now_us: &'a dyn Fn() -> u64,
    pub(crate) max_assignable_timestamp_us: u64,
    /// The end of the messages that polls may see. No batch below this offset is ever truncated.
    pub(crate) visible_end_offset: u64,
    pub(crate) scheduler: &'a dyn WriteScheduling,
    /// Whether the active segment's file is open.
    pub(crate) is_file_open: bool,
    /// Offers a small batch to the journal. See `Journal::offer_batch`.
    pub(crate) offer_to_journal: &'a dyn Fn(BatchOffer<'_>) -> BatchOfferDecision,
}

/// A stamped batch that is being copied into the tail buffer.
struct BatchBeingCopied<A> {
    header: [u8; BATCH_HEADER_LEN],
    bytes: Bytes,
    copied_bytes: usize,
    location: BatchLocation,
    /// The requested level and the callback to acknowledge; `None` for a batch that is drained from
    /// the backlog.
    waiter: Option<(Ack, A)>,
}

/// The background operations that are in flight. At most one of each kind runs at a time.
#[derive(Default)]
struct InFlightOperations {
    allocating: bool,
    syncing: bool,
    has_flush_timer: bool,
    has_retry_timer: bool,
    opening_file: bool,
    closing_idle_file: bool,
}

/// The write state machine of one partition. A journaled append uses only the fields up to
/// `journaling`, which are adjacent for cache locality.
#[repr(C)]
pub(crate) struct Appender<D: Disk, A> {
    partition_id: u32,
    config: Rc<LogConfig>,
    /// With a journal, `written` and `durable` may be stale here. [`Appender::watermarks`] returns
    /// the current values.
    watermarks: Watermarks,
    /// A lower bound for new timestamps. It keeps timestamps increasing even if the batches with
    /// the latest timestamps were lost or truncated.
    timestamp_floor_us: u64,
    /// The latest timestamp of any batch that a repair has restored or a truncation has deleted.
    last_timestamp_min_us: u64,
    counters: PartitionCounters,
    fault: Option<Arc<Fault>>,
    pub(crate) ready_responses: VecDeque<ReadyResponse<A>>,
    appended_end: Mark,
    hidden_batches: HiddenBatches,
    journaling: Option<JournalingState<A>>,
    buffer_sizing: TailBufferSizing,
    group_commit: GroupCommitState,
    pending_requests: VecDeque<PendingRequest<A>>,
    pending_bytes: usize,
    batch_being_copied: Option<BatchBeingCopied<A>>,
    tail: BufferedSegmentTail<D::Buf>,
    writes: WriteQueue<D::Bytes>,
    waiters: WaitQueues<A>,
    /// The end marks of batches that are appended but not written yet. A drain may record only the
    /// end of the last batch in each tail buffer.
    unwritten_batch_ends: VecDeque<Mark>,
    written_end: Mark,
    durable_end: Mark,
    segment_sizes: SegmentSizes,
    /// The active segment takes batches up to this size. It is then sealed, unless the log has grown
    /// enough for a larger one.
    segment_bytes: u64,
    preallocation: Preallocation,
    in_flight: InFlightOperations,
    /// The number of messages in the tail buffer that are not part of a write yet.
    messages_in_tail_buffer: u64,
    is_flush_due: bool,
    roll: RollState,
    lifecycle: Lifecycle,
}

/// The result of an attempt to stamp or copy a batch.
enum StepResult<S> {
    Progressed,
    Blocked,
    Perform(Action<S>),
}

impl<D: Disk, A> Appender<D, A> {
    pub(crate) fn new(
        partition_id: u32,
        config: Rc<LogConfig>,
        limits: &SharedLimits,
        counters: PartitionCounters,
        start: u64,
        end: Mark,
        last_block: &[u8],
    ) -> Self {
        Appender {
            partition_id,
            buffer_sizing: TailBufferSizing::new(limits.write_bytes, config.flush_after),
            group_commit: GroupCommitState::Inactive,
            pending_requests: VecDeque::new(),
            pending_bytes: 0,
            batch_being_copied: None,
            tail: BufferedSegmentTail::new(end.position, last_block),
            writes: WriteQueue::new(limits.writes_in_flight),
            waiters: WaitQueues::new(),
            unwritten_batch_ends: VecDeque::new(),
            appended_end: end,
            written_end: end,
            durable_end: end,
            watermarks: Watermarks::new(start, end.next_offset),
            timestamp_floor_us: 0,
            last_timestamp_min_us: 0,
            segment_sizes: SegmentSizes::fixed(config.segment_bytes),
            segment_bytes: config.segment_bytes,
            preallocation: Preallocation::new(end.position, &config),
            config,
            in_flight: InFlightOperations::default(),
            messages_in_tail_buffer: 0,
            is_flush_due: false,
            roll: RollState::NotRolling,
            lifecycle: Lifecycle::Open,
            fault: None,
            ready_responses: VecDeque::new(),
            counters,
            hidden_batches: HiddenBatches::default(),
            journaling: None,
        }
    }

    /// Configures a new appender whose log is known to be durable only up to `mark`.
    pub(crate) fn with_durable_mark(mut self, mark: Mark) -> Self {
        let start = self.watermarks.start();
        let end = self.written_end.next_offset;
        self.watermarks = Watermarks::new(start, mark.next_offset.max(start));
        self.watermarks.set_appended(end);
        self.watermarks.set_written(end);
        self.durable_end = mark;
        self
    }

    /// Configures a new appender to assign only timestamps above `timestamp_floor_us`.
    pub(crate) fn with_timestamp_floor(self, timestamp_floor_us: u64) -> Self {
        Appender { timestamp_floor_us, ..self }
    }

    /// The log's first offset.
    pub(crate) fn start_offset(&self) -> u64 {
        self.watermarks.start()
    }

    pub(crate) fn durable_end(&self) -> Mark {
        self.durable_end
    }

    pub(crate) fn written_end(&self) -> Mark {
        self.written_end
    }

    pub(crate) fn appended_end(&self) -> Mark {
        self.appended_end
    }

    pub(crate) fn tail(&self) -> &BufferedSegmentTail<D::Buf> {
        &self.tail
    }

    pub(crate) fn writes_in_flight(&self) -> usize {
        self.writes.in_flight()
    }

    pub(crate) fn pending_request_count(&self) -> usize {
        self.pending_requests.len()
    }

    pub(crate) fn fault(&self) -> Option<&Arc<Fault>> {
        self.fault.as_ref()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lifecycle == Lifecycle::Closed
    }

    /// Bytes of the active file that are allocated.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.preallocation.allocated_bytes()
    }

    /// Queues a request after the earlier requests, or refuses it immediately if the partition is
    /// poisoned or closed.
    pub(crate) fn push(&mut self, request: PendingRequest<A>) {
        self.leave_journal_fast_path();
        match (self.refusal_error(), request) {
            // A poisoned partition can still be closed, to release its file handles.
            (Some(_), PendingRequest::Close) => self.lifecycle.advance(Lifecycle::Closing),
            (Some(error), request) => {
                self.ready_responses.extend(request.into_error_response(error))
            }
            (None, PendingRequest::Close) => {
                self.lifecycle.advance(Lifecycle::Closing);
                self.clear_drain_failure();
                self.pending_requests.push_back(PendingRequest::Close);
            }
            (None, request) => {
                if let PendingRequest::Append { batch, .. } = &request {
                    self.pending_bytes += batch.len();
                }
                self.pending_requests.push_back(request);
            }
        }
    }

    pub(crate) fn is_rolling(&self) -> bool {
        (self.roll.blocks_appends() || self.roll.is_in_flight()) && self.refusal_error().is_none()
    }

    /// Applies `sizes` from now on, also to the active segment.
    pub(crate) fn set_segment_sizes(&mut self, sizes: SegmentSizes) {
        self.segment_sizes = sizes;
        self.set_segment_bytes(sizes.first);
    }

    fn set_segment_bytes(&mut self, bytes: u64) {
        self.segment_bytes = bytes;
        self.preallocation.set_segment_bytes(bytes);
    }

    /// Seals the active segment before it is full, unless it is empty.
    pub(crate) fn roll_segment_before_full(&mut self) {
        if self.appended_end.position > 0
            && self.refusal_error().is_none()
            && !self.roll.is_in_flight()
        {
            self.roll.apply(RollEvent::Requested);
        }
    }

    /// Refuses a request with `why`. If the partition is poisoned or closed, that error is used
    /// instead.
    pub(crate) fn refuse(&mut self, request: PendingRequest<A>, why: AppendError) {
        let error = self.refusal_error().unwrap_or(why);
        self.ready_responses.extend(request.into_error_response(error));
    }

    fn refusal_error(&self) -> Option<AppendError> {
        match &self.fault {
            Some(fault) => Some(AppendError::Poisoned(Arc::clone(fault))),
            None if !self.lifecycle.is_open() => Some(AppendError::Closed),
            None => None,
        }
    }

    /// Returns the next action, or `None` if the appender must wait for a completion or a new
    /// request.
    pub(crate) fn next_action(&mut self, context: &StepContext<'_, D>) -> Option<Action<D::Bytes>> {
        loop {
            if self.fault.is_some() {
                return self.close_if_quiescent();
            }
            if let Some(index) = self.writes.next_dispatchable_index()
                && let Some(request) = self.admit_write(context, self.writes.file_range(index))
            {
                let DispatchedWrite { id, bytes, position } = self.writes.dispatch(index);
                return Some(Action::Write { id, bytes, position, request });
            }
            match self.process_next_request(context) {
                StepResult::Progressed => continue,
                StepResult::Perform(action) => return Some(action),
                StepResult::Blocked => {}
            }
            if self.group_commit.begin_yield_if_due() {
                return Some(Action::YieldForGroupCommit);
            }
            if self.is_partial_buffer_write_due()
                && self
                    .admit_write(
                        context,
                        self.tail.dispatched_end_position()..self.tail.end_position(),
                    )
                    .is_some()
            {
                self.queue_tail_write(context.tail_cache);
                self.is_flush_due = false;
                continue;
            }
            if self.is_sync_due(context) {
                if !context.is_file_open {
                    return self.request_file_reopen();
                }
                self.in_flight.syncing = true;
                return Some(Action::Sync(self.written_end));
            }
            if self.roll == RollState::SealDue && self.is_quiescent() {
                if !context.is_file_open {
                    return self.request_file_reopen();
                }
                self.roll.apply(RollEvent::SealBegan);
                return Some(Action::Seal);
            }
            self.is_flush_due &= self.tail.is_dirty();
            if self.tail.is_dirty() && !self.in_flight.has_flush_timer && !self.is_flush_due {
                self.in_flight.has_flush_timer = true;
                return Some(Action::StartFlushTimer {
                    is_write_awaited: !self.waiters.is_empty(),
                });
            }
            if !self.tail.is_dirty() && self.batch_being_copied.is_none() {
                self.tail.release_buffer_if_clean();
            }
            return self.close_if_quiescent();
        }
    }

    /// Continues to copy the current batch, or starts on the next batch or request.
    fn process_next_request(&mut self, context: &StepContext<'_, D>) -> StepResult<D::Bytes> {
        if self.batch_being_copied.as_ref().is_some_and(|current| current.waiter.is_some()) {
            return self.copy_batch_into_tail_buffer(context);
        }
        if let Some(PendingRequest::Append { batch, .. }) = self.pending_requests.front()
            && let Some(error) = batch.earlier_failure()
        {
            self.refuse_first_pending_request(error);
            return StepResult::Progressed;
        }
        self.defer_offset_conflict_until_flushed();
        // The journal accepts batches even while a drain or a roll is in progress.
        let is_direct = match self.route_first_pending_request(context) {
            Route::HandledByJournal(step) => return step,
            route => matches!(route, Route::Segment),
        };
        if self.batch_being_copied.is_some() {
            return self.copy_batch_into_tail_buffer(context);
        }
        if self.roll.blocks_appends() {
            return StepResult::Blocked;
        }
        if let Some(step) = self.continue_drain(context) {
            return step;
        }
        match self.pending_requests.front().filter(|_| is_direct) {
            None | Some(PendingRequest::Close) if !context.is_file_open => StepResult::Blocked,
            None | Some(PendingRequest::Close) => self.preallocate_file_if_due(),
            Some(PendingRequest::Flush { .. }) => {
                if let Some(PendingRequest::Flush { ack, waiter }) =
                    self.pending_requests.pop_front()
                {
                    self.acknowledge_or_wait(self.effective_ack_level(ack), waiter);
                }
                StepResult::Progressed
            }
            Some(PendingRequest::Append { .. }) if !context.is_file_open => {
                self.request_file_reopen().map_or(StepResult::Blocked, StepResult::Perform)
            }
            Some(PendingRequest::Append { batch, .. }) => {
                let len = batch.len() as u64;
                let count = batch.message_count();
                let continues =
                    |header| self.check_continues_log(header, self.appended_end.next_offset);
                match batch.stamped_header().map(continues).transpose() {
                    Ok(existing_timestamp) => {
                        self.stamp_first_pending_batch(context, len, count, existing_timestamp)
                    }
                    Err(error) => {
                        self.refuse_first_pending_request(error);
                        StepResult::Progressed
                    }
                }
            }
        }
    }

    /// Clears one flag of [`InFlightOperations`]. After a panic, the operation's panic guard may
    /// already have done so.
    #[track_caller]
    fn mark_operation_finished(&mut self, step: fn(&mut InFlightOperations) -> &mut bool) {
        let has_failed = self.fault.is_some() || std::thread::panicking();
        assert!(
            std::mem::take(step(&mut self.in_flight)) || has_failed,
            "the step was not in flight"
        );
    }

    fn effective_ack_level(&self, ack: Ack) -> Ack {
        if self.config.enforce_fsync { Ack::Durable } else { ack }
    }

    fn acknowledge_or_wait(&mut self, ack: Ack, waiter: Waiter<A>) {
        let end = self.appended_end.next_offset;
        let reached = match ack {
            Ack::Appended => true,
            _ if canary::is_active(Canary::EarlyAck) => true,
            Ack::Written => end <= self.written_end.next_offset,
            Ack::Durable => end <= self.durable_end.next_offset,
        };
        if reached {
            self.ready_responses.push_back(waiter.into_response());
        } else {
            self.waiters.push(ack, end, waiter);
        }
    }

    fn refuse_first_pending_request(&mut self, error: AppendError) {
        if let Some(request) = self.pending_requests.pop_front() {
            if let PendingRequest::Append { batch, .. } = &request {
                self.pending_bytes -= batch.len();
            }
            self.ready_responses.extend(request.into_error_response(error));
        }
    }

    fn retry_later(&mut self) -> StepResult<D::Bytes> {
        if self.in_flight.has_retry_timer {
            return StepResult::Blocked;
        }
        self.in_flight.has_retry_timer = true;
        StepResult::Perform(Action::StartRetryTimer)
    }

    fn preallocate_file_if_due(&mut self) -> StepResult<D::Bytes> {
        let Some(to) = self.preallocation.file_len_to_allocate_ahead(self.tail.end_position())
        else {
            return StepResult::Blocked;
        };
        // Do not allocate ahead while new batches go to the journal. Only drains write to the
        // segment then, and they can allocate on demand without delaying any append.
        if !self.lifecycle.is_open() || self.is_last_batch_journaled() {
            return StepResult::Blocked;
        }
        self.begin_allocation(to)
    }

    fn begin_allocation(&mut self, to: u64) -> StepResult<D::Bytes> {
        if self.in_flight.allocating || (self.syncs_allocations() && self.in_flight.syncing) {
            return StepResult::Blocked;
        }
        self.in_flight.allocating = true;
        StepResult::Perform(Action::AllocateFileUpTo(to))
    }

    fn is_partial_buffer_write_due(&self) -> bool {
        // If a request waits for the only unwritten batch, the buffer with the end of that batch
        // can be written while the write of its beginning is still in flight.
        let is_single_awaited_batch = self.unwritten_batch_ends.len() == 1
            && self.batch_being_copied.is_none()
            && self.pending_requests.is_empty()
            && !self.waiters.is_empty();
        if !self.tail.is_dirty()
            || !(self.writes.is_empty() || is_single_awaited_batch)
            || self.group_commit.delays_partial_buffer_write()
        {
            return false;
        }
        let unsent_bytes = self.tail.end_position() - self.tail.dispatched_end_position();
        // A request that waits for an offset above `written_end` needs the tail buffer to be
        // written.
        self.waiters.highest_awaited_offset() > self.written_end.next_offset
            || self.is_flush_due
            || self.next_batch_awaits_sync()
            || self.roll.blocks_appends()
            || !self.lifecycle.is_open()
            || self.messages_in_tail_buffer >= u64::from(self.config.messages_required_to_save)
            || unsent_bytes >= self.config.size_of_messages_required_to_save
    }

    /// Whether there is nothing to copy or write, and no operation on the active file is in flight.
    fn is_quiescent(&self) -> bool {
        let busy = &self.in_flight;
        // After a fault, queued writes are never dispatched, so only the writes in flight count.
        let written = match self.fault {
            Some(_) => self.writes.in_flight() == 0,
            None => self.writes.is_empty() && !self.tail.is_dirty(),
        };
        let handle = busy.opening_file || busy.closing_idle_file;
        let busy = handle || busy.allocating || busy.syncing || self.roll.is_in_flight();
        self.batch_being_copied.is_none() && written && !busy
    }

    fn close_if_quiescent(&mut self) -> Option<Action<D::Bytes>> {
        let drained = match self.pending_requests.front() {
            None => self.fault.is_some(),
            Some(request) => matches!(request, PendingRequest::Close),
        };
        if self.lifecycle != Lifecycle::Closing
            || !drained
            || !self.is_quiescent()
            || !self.backlog_allows_close()
        {
            return None;
        }
        self.pending_requests.clear();
        self.lifecycle.advance(Lifecycle::Closed);
        Some(Action::Close)
    }

    /// Moves the tail's new bytes to the write queue, and to the tail cache for readers.
    fn queue_tail_write(&mut self, tail_cache: &RefCell<TailCache<D::Bytes>>) {
        let was_full = self.tail.is_full();
        let Some(write) = self.tail.take_buffer_for_write() else { return };
        let buffer_start = write.start_position;
        let from = write.new_data_position;
        let end = write.end_position;
        let memory_bytes = write.buffer_len;
        self.buffer_sizing.record_queued_buffer(end - from, memory_bytes, was_full);
        let chunk = Chunk {
            bytes: write.bytes.clone(),
            buffer_file_position: buffer_start,
            new_data_start: from,
            new_data_end: end,
            memory_bytes,
            usage_guard: None,
        };
        tail_cache.borrow_mut().push_chunk(chunk);
        // The bytes before the new ones were copied from the previous write's partial last block.
        self.counters.add(|c| &c.bytes_carried, from - buffer_start);
        self.messages_in_tail_buffer = 0;
        self.writes.push(write);
    }
}

#[cfg(test)]
mod tests {
    use corelog_io::sim::SimDisk;

    use super::*;

    #[test]
    #[should_panic(expected = "the step was not in flight")]
    fn completing_a_sync_that_is_not_in_flight_panics() {
        let end = Mark { segment: 0, position: 0, next_offset: 0, last_timestamp: 0 };
        let limits = SharedLimits::default();
        let counters = PartitionCounters::with_shard_totals(&Rc::default());
        Appender::<SimDisk, ()>::new(0, Rc::default(), &limits, counters, 0, end, &[])
            .on_sync_completed(None);
    }
}
