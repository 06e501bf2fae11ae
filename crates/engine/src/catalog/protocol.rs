//! How the directories follow the catalog: pure functions from what changed, or from what an opening
//! finds, to steps. `works.rs` takes them, in order.
//!
//! The catalog commits before the first step, so a crash between any two leaves one of these:
//!
//! | left behind | the next opening |
//! | --- | --- |
//! | a row whose directory is not there | makes it, empty |
//! | a directory that has a tombstone | moves it to the trash |
//! | an entry of the trash that has a tombstone | removes it |
//!
//! A tombstone names an id and an incarnation. Nothing is deleted without one.

use corelog_shard::PartitionId;

use super::plan::{ChangePlan, EndedIncarnation};
use super::{CatalogModel, PartitionEntry};

/// One thing to do. Each may be done again after a crash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DirectoryStep {
    /// The partition is no longer served, and its files are closed.
    Close(PartitionId),
    /// The directory goes to the trash, durably, where it is one of this life.
    MoveToTrash(EndedIncarnation),
    /// The partition is served; its directory is made where there is none.
    Open(PartitionEntry),
}

/// What a change that is in the catalog now asks for. A life begins when the one before it is out
/// of the way.
pub(crate) fn steps_after_change(plan: &ChangePlan) -> Vec<DirectoryStep> {
    let closes = plan.ended.iter().map(|ended| DirectoryStep::Close(ended.id));
    let moves = plan.ended.iter().map(|ended| DirectoryStep::MoveToTrash(*ended));
    let opens = plan.created.iter().map(|entry| DirectoryStep::Open(entry.clone()));
    closes.chain(moves).chain(opens).collect()
}

/// What startup has to do: complete recorded deletions, then open every partition.
pub(crate) fn startup_steps(model: &CatalogModel) -> Vec<DirectoryStep> {
    model
        .directory_tombstones()
        .map(DirectoryStep::MoveToTrash)
        .chain(model.entries().into_iter().map(DirectoryStep::Open))
        .collect()
}

#[cfg(test)]
mod tests;
