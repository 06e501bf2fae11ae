//! The default table of a comparison: the main figures of each phase under plain names, followed by
//! any other metric that became worse.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::metrics::{BURST_KEY, is_latency_phase};
use super::{Comparison, MetricRow, NEGLIGIBLE_RELATIVE_CHANGE, Verdict};
use crate::report::headline::{
    APPEND_PHASES, BURST_TITLE, has_meaningful_share, is_startup, phase_title,
};
use crate::report::summary::ratio_key;
use crate::table::format_table;
use crate::units::{format_percent, format_short_quantity};

/// Formats a value of a row.
type Formatter = fn(&MetricRow, f64) -> String;

/// A row of the default table.
struct MainRow<'a> {
    title: &'a str,
    format: Formatter,
    metric: MetricRow,
}

impl Comparison {
    pub(super) fn print_main_rows(&self, out: &mut dyn Write) -> io::Result<()> {
        let main: Vec<_> = self.phases().into_iter().flat_map(|it| self.main_rows(it)).collect();
        let rows = main.iter().map(|MainRow { title, format, metric }| {
            let [a, b] = metric.format_values(|value| format(metric, value));
            [(*title).to_owned(), a, b, metric.format_change(), metric.verdict.label().to_owned()]
        });
        writeln!(out, "\n{}\n", format_table(["", "A", "B", "change", "verdict"], 1, rows))?;
        // A change of the raw I/O baseline is not one of the engine, and has its own warning.
        let others = self.rows.iter().filter(|row| {
            main.iter().all(|shown| shown.metric.key != row.key)
                && !row.key.starts_with("ceiling.")
                && !self.repeats_change_of_byte_rate(row)
        });
        let worse = others.clone().filter(|row| row.verdict == Verdict::Worse);
        print_changes("Also worse", worse, out)?;
        print_changes(
            "Possibly worse, without an interval",
            others.filter(|row| row.looks_worse()),
            out,
        )?;
        writeln!(
            out,
            "Verdicts have {} % confidence. Add --verbose for all metrics and intervals.",
            self.confidence_level * 100.0
        )
    }

    /// Whether `row` is a message rate that changed just as the phase's byte rate did.
    fn repeats_change_of_byte_rate(&self, row: &MetricRow) -> bool {
        let Some(phase) = row.key.strip_suffix(".messages_per_s") else { return false };
        let key = format!("{phase}.mb_per_s");
        self.rows.iter().any(|it| it.key == key && it.format_change() == row.format_change())
    }

    /// Returns the names of the phases that have rows, in the order of those rows.
    fn phases(&self) -> Vec<&str> {
        let mut phases = Vec::new();
        for (phase, _) in self.rows.iter().filter_map(|row| row.key.split_once('.')) {
            if !phases.contains(&phase) {
                phases.push(phase);
            }
        }
        phases
    }

    fn main_rows<'a>(&'a self, phase: &'a str) -> Vec<MainRow<'a>> {
        let find = |key: &str| self.rows.iter().find(|row| row.key == key);
        let own = |title, format, key: &str| {
            Some(MainRow { title, format, metric: find(&format!("{phase}.{key}"))?.clone() })
        };
        let bytes: Formatter = |_, value| format_short_quantity(value, "MB/s");
        let appends: Formatter = |_, value| format_short_quantity(value, "/s");
        let time: Formatter = MetricRow::format;
        // The oldest results lack the rate with the final sync.
        let change = |key| find(key).and_then(MetricRow::change_percent);
        let is_burst =
            phase == "append" && change("append.mb_per_s").is_none() && change(BURST_KEY).is_some();
        let title = phase_title(phase);
        let figure = match phase {
            _ if is_burst => own(BURST_TITLE, bytes, "burst.mb_per_s"),
            "durable_shared" | "durable_spread" => own(title, appends, "messages_per_s"),
            _ if is_latency_phase(phase) => own(title, time, "latency_us.p50"),
            _ => own(title, bytes, "mb_per_s"),
        };
        if figure.is_none() {
            return Vec::new();
        }
        let share = find(&format!("ratio.{}", ratio_key(phase))).map(|ratio| MainRow {
            title: "  of raw I/O",
            format: |_, share| format_percent(share),
            metric: ratio.as_share(),
        });
        let rows = [
            figure,
            share.filter(|_| has_meaningful_share(phase) && !is_burst),
            own("  p99", time, "latency_us.p99").filter(|_| !is_startup(phase)),
            own("  slowest", time, "latency_us.max").filter(|_| APPEND_PHASES.contains(&phase)),
        ];
        rows.into_iter().flatten().collect()
    }
}

impl MetricRow {
    /// Converts a ratio to the share that `run` prints, which is inverted for a time.
    fn as_share(&self) -> MetricRow {
        let share = |ratio: f64| if self.lower_is_better { ratio.recip() } else { ratio };
        MetricRow {
            old_value: self.old_value.map(share),
            new_value: self.new_value.map(share),
            ..self.clone()
        }
    }

    /// Whether the row has too few samples for a verdict, but a large change for the worse.
    fn looks_worse(&self) -> bool {
        let sign = if self.lower_is_better { 1.0 } else { -1.0 };
        self.verdict == Verdict::TooFewSamples
            && self
                .new_to_old_ratio()
                .is_some_and(|it| (it - 1.0) * sign > NEGLIGIBLE_RELATIVE_CHANGE)
    }
}

/// Lists the changes of `rows` below `heading`, with one line per phase, unless there are none.
fn print_changes<'a>(
    heading: &str,
    rows: impl Iterator<Item = &'a MetricRow>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut by_phase: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for row in rows {
        let Some((phase, metric)) = row.key.split_once('.') else { continue };
        let name = match metric {
            _ if row.key == BURST_KEY => "burst rate",
            "mb_per_s" => "MB/s",
            "messages_per_s" => "messages/s",
            "latency_us.p999" => "p99.9",
            "usage.cpu_s_per_gb" => "CPU per GB",
            other => other.trim_start_matches("latency_us."),
        };
        by_phase.entry(phase).or_default().push(format!("{name} {}", row.format_change()));
    }
    if !by_phase.is_empty() {
        writeln!(out, "{heading}:")?;
    }
    by_phase
        .iter()
        .try_for_each(|(phase, changes)| writeln!(out, "  {phase}: {}", changes.join(", ")))
}
