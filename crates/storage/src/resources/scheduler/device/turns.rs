//! The queue in which shards that take turns wait for the budget of their next request.

use std::task::Waker;

use super::SharedDeviceState;

/// A shard's claim on the device's budget for its next I/O. As in weighted fair queueing, the claim
/// with the earliest virtual finish time is granted first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in super::super) struct BudgetRequest {
    pub(in super::super) virtual_finish_time: u64,
    pub(in super::super) cost: usize,
}

impl SharedDeviceState {
    /// The I/O cost that a shard may start or complete without a report while shards take turns.
    /// It is chosen so that `in_flight_cost` is wrong by at most a quarter of the budget.
    pub(in super::super) fn unreported_cost_per_shard_max(&self) -> usize {
        self.budget() / (4 * self.shards.len())
    }

    /// Replaces the pending budget request of `shard` with `budget_request`, and grants all pending
    /// requests that fit in the budget. Returns the cost granted to `shard`, which then counts as
    /// in flight. If that is 0, the later call that grants `budget_request` adds `waker` to its
    /// `woken` list.
    pub(in super::super) fn request_and_claim_budget(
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
}
