//! Partitions that are read-only because part of a journal is lost. Only a restart ends that, so they
//! are not reopened again.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use corelog::PartitionId;
use corelog::format::JOURNAL_DIR;
use corelog::stats::EngineStats;

#[derive(Default)]
pub(super) struct JournalLoss {
    partitions: Mutex<HashSet<PartitionId>>,
}

impl JournalLoss {
    pub(super) fn record(&self, partition: PartitionId) {
        self.partitions().insert(partition);
    }

    pub(super) fn affects(&self, partition: PartitionId) -> bool {
        self.partitions().contains(&partition)
    }

    /// Forgets the partitions that were deleted or purged, since their ids are reused.
    pub(super) fn expire(&self, stats: &EngineStats) {
        let mut affected = self.partitions();
        if !affected.is_empty() {
            let all = stats.shards.iter().flat_map(|shard| &shard.partitions);
            let left = all.filter(|(id, partition)| partition.poisoned && affected.contains(id));
            let left = left.map(|(id, _)| *id).collect();
            *affected = left;
        }
    }

    fn partitions(&self) -> MutexGuard<'_, HashSet<PartitionId>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The directory that an operator creates to accept the loss.
pub(super) fn marker(data: &Path) -> PathBuf {
    data.join(JOURNAL_DIR).join(corelog::format::ACCEPT_LOSS)
}
