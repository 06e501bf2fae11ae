//! The per-device state that all shards share: the cost in flight, and which shard's request is
//! next. Performs no I/O.
//!
//! Requests in flight are grouped into epochs by the time at which they started. An unfinished
//! request stops counting against the budget only when requests of a later epoch complete first,
//! which shows that its file hangs while the device works. While nothing completes, one probe
//! request per check period is let through to detect that case. A device that is merely slow
//! completes its requests in order, so they keep counting.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use super::estimate::{CompletionSample, DeviceEstimate, DeviceEstimator};
use super::flushes::FlushPacer;

/// The minimum and maximum period of the check for hung requests. Within these bounds, the period
/// is the highest recent latency.
pub(super) const HANG_CHECK_PERIOD_BOUNDS_US: [u64; 2] = [50_000, 1_000_000];
/// A shard counts as active for this long after it has used the device.
const SHARD_ACTIVITY_TIMEOUT_US: u64 = 200_000;

/// The I/O budgets of the devices that several shards use. Clones share them.
#[derive(Clone, Default)]
pub struct Devices(Arc<Mutex<HashMap<u64, Arc<Mutex<SharedDeviceState>>>>>);

impl Devices {
    pub(super) fn get_or_create(&self, id: u64) -> Arc<Mutex<SharedDeviceState>> {
        Arc::clone(lock_ignoring_poison(&self.0).entry(id).or_default())
    }
}

/// Locks `mutex` even if it is poisoned, because a shard that panics must not stop the others.
pub(super) fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A shard's claim on the device's budget for its next I/O. As in weighted fair queueing, the claim
/// with the earliest virtual finish time is granted first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BudgetRequest {
    pub(super) virtual_finish_time: u64,
    pub(super) cost: usize,
}

/// A shard's completions since its last report.
#[derive(Default)]
pub(super) struct CompletionReport {
    pub(super) sample: CompletionSample,
    pub(super) cost: usize,
    pub(super) oldest_request_epoch: Option<u64>,
}

#[derive(Default)]
struct ShardUsage {
    /// The cost that the shard had in flight at its last report: first of the requests started in
    /// the current epoch, then of those started in the previous one.
    current_and_previous_epoch_cost: [usize; 2],
    /// The cost that was granted to the shard and that it has not collected yet.
    granted_but_unclaimed_budget: usize,
    waker: Option<Waker>,
    counts_as_active_until_us: u64,
}

#[derive(Default)]
pub(super) struct SharedDeviceState {
    pub(super) hang_check_epoch: u64,
    /// The latest virtual time of any shard.
    pub(super) fair_queue_virtual_time: u64,
    pub(super) flush_pacer: FlushPacer,
    estimator: DeviceEstimator,
    shards: Vec<ShardUsage>,
    /// The pending budget requests and their shards, in the order in which they will be granted.
    /// Each shard has at most one.
    budget_requests_with_shard: Vec<(BudgetRequest, usize)>,
    /// This field and `granted_but_unclaimed_budget` are sums over all `shards`.
    in_flight_cost: usize,
    granted_but_unclaimed_budget: usize,
    last_report_at_us: u64,
    /// The oldest epoch among the requests that have completed since the last hang check.
    oldest_completed_request_epoch: Option<u64>,
    recent_max_latency_us: u64,
    /// Whether no request completed between the last two hang checks, so that a probe request is
    /// let through.
    is_probing_for_hang: bool,
    hang_check_period_us: u64,
    next_hang_check_at_us: u64,
}

impl SharedDeviceState {
    /// Adds a shard, and returns its index.
    pub(super) fn add_shard(&mut self) -> usize {
        self.shards.push(ShardUsage::default());
        self.shards.len() - 1
    }

    pub(super) fn estimate(&self) -> DeviceEstimate {
        self.estimator.estimate
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight_cost + self.granted_but_unclaimed_budget == 0
    }

    /// The I/O cost that a shard may start or complete without calling `record_shard_report`. It is
    /// chosen so that `in_flight_cost` is wrong by at most a quarter of the device's I/O budget.
    pub(super) fn unreported_cost_per_shard_max(&self) -> usize {
        self.estimator.estimate.in_flight_cost_budget / (4 * self.shards.len())
    }

    /// Records the requests that `shard` has completed, and the `cost` that it has in flight now.
    pub(super) fn record_shard_report(
        &mut self,
        shard: usize,
        mut completed: CompletionReport,
        cost: [usize; 2],
        now_us: u64,
    ) {
        let elapsed_us = now_us.saturating_sub(self.last_report_at_us);
        self.last_report_at_us += elapsed_us;
        // The shards' busy times overlap and cannot be summed, so the device counts as busy for the
        // whole time since the last report. If no cost was known to be in flight, use the shard's
        // own figure instead, because a shard may run a few requests without reporting them.
        let busy_us = &mut completed.sample.device_busy_us;
        *busy_us = if self.in_flight_cost > 0 { elapsed_us } else { elapsed_us.min(*busy_us) };
        let own = &mut self.shards[shard];
        let others = self.in_flight_cost
            - own.current_and_previous_epoch_cost[0]
            - own.current_and_previous_epoch_cost[1];
        (own.current_and_previous_epoch_cost, own.counts_as_active_until_us) =
            (cost, now_us + SHARD_ACTIVITY_TIMEOUT_US);
        self.in_flight_cost = others + cost[0] + cost[1];
        self.oldest_completed_request_epoch = self
            .oldest_completed_request_epoch
            .into_iter()
            .chain(completed.oldest_request_epoch)
            .min();
        if self.is_probing_for_hang && self.have_only_current_epoch_requests_completed() {
            self.begin_hang_check_epoch();
        }
        self.recent_max_latency_us =
            self.recent_max_latency_us.max(completed.sample.max_latency_us);
        if self.estimator.add_sample_and_check_round_done(&completed.sample, others == 0) {
            let active =
                self.shards.iter().filter(|shard| shard.counts_as_active_until_us > now_us);
            self.estimator.end_measurement_round(active.count(), now_us);
        }
    }

