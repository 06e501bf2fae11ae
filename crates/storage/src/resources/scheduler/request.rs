//! A read or write request, its cost to the device, and the lane (queue) in which it waits.

use super::class::{CLASS_COUNT, IoClass};

/// A request's cost is its size plus this fixed overhead. Cloud volumes charge about this much per
/// operation.
pub(super) const REQUEST_OVERHEAD_BYTES: usize = 32 << 10;
/// One lane (queue) per I/O class, plus one that lets small `IoClass::Awaited` writes overtake
/// large ones.
pub(super) const QUEUE_LANE_COUNT: usize = CLASS_COUNT + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IoKind {
    Read,
    Write,
    /// A write that is durable when it completes.
    SyncedWrite,
}

impl IoKind {
    pub(crate) fn write(is_synced: bool) -> Self {
        if is_synced { IoKind::SyncedWrite } else { IoKind::Write }
    }
}

/// Where a request that must wait joins its lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    Normal,
    /// At the front, because its poll already holds buffers.
    Urgent,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct IoRequest {
    pub(crate) class: IoClass,
    pub(crate) kind: IoKind,
    pub(crate) bytes: usize,
}

impl IoRequest {
    pub(super) fn cost(self) -> usize {
        match self.kind {
            // A synced write spends most of its time in a flush that concurrent writes share, so
            // its overhead is lower.
            IoKind::SyncedWrite => self.bytes + REQUEST_OVERHEAD_BYTES / 8,
            _ => self.bytes + REQUEST_OVERHEAD_BYTES,
        }
    }

    /// The amount by which this request advances its lane's virtual time.
    pub(super) fn fair_queue_virtual_duration(self) -> u64 {
        self.cost() as u64 / self.class.weight()
    }

    pub(super) fn is_small(self) -> bool {
        self.bytes <= REQUEST_OVERHEAD_BYTES
    }

    /// True if delaying this write reduces the number of I/O operations, because batches that
    /// arrive in the meantime are added to it.
    pub(super) fn coalesces_while_queued(self) -> bool {
        self.is_small()
            && self.kind == IoKind::Write
            && matches!(self.class, IoClass::Buffered | IoClass::Journal)
    }

    pub(super) fn queue_lane(self) -> usize {
        if self.class == IoClass::Awaited && self.is_small() {
            CLASS_COUNT
        } else {
            self.class as usize
        }
    }

    pub(super) fn poll_read_bytes(self) -> usize {
        if matches!(self.class, IoClass::Poll | IoClass::ReadAhead) { self.bytes } else { 0 }
    }

    pub(super) fn segment_write_bytes(self) -> usize {
        let is_segment =
            matches!(self.class, IoClass::Awaited | IoClass::Buffered | IoClass::Drain);
        if is_segment { self.bytes } else { 0 }
    }
}
