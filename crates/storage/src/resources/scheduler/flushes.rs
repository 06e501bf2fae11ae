//! Keeps the data in a device's write cache below what the device flushes quickly. Performs no I/O.
//!
//! Syncing any file flushes the data of all files, and on some devices it blocks all writes
//! meanwhile. A flush is therefore due whenever a *threshold* of bytes has been written. The
//! threshold starts small, and follows the duration of the flushes. Where writes continue during a
//! flush, they are slowed down to the rate of the flushes.
//!
//! These are estimates that affect only latency: durability never relies on another file's sync.
//! Shards may therefore overwrite each other's updates, and need no lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::sync_groups::SyncGroupGate;

const TARGET_FLUSH_DURATION_US: u64 = 40_000;
/// The target is at least this multiple of a flush's fixed cost. If every flush is slow, whatever
/// its size, more frequent ones only cost throughput.
const TARGET_TO_FIXED_COST_RATIO_MIN: u64 = 3;
/// One slow file must not set the pace of the whole device.
const TARGET_FLUSH_DURATION_US_MAX: u64 = 500_000;
/// A flush that takes this multiple of the target may hang, and no longer holds back others.
const TIMEOUT_TO_TARGET_RATIO: u64 = 4;
/// Also the first threshold.
const THRESHOLD_BYTES_MIN: u64 = 4 << 20;
/// Flushes also look cheap while something else, such as synced writes, keeps flushing the device.
/// This bounds the first flush after that has stopped.
pub(super) const THRESHOLD_BYTES_MAX: u64 = 128 << 20;

/// The state of a device's write cache, which all shards share.
#[derive(Default)]
pub(super) struct DeviceFlushes {
    /// Bytes written since the last flush began.
    unflushed_bytes: AtomicU64,
    /// Zero until a flush has been measured.
    threshold_bytes: AtomicU64,
    /// This field and the next describe the last flush at the lowest threshold.
    small_flush_bytes: AtomicU64,
    small_flush_us: AtomicU64,
    /// The part of a flush's duration that does not depend on its size.
    fixed_cost_us: AtomicU64,
    /// When the measured flush that is in flight times out, or zero if there is none.
    flush_deadline_us: AtomicU64,
    pub(super) timed_syncs: SyncGroupGate,
}

/// A flush that is large enough for its duration to show the device's flush rate.
pub(super) struct MeasuredFlush {
    bytes: u64,
    began_us: u64,
    deadline_us: u64,
}

impl DeviceFlushes {
    fn threshold_bytes(&self) -> u64 {
        self.threshold_bytes.load(Relaxed).max(THRESHOLD_BYTES_MIN)
    }

    fn target_us(&self) -> u64 {
        (TARGET_TO_FIXED_COST_RATIO_MIN * self.fixed_cost_us.load(Relaxed))
            .clamp(TARGET_FLUSH_DURATION_US, TARGET_FLUSH_DURATION_US_MAX)
    }

    fn timeout_us(&self) -> u64 {
        TIMEOUT_TO_TARGET_RATIO * self.target_us()
    }

    pub(super) fn record_written(&self, bytes: u64) {
        self.unflushed_bytes.fetch_add(bytes, Relaxed);
    }

    /// Whether the threshold is reached, even if a flush is still in flight.
    pub(super) fn is_over_threshold(&self) -> bool {
        self.unflushed_bytes.load(Relaxed) >= self.threshold_bytes()
    }

    /// Returns true to one of the callers that find no flush in flight. That caller must start one.
    pub(super) fn try_claim_flush(&self, now_us: u64) -> bool {
        let deadline_us = now_us + self.timeout_us();
        self.flush_deadline_us
            .fetch_update(Relaxed, Relaxed, |current| (current <= now_us).then_some(deadline_us))
            .is_ok()
    }

    /// How many more bytes may be written during the flush that is in flight, or `None` if there is
    /// none. Half of the threshold may be written at once, and the other half over the target
    /// duration. The next flush is then due when this one ends, and is shorter than this one if this
    /// one was too long.
    pub(super) fn write_allowance(&self, now_us: u64) -> Option<u64> {
        let remaining_us = self.flush_deadline_us.load(Relaxed).saturating_sub(now_us);
        (remaining_us > 0).then(|| {
            let half = self.threshold_bytes() / 2;
            let elapsed_us = self.timeout_us().saturating_sub(remaining_us);
            (half + half * elapsed_us / self.target_us())
                .saturating_sub(self.unflushed_bytes.load(Relaxed))
        })
    }

    /// Call it when a sync starts. A sync that follows few writes changes nothing that shards share.
    pub(super) fn begin_flush(&self, now_us: u64) -> Option<MeasuredFlush> {
        if self.unflushed_bytes.load(Relaxed) == 0 {
            return None;
        }
        let bytes = self.unflushed_bytes.swap(0, Relaxed);
        (bytes >= self.threshold_bytes() / 2).then(|| {
            let deadline_us = now_us + self.timeout_us();
            self.flush_deadline_us.store(deadline_us, Relaxed);
            MeasuredFlush { bytes, began_us: now_us, deadline_us }
        })
    }

    pub(super) fn end_flush(&self, flush: MeasuredFlush, now_us: u64) {
        let took_us = now_us.saturating_sub(flush.began_us).max(1);
        let threshold = self.threshold_bytes();
        if threshold == THRESHOLD_BYTES_MIN {
            // The flush may also have covered the writes that were in flight when it began.
            self.small_flush_bytes.store(flush.bytes + self.unflushed_bytes.load(Relaxed), Relaxed);
            self.small_flush_us.store(took_us, Relaxed);
            // Assume that the cost is fixed, so that a larger flush is tried.
            self.fixed_cost_us.store(took_us, Relaxed);
        } else {
            self.estimate_fixed_cost(flush.bytes, took_us);
        }
        // Near the target, the threshold grows slowly, because a fast flush may only mean that
        // something else, such as the file system, has just flushed the device.
        let supported = flush.bytes.saturating_mul(self.target_us()) / took_us;
        let most = if supported >= 3 * threshold { 2 * threshold } else { threshold / 8 * 9 };
        self.threshold_bytes
            .store(supported.min(most).clamp(THRESHOLD_BYTES_MIN, THRESHOLD_BYTES_MAX), Relaxed);
        // A later flush keeps its own deadline.
        let _ = self.flush_deadline_us.compare_exchange(flush.deadline_us, 0, Relaxed, Relaxed);
    }

    /// Extrapolates from this flush and the small one to a flush of no data.
    fn estimate_fixed_cost(&self, bytes: u64, took_us: u64) {
        let small_bytes = self.small_flush_bytes.load(Relaxed);
        let small_us = self.small_flush_us.load(Relaxed);
        let fixed_us = if 4 * bytes > 7 * small_bytes {
            let extra_us = took_us.saturating_sub(small_us);
            small_us.saturating_sub(extra_us.saturating_mul(small_bytes) / (bytes - small_bytes))
        } else {
            self.fixed_cost_us.load(Relaxed)
        };
        self.fixed_cost_us.store(fixed_us.min(took_us), Relaxed);
    }
}
