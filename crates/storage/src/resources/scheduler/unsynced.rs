//! Tracks which logs hold unsynced batches, and since when. Performs no I/O.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

use crate::signal::Signal;

/// A log that the sync timer can sync: a partition or a journal.
pub(crate) trait SyncableLog {
    fn unsynced_age_tracker(&self) -> &UnsyncedAgeTracker;
    /// Starts making all appended data durable, and drops `sync` when that has finished.
    fn sync_all(self: Rc<Self>, sync: InFlightSyncGuard);
}

/// A monotonic time in microseconds, and the id of a log.
type TimeAndLogId = (u64, u64);

/// One shard's unsynced logs on one device.
#[derive(Default)]
pub(super) struct UnsyncedLogs {
    by_age: RefCell<BTreeSet<TimeAndLogId>>,
    /// The same logs, in the order of their next syncs. A log whose sync fails or hangs keeps its age, but goes to
    /// the back of this queue.
    sync_queue: RefCell<BTreeMap<TimeAndLogId, Weak<dyn SyncableLog>>>,
    /// The ids of the logs whose timed sync is in flight.
    syncing_log_ids: RefCell<Vec<u64>>,
    pub(super) sync_ended: Rc<Signal>,
    next_id: Cell<u64>,
}

impl UnsyncedLogs {
    pub(super) fn register(self: &Rc<Self>) -> UnsyncedAgeTracker {
        let id = self.next_id.replace(self.next_id.get() + 1);
        UnsyncedAgeTracker {
            logs: Rc::clone(self),
            log_id: id,
            log_end: Cell::new(0),
            times: Cell::new(None),
        }
    }

    /// When the oldest unsynced batch was appended.
    pub(super) fn oldest_unsynced_since_us(&self) -> Option<u64> {
        self.by_age.borrow().first().map(|key| key.0)
    }

    /// When the next log to be synced began to wait. This never decreases.
    pub(super) fn next_log_queued_at_us(&self) -> Option<u64> {
        self.sync_queue.borrow().first_key_value().map(|(key, _)| key.0)
    }

    /// Counts the logs that began to wait by `time_us`, but stops at `limit`.
    pub(super) fn count_queued_by(&self, time_us: u64, limit: usize) -> usize {
        self.sync_queue.borrow().keys().take(limit).take_while(|key| key.0 <= time_us).count()
    }

    pub(super) fn syncs_in_flight(&self) -> usize {
        self.syncing_log_ids.borrow().len()
    }

    /// Starts the sync of the next log, unless its previous one is still in flight.
    pub(super) fn sync_next(self: &Rc<Self>, now_us: u64) {
        let next = self.sync_queue.borrow_mut().pop_first();
        let Some(log) = next.and_then(|(_, log)| log.upgrade()) else { return };
        let age = log.unsynced_age_tracker();
        let Some(times) = age.times.get() else { return };
        let is_syncing = self.syncing_log_ids.borrow().contains(&age.log_id);
        let checkpoint = if is_syncing {
            times.sampled_log_end_and_time_us
        } else {
            (age.log_end.get(), now_us)
        };
        age.set_times_and_queue_sync(
            UnsyncedLogTimestamps {
                queued_for_sync_at_us: now_us,
                sampled_log_end_and_time_us: checkpoint,
                ..times
            },
            Rc::downgrade(&log),
        );
        if !is_syncing {
            let id = age.log_id;
            self.syncing_log_ids.borrow_mut().push(id);
            log.sync_all(InFlightSyncGuard { logs: Rc::clone(self), log_id: id });
        }
    }
}

/// Counts a timed sync as in flight until it is dropped.
pub(crate) struct InFlightSyncGuard {
    logs: Rc<UnsyncedLogs>,
    log_id: u64,
}

impl Drop for InFlightSyncGuard {
    fn drop(&mut self) {
        self.logs.syncing_log_ids.borrow_mut().retain(|id| *id != self.log_id);
        self.logs.sync_ended.raise();
    }
}

#[derive(Clone, Copy)]
struct UnsyncedLogTimestamps {
    /// A lower bound on the append time of the oldest unsynced batch.
    unsynced_since_us: u64,
    queued_for_sync_at_us: u64,
    /// An earlier end of the log, and the time at which it was recorded. That time becomes
    /// `unsynced_since_us` once the log is durable up to that end, which avoids storing a time per
    /// batch.
    sampled_log_end_and_time_us: (u64, u64),
}

/// Whether the recorded age of a log's unsynced batches still applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrackedAge {
    Current,
    /// The caller must call [`UnsyncedAgeTracker::update_unsynced_since`].
    Outdated,
}

/// One log's entry in [`UnsyncedLogs`].
pub(crate) struct UnsyncedAgeTracker {
    logs: Rc<UnsyncedLogs>,
    log_id: u64,
    log_end: Cell<u64>,
    /// `None` while the whole log is durable.
    times: Cell<Option<UnsyncedLogTimestamps>>,
}

impl UnsyncedAgeTracker {
    /// Records that the log ends at `end` and is durable up to `durable`.
    #[inline]
    pub(super) fn record_ends(&self, durable: u64, end: u64) -> TrackedAge {
        self.log_end.set(end);
        if durable >= end {
            self.clear();
            return TrackedAge::Current;
        }
        match self.times.get() {
            Some(times) if durable < times.sampled_log_end_and_time_us.0 => TrackedAge::Current,
            _ => TrackedAge::Outdated,
        }
    }

    /// Updates the log's age after it received its first unsynced batch, or after its oldest
    /// batches were synced.
    pub(super) fn update_unsynced_since(&self, now_us: u64, log: Weak<dyn SyncableLog>) {
        let (since_us, queued_us) = match self.times.get() {
            Some(times) => (
                times.sampled_log_end_and_time_us.1,
                times.sampled_log_end_and_time_us.1.max(times.queued_for_sync_at_us),
            ),
            None => (now_us, now_us),
        };
        self.set_times_and_queue_sync(
            UnsyncedLogTimestamps {
                unsynced_since_us: since_us,
                queued_for_sync_at_us: queued_us,
                sampled_log_end_and_time_us: (self.log_end.get(), now_us),
            },
            log,
        );
    }

    fn set_times_and_queue_sync(&self, times: UnsyncedLogTimestamps, log: Weak<dyn SyncableLog>) {
        self.clear();
        self.times.set(Some(times));
        self.logs.by_age.borrow_mut().insert((times.unsynced_since_us, self.log_id));
        self.logs.sync_queue.borrow_mut().insert((times.queued_for_sync_at_us, self.log_id), log);
    }

    #[inline]
    fn clear(&self) {
        if let Some(times) = self.times.take() {
            self.logs.by_age.borrow_mut().remove(&(times.unsynced_since_us, self.log_id));
            self.logs.sync_queue.borrow_mut().remove(&(times.queued_for_sync_at_us, self.log_id));
        }
    }
}

impl Drop for UnsyncedAgeTracker {
    fn drop(&mut self) {
        self.clear();
    }
}
