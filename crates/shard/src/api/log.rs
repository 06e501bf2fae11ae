//! The client's calls for replication, trimming, repair and backups.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use corelog_storage::{
    Ack, ConsumerKey, Cut, Deletion, LogBounds, LossQuery, LostRange, PlannedStart, PollQuery,
    RepairSource, RetentionHold, Scrubbed, Snapshot, Trimmed,
};

use crate::api::client::{AppendCall, Client, Outgoing, PollCall};
use crate::error::{ControlError, OffsetError, Unavailable};
use crate::placement::PartitionId;
use crate::transport::reply::{Call, Replies, Reply};
use crate::transport::request::{Ask, LogChange, Reader, Request};
use crate::transport::router::ByMailbox;

impl Client {
    /// As [`Client::append`], for a batch that keeps its partition, offset and timestamp.
    pub fn append_stamped(&self, id: PartitionId, bytes: Bytes, ack: Ack) -> AppendCall {
        self.append_by(&ByMailbox, id, Outgoing::Stamped(bytes), ack).0
    }

    /// See [`corelog_storage::Partition::read_batches`].
    pub fn read_batches(&self, id: PartitionId, query: PollQuery) -> PollCall {
        let handle = self.shards().owner_of(id);
        let asked = handle.asked();
        self.ask(id, &handle.polls, |reply| Ask::Poll {
            query,
            reader: Reader::Replicator,
            asked,
            reply,
        })
    }

    /// See [`corelog_storage::Partition::set_start`].
    pub fn set_start(&self, id: PartitionId, start: u64) -> Call<LogBounds, ControlError> {
        self.ask(id, &self.shards().owner_of(id).bounds, |reply| Ask::SetStart { start, reply })
    }

    /// See [`corelog_storage::Partition::plan_start`].
    pub fn plan_start(
        &self,
        id: PartitionId,
        deletion: Deletion,
    ) -> Call<Option<PlannedStart>, ControlError> {
        self.ask(id, &self.shards().owner_of(id).plans, |reply| Ask::PlanStart { deletion, reply })
    }

    /// See [`corelog_storage::Partition::holders`].
    pub fn holders(&self, id: PartitionId, count: u32) -> Call<Vec<RetentionHold>, ControlError> {
        self.ask(id, &self.shards().owner_of(id).holders, |reply| Ask::Holders { count, reply })
    }

    /// See [`corelog_storage::Partition::set_visible`].
    pub fn set_visible(&self, id: PartitionId, end: u64) -> Call<LogBounds, ControlError> {
        self.ask(id, &self.shards().owner_of(id).bounds, |reply| Ask::SetVisible { end, reply })
    }

    /// See [`corelog_storage::Partition::cut`]. Later requests to the partition wait for it.
    pub fn cut(&self, id: PartitionId, cut: Cut) -> Call<LogBounds, ControlError> {
        let cut = LogChange::Cut(cut);
        self.ask(id, &self.shards().owner_of(id).bounds, |reply| Ask::Cut { cut, reply })
    }

    /// See [`corelog_storage::Partition::plan_holes`].
    pub fn expect_offsets(
        &self,
        id: PartitionId,
        offsets: Range<u64>,
    ) -> Call<LogBounds, ControlError> {
        let cut = LogChange::Expect(offsets);
        self.ask(id, &self.shards().owner_of(id).bounds, |reply| Ask::Cut { cut, reply })
    }

    /// See [`corelog_storage::Partition::known_consumer_offsets`].
    pub fn offsets(&self, id: PartitionId) -> Call<Vec<(ConsumerKey, u64)>, OffsetError> {
        self.ask(id, &self.shards().owner_of(id).all_offsets, |reply| Ask::Offsets { reply })
    }

    /// See [`corelog_storage::Partition::trim`].
    pub fn trim(&self, id: PartitionId, up_to: u64) -> Call<Trimmed, ControlError> {
        self.ask(id, &self.shards().owner_of(id).trims, |reply| Ask::Trim { up_to, reply })
    }

    /// See [`corelog_storage::Partition::snapshot`].
    pub fn snapshot(&self, id: PartitionId) -> Call<Box<Snapshot>, ControlError> {
        self.ask(id, &self.shards().owner_of(id).snapshots, |reply| Ask::Snapshot { reply })
    }

    /// See [`corelog_storage::Partition::losses`].
    pub fn losses(&self, id: PartitionId, query: LossQuery) -> Call<Vec<LostRange>, ControlError> {
        self.ask(id, &self.shards().owner_of(id).losses, |reply| Ask::Losses { query, reply })
    }

    /// See [`corelog_storage::Partition::scrub`].
    pub fn scrub(
        &self,
        id: PartitionId,
        offset: u64,
        bytes_per_second: u64,
    ) -> Call<Scrubbed, ControlError> {
        self.ask(id, &self.shards().owner_of(id).scrubs, |reply| Ask::Scrub {
            offset,
            bytes_per_second,
            reply,
        })
    }

    /// See [`corelog_storage::Partition::set_repair_source`].
    pub fn set_repair_source(
        &self,
        id: PartitionId,
        source: Option<Arc<dyn RepairSource>>,
    ) -> Call<LogBounds, ControlError> {
        self.ask(id, &self.shards().owner_of(id).bounds, |reply| Ask::SetRepairSource {
            source,
            reply,
        })
    }

    fn ask<V, E: From<Unavailable>>(
        &self,
        id: PartitionId,
        replies: &Arc<Replies<V, E>>,
        ask: impl FnOnce(Reply<V, E>) -> Ask,
    ) -> Call<V, E> {
        self.shards().owner_of(id).call(replies, Some(&self.budget), &ByMailbox, |reply| {
            Request::Ask(id, self.epoch(&ByMailbox), ask(reply))
        })
    }
}
