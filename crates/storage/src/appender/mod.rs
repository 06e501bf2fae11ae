//! The appender: a state machine that stamps batches, copies them into the tail, and says what the
//! disk must do next. It does no I/O itself and never awaits.
//!
//! What an answer promises: `Appended` - the batch has its offset and readers see it; `Written` -
//! every byte up to and with the batch is in the device; `Durable` - a sync that began after that
//! has returned. Batches are stamped in the order of the calls, and an answer of a later batch never
//! says more than the earlier ones have.
//!
//! When bytes leave: a full window at once, next to others in flight; the partial rest only when
//! nothing is in flight and someone waits for it, a threshold was reached, `flush_after` has passed,
//! or another partition waits for the handle. So while a write is out, what arrives gathers, and one
//! write then answers all of it. Only the end of a lone awaited batch is written beside its beginning.
//! Every write also waits for the shard's scheduler (`scheduling`).
//! `sizing` says how long a window is, `regroup` when that write waits a turn for more.

mod completion;
mod draining;
mod handle;
mod journaling;
mod placing;
mod prealloc;
mod regroup;
mod routing;
mod scheduling;
mod sizing;
mod states;
mod sync_ahead;
mod syncing;
mod tail;
pub(crate) mod waiting;
mod writes;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, Mark};
use corelog_io::Disk;

use self::journaling::Journaling;
use self::prealloc::Space;
use self::regroup::Regroup;
use self::routing::Route;
pub(crate) use self::scheduling::Scheduling;
use self::sizing::Sizing;
use self::states::{Lifecycle, Roll, RollEvent};
use self::sync_ahead::SyncAhead;
use self::tail::Tail;
use self::waiting::{Pending, Ready, Waiter, Waiting};
use self::writes::Writes;
use crate::batch::Ack;
use crate::canary::{self, Canary};
use crate::config::{LogConfig, SharedLimits};
use crate::error::{AppendError, Fault};
use crate::journal::{Offer, Stamped, Urgency};
use crate::resources::scheduler::Request;
use crate::resources::tail_cache::{BatchPlace, Chunk, Memory};
use crate::segment::index::SparseIndex;
use crate::stats::Tally;
use crate::watermarks::Watermarks;

/// What the partition must do for its appender.
pub(crate) enum Action<S> {
    /// Write `bytes` at `at` of the active file, then [`Appender::wrote`].
    Write { id: u64, bytes: S, at: u64, request: Request },
    /// Open the active file again, then [`Appender::file_opened`] or [`Appender::no_file`].
    OpenFile,
    /// Sync the active file, then [`Appender::synced`].
    Sync(Mark),
    /// Allocate the active file up to this length, then [`Appender::allocated`].
    Allocate(u64),
    /// Nothing is in flight: seal the active segment and begin the next.
    Seal,
    /// Nothing is in flight and nothing comes: close the files.
    Close,
    /// Give the answers, let the tasks run that they wake, then [`Appender::regrouped`].
    Regroup,
    /// Come back after `flush_after`: [`Appender::flush_due`].
    FlushTimer { is_awaited: bool },
    /// No buffer, no timestamp, or backpressure: try again shortly ([`Appender::retry`]).
    Retry,
    /// Push this batch into the journal, before anything else.
    Journal(Stamped, Urgency),
    /// Have the journal bring the batches below this offset to this level, then
    /// [`Appender::journal_reached`].
    FlushJournal(Ack, u64),
    /// The journal has no room: [`Appender::journal_admitted`] when it has.
    AwaitJournal,
    /// Drain the backlog.
    Drain,
}

/// What the appender is lent for one step.
pub(crate) struct Lent<'a, D: Disk> {
    pub(crate) alloc: &'a dyn Fn(usize) -> Option<D::Buf>,
    pub(crate) memory: &'a RefCell<Memory<D::Bytes>>,
    pub(crate) index: &'a RefCell<SparseIndex>,
    /// Asked only for a stamp: most steps need no time.
    pub(crate) now_us: &'a dyn Fn() -> u64,
    pub(crate) ceiling_us: u64,
    /// No batch below this offset is ever truncated.
    pub(crate) visible: u64,
    pub(crate) scheduler: &'a dyn Scheduling,
    /// The active file is open.
    pub(crate) has_file: bool,
    /// Asks the journal to take a small batch: see `Journal::offer`.
    pub(crate) offer: &'a dyn Fn(u64, bool, &mut u64) -> Offer,
}

