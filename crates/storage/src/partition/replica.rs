//! The visible part of a replica's log.

use std::time::Duration;

use corelog_io::{Clock, Platform};

use super::{Partition, trim};
use crate::batch::Answer;
use crate::error::TrimError;

/// The offsets that bound a log: `start <= visible <= end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogBounds {
    /// The first retained offset.
    pub start: u64,
    /// The messages below this offset were evicted or deleted, and cannot be truncated.
    pub local_start: u64,
    /// Polls see the messages below this offset.
    pub visible: u64,
    /// The `base_offset` that the next batch must have.
    pub end: u64,
    /// The next batch's `base_timestamp` must be above this.
    pub last_timestamp: u64,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Returns the current bounds. Appends that are still queued do not count.
    pub fn bounds(&self) -> LogBounds {
        let last_timestamp = self.inner.appender.borrow().last_timestamp();
        LogBounds {
            start: self.watermarks().start(),
            local_start: self.inner.files.local_start_offset(),
            visible: self.readable_end(),
            end: self.watermarks().appended(),
            last_timestamp,
        }
    }

    /// Hides the messages below `start` from polls, and deletes the segments wholly below it in the
    /// background, after any backup. A value below an earlier one has no effect. It is not stored.
    pub fn set_start(&self, start: u64) {
        let previous = self.inner.view.visible_start.get();
        let start = start.max(previous);
        self.inner.view.visible_start.set(start);
        // Report a consumer that loses unread messages only if retention ignores consumers.
        // Otherwise the cluster never deletes unread messages, and a consumer seems to be behind
        // `start` only because its latest offset has not reached this replica yet.
        if self.inner.policy.get().ignore_consumers {
            self.report_unread_messages_deleted(previous.max(self.watermarks().start())..start);
        }
        if trim::start_offset_after_trim(&self.inner, start).is_none() {
            return;
        }
        let partition = self.clone();
        self.inner.spawn(async move {
            let inner = &partition.inner;
            // Only a trim that a running backup blocks is retried here. After any other failure,
            // the next retention pass retries and reports it.
            while inner.files.is_maintenance_allowed()
                && inner.view.visible_start.get() == start
                && matches!(partition.trim(start).await, Err(TrimError::BackupRunning))
            {
                inner.shared.platform().clock().sleep(Duration::from_millis(250)).await;
            }
        });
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
