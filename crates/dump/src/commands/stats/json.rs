//! Prints the statistics as one JSON document.

use std::io;

use schemars::JsonSchema;
use serde::Serialize;

use super::histogram::Histogram;
use super::{Stats, Unit};
use crate::output::json::{self, DynWriter, SCHEMA_VERSION, SchemaVersion};

#[derive(Serialize, JsonSchema)]
pub(crate) struct StatsJson {
    schema: SchemaVersion,
    batches: u64,
    messages: u64,
    /// The size of the batches, including headers.
    bytes: u64,
    payload_bytes: u64,
    user_header_bytes: u64,
    first_offset: Option<u64>,
    last_offset: Option<u64>,
    first_timestamp: Option<u64>,
    last_timestamp: Option<u64>,
    /// The number of batches whose timestamp is earlier than the previous batch's.
    time_went_back: u64,
    /// The number of messages whose origin timestamp is later than their server timestamp.
    from_the_future: u64,
    #[schemars(range(min = 0))]
    payload_entropy_bits: f64,
    histograms: [HistogramJson; 5],
    bytes_per_second: ThroughputJson,
}

#[derive(Serialize, JsonSchema)]
struct HistogramJson {
    #[schemars(extend("enum" = ["batch_bytes", "batch_messages", "payload_bytes", "gap_us", "delay_us"]))]
    name: &'static str,
    unit: Unit,
    count: u64,
    min: Option<u64>,
    max: Option<u64>,
    mean: Option<u64>,
    p50: Option<u64>,
    p90: Option<u64>,
    p99: Option<u64>,
    buckets: Vec<Bucket>,
}

/// The number of values in `from..to`.
#[derive(Serialize, JsonSchema)]
struct Bucket {
    from: u64,
    to: u64,
    count: u64,
}

#[derive(Serialize, JsonSchema)]
struct ThroughputJson {
    start_timestamp: Option<u64>,
    step_us: u64,
    values: Vec<u64>,
}

pub(super) fn write(stats: &Stats, out: DynWriter<'_>) -> io::Result<()> {
    let document = StatsJson {
        schema: SCHEMA_VERSION,
        batches: stats.batches,
        messages: stats.messages,
        bytes: stats.total_batch_bytes,
        payload_bytes: stats.payload_bytes,
        user_header_bytes: stats.user_header_bytes,
        first_offset: stats.min_and_max_offset.map(|range| range.0),
        last_offset: stats.min_and_max_offset.map(|range| range.1),
        first_timestamp: stats.min_and_max_timestamp_us.map(|range| range.0),
        last_timestamp: stats.min_and_max_timestamp_us.map(|range| range.1),
        time_went_back: stats.timestamp_regressions,
        from_the_future: stats.negative_producer_to_server_delay_count,
        payload_entropy_bits: (stats.payload_entropy_bits_per_byte() * 1e4).round() / 1e4,
        histograms: stats.histograms().map(|(name, _, unit, it)| histogram_json(name, unit, it)),
        bytes_per_second: ThroughputJson {
            start_timestamp: stats.throughput.start_timestamp(),
            step_us: stats.throughput.interval_us(),
            values: stats.throughput.bytes_per_second(),
        },
    };
    json::write_line(out, &document)
}

fn histogram_json(name: &'static str, unit: Unit, histogram: &Histogram) -> HistogramJson {
    let some = |value: u64| (histogram.count > 0).then_some(value);
    let buckets = histogram.counts_by_power_of_two_range().into_iter();
    HistogramJson {
        name,
        unit,
        count: histogram.count,
        min: some(histogram.min),
        max: some(histogram.max),
        mean: some(histogram.mean()),
        p50: some(histogram.percentile(50)),
        p90: some(histogram.percentile(90)),
        p99: some(histogram.percentile(99)),
        buckets: buckets.map(|(from, to, count)| Bucket { from, to, count }).collect(),
    }
}
