//! The metrics that are compared, and where their values and per-round samples are stored in a
//! result.

use serde_json::Value;

use crate::report::summary::{ratio_key, ratio_to_baseline};
use crate::stats::median;

/// The relative difference up to which two values count as equal apart from rounding.
const ROUNDING_TOLERANCE: f64 = 1e-6;

/// The append rate without the final sync.
pub(super) const BURST_KEY: &str = "append.burst.mb_per_s";

/// A metric to compare.
#[derive(Debug, Clone)]
pub(super) struct Metric {
    pub(super) key: String,
    pub(super) lower_is_better: bool,
    /// The phase whose rounds provide the samples.
    phase: String,
    sample_source: SampleSource,
}

/// How a metric's sample is read from a round, and how the run's value relates to the samples.
#[derive(Debug, Clone)]
enum SampleSource {
    /// Each round's sample is stored under this JSON key. The run's value is the median of the
    /// samples.
    MedianOfRounds(&'static str),
    /// The sample is this latency percentile of the round. The run's percentile covers all rounds,
    /// so it is between the lowest and the highest sample.
    LatencyPercentile(&'static str),
    /// Each round's sample is stored under this JSON key. The run's value divides one total over
    /// all rounds by another, such as CPU time by bytes.
    QuotientOfTotals(&'static str),
    /// The sample is the engine's value divided by the raw I/O baseline. The run's value cannot be
    /// derived from the samples.
    EngineToBaselineRatio,
}

/// A metric's value and samples on one side of a comparison.
#[derive(Debug, Default)]
pub(super) struct MetricSamples {
    pub(super) median_of_runs: Option<f64>,
    pub(super) samples: Vec<f64>,
    /// Whether a run's stored value cannot have been computed from its per-round samples, as in an
    /// edited file.
    pub(super) value_contradicts_samples: bool,
}

/// Returns every metric that either side has.
pub(super) fn metrics_in_either_result_set(a: &[Value], b: &[Value]) -> Vec<Metric> {
    let mut names: Vec<&str> = vec!["append", "poll", "durable"];
    for run in a.iter().chain(b) {
        let phases = run["phases"].as_array().into_iter().flatten().filter_map(Value::as_str);
        for name in phases {
            // Accept only plain names: they are printed to terminals, and a dot would split the
            // key.
            let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            let is_name = !name.is_empty() && name.chars().all(|c| is_name_char(c) || c == '-');
            if is_name && !names.contains(&name) {
                names.push(name);
            }
        }
    }
    let mut metrics = Vec::from_iter(names.iter().flat_map(|name| phase_metrics(name)));
    metrics.extend([
        rate_metric(BURST_KEY, "append", "burst.mb_per_s"),
        baseline_metric("write_mb_per_s", "append", false),
        baseline_metric("read_mb_per_s", "poll", false),
        baseline_metric("sync_write_p50_us", "durable", true),
    ]);

    let has = |metric: &Metric, runs: &[Value]| runs.iter().any(|run| metric.value(run).is_some());
    metrics.retain(|metric| has(metric, a) || has(metric, b));
    metrics
}

pub(super) fn is_latency_phase(phase: &str) -> bool {
    matches!(phase, "durable" | "open_clean" | "open_killed")
}

fn rate_metric(key: &str, phase: &str, key_in_round: &'static str) -> Metric {
    let sample_source = SampleSource::MedianOfRounds(key_in_round);
    Metric { key: key.to_owned(), lower_is_better: false, phase: phase.to_owned(), sample_source }
}

fn baseline_metric(key: &str, phase: &str, lower_is_better: bool) -> Metric {
    Metric { lower_is_better, ..rate_metric(&format!("ceiling.{key}"), phase, "ceiling") }
}

/// Returns the number at a path of keys that are joined with dots.
fn number_at(json: &Value, path: &str) -> Option<f64> {
    path.split('.').try_fold(json, |value, key| value.get(key))?.as_f64()
}

fn phase_metrics(name: &str) -> Vec<Metric> {
    let metric = |key: String, lower_is_better, sample_source| Metric {
        key,
        lower_is_better,
        phase: name.to_owned(),
        sample_source,
    };
    let latency = |key: &'static str| {
        metric(format!("{name}.latency_us.{key}"), true, SampleSource::LatencyPercentile(key))
    };
    let rate = |key| rate_metric(&format!("{name}.{key}"), name, key);
    let ratio = ratio_key(name);
    vec![
        rate("mb_per_s"),
        rate("messages_per_s"),
        latency("p50"),
        latency("p90"),
        latency("p99"),
        latency("p999"),
        latency("max"),
        metric(
            format!("{name}.usage.cpu_s_per_gb"),
            true,
            SampleSource::QuotientOfTotals("cpu_s_per_gb"),
        ),
        metric(
            format!("ratio.{ratio}"),
            is_latency_phase(name),
            SampleSource::EngineToBaselineRatio,
        ),
    ]
}

impl Metric {
    /// Returns the metric's value in one run.
    fn value(&self, run: &Value) -> Option<f64> {
        number_at(run, &self.key)
    }

    /// Returns the metric's value and samples on one side. The samples are the runs' values if
    /// `runs_are_samples`, and otherwise the values of all their rounds.
    pub(super) fn samples_in(&self, runs: &[Value], runs_are_samples: bool) -> MetricSamples {
        let values: Vec<f64> = runs.iter().filter_map(|run| self.value(run)).collect();
        let Some(value) = median(&values) else { return MetricSamples::default() };
        if runs_are_samples {
            return MetricSamples {
                median_of_runs: Some(value),
                samples: values,
                value_contradicts_samples: false,
            };
        }
        let mut samples = Vec::new();
        let mut is_inconsistent = false;
        for run in runs {
            let rounds = self.per_round_samples(run);
            if let Some(value) = self.value(run).filter(|_| !rounds.is_empty()) {
                is_inconsistent |= !self.is_value_consistent_with_rounds(&rounds, value);
            }
            samples.extend(rounds);
        }
        if is_inconsistent {
            samples.clear();
        }
        MetricSamples {
            median_of_runs: Some(value),
            samples,
            value_contradicts_samples: is_inconsistent,
        }
    }

    fn per_round_samples(&self, run: &Value) -> Vec<f64> {
        let rounds = run[&self.phase]["rounds"].as_array().into_iter().flatten();
        let one = |round: &Value| match self.sample_source {
            SampleSource::MedianOfRounds(key) | SampleSource::QuotientOfTotals(key) => {
                number_at(round, key)
            }
            SampleSource::LatencyPercentile(key) => round["latency_us"][key].as_f64(),
            SampleSource::EngineToBaselineRatio => ratio_to_baseline(&run[&self.phase], round),
        };
        rounds.filter_map(one).filter(|value| value.is_finite()).collect()
    }

    fn is_value_consistent_with_rounds(&self, rounds: &[f64], value: f64) -> bool {
        let is_near = |a: f64, b: f64| (a - b).abs() <= ROUNDING_TOLERANCE * a.abs().max(b.abs());
        match self.sample_source {
            SampleSource::EngineToBaselineRatio => true,
            SampleSource::MedianOfRounds(_) => {
                median(rounds).is_some_and(|median| is_near(median, value))
            }
            SampleSource::LatencyPercentile(_) | SampleSource::QuotientOfTotals(_) => {
                let low = rounds.iter().copied().fold(f64::INFINITY, f64::min);
                let high = rounds.iter().copied().fold(0.0, f64::max);
                (low..=high).contains(&value) || is_near(low, value) || is_near(high, value)
            }
        }
    }
}
