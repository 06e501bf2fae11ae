//! A log-linear histogram with eight buckets per power of two.

/// The number of buckets per power of two, which gives a precision of one eighth of a value.
const BUCKETS_PER_POWER_OF_TWO: u64 = 8;

/// A histogram of u64 values in 4 KiB.
#[derive(Debug, Clone)]
pub(crate) struct Histogram {
    bucket_counts: Vec<u64>,
    sum: u128,
    /// Number of values.
    pub(crate) count: u64,
    /// The smallest value. Meaningful only if `count` is not zero.
    pub(crate) min: u64,
    /// The largest value.
    pub(crate) max: u64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        let counts = vec![0; bucket_index(u64::MAX) + 1];
        Histogram { bucket_counts: counts, sum: 0, count: 0, min: u64::MAX, max: 0 }
    }
}

fn bucket_index(value: u64) -> usize {
    if value < BUCKETS_PER_POWER_OF_TWO {
        return value as usize;
    }
    let power = u64::from(value.ilog2());
    let part = (value >> (power - 3)) & (BUCKETS_PER_POWER_OF_TWO - 1);
    ((power - 2) * BUCKETS_PER_POWER_OF_TWO + part) as usize
}

/// The smallest value of a bucket.
fn bucket_start(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    match bucket / BUCKETS_PER_POWER_OF_TWO {
        0 | 1 => bucket,
        power => (BUCKETS_PER_POWER_OF_TWO + bucket % BUCKETS_PER_POWER_OF_TWO) << (power - 1),
    }
}

impl Histogram {
    pub(crate) fn add(&mut self, value: u64) {
        self.bucket_counts[bucket_index(value)] += 1;
        self.count += 1;
        self.sum += u128::from(value);
        self.min = self.min.min(value);
        self.max = self.max.max(value);
    }

    /// Returns the mean, or zero if the histogram is empty.
    pub(crate) fn mean(&self) -> u64 {
        self.sum.checked_div(u128::from(self.count)).unwrap_or(0) as u64
    }

    /// Returns the value that `percent` per cent of all values do not exceed, to within one eighth.
    pub(crate) fn percentile(&self, percent: u64) -> u64 {
        let rank = (u128::from(self.count) * u128::from(percent)).div_ceil(100) as u64;
        let mut seen = 0;
        for (at, count) in self.bucket_counts.iter().enumerate() {
            seen += count;
            if seen >= rank.max(1) {
                return bucket_start(at).clamp(self.min, self.max);
            }
        }
        0
    }

    /// Returns the counts per power of two as `(start, exclusive end, count)`, from the smallest
    /// value to the largest. The highest possible row ends at `u64::MAX`.
    pub(crate) fn counts_by_power_of_two_range(&self) -> Vec<(u64, u64, u64)> {
        if self.count == 0 {
            return Vec::new();
        }
        let power = |value: u64| value.checked_ilog2().map_or(0, |power| power + 1);
        let mut rows = Vec::new();
        for power in power(self.min)..=power(self.max) {
            let (from, to) = match power {
                0 => (0, 1),
                64 => (1 << 63, u64::MAX),
                power => (1 << (power - 1), 1 << power),
            };
            let end = if power == 64 { self.bucket_counts.len() } else { bucket_index(to) };
            rows.push((from, to, self.bucket_counts[bucket_index(from)..end].iter().sum()));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_cover_all_values_without_gaps_or_overlaps() {
        for at in 0..bucket_index(u64::MAX) {
            let first = bucket_start(at);
            let next = bucket_start(at + 1);
            assert!(first < next, "{at}");
            assert_eq!((bucket_index(first), bucket_index(next - 1)), (at, at));
        }
        assert_eq!(bucket_index(u64::MAX), 495);
    }

    #[test]
    fn percentiles_are_accurate_to_within_an_eighth() {
        let mut histogram = Histogram::default();
        (1..=10_000u64).for_each(|value| histogram.add(value));
        for percent in [1, 50, 90, 99, 100] {
            let exact = percent * 100;
            let found = histogram.percentile(percent);
            assert!(found <= exact && exact - found <= exact / 8, "{percent}: {found}");
        }
        assert_eq!((histogram.min, histogram.max, histogram.mean()), (1, 10_000, 5_000));
        assert_eq!(Histogram::default().percentile(50), 0);
    }

    #[test]
    fn grouping_into_power_of_two_ranges_counts_every_value_once() {
        let mut histogram = Histogram::default();
        for value in [0, 1, 2, 3, 4, 7, 8, 1 << 63, u64::MAX] {
            histogram.add(value);
        }
        let rows = histogram.counts_by_power_of_two_range();
        assert_eq!(rows[..5], [(0, 1, 1), (1, 2, 1), (2, 4, 2), (4, 8, 2), (8, 16, 1)]);
        assert_eq!((rows.len(), rows[64]), (65, (1 << 63, u64::MAX, 2)));
        assert_eq!(rows.iter().map(|row| row.2).sum::<u64>(), 9);
    }
}
