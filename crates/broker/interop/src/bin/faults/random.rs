//! Random numbers and durations from half-open ranges.

use std::ops::Range;
use std::time::Duration;

use corelog_io::sim::Rng;

pub trait RngExt {
    fn number_in_range(&mut self, range: Range<usize>) -> usize;

    fn duration_in_ms_range(&mut self, range: Range<usize>) -> Duration {
        Duration::from_millis(self.number_in_range(range) as u64)
    }
}

impl RngExt for Rng {
    fn number_in_range(&mut self, range: Range<usize>) -> usize {
        range.start + self.index(range.len())
    }
}
