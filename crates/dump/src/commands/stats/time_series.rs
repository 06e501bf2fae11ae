//! A time series of byte counts. The number of intervals is bounded, so their width grows with the
//! time span.

const INTERVALS_MAX: usize = 64;

/// The initial width of an interval, in microseconds.
const INITIAL_WIDTH_US: u64 = 1_000;

/// The number of bytes in each time interval.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    start: Option<u64>,
    width_us: u64,
    bytes: Vec<u64>,
}

impl Default for Series {
    fn default() -> Series {
        Series { start: None, width_us: INITIAL_WIDTH_US, bytes: Vec::new() }
    }
}

impl Series {
    /// Adds `bytes` at `time`, in microseconds. A time before the start of the series counts
    /// towards the first interval.
    pub(crate) fn add(&mut self, time: u64, bytes: u64) {
        let since = time.saturating_sub(*self.start.get_or_insert(time));
        while since / self.width_us >= INTERVALS_MAX as u64 {
            self.width_us *= 2;
            self.bytes = self.bytes.chunks(2).map(|pair| pair.iter().sum()).collect();
        }
        let at = (since / self.width_us) as usize;
        if self.bytes.len() <= at {
            self.bytes.resize(at + 1, 0);
        }
        self.bytes[at] += bytes;
    }

    /// Returns the first timestamp that was added.
    pub(crate) fn start(&self) -> Option<u64> {
        self.start
    }

    /// Returns the width of an interval in microseconds.
    pub(crate) fn width_us(&self) -> u64 {
        self.width_us
    }

    /// Returns the bytes per second in each interval.
    pub(crate) fn rates(&self) -> Vec<u64> {
        let rate = |bytes: &u64| u128::from(*bytes) * 1_000_000 / u128::from(self.width_us);
        self.bytes.iter().map(|bytes| rate(bytes) as u64).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_widen_without_losing_any_bytes() {
        let mut series = Series::default();
        for second in 0..1000 {
            series.add(5 + second * 1_000_000, 10);
        }
        series.add(0, 7);
        series.add(u64::MAX, 3);
        assert!(series.bytes.len() <= INTERVALS_MAX);
        assert_eq!(series.bytes.iter().sum::<u64>(), 10_010);
        assert_eq!(series.start(), Some(5));
        let mut short = Series::default();
        short.add(100, 1_000);
        short.add(1_099, 1_000);
        short.add(3_100, 500);
        assert_eq!(short.rates(), [2_000_000, 0, 0, 500_000]);
    }
}
