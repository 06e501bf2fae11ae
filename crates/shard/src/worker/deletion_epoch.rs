//! Keeps a request for a deleted partition from reaching a later one with the same id.
//!
//! The deletion epoch is the number of partition deletions so far. A request carries the epoch in
//! which its caller chose the partition id, and the owning shard refuses it if a partition with
//! that id has been deleted since.

use std::collections::HashMap;

use crate::placement::PartitionId;

/// For each partition id of one shard, the epoch in which it was last deleted. Entries are never
/// removed. The map stays small nevertheless, because the catalog reuses the lowest free id first.
#[derive(Default)]
pub(crate) struct DeletedPartitionIds {
    deletion_epochs: HashMap<PartitionId, u64>,
    latest_deletion_epoch: u64,
}

impl DeletedPartitionIds {
    pub(crate) fn insert(&mut self, id: PartitionId, epoch: u64) {
        self.deletion_epochs.insert(id, epoch);
        self.latest_deletion_epoch = self.latest_deletion_epoch.max(epoch);
    }

    /// True if a partition with this `id` was deleted after `epoch`.
    pub(crate) fn is_deleted_since(&self, id: PartitionId, epoch: u64) -> bool {
        epoch < self.latest_deletion_epoch
            && self.deletion_epochs.get(&id).is_some_and(|retired| epoch < *retired)
    }
}
