//! Connects a partition to its shard's journal: pushes batches, handles the journal's
//! notifications, and drains the backlog.
//!
//! A drain copies the backlog to the segment through the appender, syncs the segment and stores the
//! durable mark. Appends continue meanwhile.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use corelog_io::task::{boxed, then};
use corelog_io::{Clock, IoError, Platform, Spawn};

use super::Inner;
use super::driver::PoisonOnPanic;
use crate::appender::Appender;
use crate::batch::{Ack, AppendResponder};
use crate::canary::{self, Canary};
use crate::condition::Condition;
use crate::error::AppendError;
use crate::journal::backlog::{Backlog, BacklogEntry};
use crate::journal::{
    BatchArrival, BatchOffer, BatchOfferDecision, BatchOwner, CheaperPath, FlushUrgency, Journal,
    JournaledPartition, StampedBatch,
};
use crate::signal::Promise;

/// A backlog of this many bytes is drained, however empty the journal is. Each drain delays a few
/// appends with its syncs. At 1 MiB, that is more than 1 % of the appends of 12 kB.
const DRAIN_THRESHOLD_BACKLOG_BYTES: usize = 8 << 20;
/// The first and the longest delay before a failed drain is retried. The delay doubles after each
/// failure.
const MIN_AND_MAX_RETRY_DELAY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];

/// The rest of a replay, for a partition that is being opened.
pub(super) struct PendingReplay {
    /// The journaled batches that follow the batches in the segments.
    pub(super) entries: Vec<BacklogEntry>,
    /// The offset at which the whole replay ends.
    pub(super) end_offset: u64,
}

/// A partition's handle to the journal, with its backlog and the state of its drains.
pub(super) struct JournalLink<P: Platform> {
    pub(super) journal: Journal<P>,
    pub(super) backlog: Rc<RefCell<Backlog>>,
    incarnation: u64,
    /// The arrival time of the batch that began this partition's last segment write, as estimated
    /// by [`Journal::record_batch`]. `cheaper_path` is that function's last result.
    last_segment_write_us: Cell<u64>,
    cheaper_path: Cell<CheaperPath>,
    /// The replay is complete when the stored mark reaches this offset. `None` if no replay is in
    /// progress.
    replay_end_offset: Cell<Option<u64>>,
    running_drains: Cell<usize>,
    /// The delay of the scheduled retry of a drain, if there is one.
    retry_delay: Cell<Option<Duration>>,
}

impl<P: Platform> JournalLink<P> {
    pub(super) fn new(
        journal: Journal<P>,
        incarnation: u64,
        replay: Option<PendingReplay>,
    ) -> Self {
        let (entries, replay_end) = replay.map(|it| (it.entries, it.end_offset)).unzip();
        JournalLink {
            journal,
            backlog: Rc::new(RefCell::new(Backlog::new(entries.unwrap_or_default()))),
            incarnation,
            last_segment_write_us: Cell::new(0),
            cheaper_path: Cell::new(CheaperPath::Segment),
            replay_end_offset: Cell::new(replay_end),
            running_drains: Cell::new(0),
            retry_delay: Cell::new(None),
        }
    }

    pub(super) fn attach_to_appender<A>(&self, appender: &mut Appender<P::Disk, A>) {
        let is_replay = self.replay_end_offset.get().is_some();
        appender.attach_journal(self.journal.progress(), Rc::clone(&self.backlog), is_replay);
    }

    pub(super) fn record_arrival(&self, batch: BatchArrival) {
        let mut write_us = self.last_segment_write_us.get();
        self.cheaper_path.set(self.journal.record_batch(batch, &mut write_us));
        self.last_segment_write_us.set(write_us);
    }

    pub(super) fn offer_batch(&self, offer: BatchOffer<'_>) -> BatchOfferDecision {
        self.journal.offer_batch(offer, self.cheaper_path.get())
    }

    pub(super) fn is_draining(&self) -> bool {
        self.running_drains.get() > 0
    }
}

/// Counts a drain until it ends or its future is dropped.
struct DrainGuard<P: Platform, A: AppendResponder>(Rc<Inner<P, A>>);

impl<P: Platform, A: AppendResponder> DrainGuard<P, A> {
    fn begin(inner: &Rc<Inner<P, A>>) -> Self {
        inner.journal_link().running_drains.update(|count| count + 1);
        DrainGuard(Rc::clone(inner))
    }
}

impl<P: Platform, A: AppendResponder> Drop for DrainGuard<P, A> {
    fn drop(&mut self) {
        self.0.journal_link().running_drains.update(|count| count - 1);
    }
}

impl<P: Platform, A: AppendResponder> JournaledPartition for Inner<P, A> {
    fn on_journal_progress(self: Rc<Self>, level: Ack, end_offset: u64) {
        let panic_guard = PoisonOnPanic::new(self, |_| {});
        let inner = &panic_guard.inner;
        inner.update_appender(|appender| appender.on_journal_progress(level, end_offset));
        inner.send_journaled_acks();
    }

    fn on_journal_failure(self: Rc<Self>, end_offset: u64, error: &IoError) {
        if self.view.status.has_condition(Condition::Closed) {
            return;
        }
        if end_offset <= self.appender.borrow().watermarks().durable() {
            // The partition's batches are already durable, so it is not poisoned. Report that as
            // progress: a flush waits for all records in the journal, including other partitions'
            // records, and would otherwise never complete.
            return self.on_journal_progress(Ack::Durable, end_offset);
        }
        self.poison(error.duplicate());
        PoisonOnPanic::new(self, |_| {}).inner.run_driver();
    }

