//! The errors of appends, polls, control requests and consumer offsets.
//!
//! [`Unavailable`] lists the failures common to all operations. The append and poll errors repeat
//! its variants instead of wrapping it, so that callers need no nested patterns.

use std::fmt;
use std::sync::Arc;

use corelog_format::{BuildError, FormatError};

use crate::placement::PartitionId;

/// Errors that any request to a shard can return.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Unavailable {
    /// A mailbox, or a limit of requests or bytes in flight, is full. Nothing was done.
    #[error("too much is in flight, the request was not started; wait for responses and retry")]
    Busy,
    /// The shard is closing or has stopped.
    #[error(
        "the shard is closed, as when its engine is closed or dropped; requests in flight may or \
         may not have completed"
    )]
    Closed,
    /// A blocking call was made on a shard's thread.
    #[error("a blocking call on a shard's own thread would deadlock; await it instead")]
    OnShard,
    /// The shard has no such partition.
    #[error("{0} is not open; create or open it first")]
    UnknownPartition(PartitionId),
    /// The partition could not be opened, or failed since.
    #[error("{0}")]
    PartitionFailed(#[source] PartitionFailure),
}

/// A partition that its shard does not serve, and why. Other partitions are not affected.
#[derive(Debug, Clone)]
pub struct PartitionFailure {
    /// The partition.
    pub partition: PartitionId,
    /// The cause.
    pub reason: FailureReason,
}

/// Why a partition is not served.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum FailureReason {
    /// The partition could not be opened.
    Open(Arc<corelog_storage::OpenError>),
    /// The shard panicked while working on this partition, which is a bug. Holds the panic message.
    Panicked(Arc<str>),
}

impl FailureReason {
    /// Whether opening the partition again may succeed. A missing or misplaced directory is left to an
    /// operator, who may be in the middle of copying its files back.
    pub fn is_transient(&self) -> bool {
        use corelog_storage::OpenError::{Io, Locked};
        match self {
            FailureReason::Open(error) => matches!(**error, Io(_) | Locked { .. }),
            FailureReason::Panicked(_) => true,
        }
    }
}

impl fmt::Display for PartitionFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partition = self.partition;
        match &self.reason {
            FailureReason::Open(error) => {
                write!(f, "{partition} could not be opened: {error}")
            }
            FailureReason::Panicked(message) => {
                write!(f, "{partition} is out of service after a panic; open it again: {message}")
            }
        }
    }
}

impl std::error::Error for PartitionFailure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.reason {
            FailureReason::Open(error) => Some(error.as_ref()),
            FailureReason::Panicked(_) => None,
        }
    }
}

