//! A connection's current phase and progress. The connection only updates a cell, so a request
//! needs no clock read and no timer. A background task periodically checks for timeouts, and
//! signals the connection to close.

use std::cell::Cell;

use tokio::sync::SetOnce;

/// What a connection is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionPhase {
    /// The TLS handshake is not complete.
    Handshaking,
    /// Waiting for the client's next request.
    Idle,
    /// A frame has been partly received.
    Receiving,
    /// Processing a request or waiting for memory. The client has no influence on this, so no
    /// timeout applies.
    Serving,
    /// A response is being sent.
    Replying,
    /// The last response has been sent, and the client gets time to read it.
    Closing,
}

/// Why the broker closed a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CloseReason {
    /// The TLS handshake did not complete in time.
    #[error("timed out in the TLS handshake")]
    HandshakeTimeout,
    /// The client did not log in in time.
    #[error("timed out waiting for a login (login_timeout)")]
    LoginTimeout,
    /// No request arrived in time.
    #[error("timed out waiting for a request (idle_timeout)")]
    IdleTimeout,
    /// A partly received frame was not completed in time.
    #[error("timed out receiving a frame (frame_timeout)")]
    ReceiveTimeout,
    /// The client did not read a reply in time.
    #[error("timed out sending a reply (reply_timeout)")]
    ReplyTimeout,
    /// The broker is shutting down.
    #[error("the broker is shutting down")]
    Stopping,
}

/// The activity of one connection, and the signal that closes it.
#[derive(Default)]
pub(crate) struct ConnectionActivity {
    state: Cell<ActivitySnapshot>,
    close_reason: SetOnce<CloseReason>,
}

impl ConnectionActivity {
    fn update(&self, change: impl FnOnce(&mut ActivitySnapshot)) {
        let mut state = self.state.get();
        change(&mut state);
        self.state.set(state);
    }

    /// Starts `phase`, or restarts it, as after a wait for memory.
    pub(crate) fn enter(&self, phase: ConnectionPhase) {
        self.update(|state| {
            state.phase = phase;
            state.phase_changes += 1;
        });
    }

    /// Sets whether the connection is waiting for the broker. That time does not count towards its
    /// timeouts.
    pub(crate) fn set_waiting_for_broker(&self, is_waiting: bool) {
        self.update(|state| state.is_waiting_for_broker = is_waiting);
    }

    /// Records `bytes` received bytes. The first byte of a frame starts the receiving phase.
    pub(crate) fn record_received(&self, bytes: usize) {
        self.update(|state| state.transferred_bytes += bytes as u64);
        if bytes > 0 && self.state.get().phase == ConnectionPhase::Idle {
            self.enter(ConnectionPhase::Receiving);
        }
    }

    pub(crate) fn record_sent(&self, bytes: usize) {
        self.update(|state| state.transferred_bytes += bytes as u64);
    }

    /// Sets whether the connection has no logged-in user.
    pub(crate) fn set_unauthenticated(&self, is_unauthenticated: bool) {
        self.update(|state| state.is_unauthenticated = is_unauthenticated);
    }

    /// Waits until the connection must close, and returns the reason.
    pub(crate) async fn close_requested(&self) -> CloseReason {
        *self.close_reason.wait().await
    }

    pub(super) fn request_close(&self, why: CloseReason) {
        // The first reason stays.
        let _ = self.close_reason.set(why);
    }

    pub(super) fn snapshot(&self) -> ActivitySnapshot {
        self.state.get()
    }
}

/// A snapshot of a connection's activity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ActivitySnapshot {
    pub(super) phase: ConnectionPhase,
    /// Incremented at every phase change.
    pub(super) phase_changes: u64,
    /// The total bytes received and sent.
    pub(super) transferred_bytes: u64,
    pub(super) is_unauthenticated: bool,
    pub(super) is_waiting_for_broker: bool,
}

/// The state of a new connection: idle and unauthenticated.
impl Default for ActivitySnapshot {
    fn default() -> ActivitySnapshot {
        ActivitySnapshot {
            phase: ConnectionPhase::Idle,
            phase_changes: 0,
            transferred_bytes: 0,
            is_unauthenticated: true,
            is_waiting_for_broker: false,
        }
    }
}
