//! Adapters of [`corelog_testkit::wait`] for async tests, and for programs that report a timeout.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use corelog_testkit::wait::{WAIT_TIMEOUT, poll_with_timeout};

/// [`corelog_testkit::wait::until`] for a test whose runtime must keep running.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], with `what` and the last observation.
pub async fn until_async<T: Debug>(
    what: &str,
    mut observe: impl AsyncFnMut() -> T,
    accept: impl Fn(&T) -> bool,
) -> T {
    let began = Instant::now();
    loop {
        let waited = began.elapsed();
        let seen = observe().await;
        if accept(&seen) {
            return seen;
        }
        assert!(waited < WAIT_TIMEOUT, "timed out waiting for: {what}\nlast seen: {seen:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Calls `probe` until it returns `Some`.
///
/// # Errors
/// `limit` passed first.
pub fn wait_for<T>(
    what: &str,
    limit: Duration,
    probe: impl FnMut() -> Option<T>,
) -> Result<T, String> {
    let found = poll_with_timeout(limit, probe, Option::is_some).ok().flatten();
    found.ok_or_else(|| format!("waited {limit:?} for {what}"))
}
