//! A shard's I/O scheduler. The device gets only what it completes in a few milliseconds. The rest waits
//! here, where classes share the device fairly, a read holds no buffer and a write can still grow.
//!
//! | file | contents |
//! | --- | --- |
//! | `class` | the classes, their weights and their counters |
//! | `device` | learns the budget and the device's limits |
//! | `queue` | picks the next request, and writes off hung ones |
//! | `writer` | a partition's segment writes, and backpressure on buffered appends |
//! | `file` | a file whose reads and writes are scheduled |

mod class;
mod device;
mod file;
mod queue;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};

pub use class::{IoClass, IoQueueStats};
pub(crate) use device::{Capacity, Transfer};
pub(crate) use writer::{Writer, WriterState};

use self::queue::{Queue, Request, Started};
use self::writer::{Buffered, Turn};
use super::Shared;
use crate::signal::Promise;

/// Requests that make no progress for one to two of these periods, while others wait, count as hung.
const TICK: Duration = Duration::from_millis(50);
/// Sequential requests are not made smaller than this, or a device with few IOPS would lose bandwidth.
const REQUEST_BYTES_MIN: usize = 512 << 10;

pub(super) struct Scheduler<P: Platform> {
    queue: RefCell<Queue<Waiter<P>>>,
    buffered: Rc<Buffered>,
    /// Partitions whose next append waits until less is buffered.
    held: RefCell<VecDeque<Weak<dyn Writer>>>,
    is_ticking: Cell<bool>,
    /// The thread's turn in which a segment write, and a read, last started.
    wrote_in: Cell<Option<u64>>,
    read_in: Cell<Option<u64>>,
}

enum Waiter<P: Platform> {
    Task(Promise<Ticket<P>>),
    /// Weak, because a partition holds the shard's state.
    Writer(Weak<dyn Writer>),
}

impl<P: Platform> Scheduler<P> {
    pub(super) fn new(write_bytes_max: usize) -> Self {
        Scheduler {
            queue: RefCell::new(Queue::new(write_bytes_max)),
            buffered: Rc::default(),
            held: RefCell::default(),
            is_ticking: Cell::new(false),
            wrote_in: Cell::new(None),
            read_in: Cell::new(None),
        }
    }
}

/// A request in flight. Dropped without [`Ticket::completed`], as in a panic, it calls nobody: the next
/// completion or tick does.
pub(crate) struct Ticket<P: Platform> {
    shared: Shared<P>,
    started: Option<Started>,
}

impl<P: Platform> Ticket<P> {
    /// Starts the next requests.
    pub(crate) fn completed(mut self) {
        let now_us = self.shared.monotonic_us();
        self.end(Some(now_us));
        self.shared.dispatch(now_us);
    }

    fn end(&mut self, now_us: Option<u64>) {
        if let Some(started) = self.started.take() {
            self.shared.inner.scheduler.queue.borrow_mut().end(&started, now_us);
        }
    }
}

impl<P: Platform> Drop for Ticket<P> {
    fn drop(&mut self) {
        self.end(None);
    }
}

impl<P: Platform> Shared<P> {
    /// The scheduler's counters, by class.
    pub fn io_queues(&self) -> Vec<(IoClass, IoQueueStats)> {
        self.inner.scheduler.queue.borrow().stats(self.monotonic_us())
    }

    /// Bytes of segment writes in flight.
    pub fn bytes_in_flight(&self) -> usize {
        self.inner.scheduler.queue.borrow().segment_bytes
    }

    pub(crate) fn capacity(&self) -> Capacity {
        self.inner.scheduler.queue.borrow().device.capacity
    }

    fn budget(&self) -> usize {
        self.inner.scheduler.queue.borrow().device.budget
    }

    fn monotonic_us(&self) -> u64 {
        self.platform().clock().monotonic_us()
    }

    /// The longest sequential request that does not delay others for long: a power of two.
    pub(crate) fn request_bytes(&self) -> usize {
        match self.budget() {
            device::BUDGET_INITIAL.. => 1 << 30,
            budget => 1 << (budget / 2).max(REQUEST_BYTES_MIN).ilog2(),
        }
    }

