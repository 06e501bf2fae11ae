//! A partition's side of the journal: it pushes batches, hears what became of them, and drains.
//!
//! A drain copies the backlog to the segment through the appender, syncs it and stores the mark. Appends
//! go on meanwhile.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use corelog_io::task::then;
use corelog_io::{Clock, IoError, Platform, Spawn};

use super::Inner;
use super::driver::Watch;
use crate::appender::Appender;
use crate::batch::{Ack, Answer};
use crate::canary::{self, Canary};
use crate::condition::Condition;
use crate::error::AppendError;
use crate::journal::backlog::{Backlog, Entry};
use crate::journal::{Arrival, Journal, Member, Offer, Owner, Stamped, Urgency};
use crate::signal::Promise;

/// A backlog of this many bytes is drained, however empty the journal is.
const BACKLOG_MAX: usize = 1 << 20;
/// The wait after a failed drain doubles from the first to the second.
const RETRY_AFTER: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(8)];

/// A partition's journal and its drains.
pub(super) struct Link<P: Platform> {
    pub(super) journal: Journal<P>,
    pub(super) backlog: Rc<RefCell<Backlog>>,
    incarnation: u64,
    /// The state and the last result of [`Journal::is_cheaper`].
    write_us: Cell<u64>,
    is_cheaper: Cell<bool>,
    /// A replay is settled when the stored mark reaches this offset.
    replay_end: Cell<Option<u64>>,
    drains: Cell<usize>,
    /// The wait of the retry that is scheduled.
    retry: Cell<Option<Duration>>,
}

impl<P: Platform> Link<P> {
    /// `replay` has the journaled batches that continue the segments, and where the whole replay ends.
    pub(super) fn new(
        journal: Journal<P>,
        incarnation: u64,
        replay: Option<(Vec<Entry>, u64)>,
    ) -> Self {
        let (entries, replay_end) = replay.unzip();
        Link {
            journal,
            backlog: Rc::new(RefCell::new(Backlog::new(entries.unwrap_or_default()))),
            incarnation,
            write_us: Cell::new(0),
            is_cheaper: Cell::new(false),
            replay_end: Cell::new(replay_end),
            drains: Cell::new(0),
            retry: Cell::new(None),
        }
    }

    pub(super) fn attach<A>(&self, appender: &mut Appender<P::Disk, A>) {
        let is_replay = self.replay_end.get().is_some();
        appender.use_journal(self.journal.progress(), Rc::clone(&self.backlog), is_replay);
    }

    pub(super) fn count(&self, batch: Arrival) {
        let mut write_us = self.write_us.get();
        self.is_cheaper.set(self.journal.is_cheaper(batch, &mut write_us));
        self.write_us.set(write_us);
    }

    pub(super) fn offer(&self, now_us: u64, is_small: bool, period: &mut u64) -> Offer {
        self.journal.offer(now_us, (is_small, self.is_cheaper.get()), period)
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drains.get() > 0
    }
}

/// Counts a drain until it ends or its future is dropped.
struct Draining<P: Platform, A: Answer>(Rc<Inner<P, A>>);

impl<P: Platform, A: Answer> Draining<P, A> {
    fn begin(inner: &Rc<Inner<P, A>>) -> Self {
        inner.link().drains.update(|count| count + 1);
        Draining(Rc::clone(inner))
    }
}

impl<P: Platform, A: Answer> Drop for Draining<P, A> {
    fn drop(&mut self) {
        self.0.link().drains.update(|count| count - 1);
    }
}

impl<P: Platform, A: Answer> Member for Inner<P, A> {
    fn reached(self: Rc<Self>, level: Ack, end_offset: u64) {
        let watch = Watch::new(self, |_| {});
        let inner = &watch.inner;
        inner.record(|appender| appender.journal_reached(level, end_offset));
        inner.answer_journaled();
    }

    fn failed(self: Rc<Self>, end_offset: u64, error: &IoError) {
        if self.view.status.holds(Condition::Closed) {
            return;
        }
        if end_offset <= self.appender.borrow().watermarks().durable() {
            // A flush waits for the last group, which need not hold its batches.
            return self.reached(Ack::Durable, end_offset);
        }
        self.poison(error.duplicate());
        Watch::new(self, |_| {}).inner.pump();
    }

    fn admitted(self: Rc<Self>) {
        Watch::new(self, |_| {}).inner.drive(Appender::journal_admitted);
    }

