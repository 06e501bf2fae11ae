//! An administrative workload: it creates, renames, purges and deletes topics, adds and removes
//! partitions, stores consumer offsets and deletes segments. A single simulated operator makes
//! these changes one at a time, in a dedicated stream.
//!
//! | file | contents |
//! | --- | --- |
//! | `operator` | applies changes to a running engine, and writes a ledger entry before and after each |
//! | `snapshot` | reads the whole stream from an engine, batch by batch |
//!
//! `history/stream_model.rs` defines which states are valid after a crash.
//!
//! An acknowledged change survives a crash. An unacknowledged change is applied completely or not
//! at all. Deleted or purged data never reappears.

mod operator;
mod snapshot;

use std::collections::BTreeMap;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, PartitionId};
use serde::{Deserialize, Serialize};

use crate::batch_generator::BatchKey;
use crate::ledger::{AckVariants, PartitionIdFields};

pub use operator::SimulatedOperator;
pub use snapshot::read_snapshot;

/// The id of the operator's stream.
pub const ADMIN_WORKLOAD_STREAM_ID: u32 = 1;
/// The maximum number of topics in the stream at any time.
const MAX_TOPICS: u32 = 4;
/// The maximum number of partitions in a topic at any time.
const MAX_PARTITIONS: u32 = 3;
/// The number of consumers that store offsets.
const CONSUMER_COUNT: u32 = 2;

/// An operation that the operator performs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminChange {
    /// Creates a topic with the lowest free id.
    CreateTopic {
        /// The id that the topic must get.
        topic: u32,
        /// The number from which the topic's name is built.
        name: u64,
        /// The number of partitions.
        partitions: u32,
        /// The topic's `enforce_fsync` option.
        enforce_fsync: bool,
    },
    /// Renames a topic.
    RenameTopic {
        /// The topic's id.
        topic: u32,
        /// The number from which the new name is built.
        name: u64,
    },
    /// Deletes a topic's messages and stored offsets.
    PurgeTopic {
        /// The topic's id.
        topic: u32,
    },
    /// Deletes a topic.
    DeleteTopic {
        /// The topic's id.
        topic: u32,
    },
    /// Adds partitions after the existing ones.
    AddPartitions {
        /// The topic's id.
        topic: u32,
        /// The number of partitions to add.
        count: u32,
    },
    /// Removes a topic's last partitions.
    RemovePartitions {
        /// The topic's id.
        topic: u32,
        /// The number of partitions to remove.
        count: u32,
    },
    /// Stores or deletes a consumer's offset.
    StoreOffset {
        /// The partition that the offset refers to.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The consumer's id.
        consumer_id: u32,
        /// The offset to store, or `None` to delete the stored offset.
        offset: Option<u64>,
        /// The requested acknowledgement level.
        #[serde(with = "AckVariants")]
        level: Ack,
    },
    /// Deletes the oldest sealed segments.
    Trim {
        /// The partition to trim.
        #[serde(with = "PartitionIdFields")]
        partition: PartitionId,
        /// The maximum number of segments to delete.
        count: u32,
    },
}

/// The complete state of the operator's stream, as an engine serves it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSnapshot {
    /// The topics, by id.
    pub topics: BTreeMap<u32, TopicSnapshot>,
}

/// The state of a topic in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSnapshot {
    /// The number from which the topic's name is built.
    pub name_suffix: u64,
    /// The topic's `enforce_fsync` option.
    pub enforce_fsync: bool,
    /// The partitions, in the order of their ids.
    pub partitions: Vec<PartitionSnapshot>,
}

/// The state of a partition in a snapshot: its batches and its consumers' stored offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSnapshot {
    /// The first retained offset.
    pub start_offset: u64,
    /// The offset after the last message.
    pub end_offset: u64,
    /// All batches, in order.
    pub batches: Vec<BatchLocation>,
    /// Stored offsets by consumer.
    pub offsets_by_consumer: BTreeMap<u32, u64>,
}

/// A batch's key, with its offsets and timestamp in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchLocation {
    /// The batch's key.
    pub key: BatchKey,
    /// The offset of the first message.
    pub base: u64,
    /// The offset after the last message.
    pub end: u64,
    /// The base timestamp, in microseconds since the Unix epoch.
    pub time: u64,
}

impl AdminChange {
    /// Whether this changes the catalog. Such a change is always durable once acknowledged.
    pub fn is_catalog_change(&self) -> bool {
        !matches!(self, AdminChange::StoreOffset { .. } | AdminChange::Trim { .. })
    }
}

pub(crate) fn consumer_key(consumer_id: u32) -> ConsumerKey {
    ConsumerKey::numbered(consumer_id)
}

/// Builds a topic's name from a number.
fn topic_name(name: u64) -> String {
    format!("name {name}")
}
