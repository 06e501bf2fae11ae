//! The client's calls for replication, trimming, repair and backups.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use corelog_storage::{
    Ack, ConsumerKey, Cut, Deletion, LogBounds, LossQuery, LostRange, NewEnd, PlannedStart,
    PollQuery, RepairSource, RetentionHold, Run, ScrubMeter, Scrubbed, Snapshot, Trimmed,
    TruncationWatch,
};

use crate::api::client::{AppendCall, Client, PollCall, UnsentBatch};
use crate::error::{ControlError, OffsetError};
use crate::placement::PartitionId;
use crate::transport::reply::{Call, ReplySender};
use crate::transport::request::{LogChange, PartitionOp, ReaderKind};
use crate::transport::router::MailboxRoute;

impl Client {
    /// As [`Client::append`], but preserves the partition id, offset and timestamp in the batch's
    /// header.
    pub fn append_stamped(&self, id: PartitionId, bytes: Bytes, ack: Ack) -> AppendCall {
        self.append_via(&MailboxRoute, id, UnsentBatch::WithAssignedOffsets(bytes), ack).call
    }

    /// See [`corelog_storage::Partition::read_batches`].
    pub fn read_batches(&self, id: PartitionId, query: PollQuery) -> PollCall {
        self.poll_via(&MailboxRoute, id, query, ReaderKind::Replicator)
    }

    /// See [`corelog_storage::Partition::set_start`].
    pub fn set_start(&self, id: PartitionId, start: u64) -> Call<LogBounds, ControlError> {
        self.call_for_bounds(id, |reply| PartitionOp::SetStartOffset { start, reply })
    }

    /// As [`Client::set_start`], but also deletes the existing messages below `start` durably.
    pub fn store_start(&self, id: PartitionId, start: u64) -> Call<LogBounds, ControlError> {
        self.call_for_bounds(id, |reply| PartitionOp::StoreStartOffset { start, reply })
    }

    /// See [`corelog_storage::Partition::delete_before`].
    pub fn delete_before(&self, id: PartitionId, offset: u64) -> Call<Trimmed, ControlError> {
        let op = |reply| PartitionOp::DeleteBefore { offset, reply };
        self.call_via(&MailboxRoute, id, |it| &it.trim_replies, op)
    }

    /// See [`corelog_storage::Partition::plan_start`].
    pub fn plan_start(
        &self,
        id: PartitionId,
        deletion: Deletion,
    ) -> Call<Option<PlannedStart>, ControlError> {
        let op = |reply| PartitionOp::ComputeStartAfterDeletion { deletion, reply };
        self.call_via(&MailboxRoute, id, |it| &it.planned_start_replies, op)
    }

    /// Returns the consumers that have not read all of the `count` oldest sealed segments. See
    /// [`corelog_storage::Partition::holders`].
    pub fn holders(&self, id: PartitionId, count: u32) -> Call<Vec<RetentionHold>, ControlError> {
        let op = |reply| PartitionOp::ListConsumersBlockingDeletion { segment_count: count, reply };
        self.call_via(&MailboxRoute, id, |it| &it.retention_hold_replies, op)
    }

    /// See [`corelog_storage::Partition::set_visible`].
    pub fn set_visible(&self, id: PartitionId, end: u64) -> Call<LogBounds, ControlError> {
        self.call_for_bounds(id, |reply| PartitionOp::SetVisibleEndOffset { end, reply })
    }

    /// Returns the log's bounds, without waiting for appends in flight.
    pub fn bounds(&self, id: PartitionId) -> Call<LogBounds, ControlError> {
        self.call_for_bounds(id, |reply| PartitionOp::Bounds { reply })
    }

    /// Returns the log's bounds once the partition's earlier appends have completed.
    pub fn bounds_after_appends(&self, id: PartitionId) -> Call<LogBounds, ControlError> {
        self.call_for_bounds(id, |reply| PartitionOp::BoundsAfterAppends { reply })
    }

    /// Truncates or resets the log: see [`corelog_storage::Partition::cut`]. Later requests to the
    /// partition wait until it is done.
    pub fn cut(&self, id: PartitionId, change: Cut) -> Call<LogBounds, ControlError> {
        let change = LogChange::TruncateOrReset(change);
        self.call_for_bounds(id, |reply| PartitionOp::ApplyLogChange { change, reply })
    }

