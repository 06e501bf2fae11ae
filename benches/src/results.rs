//! What a run measured, in memory: phases, their rounds, and what each is held against.
//!
//! Filled by `run` and `phases`, told by `report`. Nothing is averaged here: a round keeps its own
//! histograms and its own pair, merging and medians are made of those.

use std::time::{Duration, Instant};

use crate::latency::Latency;
use crate::stats::seconds::PerSecondLatencies;
use crate::stats::{median, median_interval};
use crate::usage::{JournalUse, ResourceUsage};

/// Length of an interval of a [`Series`].
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);

/// A shorter round of a phase is start-up and noise.
pub(crate) const PHASE_MIN: Duration = Duration::from_millis(50);

/// One phase of the workload, over all rounds.
#[derive(Debug, Clone)]
pub(crate) struct Phase {
    /// Its word in every output; a JSON key.
    pub(crate) name: &'static str,
    /// What one operation is and what its answer promised, for people: "batch, acknowledged when
    /// written".
    pub(crate) operation: &'static str,
    /// The promise alone, for scripts: "written". Empty for reads.
    pub(crate) ack_level: &'static str,
    /// Who decides when the next operation is sent.
    pub(crate) pacing: Pacing,
    /// What is compared with the ceiling, and in which unit.
    pub(crate) metric: PhaseMetric,
    /// The ceiling it is held against: "sequential write".
    pub(crate) baseline_name: &'static str,
    /// In the order they were run; the last one may have been cut short by the user.
    pub(crate) rounds: Vec<PhaseRound>,
}

/// Who decides when the next operation is sent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Pacing {
    /// The answers do: so many operations are outstanding at any time. Latencies are service times
    /// and say nothing about what a stream of requests at a given rate would feel.
    ClosedLoop {
        /// Of all producers or consumers together.
        outstanding: usize,
    },
    /// A schedule does: so many operations a second, whatever the answers. Latencies run from the
    /// intended start.
    OpenLoop {
        /// Of all producers together.
        operations_per_s: f64,
    },
}

impl Pacing {
    /// The word for it in JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Pacing::ClosedLoop { .. } => "closed",
            Pacing::OpenLoop { .. } => "open",
        }
    }
}

/// What is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PhaseMetric {
    /// Throughput in MB/s.
    MbPerS,
    /// Operations a second.
    OperationsPerS,
    /// Median service time in microseconds; lower is better.
    P50Us,
    /// Time of the whole phase in milliseconds; lower is better.
    Ms,
}

impl PhaseMetric {
    /// The unit, as it is printed.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            PhaseMetric::MbPerS => "MB/s",
            PhaseMetric::OperationsPerS => "/s",
            PhaseMetric::P50Us => "us",
            PhaseMetric::Ms => "ms",
        }
    }

    /// Whether a smaller figure is the better one.
    pub(crate) fn lower_is_better(self) -> bool {
        matches!(self, PhaseMetric::P50Us | PhaseMetric::Ms)
    }
}

/// One phase in one round.
#[derive(Debug, Clone)]
pub(crate) struct PhaseRound {
    /// When it began, since the run began.
    pub(crate) started_after: Duration,
    /// Measured time, never 0.
    pub(crate) elapsed: Duration,
    /// Bytes of batches moved in it.
    pub(crate) bytes: u64,
    /// Messages in them.
    pub(crate) messages: u64,
    /// From an operation's real start to its answer; one sample an operation.
    pub(crate) service_time: Latency,
    /// From an operation's intended start to its answer; None in a closed loop, which has none.
    pub(crate) response_time: Option<Latency>,
    /// What was answered when.
    pub(crate) series: ThroughputSeries,
    /// What users feel, by second: response times where there are any, else service times.
    pub(crate) latency_by_second: PerSecondLatencies,
    /// CPU and the like, used by the whole process meanwhile.
    pub(crate) usage: ResourceUsage,
    /// The engine's figure.
    pub(crate) engine_value: f64,
    /// The ceiling's, measured next to it; None when the user stopped the run before.
    pub(crate) baseline_value: Option<f64>,
    /// MB/s of the matched baseline, if the phase has one.
    pub(crate) matched_mb_per_s: Option<f64>,
    /// MB/s of the engine and of the raw baseline, each including its final sync.
    pub(crate) synced_mb_per_s: Option<(f64, f64)>,
    pub(crate) equal_syncs: Option<EqualSyncBaseline>,
}

/// The raw baseline with as many syncs per byte as the engine. Counts exclude the final sync.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub(crate) struct EqualSyncBaseline {
    /// Including the final sync.
    pub(crate) ceiling_mb_per_s: f64,
    pub(crate) ceiling_syncs: u64,
    pub(crate) ceiling_bytes: u64,
    /// None if the engine synced every write.
    pub(crate) engine_syncs: Option<u64>,
    pub(crate) engine_bytes: u64,
    /// True if the baseline synced every request, which may still be less often than the engine.
    pub(crate) capped: bool,
}

