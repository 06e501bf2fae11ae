//! The page of a sweep: one chart per figure, with one line per batch size.

use super::markup::figure;
use super::plot::{Axis, Plot};
use crate::run::sweep::Point;

/// The whole page; `points` are ordered by batch size.
pub(crate) fn page(points: &[Point]) -> String {
    let charts = [
        chart(points, "Cold polls", "MB/s", |point| point.poll.mb_per_s),
        chart(points, "Read amplification", "bytes read per byte", |point| {
            point.read_amplification
        }),
        chart(points, "Appends", "MB/s", |point| point.append.mb_per_s),
    ];
    super::document("Corelog sweep", &format!("<h1>Corelog sweep</h1>\n{}", charts.concat()))
}

fn chart(points: &[Point], title: &str, unit: &str, value: fn(&Point) -> f64) -> String {
    let lines = || points.chunk_by(|a, b| a.batch_messages == b.batch_messages);
    let label = |point: &Point| format!("{} / {}", point.readers, point.partitions);
    let places = || (0..).map(f64::from);
    let ticks: Vec<_> =
        places().zip(lines().next().unwrap_or_default().iter().map(label)).collect();
    let x = Axis::with_ticks("readers / partitions", 0.0, ticks.len() as f64 - 1.0, ticks);
    let mut plot = Plot::new(x, Axis::linear(unit, points.iter().map(value).fold(0.0, f64::max)));
    for (number, line) in lines().enumerate() {
        let class = format!("c{number}");
        let dots: Vec<_> =
            places().zip(line.iter().map(value)).filter(|(_, y)| y.is_finite()).collect();
        plot.line(&class, &dots);
        dots.iter().for_each(|dot| plot.dot(&class, *dot, &figure(dot.1)));
        plot.name(&class, &format!("{} messages per batch", line[0].batch_messages));
    }
    format!("<section><h2>{title}</h2>\n{}</section>\n", plot.draw(title))
}
