//! Syncs each log once its oldest unsynced batch has reached the sync interval.
//!
//! The syncs run one after another, oldest first, whenever the device has no other work. Including
//! the update of the durable mark, a sync costs about ten requests. On a device that is never idle,
//! syncs are limited to a few percent of its capacity, so batches stay unsynced for longer but
//! append latency does not rise. The timer's task runs only while some data is unsynced.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};

use super::unsynced::{SyncableLog, UnsyncedAgeTracker, UnsyncedLogs};
use crate::resources::Shared;
use crate::signal::wait_for_either;

/// The interval between timed syncs on a busy device, for all shards together.
const BUSY_DEVICE_SYNC_INTERVAL_US: u64 = 100_000;
/// A shard may also sync after this many writes or appended bytes, so that a fast device is synced
/// more often. On such a device the two flushes of a sync can take as long as a hundred writes.
const WRITES_PER_SYNC: u64 = 4_000;
const BYTES_PER_SYNC: u64 = 128 << 20;
/// How often a sync that is due checks whether it may start.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The next sync waits at most this long for the previous one, whose file may hang.
const PREVIOUS_SYNC_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of timed syncs in flight. Each may hold a file descriptor for its manifest.
const SYNCS_IN_FLIGHT_MAX: usize = 4;

/// A time, and the shard's write and byte counters at that time.
#[derive(Clone, Copy, Default)]
struct CounterSnapshot {
    time_us: u64,
    writes: u64,
    appended_bytes: u64,
}

#[derive(Default)]
pub(super) struct SyncTimer {
    logs: Rc<UnsyncedLogs>,
    is_running: Cell<bool>,
}

impl<P: Platform> Shared<P> {
    /// Makes every batch durable about `interval` after it was appended. By default there are no
    /// timed syncs. Call it before opening any partition.
    pub fn set_sync_interval(&self, interval: Option<Duration>) {
        self.inner.sync_interval.set(interval);
    }

    /// An upper bound on the age of the oldest unsynced batch, in microseconds, or 0 if there is none. Partitions with
    /// a fault do not count.
    pub fn unsynced_age_us(&self) -> u64 {
        let schedulers = self.inner.schedulers_by_device.borrow();
        let oldest_us = schedulers
            .values()
            .filter_map(|it| it.sync_timer.logs.oldest_unsynced_since_us())
            .min();
        oldest_us.map_or(0, |oldest_us| self.monotonic_us().saturating_sub(oldest_us).max(1))
    }

    pub(crate) fn new_unsynced_age_tracker(&self) -> UnsyncedAgeTracker {
        self.scheduler.sync_timer.logs.register()
    }

    /// Records which offsets or positions of `log` wait for a sync. Call it after each change.
    #[inline]
    pub(crate) fn track_unsynced<L: SyncableLog + 'static>(
        &self,
        log: &Rc<L>,
        unsynced: Range<u64>,
    ) {
        if !log
            .unsynced_age_tracker()
            .record_ends_and_check_age_outdated(unsynced.start, unsynced.end)
        {
            return;
        }
        log.unsynced_age_tracker()
            .update_unsynced_since(self.monotonic_us(), Rc::<L>::downgrade(log));
        if let Some(interval) = self.inner.sync_interval.get()
            && !self.scheduler.sync_timer.is_running.replace(true)
        {
            self.platform().spawn().spawn(self.clone().run_sync_timer(interval));
        }
    }

    async fn run_sync_timer(self, interval: Duration) {
        let (timer, clock) = (&self.scheduler.sync_timer, self.platform().clock());
        let (mut last_sync, mut last_check) =
            (CounterSnapshot::default(), CounterSnapshot::default());
        while let Some(queued_us) = timer.logs.next_log_queued_at_us() {
            let (time_us, counts) = (self.monotonic_us(), self.counts());
            let now =
                CounterSnapshot { time_us, writes: counts.writes, appended_bytes: counts.bytes };
            let waited = Duration::from_micros(time_us.saturating_sub(queued_us));
            let has_appended =
                std::mem::replace(&mut last_check, now).appended_bytes != now.appended_bytes;
            if waited < interval {
                clock.sleep(interval - waited).await;
            } else if timer.logs.syncs_in_flight() < SYNCS_IN_FLIGHT_MAX
                && (self.may_sync_under_load(last_sync, now)
                    || self.has_spare_capacity(has_appended))
            {
                last_sync = now;
                let ended = timer.logs.sync_ended.wait();
                timer.logs.sync_next(time_us);
                wait_for_either(ended, clock.sleep(PREVIOUS_SYNC_TIMEOUT)).await;
            } else {
                clock.sleep(CHECK_INTERVAL).await;
            }
        }
        timer.is_running.set(false);
    }

    fn may_sync_under_load(&self, last_sync: CounterSnapshot, now: CounterSnapshot) -> bool {
        let shards = self.scheduler.queue.borrow().lease.estimate.active_shards as u64;
        now.time_us.saturating_sub(last_sync.time_us) >= shards * BUSY_DEVICE_SYNC_INTERVAL_US
            || now.writes - last_sync.writes >= WRITES_PER_SYNC
            || now.appended_bytes - last_sync.appended_bytes >= BYTES_PER_SYNC
    }

    /// Whether the device is idle. Writes are paced on a device that is short of IOPS, so a pause
    /// between them does not count as idle.
    fn has_spare_capacity(&self, has_appended: bool) -> bool {
        let is_paced =
            has_appended && self.device_capacity_per_shard().requests_per_second.is_some();
        !is_paced && self.scheduler.queue.borrow().lease.is_device_idle()
    }
}
