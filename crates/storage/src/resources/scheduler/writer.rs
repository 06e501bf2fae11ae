//! A partition's segment writes, and backpressure on appends that do not wait for them.
//!
//! The partition waits, not the write, so whatever it receives meanwhile joins that write. Only the bytes of
//! partitions that wait here count as buffered, so a hung file holds back no other partition's appends.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};

use corelog_io::{Platform, Spawn};

use super::class::CLASSES;
use super::device::{BUDGET_INITIAL, OPERATION_BYTES};
use super::{IoClass, REQUEST_BYTES_MIN, Request, Ticket, Transfer, Waiter};
use crate::resources::Shared;

/// Budgets that may be buffered: about 50 ms of the device's time.
const BUFFERED_BUDGETS: usize = 10;
/// Many partitions need more to fill their writes, up to about a second and this many bytes.
const BUFFERED_BUDGETS_MAX: usize = 200;
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// What a partition waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Write(IoClass),
    /// To buffer one more batch.
    Append,
}

impl Turn {
    fn bit(self) -> u16 {
        match self {
            Turn::Write(class) => 1 << class as usize,
            Turn::Append => 1 << CLASSES,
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
    /// Bytes that are admitted although too much is buffered: a part of each write, so that producers slow
    /// down instead of stopping.
    credit: Cell<isize>,
}

/// One partition's place in the scheduler.
pub(crate) struct WriterState {
    /// The turns that it waits for, as bits. Its class may change while it waits.
    awaited: Cell<u16>,
    granted: Cell<Option<Turn>>,
    /// Its part of `all`.
    bytes: Cell<usize>,
    all: Rc<Buffered>,
}

impl WriterState {
    fn set_buffered(&self, bytes: usize) {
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
        self.set_buffered(0);
    }
}

pub(super) fn resume(writer: &Weak<dyn Writer>, turn: Turn) {
    let Some(writer) = writer.upgrade() else { return };
    let state = writer.state();
    state.awaited.update(|turns| turns & !turn.bit());
    state.granted.set(Some(turn));
    if turn != Turn::Append {
        state.set_buffered(0);
    }
    // A partition that panics poisons itself, and must not fail the request that has just completed.
    let _ = catch_unwind(AssertUnwindSafe(|| Rc::clone(&writer).resume()));
    state.granted.set(None);
}

impl<P: Platform> Shared<P> {
    pub(crate) fn new_writer(&self) -> WriterState {
        let all = Rc::clone(&self.inner.scheduler.buffered);
        WriterState { awaited: Cell::new(0), granted: Cell::new(None), bytes: Cell::new(0), all }
    }

    /// True if `writer` may start a write now.
    pub(crate) fn may_write(&self, writer: &WriterState) -> bool {
        let queue = self.inner.scheduler.queue.borrow();
        // The time matters only to reads that wait.
        let now_us = if queue.is_empty() { 0 } else { self.monotonic_us() };
        matches!(writer.granted.get(), Some(Turn::Write(_)))
            || queue.is_open(Transfer::Write, now_us)
    }

    /// Resumes `writer`, which has `unwritten` bytes, when it may write. False if it was already waiting.
    pub(crate) fn await_write<W: Writer + 'static>(
        &self,
        writer: &Rc<W>,
        class: IoClass,
        unwritten: usize,
    ) -> bool {
        writer.state().set_buffered(if class == IoClass::Buffered { unwritten } else { 0 });
        let is_new = writer.state().begin_waiting(Turn::Write(class));
        if is_new {
            let request = Request { class, transfer: Transfer::Write, bytes: 0 };
            self.enqueue(request, false, Waiter::Writer(Rc::<W>::downgrade(writer)));
        }
        is_new
    }

    /// Counts the write that [`Shared::may_write`] has allowed.
    pub(crate) fn start_write(
        &self,
        writer: &WriterState,
        (class, transfer): (IoClass, Transfer),
        bytes: usize,
    ) -> Ticket<P> {
        writer.granted.update(|turn| turn.filter(|turn| *turn == Turn::Append));
        writer.set_buffered(0);
        if class == IoClass::Buffered {
            writer.all.credit.update(|credit| credit.min(0) + 3 * bytes as isize / 4);
        }
        self.inner.scheduler.wrote_in.set(Some(self.platform().spawn().turns()));
        self.start(Request { class, transfer, bytes }, self.monotonic_us())
    }

    /// True if a segment write has started that the kernel may not have seen yet.
    pub(crate) fn has_just_sent(&self) -> bool {
        self.inner.scheduler.wrote_in.get() == Some(self.platform().spawn().turns())
    }

    /// True while requests wait for a device so slow that a copy costs less than another write.
    pub(crate) fn is_congested(&self) -> bool {
        !self.inner.scheduler.queue.borrow().is_empty() && self.budget() < BUDGET_INITIAL
    }

    /// True if `writer` may acknowledge one more batch before writing it. Otherwise it is resumed when it may.
    pub(crate) fn may_buffer<W: Writer + 'static>(&self, writer: &Rc<W>, bytes: usize) -> bool {
        let (state, mut held) = (writer.state(), self.inner.scheduler.held.borrow_mut());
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
        BUFFERED_BUDGETS * self.budget()
    }

    fn is_backed_up(&self) -> bool {
        let buffered = &self.inner.scheduler.buffered;
        let (bytes, writers) = (buffered.bytes.get(), buffered.writers.get());
        let useful = self.buffer_bytes().max(writers * REQUEST_BYTES_MIN / 2);
        bytes > useful.min(BUFFERED_BYTES_MAX)
            || bytes + writers * OPERATION_BYTES > BUFFERED_BUDGETS_MAX * self.budget()
// The least budget overstates a very slow device.
|| self.capacity().requests_per_second.is_some_and(|rate| writers as f64 > rate)
    }

    pub(super) fn next_held(&self) -> Option<Weak<dyn Writer>> {
        let has_credit = self.inner.scheduler.buffered.credit.get() > 0;
        self.inner.scheduler.held.borrow_mut().pop_front_if(|_| has_credit || !self.is_backed_up())
    }
}
