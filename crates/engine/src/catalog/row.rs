//! A row of the catalog as a value: what a change writes, and what the catalog in memory is made
//! from.

use corelog_shard::PartitionId;

use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::{EndedIncarnation, OwnerClaim};

/// One row; without a record, the row goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Row {
    Stream {
        id: u32,
        record: Option<StreamRecord>,
    },
    Topic {
        stream: u32,
        id: u32,
        record: Option<TopicRecord>,
    },
    Partition {
        id: PartitionId,
        record: Option<PartitionRecord>,
    },
    Group {
        stream: u32,
        topic: u32,
        id: u32,
        record: Option<GroupRecord>,
    },
    /// The first incarnation that this catalog gave; written when it was made.
    FirstIncarnation(u64),
    /// The incarnation that the next partition gets.
    NextIncarnation(u64),
    /// Every partition with a lower incarnation has had its directory created.
    DirectoriesCreatedBelow(u64),
    /// The number of journal files that may hold batches.
    JournalCount(u32),
    /// Whether this incarnation is an exception to [`Row::CreatedBelow`]: it gets its directory on
    /// first use.
    DirectoryPending(u64, bool),
    /// The position, in a replicated log, of the last change.
    AppliedIndex(u64),
    /// A tombstone: this directory is to be deleted.
    DirectoryTombstone(EndedIncarnation),
    /// The deletion is complete: its tombstone goes.
    DirectoryTombstoneDropped(EndedIncarnation),
    /// Whether this incarnation was deleted and may still have objects in the bucket.
    BucketTombstone(u64, bool),
    /// When the grace period of its objects began, in microseconds. Any [`Row::Ended`] removes it.
    GracePeriodStart(u64, u64),
    /// What was last sent to the bucket.
    Claim(OwnerClaim),
}
