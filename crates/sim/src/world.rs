//! What all parts of one run share: the simulation, the parameters, the oracles, the history, and
//! the first failure.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use corelog_io::sim::{Rng, Sim, SimPlatform};
use corelog_io::{Clock, IoOp, Platform};
use corelog_storage::Watermarks;

use crate::handle::{IoCause, PartitionHandle};
use crate::history::History;
use crate::injected_faults::InjectedFaults;
use crate::journals::JournalLedger;
use crate::oracle::{ObservedBounds, Oracle, Violation};
use crate::params::{FaultParams, Params};
use crate::probes::{Probe, Probes};

/// One partition of the run.
pub(crate) struct PartitionState {
    pub(crate) oracle: RefCell<Oracle>,
    /// The way in, while it is open.
    pub(crate) handle: RefCell<Option<PartitionHandle>>,
    /// Somebody opens or closes it.
    pub(crate) is_reopening: Cell<bool>,
    /// It is being opened, and the oracle has not heard yet what came of it.
    pub(crate) is_opening: Cell<bool>,
    /// How often somebody began to close it: polls that wait end early then.
    pub(crate) close_attempts: Cell<u64>,
    /// The life of its id that the catalog has.
    pub(crate) incarnation: Cell<u64>,
    /// Its shard was told of a retention rule since it was opened, and may act on it.
    pub(crate) has_retention_rule: Cell<bool>,
    /// An append was answered `Poisoned` since it was opened.
    pub(crate) poisoned: Cell<bool>,
    /// An append was answered `StorageFull` since it was opened.
    pub(crate) full: Cell<bool>,
    /// Reads were made to fail in the life before. An opening that a crash cut short may have stepped
    /// over what it could not read, and told nobody.
    pub(crate) had_read_faults: Cell<bool>,
    /// It was opened for reading only, for want of something.
    pub(crate) read_only: Cell<bool>,
    /// A damaged journal may have lost its last batches, and the operator has not accepted that.
    pub(crate) in_doubt: Cell<bool>,
}

/// Everything of one run.
pub(crate) struct World {
    pub(crate) sim: Sim,
    pub(crate) params: Params,
    pub(crate) partitions: Vec<PartitionState>,
    pub(crate) injected_faults: RefCell<InjectedFaults>,
    pub(crate) journal_ledger: JournalLedger,
    /// Nobody begins anything new.
    pub(crate) winding_down: Cell<bool>,
    history: RefCell<History>,
    probes: RefCell<Probes>,
    failure: RefCell<Option<Violation>>,
    main: RefCell<Option<Waker>>,
    /// Segments roll by age, and size limits apply at every seal.
    pub(crate) eager_retention: bool,
    pub(crate) sync_interval: Option<std::time::Duration>,
    /// The highest that the clock has ever shown.
    latest_us: Cell<u64>,
}

impl World {
    pub(crate) fn new(seed: u64, params: Params, recent_max: usize) -> Rc<Self> {
        let sim = Sim::new(seed);
        sim.disk().buffers().set_limit(params.pool_bytes);
        sim.disk().set_delay_us(params.delay_us.0..=params.delay_us.1);
        if seed.is_multiple_of(6) {
            sim.disk().set_throughput(3_000, 40 << 20);
        }
        let part = |(number, part): (usize, &crate::params::PartitionParams)| PartitionState {
            oracle: RefCell::new(Oracle::new(number as u32, part.config.enforce_fsync)),
            handle: RefCell::default(),
            is_reopening: Cell::new(false),
            is_opening: Cell::new(false),
            close_attempts: Cell::new(0),
            incarnation: Cell::new(1),
            has_retention_rule: Cell::new(false),
            poisoned: Cell::new(false),
            full: Cell::new(false),
            had_read_faults: Cell::new(false),
            read_only: Cell::new(false),
            in_doubt: Cell::new(false),
        };
        Rc::new(World {
            eager_retention: seed.is_multiple_of(2),
            // Short, so that timed syncs meet the faults. Most seeds have none, which keeps more data unsynced.
            sync_interval: seed.is_multiple_of(5).then(|| std::time::Duration::from_millis(40)),
            sim,
            partitions: params.partitions.iter().enumerate().map(part).collect(),
            params,
            injected_faults: RefCell::default(),
            journal_ledger: JournalLedger::default(),
            winding_down: Cell::new(false),
            history: RefCell::new(History::new(recent_max)),
            probes: RefCell::default(),
            failure: RefCell::default(),
            main: RefCell::default(),
            latest_us: Cell::new(0),
        })
    }

    pub(crate) fn platform(&self) -> &SimPlatform {
        self.sim.platform()
    }

    pub(crate) fn log_event(&self, event: &str) {
        let at_us = u64::try_from(self.sim.clock().elapsed().as_micros()).unwrap_or(u64::MAX);
        self.history.borrow_mut().record(at_us, event);
    }

