//! Identifies a consumer or a consumer group within a partition.

use std::fmt;

use corelog_format::checksum::xxh32;
use corelog_format::{ConsumerKind, Identifier, OffsetEntry};

/// A consumer, or a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerKey {
    /// Consumer or group. The two have separate id spaces.
    pub kind: ConsumerKind,
    /// For a consumer, its numeric id or the XXH32 hash (seed 0) of its name. For a group, its id.
    pub id: u32,
    /// A second hash of a consumer's name, which keeps names with the same `id` apart. It is 0 for
    /// a number and for a group.
    pub name_hash: u32,
}

impl ConsumerKey {
    /// The key of a consumer, by number or name. Each name has its own offset. As in Iggy, the
    /// number equal to a name's XXH32 hash (seed 0) addresses that offset too. An offset that was
    /// stored under that number goes to the first name that uses it.
    pub fn consumer(id: Identifier<'_>) -> Self {
        match id {
            Identifier::Numeric(id) => ConsumerKey::numbered(id),
            Identifier::String(name) => ConsumerKey {
                name_hash: OffsetEntry::hash_name(name.as_str()),
                ..ConsumerKey::numbered(xxh32(name.as_str().as_bytes()))
            },
        }
    }

    /// The key of the consumer with this number.
    pub const fn numbered(id: u32) -> Self {
        ConsumerKey { kind: ConsumerKind::Consumer, id, name_hash: 0 }
    }

    /// The key of the consumer group that has this id in its topic.
    pub const fn group(id: u32) -> Self {
        ConsumerKey { kind: ConsumerKind::ConsumerGroup, id, name_hash: 0 }
    }

    /// The key that addresses this consumer by its id alone.
    #[must_use]
    pub const fn without_name(self) -> Self {
        ConsumerKey { name_hash: 0, ..self }
    }
}

impl From<&OffsetEntry> for ConsumerKey {
    fn from(&OffsetEntry { kind, id, name_hash, .. }: &OffsetEntry) -> Self {
        ConsumerKey { kind, id, name_hash }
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
