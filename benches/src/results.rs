//! The measurements of a run: its phases, their rounds, and the baselines that they are compared
//! with.
//!
//! `run` and `phases` fill these types, and `report` prints them. Nothing is stored as an average:
//! each round keeps its own histograms and its own engine and baseline values, from which merged
//! histograms and medians are computed.

use std::time::{Duration, Instant};

use crate::latency::Latency;
use crate::stats::per_second::PerSecondLatencies;
use crate::stats::{median, median_interval};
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

impl Pacing {
    /// Returns the name used in JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Pacing::ClosedLoop { .. } => "closed",
            Pacing::OpenLoop { .. } => "open",
        }
    }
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
    /// Measured time, never 0.
    pub(crate) elapsed: Duration,
    /// The bytes of the batches that were appended or read.
    pub(crate) bytes: u64,
    /// The number of messages in those batches.
    pub(crate) messages: u64,
    /// The time from each operation's actual start to its completion.
    pub(crate) service_time: Latency,
    /// The time from each operation's scheduled start to its completion. `None` in a closed loop,
    /// which has no schedule.
    pub(crate) response_time: Option<Latency>,
    /// The work completed in each interval.
    pub(crate) throughput_series: ThroughputSeries,
    /// The latency that users see, per second: response times in an open loop, otherwise service
    /// times.
    pub(crate) latency_by_second: PerSecondLatencies,
    /// The CPU and other resources that the whole process used during the phase.
    pub(crate) resource_usage: ResourceUsage,
    /// The engine's value of the phase's metric.
    pub(crate) engine_metric_value: f64,
    /// The raw I/O baseline's value in the same round. `None` if the user stopped the run before it
    /// was measured.
    pub(crate) baseline_metric_value: Option<f64>,
    /// The throughput of the workload-matched baseline (raw I/O plus copying and checksums), if the
    /// phase has one.
    pub(crate) workload_matched_baseline_mb_per_s: Option<f64>,
    /// MB/s of the engine and of the raw baseline, each including its final sync.
    pub(crate) synced_engine_and_baseline_mb_per_s: Option<(f64, f64)>,
    pub(crate) same_sync_rate_baseline: Option<SameSyncRateBaseline>,
}

impl PhaseRound {
    /// Raises each raw rate to that of a faster baseline with the same guarantee. Some disks need the
    /// matched baseline's additional files and requests, and some are faster if they flush as they write.
    pub(crate) fn use_fastest_baselines(&mut self) {
        if let Some(raw) = &mut self.baseline_metric_value {
            *raw = raw.max(self.workload_matched_baseline_mb_per_s.unwrap_or(0.0));
        }
        if let Some((_, raw)) = &mut self.synced_engine_and_baseline_mb_per_s {
            *raw = raw.max(self.same_sync_rate_baseline.map_or(0.0, |it| it.raw_io_mb_per_s));
        }
    }
}

/// The result of a raw I/O baseline that syncs as often per byte as the engine did. The sync counts
/// exclude the final sync. The `raw_io_` fields describe the baseline.
#[derive(Debug, Clone, Copy, serde::Serialize)]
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

/// Append throughput including the final sync, as medians over the rounds.
#[derive(Debug, serde::Serialize)]
pub(crate) struct ThroughputWithFinalSync {
    pub(crate) mb_per_s: f64,
    #[serde(rename = "ceiling_mb_per_s")]
    pub(crate) raw_io_mb_per_s: f64,
    pub(crate) ratio: f64,
    pub(crate) ratio_interval_95: Option<(f64, f64)>,
}

/// A phase compared with the workload-matched baseline (raw I/O plus copying and checksums), as
/// medians over the rounds.
#[derive(Debug, serde::Serialize)]
pub(crate) struct WorkloadMatchedBaselineComparison {
    /// The baseline's throughput.
    pub(crate) mb_per_s: f64,
    pub(crate) ratio: f64,
    pub(crate) ratio_interval_95: Option<(f64, f64)>,
}

