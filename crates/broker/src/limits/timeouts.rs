//! Decides whether a connection has timed out. The caller passes the time, so tests can control it.

use std::time::{Duration, Instant};

use super::ClientsMay;
use super::connection_activity::{ActivitySnapshot, CloseReason, ConnectionPhase};

/// A connection that transfers nothing for this long is closed if it holds memory that other
/// requests are waiting for.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a TLS handshake, unless `login_timeout` is shorter.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client gets to read its last response during shutdown.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress that a connection had made at the last check, and when each of its timeouts
/// started.
pub(super) struct ConnectionTimers {
    snapshot: ActivitySnapshot,
    snapshot_at: Instant,
    phase_started_at: Instant,
    last_progress_at: Instant,
    unauthenticated_since: Instant,
}

/// Whether requests are waiting for frame memory or for reply memory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MemoryPressure {
    pub(crate) frame_memory_exhausted: bool,
    pub(crate) reply_memory_exhausted: bool,
}

impl ConnectionTimers {
    pub(super) fn new(snapshot: ActivitySnapshot, now: Instant) -> ConnectionTimers {
        ConnectionTimers {
            snapshot,
            snapshot_at: now,
            phase_started_at: now,
            last_progress_at: now,
            unauthenticated_since: now,
        }
    }

