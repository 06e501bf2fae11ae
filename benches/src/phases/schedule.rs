//! Open-loop schedules: when appends are due, independently of acknowledgements.

use std::time::{Duration, Instant};

use corelog_io::sim::Rng;

/// The distribution of the intervals between scheduled appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum ArrivalDistribution {
    /// At fixed intervals
    #[default]
    Even,
    /// At exponentially distributed intervals with the same mean
    Poisson,
}

impl ArrivalDistribution {
    /// Returns the name used in all outputs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ArrivalDistribution::Even => "even",
            ArrivalDistribution::Poisson => "poisson",
        }
    }
}

/// The schedule of all producers together.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Schedule {
    /// The total append rate of all producers. Must be positive.
    pub(crate) appends_per_s: f64,
    pub(crate) arrivals: ArrivalDistribution,
    /// The number of a producer's appends that are due at the same moment, at least 1.
    pub(crate) appends_per_burst: u32,
    /// The seed for random intervals.
    pub(crate) seed: u64,
    /// How long after the end of the phase overdue appends are still sent. An engine that stalled
    /// briefly thus receives all appends, while the phase still ends if the engine is too slow.
    pub(crate) overdue_append_grace_period: Duration,
}

impl Schedule {
    /// Returns the endless sequence of start times for producer `number` of `producers`, beginning
    /// at `start`.
    pub(super) fn start_times(
        &self,
        start: Instant,
        number: u16,
        producers: u16,
    ) -> AppendStartTimes {
        let gap_s = f64::from(producers) * f64::from(self.appends_per_burst) / self.appends_per_s;
        let rng = match self.arrivals {
            ArrivalDistribution::Even => None,
            ArrivalDistribution::Poisson => Some(Rng::new(self.seed ^ u64::from(number) << 32)),
        };
        let mut starts = AppendStartTimes {
            burst_start: start,
            mean_burst_interval_s: gap_s,
            rng,
            appends_per_burst: self.appends_per_burst,
            appends_left_in_burst: self.appends_per_burst,
        };
        // Stagger the producers' schedules, so that they do not all send at once.
        let first = match self.arrivals {
            ArrivalDistribution::Even => {
                Duration::from_secs_f64(gap_s * f64::from(number) / f64::from(producers))
            }
            ArrivalDistribution::Poisson => starts.next_burst_interval(),
        };
        starts.burst_start += first;
        starts
    }
}

/// The scheduled start times of one producer's appends, in order.
#[derive(Debug)]
pub(super) struct AppendStartTimes {
    burst_start: Instant,
    /// Mean time from one burst to the next, in seconds.
    mean_burst_interval_s: f64,
    /// Generates random intervals. If `None`, the intervals are fixed.
    rng: Option<Rng>,
    appends_per_burst: u32,
    /// The number of appends that remain in the current burst.
    appends_left_in_burst: u32,
}

impl AppendStartTimes {
    pub(super) fn next(&mut self) -> Instant {
        if self.appends_left_in_burst == 0 {
            let gap = self.next_burst_interval();
            self.burst_start += gap;
            self.appends_left_in_burst = self.appends_per_burst;
        }
        self.appends_left_in_burst -= 1;
        self.burst_start
    }

    fn next_burst_interval(&mut self) -> Duration {
        let factor = match &mut self.rng {
            None => 1.0,
            // 53 random bits give a uniform number in [0, 1). Excluding 1 keeps the logarithm
            // finite.
            Some(rng) => -(1.0 - (rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64).ln(),
        };
        Duration::from_secs_f64(self.mean_burst_interval_s * factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVEN_SCHEDULE: Schedule = Schedule {
        appends_per_s: 100.0,
        arrivals: ArrivalDistribution::Even,
        appends_per_burst: 1,
        seed: 7,
        overdue_append_grace_period: Duration::ZERO,
    };

    fn start_times_in_seconds(
        schedule: Schedule,
        number: u16,
        producers: u16,
        count: usize,
    ) -> Vec<f64> {
        let start = Instant::now();
        let mut starts = schedule.start_times(start, number, producers);
        (0..count).map(|_| (starts.next() - start).as_secs_f64()).collect()
    }

    fn is_near(a: f64, b: f64) -> bool {
        (a - b).abs() < 1e-6
    }

    #[test]
    fn the_schedules_of_producers_are_evenly_staggered() {
        // 100 per second from four producers: each sends every 40 ms, 10 ms after the previous
        // producer.
        for number in 0..4 {
            for (nth, at) in
                start_times_in_seconds(EVEN_SCHEDULE, number, 4, 5).into_iter().enumerate()
            {
                assert!(is_near(at, 0.01 * f64::from(number) + 0.04 * nth as f64), "{at}");
            }
        }
    }

    #[test]
    fn the_appends_of_a_burst_share_a_start_time_and_the_mean_rate_is_unchanged() {
        let starts =
            start_times_in_seconds(Schedule { appends_per_burst: 5, ..EVEN_SCHEDULE }, 0, 1, 100);
        assert!(starts[..5].iter().all(|at| *at == 0.0) && is_near(starts[5], 0.05), "{starts:?}");
        assert!(is_near(starts[99], 0.95), "{starts:?}");
    }

    #[test]
    fn poisson_gaps_have_the_expected_mean_and_standard_deviation() {
        let poisson = Schedule { arrivals: ArrivalDistribution::Poisson, ..EVEN_SCHEDULE };
        let all = start_times_in_seconds(poisson, 0, 1, 20_000);
        let gaps: Vec<f64> = all.windows(2).map(|pair| pair[1] - pair[0]).collect();
        let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;
        assert!((0.0097..0.0103).contains(&mean), "{mean}");
        // The standard deviation of an exponential distribution is its mean.
        assert!((0.95..1.05).contains(&(variance.sqrt() / mean)), "{variance}");
        assert_eq!(
            all[..50],
            start_times_in_seconds(poisson, 0, 1, 50),
            "the same seed gives the same schedule"
        );
        assert_ne!(
            all[..50],
            start_times_in_seconds(poisson, 1, 1, 50),
            "each producer has its own schedule"
        );
    }
}
