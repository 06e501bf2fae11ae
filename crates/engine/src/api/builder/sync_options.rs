//! The options for when and how data is made durable.

use std::time::Duration;

use corelog_runtime::SyncMethod;

use super::EngineBuilder;
use crate::limits::FOREVER;

impl EngineBuilder {
    /// The default of [`sync_interval`](Self::sync_interval).
    pub const DEFAULT_SYNC_INTERVAL: Duration = Duration::from_secs(5);

    /// Sets how the journal's writes are made durable. By default each shard uses the method that it measures to
    /// be fastest. A write for which `method` is not [known to be safe](SyncMethod) is followed by
    /// `fdatasync`.
    pub fn sync_method(mut self, method: SyncMethod) -> Self {
        self.sync_method = Some(method);
        self
    }

    /// Makes every batch durable about this long after it was appended, whatever its `Ack`. `None` turns the timer
    /// off, so that a quiet partition stays unsynced until it is flushed or closed. At least 10 ms. Default 5 s.
    ///
    /// These syncs yield to other I/O, so they take longer if many partitions keep the disk busy. Each shard's
    /// statistics give the actual age as `unsynced_age_us`.
    pub fn sync_interval(mut self, interval: Option<Duration>) -> Self {
        self.sync_interval = interval.map(|it| it.clamp(Duration::from_millis(10), FOREVER));
        self
    }
}
