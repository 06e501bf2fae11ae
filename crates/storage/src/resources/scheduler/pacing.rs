//! Paces the background writes and syncs that no append is waiting for.
//!
//! For ten minutes after a device has reached its IOPS limit, these writes are spaced out to use
//! about a quarter of that limit. This never delays an append that waits for `written` or
//! `durable`.

use std::cell::Cell;
use std::time::Duration;

use corelog_io::{File, IoError, Platform};

use crate::resources::{FileOf, Shared};

/// A shard reports written bytes to the `FlushPacer` in amounts of this size, because each report
/// locks a mutex that all shards share.
const UNREPORTED_WRITE_BYTES_MAX: usize = 256 << 10;
/// The fraction of a device's IOPS that timer-triggered writes may use once the device has reached
/// its limit.
const TIMER_TRIGGERED_WRITE_IOPS_SHARE: f64 = 0.25;
/// Pacing extends `flush_after` by at most this factor, and not beyond `WRITE_DELAY_MAX`.
const WRITE_DELAY_FACTOR_MAX: u32 = 60;
const WRITE_DELAY_MAX: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct BackgroundWritePacer {
    written_bytes_unreported_to_flush_pacer: Cell<usize>,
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
        let (next_us, now_us) =
            (&self.scheduler.pacing.next_write_allowed_at_us, self.monotonic_us());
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

    /// Counts a write that has reached the device's cache. Returns true if enough data is unflushed
    /// that the caller should sync its file.
    pub(crate) fn record_write_and_check_sync_due(&self, bytes: usize) -> bool {
        let unreported = &self.scheduler.pacing.written_bytes_unreported_to_flush_pacer;
        unreported.update(|sum| sum + bytes);
        unreported.get() >= UNREPORTED_WRITE_BYTES_MAX && {
            let (bytes, now_us) = (unreported.take() as u64, self.monotonic_us());
            self.scheduler
                .queue
                .borrow()
                .lease
                .with_flush_pacer(|flushes| flushes.record_write_and_check_sync_due(bytes, now_us))
        }
    }

    /// Syncs a segment, and uses the duration to adjust the amount written between flushes.
    pub(crate) async fn sync_segment(&self, file: &FileOf<P>) -> Result<(), IoError> {
        let (queue, began_us) = (&self.scheduler.queue, self.monotonic_us());
        let bytes = queue.borrow().lease.with_flush_pacer(|flushes| flushes.take_unflushed_bytes());
        let synced = file.sync().await;
        let now_us = self.monotonic_us();
        queue.borrow().lease.with_flush_pacer(|flushes| {
            flushes.record_completed_sync(bytes, now_us.saturating_sub(began_us), now_us)
        });
        synced
    }
}
