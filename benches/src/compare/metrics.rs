//! Which figures are compared, and where their values and their repeats stand in a result.

use serde_json::Value;

use crate::stats::{fraction_of_baseline, median};

/// Relative difference up to which two figures are the same one, rounded.
const ROUNDING_TOLERANCE: f64 = 1e-6;

/// The key of a figure that includes the final sync contains one of these.
pub(super) const FINAL_SYNC_KEY_PARTS: [&str; 2] = ["with_sync", "equal_syncs"];

/// A figure of both sides.
#[derive(Debug, Clone)]
pub(super) struct Metric {
    pub(super) key: String,
    pub(super) lower_is_better: bool,
    /// The phase whose rounds repeat it.
    phase: String,
    sample_source: SampleSource,
}

/// What a round says about a figure.
#[derive(Debug, Clone)]
enum SampleSource {
    /// A key of the round; the figure is the median of the rounds.
    Median(&'static str),
    /// A percentile of the round; the figure is that of all samples, so it lies between the lowest
    /// and the highest of the rounds.
    Percentile(&'static str),
    /// A key of the round whose figure is neither: a total over a total.
    Total(&'static str),
    /// Engine over ceiling.
    Ratio,
    /// The share of the raw baseline. The run's share is not a function of the rounds' shares.
    /// It has the round's keys for the engine and for the baseline.
    Share(&'static str, &'static str),
}

/// The value of one side.
#[derive(Debug, Default)]
pub(super) struct MetricSamples {
    pub(super) value: Option<f64>,
    pub(super) samples: Vec<f64>,
    /// The repeats cannot have given the value.
    pub(super) is_inconsistent: bool,
}

/// Every figure that a phase of either side has, phase by phase.
pub(super) fn metrics(a: &[Value], b: &[Value]) -> Vec<Metric> {
    let mut names: Vec<&str> = vec!["append", "poll", "durable"];
    for run in a.iter().chain(b) {
        let phases = run["phases"].as_array().into_iter().flatten().filter_map(Value::as_str);
        for name in phases {
            // Names end up on terminals, and dots part the keys.
            let is_ours = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            let is_name = !name.is_empty() && name.chars().all(|c| is_ours(c) || c == '-');
            if is_name && !names.contains(&name) {
                names.push(name);
            }
        }
    }
    let mut metrics = synced_append_metrics();
    metrics.extend(names.iter().flat_map(|name| phase_metrics(name)));
    metrics.extend([
        baseline_metric("write_mb_per_s", "append", false),
        baseline_metric("read_mb_per_s", "poll", false),
        baseline_metric("sync_write_p50_us", "durable", true),
    ]);
    metrics.extend(names.iter().map(|name| Metric {
        key: share_key(name),
        lower_is_better: false,
        phase: (*name).to_owned(),
        sample_source: SampleSource::Share("engine", "ceiling"),
    }));
    let has = |metric: &Metric, runs: &[Value]| runs.iter().any(|run| metric.value(run).is_some());
    metrics.retain(|metric| has(metric, a) || has(metric, b));
    metrics
}

/// The key of a phase's share of the raw baseline.
pub(super) fn share_key(phase: &str) -> String {
    format!("{phase}.summary.raw.share")
}

fn synced_append_metrics() -> Vec<Metric> {
    let metric = |key, sample_source| Metric {
        key: format!("append.{key}"),
        lower_is_better: false,
        phase: "append".to_owned(),
        sample_source,
    };
    let engine = "with_sync_mb_per_s";
    vec![
        metric("with_sync.mb_per_s", SampleSource::Median(engine)),
        metric(
            "summary.with_sync.share",
            SampleSource::Share(engine, "ceiling_with_sync_mb_per_s"),
        ),
        metric(
            "summary.equal_syncs.share",
            SampleSource::Share(engine, "ceiling_equal_syncs_mb_per_s"),
        ),
    ]
}

fn measures_time(phase: &str) -> bool {
    matches!(phase, "durable" | "open_clean" | "open_killed")
}

fn baseline_metric(key: &str, phase: &str, lower_is_better: bool) -> Metric {
    Metric {
        key: format!("ceiling.{key}"),
        lower_is_better,
        phase: phase.to_owned(),
        sample_source: SampleSource::Median("ceiling"),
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
        metric(format!("{name}.latency_us.{key}"), true, SampleSource::Percentile(key))
    };
    let ratio = if name == "durable" { "durable_p50" } else { name };
    vec![
        metric(format!("{name}.mb_per_s"), false, SampleSource::Median("mb_per_s")),
        metric(format!("{name}.messages_per_s"), false, SampleSource::Median("messages_per_s")),
        latency("p50"),
        latency("p90"),
        latency("p99"),
        latency("p999"),
        latency("max"),
        metric(format!("{name}.usage.cpu_s_per_gb"), true, SampleSource::Total("cpu_s_per_gb")),
        metric(format!("ratio.{ratio}"), measures_time(name), SampleSource::Ratio),
    ]
}

impl Metric {
    /// The figure of one run.
    fn value(&self, run: &Value) -> Option<f64> {
        let value = self.key.split('.').try_fold(run, |value, key| value.get(key))?;
        value.as_f64().filter(|value| value.is_finite())
    }

    /// The figure and its repeats on one side: the runs' own values, or those of all their rounds.
    pub(super) fn samples_in(&self, runs: &[Value], are_runs: bool) -> MetricSamples {
        let values: Vec<f64> = runs.iter().filter_map(|run| self.value(run)).collect();
        let Some(value) = median(&values) else { return MetricSamples::default() };
        if are_runs {
            return MetricSamples { value: Some(value), samples: values, is_inconsistent: false };
        }
        let mut samples = Vec::new();
        let mut is_inconsistent = false;
        for run in runs {
            let rounds = self.round_samples(run);
            if let Some(value) = self.value(run).filter(|_| !rounds.is_empty()) {
                is_inconsistent |= !self.is_consistent(&rounds, value);
            }
            samples.extend(rounds);
        }
        if is_inconsistent {
            samples.clear();
        }
        MetricSamples { value: Some(value), samples, is_inconsistent }
    }

    fn round_samples(&self, run: &Value) -> Vec<f64> {
        let rounds = run[&self.phase]["rounds"].as_array().into_iter().flatten();
        let one = |round: &Value| match self.sample_source {
            SampleSource::Median(key) | SampleSource::Total(key) => round[key].as_f64(),
            SampleSource::Percentile(key) => round["latency_us"][key].as_f64(),
            SampleSource::Share(engine, raw) => Some(fraction_of_baseline(
                round[engine].as_f64()?,
                round[raw].as_f64()?,
                measures_time(&self.phase),
            )),
            SampleSource::Ratio => Some(round["engine"].as_f64()? / round["ceiling"].as_f64()?),
        };
        rounds.filter_map(one).filter(|value| value.is_finite()).collect()
    }

    fn is_consistent(&self, rounds: &[f64], value: f64) -> bool {
        let is_near = |a: f64, b: f64| (a - b).abs() <= ROUNDING_TOLERANCE * a.abs().max(b.abs());
        match self.sample_source {
            SampleSource::Share(..) => true,
            SampleSource::Median(_) | SampleSource::Ratio => {
                median(rounds).is_some_and(|median| is_near(median, value))
            }
            SampleSource::Percentile(_) | SampleSource::Total(_) => {
                let low = rounds.iter().copied().fold(f64::INFINITY, f64::min);
                let high = rounds.iter().copied().fold(0.0, f64::max);
                (low..=high).contains(&value) || is_near(low, value) || is_near(high, value)
            }
        }
    }
}
