//! The I/O driver: performs the actions that the appender requests, and sends its acknowledgements.
//!
//! The appender makes the decisions and does no I/O. Each I/O operation runs as a separate task
//! that is never cancelled, and calls [`Inner::run_driver`] when it completes.

mod appender_access;
mod fast_path;
mod panic_guard;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::Mark;
use corelog_io::task::then;
use corelog_io::{Clock, File, IoError, Platform, Spawn, align_up};

pub(super) use self::appender_access::AppenderCell;
pub(super) use self::panic_guard::PoisonOnPanic;
use self::panic_guard::{AckPanicGuard, ClosePanicGuard};
use super::Inner;
use crate::appender::{Action, Appender, DiskFullOutcome, StepContext, WriteScheduling};
use crate::batch::AppendResponder;
use crate::canary::{self, Canary};
use crate::condition::Condition;
use crate::error::Fault;
use crate::notice::Notice;
use crate::read::WriterView;
use crate::resources::BytesOf;
use crate::resources::scheduler::{IoRequest, ScheduledWriter, WriterState};

/// How long to wait before retrying when no buffer is free, when appends are ahead of a flush, or
/// when timestamps have reached the upper bound that the clock allows.
const BLOCKED_APPEND_RETRY_DELAY: Duration = Duration::from_millis(1);
/// Timestamps that are ahead of the wall clock by more than this are reported.
const TIMESTAMP_AHEAD_OF_CLOCK_WARNING_US: u64 = 10_000_000;

impl<P: Platform, A: AppendResponder> ScheduledWriter for Inner<P, A> {
    fn state(&self) -> &WriterState {
        &self.writer
    }

    fn resume(self: Rc<Self>) {
        PoisonOnPanic::new(self, |_| {}).inner.run_driver();
    }
}

impl<P: Platform, A: AppendResponder> WriteScheduling for Rc<Inner<P, A>> {
    fn may_write(&self, request: IoRequest, unwritten: usize) -> bool {
        let may_write = self.shared.try_admit_write(&self.writer, request);
        if !may_write && self.shared.queue_writer_if_absent(self, request, unwritten) {
            self.view.counters.add(|c| &c.room_waits, 1);
        }
        may_write
    }

    fn may_ack_before_write(&self, bytes: usize) -> bool {
        self.shared.try_admit_buffered_append(self, bytes)
    }

    fn may_hold_buffer_bytes(&self, bytes: usize) -> bool {
        self.shared.may_hold_write_buffers(bytes)
    }

    fn max_write_bytes(&self) -> usize {
        self.shared.max_request_bytes()
    }

    fn is_congested(&self) -> bool {
        self.shared.is_device_slow_and_congested()
    }

    fn try_claim_flush(&self, unsynced_bytes: u64) -> bool {
        self.shared.try_claim_flush(unsynced_bytes)
    }

