//! The engine's metrics. They accumulate from scrape to scrape, because the engine publishes deltas.

use std::cell::RefCell;

use corelog::metrics::Publisher;
use corelog::stats::EngineStats;
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    with_local_recorder,
};

use super::histogram::Histograms;
use super::metric_families::MetricFamilies;

/// Everything that the engine has published so far.
#[derive(Default)]
pub(super) struct EngineMetrics {
    publisher: Publisher,
    recorder: EngineMetricsRecorder,
}

impl EngineMetrics {
    /// Adds the changes in `stats` since the last call, and renders the totals.
    pub(super) fn render(&mut self, stats: &EngineStats) -> String {
        with_local_recorder(&self.recorder, || self.publisher.publish(stats));
        let mut text = self.recorder.families.render();
        self.recorder.histograms.borrow().render(&mut text);
        text
    }
}

/// Routes counters and gauges to the exporter, and histograms to [`Histograms`].
#[derive(Default)]
struct EngineMetricsRecorder {
    families: MetricFamilies,
    histograms: RefCell<Histograms>,
}

impl Recorder for EngineMetricsRecorder {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, help: SharedString) {
        self.families.recorder.describe_counter(key, unit, help);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, help: SharedString) {
        self.families.recorder.describe_gauge(key, unit, help);
    }

    fn describe_histogram(&self, key: KeyName, _: Option<Unit>, help: SharedString) {
        self.histograms.borrow_mut().set_help_text(key.as_str(), &help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.families.recorder.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.families.recorder.register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.histograms.borrow_mut().register(key)
    }
}
