//! Estimates from completed requests how much I/O a device should have in flight. Performs no I/O.
//!
//! The *budget* is the request cost (bytes plus a fixed amount per request) that the device
//! completes within a target latency. Latency below the target therefore raises the budget, and
//! latency above it lowers the budget.

use super::class::IoClass;
use super::request::{IoKind, IoRequest, REQUEST_OVERHEAD_BYTES};

const IN_FLIGHT_BUDGET_MIN: usize = 256 << 10;
pub(super) const IN_FLIGHT_BUDGET_INITIAL: usize = 4 << 20;
const IN_FLIGHT_BUDGET_PER_SHARD_MAX: usize = 32 << 20;
/// With one active shard, the target latency is twice the latency of the idle device, within these
/// bounds.
const TARGET_LATENCY_BOUNDS_US: [u64; 2] = [5_000, 50_000];
/// The second and the third active shard each extend the target latency by this much, because
/// budget that is granted to a shard is unused while its thread waits for a CPU.
const TARGET_LATENCY_PER_EXTRA_SHARD_US: u64 = 5_000;
/// A round of measurement has at least this much busy time and this many requests.
const MEASUREMENT_ROUND_BUSY_US_MIN: u64 = 20_000;
const MEASUREMENT_ROUND_REQUESTS_MIN: u64 = 4;
/// The budget is the highest estimate of this many measurement rounds, because a shard that is
/// waiting for a CPU makes the device look slow.
const MEASUREMENT_ROUNDS_KEPT: usize = 4;
/// Measured device limits are discarded if the device has not been saturated for this long.
const MEASURED_CAPACITY_EXPIRY_US: u64 = 600_000_000;

/// A shard's share of the throughput that the device delivered when it was last the bottleneck.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeviceCapacity {
    /// The IOPS limit, measured with small requests.
    pub(crate) requests_per_second: Option<f64>,
    /// The bandwidth limit, measured with large requests.
    pub(crate) bytes_per_second: Option<f64>,
    /// The moving average of the latency of the shard's recent writes.
    pub(crate) write_latency_us: u64,
}

/// Whether the current measurement round has enough samples to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundProgress {
    Incomplete,
    Complete,
}

/// The current estimate of a device's performance. Each shard works with a recent copy.
#[derive(Clone, Copy)]
pub(super) struct DeviceEstimate {
    /// The cost that all shards together may have in flight.
    pub(super) in_flight_cost_budget: usize,
    /// The budget that a single shard's target latency would give. It measures the device's speed
    /// independently of the number of shards.
    pub(super) budget_if_single_shard: usize,
    /// The number of shards that used the device recently, but at least one.
    pub(super) active_shards: usize,
    requests_per_second: Option<f64>,
    bytes_per_second: Option<f64>,
    /// The lowest latency of any small request, and of a small synced write. Each is `None` until
    /// such a request has run alone on the device.
    idle_request_and_synced_write_latency_us: [Option<u64>; 2],
}

impl Default for DeviceEstimate {
    fn default() -> Self {
        DeviceEstimate {
            in_flight_cost_budget: IN_FLIGHT_BUDGET_INITIAL,
            budget_if_single_shard: IN_FLIGHT_BUDGET_INITIAL,
            active_shards: 1,
            requests_per_second: None,
            bytes_per_second: None,
            idle_request_and_synced_write_latency_us: [None; 2],
        }
    }
}

impl DeviceEstimate {
    pub(super) fn capacity_per_shard(&self, write_latency_us: u64) -> DeviceCapacity {
        let share = |rate: f64| rate / self.active_shards as f64;
        DeviceCapacity {
            requests_per_second: self.requests_per_second.map(share),
            bytes_per_second: self.bytes_per_second.map(share),
            write_latency_us,
        }
    }

