//! What a connection is doing, as it says itself while it goes on: a few cells, so that a request
//! costs no clock and no timer. Somebody else looks now and then who has been at it for too long,
//! and gives the word that ends it.

use std::cell::Cell;

use super::signal::Signal;

/// What a connection is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The TLS handshake is not complete.
    Handshaking,
    /// Nothing: its client has asked nothing.
    Idle,
    /// The first byte of a frame has come, the last one has not.
    Receiving,
    /// It has all it needs, or waits for memory: its client can do nothing about it.
    Serving,
    /// An answer is on its way.
    Replying,
    /// Its last answer is sent; its client may take it in peace.
    Closing,
}

/// Why a connection was ended that its client did not end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CloseReason {
    /// The TLS handshake did not end.
    #[error("timed out in the TLS handshake")]
    Handshake,
    /// Nobody has logged in.
    #[error("timed out waiting for a login (login_timeout)")]
    NoLogin,
    /// No frame came.
    #[error("timed out waiting for a request (idle_timeout)")]
    Idle,
    /// A frame was begun and did not go on.
    #[error("timed out receiving a frame (frame_timeout)")]
    SlowFrame,
    /// A reply was not taken.
    #[error("timed out sending a reply (reply_timeout)")]
    SlowReply,
    /// The broker stops.
    #[error("the broker is shutting down")]
    Stopping,
}

/// One connection's.
pub(crate) struct ConnectionActivity {
    phase: Cell<Phase>,
    /// Goes on with every phase.
    phase_changes: Cell<u64>,
    /// Goes on with every byte.
    transferred_bytes: Cell<u64>,
    is_unauthenticated: Cell<bool>,
    is_queued: Cell<bool>,
    close_reason: Cell<Option<CloseReason>>,
    close: Signal,
}

/// One that has just begun.
impl Default for ConnectionActivity {
    fn default() -> ConnectionActivity {
        ConnectionActivity {
            phase: Cell::new(Phase::Idle),
            phase_changes: Cell::default(),
            transferred_bytes: Cell::default(),
            is_unauthenticated: Cell::new(true),
            is_queued: Cell::new(false),
            close_reason: Cell::default(),
            close: Signal::default(),
        }
    }
}

impl ConnectionActivity {
    fn enter_phase(&self, phase: Phase) {
        self.phase.set(phase);
        self.phase_changes.set(self.phase_changes.get() + 1);
    }

    pub(crate) fn start_handshake(&self) {
        self.enter_phase(Phase::Handshaking);
    }

    /// Whether it waits for the broker, which does not count against the time of its phase.
    pub(crate) fn set_queued(&self, is_queued: bool) {
        self.is_queued.set(is_queued);
    }

    pub(crate) fn become_idle(&self) {
        self.enter_phase(Phase::Idle);
    }

    /// Bytes of a frame have come: the first ones, or more. 0 says nothing.
    pub(crate) fn record_received(&self, bytes: usize) {
        self.transferred_bytes.set(self.transferred_bytes.get() + bytes as u64);
        if bytes > 0 && self.phase.get() == Phase::Idle {
            self.enter_phase(Phase::Receiving);
        }
    }

    /// A wait for memory is over.
    pub(crate) fn start_receiving(&self) {
        self.enter_phase(Phase::Receiving);
    }

    pub(crate) fn start_serving(&self) {
        self.enter_phase(Phase::Serving);
    }

    pub(crate) fn start_replying(&self) {
        self.enter_phase(Phase::Replying);
    }

    pub(crate) fn record_sent(&self, bytes: usize) {
        self.transferred_bytes.set(self.transferred_bytes.get() + bytes as u64);
    }

    pub(crate) fn start_closing(&self) {
        self.enter_phase(Phase::Closing);
    }

    /// Whether nobody is logged in.
    pub(crate) fn set_unauthenticated(&self, is_unauthenticated: bool) {
        self.is_unauthenticated.set(is_unauthenticated);
    }

    /// Ends when the connection is to end, and says why.
    pub(crate) async fn close_requested(&self) -> CloseReason {
        self.close.wait().await;
        self.close_reason.get().expect("the word is given with its reason")
    }

    pub(super) fn close(&self, why: CloseReason) {
        if self.close_reason.get().is_none() {
            self.close_reason.set(Some(why));
        }
        self.close.set();
    }

    pub(super) fn snapshot(&self) -> ActivitySnapshot {
        ActivitySnapshot {
            phase: self.phase.get(),
            phase_changes: self.phase_changes.get(),
            transferred_bytes: self.transferred_bytes.get(),
            is_unauthenticated: self.is_unauthenticated.get(),
            is_queued: self.is_queued.get(),
        }
    }
}

/// A connection at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ActivitySnapshot {
    pub(super) phase: Phase,
    pub(super) phase_changes: u64,
    pub(super) transferred_bytes: u64,
    pub(super) is_unauthenticated: bool,
    pub(super) is_queued: bool,
}
