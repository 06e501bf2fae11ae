//! A shard's part of a device's I/O budget. Performs no I/O.
//!
//! All shards account for their I/O in one mutex-protected `SharedDeviceState` per device. A shard
//! that is granted budget for a request also gets a lease: extra budget that it may spend without
//! locking that state. It likewise records its completed requests there only once their cost adds
//! up to about one lease. A faster device has larger leases, so the mutex is rarely locked.

use std::sync::{Arc, Mutex};
use std::task::Waker;

use super::class::IoClass;
use super::device::{BudgetRequest, CompletionReport, SharedDeviceState, lock_ignoring_poison};
use super::estimate::{DeviceCapacity, DeviceEstimate};
use super::flushes::FlushPacer;
use super::request::{IoKind, IoRequest};

/// A shard's budget lease and its copy of the device's estimate expire after this long.
const LEASE_DURATION_US: u64 = 5_000;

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
    device_state: Arc<Mutex<SharedDeviceState>>,
    shard_index: usize,
    /// The I/O cost that the shard may still start without requesting more budget.
    remaining_budget: usize,
    unreported_cost_max: usize,
    expires_at_us: u64,
    /// Whether `device_state` currently counts any I/O cost of this shard as in flight.
    has_reported_cost_in_flight: bool,
    /// A request for I/O budget that is queued in `device_state`. `waker` is woken when it is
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
    pub(super) fn new(device: Arc<Mutex<SharedDeviceState>>) -> Self {
        let mut lease = BudgetLease::default();
        lease.shard_index = lock_ignoring_poison(&device).add_shard();
        lease.device_state = device;
        lease
    }

    pub(super) fn capacity_per_shard(&self) -> DeviceCapacity {
        self.estimate.capacity_per_shard(self.average_write_latency_us)
    }

    pub(super) fn with_flush_pacer<T>(&self, with: impl FnOnce(&mut FlushPacer) -> T) -> T {
        with(&mut lock_ignoring_poison(&self.device_state).flush_pacer)
    }

    pub(super) fn sum_in_flight(&self, of: fn(&InFlightLoad) -> usize) -> usize {
        self.current_and_previous_epoch_load.iter().map(of).sum()
    }

    /// True if no shard is known to have a request in flight.
    pub(super) fn is_device_idle(&self) -> bool {
        self.sum_in_flight(|load| load.cost) == 0
            && lock_ignoring_poison(&self.device_state).is_idle()
    }

    /// Sets the task to wake when this shard is granted I/O budget. It also marks the lease as
    /// expired, so that the next attempt to acquire budget checks `device_state` for a grant that
    /// has already been made.
    pub(super) fn set_waker(&mut self, waker: Option<&Waker>) {
        (self.waker, self.expires_at_us) = (waker.cloned(), 0);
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
        let has_become_idle =
            self.unreported_completions.cost > 0 && self.sum_in_flight(|load| load.cost) == 0;
        now_us >= self.expires_at_us
            || self.unreported_completions.cost > self.unreported_cost_max
            || (has_become_idle && self.has_reported_cost_in_flight)
    }

    /// Returns true if the I/O may start. Otherwise `budget_request` stays queued in `device_state`
    /// until enough budget is free.
    pub(super) fn try_acquire_budget(
        &mut self,
        budget_request: BudgetRequest,
        now_us: u64,
    ) -> bool {
        if self.is_report_due(now_us)
            || (self.remaining_budget < budget_request.cost
                && self.pending_budget_request != Some(budget_request))
        {
            self.report_usage_and_renew_budget(Some(budget_request), now_us);
        }
        self.remaining_budget >= budget_request.cost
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

    /// See [`SharedDeviceState::detect_hangs_and_check_probe_due`].
    pub(super) fn detect_hangs_and_check_probe_due(&mut self, now_us: u64) -> bool {
        let is_probing =
            lock_ignoring_poison(&self.device_state).detect_hangs_and_check_probe_due(now_us);
        self.report_usage_and_renew_budget(self.pending_budget_request, now_us);
        is_probing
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
        let mut device = lock_ignoring_poison(&self.device_state);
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
        let cost = catch_up(device.hang_check_epoch);
        device.record_shard_report(
            self.shard_index,
            std::mem::take(&mut self.unreported_completions),
            cost,
            now_us,
        );
        // `record_shard_report` may have advanced `hang_check_epoch`.
        let cost = catch_up(device.hang_check_epoch);
        let granted = device.request_and_claim_budget(
            self.shard_index,
            budget_request,
            self.waker.as_ref(),
            &mut self.wakers_to_wake,
        );
        (self.estimate, self.unreported_cost_max) =
            (device.estimate(), device.unreported_cost_per_shard_max());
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
        let was_alone = self.sum_in_flight(|load| load.cost) == 0;
        if was_alone {
            self.busy_since_us = now_us;
        }
        self.current_and_previous_epoch_load[0]
            .add_or_subtract_request(request, |sum, part| *sum += part);
        // A probe request, which checks whether earlier requests hang, starts without I/O budget.
        // Mark the lease as expired, so that the next attempt to acquire or release budget records
        // the probe's cost in `device_state`.
        if request.cost() > self.remaining_budget {
            self.expires_at_us = 0;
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
        }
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
        self.unreported_completions.sample.add(&sample);
    }
}

impl Drop for BudgetLease {
    fn drop(&mut self) {
        self.report_usage_and_renew_budget(None, self.busy_since_us);
    }
}
