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
    use super::*;

    fn snapshot(phase: ConnectionPhase) -> ActivitySnapshot {
        ActivitySnapshot {
            phase,
            phase_changes: 0,
            transferred_bytes: 0,
            is_unauthenticated: false,
            is_waiting_for_broker: false,
        }
    }

    fn limits() -> ClientsMay {
        let secs = Duration::from_secs;
        ClientsMay {
            login_timeout: secs(1000),
            idle_timeout: secs(40),
            frame_timeout: secs(30),
            reply_timeout: secs(20),
            ..ClientsMay::default()
        }
    }

    const NO_PRESSURE: MemoryPressure =
        MemoryPressure { frame_memory_exhausted: false, reply_memory_exhausted: false };

    #[test]
    fn each_phase_has_its_own_timeout() {
        let table = [
            (ConnectionPhase::Handshaking, 10, Some(CloseReason::HandshakeTimeout)),
            (ConnectionPhase::Idle, 40, Some(CloseReason::IdleTimeout)),
            (ConnectionPhase::Receiving, 30, Some(CloseReason::ReceiveTimeout)),
            (ConnectionPhase::Replying, 20, Some(CloseReason::ReplyTimeout)),
            (ConnectionPhase::Closing, 1, Some(CloseReason::Stopping)),
            (ConnectionPhase::Serving, 1_000_000, None),
        ];
        for (phase, secs, expected) in table {
            let now = Instant::now();
            let mut timers = ConnectionTimers::new(snapshot(phase), now);
            let at = |more_ms: u64| now + Duration::from_millis(secs * 1000 + more_ms);
            assert_eq!(
                timers.check_timeouts(snapshot(phase), at(0), &limits(), NO_PRESSURE),
                None,
                "{phase:?}"
            );
            assert_eq!(
                timers.check_timeouts(snapshot(phase), at(1), &limits(), NO_PRESSURE),
                expected,
                "{phase:?}"
            );
        }
    }

    #[test]
    fn time_spent_waiting_for_the_broker_does_not_count_towards_the_handshake_timeout() {
        let now = Instant::now();
        let handshaking = snapshot(ConnectionPhase::Handshaking);
        let mut timers = ConnectionTimers::new(handshaking, now);
        let mut check = |observed, secs| {
            timers.check_timeouts(observed, now + Duration::from_secs(secs), &limits(), NO_PRESSURE)
        };
        assert_eq!(check(handshaking, 6), None);
        assert_eq!(
            check(ActivitySnapshot { is_waiting_for_broker: true, ..handshaking }, 26),
            None
        );
        assert_eq!(check(handshaking, 30), None);
        assert_eq!(check(handshaking, 31), Some(CloseReason::HandshakeTimeout));
    }

    #[test]
    fn a_login_timeout_during_the_handshake_is_reported_as_a_handshake_timeout() {
        let now = Instant::now();
        let accepted =
            ActivitySnapshot { is_unauthenticated: true, ..snapshot(ConnectionPhase::Idle) };
        let client_limits = ClientsMay { login_timeout: Duration::from_secs(3), ..limits() };
        let mut timers = ConnectionTimers::new(accepted, now);
        let mut check = |observed, secs| {
            timers.check_timeouts(
                observed,
                now + Duration::from_secs(secs),
                &client_limits,
                NO_PRESSURE,
            )
        };
        let handshaking =
            ActivitySnapshot { phase: ConnectionPhase::Handshaking, phase_changes: 1, ..accepted };
        assert_eq!(check(handshaking, 1), None);
        assert_eq!(
            check(ActivitySnapshot { is_waiting_for_broker: true, ..handshaking }, 21),
            None
        );
        assert_eq!(check(handshaking, 23), None);
        assert_eq!(check(handshaking, 24), Some(CloseReason::HandshakeTimeout));
    }

    #[test]
    fn the_frame_timeout_restarts_on_a_new_frame_but_not_on_more_bytes() {
        let now = Instant::now();
        let mut timers = ConnectionTimers::new(snapshot(ConnectionPhase::Receiving), now);
        let drip =
            ActivitySnapshot { transferred_bytes: 7, ..snapshot(ConnectionPhase::Receiving) };
        let late = now + Duration::from_secs(31);
        assert_eq!(
            timers.check_timeouts(drip, late, &limits(), NO_PRESSURE),
            Some(CloseReason::ReceiveTimeout)
        );
        let next = ActivitySnapshot { phase_changes: 1, ..drip };
        assert_eq!(timers.check_timeouts(next, late, &limits(), NO_PRESSURE), None);
    }

    #[test]
    fn a_stalled_connection_is_closed_sooner_under_memory_pressure() {
        let now = Instant::now();
        let late = now + Duration::from_secs(3);
        for (phase, pressure, close_reason) in [
            (
                ConnectionPhase::Receiving,
                MemoryPressure { frame_memory_exhausted: true, ..NO_PRESSURE },
                Some(CloseReason::ReceiveTimeout),
            ),
            (
                ConnectionPhase::Receiving,
                MemoryPressure { reply_memory_exhausted: true, ..NO_PRESSURE },
                None,
            ),
            (
                ConnectionPhase::Replying,
                MemoryPressure { reply_memory_exhausted: true, ..NO_PRESSURE },
                Some(CloseReason::ReplyTimeout),
            ),
            (
                ConnectionPhase::Idle,
                MemoryPressure { frame_memory_exhausted: true, reply_memory_exhausted: true },
                None,
            ),
        ] {
            let mut timers = ConnectionTimers::new(snapshot(phase), now);
            assert_eq!(
                timers.check_timeouts(snapshot(phase), late, &limits(), pressure),
                close_reason,
                "{phase:?}"
            );
            let mut timers = ConnectionTimers::new(snapshot(phase), now);
            let moves = ActivitySnapshot { transferred_bytes: 1, ..snapshot(phase) };
            assert_eq!(
                timers.check_timeouts(moves, late, &limits(), pressure),
                None,
                "{phase:?}, not stalled"
            );
        }
    }

    #[test]
    fn requests_do_not_extend_the_login_timeout() {
        let now = Instant::now();
        let client_limits = ClientsMay { login_timeout: Duration::from_secs(5), ..limits() };
        let unauthenticated = |phase_changes| ActivitySnapshot {
            phase_changes,
            is_unauthenticated: true,
            ..snapshot(ConnectionPhase::Idle)
        };
        let mut timers = ConnectionTimers::new(unauthenticated(0), now);
        let at = |secs| now + Duration::from_secs(secs);
        assert_eq!(
            timers.check_timeouts(unauthenticated(1), at(5), &client_limits, NO_PRESSURE),
            None
        );
        let known = ActivitySnapshot { phase_changes: 2, ..snapshot(ConnectionPhase::Idle) };
        assert_eq!(timers.check_timeouts(known, at(6), &client_limits, NO_PRESSURE), None);
        // After a logout, the login timeout starts again.
        assert_eq!(
            timers.check_timeouts(unauthenticated(3), at(10), &client_limits, NO_PRESSURE),
            None
        );
        assert_eq!(
            timers.check_timeouts(unauthenticated(4), at(12), &client_limits, NO_PRESSURE),
            Some(CloseReason::LoginTimeout)
        );
    }
}
