//! What can go wrong with the catalog.

use std::fmt;
use std::path::PathBuf;

use corelog_format::FormatError;
use corelog_io::IoError;
use corelog_shard::{ControlError, PartitionId};
use corelog_storage::ConfigError;

use crate::data_dir::partition_path;
use crate::topic::{InvalidTopic, OptionError};

/// The catalog cannot be read or changed. Where a change was asked for, nothing of it was made. But
/// where the engine ends while the disk still fails, the change may be found as a whole by the next
/// opening. Changes work again when the disk does.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// The disk failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The store below the catalog failed.
    #[error("catalog database error: {0}")]
    Store(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// Written by a newer release; nothing was changed.
    #[error(
        "the {what} has version {found}, but this build reads up to {known}; open it with the \
         release that wrote it or a newer one"
    )]
    Newer {
        /// What is newer: the catalog or one of its records.
        what: &'static str,
        /// Its version.
        found: u32,
        /// The newest version that this build reads.
        known: u32,
    },
    /// Written by an early release, before streams had names; nothing was changed.
    #[error(
        "the catalog has version {found}, from a release before 0.2, which this build cannot \
         read; use that release to copy the logs into a new topic"
    )]
    Older {
        /// Its version.
        found: u32,
    },
    /// A rebuild cannot adopt a directory; nothing was changed.
    #[error("cannot adopt {}: {why}", partition_path(*.partition))]
    NotAdopted {
        /// The partition whose place the directory has.
        partition: PartitionId,
        /// What is wrong, and what to do.
        why: String,
    },
    /// Not what a catalog holds.
    #[error(
        "cannot use {path}: {why}. The logs are untouched: restore a copy of the catalog, or \
         run `corelog-broker --rebuild-catalog` with the same `--data`"
    )]
    Damaged {
        /// The file, where it is known.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

/// What a change was about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CatalogItem {
    /// A stream.
    Stream,
    /// A topic of a stream.
    Topic,
    /// A partition of a topic.
    Partition,
    /// A consumer group of a topic.
    ConsumerGroup,
}

impl CatalogItem {
    /// All that there can be of it in one place.
    fn plural(self) -> &'static str {
        match self {
            CatalogItem::Stream => "streams",
            CatalogItem::Topic => "topics per stream",
            CatalogItem::Partition => "partitions per topic",
            CatalogItem::ConsumerGroup => "consumer groups per topic",
        }
    }
}

impl fmt::Display for CatalogItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CatalogItem::Stream => "stream",
            CatalogItem::Topic => "topic",
            CatalogItem::Partition => "partition",
            CatalogItem::ConsumerGroup => "consumer group",
        })
    }
}

/// A stream, topic, partition or consumer group was not created, changed or deleted. But for the
/// last variants nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// Not a name: 1 to 255 bytes of UTF-8.
    #[error("invalid name: {0}")]
    Name(#[from] FormatError),
    /// There is no such stream, topic or consumer group.
    #[error("there is no {what} {identifier}")]
    Unknown {
        /// Which of them.
        what: CatalogItem,
        /// As it was asked for: a number, or a name in quotes.
        identifier: String,
    },
    /// Another one has the name.
    #[error("the name {name:?} is already used by {what} {id}; choose another")]
    NameTaken {
        /// What it is.
        what: CatalogItem,
        /// The name.
        name: String,
        /// Who has it.
        id: u32,
    },
    /// There are as many as there can be.
    #[error("the limit of {max} {} is reached; delete one first", .what.plural())]
    Full {
        /// Of what.
        what: CatalogItem,
        /// How many there can be.
        max: u32,
    },
    /// More partitions than one request may name, or none.
    #[error("invalid partition count {asked}: one request takes {min} to {max}")]
    PartitionsPerRequest {
        /// What was asked for.
        asked: u32,
        /// At least so many.
        min: u32,
        /// At most so many.
        max: u32,
    },
    /// More partitions should go than there are.
    #[error("cannot delete {asked} partitions: the topic has {there}")]
    TooFewPartitions {
        /// What was asked for.
        asked: u32,
        /// How many there are.
        there: u32,
    },
    /// The directory of a new partition holds data that the catalog does not list.
    #[error(
        "{} holds data that the catalog does not list: run `corelog-broker --rebuild-catalog` \
         to adopt it, or move it away and restart",
        partition_path(*.partition)
    )]
    Unlisted {
        /// The partition.
        partition: PartitionId,
    },
    /// An option of the topic.
    #[error("{0}")]
    Option(#[from] OptionError),
    /// A log setting that is not a topic option.
    #[error("{0}")]
    Config(#[source] ConfigError),
    /// Too many requests wait for the catalog. Call again later.
    #[error("the catalog's request queue is full; retry later")]
    Busy,
    /// The change would delete messages that a running backup may still have to copy.
    #[error("cannot delete or purge partitions while a backup runs; retry when it has finished")]
    BackupRunning,
    /// A replicated change was planned before another one that has been applied since. Plan it again.
    #[error("the catalog has changed since this change was planned; retry")]
    Outdated,
    /// A blocking call on a shard's own thread.
    #[error("a blocking call on a shard thread would deadlock; await it instead")]
    OnShard,
    /// The engine is closed. What was on its way was done as a whole or not at all.
    #[error("the engine is closed")]
    Closed,
    /// The catalog failed and nothing was changed: ask again when the disk works. Where the engine
    /// ends before that, the next opening may find the change made, as a whole.
    #[error("{0}")]
    Catalog(#[from] CatalogError),
    /// The change was made, but a partition of it is not served (the first one is named); reopening
    /// it, or the next opening of the engine, tries again.
    #[error("the change was applied, but {partition} is unavailable: {why}")]
    Partition {
        /// The partition.
        partition: PartitionId,
        /// Why.
        #[source]
        why: ControlError,
    },
}

impl From<InvalidTopic> for ChangeError {
    fn from(error: InvalidTopic) -> Self {
        match error {
            InvalidTopic::Option(error) => ChangeError::Option(error),
            InvalidTopic::Config(error) => ChangeError::Config(error),
        }
    }
}

impl CatalogError {
    /// Damage that was found; the file's name comes in where it is known.
    pub(super) fn damaged(why: String) -> CatalogError {
        CatalogError::Damaged { path: PathBuf::from("catalog.redb"), why }
    }
}
