//! Paces the background writes and syncs that no append is waiting for.
//!
//! For ten minutes after a device has reached its IOPS limit, these writes are spaced out to use
//! about a quarter of that limit. This never delays an append that waits for `written` or
//! `durable`.
//!
//! This module also connects a shard to its device's [`DeviceFlushes`].

use std::cell::{Cell, Ref};
use std::time::Duration;

use corelog_io::{File, IoError, Platform};

use super::flushes::{DeviceFlushes, THRESHOLD_BYTES_MAX};
use super::{IoClass, IoKind, IoRequest};
use crate::resources::{FileOf, Shared};

/// A shard reports written bytes in amounts of this size, because all shards add to one counter.
const UNREPORTED_WRITE_BYTES_MAX: usize = 1 << 20;
/// The fraction of a device's IOPS that timer-triggered writes may use once the device has reached
/// its limit.
const TIMER_TRIGGERED_WRITE_IOPS_SHARE: f64 = 0.25;
/// Pacing extends `flush_after` by at most this factor, and not beyond `WRITE_DELAY_MAX`.
const WRITE_DELAY_FACTOR_MAX: u32 = 60;
const WRITE_DELAY_MAX: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct BackgroundWritePacer {
    unreported_written_bytes: Cell<usize>,
    /// Each report sets this flag and the next. While they are clear, an append reads nothing that
    /// other shards write.
    may_need_flush: Cell<bool>,
    may_be_flushing: Cell<bool>,
    /// The earliest time for the shard's next timer-triggered write.
    next_write_allowed_at_us: Cell<u64>,
    /// The time and the shard's appended bytes when the current measurement of
    /// `last_buffer_fill_duration_us` began.
    time_us_and_appended_bytes_at_fill_start: Cell<(u64, u64)>,
    last_buffer_fill_duration_us: Cell<u64>,
}

impl BackgroundWritePacer {
    /// Estimates how many microseconds the shard takes to append `bytes`. `appended` is its running
    /// total of appended bytes.
    fn estimate_buffer_fill_us(&self, bytes: u64, appended: u64, now_us: u64) -> u64 {
        let (since_us, before) = self.time_us_and_appended_bytes_at_fill_start.get();
        let elapsed_us = now_us.saturating_sub(since_us);
        if appended - before >= bytes {
            self.time_us_and_appended_bytes_at_fill_start.set((now_us, appended));
            self.last_buffer_fill_duration_us.set(elapsed_us);
        }
        self.last_buffer_fill_duration_us.get().max(elapsed_us)
    }
}

impl<P: Platform> Shared<P> {
    /// Returns how long newly buffered data should wait before it is written. The delay exceeds
    /// `flush_after` only if such writes would overload a device that has already reached its IOPS
    /// limit.
    pub(crate) fn write_delay(&self, flush_after: Duration) -> Duration {
        let Some(rate) = self.device_capacity_per_shard().requests_per_second else {
            return flush_after;
        };
        let next_us = &self.scheduler.pacing.next_write_allowed_at_us;
        let now_us = self.monotonic_us();
        // A heavy load is delayed less, so that pacing uses at most half of the allowed write
        // buffering.
        let held_max = self.max_buffered_bytes() as u64 / 2;
        let fill_us =
            self.scheduler.pacing.estimate_buffer_fill_us(held_max, self.counts().bytes, now_us);
        let wait = Duration::from_micros(next_us.get().saturating_sub(now_us).min(fill_us));
        let wait =
            wait.min(flush_after.saturating_mul(WRITE_DELAY_FACTOR_MAX)).min(WRITE_DELAY_MAX);
        next_us.set(
            now_us
                + wait.as_micros() as u64
                + (1e6 / (TIMER_TRIGGERED_WRITE_IOPS_SHARE * rate)) as u64,
        );
        wait.max(flush_after)
    }

    pub(super) fn device_flushes(&self) -> Ref<'_, DeviceFlushes> {
        Ref::map(self.scheduler.queue.borrow(), |queue| &*queue.lease.flushes)
    }

    /// Accounts for a completed request's effect on the write cache and on the sync timer.
    pub(super) fn record_completed_request(&self, request: IoRequest) {
        let pacing = &self.scheduler.pacing;
        let flushes = self.device_flushes();
        // Timed syncs store durable marks, which are metadata.
        if !matches!(request.class, IoClass::Metadata | IoClass::Scrub) {
            flushes.timed_syncs.record_other_request();
        }
        if request.kind == IoKind::Write {
            pacing.unreported_written_bytes.update(|sum| sum + request.bytes);
            if pacing.unreported_written_bytes.get() >= UNREPORTED_WRITE_BYTES_MAX {
                flushes.record_written(pacing.unreported_written_bytes.take() as u64);
                pacing.may_need_flush.set(true);
                pacing.may_be_flushing.set(true);
            }
        }
    }

    /// Returns true if the caller, whose file has `unsynced_bytes`, must sync it now to keep the
    /// device's write cache small.
    pub(crate) fn try_claim_flush(&self, unsynced_bytes: u64) -> bool {
        // The syncs of other files do not flush this one if it is in the page cache.
        unsynced_bytes >= THRESHOLD_BYTES_MAX
            || (self.scheduler.pacing.may_need_flush.take()
                && self.device_flushes().is_over_threshold()
                && self.device_flushes().try_claim_flush(self.monotonic_us()))
    }

    /// Whether a partition that has `unwritten_bytes` must pause, because appends fill the write
    /// cache faster than it is flushed.
    pub(crate) fn is_ahead_of_flush(&self, unwritten_bytes: usize) -> bool {
        let may_be_flushing = &self.scheduler.pacing.may_be_flushing;
        if !may_be_flushing.get() {
            return false;
        }
        let allowance = self.device_flushes().write_allowance(self.monotonic_us());
        may_be_flushing.set(allowance.is_some());
        let in_flight_bytes =
            self.scheduler.queue.borrow().lease.sum_in_flight(|load| load.write_bytes);
        allowance.is_some_and(|bytes| unwritten_bytes.max(in_flight_bytes) as u64 >= bytes)
    }

    /// Syncs a segment or a journal, and measures the flush that this causes.
    pub(crate) async fn sync_log_file(&self, file: &FileOf<P>) -> Result<(), IoError> {
        self.scheduler.pacing.unreported_written_bytes.set(0);
        let flush = self.device_flushes().begin_flush(self.monotonic_us());
        self.scheduler.pacing.may_be_flushing.update(|may| may || flush.is_some());
        let synced = file.sync().await;
        if let Some(flush) = flush {
            self.device_flushes().end_flush(flush, self.monotonic_us());
        }
        synced
    }
}
