//! A shard: one thread's partitions, and the loop that drains its mailbox.
//!
//! The loop itself passes appends, flushes and queries to their partition, in arrival order, and a
//! partition never blocks it. Work that must wait (a poll's reads, a flush, opening a partition)
//! runs as a task. Panics are caught, and take only the affected partition out of service.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use corelog_io::store::ObjectStore;
use corelog_io::task::then;
use corelog_io::{Clock, Disk, Platform, Spawn};
use corelog_storage::{
    Fault, Journal, Location, LogConfig, OpenReport, Ownership, Shared, SharedLimits, TierConfig,
};

use crate::error::{
    AppendError, ControlError, FailureReason, OffsetError, PartitionFailure, Unavailable,
};
use crate::panics::{catch_panic, catch_panic_async};
use crate::placement::PartitionId;
use crate::thread::ShardThread;
use crate::timing::{EventReporter, Observer, ShardNotice, Took};
use crate::transport::control_types::CloseReport;
use crate::transport::current::{self, PollMailbox};
use crate::transport::records::Lend;
use crate::transport::remote_wake::wake_ignoring_panic;
use crate::transport::reply::ReplySender;
use crate::transport::request::{AppendReply, OpenRequest, PartitionOp, Request};
use crate::transport::router::{
    MailboxRoute, RequestRoute, ShardEndpoint, ShardHandle, Undelivered,
};
use crate::worker::call_order::{HeldRequests, depends_on_appends};
use crate::worker::deferred_open::UnopenedPartitions;
use crate::worker::deletion_epoch::DeletedPartitionIds;
use crate::worker::long_polls::LongPolls;
use crate::worker::partitions::{OpenPartition, Partitions, RouteResult};
use crate::worker::polls::InlinePollLimiter;
use crate::worker::retention::RetentionRules;
use crate::worker::tasks::TaskCounter;

pub(crate) type DiskBytesOf<P> = <<P as Platform>::Disk as Disk>::Bytes;

/// A shard on its own thread. [`Shard::run`] is its main loop.
///
/// If it is dropped before `run` has completed, all pending calls fail with `Closed`. Data that was
/// appended but not yet written is then in the same state as after a crash.
pub struct Shard<P: Platform, L: Lend<DiskBytesOf<P>>> {
    pub(crate) state: Rc<ShardState<P, L>>,
}

pub(crate) struct ShardState<P: Platform, L> {
    pub(crate) endpoint: ShardEndpoint,
    pub(crate) shared_storage: Shared<P>,
    pub(crate) buffer_lender: L,
    pub(crate) partitions: RefCell<Partitions<P>>,
    deleted_partition_ids: RefCell<DeletedPartitionIds>,
    pub(crate) unopened_partitions: UnopenedPartitions,
    pub(crate) held_requests: HeldRequests,
    /// The faults that have cost acknowledged appends, and that no flush has reported.
    pub(crate) unreported_faults: RefCell<BTreeMap<PartitionId, Arc<Fault>>>,
    pub(crate) journal: OnceCell<Journal<P>>,
    pub(crate) tasks: TaskCounter,
    /// The main loop's waker, while the loop waits for its mailbox.
    main_loop_waker: RefCell<Option<Waker>>,
    /// Polls that wait for messages.
    pub(crate) long_polls: Rc<LongPolls>,
    pub(crate) inline_poll_limiter: InlinePollLimiter,
    /// Open requests that wait because `limits.openings` opens are already running.
    pub(crate) queued_opens: RefCell<VecDeque<OpenRequest>>,
    pub(crate) running_opens: Cell<usize>,
    /// Set by the first request to close the shard.
    shutdown_reply: RefCell<Option<ReplySender<CloseReport, ControlError>>>,
    pub(crate) request_count: Cell<u64>,
    pub(crate) mailbox_drain_count: Cell<u64>,
    pub(crate) retention_rules: RetentionRules,
    /// Whether a background task is measuring the storage usage of sealed segments.
    pub(crate) is_measuring_segment_sizes: Cell<bool>,
    pub(crate) reporter: EventReporter,
}

