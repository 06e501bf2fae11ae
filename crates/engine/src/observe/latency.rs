//! Latency histograms with two significant digits, from 64 ns to one minute. Each takes 24 KiB, is
//! allocated when the shard starts, and never grows.

use std::fmt;
use std::ops::Index;
use std::time::Duration;

use corelog_io::IoOp;
use hdrhistogram::Histogram;

/// The bounds of a histogram. Durations outside them are clamped.
const HISTOGRAM_MIN_NS: u64 = 64;
const HISTOGRAM_MAX_NS: u64 = 60_000_000_000;
/// With two digits, a reported value is within 1 % of the true value.
const SIGNIFICANT_DIGITS: u8 = 2;

/// An operation whose latency is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Timed {
    /// An append with `Ack::Appended`, from admission to acknowledgement. If a thread makes more
    /// than 50,000 requests of any kind per second, one in eight is timed and counted eight times.
    AppendAppended,
    /// An append with `Ack::Written`.
    AppendWritten,
    /// An append with `Ack::Durable`.
    AppendDurable,
    /// A poll served entirely from memory, from the call to its completion.
    PollMemory,
    /// A poll served from files or read-ahead buffers. Polls that waited for messages are not measured.
    PollFiles,
    /// The time that an append or poll spends in the shard's mailbox, on its way from the caller's
    /// thread.
    Crossing,
    /// A read of a file.
    DeviceRead,
    /// A write to a file. A synced write to the journal includes its sync.
    DeviceWrite,
    /// A sync of a file.
    DeviceSync,
    /// Any other file operation: open, allocate, truncate, directory sync, rename or remove. It
    /// includes the wait for a worker thread.
    FileOperation,
}

impl Timed {
    /// All variants, in order.
    pub const ALL: [Timed; 10] = [
        Timed::AppendAppended,
        Timed::AppendWritten,
        Timed::AppendDurable,
        Timed::PollMemory,
        Timed::PollFiles,
        Timed::Crossing,
        Timed::DeviceRead,
        Timed::DeviceWrite,
        Timed::DeviceSync,
        Timed::FileOperation,
    ];

    pub(crate) fn from_io_op(op: IoOp) -> Timed {
        match op {
            IoOp::Read => Timed::DeviceRead,
            IoOp::Write => Timed::DeviceWrite,
            IoOp::Sync => Timed::DeviceSync,
            _ => Timed::FileOperation,
        }
    }
}

/// A latency histogram.
#[derive(Clone, PartialEq)]
pub struct Latency {
    histogram: Histogram<u64>,
}

impl Latency {
    fn new() -> Latency {
        let histogram =
            Histogram::new_with_bounds(HISTOGRAM_MIN_NS, HISTOGRAM_MAX_NS, SIGNIFICANT_DIGITS);
        Latency { histogram: histogram.expect("the bounds are in order") }
    }

    pub(crate) fn record(&mut self, ns: u64) {
        self.histogram.saturating_record(ns);
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// The latency at `quantile`, such as 0.5 for the median or 0.99 for p99. Zero without samples.
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.histogram.value_at_quantile(quantile))
    }

    /// The maximum, or zero without samples.
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.histogram.max())
    }

    /// The mean, or zero without samples.
    pub fn mean(&self) -> Duration {
        Duration::from_nanos(self.histogram.mean() as u64)
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Latency) {
        self.histogram.add(&other.histogram).expect("all have the same bounds");
    }

    /// The recorded latencies in ascending order, to two significant digits, with their counts.
    pub fn each(&self) -> impl Iterator<Item = (Duration, u64)> + '_ {
        let recorded = self.histogram.iter_recorded();
        recorded.map(|step| (Duration::from_nanos(step.value_iterated_to()), step.count_at_value()))
    }
}

#[cfg(feature = "metrics")]
impl Latency {
    /// As [`Latency::each`], but without the samples that `before` already contains.
    pub(crate) fn sample_counts_added_since<'a>(
        &'a self,
        before: Option<&'a Latency>,
    ) -> impl Iterator<Item = (Duration, u64)> + 'a {
        self.histogram.iter_recorded().filter_map(move |step| {
            let value = step.value_iterated_to();
            let known = before.map_or(0, |before| before.histogram.count_at(value));
            let new = step.count_at_value().saturating_sub(known);
            (new > 0).then_some((Duration::from_nanos(value), new))
        })
    }
}

impl fmt::Debug for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latency")
            .field("count", &self.count())
            .field("p50", &self.quantile(0.5))
            .field("p99", &self.quantile(0.99))
            .field("max", &self.max())
            .finish()
    }
}

/// The latency histograms of one shard, or of several merged.
#[derive(Clone, PartialEq)]
pub struct Latencies {
    /// The histograms, in the order of [`Timed::ALL`].
    histograms: Vec<Latency>,
}

impl Latencies {
    pub(crate) fn new() -> Latencies {
        Latencies { histograms: Timed::ALL.iter().map(|_| Latency::new()).collect() }
    }

    pub(crate) fn record(&mut self, operation: Timed, ns: u64) {
        self.histograms[operation as usize].record(ns);
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Latencies) {
        self.histograms
            .iter_mut()
            .zip(&other.histograms)
            .for_each(|(mine, theirs)| mine.merge(theirs));
    }

    /// Iterates over the operations and their histograms.
    pub fn iter(&self) -> impl Iterator<Item = (Timed, &Latency)> {
        Timed::ALL.into_iter().zip(&self.histograms)
    }
}

impl Index<Timed> for Latencies {
    type Output = Latency;

    fn index(&self, operation: Timed) -> &Latency {
        &self.histograms[operation as usize]
    }
}

impl fmt::Debug for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().filter(|(_, latency)| latency.count() > 0)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_within_one_percent_and_memory_never_grows() {
        let mut latency = Latency::new();
        let before = latency.histogram.distinct_values();
        for us in 1..=1000 {
            latency.record(us * 1000);
        }
        latency.record(0);
        latency.record(u64::MAX);
        for (quantile, us) in [(0.5, 500.0), (0.9, 900.0), (0.1, 100.0)] {
            let found = latency.quantile(quantile).as_nanos() as f64 / 1000.0;
            assert!((found / us - 1.0_f64).abs() < 0.011, "{quantile}: {found}");
        }
        assert_eq!(latency.count(), 1002);
        assert!(latency.max() >= Duration::from_secs(60) && latency.max().as_secs() < 70);
        assert_eq!(latency.histogram.distinct_values(), before);
        assert!(before * 8 <= 24 << 10, "{before} counters");
    }

    #[test]
    fn merging_histograms_equals_recording_into_one() {
        let [mut one, mut other, mut both] = [(); 3].map(|()| Latencies::new());
        for ns in (0..50_000).step_by(77) {
            one.record(Timed::Crossing, ns);
            other.record(Timed::DeviceSync, ns * 3);
            both.record(Timed::Crossing, ns);
            both.record(Timed::DeviceSync, ns * 3);
        }
        one.merge(&other);
        assert_eq!(one, both);
        assert_eq!(one[Timed::DeviceSync].each().map(|(_, count)| count).sum::<u64>(), 650);
    }

    #[test]
    fn the_list_of_all_timed_operations_is_in_discriminant_order() {
        for (position, operation) in Timed::ALL.into_iter().enumerate() {
            assert_eq!(operation as usize, position);
        }
    }
}
