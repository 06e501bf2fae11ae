//! Writes the latency histograms as an HdrHistogram interval log (V2 encoding), which the
//! HdrHistogram tools of all languages can read.
//!
//! There is one line per phase, round and second, tagged with the phase's name, such as `append`.
//! In an open loop these lines contain response times, and an additional `append.service` line per
//! round contains the service times. Values are in nanoseconds, except for the human-readable
//! interval maximum, which is in milliseconds.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use hdrhistogram::Histogram;
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{
    IntervalLogWriter, IntervalLogWriterBuilder, IntervalLogWriterError, Tag,
};

use super::Report;
use crate::run::RunEndReason;

/// The divisor that converts an interval's maximum from nanoseconds to milliseconds.
const NANOS_PER_MILLI: f64 = 1e6;

/// One line of the log: a histogram with its tag and time range.
struct HistogramInterval {
    tag: String,
    start: Duration,
    elapsed: Duration,
    histogram_ns: Histogram<u64>,
}

impl Report<'_> {
    pub(crate) fn write_hdr_histogram_log(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut intervals = Vec::new();
        for phase in &self.results.phases {
            for round in &phase.rounds {
                let stats = &round.stats;
                let seconds = stats
                    .latency_by_second
                    .starts_lengths_and_histograms(stats.elapsed())
                    .into_iter();
                intervals.extend(seconds.map(|(begin, elapsed, histogram_ns)| HistogramInterval {
                    tag: phase.name.to_owned(),
                    start: round.start_time_in_run + begin,
                    elapsed,
                    histogram_ns,
                }));
                intervals.extend(stats.response_time.is_some().then(|| HistogramInterval {
                    tag: format!("{}.service", phase.name),
                    start: round.start_time_in_run,
                    elapsed: stats.elapsed(),
                    histogram_ns: stats.service_time.histogram_ns().clone(),
                }));
            }
        }
        intervals.sort_by_key(|interval| interval.start);
        write_interval_log(out, self.started_at, &intervals)?;
        if self.results.end_reason == RunEndReason::Interrupted {
            writeln!(out, "#corelog-bench: the run was interrupted, so this log is partial")?;
        }
        Ok(())
    }
}

fn write_interval_log(
    mut out: &mut dyn Write,
    started: SystemTime,
    intervals: &[HistogramInterval],
) -> io::Result<()> {
    let mut serializer = V2DeflateSerializer::new();
    let mut log: IntervalLogWriter<'_, '_, _, _> = IntervalLogWriterBuilder::new()
        .add_comment("[Histogram log format version 1.3]")
        .add_comment("corelog-bench: values in nanoseconds, Interval_Max in milliseconds")
        .with_start_time(started)
        .with_base_time(started)
        .with_max_value_divisor(NANOS_PER_MILLI)
        .begin_log_with(&mut out, &mut serializer)?;
    for HistogramInterval { tag, start, elapsed, histogram_ns } in intervals {
        let tag = Tag::new(tag).expect("names of phases have neither commas nor spaces");
        log.write_histogram(histogram_ns, *start, *elapsed, Some(tag)).map_err(
            |error| match error {
                IntervalLogWriterError::IoError(error) => error,
                IntervalLogWriterError::SerializeError(error) => {
                    io::Error::other(error.to_string())
                }
            },
        )?;
    }
    Ok(())
}