/// The amount of work that one drain of the mailbox has done.
#[derive(Default)]
pub(crate) struct MailboxDrainStats {
    pub(crate) requests: usize,
    /// Bytes of appended batches.
    pub(crate) appended_bytes: usize,
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> Shard<P, L> {
    /// Creates the shard for the endpoint `endpoint`, on the calling thread. Its partitions share
    /// `limits`.
    pub fn new(endpoint: ShardEndpoint, platform: P, lender: L, limits: SharedLimits) -> Self {
        Self::with_observer(endpoint, platform, lender, limits, None)
    }

    /// As [`Shard::new`], with an observer that receives latencies and events.
    pub fn observed(
        endpoint: ShardEndpoint,
        platform: P,
        lender: L,
        limits: SharedLimits,
        observer: Rc<dyn Observer>,
    ) -> Self {
        Self::with_observer(endpoint, platform, lender, limits, Some(observer))
    }

    fn with_observer(
        endpoint: ShardEndpoint,
        platform: P,
        lender: L,
        limits: SharedLimits,
        observer: Option<Rc<dyn Observer>>,
    ) -> Self {
        let state = ShardState {
            reporter: EventReporter::new(endpoint.handle.clock, observer),
            shared_storage: Shared::with_devices(platform, limits, endpoint.shards.devices.clone()),
            endpoint,
            buffer_lender: lender,
            partitions: RefCell::new(Partitions::new()),
            deleted_partition_ids: RefCell::default(),
            unopened_partitions: UnopenedPartitions::default(),
            held_requests: HeldRequests::default(),
            unreported_faults: RefCell::default(),
            journal: OnceCell::new(),
            tasks: TaskCounter::default(),
            main_loop_waker: RefCell::default(),
            long_polls: Rc::default(),
            inline_poll_limiter: InlinePollLimiter::default(),
            queued_opens: RefCell::default(),
            running_opens: Cell::new(0),
            shutdown_reply: RefCell::default(),
            request_count: Cell::new(0),
            mailbox_drain_count: Cell::new(0),
            retention_rules: RetentionRules::default(),
            is_measuring_segment_sizes: Cell::new(false),
        };
        Shard { state: Rc::new(state) }
    }

    /// See [`Shared::open_as_replicas`].
    pub fn open_as_replicas(&self) {
        self.state.shared_storage.open_as_replicas();
    }

    /// See [`Shared::set_sync_interval`].
    pub fn set_sync_interval(&self, interval: Option<std::time::Duration>) {
        self.state.shared_storage.set_sync_interval(interval);
    }

    /// See [`Shared::use_coordinator`].
    pub fn use_coordinator(&self, slot: corelog_storage::CoordinatorSlot) {
        self.state.shared_storage.use_coordinator(slot);
    }

    /// See [`Shared::use_ownership`].
    pub fn use_ownership(&self, ownership: Arc<Ownership>) {
        self.state.shared_storage.use_ownership(ownership);
    }

    /// See [`Shared::use_tier`].
    pub fn use_tier(
        &self,
        store: Arc<dyn ObjectStore>,
        ownership: Arc<Ownership>,
        config: TierConfig,
    ) {
        self.state.shared_storage.use_tier(store, ownership, config);
    }

    /// The shard's index.
    pub fn index(&self) -> usize {
        self.state.shard_index()
    }

    /// Opens many partitions before the shard runs, `ShardLimits::openings` at a time, and returns
    /// their results in the given order. If a partition fails to open, requests to it return that
    /// failure. The others are not affected.
    pub async fn open_all(
        &self,
        partitions: Vec<(PartitionId, Location, LogConfig)>,
    ) -> Vec<(PartitionId, Result<OpenReport, ControlError>)> {
        self.state.open_all(partitions).await
    }

    /// Serves requests until [`crate::Shards::close_all`] has closed every partition and completed
    /// every call. Do not cancel it: dropping a running shard is equivalent to a crash of its
    /// partitions.
    pub async fn run(self) {
        let _mark = ShardThread::enter();
        let state = &self.state;
        let entered = current::register_current_shard(
            &state.endpoint.handle.wake_queue,
            Rc::new(Rc::clone(state)),
        );
        while !state.is_shutting_down() {
            state.busy_poll().await;
            state.wait_for_work().await;
            state.start_watchdog_if_requested();
            state.inline_poll_limiter.reset_byte_budget();
            // Under load the mailbox is never empty, so yield to other tasks after each drain. If
            // the drain copied many bytes, the device may have become idle, so submit the pending
            // I/O as well.
            if state.drain_mailbox().appended_bytes >= state.endpoint.limits.run_bytes {
                state.platform().spawn().turn_to_io().await;
            } else {
                state.yield_now().await;
            }
        }
        drop(entered);
        state.shut_down().await;
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> Drop for Shard<P, L> {
    /// Fails all pending calls now, because contexts and tasks may keep the state alive
    /// indefinitely.
    fn drop(&mut self) {
        self.state.endpoint.close();
    }
}

impl<P: Platform, L> ShardState<P, L> {
    pub(crate) fn shard_index(&self) -> usize {
        self.endpoint.handle.index
    }

    pub(crate) fn platform(&self) -> &P {
        self.shared_storage.platform()
    }

    /// Waits until a request or wake-up arrives from another thread, or the shard is to shut down.
    async fn wait_for_work(&self) {
        let ShardHandle { wake_queue, should_start_watchdog: is_watchdog_due, .. } =
            &*self.endpoint.handle;
        let has_work = || !wake_queue.is_empty() || is_watchdog_due.load(Ordering::Relaxed);
        // Also stop waiting if the shard is shutting down. Another task may have taken the shutdown
        // request from the mailbox, in which case this loop is woken but finds the mailbox empty.
        let mut ready =
            pin!(self.endpoint.inbox.wait_for_message_or(|| self.is_shutting_down() || has_work()));
        poll_fn(|cx| {
            let ready = ready.as_mut().poll(cx);
            let new_waker = ready.is_pending().then(|| cx.waker().clone());
            let old = self.main_loop_waker.replace(new_waker);
            drop(old);
            ready
        })
        .await;
    }

    fn start_watchdog_if_requested(&self) {
        let ShardHandle { watchdog, should_start_watchdog: is_watchdog_due, .. } =
            &*self.endpoint.handle;
        if is_watchdog_due.load(Ordering::Relaxed) {
            // Clearing the flag cannot lose a request, because it is not set again until the
            // watchdog task spawned below has ended.
            is_watchdog_due.store(false, Ordering::Relaxed);
            let watchdog = Arc::clone(watchdog);
            let platform = self.platform().clone();
            let run = async move { watchdog.run(|tick| platform.clock().sleep(tick)).await };
            self.platform().spawn().spawn(run);
        }
    }

    pub(crate) async fn yield_now(&self) {
        self.platform().spawn().yield_now().await;
    }

    /// Spawns a task that the shard's shutdown waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let running = self.tasks.track_task();
        self.platform().spawn().spawn(then(task, move |()| drop(running)));
    }

    /// Takes a partition that panicked out of service.
    pub(crate) fn fail_partition(&self, id: PartitionId, message: Arc<str>) -> PartitionFailure {
        let failure =
            self.partitions.borrow_mut().mark_failed(id, FailureReason::Panicked(message));
        self.reporter.report_event(id, &ShardNotice::Failed(&failure));
        failure
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown_reply.borrow().is_some()
    }

    pub(crate) fn take_shutdown_reply(&self) -> Option<ReplySender<CloseReport, ControlError>> {
        self.shutdown_reply.borrow_mut().take()
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Serves requests from the mailbox, until it is empty or `ShardLimits::run_requests` or
    /// `run_bytes` is reached.
    pub(crate) fn drain_mailbox(self: &Rc<Self>) -> MailboxDrainStats {
        self.endpoint.handle.wake_queue.wake_queued();
        let mut drained = MailboxDrainStats::default();
        while let Some(request) = self.next_request(&mut drained) {
            if let Some(sampled_start) = request.sampled_start() {
                self.reporter.report_latency(Took::Crossing, sampled_start);
            }
            self.serve(request);
        }
        self.long_polls.wake_all_if_cancellation_missed(
            &self.endpoint.handle.has_undelivered_poll_cancellation,
        );
        if drained.requests > 0 {
            self.mailbox_drain_count.set(self.mailbox_drain_count.get() + 1);
            self.endpoint.handle.append_replies.budget().waiters.wake_first();
        }
        drained
    }

    /// Returns the next request, unless the mailbox is empty or `drained` has reached a per-drain
    /// limit.
    fn next_request(&self, drained: &mut MailboxDrainStats) -> Option<Request> {
        let limits = &self.endpoint.limits;
        let is_limit_reached = drained.requests >= limits.run_requests.max(1)
            || drained.appended_bytes >= limits.run_bytes.max(1);
        let request = if is_limit_reached { None } else { self.endpoint.inbox.pop() }?;
        request.prefetch_batch();
        drained.requests += 1;
        drained.appended_bytes += request.batch_len();
        Some(request)
    }

    /// Serves one request, either inline or by spawning a task.
    pub(crate) fn serve(self: &Rc<Self>, request: Request) {
        self.request_count.set(self.request_count.get() + 1);
        match request {
            Request::PartitionOp(id, epoch, op)
                if self.deleted_partition_ids.borrow().is_deleted_since(id, epoch) =>
            {
                op.refuse(Unavailable::UnknownPartition(id));
            }
            Request::PartitionOp(partition, _, op) => self.dispatch_partition_op(partition, op),
            Request::MarkPartitionDeleted(id, epoch) => {
                self.unreported_faults.borrow_mut().remove(&id);
                self.deleted_partition_ids.borrow_mut().insert(id, epoch)
            }
            Request::OpenPartition(opening) => self.serve_open_request(*opening),
            Request::Close { partition, reply } if self.held_requests.is_holding(partition) => {
                let state = Rc::clone(self);
                self.spawn(async move {
                    state.held_requests.released(partition).await;
                    state.serve_close_request(partition, reply);
                });
            }
            Request::Close { partition, reply } => self.serve_close_request(partition, reply),
            Request::Reopen { partition, is_automatic, reply } => {
                self.serve_reopen_request(partition, is_automatic, reply)
            }
            Request::Stats { detail, reply } => self.serve_stats(detail, reply),
            Request::StorageUsage { scope, reply } => self.serve_usage(scope, reply),
            Request::CachedStorageUsage { reply } => self.serve_cached_usage(reply),
            Request::Journal(request) => self.serve_journal_request(*request),
            Request::DeferPartitionOpens(deferral, reply) => {
                self.unopened_partitions.defer_opening(deferral.0, deferral.1);
                reply.send(Ok(()));
            }
            Request::ListPartitionsToOpen(reply) => {
                reply.send(Ok(self.unopened_partitions.partitions_to_open()))
            }
            Request::FinishDeferredOpen(partition) => self.finish_deferred_open(partition),
            Request::PollCancelled(slot) => self.long_polls.wake_cancelled(slot),
            Request::ShutDown { reply } => {
                self.endpoint.handle.refuse_new_calls();
                // If two shutdown requests race, the later reply is dropped, which fails its call
                // with `Closed`.
                self.shutdown_reply.borrow_mut().get_or_insert(reply);
            }
        }
    }

    /// Passes an operation to its partition if that is open. Otherwise the operation is queued or
    /// refused.
    pub(crate) fn dispatch_partition_op(self: &Rc<Self>, id: PartitionId, op: PartitionOp) {
        let Some(op) = self.unopened_partitions.queue_if_deferred(id, op) else { return };
        let Some(op) = self.held_requests.queue_if_holding(id, op) else { return };
        let Some((partition, op)) = self.route_partition_op(id, op) else { return };
        match depends_on_appends(&op, &partition) {
            true => self.run_after_appends(id, partition, op),
            false => self.run_partition_op(id, partition, op),
        }
    }

    /// Returns `op` with its partition, unless it was queued or refused.
    #[inline]
    pub(crate) fn route_partition_op(
        &self,
        id: PartitionId,
        op: PartitionOp,
    ) -> Option<(OpenPartition<P>, PartitionOp)> {
        let routed = self.partitions.borrow_mut().route(id, op);
        match routed {
            RouteResult::Ready(partition, op) => match self.pass_snapshot_barrier(id, &partition) {
                Ok(()) => return Some((partition, op)),
                Err(failure) => drop(op.refuse(Unavailable::PartitionFailed(failure))),
            },
            RouteResult::Refused(op, why) => drop(op.refuse(why)),
            RouteResult::Queued => {}
        }
        None
    }

    /// Lets `partition` record its state for a backup that has begun, before a request changes it.
    #[inline]
    fn pass_snapshot_barrier(
        &self,
        id: PartitionId,
        partition: &OpenPartition<P>,
    ) -> Result<(), PartitionFailure> {
        let barrier = &self.endpoint.shards.snapshot_barrier;
        // A deferred partition gets its settings before its journal has been replayed.
        match barrier.instant().filter(|_| !self.unopened_partitions.contains(id)) {
            Some(instant) => catch_panic(|| partition.pass_barrier(barrier, instant))
                .map_err(|message| self.fail_partition(id, message)),
            None => Ok(()),
        }
    }

    pub(crate) fn run_partition_op(
        self: &Rc<Self>,
        id: PartitionId,
        partition: OpenPartition<P>,
        op: PartitionOp,
    ) {
        let done = match op {
            // A panic drops the reply, which fails the call with `Closed`. The batch may or may not
            // be stored.
            PartitionOp::Append { batch, ack, sampled_start, reply } => catch_panic(|| {
                let timer = self.reporter.request_timer(sampled_start);
                let reply = AppendReply { reply, ack, timer, run: batch.run().cloned() };
                partition.append(batch, ack, reply);
            }),
            // Start the flush inline, so that it is ordered directly after the earlier appends.
            PartitionOp::Flush { ack, reply } => catch_panic(|| partition.flush(ack))
                .map(|flushed| self.spawn_flush(id, flushed, reply)),
            PartitionOp::Poll { query, reader, sampled_start, reply } => {
                self.serve_poll(
                    id,
                    partition,
                    query,
                    reader,
                    self.reporter.request_timer(sampled_start),
                    reply,
                );
                Ok(())
            }
            PartitionOp::StoreOffset {
                offset: Some(offset), watch: Some(watch), reply, ..
            } if let Some(end) = watch.has_deleted(offset) => {
                let error = corelog_storage::OffsetError::Truncated { offset, end };
                reply.send(Err(OffsetError::Storage(error)));
                Ok(())
            }
            PartitionOp::StoreOffset { consumer, offset, ack, reply, .. } => {
                catch_panic(|| match offset {
                    Some(offset) => self.spawn_offset_update(
                        id,
                        partition.store_offset(consumer, offset, ack),
                        reply,
                    ),
                    None => {
                        self.spawn_offset_update(id, partition.delete_offset(consumer, ack), reply)
                    }
                })
            }
            PartitionOp::GetOffset { consumer, reply } => {
                catch_panic(|| partition.consumer_offset(consumer))
                    .map(|stored| reply.send(stored.map_err(OffsetError::Storage)))
            }
            PartitionOp::ListOffsets { reply } => {
                catch_panic(|| partition.known_consumer_offsets())
                    .map(|stored| reply.send(stored.map_err(OffsetError::Storage)))
            }
            PartitionOp::DeleteSegments { count, reply } => {
                let deleted = async move { partition.delete_segments(count).await };
                self.spawn_control_op(id, deleted, ControlError::Trim, reply);
                Ok(())
            }
            PartitionOp::Trim { up_to_offset: up_to, reply } => {
                catch_panic(|| partition.trim(up_to))
                    .map(|trimmed| self.spawn_control_op(id, trimmed, ControlError::Trim, reply))
            }
            PartitionOp::SetStartOffset { start, reply } => catch_panic(|| {
                partition.set_start(start);
                reply.send(Ok(partition.bounds()));
            }),
            PartitionOp::StoreStartOffset { start, reply } => catch_panic(|| {
                partition.set_start(start);
                partition.delete_before(start.min(partition.readable_end()))
            })
            .map(|deleted| {
                let stored = async move { deleted.await.map(|_| partition.bounds()) };
                self.spawn_control_op(id, stored, ControlError::Trim, reply);
            }),
            PartitionOp::DeleteBefore { offset, reply } => {
                catch_panic(|| partition.delete_before(offset))
                    .map(|deleted| self.spawn_control_op(id, deleted, ControlError::Trim, reply))
            }
            PartitionOp::ComputeStartAfterDeletion { deletion, reply } => {
                let rule = self.retention_rules.rule(id);
                let planned = async move { Ok(partition.plan_start(rule, deletion).await) };
                self.spawn_control_op(id, planned, ControlError::Trim, reply);
                Ok(())
            }
            PartitionOp::ListConsumersBlockingDeletion { segment_count: count, reply } => {
                let holders = async move { Ok(partition.holders(count).await) };
                self.spawn_control_op(id, holders, ControlError::Trim, reply);
                Ok(())
            }
            PartitionOp::SetVisibleEndOffset { end, reply } => catch_panic(|| {
                partition.set_visible(end);
                reply.send(Ok(partition.bounds()));
            }),
            PartitionOp::Bounds { reply } | PartitionOp::BoundsAfterAppends { reply } => {
                catch_panic(|| reply.send(Ok(partition.bounds())))
            }
            PartitionOp::ApplyLogChange { change, reply } => {
                self.serve_log_change_request(id, partition, change, reply);
                Ok(())
            }
            PartitionOp::Snapshot { reply } => catch_panic(|| partition.snapshot()).map(|taken| {
                let taken = async move { taken.await.map(Box::new) };
                self.spawn_control_op(id, taken, ControlError::Log, reply);
            }),
            PartitionOp::ListLostRanges { query, reply } => {
                self.spawn_control_op(
                    id,
                    async move { partition.losses(query).await },
                    ControlError::Log,
                    reply,
                );
                Ok(())
            }
            PartitionOp::Scrub { offset, meter, reply } => {
                let scrubbed = async move { partition.scrub_metered(offset, &meter).await };
                self.spawn_control_op(id, scrubbed, ControlError::Log, reply);
                Ok(())
            }
            PartitionOp::SetRepairSource { source, reply } => catch_panic(|| {
                partition.set_repair_source(source);
                reply.send(Ok(partition.bounds()));
            }),
            PartitionOp::SetTopicSettings(settings) => catch_panic(|| {
                partition.keep_groups(&settings.groups, settings.next_group);
                partition.set_group_settings(&settings.group_settings);
            })
            .map(|()| self.set_retention(id, settings.retention)),
            PartitionOp::SetPolicy(policy) => catch_panic(|| partition.set_policy(policy)),
            PartitionOp::Watermarks { reply } => {
                catch_panic(|| partition.visible_watermarks()).map(|marks| reply.send(Ok(marks)))
            }
        };
        if let Err(message) = done {
            self.fail_partition(id, message);
        }
    }

    fn spawn_flush(
        self: &Rc<Self>,
        id: PartitionId,
        flushed: impl Future<Output = Result<(), corelog_storage::AppendError>> + 'static,
        reply: ReplySender<(), AppendError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match catch_panic_async(flushed).await {
                Ok(result) => match state.unreported_faults.borrow_mut().remove(&id) {
                    Some(fault) => Err(corelog_storage::AppendError::Poisoned(fault).into()),
                    None => result.map_err(AppendError::from),
                },
                Err(message) => {
                    Err(AppendError::PartitionFailed(state.fail_partition(id, message)))
                }
            });
        });
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> PollMailbox for Rc<ShardState<P, L>> {
    fn poll_mailbox(&self) {
        self.endpoint.handle.wake_queue.wake_queued();
        // If the main loop is not idle, it will run soon and check the mailbox itself.
        if self.endpoint.inbox.is_empty() || self.main_loop_waker.borrow().is_none() {
            return;
        }
        // Serve the requests immediately, because the main loop would run only after all other
        // tasks. Drain only once, and leave the rest to the loop.
        self.inline_poll_limiter.reset_byte_budget();
        let reached_byte_limit =
            self.drain_mailbox().appended_bytes >= self.endpoint.limits.run_bytes;
        if reached_byte_limit || !self.endpoint.inbox.is_empty() {
            let idle_waker = self.main_loop_waker.take();
            idle_waker.into_iter().for_each(wake_ignoring_panic);
        }
    }
}

/// The route for code on the shard: its own partitions are called directly, and others through
/// their shard's mailbox.
impl<P: Platform, L: Lend<DiskBytesOf<P>>> RequestRoute for Rc<ShardState<P, L>> {
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<Undelivered> {
        if self.bypasses_mailbox(to) {
            self.serve(request);
            return None;
        }
        MailboxRoute.deliver(to, request)
    }

    fn is_mailbox_full(&self, to: &ShardHandle, reserved: usize) -> bool {
        !self.bypasses_mailbox(to) && MailboxRoute.is_mailbox_full(to, reserved)
    }

    fn bypasses_mailbox(&self, to: &ShardHandle) -> bool {
        to.index == self.shard_index()
    }
}
