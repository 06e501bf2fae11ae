//! The visible part of a replica's log.

use corelog_io::Platform;

use super::Partition;
use crate::batch::AppendResponder;

/// The offsets that bound a log: `start <= visible <= end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogBounds {
    /// The first retained offset.
    pub start: u64,
    /// Polls see no message below this offset, which is at least `start`. The messages between the
    /// two are deleted, but their segment is not.
    pub visible_start: u64,
    /// The messages below this offset were evicted or deleted, and cannot be truncated.
    pub local_start: u64,
    /// Polls see the messages below this offset.
    pub visible: u64,
    /// The `base_offset` that the next batch must have.
    pub end: u64,
    /// The next batch's `base_timestamp` must be above this.
    pub last_timestamp: u64,
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Returns the current bounds. Appends that are still queued do not count.
    pub fn bounds(&self) -> LogBounds {
        let last_timestamp = self.inner.appender.borrow().last_timestamp();
        LogBounds {
            start: self.watermarks().start(),
            visible_start: self.visible_watermarks().start(),
            local_start: self.inner.files.local_start_offset(),
            visible: self.readable_end(),
            end: self.watermarks().appended(),
            last_timestamp,
        }
    }

    /// Lets polls, stored offsets and retention reach the messages below `end`, including those that
    /// are appended later. A value below an earlier one has no effect. It is not stored.
    pub fn set_visible(&self, end: u64) {
        if end > self.inner.view.visible_end_limit.get() {
            self.inner.view.visible_end_limit.set(end);
            self.inner.repairer().start_replica_repairs();
            self.inner.readable_end_changed.raise();
        }
    }
}
