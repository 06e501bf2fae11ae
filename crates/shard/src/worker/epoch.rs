//! Keeps a request for a deleted partition from reaching a later one with the same id.
//!
//! The epoch counts deletions. A request carries the epoch in which its caller chose the partition
//! id, and the owner refuses it if that id was retired since.

use std::collections::HashMap;

use crate::placement::PartitionId;

/// The epoch in which each partition id was last retired on one shard. The lowest free id is reused
/// first, so the map grows no larger than the set of ids that were ever in use.
#[derive(Default)]
pub(crate) struct RetiredIds {
    epochs: HashMap<PartitionId, u64>,
    latest: u64,
}

impl RetiredIds {
    pub(crate) fn insert(&mut self, id: PartitionId, epoch: u64) {
        self.epochs.insert(id, epoch);
        self.latest = self.latest.max(epoch);
    }

    /// True if `id` was retired after `epoch`.
    pub(crate) fn is_retired_since(&self, id: PartitionId, epoch: u64) -> bool {
        epoch < self.latest && self.epochs.get(&id).is_some_and(|retired| epoch < *retired)
    }
}
