//! The `compare` command: separates real changes between two results from noise.
//!
//! The samples are the rounds of the runs, or whole runs if each side has at least four. Two runs
//! have no rounds in common, so the samples are unpaired; `estimate_ratio` computes the confidence
//! interval. If a metric's stored value contradicts its samples, as in an edited file, only the
//! values are compared, without an interval.

mod brief;
mod environment;
mod fail_if;
mod metrics;
mod microbenchmarks;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use corelog_cli::units::HumanBytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::report::schema::SchemaVersion;
use crate::report::warnings::{is_interrupted, warnings_of_run};
use crate::stats::ratio::estimate_ratio;
use crate::stats::widen_to_include;
use crate::units::{format_number, format_percent, format_time};
use crate::usage::STEADY_LAPS;

pub(crate) use environment::EnvironmentDifference;
pub(crate) use fail_if::{FailIfCondition, FailIfResult};
pub(crate) use microbenchmarks::{MicrobenchmarkComparisonJson, compare_microbenchmark_results};

/// If both sides have at least this many runs, whole runs are the samples instead of rounds.
const MIN_RUNS_FOR_PER_RUN_SAMPLES: usize = 4;

/// The verdict "no difference" requires a confidence interval that rules out any relative change
/// larger than this fraction.
const NEGLIGIBLE_RELATIVE_CHANGE: f64 = 0.1;

/// Results are comparable if their largest round is at most this many times their smallest.
const COMPARABLE_ROUND_SIZE_RATIO_MAX: f64 = 1.25;

/// One side of a comparison: one or more results of the same benchmark.
#[derive(Debug)]
pub(crate) struct ResultSet {
    /// The file name of each run.
    pub(crate) file_names: Vec<String>,
    /// The JSON result of each run. Never empty.
    pub(crate) runs: Vec<Value>,
}

impl ResultSet {
    fn joined_file_names(&self) -> String {
        self.file_names.join(", ")
    }
}

/// How a metric changed from A to B.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Better,
    Worse,
    /// The interval includes zero change and rules out a large change.
    NoDifference,
    /// The interval includes both zero change and a large change.
    TooNoisy,
    /// There are too few samples for an interval.
    TooFewSamples,
}

impl Verdict {
    fn label(self) -> &'static str {
        match self {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::NoDifference => "no difference",
            Verdict::TooNoisy => "cannot tell",
            Verdict::TooFewSamples => "not known",
        }
    }
}

/// The comparison of one metric.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct MetricRow {
    /// The metric's path in the JSON result, which is also its name for `--fail-if`, such as
    /// `append.mb_per_s`.
    pub(crate) key: String,
    /// The value on side A, the first of the two compared results, or `None` if it was not
    /// measured.
    pub(crate) old_value: Option<f64>,
    pub(crate) new_value: Option<f64>,
    /// The confidence interval of `new_value / old_value`.
    pub(crate) ratio_confidence_interval: Option<(f64, f64)>,
    pub(crate) verdict: Verdict,
    lower_is_better: bool,
}

impl MetricRow {
    /// Formats a value of this row as the report of a run does.
    fn format(&self, value: f64) -> String {
        match self.key.split_once('.') {
            Some(("ratio", _)) if !self.lower_is_better => format_percent(value),
            _ if self.key.contains("_us") => format_time(value),
            _ => format_number(value),
        }
    }

    /// Formats the values of A and B.
    fn format_values(&self, format: impl Fn(f64) -> String) -> [String; 2] {
        [self.old_value, self.new_value].map(|value| value.map_or("not run".to_owned(), &format))
    }

    /// Formats the change in percent. Returns an empty string if it is unknown.
    fn format_change(&self) -> String {
        self.change_percent().map_or(String::new(), |change| format!("{change:+.1} %"))
    }

    /// Returns `new_value / old_value`, or `None` if a value is missing or the ratio is not finite.
    pub(crate) fn new_to_old_ratio(&self) -> Option<f64> {
        let ratio = self.new_value? / self.old_value?;
        ratio.is_finite().then_some(ratio)
    }