    fn is_ahead_of_flush(&self, unwritten_bytes: usize) -> bool {
        self.shared.is_ahead_of_flush(unwritten_bytes)
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Runs the appender's actions until it has none left, and sends the acknowledgements that are
    /// ready.
    pub(super) fn run_driver(self: &Rc<Self>) {
        // Nothing is borrowed while an action or a callback runs, because a runtime may run a task
        // inside `spawn`. The action runs first, so that it is not lost if an acknowledgement
        // callback panics.
        while let Some(action) = self.next_action() {
            self.run_action(action);
            if !self.should_defer_acks() {
                self.send_ready_acks();
            }
        }
        self.finish_driver_pass();
    }

    /// Whether acknowledgements should wait until the I/O that was just queued has been submitted.
    /// An acknowledgement may wake a thread that competes for this CPU, which would delay the
    /// submission.
    ///
    /// Journaled batches are not deferred. The journal acknowledges the batches of many partitions
    /// together, and deferring would split that into a separate task for each partition.
    fn should_defer_acks(&self) -> bool {
        self.is_response_task_scheduled.get()
            || (!self.appender.borrow().is_last_batch_journaled()
                && self.shared.has_unsubmitted_write())
    }

    /// Runs when the appender has no further action: sends its acknowledgements and wakes the waiting polls.
    fn finish_driver_pass(self: &Rc<Self>) {
        let unsynced = self.appender.borrow().unsynced_offsets();
        self.shared.track_unsynced(self, unsynced);
        if self.should_defer_acks() {
            self.send_acks_after_io_submission();
        } else {
            self.send_ready_acks();
        }
        self.schedule_closing_of_idle_files();
        self.wake_waiting_polls(self.view.readable_end(self.appender.0.extent()));
    }

    /// Wakes the waiting polls if the `readable` end of the log has changed.
    pub(super) fn wake_waiting_polls(&self, readable: u64) {
        if self.last_signaled_readable_end.replace(readable) != readable {
            self.readable_end_changed.raise();
        }
    }

    /// Sends the acknowledgements that are ready. They are dequeued one at a time, so that a
    /// callback that panics does not lose the others.
    pub(super) fn send_ready_acks(self: &Rc<Self>) {
        let _guard = AckPanicGuard(self);
        loop {
            let next = self.appender.borrow_mut().ready_responses.pop_front();
            let Some(response) = next else { return };
            if response.is_refused_append() {
                self.view.counters.add(|c| &c.append_errors, 1);
            }
            response.send();
        }
    }

    /// Runs the driver in a new task. Panic guards use this because no work or callback may run
    /// while unwinding: the panic may be shutting down the thread's whole executor.
    pub(super) fn spawn_driver(self: &Rc<Self>) {
        let inner = Rc::clone(self);
        self.spawn(async move {
            inner.admit_delayed_requests();
            inner.run_driver();
        });
    }

    /// Sends the ready acknowledgements after the thread has submitted its I/O. Only one such task
    /// runs at a time, so that they stay in order.
    fn send_acks_after_io_submission(self: &Rc<Self>) {
        if self.appender.borrow().ready_responses.is_empty()
            || self.is_response_task_scheduled.replace(true)
        {
            return;
        }
        let inner = Rc::clone(self);
        let io_submitted = self.shared.platform().spawn().turn_to_io();
        self.spawn(async move {
            io_submitted.await;
            inner.is_response_task_scheduled.set(false);
            inner.send_ready_acks();
        });
    }

    fn next_action(self: &Rc<Self>) -> Option<Action<BytesOf<P>>> {
        let clock = self.shared.platform().clock();
        let wall_us = Cell::new(None);
        let context = StepContext {
            alloc_buffer: &|len| self.shared.alloc(len),
            tail_cache: &self.view.tail_cache,
            index: &self.view.active_index,
            now_us: &|| {
                let now_us = wall_us.get().unwrap_or_else(|| clock.now_us());
                wall_us.set(Some(now_us));
                now_us
            },
            max_assignable_timestamp_us: clock.ceiling_us(),
            visible_end_offset: self.view.visible_end_limit.get(),
            scheduler: self,
            is_file_open: self.active_file.borrow().is_some(),
            offer_to_journal: &|offer| self.journal_link().offer_batch(offer),
        };
        let action = self.update_appender(|appender| appender.next_action(&context));
        if let Some(wall_us) = wall_us.get() {
            let stamped_us = self.appender.borrow().last_timestamp();
            self.report_if_timestamp_ahead_of_clock(stamped_us, wall_us);
        }
        action
    }

    /// Notifies the observer when timestamps first get too far ahead of the wall clock.
    pub(super) fn report_if_timestamp_ahead_of_clock(&self, stamped_us: u64, wall_us: u64) {
        let by_us = stamped_us.saturating_sub(wall_us);
        let is_ahead = by_us > TIMESTAMP_AHEAD_OF_CLOCK_WARNING_US;
        if !self.is_timestamp_ahead_of_clock.replace(is_ahead) && is_ahead {
            self.shared.notify_observer(&Notice::TimestampsAhead { by_us });
        }
    }

    /// Spawns a task of this partition. If the task panics, which is a bug in the engine, the
    /// partition is poisoned: waiting requests fail, and nothing is appended on top of an unknown
    /// state.
    pub(super) fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.spawn_with_panic_cleanup(|_| {}, task);
    }

    /// Like [`Inner::spawn`], for an operation that the appender tracks as in flight. After a
    /// panic, `on_panic` marks the operation as finished, because a close would otherwise wait for
    /// it for ever.
    pub(super) fn spawn_with_panic_cleanup(
        self: &Rc<Self>,
        on_panic: fn(&mut Appender<P::Disk, A>),
        task: impl Future<Output = ()> + 'static,
    ) {
        let guard = PoisonOnPanic::new(Rc::clone(self), on_panic);
        self.shared.platform().spawn().spawn(then(task, move |()| guard.disarm()));
    }

