//! Why a consumer group refused.

use corelog_shard::{OffsetError, PollError};

use super::{GroupId, Member};

/// A client is no member of a group, or may not do with a partition what it asked for. Nothing was
/// done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// There is no such consumer group.
    #[error("{0} does not exist; create it first")]
    Unknown(GroupId),
    /// The client has not joined, or has left, or the engine was opened anew since.
    #[error("{} is not a member of {}; join it first", .0.client, .0.group)]
    NotMember(Member),
    /// The partition is another member's, or the topic has no such partition.
    #[error(
        "partition {partition} is not assigned to {} in {}; sync to get the current \
         assignment",
        .member.client, .member.group
    )]
    NotOwner {
        /// Who asked.
        member: Member,
        /// For which partition.
        partition: u32,
    },
    /// The partition is the client's, but is to go to another member. It may store offsets in it,
    /// and poll no more.
    #[error(
        "partition {partition} is being reassigned from {} to another member of {}; store the \
         offset of the polled messages, then sync",
        .member.client, .member.group
    )]
    Leaving {
        /// Who asked.
        member: Member,
        /// For which partition.
        partition: u32,
    },
    /// As many as the engine allows.
    #[error(
        "the limit of {max} {what} is reached; remove members, or open the engine with larger \
         `Limits`"
    )]
    TooMany {
        /// Of what.
        what: &'static str,
        /// How many there may be.
        max: usize,
    },
}

/// A member's poll was not served.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupPollError {
    /// The group's refusal. Where the partition went to another member while the poll was on its
    /// way, that one gets the messages.
    #[error("{0}")]
    Group(#[from] GroupError),
    /// The partition's.
    #[error("{0}")]
    Poll(#[source] PollError),
}

/// A member's offset was not stored or deleted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupOffsetError {
    /// The group's refusal.
    #[error("{0}")]
    Group(#[from] GroupError),
    /// The partition's.
    #[error("{0}")]
    Offset(#[source] OffsetError),
}
