//! Events of repair and scrubbing.

use corelog_shard::PartitionId;
use corelog_storage::{Notice, RepairError, SourceError};

use super::{EventLogger, emit, emit_for_partition};

impl EventLogger {
    /// Logs `notice` if it is about a repair or a scrub.
    pub(crate) fn log_repair_notice(&self, shard: usize, id: PartitionId, notice: &Notice<'_>) {
        match *notice {
            Notice::Repaired { segment, messages, original } => {
                let path = original.map(|path| tracing::field::display(path.display()));
                emit_for_partition!(self, shard, id, "segment_repaired", "corelog::damage", WARN,
                    { segment, messages, path, },
                    "rebuilt a damaged or missing segment from another copy");
            }
            Notice::RepairFailed { segment, error } => {
                let advice = match error {
                    RepairError::Source { why, .. }
                        if !matches!(why, SourceError::Unavailable(_)) =>
                    {
                        "restore the file from a backup, or accept the loss with `corelog-broker losses`"
                    }
                    _ => "it is retried",
                };
                emit_for_partition!(self, shard, id, "repair_failed", "corelog::damage", ERROR,
                    { segment, error = %error, }, "cannot repair a segment; {advice}");
            }
            Notice::LossAccepted { start, end } => {
                emit_for_partition!(self, shard, id, "loss_accepted", "corelog::damage", WARN,
                    { from = start, resume_offset = end, }, "consumers now skip these lost messages");
            }
            Notice::ObjectDamaged { segment, is_evicted: false } => {
                emit_for_partition!(self, shard, id, "object_damaged", "corelog::damage", ERROR, { segment, },
                    "a segment's object is missing or damaged; it is uploaded again");
            }
            Notice::ObjectDamaged { segment, is_evicted: true } => {
                emit_for_partition!(self, shard, id, "object_lost", "corelog::damage", ERROR, { segment, },
                    "an evicted segment's object is missing or damaged; put it back, or list the messages \
                     that no copy holds with `corelog-broker losses`");
            }
            Notice::ObjectRepaired { segment } => {
                emit_for_partition!(self, shard, id, "object_repaired", "corelog::damage", WARN, { segment, },
                    "replaced a missing or damaged object");
            }
            Notice::ScrubFoundDamage { segment, start, end } => {
                emit_for_partition!(self, shard, id, "scrub_found_damage", "corelog::damage", ERROR,
                    { segment, from = start, resume_offset = end, },
                    "the scrubber found corrupt, unreadable or missing messages");
            }
            Notice::EvictedFileKept(path) => {
                emit_for_partition!(self, shard, id, "evicted_file_kept", "corelog::damage", WARN, { path = ?path, },
                    "this file cannot replace its segment's lost or damaged object, so it is kept but not served; \
                     put back a complete copy of the same segment and restart, or read it with corelog-dump");
            }
            Notice::ScrubFailed(error) => self.log_scrub_failed(shard, id, &error),
            _ => {}
        }
    }

    pub(crate) fn log_scrub_failed(
        &self,
        shard: usize,
        id: PartitionId,
        error: &dyn std::fmt::Display,
    ) {
        emit_for_partition!(self, shard, id, "scrub_failed", "corelog::scrub", WARN, { error = %error, },
            "the scrubber cannot check a file or an object");
    }

    pub(crate) fn log_scrub_started(&self, resumed: bool) {
        emit!(self, "scrub_started", "corelog::scrub", INFO, { resumed, }, "verifying all partitions");
    }

    pub(crate) fn log_scrub_completed(
        &self,
        bytes: u64,
        damaged: u64,
        repaired: u64,
        unchecked: u64,
    ) {
        emit!(self, "scrub_completed", "corelog::scrub", INFO,
            { bytes, damaged, repaired, unchecked, }, "verified all partitions");
    }
}
