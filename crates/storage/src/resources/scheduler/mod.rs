//! The I/O scheduler. All shards together keep only as much I/O in flight on a device as it
//! completes in a few milliseconds. Other requests wait here, where shards and classes get fair
//! shares, a queued read holds no buffer, and a queued write can still grow.
//!
//! | file | contents |
//! | --- | --- |
//! | `class`, `request` | the I/O classes, their weights and counters; the cost of a request |
//! | `estimate` | estimates a device's budget and limits |
//! | `allowance` | the parts of the budget that shards use without a lock |
//! | `device` | divides the budget between shards, and stops counting hung requests |
//! | `lease` | one shard's part of the budget |
//! | `queue` | picks a shard's next request |
//! | `writer` | a partition's segment writes, and backpressure on buffered appends |
//! | `pacing`, `flushes` | when buffered data is written, and when it is synced |
//! | `unsynced`, `sync_timer`, `sync_groups` | the age of unsynced batches, and the syncs that bound it |
//! | `file` | a file whose reads and writes are scheduled |

mod allowance;
mod class;
mod device;
mod estimate;
mod file;
mod flushes;
mod lease;
mod pacing;
mod queue;
mod request;
mod sync_groups;
mod sync_timer;
#[cfg(test)]
mod tests;
mod unsynced;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};

pub(crate) use self::file::{ScheduledFile, close_if_last_reference};
pub use class::{IoClass, IoQueueStats};
pub use device::Devices;
pub(crate) use estimate::DeviceCapacity;
pub(crate) use request::{IoKind, IoRequest, Urgency};
pub(crate) use unsynced::{InFlightSyncGuard, SyncableLog, UnsyncedAgeTracker};
pub(crate) use writer::{ScheduledWriter, WriterState};

use self::lease::{BudgetLease, StartedRequest};
use self::pacing::BackgroundWritePacer;
use self::queue::FairQueue;
use self::sync_timer::SyncTimer;
use self::writer::{BufferedWriteTotals, WriterPermission};
use super::Shared;
use crate::signal::Promise;

/// The minimum size of a sequential request. With smaller requests, a device with a low IOPS limit
/// would lose bandwidth.
const SEQUENTIAL_REQUEST_BYTES_MIN: usize = 512 << 10;

/// One shard's scheduler for one device.
pub(super) struct Scheduler<P: Platform> {
    queue: RefCell<FairQueue<Waiter<P>>>,
    buffered_write_totals: Rc<BufferedWriteTotals>,
    /// Partitions whose next append must wait until less data is buffered.
    throttled_writers: RefCell<VecDeque<Weak<dyn ScheduledWriter>>>,
    is_dispatch_task_running: Cell<bool>,
    pacing: BackgroundWritePacer,
    sync_timer: SyncTimer,
    /// The event-loop iteration in which the last segment write started. The next field is the same
    /// for reads.
    event_loop_iteration_of_last_write: Cell<Option<u64>>,
    event_loop_iteration_of_last_read: Cell<Option<u64>>,
}

enum Waiter<P: Platform> {
    Task(Promise<InFlightIoGuard<P>>),
    /// A weak reference avoids a cycle, because the partition holds the shard's state.
    Writer(Weak<dyn ScheduledWriter>),
}

impl<P: Platform> Waiter<P> {
    /// The current length of a partition's next write.
    fn current_write_len(&self) -> Option<usize> {
        let Waiter::Writer(writer) = self else { return None };
        writer.upgrade().map(|writer| writer.state().next_write_bytes.get())
    }
}

impl<P: Platform> Scheduler<P> {
    pub(super) fn new(devices: &Devices, device: u64, write_bytes_max: usize) -> Rc<Self> {
        Rc::new(Scheduler {
            queue: RefCell::new(FairQueue::new(
                BudgetLease::new(devices.get_or_create(device)),
                write_bytes_max,
            )),
            buffered_write_totals: Rc::default(),
            throttled_writers: RefCell::default(),
            is_dispatch_task_running: Cell::new(false),
            pacing: BackgroundWritePacer::default(),
            sync_timer: SyncTimer::default(),
            event_loop_iteration_of_last_write: Cell::new(None),
            event_loop_iteration_of_last_read: Cell::new(None),
        })
    }
}

