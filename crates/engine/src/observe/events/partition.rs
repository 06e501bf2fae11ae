//! Events of partitions.

use std::path::Path;

use corelog_io::IoError;
use corelog_shard::PartitionId;
use corelog_storage::{
    Condition, ConsumerKey, Fault, HoldingConsumer, OpenDamage, OpenError, OpenReport, PollError,
    RetentionHold, TrimError,
};

use super::{EventLogger, emit, emit_for_partition};

impl EventLogger {
    /// Logs that a partition was opened. Quarantined files, an altered tail and damage each get a
    /// separate event.
    pub(crate) fn log_partition_opened(
        &self,
        shard: usize,
        id: PartitionId,
        report: &OpenReport,
        reopened: bool,
    ) {
        let row = report.row;
        let bytes_read = report.bytes_read;
        if crate::observe::was_shut_down_cleanly(report) && !reopened {
            emit_for_partition!(self, shard, id, "partition_opened", "corelog::open", DEBUG,
                { row, bytes_read, }, "partition opened after a clean shutdown");
            return;
        }
        if report.created {
            emit_for_partition!(
                self,
                shard,
                id,
                "partition_created",
                "corelog::open",
                INFO,
                {},
                "partition created"
            );
            return;
        }
        let recovered_batches = report.recovered_batches;
        let cut_bytes = report.cut_bytes;
        let rewritten_bytes = report.rewritten_bytes;
        let read_only = report.read_only;
        emit_for_partition!(self, shard, id, "partition_recovered", "corelog::open", INFO,
            { reopened, row, recovered_batches, rewritten_bytes, cut_bytes, read_only,
              bytes_read, replayed_batches = report.replayed_batches, },
            "partition recovered");
        for path in &report.quarantined {
            let path = path.display();
            emit_for_partition!(self, shard, id, "quarantined", "corelog::open", WARN,
                { path = %path, }, "recovery removed complete batches; a copy is in quarantine");
        }
        if let Some(path) = &report.altered {
            let path = path.display();
            emit_for_partition!(self, shard, id, "tail_altered", "corelog::damage", WARN, { path = %path, },
                "recovery truncated or replaced bytes that no crash explains; acknowledged batches may be lost");
        }
        for damage in &report.damage {
            self.log_damage_found_on_open(shard, id, damage);
        }
    }

    fn log_damage_found_on_open(&self, shard: usize, id: PartitionId, damage: &OpenDamage) {
        let (what, segment, position) = match damage {
            OpenDamage::Corrupt { segment, position, .. } => {
                ("corrupt", Some(*segment), Some(*position))
            }
            OpenDamage::Unreadable { segment, position } => {
                ("unreadable", Some(*segment), Some(*position))
            }
            OpenDamage::MissingSegment { offset } => ("missing segment", Some(*offset), None),
            OpenDamage::Manifest => ("manifest", None, None),
            OpenDamage::ConsumerOffsets => ("consumer offsets", None, None),
            OpenDamage::JournaledBatches { end, .. } => ("journaled batches", Some(*end), None),
            OpenDamage::Journal => ("journal", None, None),
            OpenDamage::RemoteManifestCopy => ("copy of the remote manifest", None, None),
            OpenDamage::Directory => ("directory", None, None),
            _ => ("other", None, None),
        };
        emit_for_partition!(self, shard, id, "damage_found", "corelog::damage", ERROR,
            { what, segment, position, }, "corruption found while opening a partition");
    }

    pub(crate) fn log_partition_open_failed(
        &self,
        shard: usize,
        id: PartitionId,
        error: &OpenError,
    ) {
        emit_for_partition!(self, shard, id, "partition_not_opened", "corelog::open", ERROR,
            { error = %error, }, "cannot open partition; it is unavailable");
    }

    pub(crate) fn log_partition_panicked(&self, shard: usize, id: PartitionId, message: &str) {
        emit_for_partition!(self, shard, id, "partition_panicked", "corelog::panic", ERROR,
            { panic = message, }, "partition task panicked; the partition is unavailable");
    }

    pub(crate) fn log_damage_found_by_poll(
        &self,
        shard: usize,
        id: PartitionId,
        error: &PollError,
    ) {
        let (what, segment, position, resume_offset) = match error {
            PollError::Corrupt { segment, position, resume_offset, .. } => {
                ("corrupt", *segment, *position, *resume_offset)
            }
            PollError::Unreadable { segment, position, resume_offset, .. } => {
                ("unreadable", *segment, *position, *resume_offset)
            }
            _ => return,
        };
        emit_for_partition!(self, shard, id, "damage_read", "corelog::damage", ERROR,
            { what, segment, position, resume_offset, error = %error, },
                "poll hit corrupt or unreadable data; `corelog-broker losses` shows whether a copy is left");
    }

    pub(crate) fn log_partition_poisoned(&self, shard: usize, id: PartitionId, fault: &Fault) {
        let Fault { since_us, error, .. } = fault;
        emit_for_partition!(self, shard, id, "partition_poisoned", "corelog::fault", ERROR,
            { since_us = *since_us, op = error.op.name(), path = %error.path.display(),
              error = %error, },
            "disk I/O failed; the partition rejects appends until it is reopened");
    }

