//! Lets one backup run at a time, and keeps its partitions from being deleted or reopened.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::progress::{BackupProgress, ProgressCounters};

/// An engine's state of its backup.
#[derive(Default)]
pub(crate) struct BackupLock {
    is_held: AtomicBool,
    /// Whether a backup is running, and has not been abandoned.
    pub(crate) protects_partitions: AtomicBool,
    progress: ProgressCounters,
}

/// Releases the [`BackupLock`] when dropped.
pub(crate) struct BackupGuard(Arc<BackupLock>);

impl BackupLock {
    /// Returns `None` if another backup is running.
    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<BackupGuard> {
        if self.is_held.swap(true, Ordering::SeqCst) {
            return None;
        }
        self.protects_partitions.store(true, Ordering::SeqCst);
        Some(BackupGuard(Arc::clone(self)))
    }

    /// Returns `None` unless a backup is running.
    pub(crate) fn progress(&self) -> Option<BackupProgress> {
        self.is_held.load(Ordering::SeqCst).then(|| self.progress.read())
    }

    /// Makes a running backup fail, for a change that replication cannot postpone. The change may
    /// begin at once, even if the backup's thread is blocked on its destination.
    pub(crate) fn abandon_backup(&self) {
        self.protects_partitions.store(false, Ordering::SeqCst);
    }
}

impl BackupGuard {
    pub(super) fn progress(&self) -> &ProgressCounters {
        &self.0.progress
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        !self.0.protects_partitions.load(Ordering::SeqCst)
    }
}

impl Drop for BackupGuard {
    fn drop(&mut self) {
        self.0.progress.restart(0);
        self.0.protects_partitions.store(false, Ordering::SeqCst);
        self.0.is_held.store(false, Ordering::SeqCst);
    }
}
