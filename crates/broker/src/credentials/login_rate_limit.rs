//! Rate-limits failed logins per source address. An address with too many failures is rejected for
//! a while, which bounds password guessing however many connections it opens. The caller passes the
//! time, so tests can control it.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// The limit on tracked addresses, each of which takes a few dozen bytes. An attacker with more
/// addresses is still slowed by the single hashing thread.
const TRACKED_ADDRESSES_MAX: usize = 4096;

/// The period of the rate limit. An address may use its whole allowance for this period in one
/// burst.
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(60);

/// A leaky bucket of failed logins for each address.
pub(super) struct LoginRateLimiter {
    /// An address's count of failures drops by one per interval.
    failure_decay_interval: Duration,
    /// The time at which all failures of an address will have expired.
    failures_expire_at: HashMap<IpAddr, Instant>,
}

impl LoginRateLimiter {
    /// Allows each address `per_minute` failures per minute.
    pub(super) fn new(per_minute: u32) -> LoginRateLimiter {
        LoginRateLimiter {
            failure_decay_interval: RATE_LIMIT_WINDOW / per_minute,
            failures_expire_at: HashMap::new(),
        }
    }

    /// Whether `address` may attempt a login.
    pub(super) fn allows(&self, address: IpAddr, now: Instant) -> bool {
        let Some(clear_at) = self.failures_expire_at.get(&rate_limit_key(address)) else {
            return true;
        };
        clear_at.saturating_duration_since(now) + self.failure_decay_interval <= RATE_LIMIT_WINDOW
    }

    /// Records a failed login from `address`. Concurrent failures beyond the allowance also count,
    /// and must expire before the next attempt is allowed.
    pub(super) fn record_failure(&mut self, address: IpAddr, now: Instant) {
        let address = rate_limit_key(address);
        if self.failures_expire_at.len() == TRACKED_ADDRESSES_MAX
            && !self.failures_expire_at.contains_key(&address)
        {
            self.evict_addresses(now);
        }
        let clear_at = self.failures_expire_at.entry(address).or_insert(now);
        *clear_at = (*clear_at).max(now) + self.failure_decay_interval;
    }

    /// Removes the addresses whose failures have all expired, or else the address whose failures
    /// expire first.
    fn evict_addresses(&mut self, now: Instant) {
        self.failures_expire_at.retain(|_, clear_at| *clear_at > now);
        if self.failures_expire_at.len() == TRACKED_ADDRESSES_MAX {
            let first = self.failures_expire_at.iter().min_by_key(|(_, clear_at)| **clear_at);
            let first = *first.expect("the map is full").0;
            self.failures_expire_at.remove(&first);
        }
    }
}

/// The key for rate limiting: an IPv4 address, or the /64 prefix of an IPv6 address, which one
/// party usually controls.
fn rate_limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v4(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from_bits(number).into()
    }

    #[test]
    fn failed_logins_are_rate_limited_per_address() {
        let mut failures = LoginRateLimiter::new(6);
        let now = Instant::now();
        let at = |secs| now + Duration::from_secs(secs);
        for _ in 0..6 {
            assert!(failures.allows(v4(1), now));
            failures.record_failure(v4(1), now);
        }
        assert!(!failures.allows(v4(1), now) && failures.allows(v4(2), now));
        assert!(!failures.allows(v4(1), at(9)) && failures.allows(v4(1), at(10)), "one in 10 s");
        failures.record_failure(v4(1), at(10));
        assert!(!failures.allows(v4(1), at(19)) && failures.allows(v4(1), at(20)));
        // Concurrent failures beyond the allowance also count.
        for _ in 0..3 {
            failures.record_failure(v4(1), at(20));
        }
        assert!(!failures.allows(v4(1), at(49)) && failures.allows(v4(1), at(50)));
        let allowed = (0..20).filter(|_| {
            let allowed = failures.allows(v4(1), at(500));
            failures.record_failure(v4(1), at(500));
            allowed
        });
        assert_eq!(allowed.count(), 6, "the allowance recovers, but does not accumulate");
    }

    #[test]
    fn ipv6_is_limited_per_64_bit_prefix_and_ipv4_per_address() {
        let mut failures = LoginRateLimiter::new(1);
        let now = Instant::now();
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        failures.record_failure(ip("2001:db8::1"), now);
        failures.record_failure(ip("::ffff:10.0.0.1"), now);
        for (address, allowed) in [
            ("2001:db8::2:3:4:5", false),
            ("2001:db8:0:1::1", true),
            ("10.0.0.1", false),
            ("10.0.0.2", true),
        ] {
            assert_eq!(failures.allows(ip(address), now), allowed, "{address}");
        }
    }

    /// The addresses with the most outstanding failures are retained.
    #[test]
    fn the_number_of_tracked_addresses_is_bounded() {
        let mut failures = LoginRateLimiter::new(2);
        let now = Instant::now();
        failures.record_failure(v4(0), now);
        failures.record_failure(v4(0), now);
        for number in 1..TRACKED_ADDRESSES_MAX as u32 + 100 {
            failures.record_failure(v4(number), now);
            assert!(failures.failures_expire_at.len() <= TRACKED_ADDRESSES_MAX);
        }
        assert!(!failures.allows(v4(0), now));
        failures.record_failure(v4(u32::MAX), now + 2 * RATE_LIMIT_WINDOW);
        assert_eq!(failures.failures_expire_at.len(), 1, "expired addresses are evicted");
    }
}
