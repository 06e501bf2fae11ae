//! Open-loop schedules: when appends are due, independently of acknowledgements.

use std::time::Duration;

/// The schedule of all producers together.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Schedule {
    /// The total append rate of all producers. Must be positive.
    pub(crate) appends_per_s: f64,
    /// How long after the end of the phase overdue appends are still sent. An engine that stalled
    /// briefly thus receives all appends, while the phase still ends if the engine is too slow.
    pub(crate) overdue_append_grace_period: Duration,
}

impl Schedule {
    /// Returns the time from the start until append `number` of a producer is due. The producers
    /// take turns, so that they do not all send at once.
    pub(super) fn due_after(&self, number: u64, producer: u16, producers: u16) -> Duration {
        let turn = number * u64::from(producers) + u64::from(producer);
        Duration::from_secs_f64(turn as f64 / self.appends_per_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schedules_of_producers_are_evenly_staggered() {
        let schedule =
            Schedule { appends_per_s: 100.0, overdue_append_grace_period: Duration::ZERO };
        for (number, producer, ms) in [(0, 0, 0), (0, 3, 30), (1, 0, 40), (4, 1, 170)] {
            assert_eq!(schedule.due_after(number, producer, 4), Duration::from_millis(ms));
        }
    }
}
