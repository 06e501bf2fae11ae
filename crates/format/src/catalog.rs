//! The schema of the catalog: its versions, tables, keys and record layouts. The engine and the
//! inspector open the tables with redb, on which this crate does not depend. Not a stable API.

use std::marker::PhantomData;

/// The oldest readable version. It has no tombstones, and its first change upgrades it.
pub const VERSION_MIN: u64 = 2;
/// The version of a catalog that has no journals and no pending directories, and is not replicated.
pub const VERSION_UNJOURNALED: u64 = 3;
/// The version of a catalog that has journals or pending directories, but is not replicated.
pub const VERSION_JOURNALED: u64 = 4;
/// The newest version, which replicated catalogs use. A version defines the tables and their keys.
pub const VERSION_LATEST: u64 = 5;

/// A table with keys of type `K` and values of type `V`.
#[derive(Debug, Clone, Copy)]
pub struct Table<K, V> {
    /// The table's name in the database.
    pub name: &'static str,
    types: PhantomData<(K, V)>,
}

const fn table<K, V>(name: &'static str) -> Table<K, V> {
    Table { name, types: PhantomData }
}

/// Catalog-wide numbers, under the keys in [`meta`].
pub const META: Table<&str, u64> = table("meta");
/// A [`stream_or_group`] record for each stream id.
pub const STREAMS: Table<u32, &[u8]> = table("streams");
/// A [`topic`] record for each [`TopicKey`].
pub const TOPICS: Table<u32, &[u8]> = table("topics");
/// A [`partition`] record for each [`PartitionKey`].
pub const PARTITIONS: Table<u64, &[u8]> = table("partitions");
/// A [`stream_or_group`] record for each [`GroupKey`].
pub const GROUPS: Table<u64, &[u8]> = table("groups");
/// Tombstones: a [`PartitionKey`] and an incarnation. Since version 3.
pub const DIRECTORY_TOMBSTONES: Table<(u64, u64), ()> = table("deleted");
/// The incarnations whose directory is created on first use. Since version 4.
pub const PENDING_DIRECTORIES: Table<u64, ()> = table("unmade");
/// The deleted incarnations whose objects may remain. Only a tiered directory has this table, in any
/// version; older releases ignore it.
pub const BUCKET_TOMBSTONES: Table<u64, ()> = table("tier_ended");
/// The start of the grace period of each of those, in microseconds.
pub const DELETION_GRACE_PERIOD_STARTS: Table<u64, u64> = table("tier_ended_since");

/// The keys of the table [`META`].
pub mod meta {
    /// The catalog's version.
    pub const VERSION: &str = "version";
    /// The first incarnation that this catalog issued. Directories with a lower incarnation belong
    /// to another catalog.
    pub const FIRST_INCARNATION: &str = "first_incarnation";
    /// The incarnation of the next partition. It never decreases.
    pub const NEXT_INCARNATION: &str = "next_incarnation";
    /// The incarnation below which every partition's directory was created, unless it is pending.
    pub const CREATED_BELOW: &str = "created_below";
    /// The number of journal files that may hold batches. Absent if it is 0.
    pub const JOURNAL_COUNT: &str = "journals";
    /// The index of the last change in the Raft log. Only version 5 has it.
    pub const APPLIED_INDEX: &str = "applied";
    /// The fields of the claim on the bucket. Only a tiered directory has them.
    pub const BUCKET_CLAIM: [&str; 4] =
        ["tier_owner", "tier_sequence", "tier_generation", "tier_fenced"];
}

/// The number of bits for a stream id.
const STREAM_BITS: u32 = 20;
/// The number of bits for a topic id.
const TOPIC_BITS: u32 = 12;
/// The number of bits for a partition id. Of the 1,048,576 values, 1,000,000 are used.
const PARTITION_BITS: u32 = 20;

