//! The per-device state that all shards share: how the budget is given to them. Performs no I/O.
//!
//! If possible, the budget is divided into [allowances](super::allowance), and shards seldom take
//! the lock. If it is too small to give each shard a few requests, or a request may hang, the
//! allowances are revoked and shards *take turns*: they report the cost in flight promptly, and
//! queue here for the budget of their next request.
//!
//! Requests in flight are grouped into epochs by the time at which they started. An unfinished
//! request stops counting against the budget only when requests of a later epoch complete first,
//! which shows that its file hangs while the device works. While nothing completes, one probe
//! request per check period is let through to detect that case. A device that is merely slow
//! completes its requests in order, so they keep counting.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::Waker;

use corelog_io::counted::Mutex;

use super::allowance::{Demand, ShardGauges, fair_level};
use super::estimate::{CompletionSample, DeviceEstimate, DeviceEstimator, RoundProgress};
use super::flushes::DeviceFlushes;

/// The minimum and maximum period of the check for hung requests. Within these bounds, the period
/// is the highest recent latency.
pub(super) const HANG_CHECK_PERIOD_BOUNDS_US: [u64; 2] = [50_000, 1_000_000];
/// A shard counts as active for this long after it has used the device.
pub(super) const SHARD_ACTIVITY_TIMEOUT_US: u64 = 200_000;
/// Shards take turns for at least this long, which is enough to detect a hung request.
const TURNS_DURATION_US_MIN: u64 = 200_000;
/// On a device with a smaller budget than this, shards take turns instead of getting less than
/// their demand. It completes only a few thousand requests a second, so the lock is cheap, and each
/// request matters to the latency of the others.
const SLOW_DEVICE_BUDGET_MAX: usize = 1 << 20;
/// While a faster device has spare capacity, its allowances may add up to this many times the budget
/// that it has proven, because lightly loaded shards seldom use theirs at the same time.
const OVERCOMMITMENT_FACTOR: usize = 4;
/// A device counts as busy for this long after a request has waited for its budget.
const BUSY_AFTER_WAIT_US: u64 = 50_000;
/// The same after a measurement round has found it saturated.
const BUSY_AFTER_SATURATION_US: u64 = 100_000;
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

/// A shard's claim on the device's budget for its next I/O. As in weighted fair queueing, the claim
/// with the earliest virtual finish time is granted first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BudgetRequest {
    pub(super) virtual_finish_time: u64,
    pub(super) cost: usize,
}

/// A shard with an allowance reports after this many requests.
pub(super) const REQUESTS_PER_REPORT: u64 = 64;
/// It reports slow requests earlier, but at most this often.
pub(super) const SLOW_REQUEST_REPORT_INTERVAL_US: u64 = 5_000;

/// A shard's completions since its last report.
#[derive(Default)]
pub(super) struct CompletionReport {
    pub(super) sample: CompletionSample,
    pub(super) first_completed_at_us: Option<u64>,
    pub(super) latest_completed_at_us: u64,
    pub(super) latest_sample: CompletionSample,
    pub(super) cost: usize,
    pub(super) oldest_request_epoch: Option<u64>,
}

/// What a shard tells the device when it takes the lock.
pub(super) struct ShardReport {
    pub(super) completed: CompletionReport,
    /// The cost in flight of the requests started in the current and in the previous epoch.
    pub(super) cost: [usize; 2],
    pub(super) demand: Demand,
    pub(super) previous_report_at_us: u64,
    /// Whether the shard has worked with an allowance since its previous report.
    pub(super) had_allowance: bool,
    /// Whether a request has waited because that allowance was in use.
    pub(super) was_limited: bool,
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

/// The result of a check for hung requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HangCheck {
    NoProbe,
    /// No request has completed since the previous check. The caller should start one more, to
    /// probe whether the device still responds.
    ProbeDue,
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

    /// The I/O cost that a shard may start or complete without a report while shards take turns.
    /// It is chosen so that `in_flight_cost` is wrong by at most a quarter of the budget.
    pub(super) fn unreported_cost_per_shard_max(&self) -> usize {
        self.budget() / (4 * self.shards.len())
    }

