//! Turns the facts of a survey into steps and a report. Nothing in this module performs I/O.

pub(crate) mod change;
pub(super) mod directory;
pub(super) mod end;
pub(crate) mod replay;

use corelog_format::Mark;

use crate::config::{LogConfig, Place};
use crate::dir::manifest::ManifestBounds;
use crate::journal::backlog::BacklogEntry;

/// The facts that are not in the directory.
pub(super) struct RecoveryContext<'a> {
    pub(super) location: &'a Place,
    pub(super) config: &'a LogConfig,
    pub(super) journaled: &'a [BacklogEntry],
    /// After a fault: how far this process has synced the segments. The stored mark may lag behind it.
    pub(super) synced: Option<Mark>,
    pub(super) is_replica: bool,
    pub(super) is_tiered: bool,
    pub(super) now_us: u64,
    /// No timestamp of ours is later than this.
    pub(super) timestamp_limit_us: u64,
    pub(super) space: DiskSpace,
    pub(super) progress: RecoveryProgress,
}

/// What the disk still accepts, as earlier rounds have shown. Without space the log opens read-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DiskSpace {
    Available,
    /// Only writes in place succeed, and perhaps empty files.
    Full,
    /// Not even those, as on a copy-on-write file system.
    NoWrites,
    /// The file system is read-only. No step runs, and the log is served as it was found.
    ReadOnly,
}

/// What earlier rounds have done. None of it is planned twice, which bounds the number of rounds.
#[derive(Default)]
pub(super) struct RecoveryProgress {
    /// The offset at which journaled batches were last restored.
    pub(super) restored_at: Option<u64>,
    has_truncated: bool,
    has_aligned_with_bucket: bool,
    pub(super) is_creating: bool,
}

impl RecoveryContext<'_> {
    /// One round, and one more per kind of [`Progress`], per restored batch and per lower [`Space`].
    pub(super) fn rounds_max(&self) -> usize {
        6 + self.journaled.len()
    }

    /// A step has failed for lack of space. False if no plan can do with less.
    pub(super) fn downgrade_space(&mut self) -> bool {
        let lower =
            if self.space == DiskSpace::Available { DiskSpace::Full } else { DiskSpace::NoWrites };
        // A log that is not created yet, or is behind its bucket, cannot be served.
        std::mem::replace(&mut self.space, lower) < lower
            && !self.progress.has_aligned_with_bucket
            && !self.progress.is_creating
    }

    /// Plans later rounds for a read-only file system. False if that was tried, or for a replica, which must not
    /// offer its peers batches that it cannot sync.
    pub(super) fn switch_to_read_only(&mut self) -> bool {
        !self.is_replica
            && std::mem::replace(&mut self.space, DiskSpace::ReadOnly) != DiskSpace::ReadOnly
    }
}

/// The log after a plan's steps.
#[derive(Default)]
pub(super) struct PlannedLog {
    /// First offsets, ascending. Without space, the last may have no file.
    pub(super) segments: Vec<u64>,
    /// Their mark is the log's end.
    pub(super) bounds: ManifestBounds,
    pub(super) unsynced_from: Option<Mark>,
    pub(super) truncated_bytes: u64,
}
