//! The default table of a comparison: the main figures of each phase under plain names, followed by
//! any other metric that became worse.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::metrics::fraction_of_baseline_json_key;
use super::{Comparison, MetricRow, NEGLIGIBLE_RELATIVE_CHANGE, Verdict};
use crate::report::headline::{BURST_TITLE, has_meaningful_share, is_startup, phase_title};
use crate::units::format_short_quantity;

const SYNCED_APPEND_KEY: &str = "append.with_sync.mb_per_s";
const BURST_KEY: &str = "append.mb_per_s";

/// A row of the default table.
struct MainRow<'a> {
    title: &'a str,
    /// The unit of a rate. Times and shares are formatted by their key.
    rate_unit: Option<&'static str>,
    metric: &'a MetricRow,
}

impl Comparison {
    pub(super) fn print_main_rows(&self, out: &mut dyn Write) -> io::Result<()> {
        let main: Vec<_> = self.phases().into_iter().flat_map(|it| self.main_rows(it)).collect();
        writeln!(out, "\n{:<26} {:>13} {:>13} {:>9}  verdict", "", "A", "B", "change")?;
        for MainRow { title, rate_unit, metric } in &main {
            let [a, b] =
                [metric.old_value, metric.new_value].map(|value| match (value, rate_unit) {
                    (None, _) => "not run".to_owned(),
                    (Some(value), Some(unit)) => format_short_quantity(value, unit),
                    (Some(value), None) => metric.format(value),
                });
            let change = metric.format_change();
            let verdict = metric.verdict.label();
            writeln!(out, "{title:<26} {a:>13} {b:>13} {change:>9}  {verdict}")?;
        }
        writeln!(out)?;
        // A change of the raw I/O baseline is not one of the engine, and has its own warning.
        let others = self.rows.iter().filter(|row| {
            main.iter().all(|shown| shown.metric.key != row.key)
                && !row.key.starts_with("ceiling.")
                && self.is_row_shown(row, &[])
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
        let row =
            |title, rate_unit, key: &str| Some(MainRow { title, rate_unit, metric: find(key)? });
        let own = |title, rate_unit, key: &str| row(title, rate_unit, &format!("{phase}.{key}"));
        let has_sync = phase == "append"
            && find(SYNCED_APPEND_KEY).is_some_and(|synced| {
                synced.change_percent().is_some()
                    || find(BURST_KEY).and_then(MetricRow::change_percent).is_none()
            });
        let title = phase_title(phase);
        let figure = match phase {
            "append" if has_sync => row(title, Some("MB/s"), SYNCED_APPEND_KEY),
            "append" => row(BURST_TITLE, Some("MB/s"), BURST_KEY),
            "durable_shared" | "durable_spread" => own(title, Some("/s"), "messages_per_s"),
            _ if phase == "durable" || is_startup(phase) => own(title, None, "latency_us.p50"),
            _ => own(title, Some("MB/s"), "mb_per_s"),
        };
        if figure.is_none() {
            return Vec::new();
        }
        let share = match has_sync {
            true => "append.summary.with_sync.share".to_owned(),
            false => fraction_of_baseline_json_key(phase),
        };
        let rows = [
            figure,
            row("  of raw I/O", None, &share).filter(|_| has_meaningful_share(phase)),
            own("  p99", None, "latency_us.p99").filter(|_| !is_startup(phase)),
            own("  slowest", None, "latency_us.max").filter(|_| phase == "append"),
        ];
        rows.into_iter().flatten().collect()
    }
}

impl MetricRow {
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
            "summary.raw.share" if phase == "append" => "burst's share of raw I/O",
            "summary.raw.share" => "share of raw I/O",
            "summary.equal_syncs.share" => "share of raw I/O that syncs as often",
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
