//! The contents of the Raft log. These types are stored and sent with postcard, so their fields and
//! variants keep their order: see `docs/format.md`.

use std::fmt;

use bytes::Bytes;
use corelog::PartitionId;
use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::format::{Admitted, BatchHeader};
use corelog::replication::PlannedStart;
use openraft::EntryPayload;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(pub(crate) Types: D = Command, R = Outcome, Node = Addresses);

pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type LeaderId = alias::CommittedLeaderIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;

/// Where a node is reached, as `HOST:PORT`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// By other nodes and by commands.
    pub peer: String,
    /// By the embedder's clients.
    pub client: String,
}

/// One incarnation of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct PartitionIncarnation {
    id: [u32; 3],
    incarnation: u64,
}

impl PartitionIncarnation {
    pub(crate) fn new(id: PartitionId, incarnation: u64) -> PartitionIncarnation {
        PartitionIncarnation { id: [id.stream, id.topic, id.partition], incarnation }
    }

    pub(crate) fn id(self) -> PartitionId {
        PartitionId::new(self.id[0], self.id[1], self.id[2])
    }

    pub(crate) fn incarnation(self) -> u64 {
        self.incarnation
    }
}

/// A consumer or a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) is_group: bool,
    pub(crate) id: u32,
}

impl From<ConsumerKey> for Consumer {
    fn from(key: ConsumerKey) -> Consumer {
        Consumer { is_group: key.kind == ConsumerKind::ConsumerGroup, id: key.id }
    }
}

impl From<Consumer> for ConsumerKey {
    fn from(Consumer { is_group, id }: Consumer) -> ConsumerKey {
        let kind = if is_group { ConsumerKind::ConsumerGroup } else { ConsumerKind::Consumer };
        ConsumerKey { kind, id }
    }
}

/// The end of a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) offset: u64,
    /// Of its last batch.
    pub(crate) timestamp: u64,
}

/// Describes a stamped batch. Its bytes travel and are stored apart.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) partition: PartitionIncarnation,
    pub(crate) base: u64,
    pub(crate) end: LogEnd,
    pub(crate) len: u32,
    pub(crate) checksum: u64,
    /// It has no bytes. At level 1, it and all before it are committed and deleted. At level 2 it may
    /// also be damaged or missing on every reachable node, so the receiver deletes nothing.
    pub(crate) lacks_payload: bool,
    #[serde(skip)]
    pub(crate) body: Option<Bytes>,
}

impl Batch {
    /// Describes the batch with `header`.
    pub(crate) fn new(partition: PartitionIncarnation, header: &BatchHeader) -> Batch {
        Batch {
            partition,
            base: header.base_offset,
            end: LogEnd {
                offset: header.end_offset().unwrap_or(u64::MAX),
                timestamp: header.base_timestamp,
            },
            len: header.batch_length as u32,
            checksum: header.batch_checksum,
            lacks_payload: false,
            body: None,
        }
    }

    pub(crate) fn matches_header(&self, header: &BatchHeader) -> bool {
        let other = Batch::new(self.partition, header);
        (self.base, self.end, self.checksum) == (other.base, other.end, other.checksum)
    }
}

/// A verified batch that the leader stamps when it takes its place in the log.
#[derive(Clone)]
pub(crate) struct UnstampedBatch {
    pub(crate) partition: PartitionIncarnation,
    pub(crate) admitted: Admitted,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Batch(Batch),
    /// A batch or a deletion that was outdated when it reached the leader's log.
    Dropped,
    /// Rows from `Planned::rows`.
    Catalog(Bytes),
    /// Stored consumer offsets; `None` deletes one.
    Offsets(Vec<(PartitionIncarnation, Consumer, Option<u64>)>),
    /// Raises a partition's start.
    Trim(PartitionIncarnation, u64),
    /// Replaces the embedder's record, if its version is still this one.
    Record(u64, Bytes),
    /// Raises the cluster to level 2, with these starts.
    Upgrade(StartOffsets),
    /// Raises the starts of partitions.
    Starts(StartOffsets),
    /// Only between the proposal and the leader's log, which replaces it.
    #[serde(skip)]
    Send(Box<UnstampedBatch>),
    /// Likewise. The starts were planned when the entries below this index were applied.
    #[serde(skip)]
    Delete(u64, Vec<(PartitionIncarnation, PlannedStart)>),
}

/// The first retained offsets of partitions.
pub(crate) type StartOffsets = Vec<(PartitionIncarnation, u64)>;

/// Which commands and files a cluster may use. `docs/cluster.md` lists the guarantees of each level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClusterLevel {
    #[default]
    One = 1,
    Two = 2,
}

impl ClusterLevel {
    pub(crate) const HIGHEST: ClusterLevel = ClusterLevel::Two;

    /// The lowest level that has `entry`.
    pub(crate) fn required_by(entry: &Entry) -> ClusterLevel {
        match entry.payload {
            EntryPayload::Normal(Command::Upgrade(_) | Command::Starts(_)) => ClusterLevel::Two,
            _ => ClusterLevel::One,
        }
    }
}

/// What applying a command has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The batch has this base offset.
    Stored(u64),
    /// Nothing: its partition has ended.
    Discarded,
    /// Nothing: it was planned on an earlier state.
    Outdated,
}

pub(crate) fn batch_of(entry: &Entry) -> Option<&Batch> {
    match &entry.payload {
        EntryPayload::Normal(Command::Batch(batch)) => Some(batch),
        _ => None,
    }
}

pub(crate) fn batch_of_mut(entry: &mut Entry) -> Option<&mut Batch> {
    match &mut entry.payload {
        EntryPayload::Normal(Command::Batch(batch)) => Some(batch),
        _ => None,
    }
}

/// About how many bytes `entry` takes, with its batch if `with_batch`.
pub(crate) fn estimated_bytes(entry: &Entry, with_batch: bool) -> usize {
    128 + match &entry.payload {
        EntryPayload::Normal(Command::Batch(batch)) if with_batch => batch.len as usize,
        EntryPayload::Normal(Command::Catalog(bytes) | Command::Record(_, bytes)) => bytes.len(),
        EntryPayload::Normal(Command::Offsets(offsets)) => size_of_val(&offsets[..]),
        EntryPayload::Normal(Command::Upgrade(starts) | Command::Starts(starts)) => {
            size_of_val(&starts[..])
        }
        _ => 0,
    }
}

/// Without contents, which may be messages or password hashes.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Command::Batch(_) | Command::Dropped | Command::Send(_) => "batch",
            Command::Catalog(_) => "catalog",
            Command::Offsets(_) => "offsets",
            Command::Trim(..) | Command::Starts(_) | Command::Delete(..) => "trim",
            Command::Upgrade(_) => "upgrade",
            Command::Record(..) => "record",
        })
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
