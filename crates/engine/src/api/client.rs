//! The client API, for any thread and any runtime.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use corelog_format::Message;
use corelog_io::sort;
use corelog_shard::{
    AppendCall, Call, ControlError, FlushCall, OffsetError, PartitionId, PollCall, Producer, Scope,
    Shards, Unavailable, Waitable, WatermarksCall,
};
use corelog_storage::{Ack, ConsumerKey, LogSize, OpenReport, Position, Trimmed};

use crate::api::catalog::Catalog;
use crate::api::engine_control::{EngineControl, StatsRequest};
use crate::api::error::ReopenError;
use crate::api::groups::Groups;
use crate::api::member_futures::{MemberPoll, MemberStore};
use crate::api::poll::Poll;
use crate::api::stats::EngineStats;
use crate::groups::Member;
use crate::lifecycle::tier::worker::TierStatus;

/// The lower layer of the API, for brokers and replication; most programs need only a
/// [`Topic`](crate::Topic).
///
/// A client appends to and polls any partition, and gives access to the [`Catalog`]. It is `Clone`, `Send`
/// and `Sync`; clones share one set of limits (`Limits::client_*`).
///
/// A request is submitted when the method is called, not when its future is polled, so one thread's
/// appends to a partition are stored in call order. The future works on any runtime. Dropping it
/// discards the result but does not [cancel](crate#cancellation) the request. A thread
/// blocks for the result with `.wait()`.
///
/// # Errors
/// Any request to a shard can fail with [`Unavailable`]: `UnknownPartition`, `PartitionFailed` (see
/// [`Client::reopen_partition`]), `Closed`, or `Busy` if a mailbox or an in-flight limit is full. A
/// request that fails with `Busy` has no effect; a [`Producer`] waits for capacity instead. On a
/// shard's thread, [`Call::wait`] fails with `OnShard`, but its request is already submitted.
#[derive(Clone)]
pub struct Client {
    pub(crate) shard_client: corelog_shard::Client,
    pub(crate) control: Arc<EngineControl>,
    /// Cached here, so that a group member's calls do not update a shared reference count.
    groups: Groups,
}

impl Client {
    pub(crate) fn new(shard_client: corelog_shard::Client, control: Arc<EngineControl>) -> Client {
        Client { shard_client, groups: Groups::new(Arc::clone(&control)), control }
    }

    /// Appends `batch`, exactly one batch from a `BatchBuilder`, to `partition`, and completes when
    /// it has reached the [level](crate#acknowledgement-levels) `ack`. The bytes are verified on
    /// the calling thread and passed to the owning shard without a copy. To append a polled batch
    /// again, use [`RecordBatch::to_appendable`](crate::internal::RecordBatch::to_appendable).
    ///
    /// # Errors
    /// `Refused`, with the field and its position, if the batch is invalid. `Busy` if a mailbox or
    /// an in-flight limit is full: nothing was stored, so retry. `Poisoned` after a failed write or
    /// sync. Each variant of [`AppendError`](crate::error::AppendError) documents whether the batch may be stored.
    ///
    /// # Cancel safety
    /// If the future is dropped, the batch is either stored whole and in order, or not at all.
    pub fn append(&self, partition: PartitionId, batch: impl Into<Bytes>, ack: Ack) -> AppendCall {
        self.shard_client.append(partition, batch.into(), ack)
    }

    /// Encodes `messages` as one batch on the calling thread, and appends it like [`Client::append`].
    /// This hashes each message once, whereas a batch from a `BatchBuilder` is hashed again to verify
    /// it. The payloads are copied before the method returns. Await the result, or block with
    /// [`wait`](Call::wait).
    ///
    /// # Errors
    /// `Build` if there is no message, if one is invalid, or if they do not fit into one batch.
    /// Nothing is stored then. The other errors are those of `append`.
    pub fn append_messages<'a>(
        &self,
        partition: PartitionId,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> AppendCall {
        self.shard_client.append_messages(partition, messages, ack)
    }