/// A stamped batch that is being copied.
struct Current<A> {
    header: [u8; BATCH_HEADER_LEN],
    bytes: Bytes,
    copied: usize,
    place: BatchPlace,
    /// `None` for a batch of the backlog.
    waiter: Option<(Ack, A)>,
}

/// Which background step is under way; each at most once.
#[derive(Default)]
struct Busy {
    allocating: bool,
    syncing: bool,
    flush_timer: bool,
    retrying: bool,
    opening: bool,
    parking: bool,
}

/// A journaled append uses only the fields up to `journaling`, which are together for the CPU's cache.
#[repr(C)]
pub(crate) struct Appender<D: Disk, A> {
    partition_id: u32,
    config: Rc<LogConfig>,
    /// With a journal, `written` and `durable` may lag: [`Appender::watermarks`] does not.
    watermarks: Watermarks,
    /// New timestamps are above this, even if the batches that had it were lost or truncated.
    floor_us: u64,
    /// The latest timestamp of a batch that a repair has brought.
    repaired_us: u64,
    tally: Tally,
    fault: Option<Arc<Fault>>,
    pub(crate) ready: VecDeque<Ready<A>>,
    appended: Mark,
    journaling: Option<Journaling<A>>,
    sizing: Sizing,
    regroup: Regroup,
    pending: VecDeque<Pending<A>>,
    pending_bytes: usize,
    current: Option<Current<A>>,
    tail: Tail<D::Buf>,
    writes: Writes<D::Bytes>,
    waiting: Waiting<A>,
    /// Ends of appended batches that are not written yet; of a drain, only the last in each window.
    ends: VecDeque<Mark>,
    written: Mark,
    durable: Mark,
    space: Space,
    sync_ahead: SyncAhead,
    busy: Busy,
    /// Messages in the tail that no write covers.
    unsent_messages: u64,
    flush_now: bool,
    roll: Roll,
    lifecycle: Lifecycle,
}

/// What an attempt to place or copy came to.
enum Step<S> {
    Moved,
    Blocked,
    Do(Action<S>),
}

impl<D: Disk, A> Appender<D, A> {
    pub(crate) fn new(
        partition_id: u32,
        config: Rc<LogConfig>,
        limits: &SharedLimits,
        tally: Tally,
        start: u64,
        end: Mark,
        last_block: &[u8],
    ) -> Self {
        Appender {
            partition_id,
            sizing: Sizing::new(limits.write_bytes, config.flush_after),
            regroup: Regroup::Resting(0),
            pending: VecDeque::new(),
            pending_bytes: 0,
            current: None,
            tail: Tail::new(end.position, last_block),
            writes: Writes::new(limits.writes_in_flight),
            waiting: Waiting::new(),
            ends: VecDeque::new(),
            appended: end,
            written: end,
            durable: end,
            watermarks: Watermarks::new(start, end.next_offset),
            floor_us: 0,
            repaired_us: 0,
            space: Space::new(end.position, &config),
            sync_ahead: SyncAhead::default(),
            config,
            busy: Busy::default(),
            unsent_messages: 0,
            flush_now: false,
            roll: Roll::Open,
            lifecycle: Lifecycle::Open,
            fault: None,
            ready: VecDeque::new(),
            tally,
            journaling: None,
        }
    }

    /// This new appender, with a log that is known to be durable only up to `mark`.
    pub(crate) fn durable_to(mut self, mark: Mark) -> Self {
        let (start, end) = (self.watermarks.start(), self.written.next_offset);
        self.watermarks = Watermarks::new(start, mark.next_offset.max(start));
        self.watermarks.set_appended(end);
        self.watermarks.set_written(end);
        self.durable = mark;
        self
    }

