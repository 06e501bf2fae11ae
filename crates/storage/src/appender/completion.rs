//! Handles I/O completions, which advance the watermarks, acknowledge appends or poison the
//! partition.

use std::sync::Arc;

use corelog_format::Mark;
use corelog_io::{Disk, IoError, align_up};

use super::Appender;
use super::group_commit::GroupCommitState;
use super::prealloc::Preallocation;
use super::requests::{PendingRequest, ReadyResponse};
use super::states::{RollEvent, RollState};
use super::tail::BufferedSegmentTail;
use crate::batch::Ack;
use crate::error::{AppendError, Fault};

/// The effect of an allocation that failed for lack of space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskFullOutcome {
    /// The next batch needs all of that space, so a smaller allocation cannot help.
    BatchRefused,
    NothingRefused,
}

impl<D: Disk, A> Appender<D, A> {
    /// Handles the completion of write `id`.
    pub(crate) fn on_write_completed(&mut self, id: u64) {
        let Some(position) = self.writes.on_completed(id) else { return };
        let before = self.written_end.position;
        let ready_before = self.ready_responses.len();
        while let Some(end) = self.unwritten_batch_ends.pop_front_if(|end| end.position <= position)
        {
            self.written_end = end;
        }
        if self.written_end.position == before {
            return;
        }
        self.watermarks.raise(Ack::Written, self.written_end.next_offset);
        self.complete_waiters();
        self.group_commit.on_write_completed(
            self.ready_responses.len() - ready_before,
            self.written_end.position - before,
        );
    }

    /// The id of the first write that has not completed. Write ids equal the chunk numbers in
    /// `TailCache`.
    pub(crate) fn first_incomplete_write_id(&self) -> u64 {
        self.writes.first_incomplete_id()
    }

    /// Handles the completion of a sync that covered `mark`. `None` means that the sync failed.
    pub(crate) fn on_sync_completed(&mut self, mark: Option<Mark>) {
        self.mark_operation_finished(|in_flight| &mut in_flight.syncing);
        if let Some(mark) = mark {
            let before = self.durable_end.position;
            let ready_before = self.ready_responses.len();
            self.advance_durable_end(mark);
            self.complete_waiters();
            self.group_commit.on_write_completed(
                self.ready_responses.len() - ready_before,
                mark.position.saturating_sub(before),
            );
        }
    }

    fn advance_durable_end(&mut self, mark: Mark) {
        if mark.next_offset >= self.durable_end.next_offset {
            self.durable_end = mark;
            self.watermarks.raise(Ack::Durable, mark.next_offset);
        }
    }

    pub(super) fn complete_waiters(&mut self) {
        // After a fault, every waiter has already received `Poisoned`, and nothing more is
        // acknowledged.
        if self.fault.is_none() {
            self.complete_journal_waiters();
            let written = self.written_end.next_offset;
            let durable = self.durable_end.next_offset;
            self.waiters.complete_waiters_up_to(written, durable, &mut self.ready_responses);
        }
    }

    /// Records that the file is allocated up to `to`. `None` means that the allocation failed and
    /// has poisoned the partition.
    pub(crate) fn on_allocation_completed(&mut self, to: Option<u64>) {
        self.mark_operation_finished(|in_flight| &mut in_flight.allocating);
        if let Some(to) = to {
            self.preallocation.on_allocated(to);
        }
    }

    /// Handles an allocation up to `to` that failed for lack of space.
    pub(crate) fn on_disk_full(&mut self, to: u64, error: IoError) -> DiskFullOutcome {
        self.mark_operation_finished(|in_flight| &mut in_flight.allocating);
        let need = self.next_batch_len().map(|len| align_up(self.tail.end_position() + len));
        let least = need.filter(|need| *need > self.preallocation.allocated_bytes());
        self.preallocation.on_disk_full();
        if least.is_some_and(|need| to <= need) {
            self.refuse_next_batch(AppendError::StorageFull(Arc::new(error)));
            return DiskFullOutcome::BatchRefused;
        }
        DiskFullOutcome::NothingRefused
    }

    /// The length of the batch that goes to the segment next.
    fn next_batch_len(&self) -> Option<u64> {
        match (self.next_batch_to_drain(), self.pending_requests.front()) {
            (Some((location, _)), _) => Some(location.len),
            (None, Some(PendingRequest::Append { batch, .. })) => Some(batch.len() as u64),
            _ => None,
        }
    }

    /// Fails whatever would write to the segment next: the drain if one is in progress, and
    /// otherwise the first queued append.
    pub(super) fn refuse_next_batch(&mut self, error: AppendError) {
        if self.is_draining() {
            self.abort_drain(error);
        } else if matches!(self.pending_requests.front(), Some(PendingRequest::Append { .. })) {
            self.refuse_first_pending_request(error);
        }
    }

