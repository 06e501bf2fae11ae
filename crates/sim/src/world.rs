//! What all parts of one run share: the simulation, the parameters, the oracles, the history, and
//! the first failure.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::future::{Future, poll_fn};
use std::ops::Deref;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use corelog_io::sim::{Rng, SimPlatform};
use corelog_io::{Clock, IoOp, Platform};
use corelog_shard::ControlError;
use corelog_storage::Watermarks;

use crate::coverage_probes::Probe;
use crate::handle::{AdminOperationError, IoCause, PartitionHandle, classify_control_error};
use crate::injected_faults::InjectedFaults;
use crate::journals::PersistentJournalState;
use crate::oracle::{ObservedBounds, Oracle, Violation};
use crate::params::{FaultParams, Params};
use crate::simulation::{RunSettings, Simulation};

/// The simulator's state for one partition.
#[derive(Default)]
pub(crate) struct PartitionState {
    pub(crate) oracle: RefCell<Oracle>,
    /// `None` while the partition is not open.
    pub(crate) handle: RefCell<Option<PartitionHandle>>,
    /// An actor is reopening or purging the partition.
    pub(crate) is_reopening: Cell<bool>,
    /// The partition is being opened, and the result has not been reported to the oracle yet.
    pub(crate) is_opening: Cell<bool>,
    /// The number of times that a close or reopen began. A long poll may return early when that
    /// happens.
    pub(crate) close_attempts: Cell<u64>,
    /// The partition's incarnation according to the simulated catalog.
    pub(crate) incarnation: Cell<u64>,
    /// The partition's shard has received a retention rule since the partition was opened, and may
    /// apply it at any time.
    pub(crate) has_retention_rule: Cell<bool>,
    /// An append or flush has failed with `Poisoned` since the partition was opened.
    pub(crate) poisoned: Cell<bool>,
    /// An append has failed with `StorageFull` since the partition was opened.
    pub(crate) saw_storage_full: Cell<bool>,
    /// Since the last successful open, a recovery may have skipped unreadable bytes and then failed or
    /// crashed.
    pub(crate) may_have_skipped_unreadable_bytes: Cell<bool>,
    /// Recovery hit an error and opened the partition read-only.
    pub(crate) read_only: Cell<bool>,
    /// A damaged journal may have lost the partition's last batches, and the operator has not
    /// accepted the loss.
    pub(crate) is_blocked_by_journal_loss: Cell<bool>,
}

/// The shared state of one run.
pub(crate) struct World {
    simulation: Simulation,
    pub(crate) params: Params,
    pub(crate) partitions: Vec<PartitionState>,
    pub(crate) injected_faults: RefCell<InjectedFaults>,
    pub(crate) journal_state: PersistentJournalState,
    /// When set, actors start no new requests.
    pub(crate) actors_should_stop: Cell<bool>,
    failure: RefCell<Option<Violation>>,
    main: RefCell<Option<Waker>>,
    /// Whether the operator actor makes segments roll by age, and has the retention size limit
    /// applied whenever a segment is sealed.
    pub(crate) rolls_by_age_and_trims_on_seal: bool,
    /// Whether the operator actor makes exact trims. They leave little to read, so most seeds have
    /// none.
    pub(crate) has_exact_trims: bool,
    pub(crate) sync_interval: Option<std::time::Duration>,
    /// The highest time that the clock has ever shown.
    highest_clock_us: Cell<u64>,
}

impl Deref for World {
    type Target = Simulation;

    fn deref(&self) -> &Simulation {
        &self.simulation
    }
}

impl World {
    pub(crate) fn new(settings: RunSettings, seed: u64, params: Params) -> Rc<Self> {
        let simulation = Simulation::new(settings, seed);
        let sim = &simulation.sim;
        sim.disk().buffers().set_limit(params.pool_bytes);
        sim.disk().set_delay_us(params.disk_latency_us.0..=params.disk_latency_us.1);
        if seed.is_multiple_of(6) {
            sim.disk().set_throughput(3_000, 40 << 20);
        }
        let part = |(number, part): (usize, &crate::params::PartitionParams)| PartitionState {
            oracle: RefCell::new(Oracle::new(number as u32, part.config.enforce_fsync)),
            incarnation: Cell::new(1),
            ..PartitionState::default()
        };
        Rc::new(World {
            rolls_by_age_and_trims_on_seal: seed.is_multiple_of(2),
            has_exact_trims: seed % 7 < 3,
            // The interval is short so that timed syncs coincide with faults. Most seeds have no
            // interval, which keeps more data unsynced.
            sync_interval: seed.is_multiple_of(5).then(|| std::time::Duration::from_millis(40)),
            simulation,
            partitions: params.partitions.iter().enumerate().map(part).collect(),
            params,
            injected_faults: RefCell::default(),
            journal_state: PersistentJournalState::default(),
            actors_should_stop: Cell::new(false),
            failure: RefCell::default(),
            main: RefCell::default(),
            highest_clock_us: Cell::new(0),
        })
    }

