//! A partition's segment writes, and backpressure on appends that do not wait for them.
//!
//! The partition waits, not the write, so whatever it receives meanwhile joins that write. Only the bytes of
//! partitions that wait here count as buffered, so a hung file holds back no other partition's appends.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};

use corelog_io::{Platform, Spawn};

use super::estimate::BUDGET_INITIAL;
use super::request::{LANES, OPERATION_BYTES};
use super::{IoClass, REQUEST_BYTES_MIN, Request, Ticket, Waiter};
use crate::resources::Shared;

/// Budgets that may be buffered: about 50 ms of the device's time.
const BUFFERED_BUDGETS: usize = 10;
/// Many partitions need more to fill their writes, up to about a second and this many bytes.
const BUFFERED_BUDGETS_MAX: usize = 200;
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// What a partition waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// To write, in this lane.
    Write(usize),
    /// To buffer one more batch.
    Append,
}

impl Turn {
    fn bit(self) -> u16 {
        match self {
            Turn::Write(lane) => 1 << lane,
            Turn::Append => 1 << LANES,
        }
    }
}

/// A partition, as the scheduler sees it.
pub(crate) trait Writer {
    fn state(&self) -> &WriterState;
    /// Tries again what was refused.
    fn resume(self: Rc<Self>);
}

/// Sums over the partitions that wait with buffered writes.
#[derive(Default)]
pub(super) struct Buffered {
    bytes: Cell<usize>,
    writers: Cell<usize>,
    /// As `bytes`, for writes of any class.
    unwritten: Cell<usize>,
    /// Bytes that are admitted although too much is buffered: a part of each write, so that producers slow
    /// down instead of stopping.
    credit: Cell<isize>,
}

/// One partition's place in the scheduler.
pub(crate) struct WriterState {
    /// The turns that it waits for, as bits. Its class may change while it waits.
    awaited: Cell<u16>,
    granted: Cell<Option<Turn>>,
    /// The length of the write that waits.
    pub(super) next_bytes: Cell<usize>,
    /// Its parts of `all`.
    bytes: Cell<usize>,
    unwritten: Cell<usize>,
    all: Rc<Buffered>,
}

impl WriterState {
    fn set_waiting(&self, unwritten: usize, is_buffered: bool) {
        self.all.unwritten.update(|all| all + unwritten - self.unwritten.replace(unwritten));
        let bytes = if is_buffered { unwritten } else { 0 };
        let before = self.bytes.replace(bytes);
        self.all.bytes.update(|all| all + bytes - before);
        self.all.writers.update(|all| all + usize::from(bytes > 0) - usize::from(before > 0));
    }

    /// False if it already waits for `turn`.
    fn begin_waiting(&self, turn: Turn) -> bool {
        self.awaited.replace(self.awaited.get() | turn.bit()) & turn.bit() == 0
    }
}

impl Drop for WriterState {
    fn drop(&mut self) {
        self.set_waiting(0, false);
    }
}

pub(super) fn resume(writer: &Weak<dyn Writer>, turn: Turn) {
    let Some(writer) = writer.upgrade() else { return };
    let state = writer.state();
    state.awaited.update(|turns| turns & !turn.bit());
    state.granted.set(Some(turn));
    if turn != Turn::Append {
        state.set_waiting(0, false);
    }
    // A partition that panics poisons itself, and must not fail the request that has just completed.
    let _ = catch_unwind(AssertUnwindSafe(|| Rc::clone(&writer).resume()));
    state.granted.set(None);
}

impl<P: Platform> Shared<P> {
    pub(crate) fn new_writer(&self) -> WriterState {
        WriterState {
            awaited: Cell::new(0),
            granted: Cell::new(None),
            next_bytes: Cell::new(0),
            bytes: Cell::new(0),
            unwritten: Cell::new(0),
            all: Rc::clone(&self.scheduler.buffered),
        }
    }

    /// True if `writer` may start `request` now. Otherwise it must call [`Shared::await_write`].
    pub(crate) fn may_write(&self, writer: &WriterState, request: Request) -> bool {
        matches!(writer.granted.get(), Some(Turn::Write(_)))
            || self.scheduler.queue.borrow_mut().admit(request, self.monotonic_us())
    }

