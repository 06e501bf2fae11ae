//! A time series of byte counts. The number of intervals is bounded, so their width grows with the
//! time span.

const INTERVALS_MAX: usize = 64;

/// The initial width of an interval, in microseconds.
const INITIAL_INTERVAL_US: u64 = 1_000;

/// The number of bytes in each time interval.
#[derive(Debug, Clone)]
pub(crate) struct ThroughputSeries {
    start_timestamp: Option<u64>,
    interval_us: u64,
    bytes_per_interval: Vec<u64>,
}

impl Default for ThroughputSeries {
    fn default() -> ThroughputSeries {
        ThroughputSeries {
            start_timestamp: None,
            interval_us: INITIAL_INTERVAL_US,
            bytes_per_interval: Vec::new(),
        }
    }
}

impl ThroughputSeries {
    /// Adds `bytes` at `time`, in microseconds. A time before the start of the series counts
    /// towards the first interval.
    pub(crate) fn add(&mut self, time: u64, bytes: u64) {
        let since = time.saturating_sub(*self.start_timestamp.get_or_insert(time));
        while since / self.interval_us >= INTERVALS_MAX as u64 {
            self.interval_us *= 2;
            self.bytes_per_interval =
                self.bytes_per_interval.chunks(2).map(|pair| pair.iter().sum()).collect();
        }
        let at = (since / self.interval_us) as usize;
        if self.bytes_per_interval.len() <= at {
            self.bytes_per_interval.resize(at + 1, 0);
        }
        self.bytes_per_interval[at] += bytes;
    }

    /// Returns the first timestamp that was added.
    pub(crate) fn start_timestamp(&self) -> Option<u64> {
        self.start_timestamp
    }

    /// Returns the width of an interval in microseconds.
    pub(crate) fn interval_us(&self) -> u64 {
        self.interval_us
    }

    /// Returns the bytes per second in each interval.
    pub(crate) fn bytes_per_second(&self) -> Vec<u64> {
        let rate = |bytes: &u64| u128::from(*bytes) * 1_000_000 / u128::from(self.interval_us);
        self.bytes_per_interval.iter().map(|bytes| rate(bytes) as u64).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_time_span_widens_the_intervals_and_preserves_the_byte_total() {
        let mut series = ThroughputSeries::default();
        for second in 0..1000 {
            series.add(5 + second * 1_000_000, 10);
        }
        series.add(0, 7);
        series.add(u64::MAX, 3);
        assert!(series.bytes_per_interval.len() <= INTERVALS_MAX);
        assert_eq!(series.bytes_per_interval.iter().sum::<u64>(), 10_010);
        assert_eq!(series.start_timestamp(), Some(5));
        let mut short = ThroughputSeries::default();
        short.add(100, 1_000);
        short.add(1_099, 1_000);
        short.add(3_100, 500);
        assert_eq!(short.bytes_per_second(), [2_000_000, 0, 0, 500_000]);
    }
}
