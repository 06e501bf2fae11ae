//! All shards as other threads see them: where to push, and the tables their answers come from.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use corelog_storage::{
    Figures, LogConfig, OpenReport, Place, Policy, Scratch, Trimmed, Watermarks,
};

use crate::error::{AppendError, ControlError, OffsetError, PollError, Unavailable};
use crate::limits::ShardLimits;
use crate::placement::PartitionId;
use crate::timing::{SampledStart, Ticks, sampled_start};
use crate::transport::client_budget::ClientBudget;
use crate::transport::control_types::{CloseReport, Scope, ShardStats};
use crate::transport::mailbox::{Receiver, SendError, Sender, mailbox};
use crate::transport::records::Records;
use crate::transport::remote_wake::RemoteWakeQueue;
use crate::transport::reply::{Call, CancelCallback, Reply, ReplyTable};
use crate::transport::request::{Follow, OpenRequest, PartitionOp, Request};
use crate::transport::watchdog::Watchdog;

/// Requests in flight for which there is no limit of their own: openings, flushes and the like.
const CONTROL_REQUESTS_IN_FLIGHT: usize = 1024;
/// Questions for statistics in flight: an answer is long where there are many partitions.
const STATS_IN_FLIGHT: usize = 16;

/// The shards of one engine, from outside: makes clients, opens and closes partitions, and answers
/// for shards that died. Clone + Send + Sync; clones are the same shards.
#[derive(Clone)]
pub struct Shards {
    handles: Arc<[Arc<ShardHandle>]>,
    /// Counts deletions; see `worker/epoch.rs`.
    epoch: Arc<AtomicU64>,
    pub(crate) devices: corelog_storage::Devices,
}

/// One shard's side of [`Shards`], to be moved into the shard's thread and made a
/// [`crate::Shard`] there. Dropped instead, its shard is closed.
pub struct Seat {
    pub(crate) inbox: Receiver<Request>,
    pub(crate) handle: Arc<ShardHandle>,
    pub(crate) limits: ShardLimits,
    pub(crate) shards: Shards,
}

/// One shard, from outside.
pub(crate) struct ShardHandle {
    pub(crate) index: usize,
    pub(crate) ticks: Option<Ticks>,
    /// Requests that found the mailbox full.
    mailbox_full_count: AtomicU64,
    mailbox: Sender<Request>,
    /// Where its own tasks are woken.
    pub(crate) wake_queue: Arc<RemoteWakeQueue>,
    /// For the batches on their way to it.
    pub(crate) scratch: Scratch,
    pub(crate) appends: Arc<ReplyTable<corelog_storage::Appended, AppendError>>,
    /// Watches the sends that wait for capacity.
    pub(crate) watchdog: Arc<Watchdog>,
    /// Asks the shard to run the watchdog.
    pub(crate) is_watchdog_due: Arc<AtomicBool>,
    pub(crate) polls: Arc<ReplyTable<Records, PollError>>,
    /// Somebody gave up a poll that waits, and the mailbox had no room to say so.
    pub(crate) has_missed_cancellation: Arc<AtomicBool>,
    pub(crate) flushes: Arc<ReplyTable<(), AppendError>>,
    pub(crate) watermarks: Arc<ReplyTable<Watermarks, PollError>>,
    pub(crate) offset_stores: Arc<ReplyTable<(), OffsetError>>,
    pub(crate) offset_reads: Arc<ReplyTable<Option<u64>, OffsetError>>,
    pub(crate) start_plans: Arc<ReplyTable<Option<corelog_storage::PlannedStart>, ControlError>>,
    pub(crate) retention_holders:
        Arc<ReplyTable<Vec<corelog_storage::RetentionHold>, ControlError>>,
    pub(crate) losses: Arc<ReplyTable<Vec<corelog_storage::LostRange>, ControlError>>,
    pub(crate) scrubs: Arc<ReplyTable<corelog_storage::Scrubbed, ControlError>>,
    pub(crate) trims: Arc<ReplyTable<Trimmed, ControlError>>,
    pub(crate) log_bounds: Arc<ReplyTable<corelog_storage::LogBounds, ControlError>>,
    pub(crate) all_offsets: Arc<ReplyTable<Vec<(corelog_storage::ConsumerKey, u64)>, OffsetError>>,
    pub(crate) snapshots: Arc<ReplyTable<Box<corelog_storage::Snapshot>, ControlError>>,
    opens: Arc<ReplyTable<OpenReport, ControlError>>,
    pub(super) closes: Arc<ReplyTable<(), ControlError>>,
    pub(super) journals: Arc<ReplyTable<corelog_storage::Recovered, ControlError>>,
    pub(super) requested_partitions: Arc<ReplyTable<Vec<PartitionId>, ControlError>>,
    stats: Arc<ReplyTable<ShardStats, ControlError>>,
    usage: Arc<ReplyTable<Vec<(PartitionId, Figures)>, ControlError>>,
    shutdowns: Arc<ReplyTable<CloseReport, ControlError>>,
}