impl Phase {
    /// Compares the engine with the workload-matched baseline (raw I/O plus copying and checksums).
    /// `None` if no round measured that baseline.
    pub(crate) fn compare_with_workload_matched_baseline(
        &self,
    ) -> Option<WorkloadMatchedBaselineComparison> {
        let pair = |round: &PhaseRound| {
            round
                .workload_matched_baseline_mb_per_s
                .map(|rate| (rate, round.engine_metric_value / rate))
        };
        let (rates, ratios): (Vec<_>, Vec<_>) = self.rounds.iter().filter_map(pair).unzip();
        Some(WorkloadMatchedBaselineComparison {
            mb_per_s: median(&rates)?,
            ratio: median(&ratios)?,
            ratio_interval_95: median_interval(&ratios),
        })
    }

    pub(crate) fn throughput_with_final_sync(&self) -> Option<ThroughputWithFinalSync> {
        let pairs =
            self.rounds.iter().filter_map(|round| round.synced_engine_and_baseline_mb_per_s);
        let (own, raw, ratios): (Vec<_>, Vec<_>, Vec<_>) =
            pairs.map(|(own, raw)| (own, raw, own / raw)).collect();
        Some(ThroughputWithFinalSync {
            mb_per_s: median(&own)?,
            raw_io_mb_per_s: median(&raw)?,
            ratio: median(&ratios)?,
            ratio_interval_95: median_interval(&ratios),
        })
    }

    /// Combines the rounds' `SameSyncRateBaseline` results into their median rate and total counts.
    pub(crate) fn same_sync_rate_baseline(&self) -> Option<SameSyncRateBaseline> {
        let rounds = || self.rounds.iter().filter_map(|round| round.same_sync_rate_baseline);
        let rates: Vec<_> = rounds().map(|round| round.raw_io_mb_per_s).collect();
        Some(SameSyncRateBaseline {
            raw_io_mb_per_s: median(&rates)?,
            raw_io_syncs: rounds().map(|round| round.raw_io_syncs).sum(),
            raw_io_bytes: rounds().map(|round| round.raw_io_bytes).sum(),
            engine_syncs: rounds().map(|round| round.engine_syncs).sum(),
            engine_bytes: rounds().map(|round| round.engine_bytes).sum(),
            capped: rounds().any(|round| round.capped),
        })
    }

    /// Returns the 95 % confidence interval for the ratio of the engine's rate to the rate of the
    /// baseline that syncs equally often.
    pub(crate) fn same_sync_rate_ratio_confidence_interval(&self) -> Option<(f64, f64)> {
        let ratio = |round: &PhaseRound| {
            Some(
                round.synced_engine_and_baseline_mb_per_s?.0
                    / round.same_sync_rate_baseline?.raw_io_mb_per_s,
            )
        };
        median_interval(&self.rounds.iter().filter_map(ratio).collect::<Vec<_>>())
    }

    /// Whether the average round is long enough to identify its bottleneck.
    pub(crate) fn is_long_enough_to_analyse(&self) -> bool {
        self.elapsed() > MEANINGFUL_PHASE_DURATION_MIN * self.rounds.len() as u32
    }

    /// Returns the engine and baseline values of each round that has both.
    pub(crate) fn engine_and_baseline_values(&self) -> Vec<(f64, f64)> {
        self.rounds
            .iter()
            .filter_map(|round| Some((round.engine_metric_value, round.baseline_metric_value?)))
            .collect()
    }

    /// Returns the median of the engine's values, or `None` if nothing was measured.
    pub(crate) fn engine_median(&self) -> Option<f64> {
        median(&self.rounds.iter().map(|round| round.engine_metric_value).collect::<Vec<_>>())
    }

    /// Returns the median of the raw I/O baseline's values.
    pub(crate) fn baseline_median(&self) -> Option<f64> {
        median(&self.engine_and_baseline_values().iter().map(|pair| pair.1).collect::<Vec<_>>())
    }