    /// Returns the sample for one completed request. `was_alone` is set if its shard had no other
    /// request in flight.
    pub(super) fn sample_for_request(
        &self,
        request: IoRequest,
        latency_us: u64,
        was_alone: bool,
    ) -> CompletionSample {
        let is_synced = request.kind == IoKind::SyncedWrite;
        let idle_us = self.idle_request_and_synced_write_latency_us[usize::from(is_synced)]
            .or(self.idle_request_and_synced_write_latency_us[0]);
        let base_us = (2 * idle_us.unwrap_or(0))
            .clamp(TARGET_LATENCY_BOUNDS_US[0], TARGET_LATENCY_BOUNDS_US[1]);
        let target_latency_us = match self.active_shards {
            // With many shards, small buffered writes saturate a device at a low data rate. A lower
            // target latency does not reduce their throughput, because they grow while they wait in
            // the scheduler.
            3.. if request.coalesces_while_queued() => {
                (2 * idle_us.unwrap_or(0)).clamp(base_us / 2, base_us)
            }
            _ if request.coalesces_while_queued() => base_us,
            // On a slow device, a second shard does not extend the target latency. One request may
            // always exceed the budget, and it keeps the device busy until the other shard runs.
            2 if self.budget_if_single_shard < IN_FLIGHT_BUDGET_INITIAL => base_us,
            active => base_us + (active.min(3) as u64 - 1) * TARGET_LATENCY_PER_EXTRA_SHARD_US,
        };
        let target_sum = |us: u64| SumOfRequestTargetLatencies {
            unweighted_us: us,
            weighted_by_cost: us * request.cost() as u64,
        };
        let uncontended_us = (was_alone && request.is_small()).then_some(latency_us);
        CompletionSample {
            had_slow_request: latency_us > 2 * target_latency_us,
            requests: 1,
            metadata_requests: u64::from(request.class == IoClass::Metadata),
            bytes: request.bytes as u64,
            total_latency_us: latency_us,
            max_latency_us: latency_us,
            multi_and_single_shard_target_latency_sums: [target_latency_us, base_us]
                .map(target_sum),
            uncontended_request_and_synced_write_latency_us: [
                uncontended_us,
                uncontended_us.filter(|_| is_synced),
            ],
            ..CompletionSample::default()
        }
    }
}

/// The sum of the requests' target latencies, both unweighted and weighted by cost.
#[derive(Clone, Copy, Default)]
struct SumOfRequestTargetLatencies {
    unweighted_us: u64,
    weighted_by_cost: u64,
}

/// Sums over completed requests.
#[derive(Clone, Copy, Default)]
pub(super) struct CompletionSample {
    pub(super) device_busy_us: u64,
    pub(super) had_queued_requests: bool,
    /// Whether a request took more than twice its target latency.
    pub(super) had_slow_request: bool,
    pub(super) max_latency_us: u64,
    pub(super) requests: u64,
    metadata_requests: u64,
    bytes: u64,
    total_latency_us: u64,
    /// The sums of the target latencies from which `in_flight_cost_budget` and
    /// `budget_if_single_shard` are computed, in that order.
    multi_and_single_shard_target_latency_sums: [SumOfRequestTargetLatencies; 2],
    /// The lowest latencies of small requests that ran alone. They are candidates for
    /// [`DeviceEstimate::idle_request_and_synced_write_latency_us`].
    uncontended_request_and_synced_write_latency_us: [Option<u64>; 2],
}

