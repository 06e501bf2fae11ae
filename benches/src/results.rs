//! The measurements of a run: its phases, their rounds, and the baselines that they are compared
//! with.
//!
//! `run` and `phases` fill these types, and `report` prints them. Nothing is stored as an average:
//! each round keeps its own histograms and its own engine and baseline values, from which merged
//! histograms and medians are computed.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;

use crate::latency::Latency;
use crate::phases::phase_stats::PhaseStats;
use crate::stats::{mb_per_s, median, median_interval};
use crate::usage::{JournalUse, ResourceUsage};

/// The length of one interval of a [`ThroughputSeries`].
pub(crate) const THROUGHPUT_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A phase that is shorter than this in a round measures only startup and noise.
pub(crate) const MEANINGFUL_PHASE_DURATION_MIN: Duration = Duration::from_millis(50);

/// One phase of the workload, over all rounds.
#[derive(Debug, Clone)]
pub(crate) struct Phase {
    /// The phase's name in all outputs, which is also its JSON key.
    pub(crate) name: &'static str,
    /// A human-readable description of one operation and its guarantee, such as "batch,
    /// acknowledged when written".
    pub(crate) operation_description: &'static str,
    /// The acknowledgement level for scripts, such as "written". Empty for reads.
    pub(crate) ack_level: &'static str,
    /// Whether operations are sent in a closed loop or on a schedule.
    pub(crate) pacing: Pacing,
    /// The metric that is compared with the raw I/O baseline.
    pub(crate) metric: PhaseMetric,
    /// The name of the raw I/O baseline that the phase is compared with, such as "sequential
    /// write".
    pub(crate) baseline_name: &'static str,
    /// The rounds in the order they ran. The user may have interrupted the last one.
    pub(crate) rounds: Vec<PhaseRound>,
}

/// How the load generator decides when to send the next operation.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Pacing {
    /// A fixed number of operations is in flight, and each completion starts the next. Latencies
    /// are service times, which do not predict the latency at a given request rate.
    ClosedLoop {
        /// The operations in flight, over all producers or consumers.
        outstanding: usize,
    },
    /// Operations are sent at a fixed rate, regardless of completions. Latencies are measured from
    /// the scheduled start.
    OpenLoop {
        /// The total rate of all producers.
        operations_per_s: f64,
    },
}

/// The metric by which a phase is compared with its baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PhaseMetric {
    /// Throughput in MB/s.
    MbPerS,
    /// Operations per second.
    OperationsPerS,
    /// Median service time in microseconds; lower is better.
    MedianLatencyUs,
    /// Time of the whole phase in milliseconds; lower is better.
    ElapsedMs,
}

impl PhaseMetric {
    /// The unit, as it is printed.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            PhaseMetric::MbPerS => "MB/s",
            PhaseMetric::OperationsPerS => "/s",
            PhaseMetric::MedianLatencyUs => "us",
            PhaseMetric::ElapsedMs => "ms",
        }
    }

    /// Whether a smaller value is better.
    pub(crate) fn lower_is_better(self) -> bool {
        matches!(self, PhaseMetric::MedianLatencyUs | PhaseMetric::ElapsedMs)
    }
}

/// One phase in one round.
#[derive(Debug, Clone)]
pub(crate) struct PhaseRound {
    /// The time from the start of the run to the start of this phase.
    pub(crate) start_time_in_run: Duration,
    pub(crate) stats: PhaseStats,
    /// The time from the end of `stats` until everything was durable. Only `append` has it.
    pub(crate) final_sync_time: Option<Duration>,
    /// The CPU and other resources that the whole process used during the phase.
    pub(crate) resource_usage: ResourceUsage,

    /// The raw I/O baseline's value in the same round. `None` if the user stopped the run before it
    /// was measured.
    pub(crate) baseline_metric_value: Option<f64>,
    /// The throughput of the workload-matched baseline (raw I/O plus copying and checksums), if the
    /// phase has one.
    pub(crate) workload_matched_baseline_mb_per_s: Option<f64>,
    /// MB/s of the raw baseline without its final sync.
    pub(crate) burst_baseline_mb_per_s: Option<f64>,
    pub(crate) same_sync_rate_baseline: Option<SameSyncRateBaseline>,
}

