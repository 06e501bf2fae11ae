//! Divides a device's budget into *allowances*. Performs no I/O.
//!
//! An allowance is the cost that one shard may have in flight. Completed requests free it for the
//! shard's next ones, so the shard needs no lock for as long as its allowance lasts.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

/// An allowance that is less than its shard's demand must hold this many of the shard's requests.
/// The last request may exceed it, which would otherwise lengthen the device's queue too much.
const REQUESTS_PER_LIMITED_ALLOWANCE_MIN: usize = 4;

/// What one shard and the holder of the device's lock tell each other. Requests touch only their
/// own shard's gauges, which are aligned to avoid false sharing.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct ShardGauges {
    /// Written under the device's lock. It is 0 if the shard has no allowance.
    pub(super) allowance: AtomicUsize,
    /// Whether the device will wake the shard when it is its turn, so that it need not ask.
    pub(super) is_awaiting_turn: AtomicBool,
    /// This field and the next are written by the shard.
    pub(super) in_flight_cost: AtomicUsize,
    pub(super) counts_as_active_until_us: AtomicU64,
}

/// What a shard needs in order not to wait.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    /// The highest cost that the shard has recently wanted in flight.
    pub(super) cost: usize,
    largest_request_cost: usize,
    /// The mean weight of the classes of its requests.
    weight: usize,
}

impl Demand {
    /// The shard's allowance at a level from [`fair_level`].
    pub(super) fn allowance_at(&self, level: usize) -> usize {
        self.cost.min(level.saturating_mul(self.weight))
    }

    pub(super) fn can_work_with(&self, allowance: usize) -> bool {
        allowance >= self.cost.min(REQUESTS_PER_LIMITED_ALLOWANCE_MIN * self.largest_request_cost)
    }
}

/// Measures a shard's demand between two reports.
#[derive(Default)]
pub(super) struct DemandMeter {
    pub(super) reported: Demand,
    peak_cost: usize,
    largest_request_cost: usize,
    total_cost: u64,
    total_cost_times_weight: u64,
}

impl DemandMeter {
    /// Records a request of `cost` and `weight`, with which the shard wants `wanted_cost` in flight.
    pub(super) fn record(&mut self, cost: usize, weight: u64, wanted_cost: usize) {
        self.peak_cost = self.peak_cost.max(wanted_cost);
        self.largest_request_cost = self.largest_request_cost.max(cost);
        self.total_cost += cost as u64;
        self.total_cost_times_weight += cost as u64 * weight;
    }

    /// Returns the demand to report. It rises at once, and falls by an eighth per report.
    pub(super) fn report(&mut self) -> Demand {
        let last = self.reported;
        let reported = Demand {
            cost: self.peak_cost.max(last.cost - last.cost / 8),
            largest_request_cost: self.largest_request_cost.max(last.largest_request_cost / 8 * 7),
            weight: (self.total_cost_times_weight.checked_div(self.total_cost))
                .map_or(last.weight, |weight| weight as usize),
        };
        *self = DemandMeter { reported, ..DemandMeter::default() };
        reported
    }
}

/// Divides `budget` by weighted max-min fairness. Returns the allowance per unit of weight.
///
/// Shards whose demand is met seldom use all of it at once, so those whose demand is not met get at
/// least half of the budget together.
pub(super) fn fair_level(demands: impl Iterator<Item = Demand> + Clone, budget: usize) -> usize {
    let mut level = 0;
    loop {
        let mut met_cost = 0;
        let mut unmet_weight = 0;
        for demand in demands.clone() {
            match demand.allowance_at(level) == demand.cost {
                true => met_cost += demand.cost,
                false => unmet_weight += demand.weight,
            }
        }
        match budget.saturating_sub(met_cost).checked_div(unmet_weight) {
            None => return usize::MAX,
            Some(higher) if higher > level => level = higher,
            Some(_) => return level.max(budget / 2 / unmet_weight),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowances<const N: usize>(costs_and_weights: [(usize, usize); N]) -> [usize; N] {
        let demands =
            costs_and_weights.map(|(cost, weight)| Demand { cost, weight, ..Demand::default() });
        let level = fair_level(demands.into_iter(), 1000);
        demands.map(|demand| demand.allowance_at(level))
    }

    #[test]
    fn small_demands_are_met_and_the_others_share_the_rest_by_weight() {
        assert_eq!(allowances([(100, 1), (900, 1), (0, 0)]), [100, 900, 0]);
        assert_eq!(allowances([(100, 1), (900, 1), (900, 2)]), [100, 300, 600]);
        assert_eq!(allowances([(300, 1), (300, 1), (200, 1), (900, 1)]), [266, 266, 200, 266]);
        assert_eq!(allowances([(240, 1), (240, 1), (240, 1), (900, 1)]), [240, 240, 240, 500]);
    }
}
