//! Limits the share of a device's time that timed syncs take from other requests. Performs no I/O.
//!
//! Only one shard at a time runs a group of syncs. If other requests used the device meanwhile, the
//! next group waits for a multiple of that group's duration.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The next group waits at most this long for the previous one, in which a file may hang.
pub(super) const GROUP_TIMEOUT_US: u64 = 250_000;
/// With this ratio, groups are in flight for at most a tenth of the time.
const PAUSE_TO_GROUP_DURATION_RATIO: u64 = 9;
/// A group with a hung file must not hold back the others for long.
const PAUSE_US_MAX: u64 = 1_000_000;

/// The state that all shards of a device share.
#[derive(Default)]
pub(super) struct SyncGroupGate {
    closed_until_us: AtomicU64,
    /// Set when a group begins, and cleared by the first other request that completes.
    has_device_to_itself: AtomicBool,
}

impl SyncGroupGate {
    /// Returns true if the caller may run a group. It must then call [`SyncGroupGate::end_group`].
    pub(super) fn try_begin_group(&self, now_us: u64) -> bool {
        let close = |until_us| (until_us <= now_us).then_some(now_us + GROUP_TIMEOUT_US);
        let is_open = self.closed_until_us.fetch_update(Relaxed, Relaxed, close).is_ok();
        if is_open {
            self.has_device_to_itself.store(true, Relaxed);
        }
        is_open
    }

    /// Writes to the shared state only once per group.
    pub(super) fn record_other_request(&self) {
        if self.has_device_to_itself.load(Relaxed) {
            self.has_device_to_itself.store(false, Relaxed);
        }
    }

    pub(super) fn end_group(&self, began_us: u64, now_us: u64) {
        let pause_us = match self.has_device_to_itself.load(Relaxed) {
            true => 0,
            false => PAUSE_TO_GROUP_DURATION_RATIO * now_us.saturating_sub(began_us),
        };
        self.closed_until_us.store(now_us + pause_us.min(PAUSE_US_MAX), Relaxed);
    }
}