    fn on_journal_space_available(self: Rc<Self>) {
        PoisonOnPanic::new(self, |_| {})
            .inner
            .update_appender_and_run_driver(Appender::on_journal_space_available);
    }

    fn drain(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        let panic_guard = PoisonOnPanic::new(self, |_| {});
        boxed(async move {
            let _ = drain(&panic_guard.inner).await;
        })
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    pub(super) fn journal_link(&self) -> &JournalLink<P> {
        self.journal_link.as_ref().expect("the partition has a journal")
    }

    pub(super) fn weak_ref_for_journal(self: &Rc<Self>) -> Weak<dyn JournaledPartition> {
        Rc::<Self>::downgrade(self)
    }

    /// Hands a stamped batch to the journal.
    pub(super) fn push_to_journal(self: &Rc<Self>, batch: StampedBatch, urgency: FlushUrgency) {
        let link = self.journal_link();
        let uncopied = self.appender.borrow().undrained_bytes();
        let owner = BatchOwner {
            incarnation: link.incarnation,
            backlog: &link.backlog,
            partition: self.weak_ref_for_journal(),
        };
        link.journal.push(owner, batch, urgency);
        if uncopied >= DRAIN_THRESHOLD_BACKLOG_BYTES && !link.is_draining() {
            self.spawn_drain();
        }
    }

    /// After a flush, drains the backlog to the segment, so that programs that read the segment
    /// files see its batches. This is used only if the journal is enabled on demand. If the drain
    /// fails, the batches stay in the journal, where they already have the requested durability.
    pub(super) async fn drain_after_flush(self: Rc<Self>) {
        // Bypass the journal for a while. Otherwise a producer that flushes often would pay for a
        // drain each time.
        self.update_appender(|appender| {
            appender.bypass_journal(self.shared.platform().clock().now_us())
        });
        if self.journal_link().backlog.borrow().end_offset()
            > self.appender.borrow().written_end().next_offset
        {
            // The flush waits for the segment's sync, but not for the index and the mark to be
            // stored.
            let (promise, synced) = Promise::new();
            self.update_appender(|appender| appender.begin_drain(promise));
            self.spawn_drain();
            synced.await;
        }
    }

    pub(super) fn spawn_drain(self: &Rc<Self>) {
        self.spawn(then(drain(self), drop));
    }

    /// Releases the journaled batches below the stored mark, which is now at `next_offset`.
    pub(super) fn release_journaled_batches(&self, next_offset: u64) {
        let Some(link) = &self.journal_link else { return };
        let incarnation = self.view.location.incarnation;
        // After a fault, the replay does not count as complete, so that the journal keeps its
        // batches. Those that could not be replayed may not have been copied to quarantine yet.
        let has_no_fault = self.appender.borrow().fault().is_none();
        let is_replayed =
            link.replay_end_offset.get().is_some_and(|end| end <= next_offset && has_no_fault);
        match link.replay_end_offset.get() {
            None => link.journal.release_drained_batches(incarnation, next_offset),
            Some(_) if is_replayed => {
                link.replay_end_offset.set(None);
                link.journal.forget(incarnation);
            }
            Some(_) => {}
        }
        self.update_appender(|appender| appender.on_durable_mark_stored(next_offset, is_replayed));
    }

    /// Schedules another drain, without keeping the partition alive.
    fn schedule_drain_retry(self: &Rc<Self>, after: Duration) {
        if self.journal_link().retry_delay.replace(Some(after)).is_some() {
            return;
        }
        let platform = self.shared.platform();
        let sleep = platform.clock().sleep(after);
        let weak = Rc::downgrade(self);
        platform.spawn().spawn(async move {
            sleep.await;
            let Some(inner) = weak.upgrade() else { return };
            inner.journal_link().retry_delay.set(None);
            inner.spawn(then(
                drain_with_retry_delay(&inner, MIN_AND_MAX_RETRY_DELAY[1].min(2 * after)),
                drop,
            ));
        });
    }
}

/// Drains all batches appended so far, and stores a durable mark that covers them. The drain is
/// queued when this is called, not when the future is polled. A failure is retried until the
/// partition is closed or poisoned.
///
/// # Errors
/// The batches are not durable in the segment. A failure to store the mark is not an error.
pub(super) fn drain<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
) -> impl Future<Output = Result<(), AppendError>> + use<P, A> {
    drain_with_retry_delay(inner, MIN_AND_MAX_RETRY_DELAY[0])
}

fn drain_with_retry_delay<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
    retry_after: Duration,
) -> impl Future<Output = Result<(), AppendError>> + use<P, A> {
    let inner = Rc::clone(inner);
    let (promise, done) = Promise::new();
    let draining = DrainGuard::begin(&inner);
    let end = inner.appender.borrow().watermarks().appended();
    inner.update_appender(|appender| appender.begin_drain(promise));
    async move {
        inner.run_driver();
        if canary::is_active(Canary::UnsyncedDrain) {
            let copied = inner.appender.borrow().appended_end().next_offset;
            inner.release_journaled_batches(copied);
        }
        let result = done.await.unwrap_or(Err(AppendError::Closed));
        if result.is_ok() {
            boxed(inner.checkpoint_after_drain()).await;
        }
        drop(draining);
        let stored = inner.files.checkpoints.stored_mark();
        let is_over = matches!(result, Err(AppendError::Closed | AppendError::Poisoned(_)));
        if stored.next_offset < end && !is_over {
            inner.schedule_drain_retry(retry_after);
        }
        // Syncs that completed during the drain did not schedule a checkpoint, so schedule one now.
        if inner.appender.borrow().durable_end() != stored && !is_over {
            inner.schedule_checkpoint();
        }
        result
    }
}
