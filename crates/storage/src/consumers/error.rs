//! Why a consumer's offset was not stored or read.

use std::fmt;
use std::sync::Arc;

use corelog_io::IoError;

/// Why a consumer offset could not be stored, deleted or read.
#[derive(Debug)]
#[non_exhaustive]
pub enum OffsetError {
    /// The offset is above the last visible message. Nothing was changed.
    OutOfRange {
        /// The rejected offset.
        offset: u64,
        /// The offset of the last message, or `None` if there never was one.
        last: Option<u64>,
    },
    /// The consumer has no stored offset.
    NothingStored,
    /// The consumer group was deleted. Nothing was changed.
    GroupIsGone {
        /// Its id.
        id: u32,
    },
    /// The partition has the maximum number of stored offsets. Nothing was changed.
    TooMany {
        /// The maximum.
        max: usize,
    },
    /// The stored offsets could not be read when the partition was opened. They are left as they
    /// are; nothing is stored over them. They are read again each second, unless a newer release
    /// wrote them.
    Unreadable(Arc<IoError>),
    /// The offset is in effect but could not be made durable. The engine retries.
    Io(IoError),
    /// The partition is closed.
    Closed,
}

impl fmt::Display for OffsetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OffsetError::OutOfRange { offset, last: Some(last) } => {
                write!(
                    f,
                    "cannot store offset {offset}: the last message has {last}; choose at most that"
                )
            }
            OffsetError::OutOfRange { offset, last: None } => {
                write!(f, "cannot store offset {offset}: the log has no messages yet")
            }
            OffsetError::NothingStored => f.write_str("this consumer has no stored offset"),
            OffsetError::GroupIsGone { id } => {
                write!(f, "consumer group {id} was deleted; choose an existing group")
            }
            OffsetError::TooMany { max } => {
                write!(f, "{max} consumers have stored an offset here; delete some of them first")
            }
            OffsetError::Unreadable(error) => write!(
                f,
                "the stored offsets could not be read; {} and retry, or upgrade if a newer \
                 release wrote them: {error}",
                error.remedy()
            ),
            OffsetError::Io(error) => {
                write!(f, "the offset is set but not durable yet; retry: {error}")
            }
            OffsetError::Closed => {
                f.write_str("the partition is closed; open it again to store offsets")
            }
        }
    }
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