impl PhaseRound {
    /// Creates a round without a final sync and without further baselines.
    pub(crate) fn new(
        start_time_in_run: Duration,
        stats: PhaseStats,
        resource_usage: ResourceUsage,
        baseline_metric_value: Option<f64>,
    ) -> PhaseRound {
        PhaseRound {
            start_time_in_run,
            stats,
            final_sync_time: None,
            resource_usage,
            baseline_metric_value,
            workload_matched_baseline_mb_per_s: None,
            burst_baseline_mb_per_s: None,
            same_sync_rate_baseline: None,
        }
    }

    /// Returns the time over which rates are computed, which includes the final sync.
    pub(crate) fn seconds(&self) -> f64 {
        (self.stats.elapsed() + self.final_sync_time.unwrap_or_default()).as_secs_f64()
    }

    pub(crate) fn mb_per_s(&self) -> f64 {
        self.stats.bytes as f64 / 1e6 / self.seconds()
    }

    pub(crate) fn operations_per_s(&self) -> f64 {
        self.stats.service_time.count() as f64 / self.seconds()
    }

    /// Returns MB/s up to the last acknowledgement, if a final sync followed it.
    pub(crate) fn burst_mb_per_s(&self) -> Option<f64> {
        self.final_sync_time.map(|_| mb_per_s(self.stats.bytes, self.stats.elapsed()))
    }

    /// Returns the latency that users see: response times in an open loop, service times in a
    /// closed loop.
    pub(crate) fn user_visible_latency(&self) -> &Latency {
        self.stats.response_time.as_ref().unwrap_or(&self.stats.service_time)
    }

    /// Raises each raw rate to that of a faster baseline with the same guarantee. Some disks need the
    /// matched baseline's additional files and requests, and some are faster if they flush as they write.
    pub(crate) fn use_fastest_baselines(&mut self) {
        let raise = |raw: &mut Option<f64>, other: Option<f64>| {
            *raw = raw.map(|it| it.max(other.unwrap_or(0.0)))
        };
        let matched = self.workload_matched_baseline_mb_per_s;
        if self.final_sync_time.is_none() {
            return raise(&mut self.baseline_metric_value, matched);
        }
        raise(&mut self.burst_baseline_mb_per_s, matched);
        raise(
            &mut self.baseline_metric_value,
            self.same_sync_rate_baseline.map(|it| it.raw_io_mb_per_s),
        );
    }
}

/// The result of a raw I/O baseline that syncs as often per byte as the engine did. The sync counts
/// exclude the final sync.
#[derive(Debug, Clone, Copy, Serialize, JsonSchema)]
pub(crate) struct SameSyncRateBaseline {
    /// The baseline's throughput, including the final sync.
    #[serde(rename = "ceiling_mb_per_s")]
    pub(crate) raw_io_mb_per_s: f64,
    #[serde(rename = "ceiling_syncs")]
    pub(crate) raw_io_syncs: u64,
    #[serde(rename = "ceiling_bytes")]
    pub(crate) raw_io_bytes: u64,
    pub(crate) engine_syncs: u64,
    pub(crate) engine_bytes: u64,
    /// True if the baseline reached its limit of one sync per request, and so may have synced less
    /// often than the engine.
    pub(crate) capped: bool,
}

impl SameSyncRateBaseline {
    /// Combines the results of `rounds` into their median rate and total counts.
    pub(crate) fn of(rounds: &[PhaseRound]) -> Option<SameSyncRateBaseline> {
        let all = || rounds.iter().filter_map(|round| round.same_sync_rate_baseline);
        Some(SameSyncRateBaseline {
            raw_io_mb_per_s: median_over(rounds, |it| {
                Some(it.same_sync_rate_baseline?.raw_io_mb_per_s)
            })?,
            raw_io_syncs: all().map(|it| it.raw_io_syncs).sum(),
            raw_io_bytes: all().map(|it| it.raw_io_bytes).sum(),
            engine_syncs: all().map(|it| it.engine_syncs).sum(),
            engine_bytes: all().map(|it| it.engine_bytes).sum(),
            capped: all().any(|it| it.capped),
        })
    }
}

