//! Divides a device's budget into allowances, or revokes them so that shards take turns.

use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;

use super::super::allowance::{Demand, fair_level};
use super::{ShardUsage, SharedDeviceState};

/// Shards take turns for at least this long, which is enough to detect a hung request.
const TURNS_DURATION_US_MIN: u64 = 200_000;
/// On a device with a smaller budget than this, shards take turns instead of getting less than
/// their demand. It completes only a few thousand requests a second, so the lock is cheap, and each
/// request matters to the latency of the others.
const SLOW_DEVICE_BUDGET_MAX: usize = 1 << 20;
/// While a faster device has spare capacity, its allowances may add up to this many times the budget
/// that it has proven, because lightly loaded shards seldom use theirs at the same time.
const OVERCOMMITMENT_FACTOR: usize = 4;

impl SharedDeviceState {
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
    pub(super) fn try_adjust_allowance(
        &mut self,
        shard: usize,
        demand: Demand,
        now_us: u64,
    ) -> bool {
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
    pub(super) fn divide_budget(&mut self, now_us: u64, woken: &mut Vec<Waker>) {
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
    pub(in super::super) fn revoke_allowances(&mut self, now_us: u64) {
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
}
