//! Publishes statistics through the `metrics` crate to the process's exporter. Requires the feature
//! `metrics`.
//!
//! The engine always collects statistics. Periodically pass the result of
//! [`Client::totals`](crate::Client::totals) or [`Client::stats`](crate::Client::stats) to a
//! [`Publisher`]:
//!
//! ```no_run
//! # fn example(client: &corelog::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let mut publisher = corelog::metrics::Publisher::new();
//! loop {
//!     publisher.publish(&client.totals().wait()?);
//!     std::thread::sleep(std::time::Duration::from_secs(10));
//! }
//! # }
//! ```
//!
//! Names and units follow the conventions of Prometheus; they are listed in `METRICS.md`.
//! Per-shard metrics have the label `shard`. Per-partition metrics add a series for each partition,
//! so they are [opt-in](Publisher::partitions). Only a shard that has or replays a journal has the
//! series `corelog_journal_*`, and only an engine with an object store has `corelog_tier_*`.

mod table;

use std::collections::HashMap;

use ::metrics::{Key, Label, Level, Metadata, Recorder, Unit, with_recorder};
use corelog_shard::PartitionId;
use corelog_storage::RetentionWait;

use crate::api::stats::EngineStats;
use crate::observe::Latencies;
use table::{
    BUCKET_METRICS, DEFERRED_PARTITION_METRICS, ENGINE_METRICS, FILE_IO_METRICS, IO_QUEUE_METRICS,
    JOURNAL_METRICS, LATENCY_METRICS, LOG_ACTIVITY_METRICS, MEMORY_METRICS, Metric, MetricKind,
    PARTITION_METRICS, RETENTION_WAIT_METRICS, SCRUB_METRICS, SHARD_METRICS, TIER_METRICS,
};

static METADATA: Metadata<'static> = Metadata::new(module_path!(), Level::INFO, None);

/// Publishes an engine's statistics to the process's recorder. Use one publisher per engine.
///
/// Counters and histograms receive the change since the previous call. Counters therefore never
/// decrease, and those of concurrent or successive engines add up. Use [`Publisher::label`] to
/// distinguish engines.
#[derive(Debug, Default)]
pub struct Publisher {
    labels: Vec<Label>,
    publishes_partition_metrics: bool,
    has_registered_descriptions: bool,
    last_engine_values: Vec<u64>,
    last_bucket_values: Vec<u64>,
    last_scrub_values: Vec<u64>,
    last_shard_values: Vec<PublishedShardMetrics>,
    last_partition_values: HashMap<PartitionId, Vec<u64>>,
}

/// The values that were last published for one shard.
#[derive(Debug, Default)]
struct PublishedShardMetrics {
    log_activity_values: Vec<u64>,
    shard_stats_values: Vec<u64>,
    deferred_partition_values: Vec<u64>,
    io_queue_values: Vec<Vec<u64>>,
    journal_values: Vec<u64>,
    tier_values: Vec<u64>,
    memory_values: Vec<u64>,
    file_io_values: Vec<u64>,
    latencies: Option<Latencies>,
}

impl Publisher {
    /// Creates a publisher for an engine whose statistics have not been published yet.
    pub fn new() -> Publisher {
        Publisher::default()
    }

    /// Adds the label `key` = `value` to every metric.
    #[must_use]
    pub fn label(mut self, key: &'static str, value: impl Into<String>) -> Publisher {
        self.labels.push(Label::new(key, value.into()));
        self
    }

    /// Also publishes per-partition metrics, if the statistics come from
    /// [`Client::stats`](crate::Client::stats). The recorder keeps a deleted partition's last
    /// values until it expires idle series.
    #[must_use]
    pub fn partitions(mut self) -> Publisher {
        self.publishes_partition_metrics = true;
        self
    }

