//! The charts of the `scale` and `sweep` presets. A chart without data is left out.

use serde_json::Value;

use super::markup::{format_number, number_at_json_pointer};
use super::plot::{Axis, Plot};

/// A line's name, and its value at each tick.
type Line = (String, Vec<Option<f64>>);

/// Draws throughput beside the raw I/O baseline. `points` must be ordered by shard count.
pub(super) fn scale_charts(points: &[Value]) -> String {
    let ticks = Vec::from_iter(points.iter().map(|point| point["shards"].to_string()));
    let chart = |(title, path, per_shard): (&str, &str, bool)| {
        let value = |point: &Value, key: &str| {
            let divisor = if per_shard { point["shards"].as_f64()? } else { 1.0 };
            Some(point.pointer(path)?[key].as_f64()? / divisor)
        };
        let lines = [("engine", "mb_per_s"), ("raw I/O", "ceiling_mb_per_s")]
            .map(|(name, key)| (name.to_owned(), points.iter().map(|it| value(it, key)).collect()));
        render_chart(title, "MB/s", "shards", &ticks, &lines)
    };
    let charts = [
        ("Appends per shard, with the final sync", "/append", true),
        ("Cold polls per shard", "/poll", true),
        ("Appends in total, with the final sync", "/append", false),
        ("Cold polls in total", "/poll", false),
        ("Append bursts per shard", "/append/burst", true),
        ("Append bursts in total", "/append/burst", false),
    ];
    charts.map(chart).concat()
}

/// Draws one line per batch size. `points` must be ordered by batch size.
pub(super) fn sweep_charts(points: &[Value]) -> String {
    let groups = || points.chunk_by(|a, b| a["batch_messages"] == b["batch_messages"]);
    let label = |point: &Value| format!("{} / {}", point["readers"], point["partitions"]);
    let ticks = Vec::from_iter(groups().take(1).flatten().map(label));
    let chart = |(title, unit, path)| {
        let lines = Vec::from_iter(groups().map(|group| {
            let values = group.iter().map(|point| number_at_json_pointer(point, path));
            (format!("{} messages per batch", group[0]["batch_messages"]), values.collect())
        }));
        render_chart(title, unit, "readers / partitions", &ticks, &lines)
    };
    let charts = [
        ("Appends, with the final sync", "MB/s", "/append/mb_per_s"),
        ("Cold polls", "MB/s", "/poll/mb_per_s"),
        ("Read amplification", "bytes read per byte", "/read_amplification"),
        ("Append bursts", "MB/s", "/append/burst/mb_per_s"),
    ];
    charts.map(chart).concat()
}

fn render_chart(
    title: &str,
    unit: &str,
    x_title: &str,
    ticks: &[String],
    lines: &[Line],
) -> String {
    let values = lines.iter().flat_map(|line| line.1.iter().copied().flatten());
    let Some(high) = values.reduce(f64::max) else { return String::new() };
    let positions = || (0..).map(f64::from);
    let last = ticks.len().max(2) as f64 - 1.0;
    let x = Axis::with_ticks(x_title, 0.0, last, positions().zip(ticks.to_vec()).collect());
    let mut plot = Plot::new(x, Axis::linear(unit, high));
    for (number, (name, values)) in lines.iter().enumerate() {
        let class = format!("c{number}");
        let dot = |(x, y): (f64, &Option<f64>)| Some((x, y.filter(|y| y.is_finite())?));
        let dots = Vec::from_iter(positions().zip(values).filter_map(dot));
        plot.draw_line(&class, &dots);
        dots.iter().for_each(|dot| plot.draw_dot(&class, *dot, &format_number(dot.1)));
        plot.add_legend_entry(&class, name);
    }
    format!("<section><h2>{title}</h2>\n{}</section>\n", plot.render_html(title))
}
