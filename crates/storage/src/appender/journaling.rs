//! The appender with a journal: which way a batch goes, and the drain of the backlog into the tail.
//!
//! The marks `appended`, `written` and `durable` describe the segment. The watermarks describe the log,
//! which continues in the backlog.
//!
//! | switch | when | how |
//! | --- | --- | --- |
//! | to the segment | 64 KiB arrive at once, or the journal declines | the backlog is copied first |
//! | to the journal | a second without such a burst, and the journal accepts | the segment is synced first |

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, JOURNAL_BATCH_BYTES};
use corelog_io::{Disk, prefetch};

use super::waiting::{Pending, Waiter, Waiting};
use super::{Action, Appender, Current, Lent, Step};
use crate::batch::{Ack, Appended};
use crate::canary::{self, Canary};
use crate::error::AppendError;
use crate::journal::backlog::{Backlog, Entry};
use crate::journal::{Offer, Stamped, Urgency};
use crate::resources::tail_cache::BatchPlace;
use crate::signal::Promise;

/// Batches that arrive within this many microseconds count as one burst.
const BURST_US: u64 = 5_000;
/// After a burst that fills a write, batches go to the segment for this many microseconds.
const HOT_US: u64 = 1_000_000;
/// From this mean batch length on, a write of its own costs less than writing it twice and syncing it,
/// unless it has to be durable anyway.
const GAINS_BELOW: usize = 8 << 10;

/// What an appender keeps for its journal.
pub(super) struct Journaling<A> {
    backlog: Rc<RefCell<Backlog>>,
    /// The offset after the last journaled batch, and that batch's timestamp.
    end: u64,
    last_timestamp: u64,
    /// Bytes of the backlog that are not in the tail yet.
    pub(super) uncopied: usize,
    /// The backlog is copied up to this offset.
    drain_to: u64,
    /// Who waits for journaled batches.
    pub(super) waiting: Waiting<A>,
    /// The backlog is being replayed: no batch may follow it into the journal.
    is_replay: bool,
    /// Why the last drain failed. Appends then go to the segment, so each retries it.
    failure: Option<AppendError>,
    /// The next batch waits for room in the journal.
    pub(super) awaits_room: bool,
    /// The next batch waits until the segment is durable.
    pub(super) awaits_sync: bool,
    /// A drain was asked for, so that the journal can be used again.
    wants_drain: bool,
    period: u64,
    /// Moving average of recent batch lengths.
    mean_bytes: usize,
    burst_bytes: usize,
    burst_us: u64,
    hot_us: Option<u64>,
}

impl<A> Journaling<A> {
    /// Notes an arriving batch.
    pub(super) fn came(&mut self, len: usize, now_us: u64) {
        if now_us.abs_diff(self.burst_us) >= BURST_US {
            (self.burst_us, self.burst_bytes) = (now_us, 0);
        }
        self.burst_bytes += len;
        let before = if self.mean_bytes == 0 { len } else { self.mean_bytes };
        self.mean_bytes = (7 * before + len.min(JOURNAL_BATCH_BYTES)) / 8;
        if self.burst_bytes >= JOURNAL_BATCH_BYTES {
            self.hot_us = Some(now_us);
        }
    }
}

/// Where the front of the queue goes.
pub(super) enum Route<S> {
    /// To the segment, after the backlog.
    Direct,
    /// Nowhere yet.
    Wait,
    Taken(Step<S>),
}

impl<D: Disk, A> Appender<D, A> {
    /// Lets this new appender use a journal. `replay` continues its log; a replay that is not settled
    /// may be empty.
    pub(crate) fn use_journal(&mut self, replay: Option<Vec<Entry>>) {
        let is_replay = replay.is_some();
        let entries = replay.unwrap_or_default();
        let last_timestamp = entries.last().map_or(0, |entry| entry.base_timestamp);
        let backlog = Backlog::new(entries);
        let (end, uncopied) = (backlog.end_offset(), backlog.bytes());
        if end > 0 {
            self.watermarks.set_appended(end);
            self.watermarks.set_written(end);
        }
        self.journaling = Some(Box::new(Journaling {
            backlog: Rc::new(RefCell::new(backlog)),
            end,
            last_timestamp,
            uncopied,
            drain_to: 0,
            waiting: Waiting::new(),
            is_replay,
            failure: None,
            awaits_room: false,
            awaits_sync: false,
            wants_drain: false,
            period: 0,
            mean_bytes: 0,
            burst_bytes: 0,
            burst_us: 0,
            hot_us: None,
        }));
    }

