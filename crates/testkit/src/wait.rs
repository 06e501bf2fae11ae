//! Polling with a timeout. Tests use it for every condition that they cannot be notified of.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// How long [`until`] waits. Only a failing test waits this long, so no test depends on the value.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The bounds of the pause between two observations, which grows with the time waited.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Calls `observe` until `accept` holds for its result, and returns that result.
///
/// Observe the state itself, such as a log or a counter, rather than a boolean derived from it, so
/// that a failure shows the actual state.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], with `what` and the last observation.
#[track_caller]
pub fn until<T: Debug>(
    what: &str,
    observe: impl FnMut() -> T,
    accept: impl FnMut(&T) -> bool,
) -> T {
    match poll_with_timeout(WAIT_TIMEOUT, observe, accept) {
        Ok(seen) => seen,
        Err(last) => panic!("{}", timeout_message(what, &last)),
    }
}

/// Like [`until`], but with the given time limit, and returns an error instead of panicking.
///
/// # Errors
/// On a timeout, the last observation. That observation began after `limit` had passed.
pub fn poll_with_timeout<T>(
    limit: Duration,
    mut observe: impl FnMut() -> T,
    mut accept: impl FnMut(&T) -> bool,
) -> Result<T, T> {
    let began = Instant::now();
    loop {
        // Read the time first, so that a process that was suspended observes once more before it
        // times out.
        let waited = began.elapsed();
        let seen = observe();
        if accept(&seen) {
            return Ok(seen);
        }
        if waited >= limit {
            return Err(seen);
        }
        thread::sleep((waited / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

/// Formats the timeout message. Line breaks are unescaped, because most observations are logs.
fn timeout_message(what: &str, last: &dyn Debug) -> String {
    let last = format!("{last:?}").replace("\\n", "\n");
    format!("timed out after {WAIT_TIMEOUT:?} waiting for: {what}\nlast seen: {last}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_returns_the_first_value_that_meets_the_condition() {
        let mut numbers = 0..;
        assert_eq!(until("three", || numbers.next().unwrap(), |number| *number >= 3), 3);
    }

    #[test]
    fn a_timeout_reports_the_last_observation() {
        let last = poll_with_timeout(Duration::ZERO, || "one\ntwo", |_| false).unwrap_err();
        assert!(timeout_message("three", &last).ends_with("for: three\nlast seen: \"one\ntwo\""));
    }
}