    /// Records the report of `shard`, and adjusts the allowances. Shards that no longer need to
    /// wait for their turn are added to `woken`.
    pub(super) fn record_shard_report(
        &mut self,
        shard: usize,
        report: &ShardReport,
        now_us: u64,
        woken: &mut Vec<Waker>,
    ) {
        let sample = self.sample_with_device_busy_time(report, now_us);
        let own = &mut self.shards[shard];
        let others = self.in_flight_cost
            - own.current_and_previous_epoch_cost[0]
            - own.current_and_previous_epoch_cost[1];
        own.current_and_previous_epoch_cost = report.cost;
        self.in_flight_cost = others + report.cost[0] + report.cost[1];
        self.oldest_completed_request_epoch = self
            .oldest_completed_request_epoch
            .into_iter()
            .chain(report.completed.oldest_request_epoch)
            .min();
        if self.is_probing_for_hang && self.have_only_current_epoch_requests_completed() {
            self.begin_hang_check_epoch();
        }
        self.recent_max_latency_us = self.recent_max_latency_us.max(sample.max_latency_us);
        let is_round_done = self.add_sample(shard, &sample, others == 0) == RoundProgress::Complete
            && self.is_round_long_enough_for(report, now_us);
        if is_round_done {
            let active = self.shards.iter().filter(|shard| shard.is_active(now_us));
            self.estimator.end_measurement_round(active.count(), now_us);
        }
        // A busy device must still count as busy when the shard reports the next time.
        let busy_until_us = now_us
            + (2 * now_us.saturating_sub(report.previous_report_at_us))
                .clamp(BUSY_AFTER_WAIT_US, BUSY_AFTER_REPORT_US_MAX);
        // With allowances, a round can last longer than one report holds.
        let confirms =
            is_round_done || (self.has_allowances() && sample.has_latency_of_saturation());
        if confirms && self.estimator.was_saturated_in_all_rounds() {
            self.count_as_busy_until(busy_until_us.max(now_us + BUSY_AFTER_SATURATION_US));
        }
        if report.was_limited {
            self.count_as_busy_until(busy_until_us);
        }
        let is_settled = self.try_adjust_allowance(shard, report.demand, now_us);
        if (is_round_done || !is_settled) && self.turns_until_us.is_none_or(|us| us <= now_us) {
            let active = self.shards.iter().filter(|shard| shard.is_active(now_us));
            let cost: usize = active.map(|shard| shard.gauges.in_flight_cost.load(Relaxed)).sum();
            if 2 * cost >= self.budget() && self.has_allowances() {
                self.count_as_busy_until(busy_until_us);
            }
            self.divide_budget(now_us, woken);
        }
        self.shards[shard].reports_seldom = self.has_allowances();
    }

    /// Leaves out old completions from an early report. When the load changes, many shards report
    /// early at once, and their old completions would make the device look much faster than it is.
    fn sample_for_current_round(&self, report: &ShardReport) -> CompletionSample {
        let completed = &report.completed;
        let began_us = self.estimator.current_round_began_at_us;
        let usual_delay_us =
            if self.has_allowances() { SLOW_REQUEST_REPORT_INTERVAL_US } else { 0 };
        if !report.had_allowance
            || completed.sample.requests >= REQUESTS_PER_REPORT
            || completed.first_completed_at_us.is_none_or(|us| us + usual_delay_us >= began_us)
        {
            return completed.sample;
        }
        let mut sample = completed.sample.without_sums();
        if completed.latest_completed_at_us >= began_us {
            sample.add(&completed.latest_sample);
        }
        sample
    }

    /// Returns the sample of `report`, with the time that it adds to the device's busy time. The
    /// shards' busy times overlap, and cannot be summed.
    fn sample_with_device_busy_time(
        &mut self,
        report: &ShardReport,
        now_us: u64,
    ) -> CompletionSample {
        let mut sample = self.sample_for_current_round(report);
        if self.has_allowances() {
            // Assume that they overlap only where the time that has passed requires it.
            let since_us =
                report.previous_report_at_us.min(now_us.saturating_sub(sample.device_busy_us));
            let from_us = self.measured_until_us.max(since_us);
            sample.device_busy_us = sample.device_busy_us.min(now_us.saturating_sub(from_us));
            self.measured_until_us = from_us + sample.device_busy_us;
            return sample;
        }
        let elapsed_us = now_us.saturating_sub(self.measured_until_us);
        self.measured_until_us += elapsed_us;
        // The device counts as busy for the whole time since the last report. If no cost was known
        // to be in flight, use the shard's own figure instead, because a shard may run a few
        // requests without reporting them.
        sample.device_busy_us = if self.in_flight_cost > 0 {
            elapsed_us
        } else {
            elapsed_us.min(sample.device_busy_us)
        };
        sample
    }

    fn add_sample(
        &mut self,
        shard: usize,
        sample: &CompletionSample,
        is_alone_by_reports: bool,
    ) -> RoundProgress {
        let has_allowances = self.has_allowances();
        self.estimator.add_sample(sample, || match has_allowances {
            true => (self.shards.iter().enumerate())
                .all(|(at, other)| at == shard || other.gauges.in_flight_cost.load(Relaxed) == 0),
            false => is_alone_by_reports,
        })
    }

    /// Reports of shards with allowances cover long times, which overlap. A round must last for two
    /// of them, or its rate would depend too much on how many happen to arrive within it.
    fn is_round_long_enough_for(&self, report: &ShardReport, now_us: u64) -> bool {
        let reports = self.estimator.estimate.active_shards.min(2) as u64;
        let report_us = now_us.saturating_sub(report.previous_report_at_us);
        !self.has_allowances()
            || self.estimator.current_round_began_at_us + reports * report_us <= now_us
    }

    /// The most that the allowances may add up to if every shard gets its demand.
    fn total_demand_max(&self, now_us: u64) -> usize {
        let [proven, proven_if_single_shard] = self.estimator.proven_budgets();
        match proven_if_single_shard >= SLOW_DEVICE_BUDGET_MAX && now_us >= self.contended_until_us
        {
            true => self.budget().max(OVERCOMMITMENT_FACTOR * proven),
            false => self.budget(),
        }
    }