    /// Like [`Client::append`], but stores the batch only if it gets the offset of `position`, in
    /// that [incarnation](Catalog::incarnation) of the partition. Await the result, or block with
    /// [`wait`](Call::wait).
    ///
    /// Appends are decided in the order in which they reach the shard, so if two writers race for
    /// an offset, exactly one wins. A partition's only writer may have several appends in flight,
    /// each positioned at the end of the previous one.
    ///
    /// **Writers that race must not pipeline.** If the winner's batch has as many messages as the
    /// loser's first, the loser's second batch matches and is stored without the first. Await each
    /// result instead.
    ///
    /// # Storing each batch once
    /// A partition's only writer gives each batch its position before the first attempt, and
    /// repeats the same batch at the same position after any error or crash. `Conflict` with an
    /// `end` at or after the batch's end then means that an earlier attempt is stored. It is
    /// reported only when the log has reached `ack`, so it is as good as an acknowledgement. A
    /// lower `end` means that earlier batches are missing: repeat from there. Save progress only
    /// after `Ack::Durable`.
    ///
    /// This holds across crashes and power loss, but not if data is lost: recovery from disk damage
    /// can skip offsets, and a restore can issue them again. After either, read the log to find the
    /// position. The same applies after a [truncation](crate::Topic::truncate), which only
    /// [`Topic::append_at`](crate::Topic::append_at) detects.
    ///
    /// # Errors
    /// `Conflict` with the actual end, `Replaced` if the topic was purged or recreated, and the
    /// errors of `append`.
    pub fn append_if(
        &self,
        partition: PartitionId,
        position: Position,
        batch: impl Into<Bytes>,
        ack: Ack,
    ) -> AppendCall {
        self.shard_client.append_if(partition, position, batch.into(), ack)
    }

    /// Reads whole, verified batches in offset order, without a gap, from the position of `poll`.
    /// The result is empty at the end of the log. [`Records`](crate::Records) holds memory of the shard until it is
    /// dropped.
    ///
    /// # Errors
    /// `Busy` if a mailbox is full or too many polls are in flight. `Corrupt` for damage, with its
    /// position and the offset at which polls can resume. [`PollError`](crate::error::PollError) lists the others.
    ///
    /// # Cancel safety
    /// Dropping the future releases the result's memory. With [`Poll::auto_commit`], the offset may
    /// still be stored.
    pub fn poll(&self, partition: PartitionId, poll: Poll) -> PollCall {
        self.shard_client.poll(partition, poll.into())
    }

    /// Returns a clone whose calls fail with `UnknownPartition` for every partition that is deleted
    /// from now on, even after its id is reused. If the client is pinned before an id is looked up
    /// in the [`Catalog`], that id can never reach another topic. A [`Producer`] is always pinned.
    #[must_use]
    pub fn pinned(&self) -> Client {
        Client::new(self.shard_client.pinned(), Arc::clone(&self.control))
    }

    /// Returns a handle whose appends to `partition` wait for capacity and keep their order.
    pub fn producer(&self, partition: PartitionId) -> Producer {
        self.shard_client.producer(partition)
    }

    /// Completes when everything appended to `partition` before the call has reached `ack`.
    ///
    /// # Errors
    /// [`Unavailable`], or a storage error of [`AppendError`](crate::error::AppendError). `Poisoned` means that a write or
    /// sync failed; it is never retried.
    ///
    /// # Cancel safety
    /// The flush continues if the future is dropped.
    pub fn flush(&self, partition: PartitionId, ack: Ack) -> FlushCall {
        self.shard_client.flush(partition, ack)
    }

