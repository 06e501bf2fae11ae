//! Which figures are compared, and where their values and their repeats stand in a result.

use serde_json::Value;

use crate::stats::{median, share};

/// Relative difference up to which two figures are the same one, rounded.
const SAME: f64 = 1e-6;

/// The key of a figure that includes the final sync contains one of these.
pub(super) const SYNCED: [&str; 2] = ["with_sync", "equal_syncs"];

/// A figure of both sides.
#[derive(Debug, Clone)]
pub(super) struct Figure {
    pub(super) key: String,
    pub(super) lower_is_better: bool,
    /// The phase whose rounds repeat it.
    phase: String,
    repeat: Repeat,
}

/// What a round says about a figure.
#[derive(Debug, Clone)]
enum Repeat {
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
pub(super) struct Of {
    pub(super) value: Option<f64>,
    pub(super) repeats: Vec<f64>,
    /// The repeats cannot have given the value.
    pub(super) is_contradicted: bool,
}

/// Every figure that a phase of either side has, phase by phase.
pub(super) fn figures(a: &[Value], b: &[Value]) -> Vec<Figure> {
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
    let mut figures = synced_appends();
    figures.extend(names.iter().flat_map(|name| of_phase(name)));
    figures.extend([
        ceiling("write_mb_per_s", "append", false),
        ceiling("read_mb_per_s", "poll", false),
        ceiling("sync_write_p50_us", "durable", true),
    ]);
    figures.extend(names.iter().map(|name| Figure {
        key: share_key(name),
        lower_is_better: false,
        phase: (*name).to_owned(),
        repeat: Repeat::Share("engine", "ceiling"),
    }));
    let has = |figure: &Figure, runs: &[Value]| runs.iter().any(|run| figure.value(run).is_some());
    figures.retain(|figure| has(figure, a) || has(figure, b));
    figures
}

/// The key of a phase's share of the raw baseline.
pub(super) fn share_key(phase: &str) -> String {
    format!("{phase}.summary.raw.share")
}

fn synced_appends() -> Vec<Figure> {
    let figure = |key, repeat| Figure {
        key: format!("append.{key}"),
        lower_is_better: false,
        phase: "append".to_owned(),
        repeat,
    };
    let engine = "with_sync_mb_per_s";
    vec![
        figure("with_sync.mb_per_s", Repeat::Median(engine)),
        figure("summary.with_sync.share", Repeat::Share(engine, "ceiling_with_sync_mb_per_s")),
        figure("summary.equal_syncs.share", Repeat::Share(engine, "ceiling_equal_syncs_mb_per_s")),
    ]
}

fn is_time(phase: &str) -> bool {
    matches!(phase, "durable" | "open_clean" | "open_killed")
}

fn ceiling(key: &str, phase: &str, lower_is_better: bool) -> Figure {
    Figure {
        key: format!("ceiling.{key}"),
        lower_is_better,
        phase: phase.to_owned(),
        repeat: Repeat::Median("ceiling"),
    }
}

fn of_phase(name: &str) -> Vec<Figure> {
    let figure = |key: String, lower_is_better, repeat| Figure {
        key,
        lower_is_better,
        phase: name.to_owned(),
        repeat,
    };
    let latency = |key: &'static str| {
        figure(format!("{name}.latency_us.{key}"), true, Repeat::Percentile(key))
    };
    let ratio = if name == "durable" { "durable_p50" } else { name };
    vec![
        figure(format!("{name}.mb_per_s"), false, Repeat::Median("mb_per_s")),
        figure(format!("{name}.messages_per_s"), false, Repeat::Median("messages_per_s")),
        latency("p50"),
        latency("p90"),
        latency("p99"),
        latency("p999"),
        latency("max"),
        figure(format!("{name}.usage.cpu_s_per_gb"), true, Repeat::Total("cpu_s_per_gb")),
        figure(format!("ratio.{ratio}"), is_time(name), Repeat::Ratio),
    ]
}

impl Figure {
    /// The figure of one run.
    fn value(&self, run: &Value) -> Option<f64> {
        let value = self.key.split('.').try_fold(run, |value, key| value.get(key))?;
        value.as_f64().filter(|value| value.is_finite())
    }

    /// The figure and its repeats on one side: the runs' own values, or those of all their rounds.
    pub(super) fn of(&self, runs: &[Value], are_runs: bool) -> Of {
        let values: Vec<f64> = runs.iter().filter_map(|run| self.value(run)).collect();
        let Some(value) = median(&values) else { return Of::default() };
        if are_runs {
            return Of { value: Some(value), repeats: values, is_contradicted: false };
        }
        let mut repeats = Vec::new();
        let mut is_contradicted = false;
        for run in runs {
            let rounds = self.rounds(run);
            if let Some(value) = self.value(run).filter(|_| !rounds.is_empty()) {
                is_contradicted |= !self.may_give(&rounds, value);
            }
            repeats.extend(rounds);
        }
        if is_contradicted {
            repeats.clear();
        }
        Of { value: Some(value), repeats, is_contradicted }
    }

    fn rounds(&self, run: &Value) -> Vec<f64> {
        let rounds = run[&self.phase]["rounds"].as_array().into_iter().flatten();
        let one = |round: &Value| match self.repeat {
            Repeat::Median(key) | Repeat::Total(key) => round[key].as_f64(),
            Repeat::Percentile(key) => round["latency_us"][key].as_f64(),
            Repeat::Share(engine, raw) => {
                Some(share(round[engine].as_f64()?, round[raw].as_f64()?, is_time(&self.phase)))
            }
            Repeat::Ratio => Some(round["engine"].as_f64()? / round["ceiling"].as_f64()?),
        };
        rounds.filter_map(one).filter(|value| value.is_finite()).collect()
    }

    fn may_give(&self, rounds: &[f64], value: f64) -> bool {
        let is_near = |a: f64, b: f64| (a - b).abs() <= SAME * a.abs().max(b.abs());
        match self.repeat {
            Repeat::Share(..) => true,
            Repeat::Median(_) | Repeat::Ratio => {
                median(rounds).is_some_and(|median| is_near(median, value))
            }
            Repeat::Percentile(_) | Repeat::Total(_) => {
                let low = rounds.iter().copied().fold(f64::INFINITY, f64::min);
                let high = rounds.iter().copied().fold(0.0, f64::max);
                (low..=high).contains(&value) || is_near(low, value) || is_near(high, value)
            }
        }
    }
}