    /// Returns the change from the old value to the new value, in percent.
    pub(crate) fn change_percent(&self) -> Option<f64> {
        self.new_to_old_ratio().map(change_percent)
    }
}

fn change_percent(ratio: f64) -> f64 {
    (ratio - 1.0) * 100.0
}

/// The result of comparing side A with side B.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// `None` if a single result is only checked against limits.
    old_results_name: Option<String>,
    new_results_name: String,
    confidence_level: f64,
    /// What the samples are: "rounds" or "runs".
    rounds_or_runs_label: &'static str,
    pub(crate) rows: Vec<MetricRow>,
    pub(crate) environment_differences: Vec<EnvironmentDifference>,
    pub(crate) warnings: Vec<String>,
}

/// Compares all metrics that at least one side has.
pub(crate) fn compare(a: &ResultSet, b: &ResultSet, confidence: f64) -> Comparison {
    let runs_are_samples = a.runs.len().min(b.runs.len()) >= MIN_RUNS_FOR_PER_RUN_SAMPLES;
    let mut warnings = Vec::new();
    let mut inconsistent_keys = Vec::new();
    let mut rows = Vec::new();
    for metric in metrics::metrics_in_either_result_set(&a.runs, &b.runs) {
        let of_a = metric.samples_in(&a.runs, runs_are_samples);
        let of_b = metric.samples_in(&b.runs, runs_are_samples);
        inconsistent_keys.extend(
            (of_a.value_contradicts_samples || of_b.value_contradicts_samples)
                .then(|| metric.key.clone()),
        );
        let estimate = estimate_ratio(&of_a.samples, &of_b.samples, confidence);
        let interval = estimate.and_then(|estimate| estimate.confidence_interval);
        let ratio = of_a.median_of_runs.zip(of_b.median_of_runs).map(|(a, b)| b / a);
        let interval =
            interval.zip(ratio).map(|(interval, ratio)| widen_to_include(interval, ratio));
        let verdict = verdict(interval, metric.lower_is_better, NEGLIGIBLE_RELATIVE_CHANGE);
        rows.push(MetricRow {
            key: metric.key,
            old_value: of_a.median_of_runs,
            new_value: of_b.median_of_runs,
            ratio_confidence_interval: interval,
            verdict,
            lower_is_better: metric.lower_is_better,
        });
    }
    if !inconsistent_keys.is_empty() {
        let keys = inconsistent_keys.join(", ");
        warnings.push(format!("no per-round values, and therefore no interval, for: {keys}"));
    }
    warnings.extend(round_size_warning(a, b));
    warnings.extend(baseline_method_warning(a, b).or_else(|| baseline_change_warning(&rows)));
    warnings.extend([a, b].into_iter().flat_map(warnings_about_side));
    warnings.extend(warnings_in_result_files([a, b]));
    let sample_kind = if runs_are_samples { "runs" } else { "rounds" };
    if rows.iter().all(|row| row.ratio_confidence_interval.is_none()) {
        let more = if runs_are_samples {
            "pass more results"
        } else {
            "pass several results per side (a1,a2 b1,b2), measure with more --rounds"
        };
        warnings
            .push(format!("too few {sample_kind} for intervals: {more}, or lower --confidence"));
    }
    if rows.iter().any(|row| row.verdict == Verdict::TooNoisy) {
        warnings.push(format!(
            "some rows are too noisy to tell a change of {:.0} % from none: measure more or longer \
             {sample_kind} on an idle machine",
            NEGLIGIBLE_RELATIVE_CHANGE * 100.0
        ));
    }
    Comparison {
        old_results_name: Some(a.joined_file_names()),
        new_results_name: b.joined_file_names(),
        confidence_level: confidence,
        rounds_or_runs_label: sample_kind,
        rows,
        environment_differences: environment::differences(&a.runs, &b.runs),
        warnings,
    }
}