fn min_option(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

impl CompletionSample {
    pub(super) fn add(&mut self, other: &CompletionSample) {
        self.device_busy_us += other.device_busy_us;
        self.had_queued_requests |= other.had_queued_requests;
        self.had_slow_request |= other.had_slow_request;
        self.max_latency_us = self.max_latency_us.max(other.max_latency_us);
        self.requests += other.requests;
        self.metadata_requests += other.metadata_requests;
        self.bytes += other.bytes;
        self.total_latency_us += other.total_latency_us;
        for (sum, part) in self
            .multi_and_single_shard_target_latency_sums
            .iter_mut()
            .zip(other.multi_and_single_shard_target_latency_sums)
        {
            sum.unweighted_us += part.unweighted_us;
            sum.weighted_by_cost = sum.weighted_by_cost.saturating_add(part.weighted_by_cost);
        }
        self.uncontended_request_and_synced_write_latency_us = [0, 1].map(|kind| {
            min_option(
                self.uncontended_request_and_synced_write_latency_us[kind],
                other.uncontended_request_and_synced_write_latency_us[kind],
            )
        });
    }

    /// Returns only the extreme latencies, without the sums from which rates are computed.
    pub(super) fn without_sums(&self) -> CompletionSample {
        CompletionSample {
            max_latency_us: self.max_latency_us,
            uncontended_request_and_synced_write_latency_us: self
                .uncontended_request_and_synced_write_latency_us,
            ..CompletionSample::default()
        }
    }

    fn is_saturated(&self) -> bool {
        let is_loaded =
            self.had_queued_requests || self.total_latency_us >= 2 * self.device_busy_us;
        // The sync timer writes durable marks in bursts, which show no lasting load.
        is_loaded && 2 * self.metadata_requests <= self.requests && self.has_latency_of_saturation()
    }

    pub(super) fn has_latency_of_saturation(&self) -> bool {
        3 * self.total_latency_us > self.multi_and_single_shard_target_latency_sums[1].unweighted_us
    }

    /// The values of `in_flight_cost_budget` and `budget_if_single_shard` that this rate supports.
    fn supported_budgets(&self) -> [usize; 2] {
        self.multi_and_single_shard_target_latency_sums
            .map(|sum| sum.weighted_by_cost.checked_div(self.device_busy_us).unwrap_or(0) as usize)
    }
}

#[derive(Default)]
pub(super) struct DeviceEstimator {
    pub(super) estimate: DeviceEstimate,
    last_saturated_at_us: u64,
    current_round: CompletionSample,
    pub(super) current_round_began_at_us: u64,
    /// The most recent measurement rounds, each with the `in_flight_cost_budget` and the
    /// `budget_if_single_shard` estimated from it.
    recent_rounds_with_budgets: [(CompletionSample, [usize; 2]); MEASUREMENT_ROUNDS_KEPT],
}

impl DeviceEstimator {
    /// Adds a shard's sample to the current round. `is_alone` tells whether no other shard has
    /// requests in flight.
    pub(super) fn add_sample(
        &mut self,
        sample: &CompletionSample,
        is_alone: impl Fn() -> bool,
    ) -> RoundProgress {
        for (idle_us, uncontended_us) in self
            .estimate
            .idle_request_and_synced_write_latency_us
            .iter_mut()
            .zip(sample.uncontended_request_and_synced_write_latency_us)
        {
            *idle_us =
                min_option(*idle_us, uncontended_us.filter(|_| idle_us.is_some() || is_alone()));
        }
        self.current_round.add(sample);
        // End a round only on a completion. Otherwise its busy time would include work on
        // unfinished requests, which understates the device's throughput.
        let is_complete = sample.requests > 0
            && self.current_round.device_busy_us >= MEASUREMENT_ROUND_BUSY_US_MIN
            && self.current_round.requests >= MEASUREMENT_ROUND_REQUESTS_MIN;
        if is_complete { RoundProgress::Complete } else { RoundProgress::Incomplete }
    }

    /// Begins a round, and returns the sums of the previous one.
    pub(super) fn begin_measurement_round(&mut self, now_us: u64) -> CompletionSample {
        self.current_round_began_at_us = now_us;
        std::mem::take(&mut self.current_round)
    }

    pub(super) fn end_measurement_round(&mut self, active_shards: usize, now_us: u64) {
        let round = self.begin_measurement_round(now_us);
        let estimate = &mut self.estimate;
        estimate.active_shards = active_shards.max(1);
        self.recent_rounds_with_budgets.rotate_right(1);
        self.recent_rounds_with_budgets[0].0 = round;
        // The scheduler may have held requests back to meet a lower target latency than a single
        // shard's. Low latency then does not show that the device can sustain
        // `budget_if_single_shard`.
        let is_short = round.had_queued_requests
            && round.multi_and_single_shard_target_latency_sums[0].unweighted_us
                < round.multi_and_single_shard_target_latency_sums[1].unweighted_us;
        for (at, budget) in
            [&mut estimate.in_flight_cost_budget, &mut estimate.budget_if_single_shard]
                .into_iter()
                .enumerate()
        {
            let target_sum = round.multi_and_single_shard_target_latency_sums[at];
            // A device that meets the target latency has not shown its limit, so its budget is not
            // lowered.
            let keeps_up =
                round.total_latency_us < target_sum.unweighted_us && (at == 0 || !is_short);
            let least = if keeps_up { *budget } else { IN_FLIGHT_BUDGET_MIN };
            let supported = round.supported_budgets()[at];
            self.recent_rounds_with_budgets[0].1[at] =
                supported.max(least).min(IN_FLIGHT_BUDGET_PER_SHARD_MAX * estimate.active_shards);
            *budget =
                self.recent_rounds_with_budgets.iter().map(|round| round.1[at]).fold(0, usize::max);
        }
        if self.was_saturated_in_all_rounds() {
            self.last_saturated_at_us = now_us;
            self.update_capacity_estimate();
        } else if now_us.saturating_sub(self.last_saturated_at_us) > MEASURED_CAPACITY_EXPIRY_US {
            (self.estimate.requests_per_second, self.estimate.bytes_per_second) = (None, None);
        }
    }

    /// The budgets that the latest round's rate supports. The estimate's may be higher, because they
    /// are not lowered while the device keeps up.
    pub(super) fn proven_budgets(&self) -> [usize; 2] {
        self.recent_rounds_with_budgets[0].0.supported_budgets()
    }

    pub(super) fn was_saturated_in_all_rounds(&self) -> bool {
        self.recent_rounds_with_budgets.iter().all(|round| round.0.is_saturated())
    }

    fn update_capacity_estimate(&mut self) {
        let mut sum = CompletionSample::default();
        self.recent_rounds_with_budgets.iter().for_each(|round| sum.add(&round.0));
        let (known, amount) = match (sum.bytes / sum.requests) as usize / REQUEST_OVERHEAD_BYTES {
            0 => (&mut self.estimate.requests_per_second, sum.requests),
            1..8 => return,
            _ => (&mut self.estimate.bytes_per_second, sum.bytes),
        };
        let rate = amount as f64 * 1e6 / sum.device_busy_us as f64;
        *known = Some(known.map_or(rate, |known| known + (rate - known) / 8.0));
    }
}
