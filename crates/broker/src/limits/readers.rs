//! Which consumers may meet an oversized batch.
//!
//! The engine returns a batch of any length, and a poll cannot ask for that length first.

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

/// Where a poll starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// After all batches that are oversized or of unknown length.
    CaughtUp,
    /// In the backlog.
    Behind,
    /// In the backlog, after a poll that ended early, as it does before an oversized batch.
    CutShort,
}

struct Position {
    /// The number of oversized sends that the partition had accepted before the last poll.
    accepted: u64,
    was_cut_short: bool,
    /// The end of the log at the reader's first poll after those sends.
    new_from: u64,
    /// The end at its last poll.
    end: u64,
    /// Where a `Next` poll starts, unless the stored offset was changed.
    next: u64,
}

/// The offsets and the message count of a poll's result.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    first: Option<u64>,
    next: u64,
    end: u64,
    messages: u32,
}

impl From<&Records> for Extent {
    fn from(records: &Records) -> Extent {
        Extent {
            first: records.first_offset(),
            next: records.next_offset(),
            end: records.end_offset(),
            messages: records.messages(),
        }
    }
}

impl Readers {
    /// Where `poll` starts in a partition that has `accepted` oversized sends.
    pub(crate) fn progress(
        &self,
        reader: Reader,
        poll: &PollMessages<'_>,
        accepted: u64,
    ) -> Progress {
        self.0.borrow().get(&reader).map_or(Progress::Behind, |position| {
            let start = match poll.strategy.kind {
                PollingKind::Offset => poll.strategy.value,
                PollingKind::Next => position.next,
                PollingKind::Last => position.end.saturating_sub(poll.count.into()),
                PollingKind::First | PollingKind::Timestamp => 0,
            };
            if position.accepted == accepted && start >= position.new_from {
                Progress::CaughtUp
            } else if position.was_cut_short {
                Progress::CutShort
            } else {
                Progress::Behind
            }
        })
    }

    /// Notes the result of `poll`. `has_room` says that the reply is far from its size limit.
    pub(crate) fn record(
        &self,
        reader: Reader,
        poll: &PollMessages<'_>,
        extent: Extent,
        accepted: u64,
        has_room: bool,
    ) {
        let (mut readers, end) = (self.0.borrow_mut(), extent.end);
        if readers.len() >= READERS_MAX {
            readers.clear();
        }
        let first = Position { accepted, was_cut_short: false, new_from: end, end, next: 0 };
        let position = readers.entry(reader).or_insert(first);
        if position.accepted != accepted {
            (position.accepted, position.new_from) = (accepted, end);
        }
        position.was_cut_short = has_room && extent.messages < poll.count && extent.next < end;
        // A purge moves the end back.
        (position.new_from, position.end) = (position.new_from.min(end), end);
        if poll.strategy.kind == PollingKind::Next {
            let uncommitted = extent.first.filter(|_| !poll.auto_commit);
            position.next = uncommitted.unwrap_or(extent.next);
        }
    }
}
