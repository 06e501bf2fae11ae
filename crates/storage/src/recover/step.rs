//! The changes that a plan is made of. Each can be repeated after a crash.

use std::ops::Range;

use corelog_format::Mark;
use corelog_format::tier::Fork;

use super::survey::walk::UnsyncedBatches;
use crate::dir::manifest::ManifestBounds;

/// While one of these empty files exists, a change may look complete although a power cut would undo it. They
/// need not be durable: after a power cut, whatever is visible is.
///
/// This one covers a truncation or reset: the manifest, the directory, and the last segment's name and length.
pub(super) const TRUNCATE_INTENT: &str = "cut.tmp";
/// This one also covers the replacement of the last segment by a copy.
pub(super) const COPY_INTENT: &str = "unlink.tmp";
/// That copy while it is written.
pub(super) const COPY_FILE: &str = "segment.tmp";

/// The *active* segment is the one that was last walked or created. The executor holds its lock.
#[derive(Debug)]
pub(super) enum Step {
    /// Records durably that the segment with this offset is damaged.
    RecordDamage(u64),
    /// Quarantines bytes of the active segment that no crash explains. The log ends at `offset` before them.
    QuarantineAltered {
        offset: u64,
        range: Range<u64>,
    },
    /// Quarantines a part of a segment, as a numbered copy of `stem`.
    QuarantineRange {
        segment: u64,
        stem: String,
        range: Range<u64>,
    },
    /// Quarantines journaled batches under this name.
    QuarantineBatches(String, Vec<u8>),

    CreateDirectory,
    /// Creates an empty file.
    Touch(String),
    RecordFork(Fork),
    /// Replaces a file atomically.
    ReplaceFile(&'static str, Vec<u8>),
    Rename(String, String),
    Remove(String),
    /// Removes files that are never served, durably. Failures are only reported.
    RemoveLeftovers(Vec<String>),
    SyncDirectory,
    SyncQuarantine,

    /// Creates an empty segment durably, and makes it the active one.
    CreateSegment(u64),
    /// The same in place of a file, whose name may have had a failed sync. The name shows which offsets are taken,
    /// so it is replaced atomically.
    RecreateSegment(u64),
    /// Closes the active segment.
    CloseActive,
    SyncSegment(u64),
    /// Writes batches again, gives their file this length, and syncs it.
    Rewrite(UnsyncedBatches, u64),
    /// Writes journaled batches over damaged ones in the active segment, which keeps its length `len`.
    Restore {
        position: u64,
        bytes: Vec<u8>,
        len: u64,
    },
    /// Replaces the active segment, which a backup shares by hard link, by a copy of this length.
    BreakHardLink(u64),
    /// Sets the length of the active segment, durably.
    SetLen(u64),
    /// Truncates a segment to `len` if only preallocated space follows.
    ReleaseSpace {
        segment: u64,
        len: u64,
    },
    /// Makes a segment and its index stop at `end`, durably. With `must_copy` the file is replaced by a copy.
    TruncateSegment {
        end: Mark,
        must_copy: bool,
    },
    /// Moves the first `used` bytes of a segment to quarantine, durably, and removes the zeros after them.
    QuarantineSegment {
        segment: u64,
        used: u64,
    },
    /// Removes a segment, durably.
    RemoveSegment(u64),

    CreateManifest,
    /// Makes the manifest durable as it was read.
    RewriteManifest,
    /// Moves the mark over synced batches. After a failure it lags.
    AdvanceMark(Mark),
    CommitManifest(ManifestBounds),
    /// Commits a mark that follows damage. A failure makes the log read-only, so that the damage is still reported.
    CommitAfterDamage(ManifestBounds),
}

impl Step {
    /// True if it stores something that a later step may destroy.
    pub(super) fn saves_evidence(&self) -> bool {
        matches!(
            self,
            Step::RecordDamage(_)
                | Step::QuarantineAltered { .. }
                | Step::QuarantineRange { .. }
                | Step::QuarantineBatches(..)
        )
    }
}