/// Returns the median of `value_of` over the rounds that have a value.
pub(crate) fn median_over(
    rounds: &[PhaseRound],
    value_of: impl Fn(&PhaseRound) -> Option<f64>,
) -> Option<f64> {
    median(&Vec::from_iter(rounds.iter().filter_map(value_of)))
}

impl Phase {
    /// Whether the average round is long enough to identify its bottleneck.
    pub(crate) fn is_long_enough_to_analyse(&self) -> bool {
        self.elapsed() > MEANINGFUL_PHASE_DURATION_MIN * self.rounds.len() as u32
    }

    /// Returns the engine's value of the metric in `rounds`: the median rate, or the p50 of all
    /// times. Returns `None` if there are no rounds.
    fn engine_value_in(&self, rounds: &[PhaseRound]) -> Option<f64> {
        let p50_us = || {
            let all = Latency::from_iter(rounds.iter().map(PhaseRound::user_visible_latency));
            (all.count() > 0).then(|| all.percentile_us(50.0))
        };
        match self.metric {
            PhaseMetric::MbPerS => median_over(rounds, |it| Some(it.mb_per_s())),
            PhaseMetric::OperationsPerS => median_over(rounds, |it| Some(it.operations_per_s())),
            PhaseMetric::MedianLatencyUs => p50_us(),
            PhaseMetric::ElapsedMs => Some(p50_us()? / 1e3),
        }
    }

    /// Returns the engine's value of the metric, or `None` if nothing was measured.
    pub(crate) fn engine_value(&self) -> Option<f64> {
        self.engine_value_in(&self.rounds)
    }

    /// Returns the median of the raw I/O baseline's values.
    pub(crate) fn baseline_median(&self) -> Option<f64> {
        median_over(&self.rounds, |round| round.baseline_metric_value)
    }

    /// Returns the engine's value divided by the baseline's.
    pub(crate) fn ratio_to_baseline(&self) -> Option<f64> {
        Some(self.engine_value()? / self.baseline_median()?)
    }

    /// Returns a confidence interval of at least 95 % for the ratio, or `None` with fewer than 6
    /// rounds.
    pub(crate) fn baseline_ratio_confidence_interval(&self) -> Option<(f64, f64)> {
        let ratio = |round: &[PhaseRound]| {
            Some(self.engine_value_in(round)? / round[0].baseline_metric_value?)
        };
        median_interval(&Vec::from_iter(self.rounds.chunks(1).filter_map(ratio)))
    }

    /// The resources used in all rounds.
    pub(crate) fn usage(&self) -> ResourceUsage {
        ResourceUsage::merged(self.rounds.iter().map(|round| &round.resource_usage))
    }

    /// Bytes over all rounds.
    pub(crate) fn bytes(&self) -> u64 {
        self.rounds.iter().map(|round| round.stats.bytes).sum()
    }

    /// Messages over all rounds.
    pub(crate) fn messages(&self) -> u64 {
        self.rounds.iter().map(|round| round.stats.messages).sum()
    }

    /// Measured time over all rounds, without final syncs.
    pub(crate) fn elapsed(&self) -> Duration {
        self.rounds.iter().map(|round| round.stats.elapsed()).sum()
    }

    /// Returns the journal's activity over all rounds, or `None` if there is no journal or the
    /// phase only reads.
    pub(crate) fn journal_usage(&self) -> Option<JournalUse> {
        self.usage().journal.filter(|_| !self.ack_level.is_empty())
    }

    /// Service times of all rounds, merged.
    pub(crate) fn service_time(&self) -> Latency {
        self.rounds.iter().map(|round| &round.stats.service_time).collect()
    }