    /// Notes the arrival of a batch, before it is pushed.
    pub(crate) fn expect(&mut self, len: usize, now_us: u64) {
        self.journaling.iter_mut().for_each(|journaling| journaling.came(len, now_us));
        if self.pending.capacity() == 0 {
            // A queue that is shed after each batch needs room for one.
            self.pending.reserve_exact(1);
        }
    }

    pub(crate) fn prefetch_journaling(&self) {
        let Some(journaling) = &self.journaling else { return };
        prefetch(&raw const **journaling);
        prefetch(Rc::as_ptr(&journaling.backlog));
        journaling.waiting.prefetch();
        journaling.backlog.borrow().prefetch_end();
    }

    /// True if no request is queued and the partition is not closing.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && !self.closing
    }

    pub(crate) fn backlog(&self) -> Option<&Rc<RefCell<Backlog>>> {
        self.journaling.as_ref().map(|journaling| &journaling.backlog)
    }

    /// Frees the empty queues of a partition that uses the journal. With many partitions, memory that
    /// was just freed is in the CPU's cache and their own is not.
    pub(crate) fn shed_queues(&mut self) {
        if self.ends_in_journal() && self.pending.is_empty() && self.ready.is_empty() {
            self.pending.shrink_to_fit();
            self.ready.shrink_to_fit();
        }
    }

    /// Bytes of the log that are only in the backlog.
    pub(crate) fn uncopied(&self) -> usize {
        self.journaling.as_ref().map_or(0, |journaling| journaling.uncopied)
    }

    /// True if the log's last batch went to the journal.
    pub(crate) fn ends_in_journal(&self) -> bool {
        let end = self.watermarks.appended();
        self.journaling.as_ref().is_some_and(|j| j.end == end && end > 0 && !j.is_replay)
    }

    /// The timestamp of the log's last batch.
    pub(crate) fn last_timestamp(&self) -> u64 {
        let journaled = self.journaling.as_ref().map_or(0, |journaling| journaling.last_timestamp);
        self.appended.last_timestamp.max(journaled)
    }

    /// Why the backlog is not drained.
    pub(crate) fn drain_failure(&self) -> Option<&AppendError> {
        self.journaling.as_ref()?.failure.as_ref()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.journaling.as_ref().is_some_and(|j| j.drain_to > self.appended.next_offset)
    }

    /// Gives the front of the queue to the journal, if it is to go there.
    pub(super) fn route(&mut self, lent: &Lent<'_, D>) -> Route<D::Bytes> {
        let (log_end, ends_in_journal) = (self.watermarks.appended(), self.ends_in_journal());
        let may_journal = self.journaling.is_some() && self.may_journal_front(lent.visible);
        let Some(journaling) = &mut self.journaling else { return Route::Direct };
        journaling.awaits_sync = false;
        match self.pending.front() {
            None => return Route::Direct,
            Some(Pending::Close) if journaling.failure.is_some() => return Route::Direct,
            Some(Pending::Close) => {}
            Some(&Pending::Flush { ack, .. }) => {
                let ack = if self.config.enforce_fsync { Ack::Durable } else { ack };
                let is_reached = log_end <= self.watermarks.at(ack);
                if is_reached || ends_in_journal {
                    let Some(Pending::Flush { promise, .. }) = self.pending.pop_front() else {
                        panic!("the front of the queue was a flush");
                    };
                    if is_reached {
                        self.ready.push_back(Waiter::Flush(promise).fine());
                        return Route::Taken(Step::Moved);
                    }
                    journaling.waiting.push(ack, log_end, Waiter::Flush(promise));
                    return Route::Taken(Step::Do(Action::Hurry(ack)));
                }
            }
            Some(Pending::Append { .. }) if journaling.awaits_room && !self.closing => {
                return Route::Wait;
            }
            Some(Pending::Append { batch, ack, .. }) => {
                // The margin keeps a partition near the limit from switching back and forth.
                let gains_below = GAINS_BELOW + if ends_in_journal { GAINS_BELOW / 4 } else { 0 };
                let gains = journaling.mean_bytes < gains_below
                    || self.config.enforce_fsync
                    || *ack == Ack::Durable;
                let now_us = (lent.now_us)();
                let is_hot = journaling.hot_us.is_some_and(|at| now_us.abs_diff(at) < HOT_US);
                let is_held_up = journaling.is_replay || journaling.failure.is_some();
                let is_small = batch.len() < JOURNAL_BATCH_BYTES && may_journal;
                let offer = match is_small && !(is_hot || is_held_up || self.closing) {
                    true => (lent.offer)(now_us, gains, &mut journaling.period),
                    false => Offer::Decline,
                };
                let is_anchored = ends_in_journal
                    || self.durable.next_offset == log_end
                    || canary::is(Canary::UnanchoredJournal);
                match offer {
                    Offer::Decline => {}
                    // A backlog has no gap, so the one from before the segment's batches goes first.
                    _ if !ends_in_journal && journaling.backlog.borrow().first().is_some() => {
                        if !std::mem::replace(&mut journaling.wants_drain, true) {
                            return Route::Taken(Step::Do(Action::Drain));
                        }
                    }
                    _ if !is_anchored => {
                        journaling.awaits_sync = true;
                        return Route::Wait;
                    }
                    Offer::Wait => {
                        journaling.awaits_room = true;
                        return Route::Taken(Step::Do(Action::AwaitJournal));
                    }
                    Offer::Take => {
                        let count = batch.message_count();
                        let kept_us = batch.kept_header().map(|header| header.base_timestamp);
                        return match self.journal(lent, count, now_us, kept_us) {
                            Step::Blocked => Route::Wait,
                            step => Route::Taken(step),
                        };
                    }
                }
            }
        }
        journaling.drain_to = journaling.end;
        Route::Direct
    }

    /// False for a stamped batch that is refused, or is hidden: a replay would undo its truncation.
    fn may_journal_front(&self, visible: u64) -> bool {
        let Some(Pending::Append { batch, .. }) = self.pending.front() else { return true };
        batch.kept_header().is_none_or(|header| {
            self.continues(header, self.watermarks.appended()).is_ok()
                && header.end_offset().is_some_and(|end| end <= visible)
        })
    }

    /// Stamps the batch at the front of the queue for the journal. `kept_us` is the timestamp of one
    /// that is already stamped.
    fn journal(
        &mut self,
        lent: &Lent<'_, D>,
        count: u32,
        now_us: u64,
        kept_us: Option<u64>,
    ) -> Step<D::Bytes> {
        let base_offset = self.watermarks.appended();
        let Some(end) = base_offset.checked_add(count.into()) else {
            self.refuse_front(AppendError::OffsetsExhausted { next_offset: base_offset });
            return Step::Moved;
        };
        let base_timestamp = kept_us.unwrap_or_else(|| now_us.max(self.earliest_timestamp()));
        if kept_us.is_none() && base_timestamp > lent.ceiling_us {
            return self.retry_later();
        }
        let Some(Pending::Append { batch, ack, answer }) = self.pending.pop_front() else {
            panic!("the front of the queue was an append");
        };
        self.pending_bytes -= batch.len();
        let (header, bytes) = batch.stamp_fields(self.partition_id, base_offset, base_timestamp);
        self.watermarks.set_appended(end);
        self.count(count, bytes.len() as u64);
        let ack = self.raise(ack);
        let journaling = self.journaling.as_mut().expect("it was routed to the journal");
        (journaling.end, journaling.last_timestamp) = (end, base_timestamp);
        journaling.uncopied += bytes.len();
        let appended = Appended { base_offset, base_timestamp, message_count: count };
        match ack {
            Ack::Appended => self.ready.push_back(Waiter::Append(answer, appended).fine()),
            _ => journaling.waiting.push(ack, end, Waiter::Append(answer, appended)),
        }
        let unwritten = end - self.watermarks.written();
        let is_due = unwritten >= self.config.messages_required_to_save.into();
        let urgency = Urgency {
            ack: if is_due { ack.max(Ack::Written) } else { ack },
            flush_after: self.config.flush_after,
            flush_bytes: self.config.size_of_messages_required_to_save,
        };
        let entry = Entry {
            bytes,
            base_offset,
            base_timestamp,
            message_count: count,
            position: 0,
            may_be_torn: false,
        };
        Step::Do(Action::Journal(Stamped { header, entry }, urgency))
    }

    /// The batch that the drain copies next.
    pub(super) fn next_to_drain(&self) -> Option<(BatchPlace, Bytes)> {
        let journaling = self.journaling.as_ref().filter(|_| self.is_draining())?;
        let backlog = journaling.backlog.borrow();
        let entry = backlog.after(self.appended.next_offset).next()?;
        let Entry { base_offset, base_timestamp, message_count, .. } = *entry;
        let (position, len) = (self.tail.end(), entry.bytes.len() as u64);
        let place = BatchPlace { base_offset, base_timestamp, message_count, position, len };
        Some((place, entry.bytes.clone()))
    }

    /// Begins to copy the next batch of the backlog; `None` if no drain is under way.
    pub(super) fn drain(&mut self, lent: &Lent<'_, D>) -> Option<Step<D::Bytes>> {
        let (place, bytes) = self.next_to_drain()?;
        if !lent.has_file {
            return Some(self.open_file().map_or(Step::Blocked, Step::Do));
        }
        if let Some(step) = self.make_room(place.len) {
            return Some(step);
        }
        assert_eq!(place.base_offset, self.appended.next_offset, "the backlog continues the log");
        let header = *bytes.first_chunk::<BATCH_HEADER_LEN>().expect("a batch has a header");
        debug_assert!(BatchHeader::parse(&header).is_ok());
        self.current = Some(Current { header, bytes, copied: 0, place, waiter: None });
        Some(Step::Moved)
    }

    /// Keeps `promise` when everything that is stamped now is durable in the segment.
    pub(crate) fn begin_drain(&mut self, promise: Promise<Result<(), AppendError>>) {
        let (waiter, end) = (Waiter::Flush(promise), self.watermarks.appended());
        if let Some(error) = self.refusal() {
            return self.ready.push_back(waiter.failed(error));
        }
        if end <= self.durable.next_offset {
            return self.ready.push_back(waiter.fine());
        }
        self.journaling.iter_mut().for_each(|journaling| journaling.drain_to = journaling.end);
        self.waiting.push(Ack::Durable, end, waiter);
    }

    /// Ends the drain that is under way, and refuses what waits for it.
    pub(super) fn abort_drain(&mut self, error: AppendError) {
        let Some(journaling) = &mut self.journaling else { return };
        (journaling.drain_to, journaling.failure) = (0, Some(error.clone()));
        self.waiting.refuse_above(self.appended.next_offset, &error, &mut self.ready);
        if !matches!(self.pending.front(), Some(Pending::Close)) {
            self.refuse_front(error);
        }
    }

    /// True if a close may go ahead: the backlog is copied or stays in the journal, and nobody waits.
    pub(super) fn is_backlog_settled(&self) -> bool {
        self.journaling.as_ref().is_none_or(|j| {
            let is_given_up = j.failure.is_some() && !self.is_draining();
            (j.waiting.is_empty() && (j.uncopied == 0 || is_given_up)) || self.fault.is_some()
        })
    }

    /// The next close tries once more to drain.
    pub(super) fn forget_failure(&mut self) {
        self.journaling.iter_mut().for_each(|journaling| journaling.failure = None);
    }

    /// The journal has brought the batches below `end` to `level`. True if that is news.
    pub(crate) fn journal_reached(&mut self, level: Ack, end: u64) -> bool {
        let is_news = end > self.watermarks.at(level);
        self.watermarks.raise(Ack::Written, end);
        self.watermarks.raise(level, end);
        self.answer();
        is_news
    }

    pub(crate) fn journal_admitted(&mut self) {
        self.journaling.iter_mut().for_each(|journaling| journaling.awaits_room = false);
    }

    /// The stored mark has reached `next_offset`, and the journal has released what is below.
    pub(crate) fn mark_stored(&mut self, next_offset: u64, is_replayed: bool) {
        let Some(journaling) = &mut self.journaling else { return };
        journaling.wants_drain = false;
        if journaling.is_replay {
            journaling.backlog.borrow_mut().release(next_offset);
            journaling.is_replay = !is_replayed;
        }
        if journaling.uncopied == 0 {
            journaling.failure = None;
        }
    }
}
