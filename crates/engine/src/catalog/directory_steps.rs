//! The protocol that keeps the directories consistent with the catalog. Pure functions turn a
//! committed change, or the catalog at startup, into steps. `lifecycle/reconcile.rs` executes the
//! steps in order.
//!
//! The catalog commits before the first step, so a crash between any two steps leaves one of these
//! states:
//!
//! | state after the crash | the next startup |
//! | --- | --- |
//! | a row without a directory | creates an empty directory |
//! | a directory that has a tombstone | moves it to the trash |
//! | an entry of the trash that has a tombstone | removes it |
//!
//! A tombstone names an id and an incarnation. Nothing is deleted without a tombstone.

use corelog_shard::PartitionId;

use super::plan::{ChangePlan, EndedIncarnation};
use super::{CatalogModel, PartitionEntry};

/// One operation on a partition or its directory. Every step can safely be repeated after a crash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DirectoryStep {
    /// Stops serving the partition, and closes its files.
    ClosePartition(PartitionId),
    /// Durably moves the directory to the trash, if it belongs to this incarnation.
    MoveToTrash(EndedIncarnation),
    /// Starts serving the partition, and creates its directory if it is missing.
    OpenPartition(PartitionEntry),
}

/// Returns the steps that apply a committed change. Old incarnations are closed and moved to the
/// trash before new ones are opened.
pub(crate) fn steps_after_change(plan: &ChangePlan) -> Vec<DirectoryStep> {
    let closes =
        plan.ended_incarnations.iter().map(|ended| DirectoryStep::ClosePartition(ended.id));
    let moves = plan.ended_incarnations.iter().map(|ended| DirectoryStep::MoveToTrash(*ended));
    let opens =
        plan.created_partitions.iter().map(|entry| DirectoryStep::OpenPartition(entry.clone()));
    closes.chain(moves).chain(opens).collect()
}

/// Returns the steps of startup: complete the recorded deletions, then open every partition.
pub(crate) fn startup_steps(model: &CatalogModel) -> Vec<DirectoryStep> {
    model
        .directory_tombstones()
        .map(DirectoryStep::MoveToTrash)
        .chain(model.partition_entries().into_iter().map(DirectoryStep::OpenPartition))
        .collect()
}

#[cfg(test)]
mod tests;
