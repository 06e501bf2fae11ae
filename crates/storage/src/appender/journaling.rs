//! The appender's additional state when the shard has a journal. `routing` decides whether a batch
//! goes to the journal or the segment, and `draining` copies the backlog into the tail buffer.
//!
//! The marks `appended`, `written` and `durable` describe only the segment. The watermarks describe
//! the whole log, including the backlog.

use std::cell::RefCell;
use std::rc::Rc;

use corelog_io::Disk;

use super::Appender;
use super::requests::WaitQueues;
use super::routing::TrafficStats;
use super::states::JournalMode;
use crate::batch::Ack;
use crate::error::AppendError;
use crate::journal::JournalProgress;
use crate::journal::backlog::Backlog;
use crate::watermarks::Watermarks;

/// The journal-related state of an appender. An append that goes to the journal uses only the
/// fields before `progress`, so `repr(C)` keeps those adjacent for cache locality.
#[repr(C)]
pub(super) struct JournalingState<A> {
    pub(super) mode: JournalMode,
    /// Appends may bypass the request queue (the fast path) only if this is true. The fast path
    /// does not check that the consumer offsets are loaded, but an earlier journaled batch proves
    /// that they are.
    pub(super) has_journaled_since_open: bool,
    /// Whether a drain was requested so that the partition can switch from direct segment writes
    /// back to the journal. The switch requires an empty backlog.
    pub(super) is_drain_requested: bool,
    /// The offset after the last journaled batch, and that batch's timestamp.
    pub(super) journaled_end_offset: u64,
    pub(super) last_journaled_timestamp_us: u64,
    /// The bytes of the backlog that are not copied into the tail buffer yet.
    pub(super) undrained_bytes: usize,
    pub(super) traffic: TrafficStats,
    /// The requests that wait for journaled batches to be written or synced.
    pub(super) waiters: WaitQueues<A>,
    progress: Rc<JournalProgress>,
    pub(super) backlog: Rc<RefCell<Backlog>>,
    /// The offset up to which the backlog is to be drained.
    pub(super) drain_target_offset: u64,
    /// The error of the last drain. While it is set, appends go to the segment, so each append
    /// retries the drain.
    pub(super) drain_failure: Option<AppendError>,
}

impl<D: Disk, A> Appender<D, A> {
    /// Attaches a journal to this new appender. `backlog` holds the batches that follow those in
    /// the segment. It may be empty even if a replay has not finished.
    pub(crate) fn attach_journal(
        &mut self,
        progress: Rc<JournalProgress>,
        backlog: Rc<RefCell<Backlog>>,
        is_replay: bool,
    ) {
        let end = backlog.borrow().end_offset();
        let uncopied_bytes = backlog.borrow().bytes();
        let last_timestamp =
            backlog.borrow().entries_ending_after(0).last().map_or(0, |last| last.base_timestamp);
        self.watermarks.set_appended(end.max(self.watermarks.appended()));
        self.journaling = Some(JournalingState {
            mode: if is_replay { JournalMode::Replay } else { JournalMode::ViaRequestQueue },
            has_journaled_since_open: false,
            is_drain_requested: false,
            journaled_end_offset: end,
            last_journaled_timestamp_us: last_timestamp,
            undrained_bytes: uncopied_bytes,
            traffic: TrafficStats::default(),
            waiters: WaitQueues::new(),
            progress,
            backlog,
            drain_target_offset: 0,
            drain_failure: None,
        });
    }

    /// The current watermarks of the log, including the batches in the journal.
    pub(crate) fn watermarks(&self) -> Watermarks {
        let mut marks = self.watermarks;
        if let Some(journaling) = &self.journaling
            && journaling.journaled_end_offset > marks.durable()
            && journaling.mode != JournalMode::Replay
        {
            let backlog = journaling.backlog.borrow();
            let progress = &journaling.progress;
            marks.raise(
                Ack::Written,
                backlog.end_offset_below_ring_position(progress.written_position.get()),
            );
            marks.raise(
                Ack::Durable,
                backlog.end_offset_below_ring_position(progress.synced_position.get()),
            );
        }
        marks
    }

    pub(super) fn journaling_state_mut(&mut self) -> &mut JournalingState<A> {
        self.journaling.as_mut().expect("the appender has a journal")
    }

    pub(crate) fn is_on_journal_fast_path(&self) -> bool {
        self.is_in_mode(JournalMode::FastPath)
    }

