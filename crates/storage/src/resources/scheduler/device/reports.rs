//! What shards report to their device, and how the reports become measurements of it.

use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;

use super::super::allowance::Demand;
use super::super::estimate::{CompletionSample, RoundProgress};
use super::{BUSY_AFTER_REPORT_US_MAX, BUSY_AFTER_WAIT_US, SharedDeviceState};

/// After a measurement round has found a device saturated, it counts as busy for this long.
const BUSY_AFTER_SATURATION_US: u64 = 100_000;
/// A shard with an allowance reports after this many requests.
pub(in super::super) const REQUESTS_PER_REPORT: u64 = 64;
/// It reports slow requests earlier, but at most this often.
pub(in super::super) const SLOW_REQUEST_REPORT_INTERVAL_US: u64 = 5_000;

/// A shard's completions since its last report.
#[derive(Default)]
pub(in super::super) struct CompletionReport {
    pub(in super::super) sample: CompletionSample,
    pub(in super::super) first_completed_at_us: Option<u64>,
    pub(in super::super) latest_completed_at_us: u64,
    pub(in super::super) latest_sample: CompletionSample,
    pub(in super::super) cost: usize,
    pub(in super::super) oldest_request_epoch: Option<u64>,
}

/// What a shard tells the device when it takes the lock.
pub(in super::super) struct ShardReport {
    pub(in super::super) completed: CompletionReport,
    /// The cost in flight of the requests started in the current and in the previous epoch.
    pub(in super::super) cost: [usize; 2],
    pub(in super::super) demand: Demand,
    pub(in super::super) previous_report_at_us: u64,
    /// Whether the shard has worked with an allowance since its previous report.
    pub(in super::super) had_allowance: bool,
    /// Whether a request has waited because that allowance was in use.
    pub(in super::super) was_limited: bool,
}

impl SharedDeviceState {
    /// Records the report of `shard`, and adjusts the allowances. Shards that no longer need to
    /// wait for their turn are added to `woken`.
    pub(in super::super) fn record_shard_report(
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
}
