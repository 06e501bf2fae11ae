//! The file operations that make up a recovery plan. Each step can safely be repeated after a
//! crash.

use std::ops::Range;

use corelog_format::Mark;
use corelog_format::names;

use super::survey::walk::UnsyncedBatches;
use crate::dir::manifest::ManifestBounds;

/// An intent file is an empty file that marks a change which may look complete but is not durable
/// yet. For that, the intent file need not be durable, because everything that is visible after a
/// power cut is durable. It must be durable before a segment is removed whose absence it explains.
///
/// This intent file covers a truncation or reset: the manifest, the directory, and the last
/// segment's name and length.
pub(super) const TRUNCATE_INTENT_FILE: &str = names::TRUNCATE_INTENT_FILE;
/// Like `TRUNCATE_INTENT_FILE`, but also covers the replacement of the last segment by a copy.
pub(super) const SEGMENT_COPY_INTENT_FILE: &str = names::SEGMENT_COPY_INTENT_FILE;
/// This intent file covers the name of an empty last segment, at which the mark may already point.
/// Unlike the other two, it allows no truncation.
pub(super) const EMPTY_SEGMENT_INTENT_FILE: &str = names::EMPTY_SEGMENT_INTENT_FILE;
/// The temporary name of a segment's replacement while it is being written.
pub(super) const SEGMENT_COPY_FILE: &str = names::SEGMENT_COPY_FILE;

/// One operation of a recovery plan. The *active* segment is the one that was last walked or
/// created, and the executor holds its lock.
#[derive(Debug)]
pub(super) enum RecoveryStep {
    /// Records durably that the segment with this offset is damaged.
    RecordDamage(u64),
    /// Quarantines bytes of the active segment whose damage cannot have been caused by a crash.
    /// `log_end_offset` is the log's end offset before those bytes.
    QuarantineNonCrashDamage {
        log_end_offset: u64,
        byte_range: Range<u64>,
    },
    /// Quarantines a byte range of a segment, in a file named `file_stem` plus a sequence number.
    QuarantineRange {
        segment: u64,
        file_stem: String,
        byte_range: Range<u64>,
    },
    /// Quarantines journaled batches in a file with the given name.
    QuarantineBatches(String, Vec<u8>),

    CreateDirectory,
    /// Creates an empty file.
    CreateEmptyFile(String),
    /// Creates an empty file durably, even if it exists since a directory sync that failed.
    CreateMarker(String),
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
    /// Like `CreateSegment`, but replaces an existing file whose directory entry may not be durable
    /// after a failed sync. The file's name shows which offsets are in use, so the replacement is
    /// atomic.
    RecreateSegment(u64),
    CloseActiveSegment,
    SyncSegment(u64),
    /// Rewrites the batches in place, sets their file to the given length, and syncs it.
    RewriteInPlace(UnsyncedBatches, u64),
    /// Writes journaled batches over damaged ones in the active segment, which keeps its length
    /// `file_len`.
    RestoreFromJournal {
        position: u64,
        bytes: Vec<u8>,
        file_len: u64,
    },
    /// Replaces the active segment, which is hard-linked into a backup, by a copy of the given
    /// length.
    BreakHardLink(u64),
    /// Sets the length of the active segment, durably.
    SetActiveSegmentLen(u64),
    /// Truncates a segment to `len` if only preallocated space follows.
    ReleasePreallocatedSpace {
        segment: u64,
        len: u64,
    },
    /// Durably truncates a segment and its index at `end`. If `must_replace_by_copy` is set, the
    /// file is replaced by a shorter copy.
    TruncateSegment {
        end: Mark,
        must_replace_by_copy: bool,
    },
    /// Moves the first `used_bytes` bytes of a segment to quarantine, durably, and removes the
    /// zeros after them.
    QuarantineSegment {
        segment: u64,
        used_bytes: u64,
    },
    /// Removes a segment, durably.
    RemoveSegment(u64),

    CreateManifest,
    /// Rewrites the manifest with the content that was read, to make sure that it is durable.
    RewriteManifest,
    /// Advances the durable mark over synced batches. A failure is ignored, and only leaves the
    /// mark lagging.
    AdvanceDurableMark(Mark),
    CommitManifest(ManifestBounds),
    /// Commits a durable mark that is after damage. A failure makes the log read-only instead of
    /// failing recovery, so that the damage is still reported.
    CommitMarkPastDamage(ManifestBounds),
}

impl RecoveryStep {
    /// Whether this step saves data that a later step may destroy.
    pub(super) fn saves_damage_evidence(&self) -> bool {
        matches!(
            self,
            RecoveryStep::RecordDamage(_)
                | RecoveryStep::QuarantineNonCrashDamage { .. }
                | RecoveryStep::QuarantineRange { .. }
                | RecoveryStep::QuarantineBatches(..)
        )
    }
}
