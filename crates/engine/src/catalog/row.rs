//! A row of the catalog. Changes write rows, and the in-memory model is built from them.

use corelog_shard::PartitionId;

use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::{BucketOwnerClaim, EndedIncarnation};

/// One row of the catalog. A `record` of `None` deletes the row.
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
    /// The first incarnation that this catalog issued. It is written when the catalog is created.
    FirstIncarnation(u64),
    /// The incarnation that the next partition gets.
    NextIncarnation(u64),
    /// Every partition with a lower incarnation has had its directory created.
    DirectoriesCreatedBelowIncarnation(u64),
    /// The number of journal files that may hold batches.
    JournalFileCount(u32),
    /// This incarnation's directory is still to be created, on first use. This is an exception to
    /// [`Row::DirectoriesCreatedBelowIncarnation`].
    DirectoryCreationPending(u64),
    /// Removes that mark, because the directory exists or is no longer needed.
    DirectoryCreationPendingDropped(u64),
    /// The index, in the replicated log, of the last applied change.
    AppliedLogIndex(u64),
    /// Marks this incarnation's directory for deletion.
    DirectoryTombstone(EndedIncarnation),
    /// Removes a directory's tombstone, because the deletion is complete.
    DirectoryTombstoneDropped(EndedIncarnation),
    /// This incarnation was deleted and may still have objects in the bucket.
    BucketTombstone(u64),
    /// Removes a bucket tombstone, because the deletion is complete.
    BucketTombstoneDropped(u64),
    /// When the grace period for this deleted incarnation's objects began, in microseconds. Writing
    /// or dropping the incarnation's [`Row::BucketTombstone`] removes it.
    DeletionGracePeriodStart(u64, u64),
    /// The ownership claim that was last published to the bucket.
    BucketClaim(BucketOwnerClaim),
}
