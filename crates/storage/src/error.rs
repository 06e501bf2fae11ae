//! The errors of a partition, with one small enum per operation.
//!
//! Errors that share their cause through an `Arc` implement `source` by hand: `thiserror` would
//! return the `Arc`, which callers cannot downcast to `IoError`.

use std::path::PathBuf;
use std::sync::Arc;

use corelog_format::{FormatError, FormatErrorKind, ManifestError};
use corelog_io::{IoError, IoOp};
use derive_more::Display;

use crate::condition::{Condition, Remedy};
use crate::config::ConfigError;
use crate::offset_error::OffsetError;
use crate::policy::HoldingConsumer;

/// The I/O error that poisoned a partition. Later operations report the same fault.
#[derive(Debug, Display)]
#[display("{error} (at {since_us} us since the epoch)")]
#[non_exhaustive]
pub struct Fault {
    /// Microseconds since the Unix epoch, by the partition's clock.
    pub since_us: u64,
    /// The I/O error.
    pub error: IoError,
    /// `Poisoned`, or a condition that describes a loss which reopening the partition cannot undo.
    pub condition: Condition,
}

impl Fault {
    /// Formats the fault with `advice` to reopen the partition. If reopening cannot help, the
    /// advice is left out, because the error itself names the remedy.
    fn message_with_advice(&self, advice: &str) -> String {
        match self.condition.remedy() {
            Remedy::Operator => self.error.to_string(),
            _ if self.error.is_read_only() => {
                format!("{advice}: {self}; first {}", self.error.remedy())
            }
            Remedy::Reopen | Remedy::Retry => format!("{advice}: {self}"),
        }
    }
}

fn retry_message(error: &IoError) -> String {
    format!("{} and retry: {error}", error.remedy())
}

/// Why a batch was not appended, or its durability cannot be confirmed.
#[derive(Debug, Clone, Display)]
#[non_exhaustive]
pub enum AppendError {
    /// No space for the batch. Nothing of it was stored and no offset was used; append again once
    /// space is free.
    #[display("no space for the batch, nothing stored; free space and retry: {_0}")]
    StorageFull(Arc<IoError>),
    /// A consumer holds the partition above its size or age limit, and the disk is nearly full.
    /// Nothing was stored and no offset was used.
    #[display(
        "the disk is nearly full, and {_0} holds this topic above its limit, nothing stored; let \
         that consumer catch up or delete it, or free space, and retry"
    )]
    HeldAboveLimit(Arc<HoldingConsumer>),
    /// The next segment's file could not be created, for example for lack of descriptors or
    /// permissions. Nothing of the batch was stored and no offset was used; append again to retry.
    #[display("cannot create the next segment, nothing stored; {}", retry_message(_0))]
    NoSegment(Arc<IoError>),
    /// The active segment's file was closed to free a descriptor and could not be reopened. Nothing
    /// was stored and no offset was used, so the append can be retried. A flush that fails with
    /// this error has made nothing durable.
    #[display("cannot open the active segment, nothing stored; {}", retry_message(_0))]
    NoFile(Arc<IoError>),
    /// The stored consumer offsets were unreadable when the partition was opened. One may be beyond
    /// the end of the log, so new messages could count as consumed. Nothing was stored and no
    /// offset was used. The engine rereads the offsets every second, so the append can be retried.
    #[display("the stored consumer offsets cannot be read, nothing stored; {}", retry_message(_0))]
    Offsets(Arc<IoError>),
    /// A write or sync of this partition failed. The batch may or may not be stored. The partition
    /// refuses appends until it is reopened, but still serves the batches that were written
    /// earlier.
    #[display("{}", _0.message_with_advice("the partition refuses appends after a fault; reopen it"))]
    Poisoned(Arc<Fault>),
    /// The partition is closed or closing. Nothing of the batch was stored.
    #[display("the partition is closed, nothing stored; open it again and retry")]
    Closed,
    /// The batch would overflow the partition's offsets. Nothing was stored.
    #[display(
        "too few offsets remain from {next_offset} for the batch, nothing stored; append to \
         another partition"
    )]
    OffsetsExhausted {
        /// The offset the batch would have started at.
        next_offset: u64,
    },
    /// A replica accepts only stamped batches. Nothing was stored.
    #[display("a replica accepts only stamped batches; use `append_stamped`")]
    NotStamped,
    /// The stamped batch belongs to a partition with another number. Nothing was stored.
    #[display("the batch is stamped for partition {found}, not {expected}; append it there")]
    WrongPartition {
        /// This partition's number.
        expected: u32,
        /// The number in the batch.
        found: u64,
    },
    /// The stamped batch does not begin at the end of the log. Nothing was stored.
    #[display(
        "the batch begins at offset {found}, but the log ends at {expected}; send the batch that \
         begins there, or truncate or reset the log"
    )]
    WrongOffset {
        /// The end of the log.
        expected: u64,
        /// The batch's `base_offset`.
        found: u64,
    },
    /// The stamped batch's timestamp is not later than that of the log's last batch, or is above
    /// `i64::MAX`. Nothing was stored.
    #[display(
        "the batch's timestamp {found} must be above the log's last, {last}, and below 2^63; the \
         logs have diverged, or the stamp is wrong"
    )]
    WrongTimestamp {
        /// The timestamp of the log's last batch.
        last: u64,
        /// The batch's `base_timestamp`.
        found: u64,
    },
    /// A conditional append expected another offset; the log ends at this one. The shard layer
    /// converts this to its own error.
    #[doc(hidden)]
    #[display("the log ends at offset {_0}, not at the expected one; nothing stored")]
    Conflict(u64),
    /// A conditional append expected another incarnation. The shard layer converts this to its own
    /// error.
    #[doc(hidden)]
    #[display("the partition was purged or recreated, nothing stored; look up its new incarnation")]
    Replaced,
    /// The append was made after a truncation or restart of the same writer, which has failed. Nothing
    /// was stored.
    #[display("the truncation before this append has failed, nothing stored; repeat both")]
    TruncationFailed,
    /// Another writer has truncated the log since this conditional append chose its offset. Nothing
    /// was stored.
    #[display(
        "the log was truncated to offset {end} after this writer last read it, nothing stored; read \
         the log or its offsets again"
    )]
    Truncated {
        /// Where the log ended after the truncation.
        end: u64,
    },
    /// The partition's condition refuses the request. Nothing was stored.
    OutOfService(Condition),
}