    /// Updates the timers from a new snapshot, and returns the reason to close the connection, if
    /// there is one.
    pub(super) fn check_timeouts(
        &mut self,
        snapshot: ActivitySnapshot,
        now: Instant,
        limits: &ClientsMay,
        pressure: MemoryPressure,
    ) -> Option<CloseReason> {
        let since_last =
            now.saturating_duration_since(std::mem::replace(&mut self.snapshot_at, now));
        if snapshot.is_waiting_for_broker {
            self.phase_started_at += since_last;
            self.unauthenticated_since += since_last;
        }
        if snapshot.phase_changes != self.snapshot.phase_changes {
            self.phase_started_at = now;
        }
        if snapshot.phase_changes != self.snapshot.phase_changes
            || snapshot.transferred_bytes != self.snapshot.transferred_bytes
        {
            self.last_progress_at = now;
        }
        if !snapshot.is_unauthenticated {
            self.unauthenticated_since = now;
        }
        self.snapshot = snapshot;
        let phase_time = now.saturating_duration_since(self.phase_started_at);
        let stalled = now.saturating_duration_since(self.last_progress_at) > STALL_TIMEOUT;
        let unauthenticated_time = now.saturating_duration_since(self.unauthenticated_since);
        let is_late = unauthenticated_time > limits.login_timeout
            && snapshot.phase != ConnectionPhase::Serving;
        let close_reason = match snapshot.phase {
            ConnectionPhase::Handshaking => {
                (phase_time > HANDSHAKE_TIMEOUT || is_late).then_some(CloseReason::HandshakeTimeout)
            }
            ConnectionPhase::Idle => {
                (phase_time > limits.idle_timeout).then_some(CloseReason::IdleTimeout)
            }
            ConnectionPhase::Receiving => (phase_time > limits.frame_timeout
                || (pressure.frame_memory_exhausted && stalled))
                .then_some(CloseReason::ReceiveTimeout),
            ConnectionPhase::Replying => (phase_time > limits.reply_timeout
                || (pressure.reply_memory_exhausted && stalled))
                .then_some(CloseReason::ReplyTimeout),
            ConnectionPhase::Closing => {
                (phase_time > LINGER_TIMEOUT).then_some(CloseReason::Stopping)
            }
            ConnectionPhase::Serving => None,
        };
        close_reason.or(is_late.then_some(CloseReason::LoginTimeout))
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionPhase::*;
    use super::*;

    fn snapshot(phase: ConnectionPhase) -> ActivitySnapshot {
        ActivitySnapshot { phase, is_unauthenticated: false, ..ActivitySnapshot::default() }
    }

    /// Returns a function that checks a snapshot, a number of milliseconds after `first`.
    fn timers(
        first: ActivitySnapshot,
        login_secs: u64,
        pressure: MemoryPressure,
    ) -> impl FnMut(ActivitySnapshot, u64) -> Option<CloseReason> {
        let secs = Duration::from_secs;
        let limits = ClientsMay {
            login_timeout: secs(login_secs),
            idle_timeout: secs(40),
            frame_timeout: secs(30),
            reply_timeout: secs(20),
            ..ClientsMay::default()
        };
        let start = Instant::now();
        let mut timers = ConnectionTimers::new(first, start);
        move |seen, ms| {
            timers.check_timeouts(seen, start + Duration::from_millis(ms), &limits, pressure)
        }
    }

    #[test]
    fn each_phase_has_its_own_timeout() {
        for (phase, secs, expected) in [
            (Handshaking, 10, Some(CloseReason::HandshakeTimeout)),
            (Idle, 40, Some(CloseReason::IdleTimeout)),
            (Receiving, 30, Some(CloseReason::ReceiveTimeout)),
            (Replying, 20, Some(CloseReason::ReplyTimeout)),
            (Closing, 1, Some(CloseReason::Stopping)),
            (Serving, 1_000_000, None),
        ] {
            let mut check = timers(snapshot(phase), 1000, MemoryPressure::default());
            assert_eq!(check(snapshot(phase), secs * 1000), None, "{phase:?}");
            assert_eq!(check(snapshot(phase), secs * 1000 + 1), expected, "{phase:?}");
        }
    }

    #[test]
    fn time_spent_waiting_for_the_broker_does_not_count_towards_the_handshake_timeout() {
        let handshaking = snapshot(Handshaking);
        let mut check = timers(handshaking, 1000, MemoryPressure::default());
        assert_eq!(check(handshaking, 6_000), None);
        assert_eq!(
            check(ActivitySnapshot { is_waiting_for_broker: true, ..handshaking }, 26_000),
            None
        );
        assert_eq!(check(handshaking, 30_000), None);
        assert_eq!(check(handshaking, 31_000), Some(CloseReason::HandshakeTimeout));
    }

    #[test]
    fn a_login_timeout_during_the_handshake_is_reported_as_a_handshake_timeout() {
        let accepted = ActivitySnapshot { is_unauthenticated: true, ..snapshot(Idle) };
        let mut check = timers(accepted, 3, MemoryPressure::default());
        let handshaking = ActivitySnapshot { phase: Handshaking, phase_changes: 1, ..accepted };
        assert_eq!(check(handshaking, 1_000), None);
        assert_eq!(
            check(ActivitySnapshot { is_waiting_for_broker: true, ..handshaking }, 21_000),
            None
        );
        assert_eq!(check(handshaking, 23_000), None);
        assert_eq!(check(handshaking, 24_000), Some(CloseReason::HandshakeTimeout));
    }

    #[test]
    fn the_frame_timeout_restarts_on_a_new_frame_but_not_on_more_bytes() {
        let mut check = timers(snapshot(Receiving), 1000, MemoryPressure::default());
        let drip = ActivitySnapshot { transferred_bytes: 7, ..snapshot(Receiving) };
        assert_eq!(check(drip, 31_000), Some(CloseReason::ReceiveTimeout));
        assert_eq!(check(ActivitySnapshot { phase_changes: 1, ..drip }, 31_000), None);
    }

    #[test]
    fn a_stalled_connection_is_closed_sooner_under_memory_pressure() {
        for (phase, frame_memory_exhausted, reply_memory_exhausted, expected) in [
            (Receiving, true, false, Some(CloseReason::ReceiveTimeout)),
            (Receiving, false, true, None),
            (Replying, false, true, Some(CloseReason::ReplyTimeout)),
            (Idle, true, true, None),
        ] {
            let pressure = MemoryPressure { frame_memory_exhausted, reply_memory_exhausted };
            let stalled = snapshot(phase);
            assert_eq!(timers(stalled, 1000, pressure)(stalled, 3_000), expected, "{phase:?}");
            let moving = ActivitySnapshot { transferred_bytes: 1, ..stalled };
            assert_eq!(timers(stalled, 1000, pressure)(moving, 3_000), None, "{phase:?}");
        }
    }

    #[test]
    fn requests_do_not_extend_the_login_timeout() {
        let known = |phase_changes| ActivitySnapshot { phase_changes, ..snapshot(Idle) };
        let unknown = |changes| ActivitySnapshot { is_unauthenticated: true, ..known(changes) };
        let mut check = timers(unknown(0), 5, MemoryPressure::default());
        assert_eq!(check(unknown(1), 5_000), None);
        assert_eq!(check(known(2), 6_000), None);
        // After a logout, the login timeout starts again.
        assert_eq!(check(unknown(3), 10_000), None);
        assert_eq!(check(unknown(4), 12_000), Some(CloseReason::LoginTimeout));
    }
}
