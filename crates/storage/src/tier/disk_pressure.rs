//! Decides when low disk space should cause published segments to be evicted and active segments to
//! be sealed.
//!
//! Only the larger active segments are sealed, and only if they occupy more than the free space.
//! Otherwise a disk that other files keep nearly full would flood the bucket with tiny objects.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::has_elapsed;

/// The threshold for low disk space. Eviction starts when free space is below both this and a sixth
/// of the disk, so it starts before a cluster refuses appends (at an eighth). When free space is
/// below this or a tenth of the disk, active segments are sealed if they occupy more than is free.
const LOW_SPACE_BYTES: u64 = 1 << 30;
const EVICTION_REQUEST_LIFETIME: Duration = Duration::from_secs(10);
/// How long a request to seal stays in effect. Every partition is checked within this time.
const SEAL_REQUEST_LIFETIME: Duration = Duration::from_secs(2);

/// The demand for disk space, shared by all shards.
#[derive(Debug, Default)]
pub(crate) struct DiskPressure {
    /// The number of non-empty active segments. `active_segment_bytes` is their total size.
    active_segments: AtomicU64,
    active_segment_bytes: AtomicU64,
    eviction_requested_at_us: AtomicU64,
    seal_requested_at_us: AtomicU64,
    seal_above_bytes: AtomicU64,
}

impl DiskPressure {
    /// Counts a change in the length of a partition's active segment.
    pub(crate) fn record_active_segment_len_change(&self, before: u64, now: u64) {
        if before != now {
            self.active_segment_bytes.fetch_add(now.wrapping_sub(before), Relaxed);
            self.active_segments.fetch_add(now.min(1).wrapping_sub(before.min(1)), Relaxed);
        }
    }

    pub(crate) fn report_free_space(&self, free_bytes: u64, disk_bytes: u64, now_us: u64) {
        if free_bytes
            < LOW_SPACE_BYTES.max(disk_bytes / 10).min(self.active_segment_bytes.load(Relaxed))
        {
            self.request_seal_and_eviction(now_us);
        } else if free_bytes < LOW_SPACE_BYTES.min(disk_bytes / 6) {
            self.request_eviction(now_us);
        }
    }

    pub(crate) fn request_eviction(&self, now_us: u64) {
        self.eviction_requested_at_us.store(now_us, Relaxed);
    }

    pub(crate) fn request_seal_and_eviction(&self, now_us: u64) {
        let mean =
            self.active_segment_bytes.load(Relaxed) / self.active_segments.load(Relaxed).max(1);
        self.seal_above_bytes.store(mean / 2, Relaxed);
        self.seal_requested_at_us.store(now_us, Relaxed);
        self.request_eviction(now_us);
    }

    /// True if every published segment is to be evicted.
    pub(crate) fn should_evict(&self, now_us: u64) -> bool {
        !has_elapsed(EVICTION_REQUEST_LIFETIME, self.eviction_requested_at_us.load(Relaxed), now_us)
    }

    /// True if an active segment of `bytes` is to be sealed.
    pub(crate) fn should_seal(&self, bytes: u64, now_us: u64) -> bool {
        bytes > self.seal_above_bytes.load(Relaxed)
            && !has_elapsed(SEAL_REQUEST_LIFETIME, self.seal_requested_at_us.load(Relaxed), now_us)
    }
}
