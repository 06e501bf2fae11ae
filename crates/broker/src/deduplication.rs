//! Detects sends and offset writes that a released Iggy SDK retries. No I/O.
//!
//! A request counts as a retry only if its contents match too, so a client that reuses a request
//! number for another batch loses nothing.

use std::collections::VecDeque;

use corelog::internal::format::checksum::xxh3;

use crate::wire::operation::Operation;

/// The number of applied requests that are remembered. Clients have only one request in flight.
const REMEMBERED_WRITES: usize = 32;
/// The length of the batch prefix that is hashed. It includes the batch checksum, which covers the
/// rest.
const HASHED_BATCH_PREFIX_BYTES: usize = 64;

/// A request's number and a hash of its contents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteFingerprint(u64, u64);

impl WriteFingerprint {
    pub(crate) fn new(number: u64, operation: Operation, body: &[u8]) -> WriteFingerprint {
        let len = match (operation, body.first_chunk()) {
            (Operation::SendMessages, Some(metadata)) => {
                4 + u32::from_le_bytes(*metadata) as usize + HASHED_BATCH_PREFIX_BYTES
            }
            _ => body.len(),
        };
        WriteFingerprint(number, xxh3(&body[..body.len().min(len)]) ^ operation as u64)
    }
}

/// The last applied writes of one login.
#[derive(Default)]
pub(crate) struct RecentWrites(VecDeque<WriteFingerprint>);

impl RecentWrites {
    pub(crate) fn contains(&self, write: WriteFingerprint) -> bool {
        self.0.contains(&write)
    }

    pub(crate) fn insert(&mut self, write: WriteFingerprint) {
        self.0.truncate(REMEMBERED_WRITES - 1);
        self.0.push_front(write);
    }
}
