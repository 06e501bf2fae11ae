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

use super::estimate::{DeviceEstimate, Estimator, Sample};
use super::flushes::FlushPacer;

/// The minimum and maximum period of the check for hung requests. Within these bounds, the period
/// is the highest recent latency.
pub(super) const HANG_CHECK_BOUNDS_US: [u64; 2] = [50_000, 1_000_000];
/// A shard counts as active for this long after it has used the device.
const ACTIVE_FOR_US: u64 = 200_000;

/// The I/O budgets of the devices that several shards use. Clones share them.
#[derive(Clone, Default)]
pub struct Devices(Arc<Mutex<HashMap<u64, Arc<Mutex<Device>>>>>);

impl Devices {
    pub(super) fn get(&self, id: u64) -> Arc<Mutex<Device>> {
        Arc::clone(lock(&self.0).entry(id).or_default())
    }
}

/// Locks `mutex` even if it is poisoned, because a shard that panics must not stop the others.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A shard's claim on the device's budget for its next I/O. As in weighted fair queueing, the claim
/// with the earliest virtual finish time is granted first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Bid {
    pub(super) virtual_finish: u64,
    pub(super) cost: usize,
}

/// A shard's completions since its last report.
#[derive(Default)]
pub(super) struct Completions {
    pub(super) sample: Sample,
    pub(super) cost: usize,
    pub(super) oldest_generation: Option<u64>,
}

#[derive(Default)]
struct ShardUsage {
    /// The cost that the shard had in flight at its last report: first of the requests started in
    /// the current epoch, then of those started in the previous one.
    cost: [usize; 2],
    /// The cost that was granted to the shard and that it has not collected yet.
    granted: usize,
    waker: Option<Waker>,
    active_until_us: u64,
}

#[derive(Default)]
pub(super) struct Device {
    pub(super) generation: u64,
    /// The latest virtual time of any shard.
    pub(super) virtual_time: u64,
    pub(super) flushes: FlushPacer,
    estimator: Estimator,
    shards: Vec<ShardUsage>,
    /// The pending budget requests and their shards, in the order in which they will be granted.
    /// Each shard has at most one.
    bids: Vec<(Bid, usize)>,
    /// This field and `uncollected_grant_cost` are sums over all `shards`.
    in_flight: usize,
    granted: usize,
    reported_us: u64,
    /// The oldest epoch among the requests that have completed since the last hang check.
    oldest_completed_generation: Option<u64>,
    slowest_us: u64,
    /// Whether no request completed between the last two hang checks, so that a probe request is
    /// let through.
    is_probing: bool,
    period_us: u64,
    period_ends_us: u64,
}

impl Device {
    /// Adds a shard, and returns its index.
    pub(super) fn add_shard(&mut self) -> usize {
        self.shards.push(ShardUsage::default());
        self.shards.len() - 1
    }

    pub(super) fn estimate(&self) -> DeviceEstimate {
        self.estimator.estimate
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight + self.granted == 0
    }

    /// The cost that a shard may start or complete without reporting it. It is chosen so that the
    /// device's count is wrong by at most a quarter of the budget.
    pub(super) fn lease_size(&self) -> usize {
        self.estimator.estimate.budget / (4 * self.shards.len())
    }

    /// Records the requests that `shard` has completed, and the `cost` that it has in flight now.
    pub(super) fn report(
        &mut self,
        shard: usize,
        mut completed: Completions,
        cost: [usize; 2],
        now_us: u64,
    ) {
        let elapsed_us = now_us.saturating_sub(self.reported_us);
        self.reported_us += elapsed_us;
        // The shards' busy times overlap and cannot be summed, so the device counts as busy for the
        // whole time since the last report. If no cost was known to be in flight, use the shard's
        // own figure instead, because a shard may run a few requests without reporting them.
        let busy_us = &mut completed.sample.busy_us;
        *busy_us = if self.in_flight > 0 { elapsed_us } else { elapsed_us.min(*busy_us) };
        let own = &mut self.shards[shard];
        let others = self.in_flight - own.cost[0] - own.cost[1];
        (own.cost, own.active_until_us) = (cost, now_us + ACTIVE_FOR_US);
        self.in_flight = others + cost[0] + cost[1];
        self.oldest_completed_generation =
            self.oldest_completed_generation.into_iter().chain(completed.oldest_generation).min();
        if self.is_probing && self.is_previous_generation_overtaken() {
            self.begin_generation();
        }
        self.slowest_us = self.slowest_us.max(completed.sample.slowest_us);
        if self.estimator.add(&completed.sample, others == 0) {
            let active = self.shards.iter().filter(|shard| shard.active_until_us > now_us);
            self.estimator.end_round(active.count(), now_us);
        }
    }

