//! Latency histograms. They are merged, never averaged, and they drop no outliers.

use std::time::Duration;

use hdrhistogram::Histogram;
use schemars::JsonSchema;
use serde::Serialize;

use crate::report::PercentilesJson;

/// The precision of recorded values, which keeps percentiles within 0.1 %.
const SIGNIFICANT_DIGITS: u8 = 3;

/// A histogram of operation latencies. Its range grows as needed, and its maximum is exact.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[serde(into = "PercentilesJson")]
#[schemars(with = "PercentilesJson")]
pub struct Latency {
    histogram_ns: Histogram<u64>,
    max_nanos: u64,
}

impl Default for Latency {
    fn default() -> Latency {
        Latency { histogram_ns: empty_histogram(), max_nanos: 0 }
    }
}

/// Returns an empty histogram for nanoseconds, with the precision that all latency histograms use.
pub(crate) fn empty_histogram() -> Histogram<u64> {
    Histogram::new(SIGNIFICANT_DIGITS).expect("3 digits are within the crate's limits")
}

impl<'a> FromIterator<&'a Latency> for Latency {
    fn from_iter<I: IntoIterator<Item = &'a Latency>>(all: I) -> Latency {
        let mut merged = Latency::default();
        all.into_iter().for_each(|one| merged.merge(one));
        merged
    }
}

impl Latency {
    /// Records the latency of one operation.
    pub fn record(&mut self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        // `saturating_record` would clamp the value to the current range instead of growing the
        // histogram.
        self.histogram_ns.record(nanos.max(1)).expect("a resizing histogram takes every value");
        self.max_nanos = self.max_nanos.max(nanos);
    }

    /// Adds all samples of `other`.
    pub fn merge(&mut self, other: &Latency) {
        self.histogram_ns.add(&other.histogram_ns).expect("a resizing histogram takes every value");
        self.max_nanos = self.max_nanos.max(other.max_nanos);
    }

    /// Returns the number of operations recorded.
    pub fn count(&self) -> u64 {
        self.histogram_ns.len()
    }

    /// Returns the latency at percentile `percent`, in microseconds, or 0 if there are no samples.
    pub fn percentile_us(&self, percent: f64) -> f64 {
        let nanos = self.histogram_ns.value_at_percentile(percent).min(self.max_nanos);
        nanos as f64 / 1000.0
    }

    /// Returns the underlying histogram, in nanoseconds, for serialisation. Its maximum is rounded
    /// up.
    pub(crate) fn histogram_ns(&self) -> &Histogram<u64> {
        &self.histogram_ns
    }

    /// Returns the exact maximum latency in microseconds, or 0 if there are no samples.
    pub fn max_us(&self) -> f64 {
        self.max_nanos as f64 / 1000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_io::sim::Rng;

    #[test]
    fn extreme_latencies_are_counted_and_the_maximum_is_exact() {
        let mut latency = Latency::default();
        latency.record(Duration::ZERO);
        latency.record(Duration::from_nanos(1));
        let longest = Duration::from_secs(3600) + Duration::from_nanos(7);
        latency.record(longest);
        for us in 0..1_000_000 {
            latency.record(Duration::from_micros(us % 500 + 1));
        }
        assert_eq!(latency.count(), 1_000_003);
        assert_eq!(latency.max_us(), longest.as_nanos() as f64 / 1000.0);
        assert_eq!(latency.percentile_us(100.0), latency.max_us());
        let p50 = latency.percentile_us(50.0);
        assert!((249.0..=251.0).contains(&p50), "{p50}");
    }

    #[test]
    fn merged_histograms_equal_one_histogram_of_all_samples() {
        let mut all = Latency::default();
        let mut merged = Latency::default();
        let mut rng = Rng::new(3);
        // One of the two workers is far slower and has far fewer samples, so averaged percentiles
        // would be wrong.
        for (samples, scale) in [(10_000, 1_000), (100, 1_000_000)] {
            let mut one = Latency::default();
            for _ in 0..samples {
                let took = Duration::from_nanos(rng.next_u64() % (200 * scale));
                one.record(took);
                all.record(took);
            }
            merged.merge(&one);
        }
        assert_eq!(merged.count(), all.count());
        for percent in [0.0, 50.0, 90.0, 99.0, 99.9, 100.0] {
            assert_eq!(merged.percentile_us(percent), all.percentile_us(percent));
        }
        assert_eq!(merged.max_us(), all.max_us());
    }

    #[test]
    fn an_empty_histogram_reports_zero() {
        let latency = Latency::default();
        assert_eq!((latency.count(), latency.percentile_us(99.0), latency.max_us()), (0, 0.0, 0.0));
    }
}
