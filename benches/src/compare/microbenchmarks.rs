//! Implements `corelog-bench moved`, which reports the rows of the microbenchmarks in
//! `benches/micro` that changed between two results.
//!
//! A row has one sample per round. If the row has a baseline, the sample is the ratio of engine to
//! baseline, which cancels out drift in the disk's speed. Otherwise it is the engine's value. The
//! rounds of two results are independent, so [`estimate_ratio`] treats them as unpaired samples.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::environment::{self, EnvironmentDifference};
use super::{
    NEGLIGIBLE_RELATIVE_CHANGE, Verdict, VerdictJson, change_percent, is_within_margin, verdict,
};
use crate::report::schema::SchemaVersion;
use crate::stats::ratio::estimate_ratio;
use crate::stats::{median, widen_to_include};

/// The samples by row name. A name consists of the benchmark, table, case, allocator and runtime.
type SamplesByRow = BTreeMap<String, RowSamples>;

/// The samples of one table row in one of the two compared results.
#[derive(Debug, Clone)]
struct RowSamples {
    samples: Vec<f64>,
    lower_is_better: bool,
}

/// The comparison of one table row, which may be missing from either result.
#[derive(Debug, Clone, PartialEq)]
struct RowComparison {
    name: String,
    /// The median of the row's samples in the old result, or `None` if it has none.
    old_median: Option<f64>,
    new_median: Option<f64>,
    /// The ratio of the new value to the old value, estimated from their samples.
    new_to_old_ratio: Option<f64>,
    ratio_confidence_interval: Option<(f64, f64)>,
    verdict: Verdict,
}

impl RowComparison {
    /// Returns the ratio of the two medians, which is the change that the text report shows.
    fn ratio_of_medians(&self) -> Option<f64> {
        Some(self.new_median? / self.old_median?)
    }
}

/// The result of comparing two sets of micro-benchmark results.
#[derive(Debug)]
pub(crate) struct MicrobenchmarkComparison {
    rows: Vec<RowComparison>,
    environment_differences: Vec<EnvironmentDifference>,
    confidence_level: f64,
    /// Relative changes smaller than this are ignored, even if they are statistically significant.
    min_relative_change: f64,
    /// Warnings about inputs that were not used.
    pub(crate) warnings: Vec<String>,
}

/// Compares micro-benchmark results. Each side has one JSON document per benchmark. Fails if a
/// document is not such a result or comes from a `--quick` run.
pub(crate) fn compare_microbenchmark_results(
    a: &[Value],
    b: &[Value],
    confidence: f64,
    min_change: f64,
) -> Result<MicrobenchmarkComparison, String> {
    let mut warnings = Vec::new();
    let of_a = collect_samples_by_row("A", a, &mut warnings)?;
    let of_b = collect_samples_by_row("B", b, &mut warnings)?;
    let names = BTreeSet::from_iter(of_a.keys().chain(of_b.keys()));
    let row =
        |name: &String| compare_row(name, of_a.get(name), of_b.get(name), confidence, min_change);
    Ok(MicrobenchmarkComparison {
        rows: names.into_iter().map(row).collect(),
        environment_differences: environment::differences(a, b),
        confidence_level: confidence,
        min_relative_change: min_change,
        warnings,
    })
}

fn compare_row(
    name: &str,
    a: Option<&RowSamples>,
    b: Option<&RowSamples>,
    confidence: f64,
    min_change: f64,
) -> RowComparison {
    let median_of = |side: Option<&RowSamples>| median(&side?.samples);
    let both = a.zip(b);
    let estimate = both.and_then(|(a, b)| estimate_ratio(&a.samples, &b.samples, confidence));
    let interval = estimate.and_then(|estimate| estimate.confidence_interval);
    let change = estimate.map(|estimate| estimate.median_pairwise_ratio);
    let is_small = change.is_some_and(|change| (change - 1.0).abs() < min_change);
    let before = median_of(a);
    let after = median_of(b);
    let margin = NEGLIGIBLE_RELATIVE_CHANGE.max(min_change);
    let verdict = match both {
        Some(_) if is_small && interval.is_some() => {
            let is_narrow = interval.is_some_and(|interval| is_within_margin(interval, margin));
            if is_narrow { Verdict::NoDifference } else { Verdict::TooNoisy }
        }
        // A value of 0, which is common for allocation counts, has no ratio, so compare the medians
        // directly.
        Some((a, _)) if before == Some(0.0) || after == Some(0.0) => {
            match before.partial_cmp(&after) {
                Some(Ordering::Equal) => Verdict::NoDifference,
                Some(order) if (order == Ordering::Less) != a.lower_is_better => Verdict::Better,
                _ => Verdict::Worse,
            }
        }
        Some((a, _)) => verdict(interval, a.lower_is_better, margin),
        None => Verdict::TooFewSamples,
    };
    RowComparison {
        name: name.to_owned(),
        old_median: before,
        new_median: after,
        new_to_old_ratio: change,
        ratio_confidence_interval: interval,
        verdict,
    }
}

