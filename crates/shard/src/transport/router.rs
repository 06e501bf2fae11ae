//! The handles through which other threads reach the shards: each shard's mailbox and reply tables.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use corelog_storage::{
    Location, LogConfig, LogSize, OpenReport, Policy, Scratch, Trimmed, Watermarks,
};

use crate::error::{AppendError, ControlError, OffsetError, PollError, Unavailable};
use crate::limits::ShardLimits;
use crate::placement::PartitionId;
use crate::timing::{SampledRequestStart, Ticks, start_time_if_sampled};
use crate::transport::client_budget::ClientBudget;
use crate::transport::control_types::{CloseReport, Scope, ShardStats};
use crate::transport::mailbox::{Receiver, SendError, Sender, mailbox};
use crate::transport::records::Records;
use crate::transport::remote_wake::RemoteWakeQueue;
use crate::transport::reply::{
    Call, CallAndReply, CancelCallback, ReplySender, ReplyTable, ReplyTables,
};
use crate::transport::request::{
    OpenRequest, OpenSource, PartitionOp, Request, StatsDetail, TopicSettings,
};
use crate::transport::truncation_watchers::WatchersByPartition;
use crate::transport::watchdog::Watchdog;

/// The in-flight limit for each kind of request that has no configurable limit, such as opens and
/// flushes.
const CONTROL_REQUESTS_IN_FLIGHT_MAX: usize = 1024;
/// The in-flight limit for statistics requests. It is low, because a response is large if there are
/// many partitions.
const STATS_REQUESTS_IN_FLIGHT_MAX: usize = 16;

/// A handle to all shards of an engine. It creates clients, opens and closes partitions, and fails
/// the pending calls of dead shards. It is `Clone + Send + Sync`, and clones refer to the same
/// shards.
#[derive(Clone)]
pub struct Shards {
    handles: Arc<[Arc<ShardHandle>]>,
    /// The number of partition deletions so far. Requests carry this number, so that they cannot
    /// reach a new partition that reuses a deleted id. See `worker/deletion_epoch.rs`.
    deletion_epoch: Arc<AtomicU64>,
    pub(crate) devices: corelog_storage::Devices,
    pub(crate) snapshot_barrier: Arc<corelog_storage::SnapshotBarrier>,
}

/// One shard's receiving endpoint of [`Shards`]. Move it to the shard's thread and build a
/// [`crate::Shard`] from it there. Dropping it instead closes the shard.
pub struct ShardEndpoint {
    pub(crate) inbox: Receiver<Request>,
    pub(crate) handle: Arc<ShardHandle>,
    pub(crate) limits: ShardLimits,
    pub(crate) shards: Shards,
}

