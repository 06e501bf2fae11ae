//! Turns the findings of a survey into recovery steps and a report. Nothing in this module performs
//! I/O.

pub(crate) mod closed_log_change;
pub(super) mod directory;
pub(crate) mod recorded_truncation;
pub(crate) mod replay;
pub(super) mod tail;

use corelog_format::Mark;

use crate::config::{Location, LogConfig};
use crate::dir::manifest::ManifestBounds;
use crate::journal::backlog::BacklogEntry;

/// The inputs to recovery that do not come from the partition's directory.
pub(super) struct RecoveryContext<'a> {
    pub(super) location: &'a Location,
    pub(super) config: &'a LogConfig,
    pub(super) journaled: &'a [BacklogEntry],
    /// When reopening after a fault, the point up to which this process has synced the segments.
    /// The stored mark may lag behind it.
    pub(super) synced_end: Option<Mark>,
    pub(super) is_replica: bool,
    pub(super) is_tiered: bool,
    /// The system time, or the partition's last timestamp in this process if the clock is behind it.
    pub(super) now_us: u64,
    /// An upper bound on every timestamp that this engine has assigned.
    pub(super) assigned_timestamp_upper_bound_us: u64,
    pub(super) disk_writability: DiskWritability,
    pub(super) progress: RecoveryProgress,
}

/// The writes that the disk still accepts, as learnt from earlier rounds. Without free space the
/// log opens read-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DiskWritability {
    Writable,
    /// Only overwrites succeed, and perhaps the creation of empty files.
    Full,
    /// The disk is full and even overwrites fail, as on a copy-on-write file system.
    FullAndOverwritesFail,
    /// The file system is read-only. No step runs, and the log is served as it was found.
    ReadOnly,
}

/// The work that earlier recovery rounds have done. None of it is planned twice, which bounds the
/// number of rounds.
#[derive(Default)]
pub(super) struct RecoveryProgress {
    /// The offset at which journaled batches were last restored.
    pub(super) last_journal_restore_offset: Option<u64>,
    has_truncated: bool,
    has_reconciled_with_bucket: bool,
    pub(super) is_creating_log: bool,
}

impl RecoveryContext<'_> {
    /// The maximum number of rounds. After the first, there can be one to complete a truncation,
    /// one to align with the bucket, one per downgrade of [`DiskWritability`] and one per restored
    /// batch.
    pub(super) fn recovery_rounds_max(&self) -> usize {
        6 + self.journaled.len()
    }

    /// Records that a step has failed for lack of space. Returns false if recovery cannot continue
    /// with fewer writes.
    pub(super) fn try_degrade_after_disk_full(&mut self) -> bool {
        let downgraded = if self.disk_writability == DiskWritability::Writable {
            DiskWritability::Full
        } else {
            DiskWritability::FullAndOverwritesFail
        };
        // A log cannot be served if it has not been created yet or lags behind its bucket.
        std::mem::replace(&mut self.disk_writability, downgraded) < downgraded
            && !self.progress.has_reconciled_with_bucket
            && !self.progress.is_creating_log
    }

    /// Plans later rounds for a read-only file system. Returns false if that was already tried, or
    /// for a replica, which must not offer its peers batches that it cannot sync.
    pub(super) fn try_switch_to_read_only(&mut self) -> bool {
        !self.is_replica
            && std::mem::replace(&mut self.disk_writability, DiskWritability::ReadOnly)
                != DiskWritability::ReadOnly
    }
}

/// The state of the log after a plan's steps have run.
#[derive(Default)]
pub(super) struct PlannedLogState {
    /// The first offset of each segment, ascending. On a full disk the last segment may have no
    /// file.
    pub(super) segment_base_offsets: Vec<u64>,
    /// The log's bounds. The mark in them is the end of the log.
    pub(super) bounds: ManifestBounds,
    pub(super) unsynced_from: Option<Mark>,
    pub(super) truncated_bytes: u64,
}