fn collect_samples_by_row(
    side: &str,
    documents: &[Value],
    warnings: &mut Vec<String>,
) -> Result<SamplesByRow, String> {
    let mut rows = SamplesByRow::new();
    let mut seen = BTreeSet::new();
    for document in documents {
        let (Some(bench), Some(tables)) =
            (document["bench"].as_str(), document["tables"].as_array())
        else {
            return Err("not a micro-benchmark result: `bench` or `tables` is missing".to_owned());
        };
        if document["quick"] == true {
            return Err(format!(
                "the result of {bench} comes from a --quick run and cannot be compared"
            ));
        }
        let word = |key: &str| document[key].as_str().unwrap_or("?");
        let allocator = word("allocator");
        let runtime = word("runtime");
        if !seen.insert((bench, allocator, runtime)) {
            warnings.push(strip_control_chars(&format!(
                "{side}: a later result of {bench} ({allocator}, {runtime}) replaces the rows of \
                 an earlier one; pass one result with more --rounds"
            )));
        }
        for table in tables {
            let title = table["title"].as_str().unwrap_or("?");
            for row in table["rows"].as_array().into_iter().flatten() {
                let what = row["what"].as_str().unwrap_or("?");
                let name = format!("{bench}: {title}: {what} ({allocator}, {runtime})");
                rows.insert(strip_control_chars(&name), row_samples(row));
            }
        }
    }
    Ok(rows)
}

/// Removes control characters, because names are printed to terminals.
fn strip_control_chars(name: &str) -> String {
    name.chars().filter(|c| !c.is_control()).collect()
}

fn row_samples(row: &Value) -> RowSamples {
    let round_values = |key: &str| -> Vec<f64> {
        let all = row["rounds"][key].as_array().into_iter().flatten();
        all.filter_map(Value::as_f64).collect()
    };
    let engine = round_values("engine");
    let baseline = round_values("beside");
    // A row that shows its baseline only for information has no ratio.
    let is_compared = row["ratio"].is_number() && engine.len() == baseline.len();
    let samples = match is_compared {
        true => engine.iter().zip(&baseline).map(|(engine, baseline)| engine / baseline).collect(),
        false => engine,
    };
    let unit = row["unit"].as_str().unwrap_or_default();
    RowSamples { samples, lower_is_better: !matches!(unit, "MB/s" | "1/s") }
}

impl MicrobenchmarkComparison {
    /// Whether any row got worse or is missing from the second result.
    pub(crate) fn has_regression(&self) -> bool {
        self.rows.iter().any(|row| row.verdict == Verdict::Worse || row.new_median.is_none())
    }

    /// Whether a row of the first result is too noisy for a verdict, or has too few rounds.
    pub(crate) fn is_inconclusive(&self) -> bool {
        let mut rows = self.rows.iter().filter(|row| row.old_median.is_some());
        rows.any(|row| matches!(row.verdict, Verdict::TooNoisy | Verdict::TooFewSamples))
    }

