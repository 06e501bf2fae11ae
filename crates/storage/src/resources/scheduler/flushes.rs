//! Decides how much data a device may cache between flushes, based on measured flush times.
//! Performs no I/O.
//!
//! On some devices a flush blocks all writes, and syncing any file flushes the data of all files.
//! Under sustained load, a sync is therefore due whenever the device has cached as much as it can
//! flush in [`TARGET_FLUSH_DURATION_US`]. A short burst of writes causes no sync.

const TARGET_FLUSH_DURATION_US: u64 = 40_000;
/// The number of bytes written between two flushes starts at this value, and stays within
/// `FLUSH_THRESHOLD_BYTES_BOUNDS`.
const FLUSH_THRESHOLD_BYTES_INITIAL: u64 = 32 << 20;
const FLUSH_THRESHOLD_BYTES_BOUNDS: [u64; 2] = [8 << 20, 1 << 30];
/// A write load counts as sustained once it has lasted this long or a flush was slow. ext4 would
/// flush after 5 s.
const FLUSH_DELAY_AFTER_BURST_START_US: u64 = 4_000_000;
/// A write load counts as ended if writing `FLUSH_THRESHOLD_BYTES_BOUNDS[0]` bytes takes longer
/// than this. A hung sync also delays the next sync by at most this long.
const WRITE_LOAD_IDLE_TIMEOUT_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct FlushPacer {
    /// Bytes written since the last sync began.
    unflushed_bytes: u64,
    threshold_bytes: Option<u64>,
    bytes_written_since_idle_timer_reset: u64,
    counts_as_idle_at_us: u64,
    flushes_deferred_until_us: u64,
    running_flush_deadline_us: u64,
}

impl FlushPacer {
    /// Counts written bytes. Returns true if the caller should sync its file.
    pub(super) fn record_write_and_check_sync_due(&mut self, bytes: u64, now_us: u64) -> bool {
        self.bytes_written_since_idle_timer_reset += bytes;
        let is_new = now_us >= self.counts_as_idle_at_us;
        if is_new {
            self.flushes_deferred_until_us = now_us + FLUSH_DELAY_AFTER_BURST_START_US;
        }
        if is_new || self.bytes_written_since_idle_timer_reset >= FLUSH_THRESHOLD_BYTES_BOUNDS[0] {
            (self.bytes_written_since_idle_timer_reset, self.counts_as_idle_at_us) =
                (0, now_us + WRITE_LOAD_IDLE_TIMEOUT_US);
        }
        self.unflushed_bytes += bytes;
        let is_due = self.unflushed_bytes
            >= self.threshold_bytes.unwrap_or(FLUSH_THRESHOLD_BYTES_INITIAL)
            && now_us >= self.flushes_deferred_until_us.max(self.running_flush_deadline_us);
        if is_due {
            self.running_flush_deadline_us = now_us + WRITE_LOAD_IDLE_TIMEOUT_US;
        }
        is_due
    }

    /// Call it when a sync starts. Returns the number of bytes that the sync will flush.
    pub(super) fn take_unflushed_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.unflushed_bytes)
    }

    pub(super) fn record_completed_sync(&mut self, bytes: u64, took_us: u64, now_us: u64) {
        self.running_flush_deadline_us = 0;
        // The duration of a small flush does not show the device's flush rate.
        if bytes < FLUSH_THRESHOLD_BYTES_BOUNDS[0] {
            return;
        }
        // The threshold grows by at most an eighth, because a fast flush may only mean that
        // something else, such as the file system, has just flushed the device.
        let most = self.threshold_bytes.unwrap_or(FLUSH_THRESHOLD_BYTES_INITIAL) / 8 * 9;
        self.threshold_bytes = Some(
            (bytes / took_us.max(1) * TARGET_FLUSH_DURATION_US)
                .min(most)
                .clamp(FLUSH_THRESHOLD_BYTES_BOUNDS[0], FLUSH_THRESHOLD_BYTES_BOUNDS[1]),
        );
        if took_us > 2 * TARGET_FLUSH_DURATION_US {
            (self.flushes_deferred_until_us, self.counts_as_idle_at_us) =
                (0, now_us + WRITE_LOAD_IDLE_TIMEOUT_US);
        }
    }
}