    /// See [`corelog_storage::Partition::plan_new_end`]. Later requests to the partition wait until it
    /// is done. A truncation notifies the partition's watches, except that of the `writer`, whose later
    /// appends fail if the change does.
    pub fn set_end(
        &self,
        id: PartitionId,
        new_end: NewEnd,
        writer: Option<(TruncationWatch, Run)>,
    ) -> Call<LogBounds, ControlError> {
        let change = LogChange::SetEnd(new_end, writer);
        self.call_for_bounds(id, |reply| PartitionOp::ApplyLogChange { change, reply })
    }

    /// Returns a watch for the later truncations of the partition by [`Client::set_end`].
    pub fn watch_truncations(&self, id: PartitionId) -> TruncationWatch {
        self.shards().owner_handle(id).truncation_watchers.add(id)
    }

    /// As [`Client::store_offset`], but fails if `watch` shows that the message was deleted.
    pub fn store_offset_unless_truncated(
        &self,
        id: PartitionId,
        consumer: ConsumerKey,
        offset: u64,
        ack: Ack,
        watch: Option<TruncationWatch>,
    ) -> Call<(), OffsetError> {
        let op =
            |reply| PartitionOp::StoreOffset { consumer, offset: Some(offset), ack, watch, reply };
        self.call_via(&MailboxRoute, id, |it| &it.store_offset_replies, op)
    }

    /// Extends a replica's offset range to cover `offsets`. The added offsets count as damaged
    /// until they are repaired. See [`corelog_storage::Partition::plan_holes`].
    pub fn expect_offsets(
        &self,
        id: PartitionId,
        offsets: Range<u64>,
    ) -> Call<LogBounds, ControlError> {
        let change = LogChange::ExtendOffsetRange(offsets);
        self.call_for_bounds(id, |reply| PartitionOp::ApplyLogChange { change, reply })
    }

    /// See [`corelog_storage::Partition::known_consumer_offsets`].
    pub fn offsets(&self, id: PartitionId) -> Call<Vec<(ConsumerKey, u64)>, OffsetError> {
        let op = |reply| PartitionOp::ListOffsets { reply };
        self.call_via(&MailboxRoute, id, |it| &it.list_offsets_replies, op)
    }

    /// See [`corelog_storage::Partition::trim`].
    pub fn trim(&self, id: PartitionId, up_to: u64) -> Call<Trimmed, ControlError> {
        let op = |reply| PartitionOp::Trim { up_to_offset: up_to, reply };
        self.call_via(&MailboxRoute, id, |it| &it.trim_replies, op)
    }

    /// See [`corelog_storage::Partition::snapshot`].
    pub fn snapshot(&self, id: PartitionId) -> Call<Box<Snapshot>, ControlError> {
        let op = |reply| PartitionOp::Snapshot { reply };
        self.call_via(&MailboxRoute, id, |it| &it.snapshot_replies, op)
    }

    /// See [`corelog_storage::Partition::losses`].
    pub fn losses(&self, id: PartitionId, query: LossQuery) -> Call<Vec<LostRange>, ControlError> {
        let op = |reply| PartitionOp::ListLostRanges { query, reply };
        self.call_via(&MailboxRoute, id, |it| &it.lost_range_replies, op)
    }

    /// See [`corelog_storage::Partition::scrub`].
    pub fn scrub(
        &self,
        id: PartitionId,
        offset: u64,
        bytes_per_second: u64,
    ) -> Call<Scrubbed, ControlError> {
        self.scrub_metered(id, offset, Arc::new(ScrubMeter::new(bytes_per_second)))
    }

    /// See [`corelog_storage::Partition::scrub_metered`].
    pub fn scrub_metered(
        &self,
        id: PartitionId,
        offset: u64,
        meter: Arc<ScrubMeter>,
    ) -> Call<Scrubbed, ControlError> {
        let op = |reply| PartitionOp::Scrub { offset, meter, reply };
        self.call_via(&MailboxRoute, id, |it| &it.scrub_replies, op)
    }

    /// See [`corelog_storage::Partition::set_repair_source`].
    pub fn set_repair_source(
        &self,
        id: PartitionId,
        source: Option<Arc<dyn RepairSource>>,
    ) -> Call<LogBounds, ControlError> {
        self.call_for_bounds(id, |reply| PartitionOp::SetRepairSource { source, reply })
    }

    fn call_for_bounds(
        &self,
        id: PartitionId,
        op: impl FnOnce(ReplySender<LogBounds, ControlError>) -> PartitionOp,
    ) -> Call<LogBounds, ControlError> {
        self.call_via(&MailboxRoute, id, |it| &it.log_bounds_replies, op)
    }
}
