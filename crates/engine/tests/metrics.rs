//! The `metrics` feature: the values that a real engine publishes to a recorder.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use corelog::metrics::Publisher;
use corelog::{Ack, BatchBuilder, Client, Engine, Limits, Message, PartitionId, Poll, TopicConfig};
use corelog_testkit::wait::until;
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};

type SeriesNameAndLabels = (String, Vec<(String, String)>);

/// A metrics recorder that stores all descriptions and values.
#[derive(Default)]
struct InMemoryMetricsRecorder {
    unit_by_metric_name: Mutex<BTreeMap<String, Option<Unit>>>,
    values: Mutex<BTreeMap<SeriesNameAndLabels, Arc<SeriesValue>>>,
}

#[derive(Default)]
struct SeriesValue {
    counter: AtomicU64,
    gauge: Mutex<Option<f64>>,
    histogram_samples: Mutex<Vec<f64>>,
    metric_kind: OnceLock<&'static str>,
}

impl CounterFn for SeriesValue {
    fn increment(&self, value: u64) {
        self.counter.fetch_add(value, Ordering::Relaxed);
    }

    fn absolute(&self, _: u64) {
        panic!("several engines would fight over it");
    }
}

impl GaugeFn for SeriesValue {
    fn increment(&self, _: f64) {
        panic!("gauges are set");
    }

    fn decrement(&self, _: f64) {
        panic!("gauges are set");
    }

    fn set(&self, value: f64) {
        *self.gauge.lock().unwrap() = Some(value);
    }
}

impl HistogramFn for SeriesValue {
    fn record(&self, value: f64) {
        self.histogram_samples.lock().unwrap().push(value);
    }
}

impl InMemoryMetricsRecorder {
    fn register(&self, key: &Key, kind: &'static str) -> Arc<SeriesValue> {
        assert!(self.unit_by_metric_name.lock().unwrap().contains_key(key.name()), "{key:?}");
        let labels = key.labels().map(|label| (label.key().into(), label.value().into())).collect();
        let mut values = self.values.lock().unwrap();
        let value = values.entry((key.name().to_owned(), labels)).or_default();
        assert_eq!(*value.metric_kind.get_or_init(|| kind), kind, "{key:?}");
        Arc::clone(value)
    }

    fn describe(&self, key: KeyName, unit: Option<Unit>) {
        let before = self.unit_by_metric_name.lock().unwrap().insert(key.as_str().to_owned(), unit);
        assert!(before.is_none(), "{key:?} was described before");
    }

    fn series(&self, name: &str, labels: &[(&str, &str)]) -> Arc<SeriesValue> {
        let label = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let series = (name.to_owned(), labels.iter().map(label).collect());
        let values = self.values.lock().unwrap();
        Arc::clone(values.get(&series).unwrap_or_else(|| panic!("no {series:?}")))
    }

    fn counter(&self, name: &str, labels: &[(&str, &str)]) -> u64 {
        self.series(name, labels).counter.load(Ordering::Relaxed)
    }

    fn gauge(&self, name: &str) -> f64 {
        self.series(name, &[SHARD_LABEL]).gauge.lock().unwrap().unwrap()
    }
}

impl Recorder for InMemoryMetricsRecorder {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, _: SharedString) {
        self.describe(key, unit);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, _: SharedString) {
        self.describe(key, unit);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, _: SharedString) {
        self.describe(key, unit);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key, "counter"))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key, "gauge"))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.register(key, "histogram"))
    }
}

const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
const SHARD_LABEL: (&str, &str) = ("shard", "0");

fn open_engine_without_journal(name: &str) -> (Engine, Client) {
    open_engine(name, false)
}

fn open_engine(name: &str, journal: bool) -> (Engine, Client) {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("metrics").join(name);
    if dir.exists() {
        std::fs::remove_dir_all(&dir).unwrap();
    }
    std::fs::create_dir_all(dir.parent().unwrap()).unwrap();
    let limits = Limits { registered_bytes: 1 << 20, file_threads: 1, ..Limits::default() };
    let builder = Engine::builder(dir).shards(1).pin(false).limits(limits);
    let engine = builder.journal(journal).journal_bytes(1 << 20).journal_above(0).open().unwrap();
    let client = engine.client();
    client.catalog().create_stream("only").wait().unwrap();
    client.catalog().create_topic(0, "topic", TopicConfig::default()).wait().unwrap();
    (engine, client)
}