    /// Takes the disk's trace into the history's hash, and forgets it.
    pub(crate) fn hash_disk_trace(&self) {
        self.history.borrow_mut().hash_disk_events(&self.sim.disk().trace());
        self.sim.disk().clear_trace();
    }

    /// The highest that the clock has ever shown. To be asked before the clock steps.
    pub(crate) fn latest_us(&self) -> u64 {
        self.latest_us.set(self.latest_us.get().max(self.sim.clock().now_us()));
        self.latest_us.get()
    }

    /// Whether this may have poisoned a partition: what an opening meets does that, too, where it
    /// leaves a partition that takes no appends.
    pub(crate) fn may_poison(&self, partition: usize, cause: IoCause) -> bool {
        let allowed = self.injected_faults.borrow();
        let part = &self.partitions[partition];
        allowed.explains_poisoning(cause)
            || part.read_only.get() && allowed.explains_error(cause)
            || part.in_doubt.get() && cause.op == IoOp::Read && cause.errno.is_none()
    }

    /// True where nothing goes wrong in this run but crashes.
    pub(crate) fn is_fault_free(&self) -> bool {
        let indexes = self.params.wrongs.indexes;
        self.params.wrongs == FaultParams { indexes, ..FaultParams::default() }
            && !self.injected_faults.borrow().may_lack_buffers
    }

    /// Holds where a partition says it stands against what is known. `known` is what was
    /// observed before it was asked. False where that is broken.
    pub(crate) fn check_watermarks(
        &self,
        partition: usize,
        marks: Watermarks,
        known: ObservedBounds,
    ) -> bool {
        let before = self.partitions[partition].oracle.borrow().start();
        if marks.start() != before {
            self.log_event(&format!("p{partition} reports {marks:?}, requested after {known:?}"));
        }
        let latest_us = self.latest_us();
        let checked = self.partitions[partition]
            .oracle
            .borrow_mut()
            .check_watermarks(marks, known, latest_us);
        if marks.start() > before && self.partitions[partition].has_retention_rule.get() {
            self.hit(Probe::Retained);
        }
        if let Err(violation) = &checked {
            self.fail(format!("partition {partition}: {violation}"));
        }
        checked.is_ok()
    }

    pub(crate) fn hit(&self, probe: Probe) {
        self.probes.borrow_mut().hit(probe);
    }

    pub(crate) fn hit_if(&self, is_reached: bool, probe: Probe) {
        if is_reached {
            self.hit(probe);
        }
    }

    pub(crate) fn probes(&self) -> Probes {
        self.probes.borrow().clone()
    }

    pub(crate) fn hash(&self) -> u64 {
        self.history.borrow().hash()
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.history.borrow().count()
    }

    pub(crate) fn format_recent_events(&self) -> String {
        self.history.borrow().format_recent()
    }

    /// Keeps the first failure and ends the life.
    pub(crate) fn fail(&self, violation: Violation) {
        self.log_event(&format!("BROKEN: {violation}"));
        self.failure.borrow_mut().get_or_insert(violation);
        if let Some(waker) = self.main.borrow_mut().take() {
            waker.wake();
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    pub(crate) fn take_failure(&self) -> Option<Violation> {
        self.failure.borrow_mut().take()
    }

    /// Runs `body`; `None` as soon as anybody failed.
    pub(crate) async fn unless_failed<T>(&self, body: impl Future<Output = T>) -> Option<T> {
        let mut body = pin!(body);
        poll_fn(|cx| {
            if self.has_failed() {
                return Poll::Ready(None);
            }
            *self.main.borrow_mut() = Some(cx.waker().clone());
            match body.as_mut().poll(cx) {
                Poll::Ready(_) if self.has_failed() => Poll::Ready(None),
                Poll::Ready(value) => Poll::Ready(Some(value)),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    pub(crate) async fn sleep_us(&self, us: u64) {
        self.sim.clock().sleep(Duration::from_micros(us)).await;
    }

    /// A pause of up to `most_us`, often none at all.
    pub(crate) async fn pause(&self, rng: &mut Rng, most_us: u64) {
        if rng.chance(2, 3) {
            self.sleep_us(rng.below(most_us + 1)).await;
        }
    }

    /// The partition's way in, if it is open.
    pub(crate) fn handle(&self, partition: usize) -> Option<PartitionHandle> {
        self.partitions[partition].handle.borrow().clone()
    }

    /// What `future` gives, unless virtual time runs out first.
    pub(crate) async fn timeout<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        let mut timer = pin!(self.platform().clock().sleep(limit));
        poll_fn(|cx| {
            if let Poll::Ready(value) = future.as_mut().poll(cx) {
                return Poll::Ready(Some(value));
            }
            timer.as_mut().poll(cx).map(|()| None)
        })
        .await
    }
}