impl Shards {
    /// `count` shards (at least one) that take in what `limits` allow, each, and their seats in
    /// order.
    pub fn new(count: usize, limits: &ShardLimits) -> (Shards, Vec<Seat>) {
        Self::with_clock(count, limits, None)
    }

    /// As [`Shards::new`], and requests are timed by `ticks`.
    pub fn timed(count: usize, limits: &ShardLimits, ticks: Ticks) -> (Shards, Vec<Seat>) {
        Self::with_clock(count, limits, Some(ticks))
    }

    fn with_clock(count: usize, limits: &ShardLimits, ticks: Option<Ticks>) -> (Shards, Vec<Seat>) {
        let (handles, inboxes): (Vec<_>, Vec<_>) =
            (0..count.max(1)).map(|index| ShardHandle::new(index, limits, ticks)).unzip();
        let shards =
            Shards { handles: handles.into(), epoch: Arc::default(), devices: Default::default() };
        let seats = inboxes
            .into_iter()
            .zip(shards.handles.iter())
            .map(|(inbox, handle)| Seat {
                inbox,
                handle: Arc::clone(handle),
                limits: limits.clone(),
                shards: shards.clone(),
            })
            .collect();
        (shards, seats)
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.handles.len()
    }

    /// The number of the shard that owns `partition`.
    pub fn owner(&self, partition: PartitionId) -> usize {
        partition.owner(self.count())
    }

    /// Opens a partition on the shard that owns it: recovers what is in `place`, or creates it.
    /// Where that fails the shard remembers why and answers so until an opening succeeds.
    pub fn open(
        &self,
        partition: PartitionId,
        place: Place,
        config: LogConfig,
    ) -> Call<OpenReport, ControlError> {
        self.open_as(partition, place, config, false)
    }

    /// As [`Shards::open`], or with `is_lost` as [`corelog_storage::Partition::open_lost`].
    pub fn open_as(
        &self,
        partition: PartitionId,
        location: Place,
        config: LogConfig,
        is_lost: bool,
    ) -> Call<OpenReport, ControlError> {
        let handle = self.owner_of(partition);
        handle.call(&handle.opens, None, &MailboxRoute, |reply| {
            Request::Open(Box::new(OpenRequest { partition, location, config, is_lost, reply }))
        })
    }

    /// Closes a partition: everything appended before becomes durable, its files are cut to their
    /// exact length. Afterwards it is unknown.
    pub fn close(&self, partition: PartitionId) -> Call<(), ControlError> {
        let handle = self.owner_of(partition);
        handle
            .call(&handle.closes, None, &MailboxRoute, |reply| Request::Close { partition, reply })
    }

