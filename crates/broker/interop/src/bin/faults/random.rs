//! Random numbers and durations from half-open ranges.

use std::ops::Range;
use std::time::Duration;

use corelog_io::sim::Rng;

pub trait RngExt {
    fn within(&mut self, range: Range<usize>) -> usize;

    fn millis(&mut self, range: Range<usize>) -> Duration {
        Duration::from_millis(self.within(range) as u64)
    }
}

impl RngExt for Rng {
    fn within(&mut self, range: Range<usize>) -> usize {
        range.start + self.index(range.len())
    }
}