impl AppendError {
    /// The disk's error, if that is the cause.
    pub(crate) fn io_error(&self) -> Option<&IoError> {
        use AppendError::{NoFile, NoSegment, Offsets, Poisoned, StorageFull};
        match self {
            StorageFull(error) | NoSegment(error) | NoFile(error) | Offsets(error) => Some(error),
            Poisoned(fault) => Some(&fault.error),
            _ => None,
        }
    }
}

impl std::error::Error for AppendError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.io_error()?)
    }
}

/// Why a poll failed. A read error is never reported as a missing offset.
#[derive(Debug, Display)]
#[non_exhaustive]
pub enum PollError {
    /// Stored bytes are damaged. The messages before the damage can still be polled.
    #[display("{segment:020}.log is damaged at byte {position}: {}; {}", match self.is_hole() {
        true => "messages are missing here, because they were lost or a repair removed them".into(),
        false => why.to_string(),
    }, match resume_offset {
        Some(offset) => format!("poll from offset {offset} to skip the damage"),
        None => "nothing readable follows; restore the file, or poll what is appended next".into(),
    })]
    Corrupt {
        /// First offset of the segment, which is its file name.
        segment: u64,
        /// Byte position of the damage in the segment file.
        position: u64,
        /// The offset at which to resume after the damage, or `None` if nothing follows.
        resume_offset: Option<u64>,
        /// The details of the damage.
        why: FormatError,
    },
    /// The device failed to read some bytes. A retry may succeed.
    #[display("{segment:020}.log cannot be read at byte {position}: {error}; {}", match resume_offset {
        Some(offset) => format!("poll again, or from offset {offset} to skip it"),
        None => "poll again; nothing readable follows".into(),
    })]
    Unreadable {
        /// First offset of the segment, which is its file name.
        segment: u64,
        /// Byte position of the batch that cannot be read, in the segment file.
        position: u64,
        /// The offset at which to resume after the damage, or `None` if nothing follows.
        resume_offset: Option<u64>,
        /// The device's error.
        error: IoError,
    },
    /// A read failed. This does not imply that the data is damaged.
    #[display("{}", match self.condition() {
        Some(_) => _0.to_string(),
        None => format!("cannot read the log; {} and poll again: {_0}", _0.remedy()),
    })]
    Io(IoError),
    /// The stored consumer offsets were unreadable when the partition was opened.
    #[display("cannot read the consumer's offset; {} and poll again: {_0}", _0.remedy())]
    Offsets(Arc<IoError>),
    /// The poll could not commit its offset, so it returned no messages.
    #[display("cannot commit the poll's offset: {_0}")]
    Commit(OffsetError),
    /// The messages are being fetched from the object store, and the poll may not wait for them.
    #[display("the messages are being fetched from the object store; poll again")]
    Fetching,
    /// The partition is closed.
    #[display("the partition is closed; open it again to poll")]
    Closed,
    /// The poll needs a batch of this many bytes, which exceeds its limit. No offset was committed.
    #[display("the next batch has {_0} bytes; poll again with a higher batch limit")]
    BatchTooLong(usize),
}

