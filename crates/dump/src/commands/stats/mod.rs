//! `stats`: the sizes, intervals, delays and rates of the selected data, as charts or JSON.

pub(crate) mod args;
mod histogram;
pub(crate) mod json;
mod svg;
mod text_charts;
mod time_series;

use corelog_format::{BatchHeader, Frame};
use schemars::JsonSchema;
use serde::Serialize;

use crate::failure::{EscapedPath, Failure};
use crate::output::{destination, render};
use crate::scan::visit::{Order, for_each_batch};
use crate::scan::walk::Flow;
use crate::session::Session;

use histogram::Histogram;
use time_series::ThroughputSeries;

/// The statistics of the selected data. Their size does not grow with the data.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    batches: u64,
    messages: u64,
    /// The total size of the batches, including headers.
    total_batch_bytes: u64,
    payload_bytes: u64,
    user_header_bytes: u64,
    min_and_max_offset: Option<(u64, u64)>,
    min_and_max_timestamp_us: Option<(u64, u64)>,
    batch_sizes: Histogram,
    messages_per_batch: Histogram,
    payload_sizes: Histogram,
    batch_intervals_us: Histogram,
    producer_to_server_delays_us: Histogram,
    /// The number of messages whose producer timestamp is later than their server timestamp.
    negative_producer_to_server_delay_count: u64,
    /// The number of batches whose timestamp is earlier than the previous batch's.
    timestamp_regressions: u64,
    throughput: ThroughputSeries,
    payload_byte_frequencies: ByteFrequencies,
}

/// How often each byte value occurs in payloads.
#[derive(Debug)]
struct ByteFrequencies([u64; 256]);

impl Default for ByteFrequencies {
    fn default() -> ByteFrequencies {
        ByteFrequencies([0; 256])
    }
}

/// The unit of a histogram's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Unit {
    Bytes,
    Microseconds,
    Messages,
}

/// Collects the statistics and prints them.
pub(crate) fn run(session: &mut Session, args: &args::StatsArgs) -> Result<(), Failure> {
    let selection = &args.select.resolve(session)?;
    let partitions = &args.topics.find_partitions(session, &args.paths)?;
    let prints_svg = args.svg.as_deref().filter(|path| destination::is_stdout(path));
    if let (Some(path), true) = (prints_svg, args.json) {
        let why = "--svg and --json cannot share standard output; give --svg a file name";
        return Err(Failure::unusable_path(path, why));
    }
    let mut stats = Stats::default();
    for partition in partitions {
        // The time between batches is measured only within a partition.
        let mut last = None::<BatchHeader>;
        let has_export = partition.has_export();
        let one = std::slice::from_ref(partition);
        for_each_batch(session, one, selection, Order::Forwards, &mut |_, at, batch| {
            let header = batch.header();
            let is_same_log = |last: &BatchHeader| {
                !has_export
                    || last.partition_id == header.partition_id
                        && last.base_offset < header.base_offset
            };
            if stats.add_batch_if_selected(
                header,
                selection.messages(&batch, at.start_offset),
                last.filter(is_same_log).map(|it| it.base_timestamp),
            ) {
                last = Some(*header);
            }
            Ok(Flow::Continue)
        })?;
    }
    if prints_svg.is_some() {
        return Ok(svg::write(&stats, &mut session.out)?);
    }
    if let Some(path) = &args.svg {
        svg::write(&stats, destination::create_new_file_or_open_pipe(path)?)
            .map_err(Failure::io(path, "write"))?;
        session.print_diagnostic(format_args!("{}: written", EscapedPath(path)))?;
    }
    match args.json {
        true => json::write(&stats, &mut session.out)?,
        false => text_charts::write(&stats, &mut session.out, session.style)?,
    }
    Ok(())
}