/// Returns the values and the warnings of one side alone, as side B, for limits on values.
pub(crate) fn values_of(side: &ResultSet, confidence: f64) -> Comparison {
    let mut comparison = compare(side, side, confidence);
    for row in &mut comparison.rows {
        row.old_value = None;
        row.ratio_confidence_interval = None;
        row.verdict = Verdict::TooFewSamples;
    }
    let warnings = [warnings_about_side(side), warnings_in_result_files([side, side])].concat();
    Comparison { old_results_name: None, warnings, ..comparison }
}

fn warnings_about_side(side: &ResultSet) -> Vec<String> {
    let mut warnings = Vec::new();
    if side.runs.iter().any(|run| run["program"]["optimised"] == false) {
        warnings.push(format!(
            "{} comes from an unoptimised build: use a release build",
            side.joined_file_names()
        ));
    }
    for (name, _) in side.file_names.iter().zip(&side.runs).filter(|(_, run)| is_interrupted(run)) {
        warnings.push(format!("{name} comes from an interrupted run, so it is partial"));
    }
    warnings.extend(journal_usage_warning(side));
    warnings
}

/// Returns the warnings that are stored in the results. Each appears once, prefixed with the names
/// of the files that contain it.
fn warnings_in_result_files(sides: [&ResultSet; 2]) -> Vec<String> {
    let mut files: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, run) in sides.into_iter().flat_map(|side| side.file_names.iter().zip(&side.runs)) {
        for warning in warnings_of_run(run) {
            files.entry(warning).or_default().insert(name);
        }
    }
    let line = |(warning, names): (&str, BTreeSet<&str>)| {
        format!("{}: {warning}", Vec::from_iter(names).join(", ")).replace(char::is_control, " ")
    };
    files.into_iter().map(line).collect()
}

/// Whether the interval of a ratio rules out a relative change larger than `margin`.
fn is_within_margin((low, high): (f64, f64), margin: f64) -> bool {
    1.0 - margin <= low && high <= 1.0 + margin
}

fn verdict(interval: Option<(f64, f64)>, lower_is_better: bool, margin: f64) -> Verdict {
    let Some((low, high)) = interval else { return Verdict::TooFewSamples };
    match (low > 1.0, high < 1.0) {
        (false, false) if is_within_margin((low, high), margin) => Verdict::NoDifference,
        (false, false) => Verdict::TooNoisy,
        (is_more, _) if is_more != lower_is_better => Verdict::Better,
        _ => Verdict::Worse,
    }
}

/// Returns a warning if a side mixes runs with and without the journal, or if a run wrote too
/// little to the journal to reach a steady state.
fn journal_usage_warning(side: &ResultSet) -> Option<String> {
    let journaled = side.runs.iter().filter(|run| run["settings"]["journal"] == true).count();
    if (1..side.runs.len()).contains(&journaled) {
        return Some(format!("{} mixes runs with and without --journal", side.joined_file_names()));
    }
    let is_short = |phase: &Value| {
        let journal = &phase["usage"]["journal"];
        journal["batches"] != 0 && journal["laps"].as_f64().is_some_and(|laps| laps < STEADY_LAPS)
    };
    let mut phases = side.runs.iter().flat_map(|run| [&run["append"], &run["durable_spread"]]);
    phases.any(is_short).then(|| {
        format!(
            "{} made fewer than {STEADY_LAPS} laps of the journal, which favours it",
            side.joined_file_names()
        )
    })
}

/// Returns a warning if the runs' rounds differ in size, because a disk's cache absorbs more of a
/// smaller round.
fn round_size_warning(a: &ResultSet, b: &ResultSet) -> Option<String> {
    let runs = [a, b].into_iter().flat_map(|side| side.runs.iter().zip(&side.file_names));
    let sizes = runs.filter_map(|(run, name)| {
        let settings = &run["settings"];
        let bytes = settings["total_bytes"].as_u64()?.checked_div(settings["rounds"].as_u64()?)?;
        (run["append"].is_object() && settings["duration_s"].is_null()).then_some((bytes, name))
    });
    let (least, smallest) = sizes.clone().min()?;
    let (most, largest) = sizes.max()?;
    (most as f64 > least as f64 * COMPARABLE_ROUND_SIZE_RATIO_MAX).then(|| {
        format!(
            "a round has {} in {smallest} and {} in {largest}, so the results are not comparable: a \
             smaller round measures more of the disk's cache. Give all runs the same --total and \
             --rounds",
            HumanBytes(least),
            HumanBytes(most),
        )
    })
}