    /// Replaces the pending budget request of `shard` with `budget_request`, and grants all pending
    /// requests that fit in the budget. Returns the cost granted to `shard`, which then counts as
    /// in flight. If that is 0, the later call that grants `budget_request` adds `waker` to its
    /// `woken` list.
    pub(super) fn request_and_claim_budget(
        &mut self,
        shard: usize,
        budget_request: Option<BudgetRequest>,
        waker: Option<&Waker>,
        woken: &mut Vec<Waker>,
    ) -> usize {
        let own = &mut self.shards[shard];
        let earlier = std::mem::take(&mut own.granted_but_unclaimed_budget);
        own.waker = None;
        self.granted_but_unclaimed_budget -= earlier;
        self.budget_requests_with_shard.retain(|(_, bidder)| *bidder != shard);
        match budget_request {
            Some(bid) if bid.cost <= earlier => self.grant_budget(bid, shard, woken),
            Some(bid) => {
                let at = self.budget_requests_with_shard.partition_point(|(other, bidder)| {
                    (other.virtual_finish_time, *bidder) < (bid.virtual_finish_time, shard)
                });
                self.budget_requests_with_shard.insert(at, (bid, shard));
            }
            None => {}
        }
        while !self.budget_requests_with_shard.is_empty()
            && self.in_flight_cost + self.granted_but_unclaimed_budget
                < self.estimator.estimate.in_flight_cost_budget
        {
            let (bid, bidder) = self.budget_requests_with_shard.remove(0);
            self.grant_budget(bid, bidder, woken);
        }
        let own = &mut self.shards[shard];
        let collected = std::mem::take(&mut own.granted_but_unclaimed_budget);
        own.current_and_previous_epoch_cost[0] += collected;
        own.waker = waker.filter(|_| budget_request.is_some() && collected == 0).cloned();
        self.granted_but_unclaimed_budget -= collected;
        self.in_flight_cost += collected;
        collected
    }

    /// Grants the requested cost, plus up to `unreported_cost_per_shard_max` for further I/O if the
    /// budget allows.
    fn grant_budget(
        &mut self,
        budget_request: BudgetRequest,
        shard: usize,
        woken: &mut Vec<Waker>,
    ) {
        let free = self
            .estimator
            .estimate
            .in_flight_cost_budget
            .saturating_sub(self.in_flight_cost + self.granted_but_unclaimed_budget);
        let cost = free
            .clamp(budget_request.cost, budget_request.cost + self.unreported_cost_per_shard_max());
        self.shards[shard].granted_but_unclaimed_budget = cost;
        self.granted_but_unclaimed_budget += cost;
        woken.extend(self.shards[shard].waker.take());
    }

    /// Checks for hung requests if a check is due. Returns true if no request has completed since
    /// the previous check. The caller should then start one more request, to probe whether the
    /// device still responds.
    pub(super) fn detect_hangs_and_check_probe_due(&mut self, now_us: u64) -> bool {
        if now_us < self.next_hang_check_at_us {
            return false;
        }
        if self.have_only_current_epoch_requests_completed()
            || self.shards.iter().all(|shard| shard.current_and_previous_epoch_cost[1] == 0)
        {
            self.begin_hang_check_epoch();
        }
        self.is_probing_for_hang = self.oldest_completed_request_epoch.take().is_none();
        if !self.is_probing_for_hang {
            self.hang_check_period_us = std::mem::take(&mut self.recent_max_latency_us);
        }
        self.next_hang_check_at_us = now_us
            + self
                .hang_check_period_us
                .clamp(HANG_CHECK_PERIOD_BOUNDS_US[0], HANG_CHECK_PERIOD_BOUNDS_US[1]);
        self.is_probing_for_hang
    }

    /// True if requests have completed since the last hang check, and all of them started in the
    /// current epoch. Older requests that are still in flight then count as hung.
    fn have_only_current_epoch_requests_completed(&self) -> bool {
        self.oldest_completed_request_epoch == Some(self.hang_check_epoch)
    }

    /// Starts a new epoch. Requests from before the epoch that is ending no longer count as in
    /// flight.
    fn begin_hang_check_epoch(&mut self) {
        self.hang_check_epoch += 1;
        // Revoke uncollected grants, so that a stalled shard does not hold budget. Such a shard has
        // been woken, and requests budget again when it runs.
        self.granted_but_unclaimed_budget = 0;
        for shard in &mut self.shards {
            self.in_flight_cost -= shard.current_and_previous_epoch_cost[1];
            (shard.current_and_previous_epoch_cost, shard.granted_but_unclaimed_budget) =
                ([0, shard.current_and_previous_epoch_cost[0]], 0);
        }
    }
}