/// The sending endpoint of one shard: its mailbox, and one reply table per kind of request.
pub(crate) struct ShardHandle {
    pub(crate) index: usize,
    pub(crate) clock: Option<Ticks>,
    /// Requests that found the mailbox full.
    mailbox_full_count: AtomicU64,
    mailbox: Sender<Request>,
    /// The queue through which other threads wake this shard's tasks.
    pub(crate) wake_queue: Arc<RemoteWakeQueue>,
    /// Reusable memory for the batches that are built for this shard, and for the checksums of all.
    pub(crate) scratch: Scratch,
    pub(crate) truncation_watchers: WatchersByPartition,
    pub(crate) append_replies: Arc<ReplyTable<corelog_storage::Appended, AppendError>>,
    /// Takes reserved capacity back from waiting sends that are no longer polled.
    pub(crate) watchdog: Arc<Watchdog>,
    pub(crate) should_start_watchdog: Arc<AtomicBool>,
    pub(crate) poll_replies: Arc<ReplyTable<Records, PollError>>,
    /// The polls that may wait for messages. They have a budget of their own, so that idle consumers
    /// take no capacity from other requests.
    pub(crate) long_poll_replies: Arc<ReplyTable<Records, PollError>>,
    /// Set when a caller dropped a long poll, but the mailbox was too full for the cancellation.
    pub(crate) has_undelivered_poll_cancellation: Arc<AtomicBool>,
    pub(crate) flush_replies: Arc<ReplyTable<(), AppendError>>,
    pub(crate) watermark_replies: Arc<ReplyTable<Watermarks, PollError>>,
    pub(crate) store_offset_replies: Arc<ReplyTable<(), OffsetError>>,
    pub(crate) get_offset_replies: Arc<ReplyTable<Option<u64>, OffsetError>>,
    pub(crate) planned_start_replies:
        Arc<ReplyTable<Option<corelog_storage::PlannedStart>, ControlError>>,
    pub(crate) retention_hold_replies:
        Arc<ReplyTable<Vec<corelog_storage::RetentionHold>, ControlError>>,
    pub(crate) lost_range_replies: Arc<ReplyTable<Vec<corelog_storage::LostRange>, ControlError>>,
    pub(crate) scrub_replies: Arc<ReplyTable<corelog_storage::Scrubbed, ControlError>>,
    pub(crate) trim_replies: Arc<ReplyTable<Trimmed, ControlError>>,
    pub(crate) log_bounds_replies: Arc<ReplyTable<corelog_storage::LogBounds, ControlError>>,
    pub(crate) list_offsets_replies:
        Arc<ReplyTable<Vec<(corelog_storage::ConsumerKey, u64)>, OffsetError>>,
    pub(crate) snapshot_replies: Arc<ReplyTable<Box<corelog_storage::Snapshot>, ControlError>>,
    open_replies: Arc<ReplyTable<OpenReport, ControlError>>,
    pub(super) control_replies: Arc<ReplyTable<(), ControlError>>,
    pub(super) journal_read_replies: Arc<ReplyTable<corelog_storage::Recovered, ControlError>>,
    pub(super) partitions_to_open_replies: Arc<ReplyTable<Vec<PartitionId>, ControlError>>,
    stats_replies: Arc<ReplyTable<ShardStats, ControlError>>,
    storage_usage_replies: Arc<ReplyTable<Vec<(PartitionId, LogSize)>, ControlError>>,
    shutdown_replies: Arc<ReplyTable<CloseReport, ControlError>>,
    /// Every table above, for closing them.
    reply_tables: ReplyTables,
}

impl Shards {
    /// Creates `count` shards (at least one), each with these `limits`. Returns their handle and
    /// one `ShardEndpoint` per shard, in index order.
    pub fn new(count: usize, limits: &ShardLimits) -> (Shards, Vec<ShardEndpoint>) {
        Self::with_clock(count, limits, None)
    }

    /// As [`Shards::new`], but request latencies are measured with the clock `ticks`.
    pub fn timed(count: usize, limits: &ShardLimits, ticks: Ticks) -> (Shards, Vec<ShardEndpoint>) {
        Self::with_clock(count, limits, Some(ticks))
    }

    fn with_clock(
        count: usize,
        limits: &ShardLimits,
        ticks: Option<Ticks>,
    ) -> (Shards, Vec<ShardEndpoint>) {
        let (handles, inboxes): (Vec<_>, Vec<_>) =
            (0..count.max(1)).map(|index| ShardHandle::new(index, limits, ticks)).unzip();
        let shards = Shards {
            handles: handles.into(),
            deletion_epoch: Arc::default(),
            devices: Default::default(),
            snapshot_barrier: Arc::default(),
        };
        let endpoints = inboxes
            .into_iter()
            .zip(shards.handles.iter())
            .map(|(inbox, handle)| ShardEndpoint {
                inbox,
                handle: Arc::clone(handle),
                limits: limits.clone(),
                shards: shards.clone(),
            })
            .collect();
        (shards, endpoints)
    }

    /// The number of shards.
    pub fn count(&self) -> usize {
        self.handles.len()
    }

    /// The index of the shard that owns `partition`.
    pub fn owner(&self, partition: PartitionId) -> usize {
        partition.owner(self.count())
    }

    /// Opens a partition on the shard that owns it, by recovering or creating the log at `place`.
    /// If that fails, requests to the partition return the failure until a later open succeeds.
    pub fn open(
        &self,
        partition: PartitionId,
        place: Location,
        config: LogConfig,
    ) -> Call<OpenReport, ControlError> {
        self.open_as(partition, place, config, false)
    }

    /// As [`Shards::open`]. If `is_lost` is set, the partition's directory is missing or empty, and
    /// it is opened from the bucket by [`corelog_storage::Partition::open_lost`].
    pub fn open_as(
        &self,
        partition: PartitionId,
        location: Location,
        config: LogConfig,
        is_lost: bool,
    ) -> Call<OpenReport, ControlError> {
        let handle = self.owner_handle(partition);
        handle.call(&handle.open_replies, None, &MailboxRoute, |reply| {
            Request::OpenPartition(Box::new(OpenRequest {
                partition,
                location,
                config,
                source: if is_lost { OpenSource::Bucket } else { OpenSource::Directory },
                reply,
            }))
        })
    }

