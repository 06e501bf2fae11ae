//! Backs up and observes an engine.

use std::path::Path;

use super::Pending;
use super::binding::retry_while_busy;
use crate::Engine;
use crate::api::backup::Backup;
use crate::api::stats::EngineStats;
use crate::lifecycle::backup::BackupProgress;

impl Engine {
    /// Writes a consistent copy of the data directory to `path`, which must be new or empty, while
    /// appends and reads continue. [`Engine::open`] opens the copy. See [`backup`](crate::backup) for
    /// what it contains.
    pub fn backup(&self, path: impl AsRef<Path>) -> Backup {
        self.handle_clients.client.backup(path)
    }

    /// Returns how far the running backup has come, or `None` if there is none.
    pub fn backup_progress(&self) -> Option<BackupProgress> {
        self.handle_clients.client.backup_progress()
    }

    /// Returns the counters and latencies of the engine, and the counters and the condition of each
    /// partition. [`Topic::id`](crate::Topic::id) identifies a partition among them.
    pub fn stats(&self) -> Pending<EngineStats> {
        let client = self.handle_clients.client.clone();
        let stats = retry_while_busy(move || client.stats());
        Pending::new("collecting statistics".into(), async move { Ok(stats.await?) })
    }
}
