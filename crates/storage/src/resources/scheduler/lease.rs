//! A shard's part of a device's I/O budget. Performs no I/O.
//!
//! All shards account for their I/O in one mutex-protected `SharedDeviceState` per device. A shard
//! that has an [allowance](super::allowance) locks it only to report a batch of completions, or to
//! ask for more. While shards take turns, a shard that is granted budget for a request also gets a
//! little extra budget that it may spend without the lock.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::Waker;

use super::allowance::{DemandMeter, ShardGauges};
use super::class::IoClass;
use super::device::{
    BudgetRequest, CompletionReport, Device, HANG_CHECK_PERIOD_BOUNDS_US, HangCheck,
    REQUESTS_PER_REPORT, SHARD_ACTIVITY_TIMEOUT_US, SLOW_REQUEST_REPORT_INTERVAL_US, ShardReport,
    lock_ignoring_poison,
};
use super::estimate::{DeviceCapacity, DeviceEstimate};
use super::flushes::DeviceFlushes;
use super::request::{IoKind, IoRequest};

/// While shards take turns, a shard's extra budget and its copy of the device's estimate expire
/// after this long.
const LEASE_DURATION_US: u64 = 5_000;
/// A shard with an allowance reports with its first request after this long, to renew that copy.
const REPORT_INTERVAL_US_MAX: u64 = 2_000_000;

/// A request in flight.
pub(super) struct StartedRequest {
    pub(super) request: IoRequest,
    started_at_us: u64,
    hang_check_epoch: u64,
    was_only_request_in_flight: bool,
}

/// Sums over requests in flight.
#[derive(Clone, Copy, Default)]
pub(super) struct InFlightLoad {
    cost: usize,
    pub(super) read_bytes: usize,
    pub(super) write_bytes: usize,
    pub(super) awaited_write_bytes: usize,
}

impl InFlightLoad {
    fn add_or_subtract_request(&mut self, request: IoRequest, apply: fn(&mut usize, usize)) {
        apply(&mut self.cost, request.cost());
        match request.kind {
            IoKind::Read => apply(&mut self.read_bytes, request.bytes),
            _ => apply(&mut self.write_bytes, request.bytes),
        }
        if request.class == IoClass::Awaited {
            apply(&mut self.awaited_write_bytes, request.bytes);
        }
    }
}

#[derive(Default)]
pub(super) struct BudgetLease {
    pub(super) estimate: DeviceEstimate,
    /// The latest start of a request in virtual time, on any shard.
    pub(super) fair_queue_virtual_time: u64,
    pub(super) flushes: Arc<DeviceFlushes>,
    device: Arc<Device>,
    shard_index: usize,
    gauges: Arc<ShardGauges>,
    demand: DemandMeter,
    /// Whether the shards had allowances at the last report. Otherwise they took turns.
    has_allowance: bool,
    /// Whether a request has waited for the allowance since the last report.
    was_limited: bool,
    reported_at_us: u64,
    /// It doubles up to `REQUESTS_PER_REPORT`, so that a new device is soon measured.
    requests_per_report: u64,
    stall_checked_at_us: u64,
    /// The cost in flight of the requests that started before `stall_checked_at_us`.
    cost_from_before_stall_check: usize,
    /// The I/O cost that the shard may still start without requesting more budget.
    remaining_budget: usize,
    unreported_cost_max: usize,
    expires_at_us: u64,
    /// Whether `device` currently counts any I/O cost of this shard as in flight.
    has_reported_cost_in_flight: bool,
    /// A request for I/O budget that is queued in `device`. `waker` is woken when it is
    /// granted.
    pending_budget_request: Option<BudgetRequest>,
    waker: Option<Waker>,
    /// The load of the requests in flight, by the epoch in which they started. Requests from
    /// earlier epochs are considered hung, and do not count.
    current_and_previous_epoch_load: [InFlightLoad; 2],
    hang_check_epoch: u64,
    unreported_completions: CompletionReport,
    busy_since_us: u64,
    average_write_latency_us: u64,
    /// A scratch list that is empty between calls, and is kept to reuse its allocation.
    wakers_to_wake: Vec<Waker>,
}

impl BudgetLease {
    pub(super) fn new(device: Arc<Device>) -> Self {
        let mut lease = BudgetLease::default();
        lease.shard_index =
            lock_ignoring_poison(&device.state).add_shard(Arc::clone(&lease.gauges));
        lease.flushes = Arc::clone(&device.flushes);
        (lease.device, lease.requests_per_report) = (device, 1);
        lease
    }