/// Represents a request in flight. If it is dropped without [`InFlightIoGuard::complete`], as in a
/// panic, it starts no queued requests. The next completion or periodic hang check starts them
/// instead.
pub(crate) struct InFlightIoGuard<P: Platform> {
    shared: Shared<P>,
    started: Option<StartedRequest>,
}

impl<P: Platform> InFlightIoGuard<P> {
    /// Reports the request as completed, and starts the next queued requests.
    pub(crate) fn complete(mut self) {
        let now_us = self.shared.monotonic_us();
        if let Some(started) = &self.started {
            self.shared.record_completed_request(started.request);
        }
        self.record_request_end(Some(now_us));
        self.shared.dispatch_queued_requests(now_us);
    }

    fn record_request_end(&mut self, now_us: Option<u64>) {
        if let Some(started) = self.started.take() {
            self.shared.scheduler.queue.borrow_mut().record_request_end(&started, now_us);
        }
    }
}

impl<P: Platform> Drop for InFlightIoGuard<P> {
    fn drop(&mut self) {
        self.record_request_end(None);
    }
}

impl<P: Platform> Shared<P> {
    /// Returns this handle with its I/O scheduled on `device`. See [`corelog_io::File::device`].
    pub(crate) fn with_scheduler_for_device(mut self, device: u64) -> Self {
        let new = || Scheduler::new(&self.inner.devices, device, self.inner.limits.flying_bytes);
        self.scheduler = Rc::clone(
            self.inner.schedulers_by_device.borrow_mut().entry(device).or_insert_with(new),
        );
        self
    }

    /// The scheduler's counters by class, summed over all devices.
    pub fn io_queues(&self) -> Vec<(IoClass, IoQueueStats)> {
        let mut sums =
            class::CLASS_NAMES_AND_WEIGHTS.map(|row| (row.0, IoQueueStats::default())).to_vec();
        for scheduler in self.inner.schedulers_by_device.borrow().values() {
            scheduler.queue.borrow().add_stats_to(&mut sums, self.monotonic_us());
        }
        sums
    }

    /// Bytes of segment writes in flight.
    pub fn bytes_in_flight(&self) -> usize {
        self.inner
            .schedulers_by_device
            .borrow()
            .values()
            .map(|scheduler| scheduler.queue.borrow().in_flight_segment_write_bytes)
            .sum()
    }

    pub(crate) fn device_capacity_per_shard(&self) -> DeviceCapacity {
        self.scheduler.queue.borrow().lease.capacity_per_shard()
    }

    /// The total request cost (bytes plus a fixed amount per request) that the device completes in
    /// about 5 ms.
    fn single_shard_io_budget(&self) -> usize {
        self.scheduler.queue.borrow().lease.estimate.budget_if_single_shard
    }

    /// This shard's share of `single_shard_io_budget`, which is divided equally among the active
    /// shards.
    fn io_budget_per_shard(&self) -> usize {
        self.single_shard_io_budget() / self.scheduler.queue.borrow().lease.estimate.active_shards
    }

    fn monotonic_us(&self) -> u64 {
        self.platform().clock().monotonic_us()
    }

    /// The size of the largest sequential request that does not delay other requests for long. It
    /// is a power of two.
    pub(crate) fn max_request_bytes(&self) -> usize {
        match self.single_shard_io_budget() {
            estimate::IN_FLIGHT_BUDGET_INITIAL.. => 1 << 30,
            budget => 1 << (budget / 2).max(SEQUENTIAL_REQUEST_BYTES_MIN).ilog2(),
        }
    }

    /// Like `max_request_bytes`, but also within the current limit on reads in flight.
    pub(crate) fn max_read_bytes(&self) -> usize {
        let limit = self.scheduler.queue.borrow().in_flight_read_bytes_limit(self.monotonic_us());
        self.max_request_bytes().min(1 << limit.ilog2())
    }

    /// True if enough reads wait to keep the device busy without reading further ahead.
    pub(crate) fn is_read_queue_saturated(&self) -> bool {
        let queue = self.scheduler.queue.borrow();
        queue.queued_poll_read_bytes
            >= self
                .single_shard_io_budget()
                .min(queue.in_flight_read_bytes_limit(self.monotonic_us()))
    }