    /// Returns the median of the per-round ratios of engine to baseline.
    pub(crate) fn median_ratio_to_baseline(&self) -> Option<f64> {
        median(&self.round_ratios_to_baseline())
    }

    /// Returns a confidence interval of at least 95 % for the ratio, or `None` with fewer than 6
    /// rounds.
    pub(crate) fn baseline_ratio_confidence_interval(&self) -> Option<(f64, f64)> {
        median_interval(&self.round_ratios_to_baseline())
    }

    fn round_ratios_to_baseline(&self) -> Vec<f64> {
        self.engine_and_baseline_values()
            .iter()
            .map(|(engine, baseline)| engine / baseline)
            .collect()
    }

    /// Bytes over all rounds.
    pub(crate) fn bytes(&self) -> u64 {
        self.rounds.iter().map(|round| round.bytes).sum()
    }

    /// Messages over all rounds.
    pub(crate) fn messages(&self) -> u64 {
        self.rounds.iter().map(|round| round.messages).sum()
    }

    /// Measured time over all rounds.
    pub(crate) fn elapsed(&self) -> Duration {
        self.rounds.iter().map(|round| round.elapsed).sum()
    }

    /// Returns the journal's activity over all rounds, or `None` if there is no journal or the
    /// phase only reads.
    pub(crate) fn journal_usage(&self) -> Option<JournalUse> {
        let used = ResourceUsage::merged(self.rounds.iter().map(|round| &round.resource_usage))?;
        used.journal.filter(|_| !self.ack_level.is_empty())
    }

    /// Service times of all rounds, merged.
    pub(crate) fn service_time(&self) -> Latency {
        merge_latencies(self.rounds.iter().map(|round| &round.service_time))
    }

    /// Response times of all rounds, merged; None in a closed loop.
    pub(crate) fn response_time(&self) -> Option<Latency> {
        let rounds = self.rounds.iter().filter_map(|round| round.response_time.as_ref());
        matches!(self.pacing, Pacing::OpenLoop { .. }).then(|| merge_latencies(rounds))
    }

    /// Returns the latency that users see: response times in an open loop, service times in a
    /// closed loop.
    pub(crate) fn user_visible_latency(&self) -> Latency {
        self.response_time().unwrap_or_else(|| self.service_time())
    }
}

fn merge_latencies<'a>(all: impl Iterator<Item = &'a Latency>) -> Latency {
    all.fold(Latency::default(), |mut merged, one| {
        merged.merge(one);
        merged
    })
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

    #[test]
    fn the_ratio_to_the_baseline_omits_rounds_without_one() {
        let round = |engine_value, baseline_value| PhaseRound {
            start_time_in_run: Duration::ZERO,
            elapsed: Duration::from_secs(1),
            bytes: 0,
            messages: 0,
            service_time: Latency::default(),
            response_time: None,
            throughput_series: ThroughputSeries::new(Instant::now()),
            latency_by_second: PerSecondLatencies::new(Instant::now()),
            resource_usage: ResourceUsage::default(),
            engine_metric_value: engine_value,
            baseline_metric_value: baseline_value,
            workload_matched_baseline_mb_per_s: None,
            synced_engine_and_baseline_mb_per_s: None,
            same_sync_rate_baseline: None,
        };
        let mut phase = Phase {
            name: "durable",
            operation_description: "",
            ack_level: "durable",
            pacing: Pacing::ClosedLoop { outstanding: 1 },
            metric: PhaseMetric::MedianLatencyUs,
            baseline_name: "",
            rounds: vec![round(200.0, Some(100.0)), round(999.0, None)],
        };
        assert_eq!(phase.median_ratio_to_baseline(), Some(2.0));
        phase.rounds.clear();
        assert_eq!((phase.engine_median(), phase.median_ratio_to_baseline()), (None, None));
    }
}