    pub(crate) fn platform(&self) -> &SimPlatform {
        self.sim.platform()
    }

    pub(crate) fn oracle(&self, partition: usize) -> Ref<'_, Oracle> {
        self.partitions[partition].oracle.borrow()
    }

    pub(crate) fn oracle_mut(&self, partition: usize) -> RefMut<'_, Oracle> {
        self.partitions[partition].oracle.borrow_mut()
    }

    pub(crate) fn faults(&self) -> Ref<'_, InjectedFaults> {
        self.injected_faults.borrow()
    }

    /// Fails the run and returns `None` if a check of this partition has found a violation.
    pub(crate) fn check<T>(&self, partition: usize, checked: Result<T, Violation>) -> Option<T> {
        checked.map_err(|violation| self.fail(format!("partition {partition}: {violation}"))).ok()
    }

    /// Repeats a request while the shard responds with `Busy`.
    pub(crate) async fn retry_while_busy<T, F: Future<Output = Result<T, ControlError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, AdminOperationError> {
        loop {
            match call().await.map_err(|error| classify_control_error(&error)) {
                Err(AdminOperationError::Busy) => self.sleep_us(500).await,
                result => return result,
            }
        }
    }

    /// Updates and returns the highest time that the clock has ever shown. Must be called before
    /// the clock is stepped.
    pub(crate) fn update_highest_clock_us(&self) -> u64 {
        self.highest_clock_us.set(self.highest_clock_us.get().max(self.sim.clock().now_us()));
        self.highest_clock_us.get()
    }

    /// Whether `cause` is a valid reason for the partition to be poisoned. That includes a recovery
    /// error that left it read-only, and an unaccepted journal loss.
    pub(crate) fn is_valid_poisoning_cause(&self, partition: usize, cause: IoCause) -> bool {
        let injected_faults = self.injected_faults.borrow();
        let part = &self.partitions[partition];
        injected_faults.explains_poisoning(cause)
            || part.read_only.get() && injected_faults.explains_error(cause)
            || part.is_blocked_by_journal_loss.get()
                && cause.op == IoOp::Read
                && cause.errno.is_none()
    }

    /// Whether the run has no faults other than crashes and corrupt indexes, and enough buffers.
    pub(crate) fn is_fault_free(&self) -> bool {
        let index_damage = self.params.faults.index_damage;
        self.params.faults == FaultParams { index_damage, ..FaultParams::default() }
            && !self.injected_faults.borrow().may_lack_buffers
    }

    /// Checks a partition's watermarks against the oracle. `known` holds the bounds observed before
    /// the request was sent. Fails the run and returns false on a violation.
    pub(crate) fn check_watermarks_are_valid(
        &self,
        partition: usize,
        marks: Watermarks,
        known: ObservedBounds,
    ) -> bool {
        let before = self.partitions[partition].oracle.borrow().start_offset();
        if marks.start() != before {
            self.log_event(&format!("p{partition} reports {marks:?}, requested after {known:?}"));
        }
        let latest_us = self.update_highest_clock_us();
        let checked = self.oracle_mut(partition).check_watermarks(marks, known, latest_us);
        if marks.start() > before && self.partitions[partition].has_retention_rule.get() {
            self.record_coverage(Probe::RetentionAdvancedStart);
        }
        self.check(partition, checked).is_some()
    }

    /// Records the violation, unless there is an earlier one, and ends the process.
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

    /// Runs `body`, but returns `None` as soon as any task reports a failure.
    pub(crate) async fn run_until_failure<T>(&self, body: impl Future<Output = T>) -> Option<T> {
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

    /// Sleeps for up to `max_us`. A third of the calls do not sleep at all.
    pub(crate) async fn sleep_randomly(&self, rng: &mut Rng, max_us: u64) {
        if rng.chance(2, 3) {
            self.sleep_us(rng.below(max_us + 1)).await;
        }
    }

    /// Returns the partition's handle, if it is open.
    pub(crate) fn handle(&self, partition: usize) -> Option<PartitionHandle> {
        self.partitions[partition].handle.borrow().clone()
    }

    /// Returns the output of `future`, or `None` if `limit` passes first in virtual time.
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