    /// This new appender, issuing only timestamps above `floor_us`.
    pub(crate) fn stamping_after(self, floor_us: u64) -> Self {
        Appender { floor_us, ..self }
    }

    /// The log's first offset.
    pub(crate) fn start(&self) -> u64 {
        self.watermarks.start()
    }

    pub(crate) fn durable(&self) -> Mark {
        self.durable
    }

    pub(crate) fn written(&self) -> Mark {
        self.written
    }

    pub(crate) fn appended(&self) -> Mark {
        self.appended
    }

    pub(crate) fn tail(&self) -> &Tail<D::Buf> {
        &self.tail
    }

    pub(crate) fn writes_in_flight(&self) -> usize {
        self.writes.in_flight()
    }

    pub(crate) fn waiting_appends(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn fault(&self) -> Option<&Arc<Fault>> {
        self.fault.as_ref()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lifecycle == Lifecycle::Closed
    }

    pub(crate) fn wants_zeros(&self) -> bool {
        self.space.wants_zeros() && self.uncopied() == 0 && !self.ends_in_journal()
    }

    /// Bytes of the active file that are allocated.
    pub(crate) fn reserved(&self) -> u64 {
        self.space.reserved()
    }

    /// Where polls may end: what a power cut would take back is not shown on an `enforce_fsync`
    /// topic, and after a fault only what the device has.
    pub(crate) fn readable_end(&self) -> u64 {
        match (self.config.enforce_fsync, &self.fault) {
            (true, _) => self.watermarks.durable(),
            (false, Some(_)) => self.watermarks().written(),
            (false, None) => self.watermarks.appended(),
        }
    }

    /// Takes work at its place in the order, or refuses it at once.
    pub(crate) fn push(&mut self, work: Pending<A>) {
        self.end_shortcut();
        match (self.refusal(), work) {
            // A poisoned partition still closes: its handles go back.
            (Some(_), Pending::Close) => self.lifecycle.advance(Lifecycle::Closing),
            (Some(error), work) => self.ready.extend(work.failed(error)),
            (None, Pending::Close) => {
                self.lifecycle.advance(Lifecycle::Closing);
                self.forget_failure();
                self.pending.push_back(Pending::Close);
            }
            (None, work) => {
                if let Pending::Append { batch, .. } = &work {
                    self.pending_bytes += batch.len();
                    self.regroup.came();
                }
                self.pending.push_back(work);
            }
        }
    }

    pub(crate) fn is_rolling(&self) -> bool {
        (self.roll.blocks() || self.roll.is_in_flight()) && self.refusal().is_none()
    }

    /// Seals the active segment before it is full, unless it is empty.
    pub(crate) fn roll_early(&mut self) {
        if self.appended.position > 0 && self.refusal().is_none() && !self.roll.is_in_flight() {
            self.roll.apply(RollEvent::Requested);
        }
    }

    /// Refuses work, with `why` where nothing else speaks against it.
    pub(crate) fn refuse(&mut self, work: Pending<A>, why: AppendError) {
        let error = self.refusal().unwrap_or(why);
        self.ready.extend(work.failed(error));
    }

    fn refusal(&self) -> Option<AppendError> {
        match &self.fault {
            Some(fault) => Some(AppendError::Poisoned(Arc::clone(fault))),
            None if !self.lifecycle.is_open() => Some(AppendError::Closed),
            None => None,
        }
    }

    /// The next thing to do; `None` where only a completion or a new call can move it on.
    pub(crate) fn next(&mut self, lent: &Lent<'_, D>) -> Option<Action<D::Bytes>> {
        loop {
            if self.fault.is_some() {
                return self.close_if_quiet();
            }
            if let Some(index) = self.writes.ready()
                && let Some(request) = self.admit_write(lent, self.writes.range(index))
            {
                let (id, bytes, at) = self.writes.dispatch(index);
                return Some(Action::Write { id, bytes, at, request });
            }
            match self.advance(lent) {
                Step::Moved => continue,
                Step::Do(action) => return Some(action),
                Step::Blocked => {}
            }
            if self.regroup.begin() {
                return Some(Action::Regroup);
            }
            if self.partial_is_due()
                && self.admit_write(lent, self.tail.sent()..self.tail.end()).is_some()
            {
                self.cut(lent.memory);
                self.flush_now = false;
                continue;
            }
            if self.sync_is_due(lent.has_file) {
                if !lent.has_file {
                    return self.open_file();
                }
                self.busy.syncing = true;
                self.sync_ahead.began(self.tail.end(), self.segment_left());
                return Some(Action::Sync(self.written));
            }
            if self.roll == Roll::Due && self.is_quiet() {
                if !lent.has_file {
                    return self.open_file();
                }
                self.roll.apply(RollEvent::SealBegan);
                return Some(Action::Seal);
            }
            self.flush_now &= self.tail.is_dirty();
            if self.tail.is_dirty() && !self.busy.flush_timer && !self.flush_now {
                self.busy.flush_timer = true;
                return Some(Action::FlushTimer { is_awaited: !self.waiting.is_empty() });
            }
            if !self.tail.is_dirty() && self.current.is_none() {
                self.tail.release();
            }
            return self.close_if_quiet();
        }
    }

    /// Copies what is stamped, or stamps what is next.
    fn advance(&mut self, lent: &Lent<'_, D>) -> Step<D::Bytes> {
        if self.current.as_ref().is_some_and(|current| current.waiter.is_some()) {
            return self.copy(lent);
        }
        self.check_condition();
        // The journal takes batches while a drain or a roll is under way.
        let is_direct = match self.route(lent) {
            Route::Taken(step) => return step,
            route => matches!(route, Route::Direct),
        };
        if self.current.is_some() {
            return self.copy(lent);
        }
        if self.roll.blocks() {
            return Step::Blocked;
        }
        if let Some(step) = self.drain(lent) {
            return step;
        }
        match self.pending.front().filter(|_| is_direct) {
            None | Some(Pending::Close) if !lent.has_file => Step::Blocked,
            None | Some(Pending::Close) => self.allocate_ahead(),
            Some(Pending::Flush { .. }) => {
                if let Some(Pending::Flush { ack, waiter }) = self.pending.pop_front() {
                    self.wait(self.raise(ack), waiter);
                }
                Step::Moved
            }
            Some(Pending::Append { .. }) if !lent.has_file => {
                self.open_file().map_or(Step::Blocked, Step::Do)
            }
            Some(Pending::Append { batch, .. }) => {
                let (len, count) = (batch.len() as u64, batch.message_count());
                let continues = |header| self.continues(header, self.appended.next_offset);
                match batch.kept_header().map(continues).transpose() {
                    Ok(kept_us) => self.place(lent, len, count, kept_us),
                    Err(error) => {
                        self.refuse_front(error);
                        Step::Moved
                    }
                }
            }
        }
    }

    /// Ends a step of [`Busy`]. After a panic, its guard may already have ended it.
    #[track_caller]
    fn end_step(&mut self, step: fn(&mut Busy) -> &mut bool) {
        let has_failed = self.fault.is_some() || std::thread::panicking();
        assert!(std::mem::take(step(&mut self.busy)) || has_failed, "the step was not in flight");
    }

    fn raise(&self, ack: Ack) -> Ack {
        if self.config.enforce_fsync { Ack::Durable } else { ack }
    }

    fn wait(&mut self, ack: Ack, waiter: Waiter<A>) {
        let end = self.appended.next_offset;
        let reached = match ack {
            Ack::Appended => true,
            _ if canary::is(Canary::EarlyAck) => true,
            Ack::Written => end <= self.written.next_offset,
            Ack::Durable => end <= self.durable.next_offset,
        };
        if reached {
            self.ready.push_back(waiter.fine());
        } else {
            self.waiting.push(ack, end, waiter);
        }
    }

    fn refuse_front(&mut self, error: AppendError) {
        if let Some(work) = self.pending.pop_front() {
            if let Pending::Append { batch, .. } = &work {
                self.pending_bytes -= batch.len();
            }
            self.ready.extend(work.failed(error));
        }
    }

    fn retry_later(&mut self) -> Step<D::Bytes> {
        if self.busy.retrying {
            return Step::Blocked;
        }
        self.busy.retrying = true;
        Step::Do(Action::Retry)
    }

    fn allocate_ahead(&mut self) -> Step<D::Bytes> {
        let Some(to) = self.space.ahead(self.tail.end()) else { return Step::Blocked };
        // No append waits for a drain's allocation.
        if self.busy.allocating || !self.lifecycle.is_open() || self.ends_in_journal() {
            return Step::Blocked;
        }
        self.busy.allocating = true;
        Step::Do(Action::Allocate(to))
    }

    fn partial_is_due(&self) -> bool {
        // The end of a lone batch need not wait for its beginning.
        let is_lone = self.ends.len() == 1
            && self.current.is_none()
            && self.pending.is_empty()
            && !self.waiting.is_empty();
        if !self.tail.is_dirty() || !(self.writes.is_empty() || is_lone) || self.regroup.holds() {
            return false;
        }
        let unsent_bytes = self.tail.end() - self.tail.sent();
        // A request that waits for more than `written` waits for the tail.
        self.waiting.wanted() > self.written.next_offset
            || self.flush_now
            || self.awaits_sync()
            || self.roll.blocks()
            || !self.lifecycle.is_open()
            || self.unsent_messages >= u64::from(self.config.messages_required_to_save)
            || unsent_bytes >= self.config.size_of_messages_required_to_save
    }

    /// Nothing to copy, nothing on its way: the active file is still.
    fn is_quiet(&self) -> bool {
        let busy = &self.busy;
        // After a fault nothing more is sent: what is queued stays there.
        let written = match self.fault {
            Some(_) => self.writes.in_flight() == 0,
            None => self.writes.is_empty() && !self.tail.is_dirty(),
        };
        let handle = busy.opening || busy.parking;
        let busy = handle || busy.allocating || busy.syncing || self.roll.is_in_flight();
        self.current.is_none() && written && !busy
    }

    fn close_if_quiet(&mut self) -> Option<Action<D::Bytes>> {
        let drained = match self.pending.front() {
            None => self.fault.is_some(),
            Some(work) => matches!(work, Pending::Close),
        };
        if self.lifecycle != Lifecycle::Closing
            || !drained
            || !self.is_quiet()
            || !self.is_backlog_settled()
        {
            return None;
        }
        self.pending.clear();
        self.lifecycle.advance(Lifecycle::Closed);
        Some(Action::Close)
    }

    /// Moves the tail's new bytes to the write queue and to the memory that readers use.
    fn cut(&mut self, memory: &RefCell<Memory<D::Bytes>>) {
        let was_full = self.tail.is_full();
        let Some(cut) = self.tail.cut() else { return };
        let (start, from, end, held) = (cut.start, cut.from, cut.end, cut.held);
        self.sizing.cut(end - from, held, was_full);
        let chunk = Chunk { bytes: cut.bytes.clone(), start, from, end, held, charge: None };
        memory.borrow_mut().push_chunk(chunk);
        // What stands in front of the new bytes was copied out of the block before.
        self.tally.add(|c| &c.bytes_carried, from - start);
        self.unsent_messages = 0;
        self.writes.push(cut);
    }
}

#[cfg(test)]
mod tests {
    use corelog_io::sim::SimDisk;

    use super::*;

    #[test]
    #[should_panic(expected = "the step was not in flight")]
    fn a_completion_without_its_step_is_a_bug() {
        let end = Mark { segment: 0, position: 0, next_offset: 0, last_timestamp: 0 };
        let (limits, tally) = (SharedLimits::default(), Tally::beside(&Rc::default()));
        Appender::<SimDisk, ()>::new(0, Rc::default(), &limits, tally, 0, end, &[]).synced(None);
    }
}
