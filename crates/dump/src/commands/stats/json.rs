//! Prints the statistics as one JSON document.

use std::io;

use serde_json::{Value, json};

use super::Stats;
use super::histogram::Histogram;
use crate::output::json::{self, DynWriter, JsonFloat};

const JSON_SCHEMA_VERSION: u64 = 1;

pub(super) fn write(stats: &Stats, out: DynWriter<'_>) -> io::Result<()> {
    let histograms = stats.histograms().into_iter();
    let histograms =
        histograms.map(|(name, _, unit, histogram)| histogram_json(name, unit.as_str(), histogram));
    let document = json!({
        "schema": JSON_SCHEMA_VERSION,
        "batches": stats.batches,
        "messages": stats.messages,
        "bytes": stats.total_batch_bytes,
        "payload_bytes": stats.payload_bytes,
        "user_header_bytes": stats.user_header_bytes,
        "first_offset": stats.min_and_max_offset.map(|range| range.0),
        "last_offset": stats.min_and_max_offset.map(|range| range.1),
        "first_timestamp": stats.min_and_max_timestamp_us.map(|range| range.0),
        "last_timestamp": stats.min_and_max_timestamp_us.map(|range| range.1),
        "time_went_back": stats.timestamp_regressions,
        "from_the_future": stats.negative_producer_to_server_delay_count,
        "payload_entropy_bits": JsonFloat((stats.payload_entropy_bits_per_byte() * 1e4).round() / 1e4),
        "histograms": Value::from_iter(histograms),
        "bytes_per_second": {
            "start_timestamp": stats.throughput.start_timestamp(),
            "step_us": stats.throughput.interval_us(),
            "values": stats.throughput.bytes_per_second(),
        },
    });
    json::write_line(out, &document)
}

fn histogram_json(name: &str, unit: &str, histogram: &Histogram) -> Value {
    let some = |value: u64| (histogram.count > 0).then_some(value);
    let bucket = |(from, to, count)| json!({"from": from, "to": to, "count": count});
    json!({
        "name": name,
        "unit": unit,
        "count": histogram.count,
        "min": some(histogram.min),
        "max": some(histogram.max),
        "mean": some(histogram.mean()),
        "p50": some(histogram.percentile(50)),
        "p90": some(histogram.percentile(90)),
        "p99": some(histogram.percentile(99)),
        "buckets": Value::from_iter(histogram.counts_by_power_of_two_range().into_iter().map(bucket)),
    })
}
