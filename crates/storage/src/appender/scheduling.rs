//! The appender's interface to the I/O scheduler. It chooses the I/O class of each write, and
//! enlarges the tail buffer while the device is congested.

use std::ops::Range;

use corelog_io::{Disk, align_down, align_up};

use super::{Appender, StepContext};
use crate::batch::Ack;
use crate::resources::scheduler::{IoClass, IoKind, IoRequest};

/// The scheduler's methods that the appender uses. After a refusal, the scheduler resumes the
/// partition's driver once the partition may proceed.
pub(crate) trait WriteScheduling {
    /// Whether a write may start. `unwritten` is the partition's total number of unwritten bytes.
    fn may_write(&self, request: IoRequest, unwritten: usize) -> bool;
    /// Whether one more batch may be acknowledged before it is written.
    fn may_ack_before_write(&self, bytes: usize) -> bool;
    /// Whether the partition may hold this many bytes in write buffers. After a refusal, the
    /// partition must retry by itself.
    fn may_hold_buffer_bytes(&self, bytes: usize) -> bool;
    /// The longest write for this device.
    fn max_write_bytes(&self) -> usize;
    /// Whether the device is so busy that copying into a larger buffer costs less than an
    /// additional write.
    fn is_congested(&self) -> bool;
    /// Whether the partition, which has written `unsynced_bytes` since its last sync, must sync now
    /// to keep the device's write cache small.
    fn try_claim_flush(&self, unsynced_bytes: u64) -> bool;
    /// Whether appends must pause for a flush of that cache. The partition must retry by itself.
    fn is_ahead_of_flush(&self, unwritten_bytes: usize) -> bool;
}

impl<D: Disk, A> Appender<D, A> {
    fn io_class(&self) -> IoClass {
        let copying = self.batch_being_copied.as_ref().and_then(|current| current.waiter.as_ref());
        let is_awaited =
            copying.is_some_and(|(ack, _)| self.effective_ack_level(*ack) > Ack::Appended);
        if self.is_last_batch_journaled() {
            IoClass::Drain
        } else if !self.waiters.is_empty()
            || self.next_batch_awaits_sync()
            || self.roll.blocks_appends()
            || is_awaited
        {
            IoClass::Awaited
        } else {
            IoClass::Buffered
        }
    }

    pub(super) fn unwritten_bytes(&self) -> usize {
        (self.tail.end_position() - self.written_end.position) as usize
    }

    /// The request that writes `range` of the segment, if it may start now.
    pub(super) fn admit_write(
        &self,
        context: &StepContext<'_, D>,
        range: Range<u64>,
    ) -> Option<IoRequest> {
        let request = IoRequest {
            class: self.io_class(),
            kind: IoKind::Write,
            bytes: (align_up(range.end) - align_down(range.start)) as usize,
        };
        context.scheduler.may_write(request, self.unwritten_bytes()).then_some(request)
    }

    /// Replaces the full tail buffer with a larger one that has space for `more` bytes, if that
    /// copy is cheaper than an additional write. Returns whether it did.
    pub(super) fn try_grow_tail_buffer(
        &mut self,
        context: &StepContext<'_, D>,
        more: usize,
    ) -> bool {
        let buffer_len = self.tail.buffer_len();
        let wanted = (buffer_len + more)
            .next_power_of_two()
            .min(self.buffer_sizing.max_write_bytes(context.scheduler.max_write_bytes()));
        let buf = (wanted > buffer_len && context.scheduler.is_congested())
            .then(|| (context.alloc_buffer)(wanted));
        let Some(buf) = buf.flatten() else { return false };
        let copied = self.tail.grow(buf).copied_bytes;
        self.counters.add(|c| &c.bytes_carried, copied as u64);
        true
    }
}