    /// Closes a partition. Everything appended so far becomes durable, and its files are truncated
    /// to their exact length. Later requests fail with `UnknownPartition`.
    pub fn close(&self, partition: PartitionId) -> Call<(), ControlError> {
        let handle = self.owner_handle(partition);
        handle.call(&handle.control_replies, None, &MailboxRoute, |reply| Request::Close {
            partition,
            reply,
        })
    }

    /// Recovers in place an open partition that has had a fault
    /// ([`corelog_storage::Partition::reopen`]), so that it accepts appends again. Polls are served
    /// until the old instance's I/O has ended, and later requests wait for the recovery. If
    /// recovery fails, requests return the failure until a later open succeeds.
    pub fn reopen(&self, partition: PartitionId) -> Call<OpenReport, ControlError> {
        self.reopen_as(partition, false)
    }

    /// As [`Shards::reopen`]. If `is_automatic` is set and acknowledged appends are dropped, the next
    /// flush or else the shutdown reports the fault.
    pub fn reopen_as(
        &self,
        partition: PartitionId,
        is_automatic: bool,
    ) -> Call<OpenReport, ControlError> {
        let handle = self.owner_handle(partition);
        handle.call(&handle.open_replies, None, &MailboxRoute, |reply| Request::Reopen {
            partition,
            is_automatic,
            reply,
        })
    }

    /// Sends a partition its topic's settings. If the partition is being opened, they take effect
    /// once it is open. They must be sent again after the partition is reopened.
    ///
    /// # Errors
    /// `Busy` if the mailbox is full: call again. A partition that is not being served discards the
    /// settings.
    pub fn set_topic_settings(
        &self,
        partition: PartitionId,
        settings: TopicSettings,
    ) -> Result<(), Unavailable> {
        self.send_op_without_reply(partition, PartitionOp::SetTopicSettings(settings))
    }

    /// Sets a partition's policy.
    ///
    /// # Errors
    /// As [`Shards::set_topic_settings`].
    pub fn set_policy(&self, partition: PartitionId, policy: Policy) -> Result<(), Unavailable> {
        self.send_op_without_reply(partition, PartitionOp::SetPolicy(policy))
    }

    fn send_op_without_reply(&self, id: PartitionId, op: PartitionOp) -> Result<(), Unavailable> {
        self.send_without_reply(id, Request::PartitionOp(id, self.deletion_epoch(), op))
    }

    /// Declares `partition` deleted: producers, pinned clients and requests that predate this call
    /// never reach a partition that is opened under the same id later.
    ///
    /// # Errors
    /// `Busy` if the mailbox is full: call again.
    pub fn retire(&self, partition: PartitionId) -> Result<(), Unavailable> {
        let epoch = self.deletion_epoch.fetch_add(1, Ordering::AcqRel) + 1;
        self.send_without_reply(partition, Request::MarkPartitionDeleted(partition, epoch))
    }

    /// See [`corelog_storage::SnapshotBarrier::raise`].
    pub fn raise_snapshot_barrier(&self) -> corelog_storage::RaisedBarrier {
        self.snapshot_barrier.raise()
    }

    pub(crate) fn deletion_epoch(&self) -> u64 {
        self.deletion_epoch.load(Ordering::Acquire)
    }

    pub(super) fn send_without_reply(
        &self,
        partition: PartitionId,
        request: Request,
    ) -> Result<(), Unavailable> {
        match MailboxRoute.deliver(self.owner_handle(partition), request) {
            None => Ok(()),
            Some(Undelivered { why, .. }) => Err(why),
        }
    }

