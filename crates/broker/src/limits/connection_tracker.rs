//! Tracks the connections of a shard, to enforce their timeouts and to stop them at shutdown.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::SetOnce;

use super::ClientsMay;
use super::connection_activity::{CloseReason, ConnectionActivity, ConnectionPhase};
use super::timeouts::{ConnectionTimers, MemoryPressure};

/// The longest interval between two timeout checks.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The open connections of one shard.
#[derive(Default)]
pub(crate) struct ConnectionTracker {
    connections_by_id: RefCell<HashMap<u64, (Rc<ConnectionActivity>, ConnectionTimers)>>,
    next_connection_id: Cell<u64>,
    stop_signal: SetOnce<()>,
}

/// A connection's entry in the tracker. Dropping this removes the entry.
pub(crate) struct TrackedConnection {
    tracker: Rc<ConnectionTracker>,
    id: u64,
    activity: Rc<ConnectionActivity>,
}

impl ConnectionTracker {
    /// Starts tracking a new connection.
    pub(crate) fn track(self: &Rc<Self>) -> TrackedConnection {
        let number = self.next_connection_id.get();
        let activity = Rc::new(ConnectionActivity::default());
        self.next_connection_id.set(number + 1);
        let timers = ConnectionTimers::new(activity.snapshot(), Instant::now());
        self.connections_by_id.borrow_mut().insert(number, (Rc::clone(&activity), timers));
        TrackedConnection { tracker: Rc::clone(self), id: number, activity }
    }

    /// The number of tracked connections.
    pub(crate) fn count(&self) -> usize {
        self.connections_by_id.borrow().len()
    }

    /// Closes the connections that have timed out.
    pub(crate) fn enforce_timeouts(&self, limits: &ClientsMay, pressure: MemoryPressure) {
        let now = Instant::now();
        for (activity, timers) in self.connections_by_id.borrow_mut().values_mut() {
            if let Some(why) = timers.check_timeouts(activity.snapshot(), now, limits, pressure) {
                activity.request_close(why);
            }
        }
    }

    /// Begins shutdown. Idle connections close at once, and the others after their current
    /// response.
    pub(crate) fn begin_shutdown(&self) {
        let _ = self.stop_signal.set(());
        for (activity, _) in self.connections_by_id.borrow().values() {
            if matches!(
                activity.snapshot().phase,
                ConnectionPhase::Idle | ConnectionPhase::Handshaking
            ) {
                activity.request_close(CloseReason::Stopping);
            }
        }
    }

    /// The signal that [`ConnectionTracker::begin_shutdown`] sets.
    pub(crate) fn stop_signal(&self) -> &SetOnce<()> {
        &self.stop_signal
    }

    /// The interval between timeout checks: a fraction of the shortest timeout.
    pub(crate) fn timeout_check_interval(limits: &ClientsMay) -> Duration {
        let times =
            [limits.login_timeout, limits.idle_timeout, limits.frame_timeout, limits.reply_timeout];
        let shortest = times.into_iter().min().expect("there are four");
        (shortest / 4).clamp(Duration::from_millis(5), CHECK_INTERVAL_MAX)
    }
}

impl TrackedConnection {
    pub(crate) fn activity(&self) -> &Rc<ConnectionActivity> {
        &self.activity
    }
}

impl Drop for TrackedConnection {
    fn drop(&mut self) {
        self.tracker.connections_by_id.borrow_mut().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use corelog_testkit::wait::until;
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn shutdown_closes_idle_connections_and_lets_busy_ones_finish() {
        let tracker = Rc::new(ConnectionTracker::default());
        let idle = tracker.track();
        let busy = tracker.track();
        busy.activity().record_received(1);
        tracker.begin_shutdown();
        assert_eq!(
            block_on(poll_once(idle.activity().close_requested())),
            Some(CloseReason::Stopping)
        );
        assert_eq!(block_on(poll_once(busy.activity().close_requested())), None);
        assert!(tracker.stop_signal().initialized());
        drop(idle);
        assert_eq!(tracker.count(), 1);
    }

    #[test]
    fn the_periodic_check_closes_a_connection_that_timed_out() {
        let tracker = Rc::new(ConnectionTracker::default());
        let one = tracker.track();
        one.activity().set_unauthenticated(false);
        let limits = ClientsMay { idle_timeout: Duration::ZERO, ..ClientsMay::default() };
        let check = || {
            tracker.enforce_timeouts(&limits, MemoryPressure::default());
            block_on(poll_once(one.activity().close_requested()))
        };
        assert_eq!(until("the end", check, Option::is_some), Some(CloseReason::IdleTimeout));
        let limits = ClientsMay { idle_timeout: Duration::from_millis(1), ..limits };
        assert_eq!(ConnectionTracker::timeout_check_interval(&limits), Duration::from_millis(5));
    }
}