impl PollError {
    /// The partition's condition, if that is the cause of an `Io` error.
    pub fn condition(&self) -> Option<Condition> {
        let PollError::Io(error) = self else { return None };
        error.source.get_ref()?.downcast_ref().copied()
    }

    /// Whether nothing is stored at the offset, as in a hole that a replica has yet to fill.
    /// Returns false for bytes that are corrupt, unreadable or truncated inside a batch.
    pub fn is_hole(&self) -> bool {
        let PollError::Corrupt { why, .. } = self else { return false };
        why.field == MISSING_SEGMENT_ERROR_FIELD || why.kind == SEGMENT_ENDED_EARLY
    }
}

/// The `field` of the `FormatError` that reports a missing segment.
pub(crate) const MISSING_SEGMENT_ERROR_FIELD: &str = "first_offset";
/// The error for a file that ends between two batches, before the next segment begins.
pub(crate) const SEGMENT_ENDED_EARLY: FormatErrorKind =
    FormatErrorKind::Truncated { needed: 1, have: 0 };

impl std::error::Error for PollError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            PollError::Corrupt { why, .. } => (!self.is_hole()).then_some(why as _),
            PollError::Unreadable { error, .. } | PollError::Io(error) => Some(error),
            PollError::Offsets(error) => Some(error.as_ref()),
            PollError::Commit(error) => Some(error),
            PollError::Fetching | PollError::Closed | PollError::BatchTooLong(_) => None,
        }
    }
}

impl From<IoError> for PollError {
    fn from(error: IoError) -> Self {
        PollError::Io(error)
    }
}

/// Why a partition could not be opened. Damaged data does not cause this error: it is reported by
/// `OpenReport` and by the polls that reach it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The disk failed.
    #[error("{0}; {remedy} and open again", remedy = .0.remedy())]
    Io(#[source] IoError),
    /// An option is out of range. Nothing was changed.
    #[error("{0}")]
    Config(#[source] ConfigError),
    /// Another handle, perhaps of a dying process, still writes this partition. Try again.
    #[error("{} is locked by another writer; stop that writer and retry", path.display())]
    Locked {
        /// The file that is locked.
        path: PathBuf,
    },
    /// The manifest was written by a newer version. Nothing was changed; use that version.
    #[error("{}: {why}", path.display())]
    Manifest {
        /// The manifest's path.
        path: PathBuf,
        /// The reason why the manifest cannot be used.
        #[source]
        why: ManifestError,
    },
    /// The log ends with a batch that only a newer server can read. No segment was changed.
    #[error("{}: {why}", path.display())]
    NewerFormat {
        /// The segment's path.
        path: PathBuf,
        /// The section that is not supported.
        #[source]
        why: FormatError,
    },
    /// The partition's directory is expected to exist, but is missing or empty.
    #[error(
        "{} is missing or empty: put back the directory, or accept its loss with `corelog-broker losses`",
        dir.display()
    )]
    Missing {
        /// The partition's directory.
        dir: PathBuf,
    },
    /// The directory belongs to an earlier or later partition of the same id.
    #[error(
        "{} holds incarnation {found}, expected {expected}: {}put back the right files, or move the \
         directory away and restart",
        dir.display(),
        match found < expected {
            true => "its files are older than the partition, as after a purge that they missed; ",
            false => "run `corelog-broker rebuild-catalog` if a single node's catalog is an old copy, ",
        }
    )]
    OtherIncarnation {
        /// The partition's directory.
        dir: PathBuf,
        /// The incarnation its manifest names.
        found: u64,
        /// The incarnation that was to be opened.
        expected: u64,
    },
}

