//! Reads a tail's range from its end. Polls only go forwards, so it fetches one chunk of offsets
//! after another, each before the previous one, and returns each chunk in reverse.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Context, Poll, ready};

use corelog_format::FRAME_HEADER_LEN;
use corelog_shard::{PollError, Record};
use corelog_storage::From as Start;
use corelog_storage::PollError::{Corrupt, Unreadable};

use super::fetch_budget::{FetchShare, GROWTH};
use super::{Tail, TailError};

pub(super) struct Backwards {
    share: FetchShare,
    /// The offsets that are not in a complete chunk yet. `None` until their start is known.
    unread: Option<Range<u64>>,
    /// The chunk that is being fetched. It ends where `unread` does.
    fetch: Option<Fetch>,
    /// The messages of the last complete chunk that have yet to be returned.
    fetched: VecDeque<Record>,
    /// Overrides the number of offsets in the next chunk.
    next_len: Option<u64>,
    /// The offsets that were deleted meanwhile. They are reported after the others.
    missed: Option<Range<u64>>,
}

struct Fetch {
    start: u64,
    records: VecDeque<Record>,
    bytes: usize,
    bytes_max: usize,
}

impl Backwards {
    pub(super) fn new(share: FetchShare) -> Backwards {
        let fetched = VecDeque::new();
        Backwards { share, unread: None, fetch: None, fetched, next_len: None, missed: None }
    }

    pub(super) fn next_fetched(&mut self) -> Option<Record> {
        self.fetched.pop_back()
    }

    /// Call this only when the fetched messages have been taken.
    pub(super) fn release_memory(&mut self) {
        self.fetched.shrink_to_fit();
        self.share.release();
    }

    pub(super) fn put_back(&mut self, record: Record) {
        self.fetched.push_back(record);
    }

    /// The end of the offsets that have yet to be returned, once reading has begun.
    pub(super) fn position(&self) -> Option<u64> {
        let fetched_end = self.fetched.back().map(|record| record.offset() + 1);
        fetched_end.or(self.unread.as_ref().map(|unread| unread.end))
    }

    pub(super) fn poll_next(
        &mut self,
        tail: &mut Tail,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Record>, TailError>> {
        while self.fetched.is_empty() {
            let Some(unread) = &mut self.unread else {
                self.unread = Some(ready!(poll_start(tail, cx))?..tail.stop_offset());
                continue;
            };
            let Some(fetch) = &mut self.fetch else {
                if unread.is_empty() {
                    self.share.release();
                    let overtaken =
                        |missed| TailError::Overtaken { partition: tail.partition, missed };
                    return Poll::Ready(self.missed.take().map(overtaken).map_or(Ok(None), Err));
                }
                let limit = self.share.begin_fetch();
                let len = self.next_len.take().unwrap_or(limit.messages.into());
                let start = unread.start.max(unread.end.saturating_sub(len));
                tail.seek(start..unread.end);
                let records = VecDeque::new();
                self.fetch = Some(Fetch { start, records, bytes: 0, bytes_max: limit.bytes });
                continue;
            };
            let len = unread.end - fetch.start;
            match ready!(tail.poll_forwards(cx)) {
                Ok(Some(record)) => {
                    fetch.push(record);
                    continue;
                }
                Ok(None) => {
                    // An accepted loss may span any number of offsets.
                    self.next_len =
                        fetch.records.is_empty().then(|| len.saturating_mul(GROWTH as u64));
                    self.share.end_fetch(fetch.bytes, fetch.records.len(), true);
                    self.fetched = std::mem::take(&mut fetch.records);
                    unread.end = fetch.start;
                }
                Err(TailError::Overtaken { missed, .. }) => {
                    self.missed.get_or_insert(unread.clone()).end = missed.end.min(unread.end);
                    unread.start = missed.end;
                }
                // The intact messages after the damage come first.
                Err(TailError::Poll(PollError::Storage(Corrupt { .. } | Unreadable { .. })))
                    if len > 1 =>
                {
                    self.next_len = Some(len / 2)
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
            self.fetch = None;
        }
        Poll::Ready(Ok(self.next_fetched()))
    }
}

impl Fetch {
    /// Adds the next message. If the chunk is larger than expected, its start is left to the next one.
    fn push(&mut self, record: Record) {
        self.bytes += stored_bytes(&record);
        self.records.push_back(record);
        while self.bytes > self.bytes_max && self.records.len() > 1 {
            let oldest = self.records.pop_front().expect("there are several");
            self.bytes -= stored_bytes(&oldest);
            self.start = oldest.offset() + 1;
        }
    }
}

fn stored_bytes(record: &Record) -> usize {
    FRAME_HEADER_LEN + record.payload().len() + record.headers().bytes().len()
}

/// Returns the offset at which `tail` would continue forwards.
fn poll_start(tail: &mut Tail, cx: &mut Context<'_>) -> Poll<Result<u64, TailError>> {
    let next = match (tail.next_buffered().transpose()?, tail.query.from) {
        (None, Start::Offset(offset)) => return Poll::Ready(Ok(offset)),
        (None, _) => ready!(tail.poll_forwards(cx))?,
        (buffered, _) => buffered,
    };
    Poll::Ready(Ok(next.map_or(u64::MAX, |record| record.offset())))
}
