//! The contents of the Raft log. These types are stored and sent with postcard, so their fields and
//! variants keep their order: see `crates/README.md`.

use std::fmt;

use bytes::Bytes;
use corelog::PartitionId;
use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::internal::PlannedStart;
use corelog::internal::format::{Admitted, BatchHeader};
use openraft::EntryPayload;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

use crate::tasks::RaftRuntime;

openraft::declare_raft_types!(
    pub(crate) Types: D = Command, R = ApplyOutcome, Node = Addresses, AsyncRuntime = RaftRuntime
);

pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type LeaderId = alias::CommittedLeaderIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;

/// The addresses of a node, each as `HOST:PORT`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The address for other nodes and for administrative commands.
    pub peer: String,
    /// The address at which the embedding application serves its clients.
    pub client: String,
}

/// A partition's id together with its incarnation, which is new each time the partition is created
/// or purged.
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

/// A consumer or a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Consumer {
    Numbered(u32),
    Group(u32),
    /// Only from `FeatureLevel::Three` on.
    Named {
        id: u32,
        name_hash: u32,
    },
}

impl From<ConsumerKey> for Consumer {
    fn from(ConsumerKey { kind, id, name_hash }: ConsumerKey) -> Consumer {
        match kind {
            ConsumerKind::ConsumerGroup => Consumer::Group(id),
            ConsumerKind::Consumer if name_hash == 0 => Consumer::Numbered(id),
            ConsumerKind::Consumer => Consumer::Named { id, name_hash },
        }
    }
}

impl From<Consumer> for ConsumerKey {
    fn from(consumer: Consumer) -> ConsumerKey {
        match consumer {
            Consumer::Numbered(id) => ConsumerKey::numbered(id),
            Consumer::Group(id) => ConsumerKey::group(id),
            Consumer::Named { id, name_hash } => {
                ConsumerKey { name_hash, ..ConsumerKey::numbered(id) }
            }
        }
    }
}

/// The end of a partition's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionLogEnd {
    pub(crate) offset: u64,
    /// The timestamp of the last batch.
    pub(crate) timestamp: u64,
}

/// Describes a batch whose offsets and timestamp have been assigned. Its bytes are sent and stored
/// separately.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) partition: PartitionIncarnation,
    pub(crate) base: u64,
    pub(crate) end: PartitionLogEnd,
    pub(crate) len: u32,
    pub(crate) checksum: u64,
    /// Whether the entry was sent without the batch's bytes. At `FeatureLevel::One`, this implies
    /// that this batch and all earlier ones of the partition are committed and deleted. At
    /// `FeatureLevel::Two` the batch may instead be damaged or missing on every reachable node, so
    /// the receiver must not conclude that it can delete anything.
    pub(crate) lacks_payload: bool,
    #[serde(skip)]
    pub(crate) body: Option<Bytes>,
}

impl Batch {
    /// Creates the description of a batch from its `header`, without a body.
    pub(crate) fn new(partition: PartitionIncarnation, header: &BatchHeader) -> Batch {
        Batch {
            partition,
            base: header.base_offset,
            end: PartitionLogEnd {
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

/// A verified batch without offsets or a timestamp. The leader assigns them when it appends the
/// entry to its log.
#[derive(Clone)]
pub(crate) struct UnstampedBatch {
    pub(crate) partition: PartitionIncarnation,
    pub(crate) validation_proof: Admitted,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Batch(Batch),
    /// A no-op that replaces a batch or a deletion which was already outdated when it reached the
    /// leader's log.
    Dropped,
    /// A change of the catalog, as the rows from `Planned::rows`.
    Catalog(Bytes),
    /// Stored consumer offsets; `None` deletes one.
    Offsets(Vec<(PartitionIncarnation, Consumer, Option<u64>)>),
    /// Raises a partition's start offset.
    Trim(PartitionIncarnation, u64),
    /// Replaces the embedding application's replicated state (see `Record`) with these bytes, if
    /// that state still has this version.
    Record(u64, Bytes),
    /// Raises the cluster to level 2, with these initial start offsets.
    Upgrade(StartOffsets),
    /// Raises the start offsets of partitions.
    Starts(StartOffsets),
    /// Raises the cluster from level 2 to level 3.
    UpgradeToLevelThree,
    /// A proposed batch. This variant is never stored: the leader converts it to `Batch` or
    /// `Dropped` when it appends the entry to its log.
    #[serde(skip)]
    Send(Box<UnstampedBatch>),
    /// A proposed deletion of segments. Like `Send`, this variant is never stored: the leader
    /// converts it when it appends the entry. The `u64` identifies the state from which the new
    /// start offsets were computed: it is the index of the first entry that had not been applied
    /// then.
    #[serde(skip)]
    Delete(u64, Vec<(PartitionIncarnation, PlannedStart)>),
}

/// The first retained offsets of partitions.
pub(crate) type StartOffsets = Vec<(PartitionIncarnation, u64)>;

/// The cluster's feature version, which determines the commands and file formats that it may use.
/// `docs/cluster.md` lists the guarantees of each level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FeatureLevel {
    #[default]
    One = 1,
    Two = 2,
    Three = 3,
}

impl FeatureLevel {
    pub(crate) const HIGHEST: FeatureLevel = FeatureLevel::Three;

    /// Returns the lowest level that supports `entry`.
    pub(crate) fn required_by(entry: &Entry) -> FeatureLevel {
        match &entry.payload {
            EntryPayload::Normal(Command::UpgradeToLevelThree) => FeatureLevel::Three,
            EntryPayload::Normal(Command::Offsets(offsets))
                if offsets.iter().any(|(_, it, _)| matches!(it, Consumer::Named { .. })) =>
            {
                FeatureLevel::Three
            }
            EntryPayload::Normal(Command::Upgrade(_) | Command::Starts(_)) => FeatureLevel::Two,
            _ => FeatureLevel::One,
        }
    }
}

/// The result of applying a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApplyOutcome {
    Done,
    /// The batch was stored at this base offset.
    StoredAtOffset(u64),
    /// The command had no effect, because its partition was deleted or purged, or the leader
    /// dropped it.
    Discarded,
    /// The command had no effect, because the state from which it was computed has changed since.
    BasedOnOutdatedState,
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

/// Returns the approximate size of `entry` in bytes, including its batch if `with_batch`.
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

/// Omits the contents, which may be messages or password hashes.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Command::Batch(_) | Command::Dropped | Command::Send(_) => "batch",
            Command::Catalog(_) => "catalog",
            Command::Offsets(_) => "offsets",
            Command::Trim(..) | Command::Starts(_) | Command::Delete(..) => "trim",
            Command::Upgrade(_) | Command::UpgradeToLevelThree => "upgrade",
            Command::Record(..) => "record",
        })
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