/// The error for a batch in the file at `path` that only a newer server can read.
pub(crate) fn newer_format_error(path: PathBuf, why: FormatError) -> IoError {
    IoError::new(IoOp::Read, path, std::io::Error::new(std::io::ErrorKind::Unsupported, why))
}

impl From<IoError> for OpenError {
    fn from(error: IoError) -> Self {
        if error.op == IoOp::Lock {
            return OpenError::Locked { path: error.path };
        }
        OpenError::Io(error)
    }
}

/// Why a partition was not reopened after a fault.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReopenError {
    /// The partition has had no fault. Nothing was done, and it can still be used.
    #[error("the partition has no fault, so it was not reopened; keep using it")]
    NotPoisoned,
    /// The partition is closed or closing. Open it instead.
    #[error("the partition is closed; open it instead")]
    Closed,
    /// The poisoned partition was closed, and recovery then failed. Nothing is served until the
    /// partition is opened successfully.
    #[error("recovery failed and the partition stays closed: {0}")]
    Open(#[source] OpenError),
}

/// Why deleting the oldest segments of a log failed or was incomplete.
#[derive(Debug, Display)]
#[non_exhaustive]
pub enum TrimError {
    /// The manifest could not be stored. Nothing was removed and the partition remains usable. Trim
    /// again. The partition tries every second to roll the manifest back. If the process crashes
    /// before that succeeds, the next start may find the log trimmed.
    #[display("cannot store the new start offset, nothing was removed; retry: {_0}")]
    Manifest(IoError),
    /// The log now durably begins at `start`, but an older file remains or may reappear after a
    /// crash. It is never served, and is removed when the partition is next opened. A failed
    /// directory sync also poisons the partition.
    #[display(
        "the log begins at {start} now; the next startup removes the remaining files: {error}"
    )]
    Remove {
        /// First retained offset.
        start: u64,
        /// The I/O error.
        error: IoError,
    },
    /// The partition has had a fault. Nothing was removed; reopen it and trim again.
    #[display("{}", _0.message_with_advice("cannot delete segments after a fault; reopen the partition"))]
    Poisoned(Arc<Fault>),
    /// The partition is closed. Nothing was removed, unless the close came while this was running.
    #[display("the partition is closed; open it again to delete segments")]
    Closed,
    /// A backup is copying the partition. Nothing was removed.
    #[display("{}", LogError::BackupRunning)]
    BackupRunning,
    /// The directory is a restored backup or no longer owns its bucket, or the partition differs
    /// from its bucket. Nothing was removed.
    #[display(
        "nothing was deleted, because the bucket may be ahead of this directory; stop the broker and \
         run `corelog-broker tier take-over`"
    )]
    NotCurrent,
    /// The offset is beyond the end of the log, or of a replica's visible messages. Nothing was
    /// deleted.
    #[display("cannot delete the messages before offset {offset}: the log ends at offset {end}")]
    BeyondEnd {
        /// The requested start.
        offset: u64,
        /// The highest possible start, which deletes every message.
        end: u64,
    },
}

impl std::error::Error for TrimError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            TrimError::Manifest(error) | TrimError::Remove { error, .. } => Some(error),
            TrimError::Poisoned(fault) => Some(&fault.error),
            TrimError::Closed
            | TrimError::BackupRunning
            | TrimError::NotCurrent
            | TrimError::BeyondEnd { .. } => None,
        }
    }
}

