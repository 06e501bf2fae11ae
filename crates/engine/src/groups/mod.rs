//! Consumer group state: the members, and which of them owns each partition.
//!
//! The catalog stores which groups exist and partitions store their offsets. Membership is kept in
//! memory only: clients rejoin after a restart, so a dead member cannot keep a partition. The
//! public calls are in `api::groups`.
//!
//! | file | contents |
//! | --- | --- |
//! | `group` | one group as a state machine without I/O or clock: members, assignment, fencing, generation |
//! | `progress` | one partition's polls in flight and uncommitted messages |
//! | `fast_path` | one partition's state under its own lock, so that polls do not contend for the group's lock |
//! | `assignment_cache` | each thread's copies of members' assignments, for the same purpose |
//! | `membership` | the lock around each group, and the limits on all groups |

mod assignment_cache;
mod error;
mod fast_path;
mod group;
mod membership;
mod progress;

use std::fmt;

use corelog_shard::PartitionId;
use corelog_storage::ConsumerKey;

pub use error::{GroupError, GroupOffsetError, GroupPollError};
pub(crate) use fast_path::PartitionFastPathSlot;
pub(crate) use group::OwnershipEpoch;
pub(crate) use membership::{GroupLimits, GroupRoster, MembershipRegistry};
pub(crate) use progress::Delivery;

/// A consumer group's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    /// Its stream's id.
    pub stream: u32,
    /// Its topic's id.
    pub topic: u32,
    /// The group's [`GroupInfo::id`](crate::internal::GroupInfo::id).
    pub group: u32,
}

/// An id that the embedder assigns to a consumer, such as a broker's connection. It is unrelated to
/// [`Client`](crate::Client).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u128);

/// A client in a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The group.
    pub group: GroupId,
    /// The client.
    pub client: ClientId,
}

/// The partitions that a member may poll.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assignment {
    /// The member's id in its group: the lowest free one when it joined.
    pub member: u32,
    /// Increases with every change to the group.
    pub generation: u64,
    /// The partitions, in order of assignment.
    pub partitions: Vec<u32>,
}

/// A consumer group's members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDetails {
    /// As in [`Assignment::generation`].
    pub generation: u64,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// The members, by id.
    pub members: Vec<MemberInfo>,
}

/// A member and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// Its id in the group.
    pub id: u32,
    /// Its client.
    pub client: ClientId,
    /// Its partitions, including those that are being reassigned and that it can no longer poll.
    pub partitions: Vec<u32>,
}

impl GroupId {
    /// The consumer group `group` of a topic.
    pub const fn new(stream: u32, topic: u32, group: u32) -> GroupId {
        GroupId { stream, topic, group }
    }

    /// The key under which the group's offsets are stored.
    pub const fn consumer(self) -> ConsumerKey {
        ConsumerKey::group(self.group)
    }

    /// A partition of its topic.
    pub const fn partition(self, partition: u32) -> PartitionId {
        PartitionId::new(self.stream, self.topic, partition)
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "consumer group {}/{}/{}", self.stream, self.topic, self.group)
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {:#x}", self.0)
    }
}
