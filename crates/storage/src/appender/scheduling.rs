//! The appender's side of the I/O scheduler: the class of its writes, and windows that grow while they wait.

use std::ops::Range;

use corelog_io::{Disk, align_down, align_up};

use super::{Appender, StepContext};
use crate::batch::Ack;
use crate::resources::scheduler::{IoClass, IoRequest, Transfer};

/// What the appender asks of the scheduler. After a refusal, the driver runs when it is the partition's turn.
pub(crate) trait WriteScheduling {
    /// Whether a write may start. The partition has `unwritten` bytes in all.
    fn may_write(&self, request: IoRequest, unwritten: usize) -> bool;
    /// Whether one more batch may be acknowledged before it is written.
    fn may_buffer(&self, bytes: usize) -> bool;
    /// Whether the partition may have this many bytes in write buffers. It must retry after a refusal.
    fn may_hold(&self, bytes: usize) -> bool;
    /// The longest write for this device.
    fn max_write_bytes(&self) -> usize;
    /// True if a copy costs less than another write.
    fn is_congested(&self) -> bool;
}

impl<D: Disk, A> Appender<D, A> {
    fn io_class(&self) -> IoClass {
        let copying = self.current_batch.as_ref().and_then(|current| current.waiter.as_ref());
        let is_awaited = copying.is_some_and(|(ack, _)| self.effective_ack(*ack) > Ack::Appended);
        if self.ends_in_journal() {
            IoClass::Drain
        } else if !self.waiters.is_empty()
            || self.awaits_sync()
            || self.roll.blocks_appends()
            || is_awaited
        {
            IoClass::Awaited
        } else {
            IoClass::Buffered
        }
    }

    pub(super) fn unwritten_bytes(&self) -> usize {
        (self.tail.end() - self.written.position) as usize
    }

    /// The request that writes `range` of the segment, if it may start now.
    pub(super) fn admit_write(
        &self,
        context: &StepContext<'_, D>,
        range: Range<u64>,
    ) -> Option<IoRequest> {
        let request = IoRequest {
            class: self.io_class(),
            transfer: Transfer::write(self.config.enforce_fsync),
            bytes: (align_up(range.end) - align_down(range.start)) as usize,
        };
        context.scheduler.may_write(request, self.unwritten_bytes()).then_some(request)
    }

    /// Moves a full window into a buffer with room for `more` bytes, if that is better than writing it.
    pub(super) fn grow_window(&mut self, context: &StepContext<'_, D>, more: usize) -> bool {
        let held = self.tail.buffer_len();
        let wanted = (held + more)
            .next_power_of_two()
            .min(self.sizing.max_write_bytes(context.scheduler.max_write_bytes()));
        let buf =
            (wanted > held && context.scheduler.is_congested()).then(|| (context.alloc)(wanted));
        let Some(buf) = buf.flatten() else { return false };
        let copied = self.tail.grow(buf);
        self.counters.add(|c| &c.bytes_carried, copied as u64);
        true
    }
}
