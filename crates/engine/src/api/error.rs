//! Errors of reopening a partition and of closing the engine.

use std::fmt;
use std::io;

use corelog_io::IoError;
use corelog_shard::{ControlError, PartitionId, Unavailable};

use crate::catalog::CatalogError;

/// A partition was not brought back.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReopenError {
    /// The shard's answer: there was no fault, it is being reopened already, or recovery failed.
    #[error("{0}")]
    Partition(#[source] ControlError),
    /// The catalog could not say where the partition is.
    #[error("{0}")]
    Catalog(#[source] CatalogError),
}

impl From<Unavailable> for ReopenError {
    fn from(why: Unavailable) -> Self {
        ReopenError::Partition(why.into())
    }
}

/// The engine is closed, but not everything is in order. What was answered as durable is durable.
#[derive(Debug)]
#[non_exhaustive]
pub enum CloseError {
    /// Called on a shard's own thread, which would wait for itself. The engine closes in the
    /// background.
    OnShard,
    /// Partitions or shards did not end in order; opening recovers them.
    Incomplete {
        /// Partitions whose end is not in order, with the reason.
        partitions: Vec<(PartitionId, corelog_storage::CloseError)>,
        /// Shards that ended by a bug, with what is known.
        shards: Vec<(usize, String)>,
        /// Always `None`: closing does not write a clock record.
        clock: Option<IoError>,
    },
    /// The thread that closes could not be started or ended by a bug. The engine may be open still,
    /// until the process ends.
    Thread(io::Error),
}

impl fmt::Display for CloseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CloseError::OnShard => {
                f.write_str("cannot wait on a shard thread; the engine closes in the background")
            }
            CloseError::Incomplete { partitions, shards, clock } => {
                f.write_str("unclean shutdown (the next startup will recover)")?;
                let mut reasons = partitions
                    .iter()
                    .map(|(id, why)| format!("{id}: {why}"))
                    .chain(shards.iter().map(|(shard, why)| format!("shard {shard}: {why}")))
                    .chain(clock.iter().map(ToString::to_string));
                let shown: Vec<_> = reasons.by_ref().take(3).collect();
                write!(f, ": {}", shown.join("; "))?;
                match reasons.count() {
                    0 => Ok(()),
                    more => write!(f, "; and {more} more"),
                }
            }
            CloseError::Thread(error) => write!(f, "cannot close the engine: {error}"),
        }
    }
}

// Not derived: the source of `Incomplete` depends on its contents.
impl std::error::Error for CloseError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            CloseError::OnShard => None,
            CloseError::Incomplete { partitions, clock, .. } => match (partitions.first(), clock) {
                (Some((_, why)), _) => Some(why),
                (None, Some(error)) => Some(error),
                (None, None) => None,
            },
            CloseError::Thread(error) => Some(error),
        }
    }
}