    pub(super) fn is_in_mode(&self, mode: JournalMode) -> bool {
        self.journaling.as_ref().is_some_and(|journaling| journaling.mode == mode)
    }

    /// Whether appends may bypass the request queue. [`JournalMode::FastPath`] caches this result.
    pub(super) fn may_bypass_request_queue(&self) -> bool {
        self.journaling
            .as_ref()
            .is_some_and(|j| j.has_journaled_since_open && j.drain_failure.is_none())
            && self.is_last_batch_journaled()
            && self.pending_requests.is_empty()
            && self.refusal_error().is_none()
    }

    /// Panics if the appender's cached state is inconsistent.
    pub(crate) fn check_invariants(&self) {
        assert!(
            !self.is_on_journal_fast_path() || self.may_bypass_request_queue(),
            "on the fast path although its conditions do not hold"
        );
        assert!(
            self.pending_bytes == 0 || !self.pending_requests.is_empty(),
            "an empty queue has bytes"
        );
        let ends =
            [self.durable_end, self.written_end, self.appended_end].map(|mark| mark.next_offset);
        assert!(ends.is_sorted(), "durable, written and appended are {ends:?}");
    }

    pub(super) fn leave_journal_fast_path(&mut self) {
        self.journaling
            .iter_mut()
            .for_each(|journaling| journaling.mode.leave_if_in(JournalMode::FastPath));
    }

    /// Frees the empty queues of a partition that uses the journal. With many partitions,
    /// allocating a queue again is faster than keeping it: the allocator returns recently freed
    /// memory, which is still in the CPU's cache, whereas the partition's old queue would have left
    /// the cache.
    pub(crate) fn free_empty_queues(&mut self) {
        if self.is_last_batch_journaled()
            && self.pending_requests.is_empty()
            && self.ready_responses.is_empty()
        {
            self.pending_requests.shrink_to_fit();
            self.ready_responses.shrink_to_fit();
        }
    }

    /// Bytes of the log that are only in the backlog.
    pub(crate) fn undrained_bytes(&self) -> usize {
        self.journaling.as_ref().map_or(0, |journaling| journaling.undrained_bytes)
    }

    /// True if the log's last batch went to the journal.
    pub(crate) fn is_last_batch_journaled(&self) -> bool {
        let end = self.watermarks.appended();
        self.journaling.as_ref().is_some_and(|j| {
            j.journaled_end_offset == end && end > 0 && j.mode != JournalMode::Replay
        })
    }

    /// The timestamp of the log's last batch.
    pub(crate) fn last_timestamp(&self) -> u64 {
        let journaled =
            self.journaling.as_ref().map_or(0, |journaling| journaling.last_journaled_timestamp_us);
        self.appended_end.last_timestamp.max(journaled).max(self.last_timestamp_min_us)
    }

    /// Like `last_timestamp`, but includes journaled batches that were not replayed.
    pub(crate) fn highest_used_timestamp(&self) -> u64 {
        self.last_timestamp().max(self.timestamp_floor_us)
    }

    /// Records a timestamp that the end of the log does not show, but that new batches must exceed:
    /// that of a truncated batch, or of one that was repaired in a sealed segment.
    pub(crate) fn raise_last_timestamp(&mut self, timestamp: u64) {
        self.last_timestamp_min_us = self.last_timestamp_min_us.max(timestamp);
    }

    /// Records that the batches below `end` have reached `level` in the journal.
    pub(crate) fn on_journal_progress(&mut self, level: Ack, end: u64) {
        self.watermarks.raise(Ack::Written, end);
        self.watermarks.raise(level, end);
        self.complete_journal_waiters();
    }

    /// Moves the journal's waiters whose offsets the watermarks have reached to `ready_responses`.
    /// After a fault there are no waiters.
    pub(super) fn complete_journal_waiters(&mut self) {
        if let Some(journaling) = &mut self.journaling {
            let written = self.watermarks.written();
            let durable = self.watermarks.durable();
            journaling.waiters.complete_waiters_up_to(written, durable, &mut self.ready_responses);
        }
    }

    pub(crate) fn on_journal_space_available(&mut self) {
        self.journaling
            .iter_mut()
            .for_each(|journaling| journaling.mode.leave_if_in(JournalMode::AwaitsSpace));
    }
}
