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
use crate::panics::{caught, contained};
use crate::placement::PartitionId;
use crate::thread::ShardThread;
use crate::timing::{Observer, ShardNotice, Took, Watch};
use crate::transport::current::{self, Glance};
use crate::transport::payload::CloseReport;
use crate::transport::records::Lend;
use crate::transport::remote_wake::wake;
use crate::transport::reply::Reply;
use crate::transport::request::{AppendReply, Ask, Opening, Request};
use crate::transport::router::{ByMailbox, Handle, Route, Seat};
use crate::worker::deferred::Gates;
use crate::worker::epoch::Retired;
use crate::worker::partitions::{Partitions, Routed};
use crate::worker::polls::AtOnce;
use crate::worker::retention::Retentions;
use crate::worker::tasks::Tasks;
use crate::worker::waits::Waits;

pub(crate) type BytesOf<P> = <<P as Platform>::Disk as Disk>::Bytes;

/// A shard, on its thread. [`Shard::run`] is its life.
///
/// Dropped without having run to its end, all who wait for it are answered `Closed`; what was
/// appended and not written yet is then as after a crash.
pub struct Shard<P: Platform, L: Lend<BytesOf<P>>> {
    pub(crate) state: Rc<State<P, L>>,
}

pub(crate) struct State<P: Platform, L> {
    pub(crate) seat: Seat,
    pub(crate) shared: Shared<P>,
    pub(crate) lender: L,
    pub(crate) partitions: RefCell<Partitions<P>>,
    retired: RefCell<Retired>,
    pub(crate) gates: Gates,
    pub(crate) journal: OnceCell<Journal<P>>,
    pub(crate) tasks: Tasks,
    /// The loop's, while it waits for its mailbox.
    resting: RefCell<Option<Waker>>,
    /// Polls that wait for messages.
    pub(crate) waits: Rc<Waits>,
    pub(crate) at_once: AtOnce,
    /// Openings that wait for one of `limits.openings` places, and how many have one.
    pub(crate) openings: RefCell<VecDeque<Opening>>,
    pub(crate) opening: Cell<usize>,
    /// Set by the first request to close the shard.
    end: RefCell<Option<Reply<CloseReport, ControlError>>>,
    pub(crate) requests: Cell<u64>,
    pub(crate) runs: Cell<u64>,
    pub(crate) retentions: Retentions,
    /// A task is measuring sealed segments.
    pub(crate) is_measuring: Cell<bool>,
    pub(crate) watch: Watch,
}

/// What a run over the mailbox came to.
#[derive(Default)]
pub(crate) struct Drained {
    pub(crate) requests: usize,
    /// Bytes of appended batches.
    pub(crate) bytes: usize,
}

impl<P: Platform, L: Lend<BytesOf<P>>> Shard<P, L> {
    /// The shard of `seat`, on the calling thread. `limits` are what its partitions share.
    pub fn new(seat: Seat, platform: P, lender: L, limits: SharedLimits) -> Self {
        Self::with(seat, platform, lender, limits, None)
    }

    /// As [`Shard::new`], with somebody who is told what happens.
    pub fn observed(
        seat: Seat,
        platform: P,
        lender: L,
        limits: SharedLimits,
        observer: Rc<dyn Observer>,
    ) -> Self {
        Self::with(seat, platform, lender, limits, Some(observer))
    }

