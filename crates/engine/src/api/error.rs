//! Errors of reopening a partition and of closing the engine.

use std::fmt;
use std::io;

use corelog_shard::{ControlError, PartitionId, Unavailable};

use crate::catalog::CatalogError;

/// Why a partition was not reopened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReopenError {
    /// The partition is healthy, is already being reopened, or failed to recover.
    #[error("{0}")]
    Partition(#[source] ControlError),
    /// The partition could not be looked up in the catalog.
    #[error("{0}")]
    Catalog(#[source] CatalogError),
}

impl From<Unavailable> for ReopenError {
    fn from(why: Unavailable) -> Self {
        ReopenError::Partition(why.into())
    }
}

/// Why a clean close was not confirmed. Batches that were acknowledged as durable remain durable.
#[derive(Debug)]
#[non_exhaustive]
pub enum CloseError {
    /// A blocking close was called on a shard's thread. The engine closes in the background.
    OnShard,
    /// Some partitions or shards did not close cleanly. The next startup runs their recovery.
    Incomplete {
        /// The partitions that did not close cleanly, each with its error.
        partitions: Vec<(PartitionId, corelog_storage::CloseError)>,
        /// The shards that stopped because of a bug or failed to close their journal, each with its
        /// index and the cause.
        shards: Vec<(usize, String)>,
    },
    /// The engine closed cleanly, but appends of handles have failed whose results were dropped, and
    /// which no flush has reported.
    AppendsFailed {
        /// For each partition with such appends, its topic as `stream/topic` and the first error.
        topics: Vec<(String, String)>,
    },
    /// The closing thread failed to start or panicked. The engine may stay open until the process
    /// exits.
    Thread(io::Error),
}

impl fmt::Display for CloseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CloseError::OnShard => {
                f.write_str("cannot wait on a shard thread; the engine closes in the background")
            }
            CloseError::Incomplete { partitions, shards } => {
                f.write_str("unclean shutdown (the next startup runs recovery)")?;
                let mut reasons = partitions
                    .iter()
                    .map(|(id, why)| format!("{id}: {why}"))
                    .chain(shards.iter().map(|(shard, why)| format!("shard {shard}: {why}")));
                let shown: Vec<_> = reasons.by_ref().take(3).collect();
                write!(f, ": {}", shown.join("; "))?;
                match reasons.count() {
                    0 => Ok(()),
                    more => write!(f, "; and {more} more"),
                }
            }
            CloseError::AppendsFailed { topics } => {
                f.write_str("appends whose results were dropped have failed")?;
                topics.iter().take(3).try_for_each(|(name, why)| write!(f, "; to {name:?}: {why}"))
            }
            CloseError::Thread(error) => write!(f, "cannot close the engine: {error}"),
        }
    }
}

// Not derived: the source of `Incomplete` depends on its contents.
impl std::error::Error for CloseError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            CloseError::OnShard | CloseError::AppendsFailed { .. } => None,
            CloseError::Incomplete { partitions, .. } => Some(&partitions.first()?.1),
            CloseError::Thread(error) => Some(error),
        }
    }
}

/// Why a [`Topic`](crate::Topic) handle cannot be used. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The topic that the handle was made for was deleted.
    #[error("the topic {name:?} was deleted; `Engine::topic` returns a handle for a new one")]
    Deleted {
        /// The topic's name when the handle was made.
        name: String,
    },
    /// The topic has several partitions, and the handle has selected none.
    #[error(
        "the topic {name:?} has {partitions} partitions; select one with `partition` or \
         `partition_for`"
    )]
    PartitionNotSelected {
        /// The topic's name when the handle was made.
        name: String,
        /// The number of partitions when the handle was made.
        partitions: u32,
    },
    /// The topic has no partition of this number.
    #[error("the topic {name:?} has no partition {number}: it has {partitions}, numbered from 0")]
    NoSuchPartition {
        /// The topic's name when the handle was made.
        name: String,
        /// The requested number.
        number: u32,
        /// The number of partitions.
        partitions: u32,
    },
    /// The consumer that the handle was made for was deleted.
    #[error("the consumer {name:?} was deleted; `Topic::consumer` creates a new one")]
    ConsumerDeleted {
        /// The consumer's name.
        name: String,
    },
    /// An earlier append has failed. A flush reports that, and an append that follows an invalid one
    /// is refused, so that the log has no gap.
    #[error("an earlier append has failed; `offsets` shows where the log ends. Its error: {cause}")]
    EarlierAppendFailed {
        /// The text of its error.
        cause: String,
    },
    /// [`Reader::rev`](crate::Reader::rev) was combined with following, or called twice.
    #[error("a reversed reader can neither follow the log nor be reversed again")]
    NotReversible,
    /// A [`Reader`](crate::Reader) with a timeout was used again after an error.
    #[error("the reader has stopped, so create a new one; its error was: {cause}")]
    ReaderFailed {
        /// The text of that error.
        cause: String,
    },
}
