//! The statistics of a phase. Each thread collects its own, and they are merged at the end.

use std::time::{Duration, Instant};

use crate::latency::Latency;
use crate::results::ThroughputSeries;
use crate::stats::per_second::PerSecondLatencies;

/// The timing and size of one append, poll or read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimedOperation {
    /// The scheduled send time, or `None` in a closed-loop workload, which sends each operation
    /// when an earlier one completes.
    pub(crate) scheduled_at: Option<Instant>,
    /// The actual send time.
    pub(crate) sent_at: Instant,
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
}

/// The throughput and latency of the operations that completed in a phase.
#[derive(Debug, Clone)]
pub(crate) struct PhaseStats {
    start: Instant,
    pub(crate) end: Instant,
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
    /// The time from sending an operation until its completion.
    pub(crate) service_time: Latency,
    /// The time from the scheduled start until completion. `None` until a scheduled operation is
    /// recorded.
    pub(crate) response_time: Option<Latency>,
    pub(crate) throughput_series: ThroughputSeries,
    /// The user-visible latency for each second: the response time of scheduled operations, and
    /// otherwise the service time.
    pub(crate) latency_by_second: PerSecondLatencies,
    /// Whether a producer sent all batches of its plan.
    pub(crate) sent_all_planned_batches: bool,
}

impl PhaseStats {
    /// Creates empty statistics. Operations that complete before `start` are warm-up and are not
    /// counted.
    pub(crate) fn new(start: Instant) -> PhaseStats {
        PhaseStats {
            start,
            end: start,
            bytes: 0,
            messages: 0,
            service_time: Latency::default(),
            response_time: None,
            throughput_series: ThroughputSeries::new(start),
            latency_by_second: PerSecondLatencies::new(start),
            sent_all_planned_batches: false,
        }
    }

    /// Records an operation that completed at `completed_at`.
    pub(crate) fn record(&mut self, operation: TimedOperation, completed_at: Instant) {
        if completed_at < self.start {
            return;
        }
        let TimedOperation { scheduled_at, sent_at, bytes, messages } = operation;
        self.end = self.end.max(completed_at);
        self.bytes += bytes;
        self.messages += messages;
        self.service_time.record(completed_at.saturating_duration_since(sent_at));
        if let Some(scheduled_at) = scheduled_at {
            let response = self.response_time.get_or_insert_default();
            response.record(completed_at.saturating_duration_since(scheduled_at));
        }
        self.throughput_series.record(completed_at, bytes, messages);
        let user_latency = completed_at.saturating_duration_since(scheduled_at.unwrap_or(sent_at));
        self.latency_by_second.record(completed_at, user_latency);
    }

    /// Records the whole phase as one operation that lasted from the start until `completed_at`.
    pub(crate) fn record_phase_as_one_operation(&mut self, bytes: u64, completed_at: Instant) {
        let operation =
            TimedOperation { scheduled_at: None, sent_at: self.start, bytes, messages: 0 };
        self.record(operation, completed_at);
    }

    /// Counts the idle time up to `end` as part of the phase.
    pub(crate) fn extend_end_to(&mut self, end: Instant) {
        self.end = self.end.max(end);
        self.throughput_series.extend_to(end);
    }

    /// Merges another thread's statistics for the same phase.
    pub(crate) fn merge(&mut self, other: &PhaseStats) {
        self.end = self.end.max(other.end);
        self.sent_all_planned_batches |= other.sent_all_planned_batches;
        self.bytes += other.bytes;
        self.messages += other.messages;
        self.service_time.merge(&other.service_time);
        if let Some(response) = &other.response_time {
            self.response_time.get_or_insert_default().merge(response);
        }
        self.throughput_series.merge(&other.throughput_series);
        self.latency_by_second.merge(&other.latency_by_second);
    }

    /// Returns the time from the start to the last response or the end of the schedule. It is never
    /// zero.
    pub(crate) fn elapsed(&self) -> Duration {
        self.end.duration_since(self.start).max(Duration::from_nanos(1))
    }

    /// Returns the time at which measurement started.
    pub(crate) fn start(&self) -> Instant {
        self.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_up_is_excluded_and_response_time_runs_from_the_scheduled_start() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let operation = |scheduled_at, sent_at| TimedOperation {
            scheduled_at,
            sent_at,
            bytes: 10,
            messages: 1,
        };
        let mut stats = PhaseStats::new(at(100));
        stats.record(operation(None, at(0)), at(99));
        assert_eq!((stats.bytes, stats.service_time.count()), (0, 0));
        stats.record(operation(Some(at(50)), at(150)), at(160));
        assert_eq!(stats.service_time.max_us(), 10_000.0);
        assert_eq!(stats.response_time.as_ref().unwrap().max_us(), 110_000.0);
        // The per-second histograms also contain the response time.
        let seconds = stats.latency_by_second.starts_lengths_and_histograms(stats.elapsed());
        let user_latency = stats.response_time.as_ref().unwrap().histogram_ns();
        assert_eq!(seconds.iter().map(|one| &one.2).collect::<Vec<_>>(), [user_latency]);
        let mut other = PhaseStats::new(at(100));
        other.record(operation(None, at(170)), at(200));
        stats.merge(&other);
        assert_eq!((stats.bytes, stats.messages, stats.service_time.count()), (20, 2, 2));
        assert_eq!(stats.elapsed(), Duration::from_millis(100));
    }
}