    /// Recovers in place a partition that is open and has had a fault
    /// ([`corelog_storage::Partition::reopen`]); it takes appends afterwards. Polls are served until
    /// the old life's I/O has ended; what is asked from then on waits for the end of the recovery.
    /// Where that fails the shard remembers why and answers so until an opening succeeds.
    pub fn reopen(&self, partition: PartitionId) -> Call<OpenReport, ControlError> {
        let handle = self.owner_of(partition);
        handle
            .call(&handle.opens, None, &MailboxRoute, |reply| Request::Reopen { partition, reply })
    }

    /// Tells a partition what it has to know of its topic. Behind an opening that is on its way it
    /// counts from the end of that; after a reopening it has to be told again.
    ///
    /// # Errors
    /// `Busy` where the mailbox is full: tell it again. A partition that is not served forgets it.
    pub fn follow(&self, partition: PartitionId, follow: Follow) -> Result<(), Unavailable> {
        self.notify(
            partition,
            Request::PartitionOp(partition, self.epoch(), PartitionOp::SetTopicSettings(follow)),
        )
    }

    /// Sets a partition's policy.
    ///
    /// # Errors
    /// As [`Shards::follow`].
    pub fn set_policy(&self, partition: PartitionId, policy: Policy) -> Result<(), Unavailable> {
        self.notify(
            partition,
            Request::PartitionOp(partition, self.epoch(), PartitionOp::SetPolicy(policy)),
        )
    }

    /// Declares `partition` deleted: producers, pinned clients and requests that predate this call
    /// never reach a partition that is opened under the same id later.
    ///
    /// # Errors
    /// `Busy` if the mailbox is full: call again.
    pub fn retire(&self, partition: PartitionId) -> Result<(), Unavailable> {
        let epoch = self.epoch.fetch_add(1, Ordering::AcqRel) + 1;
        self.notify(partition, Request::Retire(partition, epoch))
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(super) fn notify(
        &self,
        partition: PartitionId,
        request: Request,
    ) -> Result<(), Unavailable> {
        match MailboxRoute.deliver(self.owner_of(partition), request) {
            None => Ok(()),
            Some((_, why)) => Err(why),
        }
    }

    /// Counters of shard `index` and of each of its partitions. The shard does it in slices, beside
    /// everything else; the partitions are not of one moment.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn stats(&self, index: usize) -> Call<ShardStats, ControlError> {
        self.request_stats(index, true)
    }

    /// As [`Shards::stats`] without the partitions: as cheap with ten thousand as with one.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn totals(&self, index: usize) -> Call<ShardStats, ControlError> {
        self.request_stats(index, false)
    }

    fn request_stats(
        &self,
        index: usize,
        include_partitions: bool,
    ) -> Call<ShardStats, ControlError> {
        let handle = &self.handles[index];
        let request = |reply| Request::Stats { include_partitions, reply };
        handle.call(&handle.stats, None, &MailboxRoute, request)
    }

    /// What the open partitions of `scope` hold that shard `index` owns, by id. Those that are not
    /// open are not in the answer; deferred ones are opened for it unless they are empty.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn figures(
        &self,
        index: usize,
        scope: Scope,
    ) -> Call<Vec<(PartitionId, Figures)>, ControlError> {
        let handle = &self.handles[index];
        handle.call(&handle.usage, None, &MailboxRoute, |reply| Request::Usage { scope, reply })
    }

    /// As [`Self::figures`] for all partitions of the shard, in bounded time. It omits deferred partitions
    /// that are not empty, and measures segments in the background.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn known_figures(&self, index: usize) -> Call<Vec<(PartitionId, Figures)>, ControlError> {
        let handle = &self.handles[index];
        handle.call(&handle.usage, None, &MailboxRoute, |reply| Request::KnownUsage { reply })
    }

    /// Closes shard `index`: it serves what came in before this call, takes nothing more, closes
    /// every partition and ends. The call answers when all of that is done.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn close_all(&self, index: usize) -> Call<CloseReport, ControlError> {
        let handle = &self.handles[index];
        handle.call(&handle.shutdowns, None, &MailboxRoute, |reply| Request::CloseAll { reply })
    }

    /// Answers `Closed` to everyone who waits for shard `index`, now and for ever. For whoever
    /// watches over the shard's thread, when it ended or its executor had to be leaked. Callable
    /// from any thread, any number of times.
    ///
    /// # Panics
    /// When there is no such shard.
    pub fn fail_all(&self, index: usize) {
        self.handles[index].fail_all();
    }

    pub(super) fn handle(&self, index: usize) -> &ShardHandle {
        &self.handles[index]
    }

    pub(crate) fn owner_of(&self, partition: PartitionId) -> &Arc<ShardHandle> {
        &self.handles[self.owner(partition)]
    }
}

