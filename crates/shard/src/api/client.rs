//! The client API for any thread and any runtime. A request is validated on the calling thread,
//! then sent to the owning shard.

use std::sync::Arc;

use bytes::Bytes;
use corelog_format::{AsMessage, Message};
use corelog_storage::{
    Ack, AdmittedBatch, Appended, ConsumerKey, PollQuery, Position, Scratch, Trimmed, Watermarks,
};

use crate::api::producer::Producer;
use crate::error::{AppendError, ControlError, OffsetError, PollError, Unavailable};
use crate::limits::ClientLimits;
use crate::placement::PartitionId;
use crate::transport::budget::InFlight;
use crate::transport::client_budget::ClientBudget;
use crate::transport::records::Records;
use crate::transport::reply::{Call, CallAndReply, ReplySender, ReplyTable};
use crate::transport::request::{PartitionOp, ReaderKind, Request};
use crate::transport::router::{MailboxRoute, RequestRoute, ShardHandle, Shards, Undelivered};

/// For a batch of up to this many bytes, the append's future keeps a reference to the batch, so
/// that the caller's thread frees it and not the shard. That is cheaper, because an allocation this
/// small returns to glibc's per-thread cache.
const FREE_ON_CALLER_THREAD_BYTES_MAX: usize = 1024;

/// The future of an append.
pub type AppendCall = Call<Appended, AppendError>;
/// The future of a flush.
pub type FlushCall = Call<(), AppendError>;
/// The future of a poll.
pub type PollCall = Call<Records, PollError>;
/// The future of a request for watermarks.
pub type WatermarksCall = Call<Watermarks, PollError>;

/// Appends to and polls from the partitions of all shards. It is `Clone + Send + Sync`, and clones
/// share one set of limits.
///
/// Calls never wait. A request is queued when the call is made, so two appends from one thread to
/// one partition are stored in call order, whichever is awaited first. If a limit is reached, the
/// call fails immediately with `Busy` and has no effect. Later calls may then succeed, so use a
/// [`Producer`] to preserve order across `Busy`.
///
/// Each method returns a [`Call`]: await it on any runtime, or block with [`Call::wait`]. Dropping
/// it discards the result but does not cancel the request, so a dropped append may still be stored.
/// The `.._blocking` variants block the calling thread. On a shard's thread they fail with
/// `OnShard` and have no effect.
#[derive(Clone)]
pub struct Client {
    shards: Shards,
    pub(super) budget: Arc<ClientBudget>,
    pinned_deletion_epoch: Option<u64>,
}

/// A batch that has not been queued for its shard yet. All variants except `Verified` hold bytes
/// that still have to be verified.
pub(crate) enum UnsentBatch {
    Unverified(Bytes),
    /// Unverified bytes whose header already holds a partition id, offset and timestamp, which the
    /// append preserves.
    WithAssignedOffsets(Bytes),
    WithExpectedPosition(Bytes, Position),
    Verified(AdmittedBatch),
}

impl UnsentBatch {
    pub(super) fn len(&self) -> usize {
        self.bytes().len()
    }

    fn bytes(&self) -> &Bytes {
        match self {
            UnsentBatch::Unverified(bytes)
            | UnsentBatch::WithAssignedOffsets(bytes)
            | UnsentBatch::WithExpectedPosition(bytes, _) => bytes,
            UnsentBatch::Verified(batch) => batch.bytes(),
        }
    }

    pub(super) fn verify(self, scratch: &Scratch) -> Result<AdmittedBatch, AppendError> {
        match self {
            UnsentBatch::Unverified(bytes) => {
                AdmittedBatch::admit_in(bytes, scratch).map_err(AppendError::Refused)
            }
            UnsentBatch::WithAssignedOffsets(bytes) => {
                UnsentBatch::Unverified(bytes).verify(scratch).map(AdmittedBatch::already_stamped)
            }
            UnsentBatch::WithExpectedPosition(bytes, position) => {
                UnsentBatch::Unverified(bytes).verify(scratch).map(|batch| batch.only_at(position))
            }
            UnsentBatch::Verified(batch) => Ok(batch),
        }
    }
}

/// The result of trying to queue an append.
pub(crate) struct Submission {
    pub(crate) call: AppendCall,
    /// The batch, if `call` was refused because there is no capacity or the shard is closed.
    pub(crate) unsent: Option<UnsentBatch>,
}

impl Submission {
    fn refused(error: AppendError, unsent: Option<UnsentBatch>) -> Submission {
        Submission { call: Call::refused(error), unsent }
    }
}

impl Shards {
    /// Creates a client with its own limits.
    pub fn client(&self, limits: &ClientLimits) -> Client {
        let budget =
            ClientBudget::new(limits.requests_in_flight, limits.bytes_in_flight, self.count());
        Client { shards: self.clone(), budget: Arc::new(budget), pinned_deletion_epoch: None }
    }
}

