//! The charts of the `sweep` preset: one chart per metric, with one line per batch size.

use serde_json::Value;

use super::markup::{format_number, number_at_json_pointer};
use super::plot::{Axis, Plot};

/// Renders all charts. `points` must be ordered by batch size.
pub(super) fn render_charts(points: &[Value]) -> String {
    [
        render_chart(points, "Appends, with the final sync", "MB/s", "/append/mb_per_s"),
        render_chart(points, "Cold polls", "MB/s", "/poll/mb_per_s"),
        render_chart(points, "Read amplification", "bytes read per byte", "/read_amplification"),
        render_chart(points, "Append bursts", "MB/s", "/append/burst/mb_per_s"),
    ]
    .concat()
}

fn render_chart(points: &[Value], title: &str, unit: &str, path: &str) -> String {
    if points.iter().all(|point| point.pointer(path).is_none()) {
        return String::new();
    }
    let value = |point: &Value| number_at_json_pointer(point, path).unwrap_or(f64::NAN);
    let lines = || points.chunk_by(|a, b| a["batch_messages"] == b["batch_messages"]);
    let label = |point: &Value| format!("{} / {}", point["readers"], point["partitions"]);
    let positions = || (0..).map(f64::from);
    let ticks: Vec<_> =
        positions().zip(lines().next().unwrap_or_default().iter().map(label)).collect();
    let x = Axis::with_ticks("readers / partitions", 0.0, ticks.len().max(2) as f64 - 1.0, ticks);
    let mut plot = Plot::new(x, Axis::linear(unit, points.iter().map(value).fold(0.0, f64::max)));
    for (number, line) in lines().enumerate() {
        let class = format!("c{number}");
        let dots: Vec<_> =
            positions().zip(line.iter().map(value)).filter(|(_, y)| y.is_finite()).collect();
        plot.draw_line(&class, &dots);
        dots.iter().for_each(|dot| plot.draw_dot(&class, *dot, &format_number(dot.1)));
        plot.add_legend_entry(&class, &format!("{} messages per batch", line[0]["batch_messages"]));
    }
    format!("<section><h2>{title}</h2>\n{}</section>\n", plot.render_html(title))
}