/// How a request gets to its shard.
pub(crate) trait Route {
    /// Delivers `request`; where that cannot be it comes back with the reason.
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<(Request, Unavailable)>;

    /// True if the mailbox has no room beyond `reserved` requests. This saves the work before a refused delivery.
    fn is_full(&self, to: &ShardHandle, reserved: usize) -> bool;

    /// True if requests to this shard bypass its mailbox.
    fn is_direct(&self, _to: &ShardHandle) -> bool {
        false
    }

    /// The epoch that requests on this route are pinned to.
    fn epoch(&self) -> Option<u64> {
        None
    }

    /// The longest batch that polls on this route take, in bytes.
    fn batch_max(&self) -> u32 {
        u32::MAX
    }
}

/// From any thread: through the mailbox.
pub(crate) struct MailboxRoute;

impl Route for MailboxRoute {
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<(Request, Unavailable)> {
        match to.mailbox.try_send(request) {
            Ok(()) => None,
            Err(SendError::Full(request)) => {
                to.mailbox_full_count.fetch_add(1, Ordering::Relaxed);
                Some((request, Unavailable::Busy))
            }
            Err(SendError::Closed(request)) => Some((request, Unavailable::Closed)),
        }
    }

    fn is_full(&self, to: &ShardHandle, reserved: usize) -> bool {
        let is_full =
            to.mailbox.is_full() || (reserved > 0 && to.mailbox.free_capacity() <= reserved);
        if is_full {
            to.mailbox_full_count.fetch_add(1, Ordering::Relaxed);
        }
        is_full
    }
}

impl Seat {
    /// Answers everyone `Closed` and drops what waits: batches hold memory, and the queue would
    /// keep them until the last client is gone.
    pub(crate) fn close(&self) {
        self.handle.fail_all();
        while self.inbox.pop().is_some() {}
    }
}

