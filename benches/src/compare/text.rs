//! The text output of a comparison.

use std::io::{self, Write};

use serde_json::Value;

use super::metrics::fraction_of_baseline_json_key;
use super::{Comparison, FailIfResult, MetricRow};
use crate::report::Detail;

/// The maximum number of environment differences that are listed. The rest are only counted.
const ENVIRONMENT_DIFFERENCES_SHOWN_MAX: usize = 12;

/// The settings that vary between default runs on one disk. A difference that matters has its own
/// warning, so only the full output lists them.
const RUN_LENGTH_KEYS: [&str; 2] = ["settings.rounds", "settings.total_bytes"];

const UNSYNCED_RATES_NOTE: &str =
    "Only `with_sync` and `equal_syncs` include the final sync. Other append rates are bursts.";

impl Comparison {
    /// Prints the table, the warnings, and the results of the `--fail-if` conditions.
    pub(crate) fn print(
        &self,
        gates: &[FailIfResult],
        detail: Detail,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        writeln!(out, "A  {}\nB  {}", self.old_results_name, self.new_results_name)?;
        match detail {
            Detail::Brief => {
                self.print_main_rows(out)?;
                self.print_warnings(detail, out)?;
            }
            Detail::Full => {
                writeln!(
                    out,
                    "Change from A to B with {} % confidence intervals, from the unpaired {} of \
                     both (Hodges-Lehmann, Mann-Whitney).",
                    self.confidence_level * 100.0,
                    self.rounds_or_runs_label
                )?;
                self.print_warnings(detail, out)?;
                self.print_all_rows(gates, out)?;
            }
        }
        for gate in gates {
            let verb = match (gate.holds, gate.inconclusive) {
                (true, _) => "FAIL",
                (false, true) => "cannot tell",
                (false, false) => "pass",
            };
            writeln!(out, "\n{verb}  {}  ({}: {})", gate.expression, gate.key, gate.why)?;
        }
        Ok(())
    }

    fn print_warnings(&self, detail: Detail, out: &mut dyn Write) -> io::Result<()> {
        let differences: Vec<_> = (self.environment_differences.iter())
            .filter(|it| detail == Detail::Full || !RUN_LENGTH_KEYS.contains(&it.key.as_str()))
            .collect();
        if detail == Detail::Brief && self.warnings.len() + differences.len() > 0 {
            writeln!(out)?;
        }
        for warning in &self.warnings {
            writeln!(out, "warning: {warning}")?;
        }
        if !differences.is_empty() {
            writeln!(out, "warning: the environments differ:")?;
            for difference in differences.iter().take(ENVIRONMENT_DIFFERENCES_SHOWN_MAX) {
                let a = display_value(&difference.a);
                let b = display_value(&difference.b);
                writeln!(out, "  {:<36} A {a}, B {b}", difference.key)?;
            }
            let more = differences.len().saturating_sub(ENVIRONMENT_DIFFERENCES_SHOWN_MAX);
            if more > 0 {
                writeln!(out, "  and {more} more; use --json to list all")?;
            }
        }
        Ok(())
    }

    fn print_all_rows(&self, gates: &[FailIfResult], out: &mut dyn Write) -> io::Result<()> {
        let width = self.rows.iter().map(|row| row.key.len()).max().unwrap_or(0);
        writeln!(
            out,
            "\n{:<width$} {:>13} {:>13} {:>10}   {:<20} verdict",
            "", "A", "B", "change", "interval"
        )?;
        let shown = || self.rows.iter().filter(|row| self.is_row_shown(row, gates));
        for row in shown() {
            print_row(out, row, width)?;
        }
        if shown().any(|row| row.key == "append.mb_per_s") {
            writeln!(out, "{UNSYNCED_RATES_NOTE}")?;
        }
        if shown().any(|row| row.key.starts_with("ratio.")) {
            writeln!(out, "A `ratio` is the median of each round's engine / baseline.")?;
        }
        Ok(())
    }

    /// Whether to print `row`. A phase's `ratio` row and its `share` row both compare the engine
    /// with the raw I/O baseline. If both exist, the `ratio` row is hidden, unless a `--fail-if`
    /// condition refers to it.
    pub(super) fn is_row_shown(&self, row: &MetricRow, gates: &[FailIfResult]) -> bool {
        let Some(phase) = row.key.strip_prefix("ratio.") else { return true };
        let share = fraction_of_baseline_json_key(phase.trim_end_matches("_p50"));
        gates.iter().any(|gate| gate.key == row.key) || self.rows.iter().all(|row| row.key != share)
    }
}

fn print_row(out: &mut dyn Write, row: &MetricRow, width: usize) -> io::Result<()> {
    let format_value =
        |value: Option<f64>| value.map_or("not run".to_owned(), |value| row.format(value));
    let change = row.format_change();
    let interval = row.ratio_confidence_interval.map_or(String::new(), |(low, high)| {
        format!("{:+.1} % to {:+.1} %", (low - 1.0) * 100.0, (high - 1.0) * 100.0)
    });
    writeln!(
        out,
        "{:<width$} {:>13} {:>13} {change:>10}   {interval:<20} {}",
        row.key,
        format_value(row.old_value),
        format_value(row.new_value),
        row.verdict.label()
    )
}

/// Formats a JSON value on one line, without control characters.
fn display_value(value: &Value) -> String {
    match value {
        Value::Null => "unknown".to_owned(),
        Value::String(text) => text.chars().filter(|c| !c.is_control()).collect(),
        other => other.to_string(),
    }
}
