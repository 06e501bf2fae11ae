//! The errors of consumer group operations.

use corelog_shard::{OffsetError, PollError};

use super::{GroupId, Member};

/// Why a consumer group rejected a request. The request had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// There is no such consumer group.
    #[error("{0} does not exist; create it first")]
    Unknown(GroupId),
    /// The client has not joined since the engine was opened, or has left.
    #[error("{} is not a member of {}; join it first", .0.client, .0.group)]
    NotMember(Member),
    /// The partition is another member's, or the topic has no such partition.
    #[error(
        "partition {partition} is not assigned to {} in {}; sync to get the current \
         assignment",
        .member.client, .member.group
    )]
    NotOwner {
        /// The requesting member.
        member: Member,
        /// The requested partition.
        partition: u32,
    },
    /// The partition is being reassigned. Its current owner can still store offsets, but cannot poll.
    #[error(
        "partition {partition} is being reassigned from {} to another member of {}; store the \
         offset of the polled messages, then sync",
        .member.client, .member.group
    )]
    Leaving {
        /// The requesting member.
        member: Member,
        /// The requested partition.
        partition: u32,
    },
    /// `Limits::group_members` or `Limits::group_partitions` is reached.
    #[error(
        "the limit of {max} {what} is reached; remove members, or open the engine with larger \
         `Limits`"
    )]
    TooMany {
        /// The resource that is exhausted.
        what: &'static str,
        /// The maximum.
        max: usize,
    },
}

/// Why a group member's poll failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupPollError {
    /// The group rejected the poll. If the partition was reassigned during the poll, its new owner
    /// receives the messages.
    #[error("{0}")]
    Group(#[from] GroupError),
    /// The partition returned an error.
    #[error("{0}")]
    Poll(#[source] PollError),
}

/// A member's offset was not stored or deleted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupOffsetError {
    /// The group rejected the request.
    #[error("{0}")]
    Group(#[from] GroupError),
    /// The partition returned an error.
    #[error("{0}")]
    Offset(#[source] OffsetError),
}