    /// Returns the counters of shard `index` and of each of its partitions. The shard collects them
    /// in chunks between other work, so they are not an atomic snapshot.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn stats(&self, index: usize) -> Call<ShardStats, ControlError> {
        self.request_stats(index, StatsDetail::PerPartition)
    }

    /// As [`Shards::stats`] without the per-partition statistics, which makes it cheap even with
    /// ten thousand partitions.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn totals(&self, index: usize) -> Call<ShardStats, ControlError> {
        self.request_stats(index, StatsDetail::Totals)
    }

    fn request_stats(&self, index: usize, detail: StatsDetail) -> Call<ShardStats, ControlError> {
        let handle = &self.handles[index];
        let request = |reply| Request::Stats { detail, reply };
        handle.call(&handle.stats_replies, None, &MailboxRoute, request)
    }

    /// Returns the storage usage of each open partition in `scope` that shard `index` owns, sorted
    /// by id. Partitions that are not open are omitted. Deferred partitions are opened first,
    /// unless they are empty.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn figures(
        &self,
        index: usize,
        scope: Scope,
    ) -> Call<Vec<(PartitionId, LogSize)>, ControlError> {
        let handle = &self.handles[index];
        handle.call(&handle.storage_usage_replies, None, &MailboxRoute, |reply| {
            Request::StorageUsage { scope, reply }
        })
    }

    /// As [`Self::figures`] for all partitions of the shard, but in bounded time. It omits
    /// non-empty partitions that have not been opened yet. If determining the sizes of sealed
    /// segments takes long, it responds without them, and a background task finishes that work.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn known_figures(&self, index: usize) -> Call<Vec<(PartitionId, LogSize)>, ControlError> {
        let handle = &self.handles[index];
        handle.call(&handle.storage_usage_replies, None, &MailboxRoute, |reply| {
            Request::CachedStorageUsage { reply }
        })
    }

    /// Closes shard `index`. It serves the requests that arrived before this call, refuses new
    /// ones, closes every partition and stops. The call completes when all of that is done.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn close_all(&self, index: usize) -> Call<CloseReport, ControlError> {
        let handle = &self.handles[index];
        handle.call(&handle.shutdown_replies, None, &MailboxRoute, |reply| Request::ShutDown {
            reply,
        })
    }

    /// Fails all pending and future calls to shard `index` with `Closed`. The supervisor of the
    /// shard's thread calls this if the thread has ended or its executor had to be leaked. Callable
    /// from any thread, any number of times.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn fail_all(&self, index: usize) {
        self.handles[index].fail_all_calls();
    }

    pub(super) fn handle(&self, index: usize) -> &ShardHandle {
        &self.handles[index]
    }

    pub(crate) fn owner_handle(&self, partition: PartitionId) -> &Arc<ShardHandle> {
        &self.handles[self.owner(partition)]
    }
}

/// A request that did not reach its shard.
pub(crate) struct Undelivered {
    pub(crate) request: Request,
    pub(crate) why: Unavailable,
}

/// How a request gets to its shard.
pub(crate) trait RequestRoute {
    /// Delivers `request`. Returns `None` on success.
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<Undelivered>;

    /// Whether the mailbox has no free space beyond `reserved` requests. Callers use it to avoid
    /// preparing a request that would be refused.
    fn is_mailbox_full(&self, to: &ShardHandle, reserved: usize) -> bool;

    fn bypasses_mailbox(&self, _to: &ShardHandle) -> bool {
        false
    }

    /// The deletion epoch (the number of partition deletions) that was recorded when this route was
    /// pinned, or `None` if it is not pinned. Requests fail for partitions deleted after that
    /// point.
    fn pinned_deletion_epoch(&self) -> Option<u64> {
        None
    }
}

/// The route through the shard's mailbox, which works from any thread.
pub(crate) struct MailboxRoute;

impl RequestRoute for MailboxRoute {
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<Undelivered> {
        match to.mailbox.try_send(request) {
            Ok(()) => None,
            Err(SendError::Full(request)) => {
                to.mailbox_full_count.fetch_add(1, Ordering::Relaxed);
                Some(Undelivered { request, why: Unavailable::Busy })
            }
            Err(SendError::Closed(request)) => {
                Some(Undelivered { request, why: Unavailable::Closed })
            }
        }
    }

    fn is_mailbox_full(&self, to: &ShardHandle, reserved: usize) -> bool {
        let is_full =
            to.mailbox.is_full() || (reserved > 0 && to.mailbox.free_capacity() <= reserved);
        if is_full {
            to.mailbox_full_count.fetch_add(1, Ordering::Relaxed);
        }
        is_full
    }
}

impl ShardEndpoint {
    /// Fails all calls with `Closed` and drops the queued requests. The queue would otherwise keep
    /// their batches in memory until the last client is dropped.
    pub(crate) fn close(&self) {
        self.handle.fail_all_calls();
        while self.inbox.pop().is_some() {}
    }
}

impl Drop for ShardEndpoint {
    fn drop(&mut self) {
        self.close();
    }
}

