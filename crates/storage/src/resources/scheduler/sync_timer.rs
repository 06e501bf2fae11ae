//! Syncs each log once its oldest unsynced batch has reached the sync interval.
//!
//! Logs are synced oldest first, in groups whose syncs share device flushes and commits of the file
//! system's journal. While the device has spare capacity, `sync_groups` spaces the groups out. On a
//! saturated device, a shard earns its syncs with time and with other I/O. That limits them to a few
//! percent of the capacity, so batches stay unsynced for longer but append latency does not rise.
//! The timer's task runs only while some data is unsynced.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};

use super::IoQueueStats;
use super::class::CLASS_NAMES_AND_WEIGHTS;
use super::sync_groups::GROUP_TIMEOUT_US;
use super::unsynced::{SyncableLog, TrackedAge, UnsyncedAgeTracker, UnsyncedLogs};
use crate::resources::Shared;
use crate::signal::wait_for_either;

/// All shards together earn one sync per this interval.
const EARNING_INTERVAL_US: u64 = 100_000;
/// A shard also earns a sync with this many requests or bytes, so that a fast device is synced more
/// often. On such a device the two flushes of a sync can take as long as a hundred writes.
const REQUESTS_PER_EARNED_SYNC: u64 = 4_000;
const BYTES_PER_EARNED_SYNC: u64 = 128 << 20;
/// Earned syncs are saved up for a group of this size, if as many are due.
const EARNED_GROUP_SIZE: usize = 4;
/// The maximum number of a shard's timed syncs in flight. Each may hold a file descriptor for its
/// manifest.
const SYNCS_IN_FLIGHT_MAX: usize = 16;
/// A log joins a group if it is due within this fraction of the interval.
const EARLY_JOIN_DIVISOR: u32 = 10;
/// How often a sync that is due checks whether it may start.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A time, and the shard's requests to the device and their bytes up to that time.
#[derive(Clone, Copy)]
struct CounterSnapshot {
    time_us: u64,
    requests: u64,
    bytes: u64,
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
        if log.unsynced_age_tracker().record_ends(unsynced.start, unsynced.end)
            == TrackedAge::Current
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
        let timer = &self.scheduler.sync_timer;
        let clock = self.platform().clock();
        let mut counted = self.snapshot_counters();
        let mut earned = 1.0;
        while let Some(queued_us) = timer.logs.next_log_queued_at_us() {
            let now = self.snapshot_counters();
            earned += self.syncs_earned_between(std::mem::replace(&mut counted, now), now);
            earned = earned.min(EARNED_GROUP_SIZE as f64 + 1.0);
            let waited = Duration::from_micros(now.time_us.saturating_sub(queued_us));
            if waited < interval {
                clock.sleep(interval - waited).await;
                continue;
            }
            let joining_age_us = (interval - interval / EARLY_JOIN_DIVISOR).as_micros() as u64;
            let due = timer.logs.count_queued_by(
                now.time_us.saturating_sub(joining_age_us),
                SYNCS_IN_FLIGHT_MAX - timer.logs.syncs_in_flight(),
            );
            let earned_group = due.min(EARNED_GROUP_SIZE);
            if due > 0
                && self.scheduler.queue.borrow().lease.has_spare_capacity(now.time_us)
                && self.device_flushes().timed_syncs.try_begin_group(now.time_us)
            {
                self.sync_group(due).await;
                self.device_flushes().timed_syncs.end_group(now.time_us, self.monotonic_us());
            } else if due > 0 && earned >= earned_group as f64 {
                earned -= earned_group as f64;
                self.sync_group(earned_group).await;
            } else {
                clock.sleep(CHECK_INTERVAL).await;
            }
        }
        timer.is_running.set(false);
    }

    /// Syncs the next `size` logs concurrently, and waits for them unless they hang.
    async fn sync_group(&self, size: usize) {
        let logs = &self.scheduler.sync_timer.logs;
        let began_us = self.monotonic_us();
        let hung_syncs = logs.syncs_in_flight();
        (0..size).for_each(|_| logs.sync_next(began_us));
        let timeout = self.platform().clock().sleep(Duration::from_micros(GROUP_TIMEOUT_US));
        let ended = async {
            while logs.syncs_in_flight() > hung_syncs {
                logs.sync_ended.wait().await;
            }
        };
        wait_for_either(ended, timeout).await;
    }

    fn snapshot_counters(&self) -> CounterSnapshot {
        let time_us = self.monotonic_us();
        let mut classes = CLASS_NAMES_AND_WEIGHTS.map(|row| (row.0, IoQueueStats::default()));
        self.scheduler.queue.borrow().add_stats_to(&mut classes, time_us);
        CounterSnapshot {
            time_us,
            requests: classes.iter().map(|(_, stats)| stats.requests).sum(),
            bytes: classes.iter().map(|(_, stats)| stats.bytes).sum(),
        }
    }

    fn syncs_earned_between(&self, before: CounterSnapshot, now: CounterSnapshot) -> f64 {
        let shards = self.scheduler.queue.borrow().lease.estimate.active_shards as u64;
        now.time_us.saturating_sub(before.time_us) as f64 / (shards * EARNING_INTERVAL_US) as f64
            + (now.requests - before.requests) as f64 / REQUESTS_PER_EARNED_SYNC as f64
            + (now.bytes - before.bytes) as f64 / BYTES_PER_EARNED_SYNC as f64
    }
}