    /// Stores the `offset` of the last message that `who` has processed. The offset may be lower
    /// than the stored one, and later calls from this thread see it. It is durable on completion,
    /// or within a second with `Ack::Appended`.
    ///
    /// # Errors
    /// `OutOfRange` if it is above the last message, `GroupIsGone` for a deleted group, `TooMany`
    /// at the limit of consumers, and `Unreadable` if the stored offsets could not be loaded. After
    /// `Io` the offset is in effect but not yet durable.
    pub fn store_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        offset: u64,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.shard_client.store_offset(partition, who, offset, ack)
    }

    /// Deletes the stored offset of `who`.
    ///
    /// # Errors
    /// `NothingStored` if there is none; `Unreadable` and `Io` as for [`Client::store_offset`].
    pub fn delete_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.shard_client.delete_offset(partition, who, ack)
    }

    /// Returns the stored offset of `who`, if there is one.
    ///
    /// # Errors
    /// `Unreadable` if the stored offsets could not be loaded.
    pub fn offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
    ) -> Call<Option<u64>, OffsetError> {
        self.shard_client.offset(partition, who)
    }

    /// Returns the handle for joining and leaving consumer groups.
    pub fn groups(&self) -> Groups {
        self.groups.clone()
    }

    /// Polls a partition of the group's topic as `member`. The consumer is always the group,
    /// whichever one `poll` names.
    ///
    /// # Errors
    /// The errors of [`Client::poll`], `Unknown` for a missing group, `NotMember`, `NotOwner` if
    /// the partition is not assigned to the member, and `Leaving` while it is being reassigned. A
    /// reassignment also fails a poll in flight, unless it uses [`Poll::auto_commit`].
    pub fn poll_as(&self, member: Member, partition: u32, poll: Poll) -> MemberPoll {
        let offset = |id, who| self.offset(id, who);
        self.groups.start_member_poll(member, partition, poll, offset, |id, query| {
            self.shard_client.poll(id, query)
        })
    }

    /// Stores the group's offset for a partition that is assigned to `member`.
    ///
    /// # Errors
    /// The errors of [`Client::store_offset`], `Unknown` for a missing group, `NotMember` and
    /// `NotOwner`.
    pub fn store_offset_as(
        &self,
        member: Member,
        partition: u32,
        offset: u64,
        ack: Ack,
    ) -> MemberStore {
        let request = |id, who| self.store_offset(id, who, offset, ack);
        self.groups.start_member_offset_store(member, partition, Some(offset), request)
    }

    /// Deletes the group's offset for a partition that is assigned to `member`.
    ///
    /// # Errors
    /// The errors of [`Client::delete_offset`], `Unknown` for a missing group, `NotMember` and
    /// `NotOwner`.
    pub fn delete_offset_as(&self, member: Member, partition: u32, ack: Ack) -> MemberStore {
        let request = |id, who| self.delete_offset(id, who, ack);
        self.groups.start_member_offset_store(member, partition, None, request)
    }

    /// Deletes up to `count` of the oldest sealed segments. It stops at the first segment that a
    /// consumer with a stored offset has not finished, and never deletes the active segment.
    ///
    /// # Errors
    /// [`ControlError::Trim`] if the segments could not be deleted.
    pub fn delete_segments(
        &self,
        partition: PartitionId,
        count: u32,
    ) -> Call<Trimmed, ControlError> {
        self.shard_client.delete_segments(partition, count)
    }

    /// Deletes the sealed segments whose messages are all below `offset`, whether or not consumers
    /// have read them. [`Trimmed::start`] is the new first offset: `offset`, or the beginning of
    /// the segment that holds it. A replica keeps the messages that are not visible yet.
    /// [`Client::delete_before`] deletes exactly.
    ///
    /// # Errors
    /// [`ControlError::Trim`] if the segments could not be deleted.
    pub fn trim_to(&self, partition: PartitionId, offset: u64) -> Call<Trimmed, ControlError> {
        self.shard_client.trim(partition, offset)
    }

    /// Deletes exactly the messages below `offset`, whether or not consumers have read them. Once this
    /// completes, no poll returns one of them, also after a power loss. It works on a full disk.
    ///
    /// The segments that hold no other message are deleted too, including the active one. During a
    /// backup they are deleted afterwards. [`Trimmed::start`] is the new first offset.
    ///
    /// # Errors
    /// [`ControlError::Trim`], with `BeyondEnd` if `offset` is above the offset of the next message or,
    /// on a replica, above the visible end.
    pub fn delete_before(
        &self,
        partition: PartitionId,
        offset: u64,
    ) -> Call<Trimmed, ControlError> {
        self.shard_client.delete_before(partition, offset)
    }

    /// Returns the first offset of `partition`, and the offsets up to which it is appended, written and durable.
    ///
    /// # Errors
    /// [`Unavailable`].
    pub fn watermarks(&self, partition: PartitionId) -> WatermarksCall {
        self.shard_client.watermarks(partition)
    }

    /// Returns the number of requests that this client and its clones have in flight, and the bytes
    /// of the appends among them. `Limits::client_requests_in_flight` and `client_bytes_in_flight`
    /// bound them. Long polls do not count.
    pub fn in_flight(&self) -> (usize, usize) {
        self.shard_client.in_flight()
    }

    /// Returns the catalog of streams, topics, partitions and consumer groups.
    pub fn catalog(&self) -> Catalog {
        Catalog::new(Arc::clone(&self.control))
    }

    /// Recovers a partition that could not be opened, or that refuses appends after a disk fault
    /// ([`crate::error::storage::AppendError::Poisoned`]). Other partitions and calls can continue.
    ///
    /// It first waits for all of the partition's I/O, without a timeout, because a late write could
    /// damage the recovered log. Polls are served until then; during the recovery, requests wait.
    /// Every batch that was acknowledged as written or durable is kept. A batch whose append failed
    /// with `Poisoned` may or may not be kept.
    ///
    /// The engine [does this by itself](crate::EngineBuilder::reopen_automatically) after a pause. If it
    /// came first, this returns the report of that recovery.
    ///
    /// ```
    /// # use corelog::{Ack, Client, PartitionId};
    /// # use corelog::error::{AppendError, storage};
    /// # async fn example(client: &Client, partition: PartitionId, batch: corelog::Bytes)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// match client.append(partition, batch.clone(), Ack::Written).await {
    ///     Err(AppendError::Storage(storage::AppendError::Poisoned(fault))) => {
    ///         eprintln!("{fault}: reopening");
    ///         client.reopen_partition(partition).await?;
    ///         // The batch may be stored: check before sending it again.
    ///     }
    ///     answer => println!("offset {}", answer?.base_offset),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ReopenError::Partition`] with `NotPoisoned` if the partition is healthy, or with the cause
    /// if recovery fails. [`ReopenError`] lists the others.
    ///
    /// # Cancel safety
    /// The request is submitted by the call. If the future is dropped, a partition that could not
    /// be opened may stay closed.
    pub fn reopen_partition(
        &self,
        partition: PartitionId,
    ) -> Waitable<impl Future<Output = Result<OpenReport, ReopenError>> + Send + use<>> {
        let client = self.clone();
        let mut attempt = Box::pin(self.reopen_as(partition, false));
        Waitable::new(async move {
            let faults = &client.control.faults;
            loop {
                let result = attempt.await;
                if matches!(result, Err(ReopenError::Partition(ControlError::InUse(_))))
                    && faults.has_automatic_attempt(partition)
                {
                    futures_timer::Delay::new(crate::limits::BUSY_RETRY_DELAY).await;
                    attempt = Box::pin(client.reopen_as(partition, false));
                    continue;
                }
                return match (result, faults.take_automatic_report(partition)) {
                    (Err(ReopenError::Partition(ControlError::NotPoisoned(_))), Some(report)) => {
                        Ok(report)
                    }
                    (result, _) => result,
                };
            }
        })
    }

    pub(crate) fn reopen_as(
        &self,
        partition: PartitionId,
        is_automatic: bool,
    ) -> impl Future<Output = Result<OpenReport, ReopenError>> + Send + use<> {
        let control = Arc::clone(&self.control);
        if is_automatic {
            control.faults.begin_automatic_attempt(partition);
        }
        let recovery = control.shards.reopen_as(partition, is_automatic);
        async move {
            let result = match recovery.await {
                Err(error) if is_partition_failed(&error) => {
                    let opening = control.submit_open_of_failed_partition(partition)?;
                    opening.await.unwrap_or_else(|_| Err(Unavailable::Closed.into()))
                }
                done => done.map_err(ReopenError::Partition),
            };
            result.and_then(|report| control.fail_reopen_if_unsynced(partition, report))
        }
    }

    /// Returns the segment, byte and message counts and the last offset of each partition in
    /// `scope`, sorted by id. Partitions that do not exist or are not served are omitted.
    ///
    /// ```
    /// # use corelog::Client;
    /// # use corelog::internal::Scope;
    /// # async fn example(client: &Client) -> Result<(), corelog::internal::ControlError> {
    /// let topic = client.figures(Scope::Topic { stream: 0, topic: 0 }).await?;
    /// let bytes: u64 = topic.iter().map(|(_, figures)| figures.bytes).sum();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Unavailable`] if a shard cannot respond.
    pub fn figures(
        &self,
        scope: Scope,
    ) -> Waitable<
        impl Future<Output = Result<Vec<(PartitionId, LogSize)>, ControlError>> + Send + use<>,
    > {
        Waitable::new(merge_partition_stats(self.control.request_partition_stats(scope)))
    }

    /// Like [`Client::figures`] for all partitions, but meant for monitoring: it opens no partition, and
    /// waits at most a quarter of a second for the disk.
    ///
    /// Deferred partitions are omitted unless they are empty. Segments from an earlier run are measured in
    /// the background, and count as [`LogSize::unmeasured_segments`] until then.
    ///
    /// # Errors
    /// [`Unavailable`] if a shard cannot respond.
    pub fn known_figures(
        &self,
    ) -> Waitable<
        impl Future<Output = Result<Vec<(PartitionId, LogSize)>, ControlError>> + Send + use<>,
    > {
        let shards = &self.control.shards;
        let calls = (0..shards.count()).map(|shard| shards.known_figures(shard));
        Waitable::new(merge_partition_stats(calls.collect()))
    }

    /// Returns the counters of the engine, each shard and each partition. The shards keep serving
    /// while they collect them. For ten thousand partitions the result takes a few megabytes.
    ///
    /// # Errors
    /// [`Unavailable`] if a shard cannot respond.
    pub fn stats(
        &self,
    ) -> Waitable<impl Future<Output = Result<EngineStats, ControlError>> + Send + use<>> {
        self.request_stats(Shards::stats)
    }

    /// Like [`Client::stats`], but with only each shard's sums, so its cost does not depend on the
    /// number of partitions.
    ///
    /// # Errors
    /// [`Unavailable`] if a shard cannot respond.
    pub fn totals(
        &self,
    ) -> Waitable<impl Future<Output = Result<EngineStats, ControlError>> + Send + use<>> {
        self.request_stats(Shards::totals)
    }

    /// Returns the tiering status while the data directory [is new](TierStatus::is_new). Otherwise
    /// returns `None`, which costs only one atomic load.
    pub fn tier_status_if_new(&self) -> Option<TierStatus> {
        self.control
            .tiering
            .as_ref()
            .filter(|worker| worker.is_new_data_dir())
            .map(|worker| worker.status())
    }

    fn request_stats(
        &self,
        request: StatsRequest,
    ) -> Waitable<impl Future<Output = Result<EngineStats, ControlError>> + Send + use<>> {
        let control = Arc::clone(&self.control);
        let pending = control.request_stats(request);
        Waitable::new(async move {
            let mut responses = Vec::with_capacity(pending.len());
            for shard in pending {
                responses.push(shard.receive().await?);
            }
            Ok(control.assemble_stats(responses))
        })
    }
}

/// Whether the partition failed to open or has failed since, so that its shard has no open log to
/// recover.
fn is_partition_failed(error: &ControlError) -> bool {
    matches!(error, ControlError::Unavailable(Unavailable::PartitionFailed(_)))
}

/// Awaits the partition statistics of several shards, and merges them, sorted by id.
async fn merge_partition_stats(
    calls: Vec<Call<Vec<(PartitionId, LogSize)>, ControlError>>,
) -> Result<Vec<(PartitionId, LogSize)>, ControlError> {
    let mut all = Vec::new();
    for call in calls {
        all.extend(call.await?);
    }
    sort::by_key(&mut all, |(id, _)| *id);
    Ok(all)
}