    /// The same for a read.
    pub(crate) fn read_bytes(&self) -> usize {
        let limit = self.inner.scheduler.queue.borrow().read_limit(self.monotonic_us());
        self.request_bytes().min(1 << limit.ilog2())
    }

    /// True if enough reads wait to keep the device busy without reading further ahead.
    pub(super) fn has_read_backlog(&self) -> bool {
        let queue = self.inner.scheduler.queue.borrow();
        queue.waiting_poll_bytes >= queue.device.budget.min(queue.read_limit(self.monotonic_us()))
    }

    /// Queues a request when called. An urgent one, whose poll already holds buffers, is the first of its class.
    pub(super) fn admit(
        &self,
        (class, transfer): (IoClass, Transfer),
        bytes: usize,
        is_urgent: bool,
    ) -> impl Future<Output = Option<Ticket<P>>> + use<P> {
        let (request, now_us) = (Request { class, transfer, bytes }, self.monotonic_us());
        let admitted = if self.inner.scheduler.queue.borrow().is_open(transfer, now_us) {
            Ok(request)
        } else {
            let (promise, ticket) = Promise::new();
            self.enqueue(request, is_urgent, Waiter::Task(promise));
            Err(ticket)
        };
        let admitted = admitted.map(|request| self.start(request, now_us));
        async move {
            match admitted {
                Ok(ticket) => Some(ticket),
                Err(ticket) => ticket.await,
            }
        }
    }

    /// Awaits `io`, a transfer of `bytes`, when it is its turn.
    pub(crate) async fn schedule<T>(
        &self,
        kind: (IoClass, Transfer),
        bytes: usize,
        io: impl AsyncFnOnce() -> T,
    ) -> T {
        let ticket = self.admit(kind, bytes, false).await;
        let result = io().await;
        ticket.into_iter().for_each(Ticket::completed);
        result
    }

    /// Waits until the kernel has the reads that started last. Call it before verifying a window, or the
    /// device is idle meanwhile.
    pub(crate) async fn reads_sent(&self) {
        if self.inner.scheduler.read_in.get() == Some(self.platform().spawn().turns()) {
            self.platform().spawn().turn_to_io().await;
        }
    }

    fn start(&self, request: Request, now_us: u64) -> Ticket<P> {
        let scheduler = &self.inner.scheduler;
        if request.transfer == Transfer::Read {
            scheduler.read_in.set(Some(self.platform().spawn().turns()));
        }
        Ticket {
            shared: self.clone(),
            started: Some(scheduler.queue.borrow_mut().start(request, now_us)),
        }
    }

    fn enqueue(&self, request: Request, is_urgent: bool, waiter: Waiter<P>) {
        let scheduler = &self.inner.scheduler;
        scheduler.queue.borrow_mut().push(request, is_urgent, waiter, self.monotonic_us());
        if !scheduler.is_ticking.replace(true) {
            self.platform().spawn().spawn(self.clone().tick());
        }
    }

    fn dispatch(&self, now_us: u64) {
        loop {
            let next = self.inner.scheduler.queue.borrow_mut().pop(now_us);
            match next {
                Some((request, Waiter::Task(promise))) => promise.give(self.start(request, now_us)),
                Some((request, Waiter::Writer(writer))) => {
                    writer::resume(&writer, Turn::Write(request.class))
                }
                None if let Some(writer) = self.next_held() => {
                    writer::resume(&writer, Turn::Append)
                }
                None => return,
            }
        }
    }

    /// Runs while requests wait. Appends are held only while writes wait.
    async fn tick(self) {
        let scheduler = &self.inner.scheduler;
        while scheduler.is_ticking.get() {
            self.platform().clock().sleep(TICK).await;
            scheduler.queue.borrow_mut().tick();
            self.dispatch(self.monotonic_us());
            scheduler.is_ticking.set(!scheduler.queue.borrow().is_empty());
        }
    }
}
