//! Another copy of a log, from which damaged batches are replaced.

use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;
use corelog_io::IoError;

/// Another copy of the same partition, such as a replica's.
pub trait RepairSource: Send + Sync + 'static {
    /// Reads whole committed batches as they are stored, beginning with the one that holds `offset`: at
    /// least one, and about 1 MiB at most. The engine verifies them.
    ///
    /// It is called on the shard's thread and must not block. The future is dropped after 10 s.
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>>;

    /// Returns the range of offsets around `offset` whose loss was accepted on another copy. The
    /// engine then accepts that loss too.
    ///
    /// A source that represents several copies returns `Unavailable` instead of `None` while any
    /// copy does not respond, so that no loss is accepted before every copy was checked.
    fn accepted_loss(&self, _offset: u64) -> AcceptedLoss {
        Box::pin(async { Ok(None) })
    }
}

/// The result of [`RepairSource::accepted_loss`].
pub type AcceptedLoss = Pin<Box<dyn Future<Output = Result<Option<Range<u64>>, SourceError>>>>;

/// Why a source did not return a batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// The source's log begins after the requested offset.
    #[error("the other copy no longer holds them")]
    Deleted,
    /// The source's copy is damaged.
    #[error("the other copy is damaged too")]
    Damaged,
    /// The source's log ends before the requested offset.
    #[error("no other copy holds them")]
    Behind,
    /// The source may hold other messages at that offset.
    #[error("the other copy has another history, so both are kept")]
    Diverged,
    /// The source cannot be reached.
    #[error("the other copy is unavailable: {0}")]
    Unavailable(String),
}

/// Why a segment was not repaired. It is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// No source has supplied these offsets.
    #[error("the offsets from {} to {} are damaged, and {why}", offsets.start, offsets.end - 1)]
    Source {
        /// The damaged offsets.
        offsets: Range<u64>,
        /// The error of the last source that was tried.
        why: SourceError,
    },
    /// The local disk failed.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Io(#[from] IoError),
    /// A backup is running, the segment is still being sealed, space is short or the partition is closing.
    #[error("the repair was postponed")]
    Postponed,
}