    /// Records that the active file was truncated to `mark` and synced.
    pub(crate) fn on_sealed(&mut self, mark: Mark) {
        assert!(
            self.roll == RollState::Sealing || self.is_closed(),
            "only a roll or a close seals a segment"
        );
        self.advance_durable_end(mark);
        // The truncation has freed the space that was preallocated after the end.
        self.preallocation = Preallocation::new(mark.position, &self.config);
        self.complete_waiters();
    }

    /// Handles a failure to create the next segment. The append that needed it is refused, and the
    /// next append tries again.
    pub(crate) fn on_roll_failed(&mut self, error: IoError) {
        let error = Arc::new(error);
        self.refuse_next_batch(match error.is_full() {
            true => AppendError::StorageFull(error),
            false => AppendError::NoSegment(error),
        });
    }

    /// Switches to the empty segment at `mark`, after the previous segment was sealed and made
    /// durable.
    pub(crate) fn on_rolled(&mut self, mark: Mark, allocated_bytes: u64) {
        self.roll.apply(RollEvent::NextSegmentCreated);
        assert!(
            self.writes.is_empty() && self.unwritten_batch_ends.is_empty(),
            "a seal waits for all writes"
        );
        assert_eq!(mark.next_offset, self.appended_end.next_offset);
        let sealed_bytes = self.appended_end.position;
        (self.appended_end, self.written_end) = (mark, mark);
        self.advance_durable_end(mark);
        self.tail = BufferedSegmentTail::new(0, &[]);
        self.preallocation = Preallocation::new(allocated_bytes, &self.config);
        if sealed_bytes >= self.segment_bytes {
            self.preallocation.continue_after_full_segment(sealed_bytes);
        }
        self.set_segment_bytes(self.segment_sizes.first);
        self.complete_waiters();
    }

    /// Records that the log now begins at `start`, because the earlier segments were deleted.
    pub(crate) fn on_trimmed(&mut self, start: u64) {
        self.watermarks.set_start(start);
        self.set_segment_bytes(self.segment_sizes.first);
    }

    /// Records that the seal task has ended, either after storing the sealed segment's index and
    /// the durable mark, or with an error.
    pub(crate) fn on_seal_task_ended(&mut self) {
        // After a panic, the task's panic guard may call this a second time.
        if self.roll.is_in_flight() || (self.fault.is_none() && !std::thread::panicking()) {
            self.roll.apply(RollEvent::SealEnded);
        }
    }

    pub(crate) fn on_group_commit_yield_ended(&mut self) {
        self.group_commit = GroupCommitState::Inactive;
    }

    pub(crate) fn on_flush_timer(&mut self) {
        self.mark_operation_finished(|in_flight| &mut in_flight.has_flush_timer);
        self.is_flush_due = self.tail.is_dirty();
    }

    pub(crate) fn on_retry_timer(&mut self) {
        self.mark_operation_finished(|in_flight| &mut in_flight.has_retry_timer);
    }

    /// Records a fatal I/O error, fails all queued and waiting requests, and refuses further
    /// appends. I/O that is in flight is still tracked until it completes. A close waits for that
    /// I/O, so that the file no longer changes when the partition is reopened.
    pub(crate) fn poison(&mut self, fault: Arc<Fault>) {
        if self.fault.is_some() {
            return;
        }
        self.waiters.fail_all(&fault, &mut self.ready_responses);
        self.leave_journal_fast_path();
        if let Some(journaling) = &mut self.journaling {
            journaling.waiters.fail_all(&fault, &mut self.ready_responses);
        }
        if let Some((_, responder)) =
            self.batch_being_copied.take().and_then(|current| current.waiter)
        {
            let error = AppendError::Poisoned(Arc::clone(&fault));
            self.ready_responses.push_back(ReadyResponse::Append(responder, Err(error)));
        }
        for request in self.pending_requests.drain(..) {
            self.ready_responses
                .extend(request.into_error_response(AppendError::Poisoned(Arc::clone(&fault))));
        }
        self.pending_bytes = 0;
        self.fault = Some(fault);
    }

    /// After a fault, frees the buffers that will never be written and returns the final
    /// `written_end` mark. No poll reads beyond that mark. Returns `None` if there is no fault or a
    /// write is still in flight.
    pub(crate) fn discard_unwritten(&mut self) -> Option<Mark> {
        if self.fault.is_none() || self.writes.in_flight() > 0 {
            return None;
        }
        self.writes.discard_all();
        self.tail.discard_buffer();
        Some(self.written_end)
    }

    /// Records that write `id` has failed and is no longer in flight.
    pub(crate) fn on_write_failed(&mut self, id: u64) {
        self.writes.on_failed(id);
    }
}