    /// Publishes the changes in `stats` to the thread's or process's recorder. Without a recorder
    /// it does nothing, and a later call includes those changes.
    pub fn publish(&mut self, stats: &EngineStats) {
        with_recorder(|recorder| {
            if !std::mem::replace(&mut self.has_registered_descriptions, true) {
                table::register_all_descriptions(recorder);
            }
            publish_metrics(
                recorder,
                ENGINE_METRICS,
                stats,
                &self.labels,
                &mut self.last_engine_values,
            );
            if let Some(bucket) = &stats.tier {
                publish_metrics(
                    recorder,
                    BUCKET_METRICS,
                    bucket,
                    &self.labels,
                    &mut self.last_bucket_values,
                );
            }
            if let Some(scrub) = &stats.scrub {
                publish_metrics(
                    recorder,
                    SCRUB_METRICS,
                    scrub,
                    &self.labels,
                    &mut self.last_scrub_values,
                );
            }
            self.last_shard_values.resize_with(stats.shards.len(), PublishedShardMetrics::default);
            for (number, published) in self.last_shard_values.iter_mut().enumerate() {
                let labels = with_labels(&self.labels, [("shard", number.to_string())]);
                let shard = &stats.shards[number];
                publish_metrics(
                    recorder,
                    LOG_ACTIVITY_METRICS,
                    &shard.counts,
                    &labels,
                    &mut published.log_activity_values,
                );
                publish_metrics(
                    recorder,
                    SHARD_METRICS,
                    shard,
                    &labels,
                    &mut published.shard_stats_values,
                );
                for reason in RetentionWait::ALL {
                    let labels = with_labels(&labels, [("reason", reason.name().to_owned())]);
                    let count = shard.retention_waits.count(*reason);
                    publish_metrics(
                        recorder,
                        RETENTION_WAIT_METRICS,
                        &count,
                        &labels,
                        &mut Vec::new(),
                    );
                }
                published.io_queue_values.resize_with(shard.io_queues.len(), Vec::new);
                for ((class, queue), published) in
                    shard.io_queues.iter().zip(&mut published.io_queue_values)
                {
                    let labels = with_labels(&labels, [("class", class.name().to_owned())]);
                    publish_metrics(recorder, IO_QUEUE_METRICS, queue, &labels, published);
                }
                // Once the gauge has been published, keep updating it so that it returns to 0.
                if shard.journal.is_some()
                    || shard.deferred > 0
                    || !published.deferred_partition_values.is_empty()
                {
                    publish_metrics(
                        recorder,
                        DEFERRED_PARTITION_METRICS,
                        shard,
                        &labels,
                        &mut published.deferred_partition_values,
                    );
                }
                if let Some(journal) = &shard.journal {
                    publish_metrics(
                        recorder,
                        JOURNAL_METRICS,
                        journal,
                        &labels,
                        &mut published.journal_values,
                    );
                }
                if let Some(tier) = &shard.tier {
                    publish_metrics(
                        recorder,
                        TIER_METRICS,
                        tier,
                        &labels,
                        &mut published.tier_values,
                    );
                }
                publish_metrics(
                    recorder,
                    MEMORY_METRICS,
                    &stats.memory[number],
                    &labels,
                    &mut published.memory_values,
                );
                publish_metrics(
                    recorder,
                    FILE_IO_METRICS,
                    &stats.io[number],
                    &labels,
                    &mut published.file_io_values,
                );
                publish_latencies(
                    recorder,
                    &stats.latencies[number],
                    &labels,
                    &mut published.latencies,
                );
            }
            if self.publishes_partition_metrics {
                self.publish_partitions(recorder, stats);
            }
        });
    }

    fn publish_partitions(&mut self, recorder: &dyn Recorder, stats: &EngineStats) {
        let mut before = std::mem::take(&mut self.last_partition_values);
        for (id, partition) in stats.shards.iter().flat_map(|shard| &shard.partitions) {
            let PartitionId { stream, topic, partition: number } = id;
            let ids = [("stream", stream), ("topic", topic), ("partition", number)];
            let labels = with_labels(&self.labels, ids.map(|(key, id)| (key, id.to_string())));
            let mut published = before.remove(id).unwrap_or_default();
            publish_metrics(recorder, PARTITION_METRICS, partition, &labels, &mut published);
            self.last_partition_values.insert(*id, published);
        }
    }
}

fn with_labels<const N: usize>(labels: &[Label], more: [(&'static str, String); N]) -> Vec<Label> {
    let more = more.into_iter().map(|(key, value)| Label::new(key, value));
    labels.iter().cloned().chain(more).collect()
}

/// Publishes all of `metrics`. `published` holds each counter's previous value, in the same order,
/// so that only the increase is added.
fn publish_metrics<S>(
    recorder: &dyn Recorder,
    metrics: &[Metric<S>],
    source: &S,
    labels: &[Label],
    published: &mut Vec<u64>,
) {
    published.resize(metrics.len(), 0);
    for (metric, published) in metrics.iter().zip(published) {
        let value = (metric.read_value)(source);
        publish_value(recorder, metric.name, &metric.kind, metric.unit, labels, value, published);
    }
}

#[inline(never)]
fn publish_value(
    recorder: &dyn Recorder,
    name: &'static str,
    kind: &MetricKind,
    unit: Unit,
    labels: &[Label],
    value: u64,
    published: &mut u64,
) {
    let key = Key::from_parts(name, labels.to_vec());
    match kind {
        MetricKind::Counter => {
            // A reopened partition restarts its counters from 0.
            let new = value.checked_sub(*published).unwrap_or(value);
            recorder.register_counter(&key, &METADATA).increment(new);
            *published = value;
        }
        MetricKind::Gauge => {
            let per_unit = if unit == Unit::Seconds { 1e6 } else { 1.0 };
            recorder.register_gauge(&key, &METADATA).set(value as f64 / per_unit);
        }
    }
}

/// Publishes the latency samples that are not in `published`, and then updates `published`.
fn publish_latencies(
    recorder: &dyn Recorder,
    latencies: &Latencies,
    labels: &[Label],
    published: &mut Option<Latencies>,
) {
    for row in LATENCY_METRICS {
        let mut labels = labels.to_vec();
        labels.extend(row.label.map(|(key, value)| Label::from_static_parts(key, value)));
        let key = Key::from_parts(row.name, labels);
        let histogram = recorder.register_histogram(&key, &METADATA);
        let before = published.as_ref().map(|published| &published[row.operation]);
        for (time, count) in latencies[row.operation].sample_counts_added_since(before) {
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            histogram.record_many(time.as_secs_f64(), count);
        }
    }
    *published = Some(latencies.clone());
}
