//! Why a consumer's offset was not stored or read.

use std::sync::Arc;

use corelog_io::IoError;
use derive_more::Display;

/// Why a consumer offset could not be stored, deleted or read.
#[derive(Debug, Display)]
#[non_exhaustive]
pub enum OffsetError {
    /// The offset is above the last visible message. Nothing was changed.
    #[display("cannot store offset {offset}: {}", match last {
        Some(last) => format!("the last message has {last}; choose at most that"),
        None => "the log has no messages yet".into(),
    })]
    OutOfRange {
        /// The rejected offset.
        offset: u64,
        /// The offset of the last message, or `None` if there never was one.
        last: Option<u64>,
    },
    /// The message was deleted by a truncation after it was read. Nothing was changed.
    #[display(
        "cannot store offset {offset}: the log was truncated to offset {end} after it was read; read \
         again from the consumer's position"
    )]
    Truncated {
        /// The rejected offset.
        offset: u64,
        /// Where the log ended after the truncation.
        end: u64,
    },
    /// The consumer has no stored offset.
    #[display("this consumer has no stored offset")]
    NothingStored,
    /// The consumer group was deleted. Nothing was changed.
    #[display("consumer group {id} was deleted; choose an existing group")]
    GroupIsGone {
        /// The group's id.
        id: u32,
    },
    /// The partition has the maximum number of stored offsets. Nothing was changed.
    #[display("{max} consumers have stored an offset here; delete some of them first")]
    TooMany {
        /// The maximum.
        max: usize,
    },
    /// The stored offsets could not be read when the partition was opened. Their file is not
    /// overwritten. The read is retried every second, unless a newer release wrote the file.
    #[display(
        "the stored offsets could not be read; {} and retry, or upgrade if a newer release wrote \
         them: {_0}", _0.remedy()
    )]
    Unreadable(Arc<IoError>),
    /// The offset is in effect but could not be made durable. The engine retries.
    #[display("the offset is set but not durable yet; retry: {_0}")]
    Io(IoError),
    /// The partition is closed.
    #[display("the partition is closed; open it again to store offsets")]
    Closed,
}

impl std::error::Error for OffsetError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            OffsetError::Unreadable(error) => Some(error.as_ref()),
            OffsetError::Io(error) => Some(error),
            _ => None,
        }
    }
}