impl ShardHandle {
    fn new(
        index: usize,
        limits: &ShardLimits,
        ticks: Option<Ticks>,
    ) -> (Arc<Self>, Receiver<Request>) {
        let (sender, inbox) = mailbox(limits.mailbox_requests);
        let has_missed_cancellation = Arc::new(AtomicBool::new(false));
        let cancel_callback =
            poll_cancellation_callback(sender.clone(), Arc::clone(&has_missed_cancellation));
        let wake_queue = RemoteWakeQueue::new(limits.mailbox_requests, inbox.sleep_state());
        let is_watchdog_due = Arc::new(AtomicBool::new(false));
        let is_due = Arc::clone(&is_watchdog_due);
        let sleep = inbox.sleep_state();
        let watchdog = Watchdog::new(move |_| {
            is_due.store(true, Ordering::Relaxed);
            sleep.wake_if_sleeping();
        });
        let mut tables = ReplyTables::default();
        let handle = ShardHandle {
            index,
            wake_queue: Arc::new(wake_queue),
            clock: ticks,
            mailbox_full_count: AtomicU64::new(0),
            mailbox: sender,
            truncation_watchers: WatchersByPartition::default(),
            scratch: Scratch::default(),
            append_replies: tables.add_with(
                limits.appends_in_flight,
                limits.append_bytes_in_flight,
                None,
            ),
            watchdog,
            should_start_watchdog: is_watchdog_due,
            poll_replies: tables.add(limits.polls_in_flight),
            long_poll_replies: tables.add_with(
                limits.long_polls_in_flight(),
                usize::MAX,
                Some(cancel_callback),
            ),
            has_undelivered_poll_cancellation: has_missed_cancellation,
            flush_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            watermark_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            store_offset_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            get_offset_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            planned_start_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            retention_hold_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            lost_range_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            scrub_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            trim_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            log_bounds_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            list_offsets_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            snapshot_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            open_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            control_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            journal_read_replies: tables.add(STATS_REQUESTS_IN_FLIGHT_MAX),
            partitions_to_open_replies: tables.add(STATS_REQUESTS_IN_FLIGHT_MAX),
            stats_replies: tables.add(STATS_REQUESTS_IN_FLIGHT_MAX),
            storage_usage_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            shutdown_replies: tables.add(CONTROL_REQUESTS_IN_FLIGHT_MAX),
            reply_tables: tables,
        };
        (Arc::new(handle), inbox)
    }

    /// Returns the current time if the request being made is to be timed.
    pub(crate) fn start_time_if_sampled(&self) -> Option<SampledRequestStart> {
        start_time_if_sampled(self.clock)
    }

    pub(crate) fn mailbox_full_count(&self) -> u64 {
        self.mailbox_full_count.load(Ordering::Relaxed)
    }

    pub(crate) fn mailbox_len(&self) -> usize {
        self.mailbox.len()
    }

    /// Allocates a slot in `replies`, builds the request from its reply handle with `make`, and
    /// delivers it.
    pub(crate) fn call<V, E: From<Unavailable>>(
        &self,
        replies: &Arc<ReplyTable<V, E>>,
        client: Option<&Arc<ClientBudget>>,
        route: &impl RequestRoute,
        make: impl FnOnce(ReplySender<V, E>) -> Request,
    ) -> Call<V, E> {
        let client = client.map(|budget| (&**budget, self.index));
        match replies.try_acquire_permit(client, 0).and_then(|permit| replies.start_call(permit)) {
            Ok(CallAndReply { call, reply }) => match route.deliver(self, make(reply)) {
                None => call,
                Some(Undelivered { request, why }) => {
                    drop(call);
                    request.refuse(why.clone());
                    Call::refused(why.into())
                }
            },
            Err(why) => Call::refused(why.into()),
        }
    }

    /// Refuses all new calls. Calls in flight still complete.
    pub(crate) fn refuse_new_calls(&self) {
        self.reply_tables.refuse_new_calls();
        self.watchdog.close();
    }

    pub(crate) fn fail_all_calls(&self) {
        self.wake_queue.close();
        self.reply_tables.fail_all();
        self.watchdog.close();
    }
}

/// Returns a callback that notifies the shard when a caller drops a long poll. The callback sets
/// `missed` if the mailbox is full.
fn poll_cancellation_callback(mailbox: Sender<Request>, missed: Arc<AtomicBool>) -> CancelCallback {
    Box::new(move |slot| {
        if let Err(SendError::Full(_)) = mailbox.try_send(Request::PollCancelled(slot)) {
            missed.store(true, Ordering::Release);
        }
    })
}
