//! The charts of the `scale` preset: throughput by shard count, beside the raw I/O baseline.

use serde_json::Value;

use super::markup::format_number;
use super::plot::{Axis, Plot};

/// Renders all charts. `points` must be ordered by shard count.
pub(super) fn render_charts(points: &[Value]) -> String {
    [
        render_chart(points, "Appends per shard, with the final sync", "/append", true),
        render_chart(points, "Cold polls per shard", "/poll", true),
        render_chart(points, "Appends in total, with the final sync", "/append", false),
        render_chart(points, "Cold polls in total", "/poll", false),
        render_chart(points, "Append bursts per shard", "/append/burst", true),
        render_chart(points, "Append bursts in total", "/append/burst", false),
    ]
    .concat()
}

fn render_chart(points: &[Value], title: &str, path: &str, per_shard: bool) -> String {
    if points.iter().all(|point| point.pointer(&format!("{path}/mb_per_s")).is_none()) {
        return String::new();
    }
    let positions = || (0..).map(f64::from);
    let dots = |key: &str| -> Vec<_> {
        let dot = |(x, point): (f64, &Value)| {
            let divisor = if per_shard { point["shards"].as_f64()? } else { 1.0 };
            Some((x, point.pointer(path)?[key].as_f64()? / divisor))
        };
        positions().zip(points).filter_map(dot).filter(|(_, y)| y.is_finite()).collect()
    };
    let lines = [("c0", "engine", dots("mb_per_s")), ("c1", "raw I/O", dots("ceiling_mb_per_s"))];
    let ticks = positions().zip(points.iter().map(|point| point["shards"].to_string())).collect();
    let x = Axis::with_ticks("shards", 0.0, points.len().max(2) as f64 - 1.0, ticks);
    let high = lines.iter().flat_map(|line| &line.2).map(|dot| dot.1).fold(0.0, f64::max);
    let mut plot = Plot::new(x, Axis::linear("MB/s", high));
    for (class, name, dots) in lines {
        plot.draw_line(class, &dots);
        dots.iter().for_each(|dot| plot.draw_dot(class, *dot, &format_number(dot.1)));
        plot.add_legend_entry(class, name);
    }
    format!("<section><h2>{title}</h2>\n{}</section>\n", plot.render_html(title))
}
