//! The text output of a comparison.

use std::io::{self, Write};

use serde_json::Value;

use super::{Comparison, FailIfResult, change_percent};
use crate::report::Detail;
use crate::table::format_table;

/// The maximum number of environment differences that are listed. The rest are only counted.
const ENVIRONMENT_DIFFERENCES_SHOWN_MAX: usize = 12;

/// The settings that vary between default runs on one disk. A difference that matters has its own
/// warning, so only the full output lists them.
const RUN_LENGTH_KEYS: [&str; 2] = ["settings.rounds", "settings.total_bytes"];

const RATIO_NOTE: &str =
    "A `ratio` is engine / baseline. Only a `burst` omits the final sync of appends.";

impl Comparison {
    /// Prints the table, the warnings, and the results of the `--fail-if` conditions.
    pub(crate) fn print(
        &self,
        gates: &[FailIfResult],
        detail: Detail,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        if let Some(old) = &self.old_results_name {
            writeln!(out, "A  {old}\nB  {}", self.new_results_name)?;
        }
        match detail {
            _ if self.old_results_name.is_none() => self.print_warnings(Detail::Full, out)?,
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
                self.print_all_rows(out)?;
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

    fn print_all_rows(&self, out: &mut dyn Write) -> io::Result<()> {
        let rows = self.rows.iter().map(|row| {
            let [a, b] = row.format_values(|value| row.format(value));
            let interval = row.ratio_confidence_interval.map_or(String::new(), |(low, high)| {
                format!("{:+.1} % to {:+.1} %", change_percent(low), change_percent(high))
            });
            [row.key.clone(), a, b, row.format_change(), interval, row.verdict.label().to_owned()]
        });
        let table = format_table(["", "A", "B", "change", "interval", "verdict"], 2, rows);
        writeln!(out, "\n{table}\n{RATIO_NOTE}")
    }
}

/// Formats a JSON value on one line, without control characters.
fn display_value(value: &Value) -> String {
    match value {
        Value::Null => "unknown".to_owned(),
        Value::String(text) => text.chars().filter(|c| !c.is_control()).collect(),
        other => other.to_string(),
    }
}