/// The key of a topic, stored as `stream << 12 | topic`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicKey {
    /// The stream's id.
    pub stream: u32,
    /// The topic's id within the stream.
    pub topic: u32,
}

impl TopicKey {
    /// The stored key.
    pub const fn pack(self) -> u32 {
        self.stream << TOPIC_BITS | self.topic
    }

    /// The ids in a stored key.
    pub const fn unpack(key: u32) -> TopicKey {
        TopicKey { stream: key >> TOPIC_BITS, topic: key & ((1 << TOPIC_BITS) - 1) }
    }
}

/// The key of a partition, stored as `stream << 32 | topic << 20 | partition`, so that a topic's
/// partitions are adjacent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionKey {
    /// The partition's topic.
    pub topic: TopicKey,
    /// The partition's id within the topic.
    pub partition: u32,
}

impl PartitionKey {
    /// The key with these ids, or `None` if one is too large.
    pub fn from_ids(stream: u64, topic: u64, partition: u64) -> Option<PartitionKey> {
        let id = |id: u64, bits: u32| (id >> bits == 0).then_some(id as u32);
        let topic = TopicKey { stream: id(stream, STREAM_BITS)?, topic: id(topic, TOPIC_BITS)? };
        Some(PartitionKey { topic, partition: id(partition, PARTITION_BITS)? })
    }

    /// The stored key.
    pub const fn pack(self) -> u64 {
        (self.topic.pack() as u64) << PARTITION_BITS | self.partition as u64
    }

    /// The ids in a stored key. A valid key has 52 bits, and higher bits are ignored.
    pub const fn unpack(key: u64) -> PartitionKey {
        PartitionKey {
            topic: TopicKey::unpack((key >> PARTITION_BITS) as u32),
            partition: (key & ((1 << PARTITION_BITS) - 1)) as u32,
        }
    }
}

/// The key of a consumer group, stored as `stream << 44 | topic << 32 | group`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupKey {
    /// The group's topic.
    pub topic: TopicKey,
    /// The group's id within the topic.
    pub group: u32,
}

impl GroupKey {
    /// The stored key.
    pub const fn pack(self) -> u64 {
        (self.topic.pack() as u64) << u32::BITS | self.group as u64
    }

    /// The ids in a stored key.
    pub const fn unpack(key: u64) -> GroupKey {
        GroupKey { topic: TopicKey::unpack((key >> u32::BITS) as u32), group: key as u32 }
    }
}

/// The version of a record. A record has its version, little-endian fields at fixed positions, and
/// then its variable-length parts.
pub const RECORD_VERSION: u16 = 2;

/// The version of the record of a group that holds retention before its first commit. The name is
/// followed by the partitions in which it does, each a `u32`, or by nothing if it does so in all.
pub const HOLDING_GROUP_RECORD_VERSION: u16 = 3;

/// The byte position and length of a field in a record.
#[derive(Debug, Clone, Copy)]
pub struct FieldLayout {
    /// The field's first byte.
    pub position: usize,
    /// Its width in bytes, at most 8.
    pub len: usize,
}

const fn field(position: usize, len: usize) -> FieldLayout {
    FieldLayout { position, len }
}

impl FieldLayout {
    /// The field's value, or `None` if the record is too short.
    pub fn get(self, record: &[u8]) -> Option<u64> {
        let mut wide = [0; 8];
        wide[..self.len].copy_from_slice(record.get(self.position..self.position + self.len)?);
        Some(u64::from_le_bytes(wide))
    }

    /// Stores `value` in the field.
    ///
    /// # Panics
    /// If the record is too short.
    pub fn put(self, record: &mut [u8], value: u64) {
        let wide = value.to_le_bytes();
        debug_assert!(wide[self.len..].iter().all(|byte| *byte == 0), "{value} in {self:?}");
        record[self.position..self.position + self.len].copy_from_slice(&wide[..self.len]);
    }
}

/// The fixed fields of a stream record or a group record. The name follows them.
pub mod stream_or_group {
    use super::{FieldLayout, field};