/// Why an append or a flush failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The bytes are not exactly one valid batch. Nothing was stored.
    #[error("invalid batch, nothing was stored: {0}")]
    Refused(#[source] FormatError),
    /// A mailbox, or a limit of requests or bytes in flight, is full. Nothing was stored.
    #[error("{}", Unavailable::Busy)]
    Busy,
    /// The shard has no such partition. Nothing was stored.
    #[error("{}", Unavailable::UnknownPartition(*.0))]
    UnknownPartition(PartitionId),
    /// The partition failed to open, and nothing was stored. Or it has panicked, and a batch in flight
    /// at that time may be stored.
    #[error("{0}")]
    PartitionFailed(#[source] PartitionFailure),
    /// The shard is closing or has stopped. A batch in flight may be stored.
    #[error("{}", Unavailable::Closed)]
    Closed,
    /// A blocking call was made on a shard's thread. An append continues, but a `send` stores
    /// nothing.
    #[error("{}", Unavailable::OnShard)]
    OnShard,
    /// The partition returned an error.
    #[error("{0}")]
    Storage(#[source] corelog_storage::AppendError),
    /// The batch of a conditional append would not have been stored at the required offset. Nothing
    /// was stored.
    #[error("{}", corelog_storage::AppendError::Conflict(*end))]
    Conflict {
        /// The base offset that the batch would have been assigned. All messages below this offset
        /// have reached the requested acknowledgement level.
        end: u64,
    },
    /// A conditional append names another incarnation, because the topic was purged or recreated.
    /// Nothing was stored.
    #[error("{}", corelog_storage::AppendError::Replaced)]
    Replaced,
    /// The messages do not form one batch, for example because there are none. Nothing was stored.
    #[error("cannot encode the messages as one batch, nothing was stored: {0}")]
    Build(#[source] BuildError),
}

impl From<corelog_storage::AppendError> for AppendError {
    fn from(error: corelog_storage::AppendError) -> Self {
        match error {
            corelog_storage::AppendError::Conflict(end) => AppendError::Conflict { end },
            corelog_storage::AppendError::Replaced => AppendError::Replaced,
            error => AppendError::Storage(error),
        }
    }
}

impl From<Unavailable> for AppendError {
    fn from(why: Unavailable) -> Self {
        match why {
            Unavailable::Busy => AppendError::Busy,
            Unavailable::Closed => AppendError::Closed,
            Unavailable::OnShard => AppendError::OnShard,
            Unavailable::UnknownPartition(partition) => AppendError::UnknownPartition(partition),
            Unavailable::PartitionFailed(failure) => AppendError::PartitionFailed(failure),
        }
    }
}

/// Why a poll or a request for watermarks failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PollError {
    /// The shard's mailbox is full, too many polls are in flight, or the poll needs data from the
    /// object store and is not allowed to wait for it.
    #[error("{}", Unavailable::Busy)]
    Busy,
    /// The shard has no such partition.
    #[error("{}", Unavailable::UnknownPartition(*.0))]
    UnknownPartition(PartitionId),
    /// The partition could not be opened, or failed since.
    #[error("{0}")]
    PartitionFailed(#[source] PartitionFailure),
    /// The shard is closing or has stopped.
    #[error("the shard is closed, as when its engine is closed or dropped; reopen it to poll")]
    Closed,
    /// A blocking call was made on a shard's thread.
    #[error("{}", Unavailable::OnShard)]
    OnShard,
    /// The partition returned an error.
    #[error("{0}")]
    Storage(#[from] corelog_storage::PollError),
}

impl PollError {
    /// The length in bytes of the batch that exceeded the poll's batch limit, if that is the error.
    pub fn batch_too_long(&self) -> Option<usize> {
        match self {
            PollError::Storage(corelog_storage::PollError::BatchTooLong(bytes)) => Some(*bytes),
            _ => None,
        }
    }
}

impl From<Unavailable> for PollError {
    fn from(why: Unavailable) -> Self {
        match why {
            Unavailable::Busy => PollError::Busy,
            Unavailable::Closed => PollError::Closed,
            Unavailable::OnShard => PollError::OnShard,
            Unavailable::UnknownPartition(partition) => PollError::UnknownPartition(partition),
            Unavailable::PartitionFailed(failure) => PollError::PartitionFailed(failure),
        }
    }
}

/// Why an administrative request failed, such as reopening, trimming or collecting statistics.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// The shard or partition is unavailable. A failure to open is reported as `PartitionFailed`.
    #[error("{0}")]
    Unavailable(#[from] Unavailable),
    /// The partition is open, or being opened or closed.
    #[error("{0} is already open, opening or closing; wait, or close it first")]
    InUse(PartitionId),
    /// The partition is healthy and does not need reopening. Nothing was done.
    #[error("{0} was not reopened because it has not failed; keep using it")]
    NotPoisoned(PartitionId),
    /// The partition did not close cleanly. It is recovered when it is next opened.
    #[error("{0}")]
    Close(#[source] corelog_storage::CloseError),
    /// Segments were not deleted.
    #[error("{0}")]
    Trim(#[source] corelog_storage::TrimError),
    /// The log was not truncated, reset or prepared for a backup. It is unchanged.
    #[error("{0}")]
    Log(#[source] corelog_storage::LogError),
    /// A journal file could not be read or created.
    #[error("{0}")]
    Journal(Arc<corelog_storage::OpenError>),
}

/// Why a consumer offset could not be stored, deleted or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OffsetError {
    /// The shard or partition is unavailable. An update may have taken effect only if it was in
    /// flight when the failure occurred.
    #[error("{0}")]
    Unavailable(#[from] Unavailable),
    /// The partition returned an error.
    #[error("{0}")]
    Storage(#[source] corelog_storage::OffsetError),
}
