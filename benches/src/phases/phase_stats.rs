//! What a phase moved, and when: each thread fills one, and they are merged at the end.

use std::time::{Duration, Instant};

use crate::latency::Latency;
use crate::results::ThroughputSeries;
use crate::stats::seconds::PerSecondLatencies;

/// An operation that was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Operation {
    /// When the schedule wanted it sent; None in a closed loop.
    pub(crate) scheduled_at: Option<Instant>,
    /// When it was sent.
    pub(crate) sent_at: Instant,
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
}

/// Everything that was answered in a phase.
#[derive(Debug, Clone)]
pub(crate) struct PhaseStats {
    start: Instant,
    end: Instant,
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
    /// From sending to the answer.
    pub(crate) service_time: Latency,
    /// From the intended start to the answer; None until an operation had one.
    pub(crate) response_time: Option<Latency>,
    pub(crate) series: ThroughputSeries,
    /// What users feel, by second: response times where there are any, else service times.
    pub(crate) latency_by_second: PerSecondLatencies,
    /// A producer sent all batches of its plan.
    pub(crate) exhausted_plan: bool,
}

impl PhaseStats {
    /// Nothing yet. The clock starts at `start`: what is answered before is warm-up and not counted.
    pub(crate) fn new(start: Instant) -> PhaseStats {
        PhaseStats {
            start,
            end: start,
            bytes: 0,
            messages: 0,
            service_time: Latency::default(),
            response_time: None,
            series: ThroughputSeries::new(start),
            latency_by_second: PerSecondLatencies::new(start),
            exhausted_plan: false,
        }
    }

    /// Counts an operation that was answered at `answered`.
    pub(crate) fn record(&mut self, operation: Operation, completed_at: Instant) {
        if completed_at < self.start {
            return;
        }
        let Operation { scheduled_at, sent_at, bytes, messages } = operation;
        self.end = self.end.max(completed_at);
        self.bytes += bytes;
        self.messages += messages;
        self.service_time.record(completed_at.saturating_duration_since(sent_at));
        if let Some(scheduled_at) = scheduled_at {
            let response = self.response_time.get_or_insert_default();
            response.record(completed_at.saturating_duration_since(scheduled_at));
        }
        self.series.record(completed_at, bytes, messages);
        let user_latency = completed_at.saturating_duration_since(scheduled_at.unwrap_or(sent_at));
        self.latency_by_second.record(completed_at, user_latency);
    }

    /// Counts a phase that is one operation, from its start to `answered`.
    pub(crate) fn record_single_operation(&mut self, bytes: u64, completed_at: Instant) {
        let operation = Operation { scheduled_at: None, sent_at: self.start, bytes, messages: 0 };
        self.record(operation, completed_at);
    }

    /// Counts the idle time up to `end` as part of the phase.
    pub(crate) fn extend_to(&mut self, end: Instant) {
        self.end = self.end.max(end);
        self.series.extend_to(end);
    }

    /// Adds another thread's of the same phase.
    pub(crate) fn merge(&mut self, other: &PhaseStats) {
        self.end = self.end.max(other.end);
        self.exhausted_plan |= other.exhausted_plan;
        self.bytes += other.bytes;
        self.messages += other.messages;
        self.service_time.merge(&other.service_time);
        if let Some(response) = &other.response_time {
            self.response_time.get_or_insert_default().merge(response);
        }
        self.series.merge(&other.series);
        self.latency_by_second.merge(&other.latency_by_second);
    }

    /// From the start to the last response or the end of the schedule, never 0.
    pub(crate) fn elapsed(&self) -> Duration {
        self.end.duration_since(self.start).max(Duration::from_nanos(1))
    }

    /// When the clock started.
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
        let operation =
            |scheduled_at, sent_at| Operation { scheduled_at, sent_at, bytes: 10, messages: 1 };
        let mut stats = PhaseStats::new(at(100));
        stats.record(operation(None, at(0)), at(99));
        assert_eq!((stats.bytes, stats.service_time.count()), (0, 0));
        stats.record(operation(Some(at(50)), at(150)), at(160));
        assert_eq!(stats.service_time.max_us(), 10_000.0);
        assert_eq!(stats.response_time.as_ref().unwrap().max_us(), 110_000.0);
        // By second as well it is the time that users feel.
        let seconds = stats.latency_by_second.histograms(stats.elapsed());
        let user_latency = stats.response_time.as_ref().unwrap().nanos();
        assert_eq!(seconds.iter().map(|one| &one.2).collect::<Vec<_>>(), [user_latency]);
        let mut other = PhaseStats::new(at(100));
        other.record(operation(None, at(170)), at(200));
        stats.merge(&other);
        assert_eq!((stats.bytes, stats.messages, stats.service_time.count()), (20, 2, 2));
        assert_eq!(stats.elapsed(), Duration::from_millis(100));
    }
}