    /// Queues a request immediately, without waiting for the future to be polled.
    pub(super) fn request_io_admission(
        &self,
        request: IoRequest,
        urgency: Urgency,
    ) -> impl Future<Output = Option<InFlightIoGuard<P>>> + use<P> {
        let now_us = self.monotonic_us();
        let admitted = if self.scheduler.queue.borrow_mut().try_admit(request, now_us) {
            Ok(self.start_request(request, request.queue_lane(), now_us))
        } else {
            let (promise, ticket) = Promise::new();
            self.enqueue(request, urgency, Waiter::Task(promise));
            Err(ticket)
        };
        async move {
            match admitted {
                Ok(ticket) => Some(ticket),
                Err(ticket) => ticket.await,
            }
        }
    }

    /// Waits until the scheduler admits `request`, and then runs `io`.
    pub(crate) async fn run_scheduled_io<T>(
        &self,
        request: IoRequest,
        io: impl AsyncFnOnce() -> T,
    ) -> T {
        let ticket = self.request_io_admission(request, Urgency::Normal).await;
        let result = io().await;
        ticket.into_iter().for_each(InFlightIoGuard::complete);
        result
    }

    /// Waits until the most recently started reads have been submitted to the kernel. Call it
    /// before verifying a window, or the device would be idle during the verification.
    pub(crate) async fn wait_for_read_submission(&self) {
        if self.scheduler.event_loop_iteration_of_last_read.get()
            == Some(self.platform().spawn().turns())
        {
            self.platform().spawn().turn_to_io().await;
        }
    }

    fn start_request(&self, request: IoRequest, lane: usize, now_us: u64) -> InFlightIoGuard<P> {
        let scheduler = &self.scheduler;
        if request.kind == IoKind::Read {
            scheduler.event_loop_iteration_of_last_read.set(Some(self.platform().spawn().turns()));
        }
        InFlightIoGuard {
            shared: self.clone(),
            started: Some(scheduler.queue.borrow_mut().record_request_start(request, lane, now_us)),
        }
    }

    fn enqueue(&self, request: IoRequest, urgency: Urgency, waiter: Waiter<P>) {
        let scheduler = &self.scheduler;
        scheduler.queue.borrow_mut().push(request, urgency, waiter, self.monotonic_us());
        if !scheduler.is_dispatch_task_running.replace(true) {
            self.platform().spawn().spawn(self.clone().run_dispatch_task());
        }
    }

    fn dispatch_queued_requests(&self, now_us: u64) {
        loop {
            let next = self
                .scheduler
                .queue
                .borrow_mut()
                .pop_if_admitted(now_us, Waiter::current_write_len);
            match next {
                Some((request, Waiter::Task(promise))) => {
                    promise.resolve(self.start_request(request, request.queue_lane(), now_us))
                }
                Some((request, Waiter::Writer(writer))) => writer::resume_with_permission(
                    &writer,
                    WriterPermission::WriteInQueueLane(request.queue_lane()),
                ),
                None if let Some(writer) = self.pop_resumable_writer() => {
                    writer::resume_with_permission(&writer, WriterPermission::Append)
                }
                None => return,
            }
        }
    }

    /// The background task that runs while requests are queued. It starts requests when I/O budget
    /// becomes available, and checks for hung requests. It also resumes throttled appends, which
    /// exist only while writes are queued.
    async fn run_dispatch_task(self) {
        let scheduler = &self.scheduler;
        while scheduler.is_dispatch_task_running.get() {
            let mut period = pin!(
                self.platform()
                    .clock()
                    .sleep(Duration::from_micros(device::HANG_CHECK_PERIOD_BOUNDS_US[0]))
            );
            poll_fn(|cx| {
                scheduler.queue.borrow_mut().lease.set_waker(Some(cx.waker()));
                self.dispatch_queued_requests(self.monotonic_us());
                period.as_mut().poll(cx)
            })
            .await;
            scheduler.queue.borrow_mut().check_for_hung_requests(self.monotonic_us());
            self.dispatch_queued_requests(self.monotonic_us());
            scheduler.is_dispatch_task_running.set(!scheduler.queue.borrow().is_empty());
        }
        scheduler.queue.borrow_mut().lease.set_waker(None);
    }
}