    /// Prints the rows that changed, then the number of unchanged rows.
    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        for EnvironmentDifference { key, a, b } in &self.environment_differences {
            writeln!(out, "warning: {key} was {a} and is {b}")?;
        }
        let mut unchanged = 0;
        let mut unknown = 0;
        for row in &self.rows {
            match (row.verdict, row.old_median, row.new_median) {
                (_, _, None) => writeln!(out, "gone    {}", row.name)?,
                (_, None, _) => writeln!(out, "new     {}", row.name)?,
                (Verdict::Better | Verdict::Worse, Some(a), Some(b)) => {
                    write!(out, "{:<7} {}: {a:.3} to {b:.3}", row.verdict.label(), row.name)?;
                    if let Some((found, ratio)) =
                        row.ratio_confidence_interval.zip(row.ratio_of_medians())
                    {
                        let (low, high) = widen_to_include(found, ratio);
                        let [change, low, high] = [ratio, low, high].map(change_percent);
                        write!(out, ", {change:+.1} % ({low:+.1} to {high:+.1})")?;
                    }
                    writeln!(out)?;
                }
                (Verdict::NoDifference, ..) => unchanged += 1,
                (Verdict::TooNoisy, ..) => {
                    unknown += 1;
                    let (low, high) = row.ratio_confidence_interval.unwrap_or_default();
                    let name = &row.name;
                    let low = change_percent(low);
                    let high = change_percent(high);
                    writeln!(out, "unknown {name}: too noisy to tell ({low:+.1} to {high:+.1} %)")?;
                }
                (Verdict::TooFewSamples, ..) => {
                    unknown += 1;
                    writeln!(out, "unknown {}: too few rounds", row.name)?;
                }
            }
        }
        writeln!(
            out,
            "{} rows: {unchanged} unchanged, {unknown} unknown (ratio to the baseline if there is \
             one, otherwise the engine's value; {} % confidence, changes below {} % ignored)",
            self.rows.len(),
            self.confidence_level * 100.0,
            self.min_relative_change * 100.0,
        )
    }

    pub(crate) fn to_json(&self) -> MicrobenchmarkComparisonJson {
        let row = |row: &RowComparison| RowJson {
            row: row.name.clone(),
            a: row.old_median,
            b: row.new_median,
            change_of_medians_percent: row.ratio_of_medians().map(change_percent),
            change_percent: row.new_to_old_ratio.map(change_percent),
            verdict: VerdictJson::new(row.verdict, row.ratio_confidence_interval),
        };
        MicrobenchmarkComparisonJson {
            schema: SchemaVersion,
            confidence: self.confidence_level,
            least_percent: self.min_relative_change * 100.0,
            worse: self.has_regression(),
            differences: self.environment_differences.clone(),
            rows: self.rows.iter().map(row).collect(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct MicrobenchmarkComparisonJson {
    schema: SchemaVersion<1>,
    confidence: f64,
    /// Smaller changes are ignored.
    least_percent: f64,
    /// Whether a row is worse or missing.
    worse: bool,
    differences: Vec<EnvironmentDifference>,
    rows: Vec<RowJson>,
}

#[derive(Serialize, JsonSchema)]
struct RowJson {
    row: String,
    a: Option<f64>,
    b: Option<f64>,
    /// From a to b, as in the text.
    change_of_medians_percent: Option<f64>,
    /// The Hodges-Lehmann estimate.
    change_percent: Option<f64>,
    #[serde(flatten)]
    verdict: VerdictJson,
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use serde_json::json;

    use super::*;

    /// Returns a result with one row of nine rounds, whose engine values are near `typical_value`.
    /// The baseline varies by a third around 2,000. If `has_baseline_ratio`, the engine's values
    /// vary with the baseline.
    fn microbenchmark_result(
        row_name: &str,
        unit: &str,
        typical_value: f64,
        has_baseline_ratio: bool,
    ) -> Value {
        let swing = |n: i32| 1.0 + f64::from(n - 4) / 12.0;
        let noise = |n: i32| 1.0 + f64::from(n % 3 - 1) / 200.0;
        let engine: Vec<f64> = (0..9)
            .map(|n| typical_value * noise(n) * if has_baseline_ratio { swing(n) } else { 1.0 })
            .collect();
        let baseline: Vec<f64> = (0..9).map(|n| 2000.0 * swing(n)).collect();
        json!({"schema": 1, "bench": "append", "quick": false,
               "allocator": "own", "runtime": "ring", "machine": {"kernel": "6.18"},
               "tables": [{"title": "t", "rows": [{"what": row_name, "unit": unit,
                   "ratio": if has_baseline_ratio { json!(0.5) } else { Value::Null },
                   "rounds": {"engine": engine, "beside": baseline}}]}]})
    }

    fn regression_flag_and_report(a: &Value, b: &Value) -> (bool, String) {
        let comparison =
            compare_microbenchmark_results(from_ref(a), from_ref(b), 0.99, 0.03).unwrap();
        let mut text = Vec::new();
        comparison.print(&mut text).unwrap();
        assert_eq!(comparison.to_json().worse, comparison.has_regression());
        (comparison.has_regression(), String::from_utf8(text).unwrap())
    }

    #[test]
    fn rows_that_changed_beyond_the_noise_are_reported() {
        for (unit, old, new, start) in [
            ("MB/s", 1000.0, 1000.0, "1 rows: 1 unchanged, 0 unknown"),
            ("MB/s", 1000.0, 900.0, "worse   append: t: a (own, ring): 0.500 to 0.450, -10.0 %"),
            ("MB/s", 1000.0, 1100.0, "better  append: t: a (own, ring)"),
            // This 2 % change is statistically significant, but changes below 3 % are ignored.
            ("MB/s", 1000.0, 980.0, "1 rows: 1 unchanged"),
            ("us", 100.0, 120.0, "worse"),
            ("us", 100.0, 80.0, "better"),
            ("1", 0.0, 0.0, "1 rows: 1 unchanged"),
            ("1", 0.0, 3.0, "worse   append: t: a (own, ring): 0.000 to 3.0"),
            ("1", 3.0, 0.0, "better"),
        ] {
            let [old, new] =
                [old, new].map(|it| microbenchmark_result("a", unit, it, unit == "MB/s"));
            let (worse, text) = regression_flag_and_report(&old, &new);
            assert!(text.starts_with(start) && worse == start.starts_with("worse"), "{text}");
        }
    }

    #[test]
    fn different_runtimes_are_separate_rows_and_a_missing_row_is_a_regression() {
        let ring = microbenchmark_result("p50", "us", 100.0, false);
        let mut glommio = ring.clone();
        glommio["runtime"] = json!("glommio");
        let (worse, text) = regression_flag_and_report(&ring, &glommio);
        assert!(worse && text.contains("gone    append: t: p50 (own, ring)"), "{text}");
        assert!(text.contains("new     append: t: p50 (own, glommio)"), "{text}");
    }

    #[test]
    fn a_slowdown_shared_with_the_baseline_is_not_a_regression() {
        let slower = |key: &str, result: &mut Value, by: f64| {
            let values = &mut result["tables"][0]["rows"][0]["rounds"][key];
            for value in values.as_array_mut().unwrap() {
                *value = json!(value.as_f64().unwrap() * by);
            }
        };
        let old = microbenchmark_result("1 KB", "MB/s", 1000.0, true);
        let mut new = old.clone();
        slower("engine", &mut new, 0.5);
        slower("beside", &mut new, 0.5);
        assert!(!regression_flag_and_report(&old, &new).0);
        let mut new = old.clone();
        slower("engine", &mut new, 0.5);
        assert!(regression_flag_and_report(&old, &new).0);
    }

    #[test]
    fn results_that_cannot_be_compared_cause_an_error_or_warning() {
        let fault = |a: &Value, b: &Value| {
            compare_microbenchmark_results(from_ref(a), from_ref(b), 0.99, 0.03).unwrap_err()
        };
        let old = microbenchmark_result("1 KB", "MB/s", 1000.0, true);
        let mut quick = old.clone();
        quick["quick"] = json!(true);
        assert!(fault(&old, &quick).contains("--quick run"));
        assert!(fault(&json!({"schema": 1}), &old).contains("not a micro-benchmark result"));
        let mut few = old.clone();
        few["tables"][0]["rows"][0]["rounds"] = json!({"engine": [1.0], "beside": [2.0]});
        let (worse, text) = regression_flag_and_report(&old, &few);
        assert!(!worse && text.contains("too few rounds"), "{text}");
        let mut other = old.clone();
        other["machine"]["kernel"] = json!("6.1");
        assert!(
            regression_flag_and_report(&old, &other)
                .1
                .contains("warning: machine.kernel was \"6.18\"")
        );
    }
}
