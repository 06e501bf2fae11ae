//! A shard: one thread's partitions, and the loop that drains its mailbox.
//!
//! Appends, flushes and questions are handed to their partition in the order in which they came, in
//! the loop itself; a partition never makes it wait. What has to wait (a poll's reads, a flush, an
//! opening) is a task. All of it is contained: a panic takes one partition out of service.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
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
    Journal, LogConfig, OpenReport, Ownership, Place, Shared, SharedLimits, TierConfig,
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
use crate::transport::remote_wake::wake;
use crate::transport::reply::Reply;
use crate::transport::request::{AppendReply, OpenRequest, PartitionOp, Request};
use crate::transport::router::{MailboxRoute, Route, Seat, ShardHandle};
use crate::worker::deferred::DeferredPartitions;
use crate::worker::epoch::RetiredIds;
use crate::worker::long_polls::LongPolls;
use crate::worker::partitions::{Partitions, RouteResult};
use crate::worker::polls::InlinePolls;
use crate::worker::retention::RetentionRules;
use crate::worker::tasks::TaskCounter;

pub(crate) type BytesOf<P> = <<P as Platform>::Disk as Disk>::Bytes;

/// A shard, on its thread. [`Shard::run`] is its life.
///
/// Dropped without having run to its end, all who wait for it are answered `Closed`; what was
/// appended and not written yet is then as after a crash.
pub struct Shard<P: Platform, L: Lend<BytesOf<P>>> {
    pub(crate) state: Rc<ShardState<P, L>>,
}

pub(crate) struct ShardState<P: Platform, L> {
    pub(crate) endpoint: Seat,
    pub(crate) shared: Shared<P>,
    pub(crate) lender: L,
    pub(crate) partitions: RefCell<Partitions<P>>,
    retired_ids: RefCell<RetiredIds>,
    pub(crate) deferred: DeferredPartitions,
    pub(crate) journal: OnceCell<Journal<P>>,
    pub(crate) tasks: TaskCounter,
    /// The loop's, while it waits for its mailbox.
    idle_waker: RefCell<Option<Waker>>,
    /// Polls that wait for messages.
    pub(crate) long_polls: Rc<LongPolls>,
    pub(crate) inline_polls: InlinePolls,
    /// Openings that wait for one of `limits.openings` places, and how many have one.
    pub(crate) queued_opens: RefCell<VecDeque<OpenRequest>>,
    pub(crate) running_opens: Cell<usize>,
    /// Set by the first request to close the shard.
    shutdown_reply: RefCell<Option<Reply<CloseReport, ControlError>>>,
    pub(crate) request_count: Cell<u64>,
    pub(crate) drain_count: Cell<u64>,
    pub(crate) retention_rules: RetentionRules,
    /// A task is measuring sealed segments.
    pub(crate) is_measuring: Cell<bool>,
    pub(crate) reporter: EventReporter,
}

/// What a run over the mailbox came to.
#[derive(Default)]
pub(crate) struct DrainStats {
    pub(crate) requests: usize,
    /// Bytes of appended batches.
    pub(crate) bytes: usize,
}

impl<P: Platform, L: Lend<BytesOf<P>>> Shard<P, L> {
    /// The shard of `seat`, on the calling thread. `limits` are what its partitions share.
    pub fn new(seat: Seat, platform: P, lender: L, limits: SharedLimits) -> Self {
        Self::with_observer(seat, platform, lender, limits, None)
    }

    /// As [`Shard::new`], with somebody who is told what happens.
    pub fn observed(
        seat: Seat,
        platform: P,
        lender: L,
        limits: SharedLimits,
        observer: Rc<dyn Observer>,
    ) -> Self {
        Self::with_observer(seat, platform, lender, limits, Some(observer))
    }

    fn with_observer(
        endpoint: Seat,
        platform: P,
        lender: L,
        limits: SharedLimits,
        observer: Option<Rc<dyn Observer>>,
    ) -> Self {
        let state = ShardState {
            reporter: EventReporter::new(endpoint.handle.ticks, observer),
            shared: Shared::with_devices(platform, limits, endpoint.shards.devices.clone()),
            endpoint,
            lender,
            partitions: RefCell::new(Partitions::new()),
            retired_ids: RefCell::default(),
            deferred: DeferredPartitions::default(),
            journal: OnceCell::new(),
            tasks: TaskCounter::default(),
            idle_waker: RefCell::default(),
            long_polls: Rc::default(),
            inline_polls: InlinePolls::default(),
            queued_opens: RefCell::default(),
            running_opens: Cell::new(0),
            shutdown_reply: RefCell::default(),
            request_count: Cell::new(0),
            drain_count: Cell::new(0),
            retention_rules: RetentionRules::default(),
            is_measuring: Cell::new(false),
        };
        Shard { state: Rc::new(state) }
    }

