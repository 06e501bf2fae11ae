//! Latency histograms with fixed buckets.
//!
//! The exporter's own histograms store every sample until the next render. The engine reports all
//! requests since the previous scrape at once, so that would cost time and memory per request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use metrics::{Histogram, HistogramFn, Key};
use metrics_exporter_prometheus::LabelSet;
use metrics_exporter_prometheus::formatting::{
    write_help_line, write_metric_line, write_type_line,
};

use crate::sync::lock;

/// Upper bounds of the buckets, in seconds.
const BUCKET_BOUNDS_SECONDS: [f64; 19] = [
    0.000_01, 0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025,
    0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Histogram families by name.
#[derive(Default)]
pub(super) struct Histograms(BTreeMap<String, HistogramFamily>);

#[derive(Default)]
struct HistogramFamily {
    help: String,
    series: Vec<(LabelSet, Arc<HistogramSeries>)>,
}

/// The count per bucket, including `+Inf`, and the sum of the samples.
#[derive(Default)]
struct HistogramSeries(Mutex<([u64; BUCKET_BOUNDS_SECONDS.len() + 1], f64)>);

impl HistogramFn for HistogramSeries {
    fn record(&self, seconds: f64) {
        self.record_many(seconds, 1);
    }

    fn record_many(&self, seconds: f64, count: usize) {
        let (counts, sum) = &mut *lock(&self.0);
        counts[BUCKET_BOUNDS_SECONDS.partition_point(|bound| *bound < seconds)] += count as u64;
        *sum += seconds * count as f64;
    }
}

impl Histograms {
    pub(super) fn set_help_text(&mut self, name: &str, help: &str) {
        help.clone_into(&mut self.0.entry(name.to_owned()).or_default().help);
    }

    pub(super) fn register(&mut self, key: &Key) -> Histogram {
        let labels = LabelSet::from_key_and_global(key, &Default::default());
        let series = &mut self.0.entry(key.name().to_owned()).or_default().series;
        let index = series.iter().position(|(known, _)| *known == labels).unwrap_or_else(|| {
            series.push((labels, Arc::default()));
            series.len() - 1
        });
        Histogram::from_arc(Arc::clone(&series[index].1))
    }

    /// Appends every series that has samples to `out`.
    pub(super) fn render(&self, out: &mut String) {
        for (name, family) in &self.0 {
            write_help_line(out, name, None, None, &family.help);
            write_type_line(out, name, None, None, "histogram");
            for (labels, series) in &family.series {
                let (counts, sum) = *lock(&series.0);
                if counts.iter().all(|count| *count == 0) {
                    continue;
                }
                let bounds =
                    BUCKET_BOUNDS_SECONDS.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
                let mut total = 0;
                for (le, count) in bounds.zip(counts) {
                    total += count;
                    let le = Some(("le", le));
                    write_metric_line(out, name, Some("bucket"), labels, le, total, None);
                }
                write_metric_line::<&str, _>(out, name, Some("sum"), labels, None, sum, None);
                write_metric_line::<&str, _>(out, name, Some("count"), labels, None, total, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let mut histograms = Histograms::default();
        let key = Key::from_parts("t", &[("op", "x")]);
        histograms.register(&key).record(0.000_01);
        histograms.register(&key).record_many(0.3, 2);
        histograms.register(&key).record(60.0);
        // This many samples would take hours to record one at a time.
        histograms.register(&Key::from_name("many")).record_many(1.0, 1 << 40);
        let mut text = String::new();
        histograms.render(&mut text);
        for line in [
            "t_bucket{op=\"x\",le=\"0.00001\"} 1",
            "t_bucket{op=\"x\",le=\"0.25\"} 1",
            "t_bucket{op=\"x\",le=\"0.5\"} 3",
            "t_bucket{op=\"x\",le=\"10\"} 3",
            "t_bucket{op=\"x\",le=\"+Inf\"} 4",
            "t_count{op=\"x\"} 4",
            "many_sum 1099511627776",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
