//! The appender's side of the I/O scheduler: the class of its writes, and windows that grow while they wait.

use std::ops::Range;

use corelog_io::{Disk, align_down, align_up};

use super::{Appender, Lent};
use crate::batch::Ack;
use crate::resources::scheduler::{IoClass, Request, Transfer};

/// What the appender asks of the scheduler. After a refusal, the driver runs when it is the partition's turn.
pub(crate) trait Scheduling {
    /// Whether a write may start. The partition has `unwritten` bytes in all.
    fn may_write(&self, request: Request, unwritten: usize) -> bool;
    /// Whether one more batch may be acknowledged before it is written.
    fn may_buffer(&self, bytes: usize) -> bool;
    /// Whether the partition may have this many bytes in write buffers. It must retry after a refusal.
    fn may_hold(&self, bytes: usize) -> bool;
    /// The longest write for this device.
    fn write_bytes(&self) -> usize;
    /// True if a copy costs less than another write.
    fn is_congested(&self) -> bool;
}

impl<D: Disk, A> Appender<D, A> {
    fn class(&self) -> IoClass {
        let copying = self.current.as_ref().and_then(|current| current.waiter.as_ref());
        let is_awaited = copying.is_some_and(|(ack, _)| self.raise(*ack) > Ack::Appended);
        if self.ends_in_journal() {
            IoClass::Drain
        } else if !self.waiting.is_empty() || self.awaits_sync() || self.roll.blocks() || is_awaited
        {
            IoClass::Awaited
        } else {
            IoClass::Buffered
        }
    }

    pub(super) fn unwritten(&self) -> usize {
        (self.tail.end() - self.written.position) as usize
    }

    /// The request that writes `range` of the segment, if it may start now.
    pub(super) fn admit_write(&self, lent: &Lent<'_, D>, range: Range<u64>) -> Option<Request> {
        let request = Request {
            class: self.class(),
            transfer: Transfer::write(self.config.enforce_fsync),
            bytes: (align_up(range.end) - align_down(range.start)) as usize,
        };
        lent.scheduler.may_write(request, self.unwritten()).then_some(request)
    }

    /// Moves a full window into a buffer with room for `more` bytes, if that is better than writing it.
    pub(super) fn grow_window(&mut self, lent: &Lent<'_, D>, more: usize) -> bool {
        let held = self.tail.held();
        let wanted = (held + more)
            .next_power_of_two()
            .min(self.sizing.largest(lent.scheduler.write_bytes()));
        let buf = (wanted > held && lent.scheduler.is_congested()).then(|| (lent.alloc)(wanted));
        let Some(buf) = buf.flatten() else { return false };
        let copied = self.tail.grow(buf);
        self.tally.add(|c| &c.bytes_carried, copied as u64);
        true
    }
}
