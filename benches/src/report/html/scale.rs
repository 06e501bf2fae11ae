//! The page of the `scale` preset: throughput by shard count, beside the raw I/O baseline.

use super::markup::figure;
use super::plot::{Axis, Plot};
use crate::run::scale::{Point, Throughput};

/// The whole page; `points` are ordered by shard count.
pub(crate) fn page(points: &[Point]) -> String {
    let charts = [
        chart(points, "Appends per shard", |point| (&point.append, point.shards)),
        chart(points, "Cold polls per shard", |point| (&point.poll, point.shards)),
        chart(points, "Appends in total", |point| (&point.append, 1)),
        chart(points, "Cold polls in total", |point| (&point.poll, 1)),
    ];
    super::document("Corelog scaling", &format!("<h1>Corelog scaling</h1>\n{}", charts.concat()))
}

/// `select` returns the phase to draw and its divisor.
fn chart(points: &[Point], title: &str, select: fn(&Point) -> (&Throughput, u16)) -> String {
    let positions = || (0..).map(f64::from);
    let dots = |value: fn(&Throughput) -> f64| -> Vec<_> {
        let values = points.iter().map(select).map(|(phase, by)| value(phase) / f64::from(by));
        positions().zip(values).filter(|(_, y)| y.is_finite()).collect()
    };
    let lines = [
        ("c0", "engine", dots(|phase| phase.mb_per_s)),
        ("c1", "raw I/O", dots(|phase| phase.ceiling_mb_per_s)),
    ];
    let ticks = positions().zip(points.iter().map(|point| point.shards.to_string())).collect();
    let x = Axis::with_ticks("shards", 0.0, points.len().max(2) as f64 - 1.0, ticks);
    let high = lines.iter().flat_map(|line| &line.2).map(|dot| dot.1).fold(0.0, f64::max);
    let mut plot = Plot::new(x, Axis::linear("MB/s", high));
    for (class, name, dots) in lines {
        plot.line(class, &dots);
        dots.iter().for_each(|dot| plot.dot(class, *dot, &figure(dot.1)));
        plot.name(class, name);
    }
    format!("<section><h2>{title}</h2>\n{}</section>\n", plot.draw(title))
}