    /// Records the `demand` of `shard`, and meets it if that takes nothing from other shards.
    /// Returns false if the budget must be divided again.
    fn try_adjust_allowance(&mut self, shard: usize, demand: Demand, now_us: u64) -> bool {
        let previous = std::mem::replace(&mut self.shards[shard].demand, demand);
        if !self.has_allowances() {
            return true;
        }
        let allowance = self.shards[shard].allowance();
        let total = self.total_allowances - allowance + demand.cost;
        if demand.cost <= allowance
            || (demand.cost <= self.budget() && total <= self.total_demand_max(now_us))
        {
            self.shards[shard].set_allowance(demand.cost);
            self.total_allowances = total;
            return true;
        }
        // A shard that was already limited has its fair share.
        allowance < previous.cost && demand.can_work_with(allowance)
    }

    /// Gives each shard an allowance, or makes the shards take turns if the budget is too small.
    fn divide_budget(&mut self, now_us: u64, woken: &mut Vec<Waker>) {
        let budget = self.budget();
        let total_max = self.total_demand_max(now_us);
        let meets_all_demands = |shards: &[ShardUsage]| {
            let mut costs = shards.iter().map(|shard| shard.demand.cost);
            costs.clone().sum::<usize>() <= total_max && costs.all(|cost| cost <= budget)
        };
        if !meets_all_demands(&self.shards) {
            let idle = self.shards.iter_mut().filter(|shard| !shard.is_active(now_us));
            idle.for_each(|shard| shard.demand = Demand::default());
        }
        let demands = self.shards.iter().map(|shard| shard.demand);
        let level = match self.estimator.estimate.budget_if_single_shard {
            _ if meets_all_demands(&self.shards) => usize::MAX,
            SLOW_DEVICE_BUDGET_MAX.. => fair_level(demands.clone(), budget),
            _ => 0,
        };
        if !demands.clone().all(|demand| demand.can_work_with(demand.allowance_at(level))) {
            return self.revoke_allowances(now_us);
        }
        self.total_allowances = demands.map(|demand| demand.allowance_at(level)).sum();
        (self.turns_until_us, self.is_probing_for_hang) = (None, false);
        self.budget_requests_with_shard.clear();
        self.granted_but_unclaimed_budget = 0;
        for shard in &mut self.shards {
            shard.set_allowance(shard.demand.allowance_at(level));
            shard.granted_but_unclaimed_budget = 0;
            if shard.waker.is_some() {
                woken.extend(shard.replace_waker(None));
            }
        }
    }

    /// Makes the shards take turns. Each notices it when it next starts or completes a request.
    pub(super) fn revoke_allowances(&mut self, now_us: u64) {
        if !self.has_allowances() {
            return;
        }
        self.turns_until_us = Some(now_us + TURNS_DURATION_US_MIN);
        (self.total_allowances, self.in_flight_cost) = (0, 0);
        for shard in &mut self.shards {
            // The demand is cleared so that the shard must report before it gets an allowance again.
            shard.demand = Demand::default();
            shard.set_allowance(0);
            // A shard stores its cost and then loads its allowance. So either this sees a request's
            // completion, or the shard sees the revocation and reports it.
            if std::mem::take(&mut shard.reports_seldom) {
                shard.current_and_previous_epoch_cost =
                    [shard.gauges.in_flight_cost.load(SeqCst), 0];
            }
            self.in_flight_cost += shard.current_and_previous_epoch_cost.iter().sum::<usize>();
        }
        (self.oldest_completed_request_epoch, self.recent_max_latency_us) = (None, 0);
        self.measured_until_us = now_us;
        self.estimator.begin_measurement_round(now_us);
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
        own.replace_waker(None);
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
            && self.in_flight_cost + self.granted_but_unclaimed_budget < self.budget()
        {
            let (bid, bidder) = self.budget_requests_with_shard.remove(0);
            self.grant_budget(bid, bidder, woken);
        }
        let own = &mut self.shards[shard];
        let collected = std::mem::take(&mut own.granted_but_unclaimed_budget);
        own.current_and_previous_epoch_cost[0] += collected;
        own.replace_waker(waker.filter(|_| budget_request.is_some() && collected == 0).cloned());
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
        let free =
            self.budget().saturating_sub(self.in_flight_cost + self.granted_but_unclaimed_budget);
        let cost = free
            .clamp(budget_request.cost, budget_request.cost + self.unreported_cost_per_shard_max());
        self.shards[shard].granted_but_unclaimed_budget = cost;
        self.granted_but_unclaimed_budget += cost;
        woken.extend(self.shards[shard].replace_waker(None));
    }

    /// Checks for hung requests if a check is due.
    pub(super) fn detect_hangs(&mut self, now_us: u64) -> HangCheck {
        if self.has_allowances() || now_us < self.next_hang_check_at_us {
            return HangCheck::NoProbe;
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
        if self.is_probing_for_hang { HangCheck::ProbeDue } else { HangCheck::NoProbe }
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
