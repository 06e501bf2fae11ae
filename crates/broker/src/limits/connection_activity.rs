//! A connection's current phase and progress. The connection only updates a few cells, so a request
//! needs no clock read and no timer. A background task periodically checks for timeouts, and
//! signals the connection to close.

use std::cell::Cell;

use tokio::sync::SetOnce;

/// What a connection is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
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
pub(crate) struct ConnectionActivity {
    phase: Cell<ConnectionPhase>,
    /// Incremented at every phase change.
    phase_changes: Cell<u64>,
    /// The total bytes received and sent.
    transferred_bytes: Cell<u64>,
    is_unauthenticated: Cell<bool>,
    is_waiting_for_broker: Cell<bool>,
    close_reason: SetOnce<CloseReason>,
}

/// The state of a new connection: idle and unauthenticated.
impl Default for ConnectionActivity {
    fn default() -> ConnectionActivity {
        ConnectionActivity {
            phase: Cell::new(ConnectionPhase::Idle),
            phase_changes: Cell::default(),
            transferred_bytes: Cell::default(),
            is_unauthenticated: Cell::new(true),
            is_waiting_for_broker: Cell::new(false),
            close_reason: SetOnce::new(),
        }
    }
}

impl ConnectionActivity {
    fn enter_phase(&self, phase: ConnectionPhase) {
        self.phase.set(phase);
        self.phase_changes.set(self.phase_changes.get() + 1);
    }

    pub(crate) fn start_handshake(&self) {
        self.enter_phase(ConnectionPhase::Handshaking);
    }

    /// Sets whether the connection is waiting for the broker. That time does not count towards its
    /// timeouts.
    pub(crate) fn set_waiting_for_broker(&self, is_waiting: bool) {
        self.is_waiting_for_broker.set(is_waiting);
    }

    pub(crate) fn become_idle(&self) {
        self.enter_phase(ConnectionPhase::Idle);
    }

    /// Records `bytes` received bytes. The first byte of a frame starts the receiving phase.
    pub(crate) fn record_received(&self, bytes: usize) {
        self.transferred_bytes.set(self.transferred_bytes.get() + bytes as u64);
        if bytes > 0 && self.phase.get() == ConnectionPhase::Idle {
            self.enter_phase(ConnectionPhase::Receiving);
        }
    }

    /// Restarts the receiving phase after a wait for memory.
    pub(crate) fn start_receiving(&self) {
        self.enter_phase(ConnectionPhase::Receiving);
    }

    pub(crate) fn start_serving(&self) {
        self.enter_phase(ConnectionPhase::Serving);
    }

    pub(crate) fn start_replying(&self) {
        self.enter_phase(ConnectionPhase::Replying);
    }

    pub(crate) fn record_sent(&self, bytes: usize) {
        self.transferred_bytes.set(self.transferred_bytes.get() + bytes as u64);
    }

    pub(crate) fn start_closing(&self) {
        self.enter_phase(ConnectionPhase::Closing);
    }

    /// Sets whether the connection has no logged-in user.
    pub(crate) fn set_unauthenticated(&self, is_unauthenticated: bool) {
        self.is_unauthenticated.set(is_unauthenticated);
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
        ActivitySnapshot {
            phase: self.phase.get(),
            phase_changes: self.phase_changes.get(),
            transferred_bytes: self.transferred_bytes.get(),
            is_unauthenticated: self.is_unauthenticated.get(),
            is_waiting_for_broker: self.is_waiting_for_broker.get(),
        }
    }
}

/// A snapshot of a connection's activity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ActivitySnapshot {
    pub(super) phase: ConnectionPhase,
    pub(super) phase_changes: u64,
    pub(super) transferred_bytes: u64,
    pub(super) is_unauthenticated: bool,
    pub(super) is_waiting_for_broker: bool,
}