    pub(crate) fn log_poll_skipped_gap(
        &self,
        shard: usize,
        id: PartitionId,
        from: Option<u64>,
        resume_offset: u64,
    ) {
        emit_for_partition!(self, shard, id, "gap_skipped", "corelog::damage", WARN,
            { from, resume_offset, }, "poll skipped corrupt or missing messages");
    }

    pub(crate) fn log_retention_blocked(&self, shard: usize, id: PartitionId, hold: RetentionHold) {
        emit_for_partition!(self, shard, id, "retention_blocked", "corelog::segment", WARN,
            { consumer = %hold.consumer, offset = hold.offset, bytes = hold.bytes, },
            "a consumer keeps retention from deleting segments; let it catch up or delete it");
    }

    pub(crate) fn log_appends_refused(&self, shard: usize, id: PartitionId, by: &HoldingConsumer) {
        emit_for_partition!(self, shard, id, "held_above_limit", "corelog::segment", ERROR,
            { consumer = %by.consumer, consumer_name = by.name.as_deref(), },
            "appends are refused, because the disk is nearly full and this consumer holds the \
             topic above its limit; let it catch up or delete it, or free space");
    }

    pub(crate) fn log_retention_deleted_unread_messages(
        &self,
        shard: usize,
        id: PartitionId,
        consumer: ConsumerKey,
        offset: u64,
    ) {
        emit_for_partition!(self, shard, id, "consumer_overtaken", "corelog::segment", WARN,
            { consumer = %consumer, offset, }, "retention deleted unread messages");
    }

    pub(crate) fn log_timestamps_ahead_of_clock(&self, shard: usize, id: PartitionId, by_us: u64) {
        emit_for_partition!(self, shard, id, "timestamps_ahead", "corelog::clock", WARN,
            { by_ms = by_us / 1000, },
            "this partition's timestamps are ahead of the wall clock, so its messages expire late");
    }

    pub(crate) fn log_durable_mark_write_failed(
        &self,
        shard: usize,
        id: PartitionId,
        error: &IoError,
    ) {
        emit_for_partition!(self, shard, id, "mark_lags", "corelog::fault", WARN,
            { error = %error, },
                "cannot store the durable mark; the next recovery will scan more data");
    }

    pub(crate) fn log_consumer_offsets_unreadable(
        &self,
        shard: usize,
        id: PartitionId,
        error: &IoError,
    ) {
        emit_for_partition!(self, shard, id, "offsets_unread", "corelog::fault", ERROR,
            { path = %error.path.display(), error = %error, },
            "cannot read the stored consumer offsets; appends are rejected until they can be read");
    }

    pub(crate) fn log_consumer_offsets_readable_again(
        &self,
        shard: usize,
        id: PartitionId,
        damaged: bool,
    ) {
        emit_for_partition!(self, shard, id, "offsets_read", "corelog::fault", INFO,
            { damaged, }, "stored consumer offsets are readable again");
    }

    pub(crate) fn log_storage_full(&self, shard: usize, id: PartitionId, error: &IoError) {
        emit_for_partition!(self, shard, id, "storage_full", "corelog::space", WARN,
            { path = %error.path.display(), error = %error, },
            "disk is full; appends are rejected");
    }

    pub(crate) fn log_disk_space_available_again(&self, shard: usize, id: PartitionId) {
        emit_for_partition!(
            self,
            shard,
            id,
            "storage_back",
            "corelog::space",
            INFO,
            {},
            "disk space is available again"
        );
    }

    pub(crate) fn log_segment_open_failed(&self, shard: usize, id: PartitionId, error: &IoError) {
        emit_for_partition!(self, shard, id, "no_file", "corelog::fault", WARN,
            { path = %error.path.display(), error = %error, },
            "append rejected: cannot open or create the segment file");
    }

    pub(crate) fn log_files_removed_externally(&self, shard: usize, id: PartitionId, path: &Path) {
        emit_for_partition!(self, shard, id, "files_removed", "corelog::fault", ERROR,
            { path = %path.display(), error = %Condition::FilesRemoved, },
            "a file in use is no longer at its path; the partition rejects appends");
    }

    pub(crate) fn log_removed_files_reappeared(&self, shard: usize, id: PartitionId) {
        emit_for_partition!(
            self,
            shard,
            id,
            "files_returned",
            "corelog::fault",
            INFO,
            {},
            "the partition's files are at their paths again"
        );
    }

    pub(crate) fn log_segment_sealed(
        &self,
        shard: usize,
        id: PartitionId,
        segment: u64,
        bytes: u64,
        next: u64,
    ) {
        emit_for_partition!(self, shard, id, "segment_sealed", "corelog::segment", DEBUG,
            { segment, bytes, next, }, "segment sealed; started the next one");
    }

    pub(crate) fn log_segments_trimmed(
        &self,
        shard: usize,
        id: PartitionId,
        start: u64,
        segments: usize,
    ) {
        emit_for_partition!(self, shard, id, "segments_dropped", "corelog::segment", INFO,
            { start, segments, }, "deleted the oldest segments");
    }

    pub(crate) fn log_trim_failed(&self, shard: usize, id: PartitionId, error: &TrimError) {
        emit_for_partition!(self, shard, id, "segments_stay", "corelog::segment", WARN,
            { error = %error, }, "retention cannot delete segments; it will retry");
    }
}