    /// Resumes `writer`, which has `unwritten` bytes, when it may write. False if it was already waiting.
    pub(crate) fn await_write<W: Writer + 'static>(
        &self,
        writer: &Rc<W>,
        request: Request,
        unwritten: usize,
    ) -> bool {
        writer.state().set_waiting(unwritten, request.class == IoClass::Buffered);
        writer.state().next_bytes.set(request.bytes);
        let is_new = writer.state().begin_waiting(Turn::Write(request.lane()));
        if is_new {
            self.enqueue(request, false, Waiter::Writer(Rc::<W>::downgrade(writer)));
        }
        is_new
    }

    /// Counts the write that [`Shared::may_write`] has allowed.
    pub(crate) fn start_write(&self, writer: &WriterState, request: Request) -> Ticket<P> {
        let lane = match writer.granted.get() {
            Some(Turn::Write(lane)) => lane,
            _ => request.lane(),
        };
        writer.granted.update(|turn| turn.filter(|turn| *turn == Turn::Append));
        writer.set_waiting(0, false);
        if request.class == IoClass::Buffered {
            writer.all.credit.update(|credit| credit.min(0) + 3 * request.bytes as isize / 4);
        }
        self.scheduler.wrote_in.set(Some(self.platform().spawn().turns()));
        self.start(request, lane, self.monotonic_us())
    }

    /// True if a partition may have `bytes` in write buffers. The shard's devices share the buffers, and a
    /// slow one must not take them all.
    pub(crate) fn may_hold(&self, bytes: usize) -> bool {
        let held =
            self.scheduler.buffered.unwritten.get() + self.scheduler.queue.borrow().segment_bytes;
        bytes <= OPERATION_BYTES
            || held < BUFFERED_BYTES_MAX
            || self.inner.schedulers.borrow().len() == 1
    }

    /// True if a segment write has started that the kernel may not have seen yet.
    pub(crate) fn has_just_sent(&self) -> bool {
        self.scheduler.wrote_in.get() == Some(self.platform().spawn().turns())
    }

    /// True while requests wait for a device so slow that a copy costs less than another write.
    pub(crate) fn is_congested(&self) -> bool {
        !self.scheduler.queue.borrow().is_empty() && self.base_budget() < BUDGET_INITIAL
    }

    /// True if `writer` may acknowledge one more batch before writing it. Otherwise it is resumed when it may.
    pub(crate) fn may_buffer<W: Writer + 'static>(&self, writer: &Rc<W>, bytes: usize) -> bool {
        let (state, mut held) = (writer.state(), self.scheduler.held.borrow_mut());
        if state.granted.get() == Some(Turn::Append) {
            state.granted.set(None);
            if self.is_backed_up() {
                state.all.credit.update(|credit| credit - bytes as isize);
            }
            return true;
        }
        let is_free = held.is_empty() && !self.is_backed_up();
        if !is_free && state.begin_waiting(Turn::Append) {
            held.push_back(Rc::<W>::downgrade(writer));
        }
        is_free
    }

    /// Bytes that one sequential writer may have acknowledged and not written.
    pub(crate) fn buffer_bytes(&self) -> usize {
        (BUFFERED_BUDGETS * self.share()).max(REQUEST_BYTES_MIN)
    }

    fn is_backed_up(&self) -> bool {
        let buffered = &self.scheduler.buffered;
        let (bytes, writers) = (buffered.bytes.get(), buffered.writers.get());
        let useful = self.buffer_bytes().max(writers * REQUEST_BYTES_MIN / 2);
        bytes > useful.min(BUFFERED_BYTES_MAX)
            || bytes + writers * OPERATION_BYTES > BUFFERED_BUDGETS_MAX * self.share()
            // The least budget overstates a very slow device.
            || self.capacity().requests_per_second.is_some_and(|rate| writers as f64 > rate)
    }

    pub(super) fn next_held(&self) -> Option<Weak<dyn Writer>> {
        let has_credit = self.scheduler.buffered.credit.get() > 0;
        self.scheduler.held.borrow_mut().pop_front_if(|_| has_credit || !self.is_backed_up())
    }
}