/// Appends including their final sync, as medians over the rounds.
#[derive(Debug, serde::Serialize)]
pub(crate) struct SyncedThroughput {
    pub(crate) mb_per_s: f64,
    pub(crate) ceiling_mb_per_s: f64,
    pub(crate) ratio: f64,
    pub(crate) ratio_interval_95: Option<(f64, f64)>,
}

/// A phase compared with the matched baseline, as medians over the rounds.
#[derive(Debug, serde::Serialize)]
pub(crate) struct MatchedComparison {
    /// Of the baseline.
    pub(crate) mb_per_s: f64,
    pub(crate) ratio: f64,
    pub(crate) ratio_interval_95: Option<(f64, f64)>,
}

impl Phase {
    /// None if no round has a matched baseline.
    pub(crate) fn matched_comparison(&self) -> Option<MatchedComparison> {
        let pair = |round: &PhaseRound| {
            round.matched_mb_per_s.map(|rate| (rate, round.engine_value / rate))
        };
        let (rates, ratios): (Vec<_>, Vec<_>) = self.rounds.iter().filter_map(pair).unzip();
        Some(MatchedComparison {
            mb_per_s: median(&rates)?,
            ratio: median(&ratios)?,
            ratio_interval_95: median_interval(&ratios),
        })
    }

    pub(crate) fn synced_throughput(&self) -> Option<SyncedThroughput> {
        let pairs = self.rounds.iter().filter_map(|round| round.synced_mb_per_s);
        let (own, raw, ratios): (Vec<_>, Vec<_>, Vec<_>) =
            pairs.map(|(own, raw)| (own, raw, own / raw)).collect();
        Some(SyncedThroughput {
            mb_per_s: median(&own)?,
            ceiling_mb_per_s: median(&raw)?,
            ratio: median(&ratios)?,
            ratio_interval_95: median_interval(&ratios),
        })
    }

    /// The median rate and the total counts of the rounds.
    pub(crate) fn equal_syncs(&self) -> Option<EqualSyncBaseline> {
        let rounds = || self.rounds.iter().filter_map(|round| round.equal_syncs);
        let rates: Vec<_> = rounds().map(|round| round.ceiling_mb_per_s).collect();
        Some(EqualSyncBaseline {
            ceiling_mb_per_s: median(&rates)?,
            ceiling_syncs: rounds().map(|round| round.ceiling_syncs).sum(),
            ceiling_bytes: rounds().map(|round| round.ceiling_bytes).sum(),
            engine_syncs: rounds().map(|round| round.engine_syncs).sum(),
            engine_bytes: rounds().map(|round| round.engine_bytes).sum(),
            capped: rounds().any(|round| round.capped),
        })
    }

    /// The 95 % interval of the engine's rate over that of the baseline that syncs as often.
    pub(crate) fn equal_syncs_interval(&self) -> Option<(f64, f64)> {
        let ratio = |round: &PhaseRound| {
            Some(round.synced_mb_per_s?.0 / round.equal_syncs?.ceiling_mb_per_s)
        };
        median_interval(&self.rounds.iter().filter_map(ratio).collect::<Vec<_>>())
    }

    /// Whether the average round is long enough to tell what limited it.
    pub(crate) fn is_long_enough(&self) -> bool {
        self.elapsed() > PHASE_MIN * self.rounds.len() as u32
    }

    /// Engine and ceiling of each round that has both.
    pub(crate) fn value_pairs(&self) -> Vec<(f64, f64)> {
        self.rounds
            .iter()
            .filter_map(|round| Some((round.engine_value, round.baseline_value?)))
            .collect()
    }

    /// Median of the engine's figures; None when nothing was measured.
    pub(crate) fn engine_median(&self) -> Option<f64> {
        median(&self.rounds.iter().map(|round| round.engine_value).collect::<Vec<_>>())
    }

    /// Median of the ceiling's figures.
    pub(crate) fn baseline_median(&self) -> Option<f64> {
        median(&self.value_pairs().iter().map(|pair| pair.1).collect::<Vec<_>>())
    }

    /// Engine over ceiling: the median of the pairs' ratios.
    pub(crate) fn ratio(&self) -> Option<f64> {
        median(&self.ratios())
    }

    /// An interval that holds the true ratio with at least 95 %; None below 6 pairs.
    pub(crate) fn ratio_interval(&self) -> Option<(f64, f64)> {
        median_interval(&self.ratios())
    }

    /// How much of the ceiling is reached, as a fraction: 1 is all of it, whichever way the figure
    /// is better.
    pub(crate) fn fraction_of_baseline(&self) -> Option<f64> {
        let ratio = self.ratio()?;
        Some(if self.metric.lower_is_better() { ratio.recip() } else { ratio })
    }