impl Client {
    /// Returns a clone whose calls fail with `UnknownPartition` for every partition that is deleted
    /// ([retired](Shards::retire)) from now on, even after its id is reused.
    #[must_use]
    pub fn pinned(&self) -> Self {
        Client { pinned_deletion_epoch: Some(self.deletion_epoch(&MailboxRoute)), ..self.clone() }
    }

    pub(crate) fn deletion_epoch(&self, route: &impl RequestRoute) -> u64 {
        route
            .pinned_deletion_epoch()
            .or(self.pinned_deletion_epoch)
            .unwrap_or_else(|| self.shards.deletion_epoch())
    }

    /// Appends `bytes`, which must be exactly one producer-built batch, to `partition`. The bytes
    /// are verified on the calling thread and passed to the shard without copying.
    ///
    /// The call completes when the batch has reached `ack`. Invalid bytes fail with `Refused`,
    /// which names the field and its position, and never reach a shard.
    pub fn append(&self, partition: PartitionId, bytes: Bytes, ack: Ack) -> AppendCall {
        self.submit_append(partition, UnsentBatch::Unverified(bytes), ack).call
    }

    /// As [`Client::append`], but encodes `messages` as the batch, which then needs no verification.
    pub fn append_messages<'a>(
        &self,
        partition: PartitionId,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> AppendCall {
        let append = |batch| self.submit_append(partition, UnsentBatch::Verified(batch), ack).call;
        self.build_batch(partition, messages).map_or_else(Call::refused, append)
    }

    /// [`Client::append_via`] the mailbox, for a call that stays on this thread.
    pub(super) fn submit_append(
        &self,
        partition: PartitionId,
        batch: UnsentBatch,
        ack: Ack,
    ) -> Submission {
        let kept = (batch.len() <= FREE_ON_CALLER_THREAD_BYTES_MAX).then(|| batch.bytes().clone());
        let mut submission = self.append_via(&MailboxRoute, partition, batch, ack);
        submission.call.batch_to_free_on_caller_thread = kept;
        submission
    }

    /// Encodes `messages` as a batch for `partition`. The batch needs no further verification.
    pub(super) fn build_batch(
        &self,
        partition: PartitionId,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Result<AdmittedBatch, AppendError> {
        let built = AdmittedBatch::build_in(messages, &self.shards.owner_handle(partition).scratch);
        built.map_err(AppendError::Build)
    }

    /// As [`Client::append`], but fails unless the batch would be stored exactly at `position`.
    pub fn append_if(
        &self,
        partition: PartitionId,
        position: Position,
        bytes: Bytes,
        ack: Ack,
    ) -> AppendCall {
        let batch = UnsentBatch::WithExpectedPosition(bytes, position);
        self.append_via(&MailboxRoute, partition, batch, ack).call
    }

    /// Completes when everything appended to `partition` before the call has reached `ack`.
    pub fn flush(&self, partition: PartitionId, ack: Ack) -> FlushCall {
        self.flush_via(&MailboxRoute, partition, ack)
    }

    /// Reads whole batches from the position that `query` selects. The result references the
    /// shard's buffers: see [`Records`]. If the call is dropped, those buffers are returned to the
    /// shard.
    pub fn poll(&self, partition: PartitionId, query: PollQuery) -> PollCall {
        self.poll_via(&MailboxRoute, partition, query, ReaderKind::Consumer(u32::MAX))
    }

    /// Returns the current watermarks of `partition`.
    pub fn watermarks(&self, partition: PartitionId) -> WatermarksCall {
        self.watermarks_via(&MailboxRoute, partition)
    }

    /// Stores `offset` as the offset of the last message that consumer `who` has processed.
    pub fn store_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        offset: u64,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.store_offset_via(&MailboxRoute, partition, who, Some(offset), ack)
    }

