//! Draining: copies journaled batches from the backlog into the tail buffer, from which they are
//! written to the segment.

use std::rc::Rc;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, BatchHeader};
use corelog_io::Disk;

use super::requests::{PendingRequest, Waiter};
use super::states::JournalMode;
use super::{Appender, BatchBeingCopied, StepContext, StepResult};
use crate::batch::Ack;
use crate::error::AppendError;
use crate::journal::backlog::BacklogEntry;
use crate::resources::tail_cache::BatchLocation;
use crate::signal::Promise;

impl<D: Disk, A> Appender<D, A> {
    /// The error of the last drain, if it failed.
    pub(crate) fn drain_failure(&self) -> Option<&AppendError> {
        self.journaling.as_ref()?.drain_failure.as_ref()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.journaling
            .as_ref()
            .is_some_and(|j| j.drain_target_offset > self.appended_end.next_offset)
    }

    /// The location in the segment that `entry` gets if it is copied next.
    fn planned_segment_location(&self, entry: &BacklogEntry) -> BatchLocation {
        let BacklogEntry { base_offset, base_timestamp, message_count, .. } = *entry;
        let position = self.tail.end_position();
        let len = entry.bytes.len() as u64;
        BatchLocation { base_offset, base_timestamp, message_count, position, len }
    }

    /// The batch that the drain copies next.
    pub(super) fn next_batch_to_drain(&self) -> Option<(BatchLocation, Bytes)> {
        let journaling = self.journaling.as_ref().filter(|_| self.is_draining())?;
        let backlog = journaling.backlog.borrow();
        let entry = backlog.entries_ending_after(self.appended_end.next_offset).next()?;
        Some((self.planned_segment_location(entry), entry.bytes.clone()))
    }

    /// Copies more of the backlog. Returns `None` if no drain is in progress.
    pub(super) fn continue_drain(
        &mut self,
        context: &StepContext<'_, D>,
    ) -> Option<StepResult<D::Bytes>> {
        if self.is_draining() && !context.is_file_open {
            return Some(
                self.request_file_reopen().map_or(StepResult::Blocked, StepResult::Perform),
            );
        }
        let (location, bytes) = self.next_batch_to_drain()?;
        // Reserve disk space for the whole backlog before a new tail buffer is filled. Waiting for
        // space with a half-filled buffer would split one write into two.
        let wanted = match self.tail.is_dirty() {
            true => 0,
            false => self
                .preallocation
                .plan_allocation_for_drain(location.position, self.undrained_bytes() as u64),
        };
        if let Some(step) = self.ensure_segment_space(location.len.max(wanted)) {
            return Some(step);
        }
        assert_eq!(
            location.base_offset, self.appended_end.next_offset,
            "the backlog continues the log"
        );
        if bytes.len() <= self.tail.free_bytes() {
            self.copy_backlog_batches_that_fit(context);
            return Some(StepResult::Progressed);
        }
        let header = *bytes.first_chunk::<BATCH_HEADER_LEN>().expect("a batch has a header");
        debug_assert!(BatchHeader::parse(&header).is_ok());
        self.batch_being_copied =
            Some(BatchBeingCopied { header, bytes, copied_bytes: 0, location, waiter: None });
        Some(StepResult::Progressed)
    }

    /// Copies batches from the backlog for as long as they fit into the tail buffer and the
    /// segment.
    fn copy_backlog_batches_that_fit(&mut self, context: &StepContext<'_, D>) {
        let backlog = Rc::clone(&self.journaling_state_mut().backlog);
        let backlog = backlog.borrow();
        let entries = backlog.entries_ending_after(self.appended_end.next_offset);
        context
            .tail_cache
            .borrow_mut()
            .reserve_batches(entries.len().min(self.tail.free_bytes() / BATCH_HEADER_LEN));
        for entry in entries {
            let location = self.planned_segment_location(entry);
            let fits = entry.bytes.len() <= self.tail.free_bytes()
                && location.position < self.segment_bytes
                && location.end_position() <= self.preallocation.allocated_bytes();
            if !fits || !self.is_draining() {
                break;
            }
            self.tail.copy_from(&entry.bytes);
            self.record_copied_batch(context, location);
        }
        // The tail buffer is written in a single write, so `written` never stops between these
        // batches, and only the end of the last one is recorded.
        self.unwritten_batch_ends.push_back(self.appended_end);
    }

    /// Starts a drain. Resolves `promise` when all batches appended so far are durable in the
    /// segment.
    pub(crate) fn begin_drain(&mut self, promise: Promise<Result<(), AppendError>>) {
        let waiter = Waiter::Flush(promise);
        let end = self.watermarks.appended();
        if let Some(error) = self.refusal_error() {
            return self.ready_responses.push_back(waiter.into_error_response(error));
        }
        if end <= self.durable_end.next_offset {
            return self.ready_responses.push_back(waiter.into_response());
        }
        self.journaling.iter_mut().for_each(|journaling| {
            journaling.drain_target_offset = journaling.journaled_end_offset
        });
        self.waiters.push(Ack::Durable, end, waiter);
    }

    /// Aborts the drain that is in progress, and refuses the requests that wait for it.
    pub(super) fn abort_drain(&mut self, error: AppendError) {
        let Some(journaling) = &mut self.journaling else { return };
        (journaling.drain_target_offset, journaling.drain_failure) = (0, Some(error.clone()));
        self.leave_journal_fast_path();
        self.waiters.fail_durable_waiters_above(
            self.appended_end.next_offset,
            &error,
            &mut self.ready_responses,
        );
        if !matches!(self.pending_requests.front(), Some(PendingRequest::Close)) {
            self.refuse_first_pending_request(error);
        }
    }

    /// Whether the backlog allows a close: no request waits for the journal, and the backlog is
    /// either copied or left in the journal after a failed drain. Always true after a fault.
    pub(super) fn backlog_allows_close(&self) -> bool {
        self.journaling.as_ref().is_none_or(|j| {
            let is_abandoned = j.drain_failure.is_some() && !self.is_draining();
            (j.waiters.is_empty() && (j.undrained_bytes == 0 || is_abandoned))
                || self.fault.is_some()
        })
    }

    /// Clears the last drain's error, so that a close tries once more to drain.
    pub(super) fn clear_drain_failure(&mut self) {
        self.journaling.iter_mut().for_each(|journaling| journaling.drain_failure = None);
    }

    /// Records that the stored durable mark has reached `next_offset`, and that the journal has
    /// released the batches below it. `is_replayed` is true if this completes a replay.
    pub(crate) fn on_durable_mark_stored(&mut self, next_offset: u64, is_replayed: bool) {
        let Some(journaling) = &mut self.journaling else { return };
        journaling.is_drain_requested = false;
        if journaling.mode == JournalMode::Replay {
            journaling.backlog.borrow_mut().release_batches_below(next_offset);
            if is_replayed {
                journaling.mode.switch_to(JournalMode::ViaRequestQueue);
            }
        }
        if journaling.undrained_bytes == 0 {
            journaling.drain_failure = None;
        }
    }
}