    fn run_action(self: &Rc<Self>, action: Action<BytesOf<P>>) {
        let inner = Rc::clone(self);
        match action {
            Action::Write { id, bytes, position: at, request } => {
                self.spawn_segment_write(id, bytes, at, request)
            }
            Action::PushToJournal(batch, urgency) => self.push_to_journal(batch, urgency),
            Action::FlushJournalUpToOffset(level, end) => {
                self.journal_link().journal.flush(self.weak_ref_for_journal(), level, end)
            }
            Action::AwaitJournalSpace => {
                self.journal_link().journal.notify_when_space_available(self.weak_ref_for_journal())
            }
            Action::Drain => self.spawn_drain(),
            Action::OpenFile => {
                self.spawn_with_panic_cleanup(Appender::on_file_opened, async move {
                    inner.reopen_idle_file().await
                });
            }
            Action::Sync(mark) => {
                self.spawn_with_panic_cleanup(|a| a.on_sync_completed(None), async move {
                    inner.sync_active_file(mark).await
                });
            }
            Action::AllocateFileUpTo(to) => {
                self.spawn_with_panic_cleanup(|a| a.on_allocation_completed(None), async move {
                    inner.preallocate_active_file(to).await
                });
            }
            Action::Seal => {
                self.spawn_with_panic_cleanup(Appender::on_seal_task_ended, async move {
                    super::roll::roll_and_checkpoint(&inner).await;
                });
            }
            Action::Close => {
                self.set_condition(Condition::Closed, true);
                let closing = ClosePanicGuard(inner);
                self.spawn(async move {
                    let result = super::roll::close(&closing.0).await;
                    if let Some(promise) = closing.0.close_promise.take() {
                        promise.resolve(result);
                    }
                });
            }
            Action::YieldForGroupCommit => {
                self.spawn_with_panic_cleanup(Appender::on_group_commit_yield_ended, async move {
                    inner.send_ready_acks();
                    inner.shared.platform().spawn().yield_now().await;
                    inner.update_appender_and_run_driver(Appender::on_group_commit_yield_ended);
                });
            }
            Action::StartFlushTimer { is_write_awaited: true } => {
                self.update_appender_after_delay(self.config.flush_after, Appender::on_flush_timer)
            }
            Action::StartFlushTimer { .. } => self.update_appender_after_delay(
                self.shared.write_delay(self.config.flush_after),
                Appender::on_flush_timer,
            ),
            Action::StartRetryTimer => {
                self.view.counters.add(|c| &c.stalls, 1);
                self.update_appender_after_delay(
                    BLOCKED_APPEND_RETRY_DELAY,
                    Appender::on_retry_timer,
                );
            }
        }
    }

    fn update_appender_after_delay(
        self: &Rc<Self>,
        delay: Duration,
        change: fn(&mut Appender<P::Disk, A>),
    ) {
        let inner = Rc::clone(self);
        self.spawn(then(self.shared.platform().clock().sleep(delay), move |()| {
            inner.update_appender_and_run_driver(change)
        }));
    }

    fn spawn_segment_write(
        self: &Rc<Self>,
        id: u64,
        bytes: BytesOf<P>,
        at: u64,
        request: IoRequest,
    ) {
        let Some(file) = self.active_file() else { return };
        self.view.counters.add(|c| &c.writes, 1);
        self.view.counters.add(|c| &c.bytes_written, bytes.as_ref().len() as u64);
        let ticket = self.shared.record_write_start(&self.writer, request);
        let guard = PoisonOnPanic::new(Rc::clone(self), |_| {});
        file.write_then(self.shared.platform().spawn(), bytes, at, move |outcome| {
            guard.inner.on_write_completed(id, outcome);
            // Return this write's budget to the I/O scheduler before starting the next write, so
            // that partitions which have been waiting for budget go first.
            ticket.complete();
            guard.inner.run_driver();
            guard.disarm();
        });
    }

    fn on_write_completed(self: &Rc<Self>, id: u64, outcome: Result<(), IoError>) {
        match outcome {
            Ok(()) => {
                self.appender.borrow_mut().on_write_completed(id);
                self.cache_written_chunks();
                self.release_unwritten_buffers();
            }
            Err(error) => {
                self.appender.borrow_mut().on_write_failed(id);
                self.poison(error);
            }
        }
    }

