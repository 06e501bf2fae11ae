//! Why a producer's batch could not be built.

use crate::FormatError;

/// Why a message or batch was rejected. The builder is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// No message was pushed.
    #[error("a batch needs at least one message")]
    Empty,
    /// The batch's origin timestamps would span more than `u32::MAX` microseconds, about 71.6
    /// minutes. Finish the batch and push the message into the next one.
    #[error(
        "origin timestamps in the batch would span {span_us} us (limit {max_us} us); finish this \
         batch and push the message into the next one"
    )]
    SpanTooLong {
        /// Microseconds between the earliest and the latest message.
        span_us: u64,
        /// The maximum span in microseconds.
        max_us: u64,
    },
    /// The message does not fit into this batch any more. Finish it and push into the next one.
    #[error(
        "the batch would be {bytes} bytes (limit {max}); finish it and push the message into the \
         next one"
    )]
    BatchFull {
        /// The size in bytes that the batch would have.
        bytes: u64,
        /// The maximum batch size in bytes.
        max: u64,
    },
    /// The message alone exceeds the maximum batch size.
    #[error("message too large: it needs a batch of {bytes} bytes (limit {max})")]
    MessageTooLong {
        /// The size in bytes of a batch with only this message.
        bytes: u64,
        /// The maximum batch size in bytes.
        max: u64,
    },
    /// The user headers are not a well-formed block, have a key or value that cannot be encoded, or
    /// are longer than [`crate::USER_HEADERS_BYTES_MAX`]. The error names the header if its key is
    /// readable. Positions count from the block's start.
    #[error("user headers: {0}")]
    UserHeaders(#[source] FormatError),
}
