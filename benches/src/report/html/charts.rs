//! The charts of a page, from the JSON of a run. A chart without data is left out.

use std::fmt::Write;

use serde_json::Value;

use super::markup::{escape, format_number, number_at_json_pointer, string_at_json_pointer};
use super::plot::{Axis, Plot};
use crate::report::headline::{BURST_TITLE, has_meaningful_share, phase_title};
use crate::report::summary::ratio_to_baseline;
use crate::stats;

/// The number of colours in the style sheet. They are reused if there are more phases.
const COLOUR_COUNT: usize = 6;

/// The points of a line, in drawing order.
type XyPoints = Vec<(f64, f64)>;

/// A phase as the page shows it: its name, colour index and JSON.
pub(super) struct PhaseView<'a> {
    pub(super) name: &'a str,
    pub(super) colour_index: usize,
    pub(super) json: &'a Value,
}

/// Returns the phases that were measured, in the order in which they ran.
pub(super) fn measured_phases(run: &Value) -> Vec<PhaseView<'_>> {
    let names = run["phases"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let measured = names.filter_map(|name| Some((name, run.get(name)?)));
    measured
        .filter(|(_, json)| json.is_object())
        .enumerate()
        .map(|(number, (name, json))| PhaseView { name, colour_index: number % COLOUR_COUNT, json })
        .collect()
}

impl PhaseView<'_> {
    fn rounds(&self) -> impl Iterator<Item = &Value> {
        self.json["rounds"].as_array().into_iter().flatten()
    }

    fn css_class(&self) -> String {
        format!("c{}", self.colour_index)
    }

    fn legend_label(&self) -> String {
        match self.name {
            "append" if self.rounds().all(is_only_burst) => BURST_TITLE.to_owned(),
            "append" => phase_title(self.name).to_owned(),
            other => other.to_owned(),
        }
    }

    /// Whether the phase is measured in MB/s, and so belongs in the throughput chart.
    fn measures_throughput(&self) -> bool {
        string_at_json_pointer(self.json, "/figure/unit") == "MB/s"
    }
}

/// Whether a round lacks the rate with the final sync, as in results of the oldest releases.
fn is_only_burst(round: &Value) -> bool {
    round["mb_per_s"].is_null() && round["burst"].is_object()
}

/// Returns the object with a round's main figure and its baseline, whose medians the table shows.
fn charted_pair(round: &Value) -> &Value {
    if is_only_burst(round) { &round["burst"] } else { round }
}

/// Returns a round's throughput as a step line that starts at `round_start` seconds, with one
/// horizontal segment per interval.
fn throughput_step_line(round: &Value, round_start: f64) -> XyPoints {
    let interval = number_at_json_pointer(round, "/series/interval_s").unwrap_or(0.1);
    let slots = round["series"]["bytes"].as_array();
    let bytes: Vec<f64> = slots.into_iter().flatten().filter_map(Value::as_f64).collect();
    let last = number_at_json_pointer(round, "/series/last_interval_s").unwrap_or(interval);
    let mut points = Vec::new();
    for (slot, interval_bytes) in bytes.iter().enumerate() {
        let is_last = slot + 1 == bytes.len();
        let length = if is_last { last } else { interval };
        // Skip a very short last interval. Operations are counted when they complete, and those in
        // this interval did most of their work before it, so its rate would be far too high.
        if is_last && slot > 0 && length < interval / 4.0 {
            continue;
        }
        let start = round_start + slot as f64 * interval;
        let rate = interval_bytes / 1e6 / length.max(1e-9);
        points.extend([(start, rate), (start + length, rate)]);
    }
    points
}