    /// Hands the chunks (former tail buffers) that hold only fully written batches to the shard's
    /// cache, which may evict them. Later chunks are still needed by a write, or by a batch that is
    /// only partly on the disk.
    fn cache_written_chunks(&self) {
        let written = self.appender.borrow().written_end().position;
        loop {
            let number = self.next_tail_chunk_to_cache.get();
            let next = self.view.tail_cache.borrow().chunk(number).map(|chunk| chunk.new_data_end);
            let evicted = number < self.view.tail_cache.borrow().first_chunk_number();
            match next {
                Some(end) if end <= written => {
                    self.shared.cache_chunk(&self.view.tail_cache, number)
                }
                None if evicted => {}
                _ => return,
            }
            self.next_tail_chunk_to_cache.set(number + 1);
        }
    }

    async fn sync_active_file(self: &Rc<Self>, mark: Mark) {
        let Some(file) = self.active_file() else { return };
        self.view.counters.add(|c| &c.syncs, 1);
        let synced = match canary::is_active(Canary::SkippedSync) {
            true => Ok(()),
            false => self.shared.sync_log_file(&file).await,
        };
        self.appender.borrow_mut().on_sync_completed(synced.is_ok().then_some(mark));
        match synced {
            Ok(()) => self.schedule_checkpoint(),
            // A failed sync may have dropped the data, so it is never retried.
            Err(error) => self.poison(error),
        }
        self.run_driver();
    }

    async fn preallocate_active_file(self: &Rc<Self>, to: u64) {
        let Some(file) = self.active_file() else { return };
        let reserved = self.appender.borrow().allocated_bytes();
        let from = align_up(reserved);
        let fault = match file.extend(from, to).await {
            Ok(()) if self.appender.borrow().syncs_allocations() => file.sync().await.err(),
            Ok(()) => None,
            Err(error) if error.is_full() => {
                // After a failed allocation, ext4 keeps the blocks that it did allocate, which use
                // up all the free space. Truncate the file to release them. If that fails too, the
                // next seal or close releases them.
                let _ = file.set_len(reserved).await;
                let reported = error.duplicate();
                let outcome = self.appender.borrow_mut().on_disk_full(to, error);
                if outcome == DiskFullOutcome::BatchRefused {
                    self.report_disk_full(&reported);
                }
                return self.run_driver();
            }
            Err(error) => Some(error),
        };
        self.appender.borrow_mut().on_allocation_completed(fault.is_none().then_some(to));
        match fault {
            Some(error) => self.poison(error),
            None => self.report_space_available(),
        }
        self.run_driver();
    }

    /// Poisons the partition, which then refuses appends until it is reopened. Only the first fault
    /// is kept.
    pub(super) fn poison(&self, error: IoError) {
        let since_us = self.shared.platform().clock().now_us();
        self.shared
            .record_last_timestamp(&self.view.location, self.appender.borrow().last_timestamp());
        let is_first = self.appender.borrow().fault().is_none();
        // If the journal or the directory is already lost, that condition remains the reported
        // cause.
        let condition = self
            .view
            .status
            .conditions()
            .most_severe_fault_condition()
            .unwrap_or(Condition::Poisoned);
        self.set_condition(condition, true);
        let fault = Arc::new(Fault { since_us, error, condition });
        self.appender.borrow_mut().poison(Arc::clone(&fault));
        self.release_unwritten_buffers();
        if is_first {
            // A poisoned partition serves only written batches. Request a notification when the
            // journal has written the remaining ones, so that waiting polls are woken.
            if let Some(link) = &self.journal_link {
                link.journal.notify_when_written(self.view.location.incarnation);
            }
            self.view.partition_resources.count_as_poisoned();
            self.shared.notify_observer(&Notice::Poisoned(&fault));
        }
    }

    /// Records that an append was refused for lack of disk space, and reports that once.
    pub(super) fn report_disk_full(&self, error: &IoError) {
        self.shared.tier().iter().for_each(|tier| tier.report_disk_full());
        if !self.is_storage_full.replace(true) {
            self.shared.notify_observer(&Notice::StorageFull(error));
        }
    }

    /// Records that disk space is available, and reports that if the disk was full.
    pub(super) fn report_space_available(&self) {
        if self.is_storage_full.replace(false) {
            self.shared.notify_observer(&Notice::SpaceIsBack);
        }
    }

    /// Releases the unwritten data of a poisoned partition, and makes its other buffers evictable.
    /// The partition would otherwise hold buffers that its own reopen may need.
    fn release_unwritten_buffers(&self) {
        let written = self.appender.borrow_mut().discard_unwritten();
        if let Some(written) = written {
            self.view.tail_cache.borrow_mut().truncate(written.position);
            self.cache_written_chunks();
        }
    }
}
