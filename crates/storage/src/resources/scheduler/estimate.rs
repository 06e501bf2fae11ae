//! Estimates from completed requests how much I/O a device should have in flight. Performs no I/O.
//!
//! The *budget* is the request cost (bytes plus a fixed amount per request) that the device
//! completes within a target latency. Latency below the target therefore raises the budget, and
//! latency above it lowers the budget.

use super::request::{IoRequest, REQUEST_OVERHEAD_BYTES, Transfer};

const BUDGET_MIN: usize = 256 << 10;
pub(super) const BUDGET_INITIAL: usize = 4 << 20;
const BUDGET_MAX: usize = 32 << 20;
/// With one active shard, the target latency is twice the latency of the idle device, within these
/// bounds.
const HORIZON_BOUNDS_US: [u64; 2] = [5_000, 50_000];
/// The second and the third active shard each extend the target latency by this much, because
/// budget that is granted to a shard is unused while its thread waits for a CPU.
const SHARD_HANDOVER_US: u64 = 5_000;
/// A round of measurement has at least this much busy time and this many requests.
const ROUND_US: u64 = 20_000;
const ROUND_REQUESTS: u64 = 4;
/// The budget is the highest estimate of this many measurement rounds, because a shard that is
/// waiting for a CPU makes the device look slow.
const ROUNDS_KEPT: usize = 4;
/// Measured device limits are discarded if the device has not been saturated for this long.
const LIMITS_EXPIRY_US: u64 = 600_000_000;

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

/// The current estimate of a device's performance. Each shard works with a recent copy.
#[derive(Clone, Copy)]
pub(super) struct DeviceEstimate {
    /// The cost that all shards together may have in flight.
    pub(super) budget: usize,
    /// The budget that a single shard's target latency would give. It measures the device's speed
    /// independently of the number of shards.
    pub(super) base_budget: usize,
    /// The number of shards that used the device recently, but at least one.
    pub(super) active_shards: usize,
    requests_per_second: Option<f64>,
    bytes_per_second: Option<f64>,
    /// The lowest latency of any small request, and of a small synced write. Each is `None` until
    /// such a request has run alone on the device.
    idle_latency_us: [Option<u64>; 2],
}

impl Default for DeviceEstimate {
    fn default() -> Self {
        DeviceEstimate {
            budget: BUDGET_INITIAL,
            base_budget: BUDGET_INITIAL,
            active_shards: 1,
            requests_per_second: None,
            bytes_per_second: None,
            idle_latency_us: [None; 2],
        }
    }
}

impl DeviceEstimate {
    pub(super) fn capacity(&self, write_latency_us: u64) -> DeviceCapacity {
        let share = |rate: f64| rate / self.active_shards as f64;
        DeviceCapacity {
            requests_per_second: self.requests_per_second.map(share),
            bytes_per_second: self.bytes_per_second.map(share),
            write_latency_us,
        }
    }

    /// Returns the sample for one completed request. `was_alone` is set if its shard had no other
    /// request in flight.
    pub(super) fn sample(&self, request: IoRequest, latency_us: u64, was_alone: bool) -> Sample {
        let is_synced = request.transfer == Transfer::SyncedWrite;
        let idle_us = self.idle_latency_us[usize::from(is_synced)].or(self.idle_latency_us[0]);
        let base_us = (2 * idle_us.unwrap_or(0)).clamp(HORIZON_BOUNDS_US[0], HORIZON_BOUNDS_US[1]);
        let horizon_us = match self.active_shards {
            // With many shards, small buffered writes saturate a device at a low data rate. A lower
            // target latency does not reduce their throughput, because they grow while they wait in
            // the scheduler.
            3.. if request.gains_by_waiting() => {
                (2 * idle_us.unwrap_or(0)).clamp(base_us / 2, base_us)
            }
            _ if request.gains_by_waiting() => base_us,
            // On a slow device, a second shard does not extend the target latency. One request may
            // always exceed the budget, and it keeps the device busy until the other shard runs.
            2 if self.base_budget < BUDGET_INITIAL => base_us,
            active => base_us + (active.min(3) as u64 - 1) * SHARD_HANDOVER_US,
        };
        let horizon = |us: u64| HorizonSum { us, weighted_by_cost: us * request.cost() as u64 };
        let uncontended_us = (was_alone && request.is_small()).then_some(latency_us);
        Sample {
            requests: 1,
            bytes: request.bytes as u64,
            latency_us,
            slowest_us: latency_us,
            horizons: [horizon_us, base_us].map(horizon),
            uncontended_latency_us: [uncontended_us, uncontended_us.filter(|_| is_synced)],
            ..Sample::default()
        }
    }
}

/// The sum of the requests' target latencies, both unweighted and weighted by cost.
#[derive(Clone, Copy, Default)]
struct HorizonSum {
    us: u64,
    weighted_by_cost: u64,
}

