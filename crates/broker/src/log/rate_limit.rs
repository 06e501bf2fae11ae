//! Rate-limits log events, because clients can trigger them as fast as they can send.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The events of one kind that are logged per second. Further ones are only counted.
const EVENTS_PER_SECOND: u64 = 20;

/// The rate limiter of one kind of event. It is only approximate when threads race, because a few
/// extra events do no harm.
pub(super) struct RateLimiter {
    created_at: Instant,
    current_second: AtomicU64,
    events_this_second: AtomicU64,
    suppressed_events: AtomicU64,
}

impl Default for RateLimiter {
    fn default() -> RateLimiter {
        let zero = AtomicU64::default;
        RateLimiter {
            created_at: Instant::now(),
            current_second: zero(),
            events_this_second: zero(),
            suppressed_events: zero(),
        }
    }
}

impl RateLimiter {
    /// Returns `None` if the event must be suppressed, or else the number of events suppressed
    /// since the last logged one.
    pub(super) fn admit_and_take_suppressed_count(&self) -> Option<u64> {
        self.admit_in_second(self.created_at.elapsed().as_secs())
    }

    fn admit_in_second(&self, second: u64) -> Option<u64> {
        if self.current_second.swap(second, Ordering::Relaxed) != second {
            self.events_this_second.store(0, Ordering::Relaxed);
        }
        if self.events_this_second.fetch_add(1, Ordering::Relaxed) < EVENTS_PER_SECOND {
            return Some(self.suppressed_events.swap(0, Ordering::Relaxed));
        }
        self.suppressed_events.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_over_the_rate_limit_are_suppressed_and_counted() {
        let limiter = RateLimiter::default();
        let logged =
            |second| (0..100).filter_map(|_| limiter.admit_in_second(second)).collect::<Vec<u64>>();
        assert_eq!(logged(0), [0; 20]);
        let next = logged(1);
        assert_eq!((next.len(), next[0], next[1]), (20, 80, 0));
    }
}