impl Stats {
    /// Counts a batch if it has any `selected` messages, and returns whether it did.
    /// `previous_timestamp` is the previous batch's timestamp.
    fn add_batch_if_selected<'a>(
        &mut self,
        header: &BatchHeader,
        selected: impl Iterator<Item = Frame<'a>>,
        previous_timestamp: Option<u64>,
    ) -> bool {
        let before = self.messages;
        selected.for_each(|frame| self.add_message(header, &frame));
        if self.messages == before {
            return false;
        }
        self.batches += 1;
        self.total_batch_bytes += header.batch_length;
        self.batch_sizes.add(header.batch_length);
        self.messages_per_batch.add(u64::from(header.message_count));
        match previous_timestamp {
            Some(last) if header.base_timestamp < last => self.timestamp_regressions += 1,
            Some(last) => self.batch_intervals_us.add(header.base_timestamp - last),
            None => {}
        }
        self.throughput.add(header.base_timestamp, header.batch_length);
        extend_range(&mut self.min_and_max_timestamp_us, header.base_timestamp);
        true
    }

    fn add_message(&mut self, header: &BatchHeader, frame: &Frame<'_>) {
        let payload = frame.payload();
        self.messages += 1;
        self.payload_bytes += payload.len() as u64;
        self.user_header_bytes += frame.user_headers().bytes().len() as u64;
        self.payload_sizes.add(payload.len() as u64);
        let origin = render::origin_timestamp(header, frame);
        match header.base_timestamp.checked_sub(origin) {
            _ if origin == render::NO_ORIGIN_TIMESTAMP => {}
            Some(delay) => self.producer_to_server_delays_us.add(delay),
            None => self.negative_producer_to_server_delay_count += 1,
        }
        extend_range(&mut self.min_and_max_offset, render::message_offset(header, frame));
        for byte in payload {
            self.payload_byte_frequencies.0[usize::from(*byte)] += 1;
        }
    }

    /// Returns the Shannon entropy of the payloads in bits per byte. A value of 8 means
    /// incompressible.
    fn payload_entropy_bits_per_byte(&self) -> f64 {
        let total = self.payload_bytes as f64;
        let counts = self.payload_byte_frequencies.0.iter().filter(|count| **count > 0);
        counts
            .map(|count| *count as f64 / total)
            .map(|share| -share * share.log2())
            .sum::<f64>()
            // Avoids -0 if only one byte value occurs.
            .abs()
    }

    /// Returns each histogram with its JSON name, title and unit.
    fn histograms(&self) -> [(&'static str, &'static str, Unit, &Histogram); 5] {
        [
            ("batch_bytes", "batch size", Unit::Bytes, &self.batch_sizes),
            ("batch_messages", "messages per batch", Unit::Messages, &self.messages_per_batch),
            ("payload_bytes", "payload size", Unit::Bytes, &self.payload_sizes),
            ("gap_us", "time between batches", Unit::Microseconds, &self.batch_intervals_us),
            (
                "delay_us",
                "producer-to-server delay",
                Unit::Microseconds,
                &self.producer_to_server_delays_us,
            ),
        ]
    }
}

fn extend_range(range: &mut Option<(u64, u64)>, value: u64) {
    let (low, high) = range.unwrap_or((value, value));
    *range = Some((low.min(value), high.max(value)));
}

impl Unit {
    /// Describes the mean, the percentiles and the range of a histogram in this unit.
    fn summarize(self, histogram: &Histogram) -> String {
        let [p50, p90, p99] = [50, 90, 99].map(|it| self.format_value(histogram.percentile(it)));
        let [mean, min, max] =
            [histogram.mean(), histogram.min, histogram.max].map(|it| self.format_value(it));
        format!("mean {mean}, p50 {p50}, p90 {p90}, p99 {p99}, {min} to {max}")
    }
    /// Formats a value in this unit for display.
    fn format_value(self, value: u64) -> String {
        match self {
            Unit::Bytes => crate::output::units::HumanBytes(value).to_string(),
            Unit::Microseconds => crate::output::units::HumanDuration(value).to_string(),
            Unit::Messages => value.to_string(),
        }
    }
}
