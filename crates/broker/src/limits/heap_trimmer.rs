//! Trims the heap near the memory limit. The budgets bound the memory in use, but not what the allocator
//! keeps after it is freed.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use corelog::internal::trim_heap;

use super::MIB;
use crate::process_stats::resident_bytes;

/// The assumed maximum growth rate of resident memory. It determines how soon the next check is
/// due.
const ASSUMED_RSS_GROWTH_BYTES_PER_MS: usize = 2 * MIB;
/// The growth of resident memory after which another trim is worthwhile.
const MIN_GROWTH_BYTES_BETWEEN_TRIMS: usize = 8 * MIB;

/// The handle of the thread that trims the heap. The thread ends when this is dropped.
pub(crate) struct HeapTrimmer {
    _stop: Sender<()>,
}

impl HeapTrimmer {
    /// Trims whenever the resident memory grows while it is above `threshold` bytes.
    pub(crate) fn start(threshold: usize) -> io::Result<HeapTrimmer> {
        let (_stop, stopped) = channel();
        thread::Builder::new().name("broker-memory".to_owned()).spawn(move || {
            let mut lowest = 0;
            let mut pause = Duration::ZERO;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let resident = resident_bytes();
                lowest = resident.min(lowest);
                if resident > threshold.max(lowest + MIN_GROWTH_BYTES_BETWEEN_TRIMS) {
                    trim_heap();
                    lowest = resident_bytes();
                }
                let due_ms = threshold.saturating_sub(resident) / ASSUMED_RSS_GROWTH_BYTES_PER_MS;
                pause = Duration::from_millis(due_ms.clamp(50, 1000) as u64);
            }
        })?;
        Ok(HeapTrimmer { _stop })
    }
}
