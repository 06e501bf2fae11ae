//! The progress and the outcomes of a hand-over.

use std::ops::Range;
use std::time::Duration;

use corelog_io::IoError;
use corelog_shard::PartitionId;
use corelog_storage::TierError;

use crate::api::error::CloseError;
use crate::lifecycle::error::OpenError;

/// The progress of a hand-over.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandOverProgress {
    /// The number of partitions in the directory.
    pub partitions: usize,
    /// The number of partitions whose messages and consumer offsets were found in the bucket.
    pub verified: usize,
    /// Bytes of segments that this hand-over has uploaded.
    pub uploaded_bytes: u64,
    /// The number of segments, in the verified partitions, that were already damaged when they were
    /// uploaded.
    pub damaged_segments: usize,
    /// Bytes of segments that this hand-over has read back.
    pub downloaded_bytes: u64,
}

/// Why a hand-over failed. The bucket may be incomplete, so keep the directory; it can be opened or
/// handed over again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandOverError {
    /// The engine did not open.
    #[error("{0}")]
    Open(#[from] OpenError),
    /// The directory belongs to a cluster member.
    #[error(
        "a cluster member cannot be handed over; start a new node, and run \
         `corelog-broker cluster replace NODE HOST:PORT`"
    )]
    Member,
    /// The directory is not the confirmed owner of the bucket: it is a backup, a read-only restore
    /// or an unconfirmed copy, or another node has taken the bucket over.
    #[error(
        "this directory is not the confirmed owner of the bucket; check the bucket's name and prefix, \
         or run `corelog-broker tier take-over` first"
    )]
    NotOwner,
    /// A partition cannot be read, or its log differs from the copy in the bucket.
    #[error("cannot hand over {partition}: {why}")]
    Partition {
        /// The partition.
        partition: PartitionId,
        /// The cause.
        why: String,
    },
    /// The hand-over made no progress within the timeout.
    #[error(
        "the hand-over made no progress for {}: {why}. Remove the cause and run it again",
        humantime::format_duration(*timeout)
    )]
    Stalled {
        /// The timeout.
        timeout: Duration,
        /// What the bucket lacks, and the last error of the store.
        why: String,
    },
    /// The bucket cannot be read.
    #[error("cannot hand over: {0}")]
    Bucket(#[from] TierError),
    /// A local file cannot be read.
    #[error("cannot hand over: {0}")]
    Io(#[from] IoError),
    /// The engine did not close cleanly.
    #[error("{0}")]
    Close(#[from] CloseError),
    /// Neither the bucket nor the disk has a sound copy of some messages, and their loss was not accepted.
    #[error(
        "cannot hand over offsets {} to {} of {partition}: {object} is missing or damaged, and the \
         disk lacks them too; put the object back, or run `corelog-broker losses --full` with the same \
         --data and --tier to review and accept the loss",
        offsets.start, offsets.end.saturating_sub(1)
    )]
    Lost {
        /// The partition.
        partition: PartitionId,
        /// The first range of lost offsets.
        offsets: Range<u64>,
        /// The store's location and the object's key.
        object: String,
    },
}