/// Why a log was not truncated, reset or prepared for a backup. It is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The decision to accept a loss could not be stored.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    NotRecorded(#[source] IoError),
    /// Polls may have seen the messages that would be replaced.
    #[error(
        "offset {offset} is below the visible end, {visible}; only a replica's hidden messages \
         can be replaced"
    )]
    Visible {
        /// The requested offset.
        offset: u64,
        /// The offset below which polls can see messages.
        visible: u64,
    },
    /// The log does not contain the offset.
    #[error("cannot truncate to offset {offset}: the log spans {start} to {end}; reset it instead")]
    OutOfRange {
        /// The requested offset.
        offset: u64,
        /// The first retained offset.
        start: u64,
        /// The end of the log.
        end: u64,
    },
    /// The offset is inside a batch, and batches are never split.
    #[error("offset {offset} is inside the batch from {start} to {end}; truncate to either end")]
    InsideBatch {
        /// The requested offset.
        offset: u64,
        /// The batch's first offset.
        start: u64,
        /// The offset after its last message.
        end: u64,
    },
    /// The batch that should end at the offset is missing or damaged.
    #[error("the batch before offset {offset} is damaged; truncate to an offset before it")]
    Damaged {
        /// The requested offset.
        offset: u64,
    },
    /// A truncation must keep the deleted prefix deleted, and cannot add messages.
    #[error("cannot truncate at offset {offset}; choose one from {start} to the end, {end}")]
    NotStored {
        /// The requested offset.
        offset: u64,
        /// The offset of the first message.
        start: u64,
        /// The end of the log.
        end: u64,
    },
    /// A restart cannot assign offsets again.
    #[error(
        "cannot restart at offset {offset}; choose at least the log's end, {end}, and below 2^63"
    )]
    RestartOutOfRange {
        /// The requested offset.
        offset: u64,
        /// The end of the log.
        end: u64,
    },
    /// The log has another copy, which would still hold the deleted messages.
    #[error(
        "cannot truncate or restart a log that has replicas or a repair source, or was ever tiered, \
         because those copies could bring the messages back; use a log without them"
    )]
    HasCopies,
    /// A backup is copying the partition.
    #[error("a backup is copying the partition; retry when it has finished")]
    BackupRunning,
    /// The partition uses tiered storage.
    #[error("a partition with tiered storage cannot be reset; purge its topic instead")]
    Tiered,
    /// The call requires a replica, but this partition assigns its own offsets.
    #[error("only a replica can expect offsets; open the engine as a replica or a state machine")]
    NotReplica,
    /// The offset is 2^63 or higher, which no log can reach.
    #[error("offset {offset} is too high; pass an end below 2^63, or 0 to keep the log's end")]
    OffsetTooHigh {
        /// The requested offset.
        offset: u64,
    },
    /// The partition's condition refuses the request.
    #[error("{0}")]
    Unusable(#[from] AppendError),
    /// The log could not be read, or the messages that a truncation keeps could not be copied.
    #[error("the log is unchanged; {remedy} and retry: {0}", remedy = .0.remedy())]
    Io(#[from] IoError),
}

/// Why a partition did not close cleanly. Its files are released anyway, and it is recovered when
/// it is next opened.
#[derive(Debug, Display)]
#[non_exhaustive]
pub enum CloseError {
    /// The partition was poisoned. Earlier acknowledgements remain valid.
    #[display("{}", _0.message_with_advice("closed after a fault; open it again to recover"))]
    Poisoned(Arc<Fault>),
    /// The final sync, truncation or update of the durable mark failed.
    #[display("the partition was not closed cleanly; open it again to recover: {_0}")]
    Io(IoError),
    /// The partition was already closed.
    #[display("the partition is already closed")]
    Closed,
}

impl std::error::Error for CloseError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            CloseError::Poisoned(fault) => Some(&fault.error),
            CloseError::Io(error) => Some(error),
            CloseError::Closed => None,
        }
    }
}

impl From<IoError> for CloseError {
    fn from(error: IoError) -> Self {
        CloseError::Io(error)
    }
}

#[cfg(test)]
mod tests;