    /// The latencies that users see in all rounds, merged.
    pub(crate) fn user_visible_latency(&self) -> Latency {
        self.rounds.iter().map(PhaseRound::user_visible_latency).collect()
    }

    pub(crate) fn is_open_loop(&self) -> bool {
        matches!(self.pacing, Pacing::OpenLoop { .. })
    }
}

/// Bytes, messages and operations by completion time, in intervals of
/// [`THROUGHPUT_SAMPLE_INTERVAL`] from `start`.
#[derive(Debug, Clone)]
pub(crate) struct ThroughputSeries {
    start: Instant,
    buckets: Vec<IntervalTotals>,
}

/// The work completed in one interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IntervalTotals {
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
    pub(crate) operations: u64,
}

impl ThroughputSeries {
    /// Creates an empty series for a phase that starts at `start`.
    pub(crate) fn new(start: Instant) -> ThroughputSeries {
        ThroughputSeries { start, buckets: Vec::new() }
    }

    /// Counts an operation that completed at `at`. A time before the start counts towards the first
    /// interval.
    pub(crate) fn record(&mut self, at: Instant, bytes: u64, messages: u64) {
        let since = at.saturating_duration_since(self.start);
        let index = usize::try_from(since.as_millis() / THROUGHPUT_SAMPLE_INTERVAL.as_millis())
            .unwrap_or(0);
        if self.buckets.len() <= index {
            self.buckets.resize(index + 1, IntervalTotals::default());
        }
        let totals = &mut self.buckets[index];
        totals.bytes += bytes;
        totals.messages += messages;
        totals.operations += 1;
    }

    /// Adds empty intervals up to `end`.
    pub(crate) fn extend_to(&mut self, end: Instant) {
        let elapsed = end.saturating_duration_since(self.start);
        let len = elapsed.as_nanos().div_ceil(THROUGHPUT_SAMPLE_INTERVAL.as_nanos()) as usize;
        self.buckets.resize(len.max(self.buckets.len()), IntervalTotals::default());
    }

    /// Adds another thread's series, which must have the same start.
    pub(crate) fn merge(&mut self, other: &ThroughputSeries) {
        assert_eq!(self.start, other.start, "series of one phase have one start");
        if self.buckets.len() < other.buckets.len() {
            self.buckets.resize(other.buckets.len(), IntervalTotals::default());
        }
        for (into, from) in self.buckets.iter_mut().zip(&other.buckets) {
            into.bytes += from.bytes;
            into.messages += from.messages;
            into.operations += from.operations;
        }
    }

    /// Returns the start, the actual length and the totals of each interval. The last interval ends
    /// with the phase, so that its rate is not understated.
    pub(crate) fn intervals(
        &self,
        elapsed: Duration,
    ) -> impl Iterator<Item = (Duration, Duration, IntervalTotals)> + '_ {
        let all = self.buckets.iter().zip(0_u32..);
        all.map(move |(totals, number)| {
            let begin = THROUGHPUT_SAMPLE_INTERVAL * number;
            let len = elapsed
                .saturating_sub(begin)
                .clamp(Duration::from_nanos(1), THROUGHPUT_SAMPLE_INTERVAL);
            (begin, len, *totals)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_is_bucketed_by_completion_time_and_the_last_bucket_is_shortened() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut series = ThroughputSeries::new(start);
        series.record(at(0), 10, 1);
        series.record(at(99), 10, 1);
        let mut other = ThroughputSeries::new(start);
        other.record(at(250), 40, 4);
        series.merge(&other);
        let ms = Duration::from_millis;
        let totals = |bytes, messages, operations| IntervalTotals { bytes, messages, operations };
        assert_eq!(
            series.intervals(ms(260)).collect::<Vec<_>>(),
            [
                (ms(0), ms(100), totals(20, 2, 2)),
                (ms(100), ms(100), totals(0, 0, 0)),
                (ms(200), ms(60), totals(40, 4, 1)),
            ]
        );
    }
}