    pub(super) fn capacity_per_shard(&self) -> DeviceCapacity {
        self.estimate.capacity_per_shard(self.average_write_latency_us)
    }

    pub(super) fn sum_in_flight(&self, of: fn(&InFlightLoad) -> usize) -> usize {
        self.current_and_previous_epoch_load.iter().map(of).sum()
    }

    fn in_flight_cost(&self) -> usize {
        self.sum_in_flight(|load| load.cost)
    }

    /// True if no request of any shard has recently waited for the device's budget, and less than
    /// half of the budget is in flight. Takes no lock, so it knows other shards' load only from
    /// their reports.
    pub(super) fn has_spare_capacity(&self, now_us: u64) -> bool {
        now_us >= self.device.busy_until_us.load(Relaxed)
            && 2 * self.in_flight_cost() < self.estimate.in_flight_cost_budget
    }

    /// Sets the task to wake when this shard is granted I/O budget. Unless the device is yet to wake
    /// that task, the next attempt to acquire budget checks for a grant that has already been made.
    pub(super) fn set_waker(&mut self, waker: Option<&Waker>) {
        if !self.waker.as_ref().zip(waker).is_some_and(|(old, new)| old.will_wake(new)) {
            self.waker = waker.cloned();
            self.gauges.is_awaiting_turn.store(false, Relaxed);
        }
        self.expires_at_us = 0;
    }

    /// True if the shard has nothing to report, and will be woken for its turn.
    fn is_only_awaiting_turn(&self) -> bool {
        self.unreported_completions.cost == 0 && self.gauges.is_awaiting_turn.load(SeqCst)
    }

    /// Records that a request had to queue. If it is the first in its lane, it may be due before
    /// the request for which the shard is awaiting budget, so the scheduler's task is woken to
    /// choose again.
    pub(super) fn record_request_queued(&mut self, is_first_in_lane: bool) {
        self.unreported_completions.sample.had_queued_requests = true;
        if let Some(waker) = self
            .waker
            .as_ref()
            .filter(|_| is_first_in_lane && self.pending_budget_request.is_some())
        {
            waker.wake_by_ref();
        }
    }

    fn is_report_due(&self, now_us: u64) -> bool {
        if self.has_allowance {
            let sample = &self.unreported_completions.sample;
            let interval_us = if sample.had_slow_request {
                SLOW_REQUEST_REPORT_INTERVAL_US
            } else {
                REPORT_INTERVAL_US_MAX
            };
            return self.allowance() == 0
                || sample.requests >= self.requests_per_report
                || now_us >= self.reported_at_us + interval_us;
        }
        if self.is_only_awaiting_turn() {
            return false;
        }
        let has_become_idle = self.unreported_completions.cost > 0 && self.in_flight_cost() == 0;
        now_us >= self.expires_at_us
            || self.unreported_completions.cost > self.unreported_cost_max
            || (has_become_idle && self.has_reported_cost_in_flight)
    }

    fn allowance(&self) -> usize {
        self.gauges.allowance.load(SeqCst)
    }

    /// Returns true if `request` may start. Otherwise it must wait: with an allowance for one of the
    /// shard's requests to complete, and else for its turn, which wakes `waker`.
    pub(super) fn try_acquire_budget(
        &mut self,
        request: IoRequest,
        virtual_finish_time: u64,
        now_us: u64,
    ) -> bool {
        let cost = request.cost();
        let in_flight = self.in_flight_cost();
        let bid = BudgetRequest { virtual_finish_time, cost };
        let exceeds_demand = in_flight + cost > self.demand.reported.cost;
        // A shard whose queue grows asks for more than it needs, so that it seldom has to ask.
        let is_growing = exceeds_demand || (self.has_allowance && in_flight >= self.allowance());
        let headroom = if is_growing { in_flight / 2 } else { 0 };
        self.demand.record(cost, request.class.weight(), in_flight + cost + headroom);
        let needs_more = match self.has_allowance {
            true => exceeds_demand,
            false => self.remaining_budget < cost && self.pending_budget_request != Some(bid),
        };
        if needs_more || self.is_report_due(now_us) {
            self.report_usage_and_renew_budget(Some(bid), now_us);
        }
        if !self.has_allowance {
            return self.remaining_budget >= cost;
        }
        // One small write that a producer waits for may exceed the allowance. It would be the first
        // in turn, so it should not wait until a request of this particular shard completes.
        let overtakes = request.class == IoClass::Awaited
            && request.is_small()
            && self.sum_in_flight(|load| load.awaited_write_bytes) == 0;
        let is_admitted = overtakes || self.in_flight_cost() < self.allowance().max(1);
        self.was_limited |= !is_admitted;
        is_admitted
    }

