//! Reduces a latency histogram to a few percentiles.

use schemars::JsonSchema;
use serde::Serialize;

use crate::latency::Latency;

/// The percentiles of a latency curve. A percentile is omitted if there are too few samples for it.
const CURVE_PERCENTILES: [f64; 20] = [
    0.0, 10.0, 20.0, 30.0, 40.0, 50.0, 60.0, 70.0, 80.0, 90.0, 95.0, 97.5, 99.0, 99.5, 99.9, 99.95,
    99.99, 99.995, 99.999, 99.9999,
];

/// Microseconds, of all samples in one histogram. Null without samples.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PercentilesJson {
    p50: Option<f64>,
    p90: Option<f64>,
    p99: Option<f64>,
    p999: Option<f64>,
    max: Option<f64>,
    count: u64,
}

impl From<Latency> for PercentilesJson {
    fn from(latency: Latency) -> PercentilesJson {
        let count = latency.count();
        let at = |percent| (count > 0).then(|| latency.percentile_us(percent));
        let max = (count > 0).then(|| latency.max_us());
        PercentilesJson { p50: at(50.0), p90: at(90.0), p99: at(99.0), p999: at(99.9), max, count }
    }
}

/// Returns the latency curve as (percentile, microseconds) pairs, ending with the maximum at 100.
///
/// A percentile is included only if at least one sample is above it. With 300 samples, for example,
/// the 99.9th percentile would just repeat the maximum.
pub(super) fn percentile_and_latency_us_points(latency: &Latency) -> Vec<(f64, f64)> {
    let count = latency.count() as f64;
    if count == 0.0 {
        return Vec::new();
    }
    let supported = |percent: &f64| (1.0 - percent / 100.0) * count >= 1.0;
    let mut points: Vec<(f64, f64)> = CURVE_PERCENTILES
        .into_iter()
        .filter(supported)
        .map(|percent| (percent, latency.percentile_us(percent)))
        .collect();
    points.push((100.0, latency.max_us()));
    points
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_curve_omits_percentiles_that_have_too_few_samples() {
        let mut latency = Latency::default();
        assert!(percentile_and_latency_us_points(&latency).is_empty());
        let empty = PercentilesJson::from(latency.clone());
        assert_eq!((empty.p50, empty.max), (None, None));
        (1..=300).for_each(|us| latency.record(Duration::from_micros(us)));
        let points = percentile_and_latency_us_points(&latency);
        // Of 300 samples, 1.5 are above the 99.5th percentile, but only 0.3 above the 99.9th.
        let percents: Vec<f64> = points.iter().rev().take(3).map(|point| point.0).collect();
        assert_eq!(percents, [100.0, 99.5, 99.0]);
        assert_eq!(points.last().unwrap().1, 300.0);
        assert!(points.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1), "{points:?}");
    }
}