    fn drain(self: Rc<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        let watch = Watch::new(self, |_| {});
        Box::pin(async move {
            let _ = drain(&watch.inner).await;
        })
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    pub(super) fn link(&self) -> &Link<P> {
        self.link.as_ref().expect("only an appender with a journal asks for it")
    }

    pub(super) fn member(self: &Rc<Self>) -> Weak<dyn Member> {
        Rc::<Self>::downgrade(self)
    }

    /// Hands a stamped batch to the journal.
    pub(super) fn journal(self: &Rc<Self>, batch: Stamped, urgency: Urgency) {
        let link = self.link();
        let uncopied = self.appender.borrow().uncopied();
        let owner =
            Owner { incarnation: link.incarnation, backlog: &link.backlog, member: self.member() };
        link.journal.push(owner, batch, urgency);
        if uncopied >= BACKLOG_MAX && !link.is_draining() {
            self.drain_apart();
        }
    }

    /// After a flush, brings the batches of an automatic journal to the segment, for programs that read it.
    /// If that fails they stay in the journal, where they have the level that was requested.
    pub(super) async fn drain_flushed(self: Rc<Self>) {
        // A producer that flushes often would pay for a drain each time.
        self.record(|appender| appender.bypass_journal(self.shared.platform().clock().now_us()));
        if self.link().backlog.borrow().end_offset() > self.appender.borrow().written().next_offset
        {
            // The flush does not wait for the index and the mark.
            let (promise, synced) = Promise::new();
            self.record(|appender| appender.begin_drain(promise));
            self.drain_apart();
            synced.await;
        }
    }

    pub(super) fn drain_apart(self: &Rc<Self>) {
        self.spawn(then(drain(self), drop));
    }

    /// Lets the journal go of what is below the mark that is stored, at `next_offset`.
    pub(super) fn mark_stored(&self, next_offset: u64) {
        let Some(link) = &self.link else { return };
        let incarnation = self.view.place.incarnation;
        // After a fault, what could not be replayed may not be in quarantine.
        let is_sound = self.appender.borrow().fault().is_none();
        let is_replayed = link.replay_end.get().is_some_and(|end| end <= next_offset && is_sound);
        match link.replay_end.get() {
            None => link.journal.release(incarnation, next_offset),
            Some(_) if is_replayed => {
                link.replay_end.set(None);
                link.journal.forget(incarnation);
            }
            Some(_) => {}
        }
        self.record(|appender| appender.mark_stored(next_offset, is_replayed));
    }

    /// Schedules another drain, without keeping the partition alive.
    fn retry_drain(self: &Rc<Self>, after: Duration) {
        if self.link().retry.replace(Some(after)).is_some() {
            return;
        }
        let platform = self.shared.platform();
        let (sleep, weak) = (platform.clock().sleep(after), Rc::downgrade(self));
        platform.spawn().spawn(async move {
            sleep.await;
            let Some(inner) = weak.upgrade() else { return };
            inner.link().retry.set(None);
            inner.spawn(then(drain_or_retry(&inner, RETRY_AFTER[1].min(2 * after)), drop));
        });
    }
}

/// Moves everything that is stamped now below the stored mark. Takes its place when called. A failure
/// is retried until the partition is closed or poisoned.
///
/// # Errors
/// The batches are not durable in the segment. A mark that lags is no error.
pub(super) fn drain<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
) -> impl Future<Output = Result<(), AppendError>> + use<P, A> {
    drain_or_retry(inner, RETRY_AFTER[0])
}

fn drain_or_retry<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
    retry_after: Duration,
) -> impl Future<Output = Result<(), AppendError>> + use<P, A> {
    let (inner, (promise, done)) = (Rc::clone(inner), Promise::new());
    let draining = Draining::begin(&inner);
    let end = inner.appender.borrow().watermarks().appended();
    inner.record(|appender| appender.begin_drain(promise));
    async move {
        inner.pump();
        if canary::is(Canary::UnsyncedDrain) {
            let copied = inner.appender.borrow().appended().next_offset;
            inner.mark_stored(copied);
        }
        let result = done.await.unwrap_or(Err(AppendError::Closed));
        if result.is_ok() {
            inner.checkpoint_drain().await;
        }
        drop(draining);
        let stored = inner.files.marks.stored();
        let is_over = matches!(result, Err(AppendError::Closed | AppendError::Poisoned(_)));
        if stored.next_offset < end && !is_over {
            inner.retry_drain(retry_after);
        }
        // Syncs leave the mark to a drain that is under way.
        if inner.appender.borrow().durable() != stored && !is_over {
            inner.durable_moved();
        }
        result
    }
}