    /// See [`Shared::open_as_replicas`].
    pub fn open_as_replicas(&self) {
        self.state.shared.open_as_replicas();
    }

    /// See [`Shared::set_sync_interval`].
    pub fn set_sync_interval(&self, interval: Option<std::time::Duration>) {
        self.state.shared.set_sync_interval(interval);
    }

    /// See [`Shared::use_coordinator`].
    pub fn use_coordinator(&self, slot: corelog_storage::CoordinatorSlot) {
        self.state.shared.use_coordinator(slot);
    }

    /// See [`Shared::use_ownership`].
    pub fn use_ownership(&self, ownership: Arc<Ownership>) {
        self.state.shared.use_ownership(ownership);
    }

    /// See [`Shared::use_tier`].
    pub fn use_tier(
        &self,
        store: Arc<dyn ObjectStore>,
        ownership: Arc<Ownership>,
        config: TierConfig,
    ) {
        self.state.shared.use_tier(store, ownership, config);
    }

    /// The shard's number.
    pub fn index(&self) -> usize {
        self.state.index()
    }

    /// Opens many partitions before the shard runs, `ShardLimits::openings` at a time, and tells
    /// how each went, in the order given. One that fails is remembered and answered with the
    /// reason; the others are not affected.
    pub async fn open_all(
        &self,
        partitions: Vec<(PartitionId, Place, LogConfig)>,
    ) -> Vec<(PartitionId, Result<OpenReport, ControlError>)> {
        self.state.open_all(partitions).await
    }

