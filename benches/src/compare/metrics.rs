//! The metrics that are compared, and where their values and per-round samples are stored in a
//! result.

use serde_json::Value;

use crate::stats::{fraction_of_baseline_speed, median};

/// The relative difference up to which two values count as equal apart from rounding.
const ROUNDING_TOLERANCE: f64 = 1e-6;

/// If a metric's timing includes the sync at the end of the append phase, its key contains one of
/// these strings.
pub(super) const KEY_SUBSTRINGS_OF_METRICS_WITH_FINAL_SYNC: [&str; 2] =
    ["with_sync", "equal_syncs"];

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
    /// The sample is the engine's value divided by the raw I/O baseline.
    EngineToBaselineRatio,
    /// The sample is the fraction of the raw I/O baseline's performance that the engine reached.
    /// The two strings are the round's keys for the engine and the baseline. The run's value cannot
    /// be derived from the samples.
    FractionOfBaseline(&'static str, &'static str),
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
    let mut metrics = append_metrics_with_final_sync();
    metrics.extend(names.iter().flat_map(|name| phase_metrics(name)));
    metrics.extend([
        baseline_metric("write_mb_per_s", "append", false),
        baseline_metric("read_mb_per_s", "poll", false),
        baseline_metric("sync_write_p50_us", "durable", true),
    ]);
    metrics.extend(names.iter().map(|name| Metric {
        key: fraction_of_baseline_json_key(name),
        lower_is_better: false,
        phase: (*name).to_owned(),
        sample_source: SampleSource::FractionOfBaseline("engine", "ceiling"),
    }));
    let has = |metric: &Metric, runs: &[Value]| runs.iter().any(|run| metric.value(run).is_some());
    metrics.retain(|metric| has(metric, a) || has(metric, b));
    metrics
}

/// Returns the key of the fraction of the raw I/O baseline that a phase reached.
pub(super) fn fraction_of_baseline_json_key(phase: &str) -> String {
    format!("{phase}.summary.raw.share")
}

fn append_metrics_with_final_sync() -> Vec<Metric> {
    let metric = |key, sample_source| Metric {
        key: format!("append.{key}"),
        lower_is_better: false,
        phase: "append".to_owned(),
        sample_source,
    };
    let engine = "with_sync_mb_per_s";
    vec![
        metric("with_sync.mb_per_s", SampleSource::MedianOfRounds(engine)),
        metric(
            "summary.with_sync.share",
            SampleSource::FractionOfBaseline(engine, "ceiling_with_sync_mb_per_s"),
        ),
        metric(
            "summary.equal_syncs.share",
            SampleSource::FractionOfBaseline(engine, "ceiling_equal_syncs_mb_per_s"),
        ),
    ]
}

fn is_latency_phase(phase: &str) -> bool {
    matches!(phase, "durable" | "open_clean" | "open_killed")
}

fn baseline_metric(key: &str, phase: &str, lower_is_better: bool) -> Metric {
    Metric {
        key: format!("ceiling.{key}"),
        lower_is_better,
        phase: phase.to_owned(),
        sample_source: SampleSource::MedianOfRounds("ceiling"),
    }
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
    let ratio = if name == "durable" { "durable_p50" } else { name };
    vec![
        metric(format!("{name}.mb_per_s"), false, SampleSource::MedianOfRounds("mb_per_s")),
        metric(
            format!("{name}.messages_per_s"),
            false,
            SampleSource::MedianOfRounds("messages_per_s"),
        ),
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
        let value = self.key.split('.').try_fold(run, |value, key| value.get(key))?;
        value.as_f64().filter(|value| value.is_finite())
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
                round[key].as_f64()
            }
            SampleSource::LatencyPercentile(key) => round["latency_us"][key].as_f64(),
            SampleSource::FractionOfBaseline(engine, raw) => Some(fraction_of_baseline_speed(
                round[engine].as_f64()?,
                round[raw].as_f64()?,
                is_latency_phase(&self.phase),
            )),
            SampleSource::EngineToBaselineRatio => {
                Some(round["engine"].as_f64()? / round["ceiling"].as_f64()?)
            }
        };
        rounds.filter_map(one).filter(|value| value.is_finite()).collect()
    }

    fn is_value_consistent_with_rounds(&self, rounds: &[f64], value: f64) -> bool {
        let is_near = |a: f64, b: f64| (a - b).abs() <= ROUNDING_TOLERANCE * a.abs().max(b.abs());
        match self.sample_source {
            SampleSource::FractionOfBaseline(..) => true,
            SampleSource::MedianOfRounds(_) | SampleSource::EngineToBaselineRatio => {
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
