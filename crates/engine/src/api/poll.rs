//! The parameters of a poll.

use std::time::Duration;

use corelog_storage::{ConsumerKey, From as Start, PollQuery};

/// The default size limit of a poll, in bytes.
pub(crate) const DEFAULT_MAX_BYTES: usize = 1 << 20;

/// The parameters of a poll: its start position and its limits.
///
/// If messages are available, a poll returns at least one batch, even if that exceeds the byte
/// limit. A partially selected batch is returned with a new header.
///
/// ```
/// # use corelog::Poll;
/// let next = Poll::offset(17).max_messages(100).max_bytes(64 << 10);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "a Poll does nothing until it is passed to `Client::poll`"]
pub struct Poll {
    query: PollQuery,
}

impl Poll {
    fn new(from: Start) -> Poll {
        Poll { query: PollQuery::new(from, u32::MAX, DEFAULT_MAX_BYTES) }
    }

    /// Starts at `offset`, or at the first retained message if that offset was deleted. At or
    /// beyond the end of the log, the result is empty.
    pub fn offset(offset: u64) -> Poll {
        Poll::new(Start::Offset(offset))
    }

    /// Starts at the first batch appended at or after `us`, in microseconds since the Unix epoch.
    pub fn timestamp(us: u64) -> Poll {
        Poll::new(Start::Timestamp(us))
    }

    /// Starts at the first retained message.
    pub fn first() -> Poll {
        Poll::new(Start::First)
    }

    /// Starts this many messages before the end that the log has when the poll arrives.
    pub fn last(messages: u32) -> Poll {
        Poll::new(Start::Last(messages))
    }

    /// Starts after the stored offset of `who`, or at the first retained message if there is none.
    /// It does not advance the stored offset unless [`Poll::auto_commit`] is set.
    pub fn next(who: ConsumerKey) -> Poll {
        Poll::new(Start::Next(who))
    }

    /// Stores the offset of the last returned message for `who`, unless a higher one is stored. The
    /// offset becomes durable within a second; the poll does not wait for that. If the offset
    /// cannot be stored, as for one consumer too many, the poll fails.
    pub fn auto_commit(mut self, who: ConsumerKey) -> Poll {
        self.query.commit = Some(who);
        self
    }

    /// Like [`Poll::auto_commit`], for a server that forwards the messages. The commit is undone
    /// unless the server confirms it; see
    /// [`Records::take_provisional_commit`](crate::Records::take_provisional_commit).
    pub fn commit_provisionally(mut self, who: ConsumerKey) -> Poll {
        self.query.is_commit_provisional = true;
        self.auto_commit(who)
    }

    /// If no messages are available, waits up to `wait` and completes as soon as some arrive. On a
    /// timeout the result is empty. Long polls have [a limit of their own](crate::Limits::polls_in_flight).
    /// Default: no wait.
    pub fn max_wait(mut self, wait: Duration) -> Poll {
        self.query.max_wait = wait.min(crate::limits::FOREVER);
        self
    }

    /// Returns the query with every consumer key in it replaced by `who`, the key of the polling
    /// group.
    pub(crate) fn into_query_for_consumer(mut self, who: ConsumerKey) -> PollQuery {
        if let Start::Next(named) = &mut self.query.from {
            *named = who;
        }
        self.query.commit = self.query.commit.map(|_| who);
        self.query
    }

    /// Limits the size of the result, including headers. `Limits::poll_bytes` also applies. The
    /// first batch may exceed both. Default 1 MiB.
    pub fn max_bytes(mut self, bytes: usize) -> Poll {
        self.query.max_bytes = bytes;
        self
    }

    /// Limits the number of messages. Default: no limit.
    pub fn max_messages(mut self, messages: u32) -> Poll {
        self.query.max_messages = messages;
        self
    }
}

impl From<Poll> for PollQuery {
    fn from(poll: Poll) -> PollQuery {
        poll.query
    }
}
