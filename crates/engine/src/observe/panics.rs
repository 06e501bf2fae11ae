//! Counts the panics of tasks on shards.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Panics of tasks on shards, for the statistics.
#[derive(Debug, Default)]
pub(crate) struct PanicStats {
    count: AtomicU64,
    last_message: Mutex<Option<String>>,
}

/// A reading of [`PanicStats`].
pub(crate) struct PanicSnapshot {
    pub(crate) count: u64,
    pub(crate) last_message: Option<String>,
}

impl PanicStats {
    pub(crate) fn record(&self, shard: usize, message: &str) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut last = self.last_message.lock().unwrap_or_else(PoisonError::into_inner);
        *last = Some(format!("shard {shard}: {message}"));
    }

    pub(crate) fn snapshot(&self) -> PanicSnapshot {
        let last_message = self.last_message.lock().unwrap_or_else(PoisonError::into_inner).clone();
        PanicSnapshot { count: self.count.load(Ordering::Relaxed), last_message }
    }
}
