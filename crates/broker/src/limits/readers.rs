//! Which consumers read only batches that this run has received.
//!
//! The engine returns a batch of any length, and a poll cannot ask for that length first. The broker knows
//! the longest batch that it has received, but must assume the worst of older ones.

use std::cell::RefCell;
use std::collections::HashMap;

use corelog::consumers::ConsumerKey;
use corelog::format::PollingKind;
use corelog::{PartitionId, Records};

use crate::wire::command::PollMessages;

/// Entries per shard; the table starts over beyond that.
const READERS_MAX: usize = 1 << 14;

/// A session's number, and the partition and consumer that it polls.
pub(crate) type Reader = (u64, PartitionId, ConsumerKey);

/// The positions of one shard's readers.
#[derive(Default)]
pub(crate) struct Readers(RefCell<HashMap<Reader, Position>>);

struct Position {
    /// The end of the log at the reader's first poll.
    new_from: u64,
    /// The end at its last poll.
    end: u64,
    /// Where a `Next` poll starts, unless the stored offset was changed.
    next: u64,
}

impl Readers {
    /// True if `poll` starts after all messages that the reader's first poll could see.
    pub(crate) fn has_caught_up(&self, reader: Reader, poll: &PollMessages<'_>) -> bool {
        self.0.borrow().get(&reader).is_some_and(|position| {
            let start = match poll.strategy.kind {
                PollingKind::Offset => poll.strategy.value,
                PollingKind::Next => position.next,
                PollingKind::Last => position.end.saturating_sub(poll.count.into()),
                PollingKind::First | PollingKind::Timestamp => 0,
            };
            start >= position.new_from
        })
    }

    /// Notes the result of `poll`.
    pub(crate) fn record(&self, reader: Reader, poll: &PollMessages<'_>, records: &Records) {
        let (mut readers, end) = (self.0.borrow_mut(), records.end_offset());
        if readers.len() >= READERS_MAX {
            readers.clear();
        }
        let position = readers.entry(reader).or_insert(Position { new_from: end, end, next: 0 });
        // A purge moves the end back.
        (position.new_from, position.end) = (position.new_from.min(end), end);
        if poll.strategy.kind == PollingKind::Next {
            let uncommitted = records.first_offset().filter(|_| !poll.auto_commit);
            position.next = uncommitted.unwrap_or(records.next_offset());
        }
    }
}
