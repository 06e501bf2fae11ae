//! The error type of all decoders. It gives the field, its byte position in the input, and the
//! problem.

use std::fmt;

use crate::{RefusedKey, USER_HEADERS_BYTES_MAX};

/// Input that violates the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub struct FormatError {
    /// The byte position of the field in the decoder's input.
    pub at: u64,
    /// The field's name as in `FORMAT.md`, e.g. `batch_length`.
    pub field: &'static str,
    /// The rule that the field violates.
    pub kind: FormatErrorKind,
}

impl FormatError {
    /// An error about `field` at byte `at`.
    pub const fn new(at: u64, field: &'static str, kind: FormatErrorKind) -> Self {
        FormatError { at, field, kind }
    }

    /// Whether the input is intact but has a newer format. Such data must not be truncated,
    /// repaired or renumbered.
    pub const fn is_newer_format(&self) -> bool {
        matches!(self.kind, FormatErrorKind::NewerFormat { .. })
    }

    /// Adds `base` to the error's position. Use it when the decoded bytes start at byte `base` of a
    /// larger input, such as a file.
    #[must_use]
    pub const fn inside(mut self, base: u64) -> Self {
        self.at = self.at.saturating_add(base);
        self
    }
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FormatError { at, field, kind } = self;
        match kind {
            // The key identifies the header better than a position in its encoding.
            FormatErrorKind::HeaderKeyLength { .. }
            | FormatErrorKind::HeaderValueLength { .. }
            | FormatErrorKind::HeaderValueKind { .. }
            | FormatErrorKind::HeadersTooLong { .. } => write!(f, "{kind}"),
            _ => write!(f, "{field} at byte {at}: {kind}"),
        }
    }
}

/// The ways in which a field can be invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormatErrorKind {
    /// The input ends before the field does.
    #[error("truncated, {needed} bytes needed, {have} left")]
    Truncated {
        /// Bytes the field needs.
        needed: u64,
        /// Bytes that are left.
        have: u64,
    },
    /// Bytes are left after the last field.
    #[error("{extra} unexpected trailing bytes")]
    Trailing {
        /// The number of trailing bytes.
        extra: u64,
    },
    /// A number outside of its limits.
    #[error("{found} is outside the range {min}..={max}")]
    OutOfRange {
        /// The number found.
        found: u64,
        /// Smallest allowed.
        min: u64,
        /// Largest allowed.
        max: u64,
    },
    /// A kind or code byte that has no meaning here.
    #[error("unknown code {found}")]
    UnknownCode {
        /// The code found.
        found: u64,
    },
    /// A field contradicts another field, or the input's position in the log.
    #[error("expected {expected}, found {found}")]
    Mismatch {
        /// The expected value.
        expected: u64,
        /// The actual value.
        found: u64,
    },
    /// Text that is not UTF-8.
    #[error("not UTF-8")]
    NotUtf8,
    /// A byte that must be zero is not.
    #[error("reserved byte must be zero, found {found:#04x}")]
    NotZero {
        /// The byte found.
        found: u8,
    },
    /// A stored checksum does not match the data.
    #[error("checksum mismatch: computed {expected:#018x}, stored {found:#018x}")]
    Checksum {
        /// Computed from the bytes.
        expected: u64,
        /// Stored in the input.
        found: u64,
    },
    /// A key without a value.
    #[error("key without a value")]
    KeyWithoutValue,
    /// A key occurs twice in a block.
    #[error("duplicate key")]
    DuplicateKey,
    /// A key of a kind other than string.
    #[error("key has kind {found}, but keys must be strings (kind 2)")]
    KeyNotString {
        /// The kind code found.
        found: u8,
    },
    /// A stored batch has valid checksums, but its header uses an extension that this version does
    /// not support. The batch is not damaged.
    #[error("this batch has a newer format; use the server that wrote it")]
    NewerFormat {
        /// The length of the batch.
        len: u64,
        /// The offset after its last message.
        end_offset: u64,
    },
    /// A user header cannot be encoded, because its key is empty or too long.
    #[error("the key of header {key} has {found} bytes, but must have 1 to 255")]
    HeaderKeyLength {
        /// The header's key.
        key: RefusedKey,
        /// The length of the key in bytes.
        found: u32,
    },
    /// A user header cannot be encoded, because its value is empty or too long.
    #[error("the value of header {key} has {found} bytes, but must have 1 to 255")]
    HeaderValueLength {
        /// The header's key.
        key: RefusedKey,
        /// The length of the value in bytes.
        found: u32,
    },
    /// A user header cannot be encoded, because its value is `Unknown` with a reserved code.
    #[error("the value of header {key} is of unknown kind {found}, but such codes start at 16")]
    HeaderValueKind {
        /// The header's key.
        key: RefusedKey,
        /// The kind code found.
        found: u32,
    },
    /// The user headers of a message would exceed [`USER_HEADERS_BYTES_MAX`].
    #[error(
        "header {key} does not fit: the headers need {found} bytes (limit {USER_HEADERS_BYTES_MAX})"
    )]
    HeadersTooLong {
        /// The key of the first header that does not fit.
        key: RefusedKey,
        /// The encoded length of the headers, at least up to and including this one.
        found: u32,
    },
}