    /// Serves until [`crate::Shards::close_all`] ends it, with everything closed and answered.
    /// Not to be cancelled: a shard that is dropped half way is a crash of its partitions.
    pub async fn run(self) {
        let _mark = ShardThread::enter();
        let state = &self.state;
        let entered = current::enter(&state.endpoint.handle.wake_queue, Rc::new(Rc::clone(state)));
        while !state.is_shutting_down() {
            state.busy_poll().await;
            state.wait_for_work().await;
            state.start_watchdog_if_due();
            state.inline_polls.reset_inline_bytes();
            // Under load the mailbox is never empty: others get their turn between two runs. After
            // one that copied much the device may have run dry: it gets what is ready for it.
            if state.drain().bytes >= state.endpoint.limits.run_bytes {
                state.platform().spawn().turn_to_io().await;
            } else {
                state.yield_now().await;
            }
        }
        drop(entered);
        state.shut_down().await;
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> Drop for Shard<P, L> {
    /// Contexts and tasks may keep the state alive; nobody waits for them.
    fn drop(&mut self) {
        self.state.endpoint.close();
    }
}

impl<P: Platform, L> ShardState<P, L> {
    pub(crate) fn index(&self) -> usize {
        self.endpoint.handle.index
    }

    pub(crate) fn platform(&self) -> &P {
        self.shared.platform()
    }

    /// Ends when something has come in from other threads, or the shard is to end.
    async fn wait_for_work(&self) {
        let ShardHandle { wake_queue, is_watchdog_due, .. } = &*self.endpoint.handle;
        let has_work = || !wake_queue.is_empty() || is_watchdog_due.load(Ordering::Relaxed);
        // A task that looks into the mailbox may have met the end: its push woke this loop, which
        // finds the mailbox empty.
        let mut ready =
            pin!(self.endpoint.inbox.ready_or(|| self.is_shutting_down() || has_work()));
        poll_fn(|cx| {
            let ready = ready.as_mut().poll(cx);
            let mine = ready.is_pending().then(|| cx.waker().clone());
            let old = self.idle_waker.replace(mine);
            drop(old);
            ready
        })
        .await;
    }

    fn start_watchdog_if_due(&self) {
        let ShardHandle { watchdog, is_watchdog_due, .. } = &*self.endpoint.handle;
        if is_watchdog_due.load(Ordering::Relaxed) {
            // It is not set again until this run has ended.
            is_watchdog_due.store(false, Ordering::Relaxed);
            let (watchdog, platform) = (Arc::clone(watchdog), self.platform().clone());
            let run = async move { watchdog.run(|tick| platform.clock().sleep(tick)).await };
            self.platform().spawn().spawn(run);
        }
    }

    pub(crate) async fn yield_now(&self) {
        self.platform().spawn().yield_now().await;
    }

    /// Spawns a task that a close waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let running = self.tasks.enter();
        self.platform().spawn().spawn(then(task, move |()| drop(running)));
    }

    /// Takes a partition that panicked out of service.
    pub(crate) fn fail_partition(&self, id: PartitionId, message: Arc<str>) -> PartitionFailure {
        let failure = self.partitions.borrow_mut().fail(id, FailureReason::Panicked(message));
        self.reporter.report_event(id, &ShardNotice::Failed(&failure));
        failure
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown_reply.borrow().is_some()
    }

    pub(crate) fn take_shutdown_reply(&self) -> Option<Reply<CloseReport, ControlError>> {
        self.shutdown_reply.borrow_mut().take()
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> ShardState<P, L> {
    /// Serves what waits in the mailbox, until `ShardLimits::run_requests` or `run_bytes` are
    /// reached.
    pub(crate) fn drain(self: &Rc<Self>) -> DrainStats {
        self.endpoint.handle.wake_queue.wake_queued();
        let mut drained = DrainStats::default();
        while let Some(request) = self.next_request(&mut drained) {
            if let Some(sampled_start) = request.sampled_start() {
                self.reporter.report_latency(Took::Crossing, sampled_start);
            }
            self.serve(request);
        }
        self.long_polls.check_missed_cancellations(&self.endpoint.handle.has_missed_cancellation);
        if drained.requests > 0 {
            self.drain_count.set(self.drain_count.get() + 1);
            self.endpoint.handle.appends.budget().waiters.wake_first();
        }
        drained
    }

    /// The next request of a run that has taken `drained` so far.
    fn next_request(&self, drained: &mut DrainStats) -> Option<Request> {
        let limits = &self.endpoint.limits;
        let is_over = drained.requests >= limits.run_requests.max(1)
            || drained.bytes >= limits.run_bytes.max(1);
        let request = if is_over { None } else { self.endpoint.inbox.pop() }?;
        drained.requests += 1;
        drained.bytes += request.batch_len();
        Some(request)
    }

    /// Serves one request: hands it over, or begins a task for it.
    pub(crate) fn serve(self: &Rc<Self>, request: Request) {
        self.request_count.set(self.request_count.get() + 1);
        match request {
            Request::PartitionOp(id, epoch, op)
                if self.retired_ids.borrow().is_retired_since(id, epoch) =>
            {
                op.refuse(Unavailable::UnknownPartition(id));
            }
            Request::PartitionOp(partition, _, op) => self.dispatch(partition, op),
            Request::Retire(id, epoch) => self.retired_ids.borrow_mut().insert(id, epoch),
            Request::Open(opening) => self.open(*opening),
            Request::Close { partition, reply } => self.close(partition, reply),
            Request::Reopen { partition, reply } => self.reopen(partition, reply),
            Request::Stats { include_partitions, reply } => {
                self.serve_stats(include_partitions, reply)
            }
            Request::Usage { scope, reply } => self.serve_usage(scope, reply),
            Request::KnownUsage { reply } => self.serve_known_usage(reply),
            Request::Journal(request) => self.serve_journal(*request),
            Request::Defer(deferral, reply) => {
                self.deferred.defer(deferral.0, deferral.1);
                reply.send(Ok(()));
            }
            Request::ListRequestedPartitions(reply) => reply.send(Ok(self.deferred.requested())),
            Request::EndDeferral(partition) => self.end_deferral(partition),
            Request::PollCancelled(slot) => self.long_polls.wake_cancelled(slot),
            Request::CloseAll { reply } => {
                self.endpoint.handle.refuse_new_calls();
                // Two that crossed: the later one is dropped, which answers `Closed`.
                self.shutdown_reply.borrow_mut().get_or_insert(reply);
            }
        }
    }

    /// Hands what a partition is asked to it, if it is open.
    pub(crate) fn dispatch(self: &Rc<Self>, id: PartitionId, op: PartitionOp) {
        let Some(op) = self.deferred.queue_if_deferred(id, op) else { return };
        let routed = self.partitions.borrow_mut().route(id, op);
        let (partition, op) = match routed {
            RouteResult::Ready(partition, op) => (partition, op),
            RouteResult::Refused(op, why) => {
                op.refuse(why);
                return;
            }
            RouteResult::Queued => return,
        };
        let done = match op {
            // A panic drops the reply, which answers `Closed`: stored or not, who knows.
            PartitionOp::Append { batch, ack, sampled_start, reply } => catch_panic(|| {
                let reply = AppendReply { reply, ack, timer: self.reporter.timer(sampled_start) };
                partition.append(batch, ack, reply);
            }),
            // Takes its place behind the appends that came before, here and now.
            PartitionOp::Flush { ack, reply } => catch_panic(|| partition.flush(ack))
                .map(|flushed| self.spawn_flush(id, flushed, reply)),
            PartitionOp::Poll { query, reader, sampled_start, reply } => {
                self.poll(id, partition, query, reader, self.reporter.timer(sampled_start), reply);
                Ok(())
            }
            PartitionOp::StoreOffset { consumer, offset, ack, reply } => {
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
            PartitionOp::Trim { up_to, reply } => catch_panic(|| partition.trim(up_to))
                .map(|trimmed| self.spawn_control_op(id, trimmed, ControlError::Trim, reply)),
            PartitionOp::SetStart { start, reply } => catch_panic(|| {
                partition.set_start(start);
                reply.send(Ok(partition.bounds()));
            }),
            PartitionOp::PlanStart { deletion, reply } => {
                let rule = self.retention_rules.rule(id);
                let planned = async move { Ok(partition.plan_start(rule, deletion).await) };
                self.spawn_control_op(id, planned, ControlError::Trim, reply);
                Ok(())
            }
            PartitionOp::RetentionHolders { count, reply } => {
                let holders = async move { Ok(partition.holders(count).await) };
                self.spawn_control_op(id, holders, ControlError::Trim, reply);
                Ok(())
            }
            PartitionOp::SetVisible { end, reply } => catch_panic(|| {
                partition.set_visible(end);
                reply.send(Ok(partition.bounds()));
            }),
            PartitionOp::ChangeLog { change, reply } => {
                self.change_log(id, partition, change, reply);
                Ok(())
            }
            PartitionOp::Snapshot { reply } => catch_panic(|| partition.snapshot()).map(|taken| {
                let taken = async move { taken.await.map(Box::new) };
                self.spawn_control_op(id, taken, ControlError::Log, reply);
            }),
            PartitionOp::Losses { query, reply } => {
                self.spawn_control_op(
                    id,
                    async move { partition.losses(query).await },
                    ControlError::Log,
                    reply,
                );
                Ok(())
            }
            PartitionOp::Scrub { offset, bytes_per_second, reply } => {
                let scrubbed = async move { partition.scrub(offset, bytes_per_second).await };
                self.spawn_control_op(id, scrubbed, ControlError::Log, reply);
                Ok(())
            }
            PartitionOp::SetRepairSource { source, reply } => catch_panic(|| {
                partition.set_repair_source(source);
                reply.send(Ok(partition.bounds()));
            }),
            PartitionOp::SetTopicSettings(follow) => {
                catch_panic(|| partition.keep_groups(&follow.groups, follow.next_group))
                    .map(|()| self.set_retention(id, follow.retention))
            }
            PartitionOp::SetPolicy(policy) => catch_panic(|| partition.set_policy(policy)),
            PartitionOp::Watermarks { reply } => {
                catch_panic(|| partition.watermarks()).map(|marks| reply.send(Ok(marks)))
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
        reply: Reply<(), AppendError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match catch_panic_async(flushed).await {
                Ok(result) => result.map_err(AppendError::from),
                Err(message) => {
                    Err(AppendError::PartitionFailed(state.fail_partition(id, message)))
                }
            });
        });
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> PollMailbox for Rc<ShardState<P, L>> {
    fn poll_mailbox(&self) {
        self.endpoint.handle.wake_queue.wake_queued();
        // A loop that does not rest has its turn soon, and looks itself.
        if self.endpoint.inbox.is_empty() || self.idle_waker.borrow().is_none() {
            return;
        }
        // Served here and now: behind all other tasks the loop would come late. One run only, what
        // is more is the loop's.
        self.inline_polls.reset_inline_bytes();
        let is_long = self.drain().bytes >= self.endpoint.limits.run_bytes;
        if is_long || !self.endpoint.inbox.is_empty() {
            let idle_waker = self.idle_waker.take();
            idle_waker.into_iter().for_each(wake);
        }
    }
}

/// Code on the shard: own partitions directly, others through their mailbox.
impl<P: Platform, L: Lend<BytesOf<P>>> Route for Rc<ShardState<P, L>> {
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<(Request, Unavailable)> {
        if self.is_direct(to) {
            self.serve(request);
            return None;
        }
        MailboxRoute.deliver(to, request)
    }

    fn is_full(&self, to: &ShardHandle, reserved: usize) -> bool {
        !self.is_direct(to) && MailboxRoute.is_full(to, reserved)
    }

    fn is_direct(&self, to: &ShardHandle) -> bool {
        to.index == self.index()
    }
}