impl Drop for Seat {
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
        let cancel_callback = cancel_notifier(sender.clone(), Arc::clone(&has_missed_cancellation));
        let wake_queue = RemoteWakeQueue::new(limits.mailbox_requests, inbox.sleep_state());
        let is_watchdog_due = Arc::new(AtomicBool::new(false));
        let (is_due, sleep) = (Arc::clone(&is_watchdog_due), inbox.sleep_state());
        let watchdog = Watchdog::new(move |_| {
            is_due.store(true, Ordering::Relaxed);
            sleep.notify();
        });
        let handle = ShardHandle {
            index,
            wake_queue: Arc::new(wake_queue),
            ticks,
            mailbox_full_count: AtomicU64::new(0),
            mailbox: sender,
            scratch: Scratch::default(),
            appends: ReplyTable::new(limits.appends_in_flight, limits.append_bytes_in_flight),
            watchdog,
            is_watchdog_due,
            polls: ReplyTable::with_cancel_callback(
                limits.polls_in_flight,
                usize::MAX,
                Some(cancel_callback),
            ),
            has_missed_cancellation,
            flushes: control_reply_table(),
            watermarks: control_reply_table(),
            offset_stores: control_reply_table(),
            offset_reads: control_reply_table(),
            start_plans: control_reply_table(),
            retention_holders: control_reply_table(),
            losses: control_reply_table(),
            scrubs: control_reply_table(),
            trims: control_reply_table(),
            log_bounds: control_reply_table(),
            all_offsets: control_reply_table(),
            snapshots: control_reply_table(),
            opens: control_reply_table(),
            closes: control_reply_table(),
            journals: ReplyTable::new(STATS_IN_FLIGHT, usize::MAX),
            requested_partitions: ReplyTable::new(STATS_IN_FLIGHT, usize::MAX),
            stats: ReplyTable::new(STATS_IN_FLIGHT, usize::MAX),
            usage: control_reply_table(),
            shutdowns: control_reply_table(),
        };
        (Arc::new(handle), inbox)
    }

    /// The present, where the request that is made now is to be timed.
    pub(crate) fn sampled_start(&self) -> Option<SampledStart> {
        sampled_start(self.ticks)
    }

    /// Requests that found the mailbox full.
    pub(crate) fn mailbox_full_count(&self) -> u64 {
        self.mailbox_full_count.load(Ordering::Relaxed)
    }

    /// Requests in the mailbox.
    pub(crate) fn mailbox_len(&self) -> usize {
        self.mailbox.len()
    }

    /// Takes a slot of `replies` and delivers the request that `make` builds around it.
    pub(crate) fn call<V, E: From<Unavailable>>(
        &self,
        replies: &Arc<ReplyTable<V, E>>,
        client: Option<&Arc<ClientBudget>>,
        route: &impl Route,
        make: impl FnOnce(Reply<V, E>) -> Request,
    ) -> Call<V, E> {
        let client = client.map(|budget| (&**budget, self.index));
        match replies.try_permit(client, 0).and_then(|permit| replies.start_call(permit)) {
            Ok((call, reply)) => match route.deliver(self, make(reply)) {
                None => call,
                Some((request, why)) => {
                    drop(call);
                    request.refuse(why.clone());
                    Call::refused(why.into())
                }
            },
            Err(why) => Call::refused(why.into()),
        }
    }

    /// Refuses all calls from now on; what is on its way is still answered.
    pub(crate) fn refuse_new_calls(&self) {
        self.appends.close();
        self.watchdog.close();
        self.polls.close();
        self.flushes.close();
        self.watermarks.close();
        self.offset_stores.close();
        self.offset_reads.close();
        self.start_plans.close();
        self.retention_holders.close();
        self.losses.close();
        self.scrubs.close();
        self.trims.close();
        self.log_bounds.close();
        self.all_offsets.close();
        self.snapshots.close();
        self.opens.close();
        self.closes.close();
        self.journals.close();
        self.requested_partitions.close();
        self.stats.close();
        self.usage.close();
        self.shutdowns.close();
    }

    pub(crate) fn fail_all(&self) {
        self.wake_queue.close();
        self.appends.fail_all();
        self.watchdog.close();
        self.polls.fail_all();
        self.flushes.fail_all();
        self.watermarks.fail_all();
        self.offset_stores.fail_all();
        self.offset_reads.fail_all();
        self.start_plans.fail_all();
        self.retention_holders.fail_all();
        self.losses.fail_all();
        self.scrubs.fail_all();
        self.trims.fail_all();
        self.log_bounds.fail_all();
        self.all_offsets.fail_all();
        self.snapshots.fail_all();
        self.opens.fail_all();
        self.closes.fail_all();
        self.journals.fail_all();
        self.requested_partitions.fail_all();
        self.stats.fail_all();
        self.usage.fail_all();
        self.shutdowns.fail_all();
    }
}

/// Notifies the shard that a caller dropped a long poll. Sets `missed` if the mailbox is full.
fn cancel_notifier(mailbox: Sender<Request>, missed: Arc<AtomicBool>) -> CancelCallback {
    Box::new(move |slot| {
        if let Err(SendError::Full(_)) = mailbox.try_send(Request::PollCancelled(slot)) {
            missed.store(true, Ordering::Release);
        }
    })
}

fn control_reply_table<V, E: From<Unavailable>>() -> Arc<ReplyTable<V, E>> {
    ReplyTable::new(CONTROL_REQUESTS_IN_FLIGHT, usize::MAX)
}