    /// Gives up this shard's unused I/O budget, so that other shards can use it. Called when no
    /// request is ready to start.
    pub(super) fn release_unused_budget(&mut self, now_us: u64) {
        if self.is_report_due(now_us)
            || self.pending_budget_request.is_some()
            || self.remaining_budget > self.unreported_cost_max
        {
            self.report_usage_and_renew_budget(None, now_us);
        }
    }

    /// See [`SharedDeviceState::detect_hangs`].
    pub(super) fn detect_hangs(&mut self, now_us: u64) -> HangCheck {
        self.gauges.counts_as_active_until_us.store(now_us + SHARD_ACTIVITY_TIMEOUT_US, Relaxed);
        let holds_allowance = self.has_allowance && self.allowance() > 0;
        let is_due = match holds_allowance {
            true => self.check_for_stall(now_us),
            false => {
                !self.is_only_awaiting_turn()
                    || now_us >= self.device.next_hang_check_at_us.load(Relaxed)
            }
        };
        if !is_due {
            return HangCheck::NoProbe;
        }
        let mut device = lock_ignoring_poison(&self.device.state);
        if holds_allowance {
            device.revoke_allowances(now_us);
        }
        let check = device.detect_hangs(now_us);
        self.device.next_hang_check_at_us.store(device.next_hang_check_at_us, Relaxed);
        drop(device);
        self.report_usage_and_renew_budget(self.pending_budget_request, now_us);
        check
    }

    /// True if a request has been in flight since the previous check, or nothing has completed for
    /// as long as the shortest period between checks.
    fn check_for_stall(&mut self, now_us: u64) -> bool {
        let in_flight = self.in_flight_cost();
        self.stall_checked_at_us = now_us;
        std::mem::replace(&mut self.cost_from_before_stall_check, in_flight) > 0
            || (in_flight > 0 && now_us >= self.busy_since_us + HANG_CHECK_PERIOD_BOUNDS_US[0])
    }

    /// Records this shard's completed and in-flight I/O in the accounting state that all shards
    /// share, and replaces the shard's pending request for I/O budget with `budget_request`. Then
    /// updates how much budget the shard may spend, and for how long, before it must lock that
    /// state again.
    fn report_usage_and_renew_budget(
        &mut self,
        budget_request: Option<BudgetRequest>,
        now_us: u64,
    ) {
        let completed = std::mem::take(&mut self.unreported_completions);
        self.requests_per_report =
            (self.requests_per_report + completed.sample.requests).min(REQUESTS_PER_REPORT);
        self.gauges.counts_as_active_until_us.store(now_us + SHARD_ACTIVITY_TIMEOUT_US, Relaxed);
        let mut device = lock_ignoring_poison(&self.device.state);
        let mut catch_up = |epoch: u64| {
            self.current_and_previous_epoch_load =
                match epoch - std::mem::replace(&mut self.hang_check_epoch, epoch) {
                    0 => self.current_and_previous_epoch_load,
                    1 => [InFlightLoad::default(), self.current_and_previous_epoch_load[0]],
                    _ => Default::default(),
                };
            self.current_and_previous_epoch_load.map(|load| load.cost)
        };
        self.fair_queue_virtual_time =
            self.fair_queue_virtual_time.max(device.fair_queue_virtual_time);
        device.fair_queue_virtual_time = self.fair_queue_virtual_time;
        let report = ShardReport {
            completed,
            cost: catch_up(device.hang_check_epoch),
            demand: self.demand.report(),
            previous_report_at_us: std::mem::replace(&mut self.reported_at_us, now_us),
            had_allowance: self.has_allowance,
            was_limited: std::mem::take(&mut self.was_limited),
        };
        device.record_shard_report(self.shard_index, &report, now_us, &mut self.wakers_to_wake);
        // `record_shard_report` may have advanced `hang_check_epoch`.
        let cost = catch_up(device.hang_check_epoch);
        self.gauges.in_flight_cost.store(cost[0] + cost[1], Relaxed);
        self.has_allowance = device.has_allowances();
        let (budget_request, granted) = if self.has_allowance {
            self.remaining_budget = 0;
            (None, 0)
        } else {
            self.cost_from_before_stall_check = 0;
            let shard = self.shard_index;
            let waker = self.waker.as_ref();
            let woken = &mut self.wakers_to_wake;
            (budget_request, device.request_and_claim_budget(shard, budget_request, waker, woken))
        };
        (self.estimate, self.unreported_cost_max) =
            (device.estimate(), device.unreported_cost_per_shard_max());
        self.device.busy_until_us.store(device.busy_until_us(now_us), Relaxed);
        drop(device);
        self.remaining_budget = if budget_request.is_some() {
            granted
        } else {
            self.remaining_budget.min(self.unreported_cost_max)
        };
        self.pending_budget_request = budget_request.filter(|_| granted == 0);
        self.has_reported_cost_in_flight = granted > 0 || cost != [0; 2];
        self.expires_at_us = now_us + LEASE_DURATION_US;
        self.wakers_to_wake.drain(..).for_each(Waker::wake);
    }

