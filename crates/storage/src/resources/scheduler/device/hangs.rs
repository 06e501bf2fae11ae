//! Stops counting hung requests against a device's budget.
//!
//! Requests in flight are grouped into epochs by the time at which they started. An unfinished
//! request stops counting against the budget only when requests of a later epoch complete first,
//! which shows that its file hangs while the device works. While nothing completes, one probe
//! request per check period is let through to detect that case. A device that is merely slow
//! completes its requests in order, so they keep counting.

use super::SharedDeviceState;

/// The minimum and maximum period of the check for hung requests. Within these bounds, the period
/// is the highest recent latency.
pub(in super::super) const HANG_CHECK_PERIOD_BOUNDS_US: [u64; 2] = [50_000, 1_000_000];

/// The result of a check for hung requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum HangCheck {
    NoProbe,
    /// No request has completed since the previous check. The caller should start one more, to
    /// probe whether the device still responds.
    ProbeDue,
}

impl SharedDeviceState {
    /// Checks for hung requests if a check is due.
    pub(in super::super) fn detect_hangs(&mut self, now_us: u64) -> HangCheck {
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
    pub(super) fn have_only_current_epoch_requests_completed(&self) -> bool {
        self.oldest_completed_request_epoch == Some(self.hang_check_epoch)
    }

    /// Starts a new epoch. Requests from before the epoch that is ending no longer count as in
    /// flight.
    pub(super) fn begin_hang_check_epoch(&mut self) {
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
