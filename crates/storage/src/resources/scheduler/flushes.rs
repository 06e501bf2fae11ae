//! Sizes a device's flushes by their measured time. No I/O.
//!
//! On some devices a flush blocks all writes, and the sync of any file flushes what all files have written.
//! Under sustained load, a sync is therefore due whenever the device has cached as much as it flushes in
//! [`TARGET_US`]. A short burst causes none.

const TARGET_US: u64 = 40_000;
/// Bytes between two flushes: at first, and their bounds.
const STEP_INITIAL: u64 = 32 << 20;
const STEP: [u64; 2] = [8 << 20, 1 << 30];
/// A load is sustained once it has lasted this long or has met a slow flush. ext4 would flush after 5 s.
const BURST_US: u64 = 4_000_000;
/// A load ends when the smallest step takes longer than this. A hung sync holds up the next one for as long.
const PAUSE_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct Flushes {
    /// Bytes written since the last sync began.
    cached: u64,
    step: Option<u64>,
    /// Bytes written since `load_ends_us` was last extended.
    recent: u64,
    load_ends_us: u64,
    burst_ends_us: u64,
    flushing_until_us: u64,
}

impl Flushes {
    /// Counts written bytes. True if the caller is to sync its file.
    pub(super) fn wrote(&mut self, bytes: u64, now_us: u64) -> bool {
        self.recent += bytes;
        let is_new = now_us >= self.load_ends_us;
        if is_new {
            self.burst_ends_us = now_us + BURST_US;
        }
        if is_new || self.recent >= STEP[0] {
            (self.recent, self.load_ends_us) = (0, now_us + PAUSE_US);
        }
        self.cached += bytes;
        let is_due = self.cached >= self.step.unwrap_or(STEP_INITIAL)
            && now_us >= self.burst_ends_us.max(self.flushing_until_us);
        if is_due {
            self.flushing_until_us = now_us + PAUSE_US;
        }
        is_due
    }

    /// A sync begins. Returns the bytes that it flushes.
    pub(super) fn begin(&mut self) -> u64 {
        std::mem::take(&mut self.cached)
    }

    pub(super) fn end(&mut self, bytes: u64, took_us: u64, now_us: u64) {
        self.flushing_until_us = 0;
        // The time of a small flush says nothing about the rate.
        if bytes < STEP[0] {
            return;
        }
        // It grows slowly, because a flush is also fast after one that we do not know of.
        let most = self.step.unwrap_or(STEP_INITIAL) / 8 * 9;
        self.step = Some((bytes / took_us.max(1) * TARGET_US).min(most).clamp(STEP[0], STEP[1]));
        if took_us > 2 * TARGET_US {
            (self.burst_ends_us, self.load_ends_us) = (0, now_us + PAUSE_US);
        }
    }
}
