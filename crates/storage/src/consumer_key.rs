//! Identifies a consumer or a consumer group within a partition.

use std::fmt;

use corelog_format::checksum::xxh32;
use corelog_format::{ConsumerKind, Identifier};

/// A consumer, or a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerKey {
    /// Consumer or group. The two have separate id spaces.
    pub kind: ConsumerKind,
    /// For a consumer, its numeric id or the XXH32 hash (seed 0) of its name. For a group, its id.
    pub id: u32,
}

impl ConsumerKey {
    /// The key of a consumer, by number or name. As in Iggy, a name is hashed with XXH32 (seed 0),
    /// so a name and the number equal to its hash identify the same consumer.
    pub fn consumer(id: Identifier<'_>) -> Self {
        let id = match id {
            Identifier::Numeric(id) => id,
            Identifier::String(name) => xxh32(name.as_str().as_bytes()),
        };
        ConsumerKey { kind: ConsumerKind::Consumer, id }
    }

    /// The key of the consumer group that has this id in its topic.
    pub const fn group(id: u32) -> Self {
        ConsumerKey { kind: ConsumerKind::ConsumerGroup, id }
    }
}

impl fmt::Display for ConsumerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ConsumerKind::Consumer => write!(f, "consumer {}", self.id),
            ConsumerKind::ConsumerGroup => write!(f, "group {}", self.id),
        }
    }
}