    /// Deletes the stored offset of consumer `who`.
    pub fn delete_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.store_offset_via(&MailboxRoute, partition, who, None, ack)
    }

    /// Returns the stored offset of consumer `who`, if any.
    pub fn offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
    ) -> Call<Option<u64>, OffsetError> {
        self.consumer_offset_via(&MailboxRoute, partition, who)
    }

    /// Deletes up to `count` of the oldest sealed segments, stopping at the first that consumers
    /// have not read completely.
    pub fn delete_segments(
        &self,
        partition: PartitionId,
        count: u32,
    ) -> Call<Trimmed, ControlError> {
        let op = |reply| PartitionOp::DeleteSegments { count, reply };
        self.call_via(&MailboxRoute, partition, |it| &it.trim_replies, op)
    }

    /// Creates a producer, whose appends stay in order even if some of them have to wait for
    /// capacity. It shares this client's limits.
    pub fn producer(&self, partition: PartitionId) -> Producer {
        Producer::new(self.pinned(), partition)
    }

    /// The number of requests and bytes that this client has in flight, excluding long polls.
    pub fn in_flight(&self) -> (usize, usize) {
        let InFlight { requests, bytes } = self.budget.in_flight();
        (requests, bytes)
    }

    /// The shards that this client sends requests to.
    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    /// Queues a batch, unless it is invalid, there is no capacity or the shard is closed.
    pub(crate) fn append_via(
        &self,
        route: &impl RequestRoute,
        partition: PartitionId,
        batch: UnsentBatch,
        ack: Ack,
    ) -> Submission {
        let handle = self.shards.owner_handle(partition);
        let epoch = self.deletion_epoch(route);
        // Reserve capacity before verifying the batch, so that an overloaded engine does not verify
        // batches that it will refuse.
        let waiting = handle.append_replies.budget().waiters.reserved_capacity().requests;
        let capacity =
            match route.is_mailbox_full(handle, waiting) && !handle.append_replies.is_closed() {
                true => Err(Unavailable::Busy),
                false => handle
                    .append_replies
                    .try_acquire_permit(Some((&self.budget, handle.index)), batch.len()),
            };
        let permit = match capacity {
            Ok(permit) => permit,
            Err(why) => return Submission::refused(why.into(), Some(batch)),
        };
        let batch = match batch.verify(&handle.scratch) {
            Ok(batch) => batch,
            Err(error) => return Submission::refused(error, None),
        };
        match handle.append_replies.start_call(permit) {
            Ok(call_and_reply) => {
                deliver_append(route, handle, partition, epoch, batch, ack, call_and_reply)
            }
            Err(why) => Submission::refused(why.into(), Some(UnsentBatch::Verified(batch))),
        }
    }

    pub(crate) fn flush_via(
        &self,
        route: &impl RequestRoute,
        id: PartitionId,
        ack: Ack,
    ) -> FlushCall {
        self.call_via(route, id, |it| &it.flush_replies, |reply| PartitionOp::Flush { ack, reply })
    }

    pub(super) fn poll_via(
        &self,
        route: &impl RequestRoute,
        id: PartitionId,
        query: PollQuery,
        reader: ReaderKind,
    ) -> PollCall {
        let handle = self.shards.owner_handle(id);
        let (replies, client) = match query.max_wait.is_zero() {
            true => (&handle.poll_replies, Some(&self.budget)),
            false => (&handle.long_poll_replies, None),
        };
        let sampled_start = handle.start_time_if_sampled();
        handle.call(replies, client, route, |reply| {
            Request::PartitionOp(
                id,
                self.deletion_epoch(route),
                PartitionOp::Poll { query, reader, sampled_start, reply },
            )
        })
    }

    pub(crate) fn store_offset_via(
        &self,
        route: &impl RequestRoute,
        id: PartitionId,
        consumer: ConsumerKey,
        offset: Option<u64>,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        let op = |reply| PartitionOp::StoreOffset { consumer, offset, ack, watch: None, reply };
        self.call_via(route, id, |it| &it.store_offset_replies, op)
    }

    pub(crate) fn consumer_offset_via(
        &self,
        route: &impl RequestRoute,
        id: PartitionId,
        consumer: ConsumerKey,
    ) -> Call<Option<u64>, OffsetError> {
        let op = |reply| PartitionOp::GetOffset { consumer, reply };
        self.call_via(route, id, |it| &it.get_offset_replies, op)
    }

    pub(crate) fn watermarks_via(
        &self,
        route: &impl RequestRoute,
        id: PartitionId,
    ) -> WatermarksCall {
        let op = |reply| PartitionOp::Watermarks { reply };
        self.call_via(route, id, |it| &it.watermark_replies, op)
    }

    /// Sends `op` to the partition `id`, within this client's limits. `replies` selects the table for
    /// its response.
    pub(super) fn call_via<V, E: From<Unavailable>>(
        &self,
        route: &impl RequestRoute,
        id: PartitionId,
        replies: impl FnOnce(&ShardHandle) -> &Arc<ReplyTable<V, E>>,
        op: impl FnOnce(ReplySender<V, E>) -> PartitionOp,
    ) -> Call<V, E> {
        let handle = self.shards.owner_handle(id);
        let request = |reply| Request::PartitionOp(id, self.deletion_epoch(route), op(reply));
        handle.call(replies(handle), Some(&self.budget), route, request)
    }
}

/// Delivers an append to its shard.
pub(super) fn deliver_append(
    route: &impl RequestRoute,
    handle: &ShardHandle,
    partition: PartitionId,
    deletion_epoch: u64,
    batch: AdmittedBatch,
    ack: Ack,
    CallAndReply { call, reply }: CallAndReply<Appended, AppendError>,
) -> Submission {
    let op =
        PartitionOp::Append { batch, ack, sampled_start: handle.start_time_if_sampled(), reply };
    let request = Request::PartitionOp(partition, deletion_epoch, op);
    let Some(Undelivered { request, why }) = route.deliver(handle, request) else {
        return Submission { call, unsent: None };
    };
    drop(call);
    Submission::refused(why.clone().into(), request.refuse(why).map(UnsentBatch::Verified))
}