    /// Replaces the pending budget request of `shard` with `bid`, and grants all pending requests
    /// that fit in the budget. Returns the cost granted to `shard`, which then counts as in flight.
    /// If that is 0, the later call that grants `bid` adds `waker` to its `woken` list.
    pub(super) fn submit_bid(
        &mut self,
        shard: usize,
        bid: Option<Bid>,
        waker: Option<&Waker>,
        woken: &mut Vec<Waker>,
    ) -> usize {
        let own = &mut self.shards[shard];
        let earlier = std::mem::take(&mut own.granted);
        own.waker = None;
        self.granted -= earlier;
        self.bids.retain(|(_, bidder)| *bidder != shard);
        match bid {
            Some(bid) if bid.cost <= earlier => self.grant(bid, shard, woken),
            Some(bid) => {
                let at = self.bids.partition_point(|(other, bidder)| {
                    (other.virtual_finish, *bidder) < (bid.virtual_finish, shard)
                });
                self.bids.insert(at, (bid, shard));
            }
            None => {}
        }
        while !self.bids.is_empty()
            && self.in_flight + self.granted < self.estimator.estimate.budget
        {
            let (bid, bidder) = self.bids.remove(0);
            self.grant(bid, bidder, woken);
        }
        let own = &mut self.shards[shard];
        let collected = std::mem::take(&mut own.granted);
        own.cost[0] += collected;
        own.waker = waker.filter(|_| bid.is_some() && collected == 0).cloned();
        self.granted -= collected;
        self.in_flight += collected;
        collected
    }

    /// Grants the requested cost, plus up to `unreported_cost_max` for further I/O if the budget
    /// allows.
    fn grant(&mut self, bid: Bid, shard: usize, woken: &mut Vec<Waker>) {
        let free = self.estimator.estimate.budget.saturating_sub(self.in_flight + self.granted);
        let cost = free.clamp(bid.cost, bid.cost + self.lease_size());
        self.shards[shard].granted = cost;
        self.granted += cost;
        woken.extend(self.shards[shard].waker.take());
    }

    /// Checks for hung requests if the period has ended. Returns true if the caller should start a
    /// request as a probe.
    pub(super) fn tick(&mut self, now_us: u64) -> bool {
        if now_us < self.period_ends_us {
            return false;
        }
        if self.is_previous_generation_overtaken()
            || self.shards.iter().all(|shard| shard.cost[1] == 0)
        {
            self.begin_generation();
        }
        self.is_probing = self.oldest_completed_generation.take().is_none();
        if !self.is_probing {
            self.period_us = std::mem::take(&mut self.slowest_us);
        }
        self.period_ends_us =
            now_us + self.period_us.clamp(HANG_CHECK_BOUNDS_US[0], HANG_CHECK_BOUNDS_US[1]);
        self.is_probing
    }

    /// True if requests have completed since the last hang check, and all of them started in the
    /// current epoch. Older requests that are still in flight then count as hung.
    fn is_previous_generation_overtaken(&self) -> bool {
        self.oldest_completed_generation == Some(self.generation)
    }

    /// Starts a new epoch. Requests from before the epoch that is ending no longer count as in
    /// flight.
    fn begin_generation(&mut self) {
        self.generation += 1;
        // Revoke uncollected grants, so that a stalled shard does not hold budget. Such a shard has
        // been woken, and requests budget again when it runs.
        self.granted = 0;
        for shard in &mut self.shards {
            self.in_flight -= shard.cost[1];
            (shard.cost, shard.granted) = ([0, shard.cost[0]], 0);
        }
    }
}
