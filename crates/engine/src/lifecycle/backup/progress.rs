//! Counts how far a running backup has come.

use std::sync::atomic::{AtomicU64, Ordering};

/// The progress of a running backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The bytes that were linked, copied or downloaded so far.
    pub bytes: u64,
    /// An estimate of all bytes, or 0 until every partition has been flushed. Replacing damaged
    /// segments can exceed it.
    pub total_bytes: u64,
}

/// The counters behind a [`BackupProgress`], which other threads read.
#[derive(Default)]
pub(crate) struct ProgressCounters {
    bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl ProgressCounters {
    pub(crate) fn restart(&self, total_bytes: u64) {
        self.bytes.store(0, Ordering::Relaxed);
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> BackupProgress {
        BackupProgress {
            bytes: self.bytes.load(Ordering::Relaxed),
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
        }
    }
}