fn append_and_count_bytes(client: &Client, messages: u32) -> u64 {
    let mut batch = BatchBuilder::new();
    (0..messages).for_each(|_| batch.push(Message::new(b"hello")).unwrap());
    let batch = batch.finish().unwrap();
    let len = batch.len() as u64;
    client.append(PARTITION, batch, Ack::Durable).wait().unwrap();
    len
}

/// Returns the name, kind and labels of each metric in the table of `METRICS.md`.
fn documented_metrics() -> BTreeSet<[String; 3]> {
    let document = include_str!("../METRICS.md");
    let rows = document.lines().filter(|line| line.starts_with("| `corelog_"));
    let cells = rows.map(|row| {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        [cells[1], cells[2], cells[3]].map(|cell| cell.replace('`', ""))
    });
    cells.collect()
}

#[test]
fn the_operations_guide_lists_exactly_the_published_metrics() {
    let (engine, client) = open_engine("listed", true);
    let _scrubber = corelog::repair::Scrubber::start(&client, Default::default()).unwrap();
    append_and_count_bytes(&client, 1);
    let recorder = InMemoryMetricsRecorder::default();
    let mut publisher = Publisher::new().partitions();
    let stats = client.stats().wait().unwrap();
    metrics::with_local_recorder(&recorder, || publisher.publish(&stats));
    let row = |((name, labels), value): (&SeriesNameAndLabels, &Arc<SeriesValue>)| {
        let labels: Vec<_> = labels.iter().map(|(key, _)| key.as_str()).collect();
        [name.clone(), value.metric_kind.get().unwrap().to_string(), labels.join(", ")]
    };
    let rows: BTreeSet<_> = recorder.values.lock().unwrap().iter().map(row).collect();
    assert_eq!(rows, documented_metrics());
    let described = recorder.unit_by_metric_name.lock().unwrap();
    for [name, kind, _] in rows {
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
        let unit = described[&name].unwrap();
        let stem = name.trim_end_matches("_total");
        assert_eq!(stem.ends_with("_bytes"), unit == Unit::Bytes, "{name}");
        assert_eq!(stem.ends_with("_seconds"), unit == Unit::Seconds, "{name}");
    }
    engine.close_blocking().unwrap();
}

#[test]
fn publishing_records_only_the_changes_since_the_previous_publication() {
    let (engine, client) = open_engine_without_journal("new");
    let recorder = InMemoryMetricsRecorder::default();
    let mut publisher = Publisher::new();
    let mut publish = || {
        let totals = client.totals().wait().unwrap();
        metrics::with_local_recorder(&recorder, || publisher.publish(&totals));
    };
    publish();
    assert_eq!(recorder.counter("corelog_append_messages_total", &[SHARD_LABEL]), 0, "it is there");
    assert!(!recorder.values.lock().unwrap().keys().any(|(name, _)| name.contains("_partition_")));
    let mut bytes = append_and_count_bytes(&client, 3);
    publish();
    publish();
    assert_eq!(recorder.counter("corelog_append_messages_total", &[SHARD_LABEL]), 3);
    bytes += append_and_count_bytes(&client, 2);
    drop(client.poll(PARTITION, Poll::first()).wait().unwrap());
    publish();
    assert_eq!(recorder.counter("corelog_append_batches_total", &[SHARD_LABEL]), 2);
    assert_eq!(recorder.counter("corelog_append_messages_total", &[SHARD_LABEL]), 5);
    assert_eq!(recorder.counter("corelog_append_bytes_total", &[SHARD_LABEL]), bytes);
    assert_eq!(recorder.counter("corelog_poll_messages_total", &[SHARD_LABEL]), 5);
    assert_eq!(
        *recorder.series("corelog_partitions", &[SHARD_LABEL]).gauge.lock().unwrap(),
        Some(1.0)
    );
    let times = recorder.series("corelog_append_seconds", &[SHARD_LABEL, ("ack", "durable")]);
    let times = times.histogram_samples.lock().unwrap().clone();
    assert_eq!(times.len(), 2, "each time once");
    assert!(times.iter().all(|time| (1e-7..60.0).contains(time)), "{times:?}");
    assert_eq!(
        recorder.unit_by_metric_name.lock().unwrap()["corelog_append_seconds"],
        Some(Unit::Seconds)
    );
    engine.close_blocking().unwrap();
}