fn baseline_method_warning(a: &ResultSet, b: &ResultSet) -> Option<String> {
    let mut methods = a.runs.iter().chain(&b.runs).map(|run| &run["program"]["baseline_method"]);
    let first = methods.next()?;
    methods.any(|method| method != first).then(|| {
        "these versions of the benchmark measure raw I/O differently: compare the engine's own \
         results, and not the shares of raw I/O"
            .to_owned()
    })
}

/// Returns a warning if the raw I/O baseline changed. The baseline does not involve the engine, so
/// the disk is the cause.
fn baseline_change_warning(rows: &[MetricRow]) -> Option<String> {
    let changed: Vec<&str> = rows
        .iter()
        .filter(|row| row.key.starts_with("ceiling."))
        .filter(|row| matches!(row.verdict, Verdict::Better | Verdict::Worse))
        .map(|row| row.key.as_str())
        .collect();
    (!changed.is_empty()).then(|| {
        format!(
            "the raw I/O baseline changed ({}): use the shares of raw I/O, which correct for it",
            changed.join(", ")
        )
    })
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ComparisonJson {
    schema: SchemaVersion<1>,
    /// Null if only one result was given, which is then `b`.
    a: Option<String>,
    b: String,
    confidence: f64,
    #[schemars(extend("enum" = ["rounds", "runs"]))]
    repeats: &'static str,
    method: &'static str,
    warnings: Vec<String>,
    differences: Vec<EnvironmentDifference>,
    rows: Vec<MetricRowJson>,
    fail_if: Vec<FailIfResult>,
}

#[derive(Serialize, JsonSchema)]
struct MetricRowJson {
    key: String,
    a: Option<f64>,
    b: Option<f64>,
    change_percent: Option<f64>,
    #[serde(flatten)]
    verdict: VerdictJson,
}

#[derive(Serialize, JsonSchema)]
struct VerdictJson {
    /// The bounds of the change, with the document's confidence.
    interval_percent: Option<[f64; 2]>,
    #[schemars(extend("enum" = ["better", "worse", "no difference", "not known"]))]
    verdict: &'static str,
    /// Whether the verdict is "not known" because the interval is too wide.
    noisy: bool,
}

impl VerdictJson {
    fn new(verdict: Verdict, ratio_interval: Option<(f64, f64)>) -> VerdictJson {
        let noisy = verdict == Verdict::TooNoisy;
        VerdictJson {
            interval_percent: ratio_interval.map(|(low, high)| [low, high].map(change_percent)),
            verdict: if noisy { Verdict::TooFewSamples } else { verdict }.label(),
            noisy,
        }
    }
}

impl Comparison {
    /// Returns the comparison as JSON, including the results of the `--fail-if` conditions.
    pub(crate) fn to_json(&self, gates: &[FailIfResult]) -> ComparisonJson {
        let row = |row: &MetricRow| MetricRowJson {
            key: row.key.clone(),
            a: row.old_value,
            b: row.new_value,
            change_percent: row.change_percent(),
            verdict: VerdictJson::new(row.verdict, row.ratio_confidence_interval),
        };
        ComparisonJson {
            schema: SchemaVersion,
            a: self.old_results_name.clone(),
            b: self.new_results_name.clone(),
            confidence: self.confidence_level,
            repeats: self.rounds_or_runs_label,
            method: "Hodges-Lehmann, unpaired, interval of the Mann-Whitney test",
            warnings: self.warnings.clone(),
            differences: self.environment_differences.clone(),
            rows: self.rows.iter().map(row).collect(),
            fail_if: gates.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests;
