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
pub(crate) enum Ended {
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
pub(crate) struct Life {
    phase: Cell<Phase>,
    /// Goes on with every phase.
    turn: Cell<u64>,
    /// Goes on with every byte.
    moved: Cell<u64>,
    is_stranger: Cell<bool>,
    is_queued: Cell<bool>,
    why: Cell<Option<Ended>>,
    end: Signal,
}

/// One that has just begun.
impl Default for Life {
    fn default() -> Life {
        Life {
            phase: Cell::new(Phase::Idle),
            turn: Cell::default(),
            moved: Cell::default(),
            is_stranger: Cell::new(true),
            is_queued: Cell::new(false),
            why: Cell::default(),
            end: Signal::default(),
        }
    }
}

impl Life {
    fn go_on(&self, phase: Phase) {
        self.phase.set(phase);
        self.turn.set(self.turn.get() + 1);
    }

    pub(crate) fn handshaking(&self) {
        self.go_on(Phase::Handshaking);
    }

    /// Whether it waits for the broker, which does not count against the time of its phase.
    pub(crate) fn queued(&self, is_queued: bool) {
        self.is_queued.set(is_queued);
    }

    pub(crate) fn idle(&self) {
        self.go_on(Phase::Idle);
    }

    /// Bytes of a frame have come: the first ones, or more. 0 says nothing.
    pub(crate) fn received(&self, bytes: usize) {
        self.moved.set(self.moved.get() + bytes as u64);
        if bytes > 0 && self.phase.get() == Phase::Idle {
            self.go_on(Phase::Receiving);
        }
    }

    /// A wait for memory is over.
    pub(crate) fn receiving(&self) {
        self.go_on(Phase::Receiving);
    }

    pub(crate) fn serving(&self) {
        self.go_on(Phase::Serving);
    }

    pub(crate) fn replying(&self) {
        self.go_on(Phase::Replying);
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.moved.set(self.moved.get() + bytes as u64);
    }

    pub(crate) fn closing(&self) {
        self.go_on(Phase::Closing);
    }

    /// Whether nobody is logged in.
    pub(crate) fn stranger(&self, is_stranger: bool) {
        self.is_stranger.set(is_stranger);
    }

    /// Ends when the connection is to end, and says why.
    pub(crate) async fn ended(&self) -> Ended {
        self.end.given().await;
        self.why.get().expect("the word is given with its reason")
    }

    pub(super) fn end(&self, why: Ended) {
        if self.why.get().is_none() {
            self.why.set(Some(why));
        }
        self.end.give();
    }

    pub(super) fn seen(&self) -> Seen {
        Seen {
            phase: self.phase.get(),
            turn: self.turn.get(),
            moved: self.moved.get(),
            is_stranger: self.is_stranger.get(),
            is_queued: self.is_queued.get(),
        }
    }
}

/// A connection at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) phase: Phase,
    pub(super) turn: u64,
    pub(super) moved: u64,
    pub(super) is_stranger: bool,
    pub(super) is_queued: bool,
}