    pub(super) fn record_request_start(
        &mut self,
        request: IoRequest,
        now_us: u64,
    ) -> StartedRequest {
        let was_alone = self.in_flight_cost() == 0;
        if was_alone {
            self.busy_since_us = now_us;
        }
        self.current_and_previous_epoch_load[0]
            .add_or_subtract_request(request, |sum, part| *sum += part);
        self.gauges.in_flight_cost.store(self.in_flight_cost(), Relaxed);
        self.gauges.counts_as_active_until_us.store(now_us + SHARD_ACTIVITY_TIMEOUT_US, Relaxed);
        // A probe request, which checks whether earlier requests hang, starts without I/O budget.
        // Mark the lease as expired, so that the next attempt to acquire or release budget records
        // the probe's cost in `device`.
        if !self.has_allowance && request.cost() > self.remaining_budget {
            self.expires_at_us = 0;
            self.gauges.is_awaiting_turn.store(false, Relaxed);
        }
        self.remaining_budget = self.remaining_budget.saturating_sub(request.cost());
        StartedRequest {
            request,
            started_at_us: now_us,
            hang_check_epoch: self.hang_check_epoch,
            was_only_request_in_flight: was_alone,
        }
    }

    /// Records that a request completed at `now_us`, or was abandoned if that is `None`.
    pub(super) fn record_request_end(&mut self, started: &StartedRequest, now_us: Option<u64>) {
        let request = started.request;
        if let Some(load) = self
            .current_and_previous_epoch_load
            .get_mut((self.hang_check_epoch - started.hang_check_epoch) as usize)
        {
            load.add_or_subtract_request(request, |sum, part| *sum -= part);
            if started.started_at_us <= self.stall_checked_at_us {
                self.cost_from_before_stall_check =
                    self.cost_from_before_stall_check.saturating_sub(request.cost());
            }
        }
        self.gauges.in_flight_cost.store(self.in_flight_cost(), SeqCst);
        self.unreported_completions.cost += request.cost();
        let Some(now_us) = now_us else { return };
        let oldest = self
            .unreported_completions
            .oldest_request_epoch
            .get_or_insert(started.hang_check_epoch);
        *oldest = started.hang_check_epoch.min(*oldest);
        let latency_us = now_us.saturating_sub(started.started_at_us);
        if request.kind != IoKind::Read {
            self.average_write_latency_us = (15 * self.average_write_latency_us + latency_us) / 16;
        }
        let mut sample = self.estimate.sample_for_request(
            request,
            latency_us,
            started.was_only_request_in_flight,
        );
        sample.device_busy_us =
            now_us.saturating_sub(std::mem::replace(&mut self.busy_since_us, now_us));
        let completed = &mut self.unreported_completions;
        completed.sample.add(&sample);
        completed.first_completed_at_us.get_or_insert(now_us);
        (completed.latest_sample, completed.latest_completed_at_us) = (sample, now_us);
    }
}

impl Drop for BudgetLease {
    fn drop(&mut self) {
        self.demand = DemandMeter::default();
        self.report_usage_and_renew_budget(None, self.busy_since_us);
    }
}