/// Returns the throughput lines of the engine and of the raw I/O baseline for a phase. The rounds
/// are concatenated, omitting the time spent on baselines and other phases. The final sync is drawn
/// as a time without throughput, so that the mean of the line is the round's rate.
fn engine_and_baseline_throughput_lines(phase: &PhaseView<'_>) -> [XyPoints; 2] {
    let mut engine = Vec::new();
    let mut baselines = Vec::new();
    let mut round_start = 0.0;

    for round in phase.rounds() {
        let Some(mut elapsed) = number_at_json_pointer(round, "/elapsed_s") else { continue };
        engine.extend(throughput_step_line(round, round_start));
        if let Some(sync) = number_at_json_pointer(round, "/final_sync_s") {
            engine.extend([(round_start + elapsed, 0.0), (round_start + elapsed + sync, 0.0)]);
            elapsed += sync;
        }
        if let Some(baseline) = number_at_json_pointer(charted_pair(round), "/ceiling")
            && has_meaningful_share(phase.name)
        {
            baselines.extend([(round_start, baseline), (round_start + elapsed, baseline)]);
        }
        round_start += elapsed;
    }
    [engine, baselines]
}

/// Draws the throughput of all phases over time, with the raw I/O baseline of each round.
pub(super) fn throughput_chart(phases: &[PhaseView<'_>]) -> Option<String> {
    let shown: Vec<_> = phases
        .iter()
        .filter(|phase| phase.measures_throughput())
        .map(|phase| (phase, engine_and_baseline_throughput_lines(phase)))
        .collect();
    let points = || shown.iter().flat_map(|(_, lines)| lines.iter().flatten());
    let high = points().map(|point| point.1).fold(0.0, f64::max);
    let end = points().map(|point| point.0).fold(0.0, f64::max);
    if high == 0.0 {
        return None;
    }
    let x = Axis::linear("measured seconds, rounds concatenated", end);
    let mut plot = Plot::new(x, Axis::linear("MB/s", high));
    for (phase, [engine, baselines]) in &shown {
        let dashed = format!("{} dashed", phase.css_class());
        plot.draw_line(&dashed, baselines);
        plot.draw_line(&phase.css_class(), engine);
        plot.add_legend_entry(&phase.css_class(), &phase.legend_label());
        if !baselines.is_empty() {
            let baseline_name = string_at_json_pointer(phase.json, "/figure/ceiling_is");
            plot.add_legend_entry(&dashed, &format!("raw I/O baseline: {baseline_name}"));
        }
    }
    Some(plot.render_html("Throughput over time, with the raw I/O baseline of each round"))
}

/// Draws each round's result as a percentage of that round's raw I/O baseline.
pub(super) fn baseline_percent_per_round_chart(phases: &[PhaseView<'_>]) -> Option<String> {
    let share = |phase: &PhaseView<'_>, round: &Value| {
        let ratio = ratio_to_baseline(phase.json, charted_pair(round))?;
        let lower_is_better = phase.json["figure"]["lower_is_better"].as_bool()?;
        let share = stats::fraction_of_baseline_speed(ratio, 1.0, lower_is_better);
        share.is_finite().then_some(share * 100.0)
    };
    let shares: Vec<(&PhaseView<'_>, XyPoints)> = phases
        .iter()
        .filter(|phase| has_meaningful_share(phase.name))
        .map(|phase| {
            let all = phase.rounds().enumerate();
            let points = all.filter_map(|(n, round)| Some((n as f64 + 1.0, share(phase, round)?)));
            (phase, points.collect())
        })
        .filter(|(_, points): &(_, Vec<_>)| !points.is_empty())
        .collect();
    let points = || shares.iter().flat_map(|(_, points)| points);
    let last = points().map(|point| point.0).fold(0.0, f64::max);
    let high = points().map(|point| point.1).fold(0.0, f64::max);
    if last == 0.0 {
        return None;
    }
    let step = (last / 12.0).ceil().max(1.0);
    let ticks: Vec<_> =
        (0..).map(|n| 1.0 + f64::from(n) * step).take_while(|at| *at <= last).collect();
    let ticks = ticks.into_iter().map(|at| (at, format!("{at:.0}"))).collect();
    let x = Axis::with_ticks("round", 0.5, last + 0.5, ticks);
    let mut plot = Plot::new(x, Axis::linear("% of raw speed", high.max(100.0)));
    plot.draw_line("limit dashed", &[(0.5, 100.0), (last + 0.5, 100.0)]);
    for (phase, points) in &shares {
        plot.draw_line(&format!("{} thin", phase.css_class()), points);
        for point in points {
            let title =
                format!("{}, round {:.0}: {} %", phase.name, point.0, format_number(point.1));
            plot.draw_dot(&phase.css_class(), *point, &title);
        }
        plot.add_legend_entry(&phase.css_class(), &phase.legend_label());
    }
    plot.add_legend_entry("limit dashed", "raw I/O baseline");
    Some(plot.render_html("Percentage of the raw I/O baseline per round"))
}

/// Draws latency by percentile, with 90 %, 99 %, 99.9 % and so on evenly spaced.
pub(super) fn latency_chart(run: &Value, phases: &[PhaseView<'_>]) -> Option<String> {
    let curve = |value: &Value| -> XyPoints {
        let points = value.as_array().into_iter().flatten();
        points
            .filter_map(|point| Some((point[0].as_f64()?, point[1].as_f64()?)))
            .filter(|point| point.0 >= 0.0 && point.1 > 0.0)
            .collect()
    };
    let mut curves: Vec<(String, String, XyPoints)> = phases
        .iter()
        .map(|phase| {
            let points = curve(&phase.json["percentiles_us"]);
            (phase.css_class(), phase.name.to_owned(), points)
        })
        .collect();
    let synced = curve(&run["ceiling"]["sync_write_percentiles_us"]);
    curves.push(("limit dashed".to_owned(), "raw synced write".to_owned(), synced));
    curves.retain(|(_, _, points)| points.len() > 1);
    // The maximum (100 %) would be at infinity on this axis, so the axis ends at the highest other
    // percentile.
    let deepest = curves
        .iter()
        .flat_map(|(_, _, points)| points)
        .filter(|point| point.0 < 100.0)
        .map(|point| nines_in_percentile(point.0))
        .fold(1.0, f64::max);
    let us = || curves.iter().flat_map(|(_, _, points)| points).map(|point| point.1);
    let low = us().fold(f64::INFINITY, f64::min);
    let high = us().fold(0.0, f64::max);
    if curves.is_empty() {
        return None;
    }
    let ticks = [50.0, 90.0, 99.0, 99.9, 99.99, 99.999, 99.9999]
        .into_iter()
        .filter(|percent| nines_in_percentile(*percent) <= deepest + 1e-9)
        .map(|percent| (nines_in_percentile(percent), format!("{percent} %")))
        .collect();
    let x = Axis::with_ticks("percentile", 0.0, deepest, ticks);
    let mut plot = Plot::new(x, Axis::logarithmic("latency", low, high));
    for (class, name, points) in &curves {
        let points: Vec<_> = points
            .iter()
            .filter(|point| point.0 < 100.0)
            .map(|p| (nines_in_percentile(p.0), p.1))
            .collect();
        plot.draw_line(class, &points);
        plot.add_legend_entry(class, name);
    }
    Some(plot.render_html("Latency by percentile"))
}

/// Returns the number of nines in a percentile: 0 for 0 %, 1 for 90 %, 2 for 99 %.
fn nines_in_percentile(percent: f64) -> f64 {
    -(1.0 - percent / 100.0).max(1e-12).log10()
}

/// Draws each phase's user and kernel CPU time as a bar, in percent of one core.
pub(super) fn cpu_chart(phases: &[PhaseView<'_>]) -> Option<String> {
    let known: Vec<_> = phases
        .iter()
        .filter_map(|phase| {
            let usage = |key: &str| number_at_json_pointer(phase.json, &format!("/usage/{key}"));
            let wall = usage("wall_s").filter(|wall| *wall > 0.0)?;
            let percent = |key| Some(usage(key)? / wall * 100.0);
            Some((phase, percent("cpu_user_s")?, percent("cpu_system_s")?))
        })
        .collect();
    let full = known.iter().map(|(_, user, system)| user + system).fold(100.0, f64::max);
    let mut rows = String::new();
    for (phase, user, system) in &known {
        let _ = write!(
            rows,
            "<tr><th>{}</th><td class=\"bar\"><div><span class=\"user\" style=\"width:{:.1}%\">\
             </span><span class=\"system\" style=\"width:{:.1}%\"></span></div></td><td \
             class=\"number\">{} % user, {} % kernel</td></tr>",
            escape(phase.name),
            user / full * 100.0,
            system / full * 100.0,
            format_number(*user),
            format_number(*system),
        );
    }
    (!known.is_empty()).then(|| {
        format!(
            "<table class=\"bars\"><tbody>{rows}</tbody></table>\n<ul class=\"legend\"><li><span \
             class=\"swatch user\"></span>user code</li><li><span class=\"swatch \
             system\"></span>kernel</li></ul>\n<p class=\"note\">A full bar is {} % of a core. \
             All threads of the process count, including the load generator.</p>\n",
            format_number(full)
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_percentile_axis_is_logarithmic_with_p90_at_1_and_p999_at_3() {
        assert_eq!(nines_in_percentile(0.0), 0.0);
        assert!(
            (nines_in_percentile(90.0) - 1.0).abs() < 1e-9
                && (nines_in_percentile(99.9) - 3.0).abs() < 1e-9
        );
        assert!(nines_in_percentile(100.0).is_finite());
    }

    #[test]
    fn charted_throughput_is_the_bytes_of_each_interval_divided_by_its_duration() {
        let round = json!({"elapsed_s": 0.15, "ceiling": 3.0, "series":
            {"interval_s": 0.1, "last_interval_s": 0.05, "bytes": [100_000_000, 50_000_000]}});
        let points = throughput_step_line(&round, 2.0);
        assert_eq!(points.len(), 4);
        assert!(points.iter().all(|point| (point.1 - 1000.0).abs() < 1e-6), "{points:?}");
        assert_eq!((points[0].0, points[3].0), (2.0, 2.15));
        // Rounds follow each other without a gap, each with its own baseline.
        let phase = json!({"rounds": [round, round]});
        let [engine, baselines] = engine_and_baseline_throughput_lines(&PhaseView {
            name: "append",
            colour_index: 0,
            json: &phase,
        });
        assert_eq!((engine.len(), engine[4].0), (8, 0.15));
        assert_eq!(baselines, [(0.0, 3.0), (0.15, 3.0), (0.15, 3.0), (0.3, 3.0)]);
        // A last interval of only 1 ms is omitted, because its rate would be far too high.
        let mut sliver = round;
        sliver["series"]["last_interval_s"] = json!(0.001);
        assert_eq!(throughput_step_line(&sliver, 0.0).len(), 2);
        assert!(throughput_step_line(&json!({}), 0.0).is_empty());
    }

    #[test]
    fn appends_are_charted_with_their_final_sync_against_the_baseline_of_the_table() {
        let round = json!({"elapsed_s": 1.0, "final_sync_s": 2.0, "mb_per_s": 2.0, "ceiling": 3.0,
                           "burst": {"mb_per_s": 6.0, "ceiling": 9.0}});
        let phase =
            PhaseView { name: "append", colour_index: 0, json: &json!({"rounds": [round]}) };
        let lines = engine_and_baseline_throughput_lines(&phase);
        assert_eq!(lines, [[(1.0, 0.0), (3.0, 0.0)], [(0.0, 3.0), (3.0, 3.0)]]);
    }

    #[test]
    fn a_chart_without_data_is_omitted() {
        let run = json!({"phases": ["append", "poll", 3], "append": {}, "poll": null});
        let phases = measured_phases(&run);
        assert_eq!(phases.len(), 1);
        assert!(
            throughput_chart(&phases).is_none()
                && baseline_percent_per_round_chart(&phases).is_none()
        );
        assert!(latency_chart(&run, &phases).is_none() && cpu_chart(&phases).is_none());
    }
}
