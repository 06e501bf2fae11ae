//! Recognises a send or an offset write that a released client repeats. No I/O.
//!
//! A request counts as repeated only if its contents match too, so a client that reuses a number for
//! another batch loses nothing.

use std::collections::VecDeque;

use corelog::format::checksum::xxh3;

use crate::wire::operation::Operation;

/// Applied requests that are remembered. Clients have one in flight.
const KEPT: usize = 32;
/// Enough of a body to include the checksum of its batch, which covers the rest.
const PREFIX_BYTES: usize = 1024;

/// A request's number and a hash of its contents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Write(u64, u64);

impl Write {
    pub(crate) fn new(number: u64, operation: Operation, body: &[u8]) -> Write {
        Write(number, xxh3(&body[..body.len().min(PREFIX_BYTES)]) ^ operation as u64)
    }
}

/// The last applied writes of one login.
#[derive(Default)]
pub(crate) struct Repeats(VecDeque<Write>);

impl Repeats {
    pub(crate) fn contains(&self, write: Write) -> bool {
        self.0.contains(&write)
    }

    pub(crate) fn insert(&mut self, write: Write) {
        self.0.truncate(KEPT - 1);
        self.0.push_front(write);
    }
}