    /// See [`RECORD_VERSION`](super::RECORD_VERSION).
    pub const VERSION: FieldLayout = field(0, 2);
    /// The length of the name in bytes.
    pub const NAME_LEN: FieldLayout = field(2, 1);
    /// Zero.
    pub const RESERVED: FieldLayout = field(3, 5);
    /// The creation time, in microseconds since the Unix epoch.
    pub const CREATED_US: FieldLayout = field(8, 8);
    /// The bytes before the name.
    pub const FIXED_PART_LEN: usize = 16;
}

/// The fields of a topic's record. The name follows, then the explicit options.
pub mod topic {
    use super::{FieldLayout, field};

    /// See [`RECORD_VERSION`](super::RECORD_VERSION).
    pub const VERSION: FieldLayout = field(0, 2);
    /// A set of the `FLAG_` bits.
    pub const FLAGS: FieldLayout = field(2, 2);
    /// The number of partitions.
    pub const PARTITIONS: FieldLayout = field(4, 4);
    /// The creation time, in microseconds since the Unix epoch.
    pub const CREATED_US: FieldLayout = field(8, 8);
    /// The size at which a segment is sealed.
    pub const SEGMENT_BYTES: FieldLayout = field(16, 8);
    /// The number of buffered messages that causes a write.
    pub const MESSAGES_REQUIRED_TO_SAVE: FieldLayout = field(24, 4);
    /// The length of the name in bytes.
    pub const NAME_LEN: FieldLayout = field(28, 1);
    /// The code of the declared compression.
    pub const COMPRESSION: FieldLayout = field(29, 1);
    /// Zero.
    pub const RESERVED: FieldLayout = field(30, 2);
    /// The number of buffered bytes that causes a write.
    pub const BYTES_REQUIRED_TO_SAVE: FieldLayout = field(32, 8);
    /// The longest time for which a message is buffered.
    pub const FLUSH_AFTER_US: FieldLayout = field(40, 8);
    /// The bytes between index entries.
    pub const INDEX_STEP: FieldLayout = field(48, 8);
    /// The age at which messages expire. All bits set: never.
    pub const MESSAGE_EXPIRY_US: FieldLayout = field(56, 8);
    /// The size limit in bytes. All bits set: none.
    pub const MAX_TOPIC_SIZE: FieldLayout = field(64, 8);
    /// The id of the next consumer group.
    pub const NEXT_GROUP_ID: FieldLayout = field(72, 4);
    /// The length of the options block in bytes.
    pub const EXPLICIT_OPTIONS_LEN: FieldLayout = field(76, 4);
    /// The bytes before the name.
    pub const FIXED_PART_LEN: usize = 80;

    /// The option `enforce_fsync`.
    pub const FLAG_ENFORCE_FSYNC: u64 = 1;
    /// The option `preallocate_segments`.
    pub const FLAG_PREALLOCATE: u64 = 2;
    /// The option `verify_reads`.
    pub const FLAG_VERIFY_READS: u64 = 4;
    /// The active segment is sealed by age, so that it can expire.
    pub const FLAG_ROLL_BY_AGE: u64 = 8;
    /// The size limit applies exactly.
    pub const FLAG_EXACT_SIZE_RETENTION: u64 = 16;
}

/// The fields of a partition's record.
pub mod partition {
    use super::{FieldLayout, field};

    /// See [`RECORD_VERSION`](super::RECORD_VERSION).
    pub const VERSION: FieldLayout = field(0, 2);
    /// Zero.
    pub const RESERVED: FieldLayout = field(2, 6);
    /// The partition's incarnation.
    pub const INCARNATION: FieldLayout = field(8, 8);
    /// The creation time, in microseconds since the Unix epoch.
    pub const CREATED_US: FieldLayout = field(16, 8);
    /// The length of the record.
    pub const RECORD_LEN: usize = 24;
}