    fn ratios(&self) -> Vec<f64> {
        self.value_pairs().iter().map(|(engine, ceiling)| engine / ceiling).collect()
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

    /// What the journal did over all rounds; None without one, and for a phase that only reads.
    pub(crate) fn journal(&self) -> Option<JournalUse> {
        let used = ResourceUsage::merged(self.rounds.iter().map(|round| &round.usage))?;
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

    /// What users feel: response times where there are any, service times in a closed loop.
    pub(crate) fn latency(&self) -> Latency {
        self.response_time().unwrap_or_else(|| self.service_time())
    }
}

fn merge_latencies<'a>(all: impl Iterator<Item = &'a Latency>) -> Latency {
    all.fold(Latency::default(), |mut merged, one| {
        merged.merge(one);
        merged
    })
}

/// Bytes and operations by the time they were answered, in intervals of [`INTERVAL`] from `start`.
#[derive(Debug, Clone)]
pub(crate) struct ThroughputSeries {
    start: Instant,
    buckets: Vec<IntervalTotals>,
}

/// One interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IntervalTotals {
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
    pub(crate) operations: u64,
}

impl ThroughputSeries {
    /// None yet; the phase's clock starts at `start`.
    pub(crate) fn new(start: Instant) -> ThroughputSeries {
        ThroughputSeries { start, buckets: Vec::new() }
    }

    /// Counts an operation that was answered at `at`. One from before the start is the first
    /// interval's.
    pub(crate) fn record(&mut self, at: Instant, bytes: u64, messages: u64) {
        let since = at.saturating_duration_since(self.start);
        let index = usize::try_from(since.as_millis() / INTERVAL.as_millis()).unwrap_or(0);
        if self.buckets.len() <= index {
            self.buckets.resize(index + 1, IntervalTotals::default());
        }
        let slot = &mut self.buckets[index];
        slot.bytes += bytes;
        slot.messages += messages;
        slot.operations += 1;
    }

    /// Adds empty intervals up to `end`.
    pub(crate) fn extend_to(&mut self, end: Instant) {
        let elapsed = end.saturating_duration_since(self.start);
        let len = elapsed.as_nanos().div_ceil(INTERVAL.as_nanos()) as usize;
        self.buckets.resize(len.max(self.buckets.len()), IntervalTotals::default());
    }

    /// Adds another thread's, with the same start (asserted).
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

    /// Each interval: when it begins, its true length, and what was answered in it. The last one
    /// ends with the phase, so a rate is work over the time that it really took.
    pub(crate) fn intervals(
        &self,
        elapsed: Duration,
    ) -> impl Iterator<Item = (Duration, Duration, IntervalTotals)> + '_ {
        let all = self.buckets.iter().zip(0_u32..);
        all.map(move |(slot, number)| {
            let begin = INTERVAL * number;
            let len = elapsed.saturating_sub(begin).clamp(Duration::from_nanos(1), INTERVAL);
            (begin, len, *slot)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_groups_by_completion_time_and_ends_with_the_phase() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut series = ThroughputSeries::new(start);
        series.record(at(0), 10, 1);
        series.record(at(99), 10, 1);
        let mut other = ThroughputSeries::new(start);
        other.record(at(250), 40, 4);
        series.merge(&other);
        let ms = Duration::from_millis;
        let slot = |bytes, messages, operations| IntervalTotals { bytes, messages, operations };
        assert_eq!(
            series.intervals(ms(260)).collect::<Vec<_>>(),
            [
                (ms(0), ms(100), slot(20, 2, 2)),
                (ms(100), ms(100), slot(0, 0, 0)),
                (ms(200), ms(60), slot(40, 4, 1)),
            ]
        );
    }

    #[test]
    fn fraction_of_baseline_inverts_the_ratio_when_lower_is_better() {
        let round = |engine_value, baseline_value| PhaseRound {
            started_after: Duration::ZERO,
            elapsed: Duration::from_secs(1),
            bytes: 0,
            messages: 0,
            service_time: Latency::default(),
            response_time: None,
            series: ThroughputSeries::new(Instant::now()),
            latency_by_second: PerSecondLatencies::new(Instant::now()),
            usage: ResourceUsage::default(),
            engine_value,
            baseline_value,
            matched_mb_per_s: None,
            synced_mb_per_s: None,
            equal_syncs: None,
        };
        let mut phase = Phase {
            name: "durable",
            operation: "",
            ack_level: "durable",
            pacing: Pacing::ClosedLoop { outstanding: 1 },
            metric: PhaseMetric::P50Us,
            baseline_name: "",
            rounds: vec![round(200.0, Some(100.0)), round(999.0, None)],
        };
        assert_eq!((phase.ratio(), phase.fraction_of_baseline()), (Some(2.0), Some(0.5)));
        phase.metric = PhaseMetric::MbPerS;
        assert_eq!(phase.fraction_of_baseline(), Some(2.0));
        phase.rounds.clear();
        assert_eq!((phase.engine_median(), phase.fraction_of_baseline()), (None, None));
    }
}