#[test]
fn journal_metrics_show_its_usage_and_drain_lag() {
    let (engine, client) = open_engine("journal", true);
    let recorder = InMemoryMetricsRecorder::default();
    let mut publisher = Publisher::new();
    let mut publish = || {
        let totals = client.totals().wait().unwrap();
        metrics::with_local_recorder(&recorder, || publisher.publish(&totals));
    };
    publish();
    assert_eq!(recorder.gauge("corelog_partitions_deferred"), 1.0);
    assert_eq!(recorder.gauge("corelog_journal_active"), 1.0);
    assert_eq!(recorder.gauge("corelog_journal_capacity_bytes"), f64::from(1 << 20));
    assert_eq!(recorder.gauge("corelog_journal_drain_lag_seconds"), 0.0);
    let began = Instant::now();
    let bytes = append_and_count_bytes(&client, 3) + append_and_count_bytes(&client, 2);
    let lag = || {
        publish();
        recorder.gauge("corelog_journal_drain_lag_seconds")
    };
    let lag = until("the lag grows", lag, |lag| *lag >= 0.01);
    publish();
    assert!(lag < began.elapsed().as_secs_f64() + 1.0, "{lag}");
    assert_eq!(recorder.gauge("corelog_partitions_deferred"), 0.0);
    assert_eq!(recorder.gauge("corelog_journal_backlog_bytes"), bytes as f64);
    assert_eq!(recorder.gauge("corelog_journal_backlog_partitions"), 1.0);
    assert_eq!(recorder.gauge("corelog_journal_used_bytes"), 8192.0);
    assert_eq!(recorder.counter("corelog_journal_batches_total", &[SHARD_LABEL]), 2);
    assert_eq!(recorder.counter("corelog_journal_written_bytes_total", &[SHARD_LABEL]), 8192);
    engine.close_blocking().unwrap();
}

#[test]
fn without_a_journal_no_journal_metrics_are_published() {
    let (engine, client) = open_engine_without_journal("plain");
    let mut totals = client.totals().wait().unwrap();
    engine.close_blocking().unwrap();
    let recorder = InMemoryMetricsRecorder::default();
    let mut publisher = Publisher::new();
    let added = || {
        let values = recorder.values.lock().unwrap();
        let is_added = |name: &str| name.contains("journal") || name.contains("deferred");
        values.keys().filter(|(name, _)| is_added(name)).count()
    };
    metrics::with_local_recorder(&recorder, || publisher.publish(&totals));
    assert_eq!(added(), 0);
    for deferred in [3, 0] {
        totals.shards[0].deferred = deferred;
        metrics::with_local_recorder(&recorder, || publisher.publish(&totals));
        assert_eq!((added(), recorder.gauge("corelog_partitions_deferred")), (1, deferred as f64));
    }
}

#[test]
fn counters_never_decrease_across_a_purge_or_a_new_engine() {
    let recorder = InMemoryMetricsRecorder::default();
    for run in 1..=2 {
        let (engine, client) = open_engine_without_journal("lives");
        let mut publisher = Publisher::new().label("engine", "a").partitions();
        let mut publish = || {
            let stats = client.stats().wait().unwrap();
            metrics::with_local_recorder(&recorder, || publisher.publish(&stats));
        };
        let labels = [("engine", "a"), SHARD_LABEL];
        let of_partition = [("engine", "a"), ("stream", "0"), ("topic", "0"), ("partition", "0")];
        append_and_count_bytes(&client, 4);
        publish();
        assert_eq!(recorder.counter("corelog_append_messages_total", &labels), 5 * run - 1);
        // A purge starts a new incarnation of the partition, whose counts start at 0.
        client.catalog().purge_topic(0, 0).wait().unwrap();
        publish();
        append_and_count_bytes(&client, 1);
        publish();
        assert_eq!(recorder.counter("corelog_append_messages_total", &labels), 5 * run);
        let name = "corelog_partition_append_messages_total";
        assert_eq!(recorder.counter(name, &of_partition), 5 * run);
        let offset = recorder.series("corelog_partition_appended_offset", &of_partition);
        assert_eq!(*offset.gauge.lock().unwrap(), Some(1.0));
        engine.close_blocking().unwrap();
        recorder.unit_by_metric_name.lock().unwrap().clear();
    }
}
