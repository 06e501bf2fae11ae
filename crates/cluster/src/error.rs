//! The errors of replicated writes.

use corelog::internal::FormatError;

/// The maximum size of the embedding application's `Record`, and of one change of the catalog.
pub(crate) const COMMAND_BYTES_MAX: usize = 48 << 20;

/// A change did not succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The change was not made and never will be: this node is not the serving leader, this node or
    /// a majority lacks disk space, or an update of the [`Record`](crate::Record) was based on an
    /// outdated version. Try again, here or on the leader.
    #[error("the change was not accepted; retry on the leader")]
    NotAccepted,
    /// The node lost its majority or its leadership while the change was in flight. The change may
    /// still take effect.
    #[error("the leader changed; the change may or may not take effect")]
    Unknown,
    /// The partition was deleted or purged before the change took effect.
    #[error("there is no such partition")]
    UnknownPartition,
    /// The bytes are not exactly one valid batch.
    #[error("{0}")]
    Refused(#[from] FormatError),
    /// The embedding application's [`Record`](crate::Record) is larger than 48 MiB.
    #[error("the record exceeds 48 MiB")]
    TooLarge,
}
