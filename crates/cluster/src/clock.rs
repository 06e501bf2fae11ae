//! Combines the voters' clocks, so that a single wrong clock can neither expire messages early nor
//! give them wrong timestamps. Times are microseconds since the Unix epoch.

use std::ops::Range;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Two clocks are considered to agree if they differ by less than this.
const SKEW_TOLERANCE_US: u64 = 2_000_000;

pub(crate) fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

/// Returns the highest value that a majority of the `voters` has reached. `values` has at most one
/// value per voter.
pub(crate) fn highest_reached_by_majority<T: Ord>(mut values: Vec<T>, voters: usize) -> Option<T> {
    values.sort_unstable();
    values.into_iter().nth_back(voters / 2)
}

/// The plausible range of the current time. A time outside it is too early, or too late, according
/// to a majority of the voters' clocks. Both bounds advance with the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MajorityClockBounds {
    computed_at: Instant,
    earliest_us: u64,
    latest_us: u64,
}

impl MajorityClockBounds {
    /// Computes the bounds from the clock readings of the other voters (`others`). Returns `None`
    /// unless those voters are a majority of all `voters`.
    pub(crate) fn new(others: Vec<Range<u64>>, voters: usize) -> Option<MajorityClockBounds> {
        let (lower, mut upper): (Vec<u64>, Vec<u64>) =
            others.into_iter().map(|clock| (clock.start, clock.end)).unzip();
        upper.sort_unstable();
        let latest_us = upper.get(voters / 2)?.saturating_add(SKEW_TOLERANCE_US);
        let earliest_us =
            highest_reached_by_majority(lower, voters)?.saturating_sub(SKEW_TOLERANCE_US);
        Some(MajorityClockBounds { computed_at: Instant::now(), earliest_us, latest_us })
    }

    /// Returns the time within the bounds that is nearest to `own_us`.
    pub(crate) fn clamp_time(self, own_us: u64) -> u64 {
        let elapsed = self.computed_at.elapsed().as_micros() as u64;
        own_us
            .max(self.earliest_us.saturating_add(elapsed))
            .min(self.latest_us.saturating_add(elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: u64 = 3_600_000_000;

    #[test]
    fn a_minority_of_fast_clocks_cannot_advance_the_agreed_time() {
        assert_eq!(highest_reached_by_majority(vec![5, 900, 6], 3), Some(6));
        assert_eq!(highest_reached_by_majority(vec![5, 900], 3), Some(5));
        assert_eq!(highest_reached_by_majority(vec![900, 901, 5, 6], 4), Some(6));
        assert_eq!(highest_reached_by_majority(vec![900, 901], 5), None);
    }

    #[test]
    fn a_clock_is_corrected_only_if_a_majority_disagrees_with_it() {
        let correct = |own: u64, others: &[u64]| {
            let exact = others.iter().map(|hours| hours * HOUR_US..hours * HOUR_US);
            let bounds = MajorityClockBounds::new(exact.collect(), 3)?;
            Some((bounds.clamp_time(own * HOUR_US) + HOUR_US / 2) / HOUR_US)
        };
        assert_eq!([correct(900, &[50, 50]), correct(1, &[50, 50])], [Some(50); 2]);
        assert_eq!([correct(50, &[50, 900]), correct(50, &[1, 50])], [Some(50); 2]);
        assert_eq!(correct(50, &[900]), None);
    }
}
