//! The per-device state that all shards share: how the budget is given to them. Performs no I/O.
//!
//! If possible, the budget is divided into [allowances](super::allowance), and shards seldom take
//! the lock. If it is too small to give each shard a few requests, or a request may hang, the
//! allowances are revoked and shards *take turns*: they report the cost in flight promptly, and
//! queue here for the budget of their next request.

mod division;
mod hangs;
mod reports;
mod turns;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::Waker;

use corelog_io::counted::Mutex;

pub(super) use self::hangs::{HANG_CHECK_PERIOD_BOUNDS_US, HangCheck};
pub(super) use self::reports::{
    CompletionReport, REQUESTS_PER_REPORT, SLOW_REQUEST_REPORT_INTERVAL_US, ShardReport,
};
pub(super) use self::turns::BudgetRequest;
use super::allowance::{Demand, ShardGauges};
use super::estimate::{DeviceEstimate, DeviceEstimator};
use super::flushes::DeviceFlushes;

/// A shard counts as active for this long after it has used the device.
pub(super) const SHARD_ACTIVITY_TIMEOUT_US: u64 = 200_000;
/// A device counts as busy for this long after a request has waited for its budget.
const BUSY_AFTER_WAIT_US: u64 = 50_000;
/// A report of high load holds for at most this long, because its shard may not report again.
const BUSY_AFTER_REPORT_US_MAX: u64 = 500_000;

/// The I/O budgets of the devices that several shards use. Clones share them.
#[derive(Clone, Default)]
pub struct Devices(Arc<Mutex<HashMap<u64, Arc<Device>>>>);

impl Devices {
    pub(super) fn get_or_create(&self, id: u64) -> Arc<Device> {
        Arc::clone(lock_ignoring_poison(&self.0).entry(id).or_default())
    }
}

/// What the shards that use one device share.
pub(super) struct Device {
    pub(super) state: Mutex<SharedDeviceState>,
    pub(super) flushes: Arc<DeviceFlushes>,
    /// This field and the next are copies from `state`, which shards read without the lock.
    pub(super) busy_until_us: AtomicU64,
    pub(super) next_hang_check_at_us: AtomicU64,
}

impl Default for Device {
    fn default() -> Self {
        let state = Mutex::for_io_scheduler(SharedDeviceState::default());
        Device {
            state,
            flushes: Arc::default(),
            busy_until_us: AtomicU64::new(0),
            next_hang_check_at_us: AtomicU64::new(0),
        }
    }
}

/// Locks `mutex` even if it is poisoned, because a shard that panics must not stop the others.
pub(super) fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct ShardUsage {
    gauges: Arc<ShardGauges>,
    demand: Demand,
    /// Whether the shard knows of an allowance, so that its last reported cost is outdated.
    reports_seldom: bool,
    /// The cost that the shard had in flight at its last report: first of the requests started in
    /// the current epoch, then of those started in the previous one.
    current_and_previous_epoch_cost: [usize; 2],
    /// The cost that was granted to the shard and that it has not collected yet.
    granted_but_unclaimed_budget: usize,
    waker: Option<Waker>,
}

impl ShardUsage {
    fn is_active(&self, now_us: u64) -> bool {
        self.gauges.counts_as_active_until_us.load(Relaxed) > now_us
    }

    fn replace_waker(&mut self, waker: Option<Waker>) -> Option<Waker> {
        self.gauges.is_awaiting_turn.store(waker.is_some(), SeqCst);
        std::mem::replace(&mut self.waker, waker)
    }

    fn allowance(&self) -> usize {
        self.gauges.allowance.load(Relaxed)
    }

    fn set_allowance(&self, allowance: usize) {
        if self.allowance() != allowance {
            self.gauges.allowance.store(allowance, SeqCst);
        }
    }
}

#[derive(Default)]
pub(super) struct SharedDeviceState {
    pub(super) hang_check_epoch: u64,
    /// The latest virtual time of any shard.
    pub(super) fair_queue_virtual_time: u64,
    estimator: DeviceEstimator,
    shards: Vec<ShardUsage>,
    /// While shards take turns, the earliest time at which they may get allowances again.
    turns_until_us: Option<u64>,
    total_allowances: usize,
    /// The pending budget requests and their shards, in the order in which they will be granted.
    /// Each shard has at most one.
    budget_requests_with_shard: Vec<(BudgetRequest, usize)>,
    /// This field and `granted_but_unclaimed_budget` are sums over all `shards`.
    in_flight_cost: usize,
    granted_but_unclaimed_budget: usize,
    /// The time before this has been counted as busy or idle in a measurement round.
    measured_until_us: u64,
    /// The device counts as busy until then, whatever is in flight.
    contended_until_us: u64,
    /// The oldest epoch among the requests that have completed since the last hang check.
    oldest_completed_request_epoch: Option<u64>,
    recent_max_latency_us: u64,
    /// Whether no request completed between the last two hang checks, so that a probe request is
    /// let through.
    is_probing_for_hang: bool,
    hang_check_period_us: u64,
    pub(super) next_hang_check_at_us: u64,
}

impl SharedDeviceState {
    /// Adds a shard, and returns its index.
    pub(super) fn add_shard(&mut self, gauges: Arc<ShardGauges>) -> usize {
        self.shards.push(ShardUsage { gauges, ..ShardUsage::default() });
        self.shards.len() - 1
    }

    pub(super) fn has_allowances(&self) -> bool {
        self.turns_until_us.is_none()
    }

    fn budget(&self) -> usize {
        self.estimator.estimate.in_flight_cost_budget
    }

    pub(super) fn estimate(&self) -> DeviceEstimate {
        self.estimator.estimate
    }

    /// The time from which the device has spare capacity, unless its load changes.
    pub(super) fn busy_until_us(&mut self, now_us: u64) -> u64 {
        if !self.budget_requests_with_shard.is_empty() {
            self.count_as_busy_until(now_us + BUSY_AFTER_WAIT_US);
        }
        match !self.has_allowances() && 2 * self.in_flight_cost >= self.budget() {
            true => now_us + BUSY_AFTER_REPORT_US_MAX,
            false => self.contended_until_us,
        }
    }

    fn count_as_busy_until(&mut self, time_us: u64) {
        self.contended_until_us = self.contended_until_us.max(time_us);
    }
}