    fn with(
        seat: Seat,
        platform: P,
        lender: L,
        limits: SharedLimits,
        observer: Option<Rc<dyn Observer>>,
    ) -> Self {
        let state = State {
            watch: Watch::new(seat.handle.ticks, observer),
            shared: Shared::with_devices(platform, limits, seat.shards.devices.clone()),
            seat,
            lender,
            partitions: RefCell::new(Partitions::new()),
            retired: RefCell::default(),
            gates: Gates::default(),
            journal: OnceCell::new(),
            tasks: Tasks::default(),
            resting: RefCell::default(),
            waits: Rc::default(),
            at_once: AtOnce::default(),
            openings: RefCell::default(),
            opening: Cell::new(0),
            end: RefCell::default(),
            requests: Cell::new(0),
            runs: Cell::new(0),
            retentions: Retentions::default(),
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
        let entered = current::enter(&state.seat.handle.home, Rc::new(Rc::clone(state)));
        while !state.is_ending() {
            state.linger().await;
            state.rest().await;
            state.start_watchdog_if_due();
            state.at_once.begin_run();
            // Under load the mailbox is never empty: others get their turn between two runs. After
            // one that copied much the device may have run dry: it gets what is ready for it.
            if state.drain().bytes >= state.seat.limits.run_bytes {
                state.platform().spawn().turn_to_io().await;
            } else {
                state.yield_now().await;
            }
        }
        drop(entered);
        state.end().await;
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> Drop for Shard<P, L> {
    /// Contexts and tasks may keep the state alive; nobody waits for them.
    fn drop(&mut self) {
        self.state.seat.close();
    }
}

impl<P: Platform, L> State<P, L> {
    pub(crate) fn index(&self) -> usize {
        self.seat.handle.index
    }

    pub(crate) fn platform(&self) -> &P {
        self.shared.platform()
    }

    /// Ends when something has come in from other threads, or the shard is to end.
    async fn rest(&self) {
        let Handle { home, is_watchdog_due, .. } = &*self.seat.handle;
        let has_work = || !home.is_empty() || is_watchdog_due.load(Ordering::Relaxed);
        // A task that looks into the mailbox may have met the end: its push woke this loop, which
        // finds the mailbox empty.
        let mut ready = pin!(self.seat.inbox.ready_or(|| self.is_ending() || has_work()));
        poll_fn(|cx| {
            let ready = ready.as_mut().poll(cx);
            let mine = ready.is_pending().then(|| cx.waker().clone());
            let old = self.resting.replace(mine);
            drop(old);
            ready
        })
        .await;
    }

    fn start_watchdog_if_due(&self) {
        let Handle { watchdog, is_watchdog_due, .. } = &*self.seat.handle;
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
    pub(crate) fn fail(&self, id: PartitionId, message: Arc<str>) -> PartitionFailure {
        let failure = self.partitions.borrow_mut().fail(id, FailureReason::Panicked(message));
        self.watch.notice(id, &ShardNotice::Failed(&failure));
        failure
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.end.borrow().is_some()
    }

    pub(crate) fn take_end(&self) -> Option<Reply<CloseReport, ControlError>> {
        self.end.borrow_mut().take()
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> State<P, L> {
    /// Serves what waits in the mailbox, until `ShardLimits::run_requests` or `run_bytes` are
    /// reached.
    pub(crate) fn drain(self: &Rc<Self>) -> Drained {
        self.seat.handle.home.deliver();
        let mut drained = Drained::default();
        while let Some(request) = self.next_request(&mut drained) {
            if let Some(asked) = request.asked() {
                self.watch.took(Took::Crossing, asked);
            }
            self.serve(request);
        }
        self.waits.look(&self.seat.handle.missed);
        if drained.requests > 0 {
            self.runs.set(self.runs.get() + 1);
            self.seat.handle.appends.budget().waiters.wake_first();
        }
        drained
    }

    /// The next request of a run that has taken `drained` so far.
    fn next_request(&self, drained: &mut Drained) -> Option<Request> {
        let limits = &self.seat.limits;
        let is_over = drained.requests >= limits.run_requests.max(1)
            || drained.bytes >= limits.run_bytes.max(1);
        let request = if is_over { None } else { self.seat.inbox.pop() }?;
        drained.requests += 1;
        drained.bytes += request.batch_len();
        Some(request)
    }

    /// Serves one request: hands it over, or begins a task for it.
    pub(crate) fn serve(self: &Rc<Self>, request: Request) {
        self.requests.set(self.requests.get() + 1);
        match request {
            Request::Ask(id, epoch, ask) if self.retired.borrow().since(id, epoch) => {
                ask.refuse(Unavailable::UnknownPartition(id));
            }
            Request::Ask(partition, _, ask) => self.ask(partition, ask),
            Request::Retire(id, epoch) => self.retired.borrow_mut().insert(id, epoch),
            Request::Open(opening) => self.open(*opening),
            Request::Close { partition, reply } => self.close(partition, reply),
            Request::Reopen { partition, reply } => self.reopen(partition, reply),
            Request::Stats { partitions, reply } => self.stats(partitions, reply),
            Request::Figures { scope, reply } => self.figures(scope, reply),
            Request::KnownFigures { reply } => self.known_figures(reply),
            Request::Journal(request) => self.serve_journal(*request),
            Request::Defer(deferral, reply) => {
                self.gates.defer(deferral.0, deferral.1);
                reply.send(Ok(()));
            }
            Request::Wanted(reply) => reply.send(Ok(self.gates.wanted())),
            Request::Admit(partition) => self.admit(partition),
            Request::GaveUp(slot) => self.waits.gave_up(slot),
            Request::CloseAll { reply } => {
                self.seat.handle.stop_intake();
                // Two that crossed: the later one is dropped, which answers `Closed`.
                self.end.borrow_mut().get_or_insert(reply);
            }
        }
    }

    /// Hands what a partition is asked to it, if it is open.
    pub(crate) fn ask(self: &Rc<Self>, id: PartitionId, ask: Ask) {
        let Some(ask) = self.gates.pass(id, ask) else { return };
        let routed = self.partitions.borrow_mut().route(id, ask);
        let (partition, ask) = match routed {
            Routed::To(partition, ask) => (partition, ask),
            Routed::Refused(ask, why) => {
                ask.refuse(why);
                return;
            }
            Routed::Later => return,
        };
        let done = match ask {
            // A panic drops the reply, which answers `Closed`: stored or not, who knows.
            Ask::Append { batch, ack, asked, reply } => contained(|| {
                let reply = AppendReply { reply, ack, timed: self.watch.timed(asked) };
                partition.append(batch, ack, reply);
            }),
            // Takes its place behind the appends that came before, here and now.
            Ask::Flush { ack, reply } => {
                contained(|| partition.flush(ack)).map(|flushed| self.flush(id, flushed, reply))
            }
            Ask::Poll { query, reader, asked, reply } => {
                self.poll(id, partition, query, reader, self.watch.timed(asked), reply);
                Ok(())
            }
            Ask::StoreOffset { who, offset, ack, reply } => contained(|| match offset {
                Some(offset) => self.stored(id, partition.store_offset(who, offset, ack), reply),
                None => self.stored(id, partition.delete_offset(who, ack), reply),
            }),
            Ask::Offset { who, reply } => contained(|| partition.consumer_offset(who))
                .map(|stored| reply.send(stored.map_err(OffsetError::Storage))),
            Ask::Offsets { reply } => contained(|| partition.known_consumer_offsets())
                .map(|stored| reply.send(stored.map_err(OffsetError::Storage))),
            Ask::DeleteSegments { count, reply } => {
                let deleted = async move { partition.delete_segments(count).await };
                self.control(id, deleted, ControlError::Trim, reply);
                Ok(())
            }
            Ask::Trim { up_to, reply } => contained(|| partition.trim(up_to))
                .map(|trimmed| self.control(id, trimmed, ControlError::Trim, reply)),
            Ask::SetStart { start, reply } => contained(|| {
                partition.set_start(start);
                reply.send(Ok(partition.bounds()));
            }),
            Ask::PlanStart { deletion, reply } => {
                let rule = self.retentions.rule(id);
                let planned = async move { Ok(partition.plan_start(rule, deletion).await) };
                self.control(id, planned, ControlError::Trim, reply);
                Ok(())
            }
            Ask::Holders { count, reply } => {
                let holders = async move { Ok(partition.holders(count).await) };
                self.control(id, holders, ControlError::Trim, reply);
                Ok(())
            }
            Ask::SetVisible { end, reply } => contained(|| {
                partition.set_visible(end);
                reply.send(Ok(partition.bounds()));
            }),
            Ask::Cut { cut, reply } => {
                self.cut(id, partition, cut, reply);
                Ok(())
            }
            Ask::Snapshot { reply } => contained(|| partition.snapshot()).map(|taken| {
                let taken = async move { taken.await.map(Box::new) };
                self.control(id, taken, ControlError::Log, reply);
            }),
            Ask::Losses { query, reply } => {
                self.control(
                    id,
                    async move { partition.losses(query).await },
                    ControlError::Log,
                    reply,
                );
                Ok(())
            }
            Ask::Scrub { offset, bytes_per_second, reply } => {
                let scrubbed = async move { partition.scrub(offset, bytes_per_second).await };
                self.control(id, scrubbed, ControlError::Log, reply);
                Ok(())
            }
            Ask::SetRepairSource { source, reply } => contained(|| {
                partition.set_repair_source(source);
                reply.send(Ok(partition.bounds()));
            }),
            Ask::Follow(follow) => {
                contained(|| partition.keep_groups(&follow.groups, follow.next_group))
                    .map(|()| self.set_retention(id, follow.retention))
            }
            Ask::Policy(policy) => contained(|| partition.set_policy(policy)),
            Ask::Watermarks { reply } => {
                contained(|| partition.watermarks()).map(|marks| reply.send(Ok(marks)))
            }
        };
        if let Err(message) = done {
            self.fail(id, message);
        }
    }

    fn flush(
        self: &Rc<Self>,
        id: PartitionId,
        flushed: impl Future<Output = Result<(), corelog_storage::AppendError>> + 'static,
        reply: Reply<(), AppendError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            reply.send(match caught(flushed).await {
                Ok(result) => result.map_err(AppendError::from),
                Err(message) => Err(AppendError::PartitionFailed(state.fail(id, message))),
            });
        });
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> Glance for Rc<State<P, L>> {
    fn glance(&self) {
        self.seat.handle.home.deliver();
        // A loop that does not rest has its turn soon, and looks itself.
        if self.seat.inbox.is_empty() || self.resting.borrow().is_none() {
            return;
        }
        // Served here and now: behind all other tasks the loop would come late. One run only, what
        // is more is the loop's.
        self.at_once.begin_run();
        let is_long = self.drain().bytes >= self.seat.limits.run_bytes;
        if is_long || !self.seat.inbox.is_empty() {
            let resting = self.resting.take();
            resting.into_iter().for_each(wake);
        }
    }
}

/// Code on the shard: own partitions directly, others through their mailbox.
impl<P: Platform, L: Lend<BytesOf<P>>> Route for Rc<State<P, L>> {
    fn deliver(&self, to: &Handle, request: Request) -> Option<(Request, Unavailable)> {
        if self.is_direct(to) {
            self.serve(request);
            return None;
        }
        ByMailbox.deliver(to, request)
    }

    fn is_full(&self, to: &Handle, reserved: usize) -> bool {
        !self.is_direct(to) && ByMailbox.is_full(to, reserved)
    }

    fn is_direct(&self, to: &Handle) -> bool {
        to.index == self.index()
    }
}