/// Sums over completed requests.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) busy_us: u64,
    pub(super) had_queue: bool,
    pub(super) slowest_us: u64,
    requests: u64,
    bytes: u64,
    latency_us: u64,
    /// The sums of the target latencies from which `in_flight_budget` and `single_shard_budget` are
    /// computed, in that order.
    horizons: [HorizonSum; 2],
    /// The lowest latencies of small requests that ran alone. They are candidates for
    /// [`DeviceEstimate::idle_latency_us`].
    uncontended_latency_us: [Option<u64>; 2],
}

fn min_option(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

impl Sample {
    pub(super) fn add(&mut self, other: &Sample) {
        self.busy_us += other.busy_us;
        self.had_queue |= other.had_queue;
        self.slowest_us = self.slowest_us.max(other.slowest_us);
        self.requests += other.requests;
        self.bytes += other.bytes;
        self.latency_us += other.latency_us;
        for (sum, part) in self.horizons.iter_mut().zip(other.horizons) {
            sum.us += part.us;
            sum.weighted_by_cost = sum.weighted_by_cost.saturating_add(part.weighted_by_cost);
        }
        self.uncontended_latency_us = [0, 1].map(|kind| {
            min_option(self.uncontended_latency_us[kind], other.uncontended_latency_us[kind])
        });
    }

    fn is_saturated(&self) -> bool {
        let is_loaded = self.had_queue || self.latency_us >= 2 * self.busy_us;
        is_loaded && 3 * self.latency_us > self.horizons[1].us
    }
}

#[derive(Default)]
pub(super) struct Estimator {
    pub(super) estimate: DeviceEstimate,
    last_saturated_us: u64,
    round: Sample,
    /// The most recent measurement rounds, each with the `in_flight_budget` and the
    /// `single_shard_budget` estimated from it.
    rounds: [(Sample, [usize; 2]); ROUNDS_KEPT],
}

impl Estimator {
    /// Adds a shard's sample to the current round. `is_alone` is set if no other shard has requests
    /// in flight. Returns true if the round is complete.
    pub(super) fn add(&mut self, sample: &Sample, is_alone: bool) -> bool {
        for (idle_us, uncontended_us) in
            self.estimate.idle_latency_us.iter_mut().zip(sample.uncontended_latency_us)
        {
            *idle_us =
                min_option(*idle_us, uncontended_us.filter(|_| is_alone || idle_us.is_some()));
        }
        self.round.add(sample);
        // End a round only on a completion. Otherwise its busy time would include work on
        // unfinished requests, which understates the device's throughput.
        sample.requests > 0
            && self.round.busy_us >= ROUND_US
            && self.round.requests >= ROUND_REQUESTS
    }

    pub(super) fn end_round(&mut self, active: usize, now_us: u64) {
        let (round, estimate) = (std::mem::take(&mut self.round), &mut self.estimate);
        estimate.active_shards = active.max(1);
        self.rounds.rotate_right(1);
        self.rounds[0].0 = round;
        // The scheduler may have held requests back to meet a lower target latency than a single
        // shard's. Low latency then does not show that the device can sustain
        // `single_shard_budget`.
        let is_short = round.had_queue && round.horizons[0].us < round.horizons[1].us;
        for (at, budget) in
            [&mut estimate.budget, &mut estimate.base_budget].into_iter().enumerate()
        {
            let horizon = round.horizons[at];
            // A device that meets the target latency has not shown its limit, so its budget is not
            // lowered.
            let keeps_up = round.latency_us < horizon.us && (at == 0 || !is_short);
            let least = if keeps_up { *budget } else { BUDGET_MIN };
            let supported = (horizon.weighted_by_cost / round.busy_us) as usize;
            self.rounds[0].1[at] = supported.max(least).min(BUDGET_MAX * estimate.active_shards);
            *budget = self.rounds.iter().map(|round| round.1[at]).fold(0, usize::max);
        }
        if self.rounds.iter().all(|round| round.0.is_saturated()) {
            self.last_saturated_us = now_us;
            self.learn_capacity();
        } else if now_us.saturating_sub(self.last_saturated_us) > LIMITS_EXPIRY_US {
            (estimate.requests_per_second, estimate.bytes_per_second) = (None, None);
        }
    }

    fn learn_capacity(&mut self) {
        let mut sum = Sample::default();
        self.rounds.iter().for_each(|round| sum.add(&round.0));
        let (known, amount) = match (sum.bytes / sum.requests) as usize / REQUEST_OVERHEAD_BYTES {
            0 => (&mut self.estimate.requests_per_second, sum.requests),
            1..8 => return,
            _ => (&mut self.estimate.bytes_per_second, sum.bytes),
        };
        let rate = amount as f64 * 1e6 / sum.busy_us as f64;
        *known = Some(known.map_or(rate, |known| known + (rate - known) / 8.0));
    }
}
