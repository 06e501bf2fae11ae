//! Trims the heap near the memory limit. The budgets bound the memory in use, but not what the allocator
//! keeps after it is freed.

use std::io;
use std::time::Duration;

use corelog::internal::trim_heap;

use super::MIB;
use crate::periodic_thread::PeriodicThread;
use crate::process_stats::resident_bytes;

/// The assumed maximum growth rate of resident memory. It determines how soon the next check is
/// due.
const ASSUMED_RSS_GROWTH_BYTES_PER_MS: usize = 2 * MIB;
/// The growth of resident memory after which another trim is worthwhile.
const MIN_GROWTH_BYTES_BETWEEN_TRIMS: usize = 8 * MIB;

/// Trims whenever the resident memory grows while it is above `threshold` bytes.
pub(crate) fn start_heap_trimmer(threshold: usize) -> io::Result<PeriodicThread> {
    let mut lowest = 0;
    PeriodicThread::start("broker-memory", Duration::ZERO, move || {
        let resident = resident_bytes();
        lowest = resident.min(lowest);
        if resident > threshold.max(lowest + MIN_GROWTH_BYTES_BETWEEN_TRIMS) {
            trim_heap();
            lowest = resident_bytes();
        }
        let due_ms = threshold.saturating_sub(resident) / ASSUMED_RSS_GROWTH_BYTES_PER_MS;
        Duration::from_millis(due_ms.clamp(50, 1000) as u64)
    })
}
