//! Per-second latency histograms, so that the histogram log shows when a phase was slow.
//!
//! Only the current second uses a full histogram, which takes 100 KiB. For a finished second, only
//! the recorded values are kept, typically a few hundred. An hour-long run with many producers
//! therefore fits in memory.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::latency::{self, Latency};

/// The latencies of one phase of a round, grouped by the second since `start` in which each
/// operation completed.
#[derive(Debug, Clone)]
pub(crate) struct PerSecondLatencies {
    start: Instant,
    current_second: u64,
    current_histogram: Latency,
    finished_seconds: Vec<FinishedSecondLatencies>,
}

/// The latencies of a finished second. After a merge, each thread has its own entry for the same
/// second.
#[derive(Debug, Clone)]
struct FinishedSecondLatencies {
    seconds_since_start: u64,
    /// Pairs of a latency in nanoseconds and the number of operations with that latency.
    latency_nanos_and_counts: Vec<(u64, u64)>,
}

impl PerSecondLatencies {
    /// Creates an empty record for a phase that starts at `start`.
    pub(crate) fn new(start: Instant) -> PerSecondLatencies {
        PerSecondLatencies {
            start,
            current_second: 0,
            current_histogram: Latency::default(),
            finished_seconds: Vec::new(),
        }
    }

    /// Records an operation that completed at `at`. A time before the start counts towards the
    /// first second.
    pub(crate) fn record(&mut self, at: Instant, took: Duration) {
        let number = at.saturating_duration_since(self.start).as_secs();
        if number != self.current_second {
            let ended = self.take_current_second();
            self.finished_seconds.extend(ended);
            self.current_second = number;
        }
        self.current_histogram.record(took);
    }

    /// Adds the latencies of another thread. Panics if its start time differs.
    pub(crate) fn merge(&mut self, other: &PerSecondLatencies) {
        assert_eq!(self.start, other.start, "the start times must be equal");
        self.finished_seconds.extend(other.finished_seconds.iter().cloned());
        self.finished_seconds.extend(other.clone().take_current_second());
    }

    /// Returns the values of the current second, if there are any, and resets its histogram.
    fn take_current_second(&mut self) -> Option<FinishedSecondLatencies> {
        let ended = mem::take(&mut self.current_histogram);
        let values = ended.histogram_ns().iter_recorded();
        let values: Vec<_> =
            values.map(|value| (value.value_iterated_to(), value.count_at_value())).collect();
        (!values.is_empty()).then_some(FinishedSecondLatencies {
            seconds_since_start: self.current_second,
            latency_nanos_and_counts: values,
        })
    }

    /// Returns the start, length and histogram (in nanoseconds) of each second in which an
    /// operation completed. The last second is shortened to end at `elapsed`.
    pub(crate) fn starts_lengths_and_histograms(
        &self,
        elapsed: Duration,
    ) -> Vec<(Duration, Duration, Histogram<u64>)> {
        let mut merged: BTreeMap<u64, Histogram<u64>> = BTreeMap::new();
        let filling = self.clone().take_current_second();
        for FinishedSecondLatencies {
            seconds_since_start: number,
            latency_nanos_and_counts: values,
        } in self.finished_seconds.iter().chain(&filling)
        {
            let histogram = merged.entry(*number).or_insert_with(latency::empty_histogram);
            for (nanos, count) in values {
                histogram.record_n(*nanos, *count).expect("a resizing histogram takes every value");
            }
        }
        let with_time_range = |(number, histogram)| {
            let begin = Duration::from_secs(number);
            let len = elapsed.saturating_sub(begin);
            (begin, len.clamp(Duration::from_nanos(1), Duration::from_secs(1)), histogram)
        };
        merged.into_iter().map(with_time_range).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_io::sim::Rng;

    #[test]
    fn merged_per_second_histograms_add_up_to_the_overall_histogram() {
        let start = Instant::now();
        let mut whole = Latency::default();
        let mut by_second = [Latency::default(), Latency::default(), Latency::default()];
        let mut all = PerSecondLatencies::new(start);
        let mut rng = Rng::new(5);
        for thread in 0..3_u64 {
            let mut one = PerSecondLatencies::new(start);
            // No operation completes between 1 s and 2 s, and the last interval is half a second
            // long.
            for ms in (0..900).chain(2000..2500) {
                let took = Duration::from_nanos(rng.next_u64() % (1000 << (10 * thread)));
                one.record(start + Duration::from_millis(ms), took);
                whole.record(took);
                by_second[ms as usize / 1000].record(took);
            }
            all.merge(&one);
        }
        let ms = Duration::from_millis;
        let seconds = all.starts_lengths_and_histograms(ms(2500));
        let time_ranges: Vec<_> = seconds.iter().map(|(begin, len, _)| (*begin, *len)).collect();
        assert_eq!(time_ranges, [(ms(0), ms(1000)), (ms(2000), ms(500))]);
        assert_eq!(&seconds[0].2, by_second[0].histogram_ns());
        assert_eq!(&seconds[1].2, by_second[2].histogram_ns());
        let mut sum = latency::empty_histogram();
        seconds.iter().for_each(|(_, _, one)| sum.add(one).unwrap());
        assert_eq!((&sum, sum.len()), (whole.histogram_ns(), 3 * 1400));
    }

    #[test]
    fn a_phase_without_samples_has_no_histograms() {
        let start = Instant::now();
        assert!(
            PerSecondLatencies::new(start)
                .starts_lengths_and_histograms(Duration::from_secs(9))
                .is_empty()
        );
    }
}
