//! Which way a batch goes, to the segment or to the journal, and its stamping for the journal.
//!
//! | switch | when | how |
//! | --- | --- | --- |
//! | to the segment | 64 KiB arrive at once, or the journal declines | the backlog is copied first |
//! | to the journal | a second without such a burst, and the journal accepts | the segment is synced first |

use corelog_format::JOURNAL_BATCH_BYTES;
use corelog_io::Disk;

use super::states::Mode;
use super::waiting::{Pending, Ready, Waiter};
use super::{Action, Appender, Lent, Step};
use crate::batch::{Ack, AdmittedBatch, Appended};
use crate::canary::{self, Canary};
use crate::config::LogConfig;
use crate::error::AppendError;
use crate::journal::backlog::Entry;
use crate::journal::{Arrival, Offer, Stamped, Urgency};
use crate::watermarks::Watermarks;

/// Batches that arrive within this many microseconds count as one burst.
const BURST_US: u64 = 5_000;
/// After a burst that fills a write, batches go to the segment for this many microseconds.
const HOT_US: u64 = 1_000_000;
/// From this mean batch length on, a write of its own costs less than writing it twice and syncing it,
/// unless it has to be durable anyway. It doubles for awaited writes, which cannot gather further batches.
const GAINS_BELOW: usize = 8 << 10;

/// How a partition's batches have been arriving.
#[derive(Default)]
pub(super) struct Traffic {
    /// Belongs to the journal's count of active partitions.
    period: u64,
    burst_us: u64,
    hot_us: Option<u64>,
    burst_bytes: usize,
    /// Moving average of recent batch lengths.
    mean_bytes: usize,
}

impl Traffic {
    fn came(&mut self, len: usize, now_us: u64) {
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

    fn is_hot(&self, now_us: u64) -> bool {
        self.hot_us.is_some_and(|at| now_us.abs_diff(at) < HOT_US)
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

/// A batch for the journal, and its answer if that need not wait.
pub(crate) type Journaled<A> = (Stamped, Urgency, Option<Ready<A>>);

impl<D: Disk, A> Appender<D, A> {
    /// Notes the arrival of a batch. True if the journal takes it without the queue: then
    /// [`Appender::stamp_for_journal`] must follow, and otherwise [`Appender::push`].
    pub(crate) fn arrive(
        &mut self,
        (batch, ack): (&AdmittedBatch, Ack),
        (now_us, ceiling_us): (u64, u64),
        offer: impl FnOnce(u64, bool, &mut u64) -> Offer,
    ) -> bool {
        let earliest_us = self.earliest_timestamp();
        let Some(journaling) = &mut self.journaling else { return false };
        journaling.traffic.came(batch.len(), now_us);
        let is_plain = journaling.mode == Mode::FastPath
            && batch.kept_header().is_none()
            && batch.allows_offset(journaling.end)
            && earliest_us.max(now_us) <= ceiling_us
            && journaling.end.checked_add(batch.message_count().into()).is_some();
        if is_plain && self.offer(batch.len(), ack, now_us, offer) == Offer::Take {
            return true;
        }
        if self.pending.capacity() == 0 {
            // A queue that is shed after each batch needs room for one.
            self.pending.reserve_exact(1);
        }
        false
    }

    /// A batch as the journal counts it, unless it would bypass the journal anyway.
    pub(crate) fn arrival(&self, bytes: usize, ack: Ack, now_us: u64) -> Option<Arrival> {
        let is_small =
            bytes < JOURNAL_BATCH_BYTES && !self.journaling.as_ref()?.traffic.is_hot(now_us);
        let flush_after = (self.raise(ack) == Ack::Appended).then_some(self.config.flush_after);
        is_small.then(|| Arrival {
            now_us,
            bytes,
            flush_after,
            follows_journaled: self.ends_in_journal(),
        })
    }

    /// Sends the next second's batches to the segment.
    pub(crate) fn bypass_journal(&mut self, now_us: u64) {
        self.journaling().traffic.hot_us = Some(now_us);
    }

    /// Offers a batch of `len` bytes to the journal, unless it is better off in the segment.
    fn offer(
        &mut self,
        len: usize,
        ack: Ack,
        now_us: u64,
        offer: impl FnOnce(u64, bool, &mut u64) -> Offer,
    ) -> Offer {
        let limit = if ack == Ack::Written { 2 * GAINS_BELOW } else { GAINS_BELOW };
        // The margin keeps a partition near the limit from switching back and forth.
        let gains_below = limit + if self.ends_in_journal() { limit / 4 } else { 0 };
        let is_durable = self.raise(ack) == Ack::Durable;
        match self.journaling.as_mut().map(|journaling| &mut journaling.traffic) {
            Some(traffic) if len < JOURNAL_BATCH_BYTES && !traffic.is_hot(now_us) => {
                offer(now_us, traffic.mean_bytes < gains_below || is_durable, &mut traffic.period)
            }
            _ => Offer::Decline,
        }
    }

    /// Gives the front of the queue to the journal, if it is to go there.
    pub(super) fn route(&mut self, lent: &Lent<'_, D>) -> Route<D::Bytes> {
        let Some(journaling) = &mut self.journaling else { return Route::Direct };
        journaling.mode.leave(Mode::AwaitsSync);
        let route = match self.pending.front() {
            None => {
                if journaling.mode == Mode::Queued && self.may_skip_queue() {
                    self.journaling().mode.change(Mode::FastPath);
                }
                return Route::Direct;
            }
            Some(Pending::Close) if journaling.failure.is_some() => return Route::Direct,
            Some(Pending::Close) => Route::Direct,
            Some(&Pending::Flush { ack, .. }) => self.route_flush(self.raise(ack)),
            Some(Pending::Append { .. })
                if journaling.mode == Mode::AwaitsRoom && self.lifecycle.is_open() =>
            {
                Route::Wait
            }
            Some(Pending::Append { batch, ack, .. }) => self.route_append(lent, batch.len(), *ack),
        };
        if let (Route::Direct, Some(journaling)) = (&route, &mut self.journaling) {
            journaling.drain_to = journaling.end;
        }
        route
    }

    fn route_flush(&mut self, ack: Ack) -> Route<D::Bytes> {
        self.watermarks = self.watermarks();
        // Earlier requests are answered first.
        self.ready_journaled();
        let end = self.watermarks.appended();
        let is_reached = end <= self.watermarks.at(ack);
        if !is_reached && !self.ends_in_journal() {
            return Route::Direct;
        }
        let Some(Pending::Flush { waiter, .. }) = self.pending.pop_front() else {
            panic!("the front of the queue was a flush");
        };
        if is_reached {
            self.ready.push_back(waiter.fine());
            return Route::Taken(Step::Moved);
        }
        self.journaling().waiting.push(ack, end, waiter);
        Route::Taken(Step::Do(Action::FlushJournal(ack, end)))
    }

    fn route_append(&mut self, lent: &Lent<'_, D>, len: usize, ack: Ack) -> Route<D::Bytes> {
        let is_held_up = self.is_in(Mode::Replay) || self.drain_failure().is_some();
        if is_held_up || !self.lifecycle.is_open() || !self.may_journal_front(lent.visible) {
            return Route::Direct;
        }
        let (now_us, ends_in_journal) = ((lent.now_us)(), self.ends_in_journal());
        let is_anchored = ends_in_journal
            || self.durable.next_offset == self.watermarks.appended()
            || canary::is(Canary::UnanchoredJournal);
        let offer = self.offer(len, ack, now_us, lent.offer);
        let journaling = self.journaling();
        match offer {
            Offer::Decline => Route::Direct,
            // A backlog has no gap, so the one from before the segment's batches goes first.
            _ if !ends_in_journal && journaling.backlog.borrow().first().is_some() => {
                match std::mem::replace(&mut journaling.wants_drain, true) {
                    true => Route::Direct,
                    false => Route::Taken(Step::Do(Action::Drain)),
                }
            }
            _ if !is_anchored => {
                journaling.mode.change(Mode::AwaitsSync);
                Route::Wait
            }
            Offer::Wait => {
                journaling.mode.change(Mode::AwaitsRoom);
                Route::Taken(Step::Do(Action::AwaitJournal))
            }
            Offer::Take => match self.journal_front(now_us, lent.ceiling_us) {
                Step::Blocked => Route::Wait,
                step => Route::Taken(step),
            },
        }
    }

    /// False for a stamped batch that is refused, or is hidden: a replay would undo its truncation.
    fn may_journal_front(&self, visible: u64) -> bool {
        let Some(Pending::Append { batch, .. }) = self.pending.front() else { return true };
        batch.kept_header().is_none_or(|header| {
            self.continues(header, self.watermarks.appended()).is_ok()
                && header.end_offset().is_some_and(|end| end <= visible)
        })
    }

    /// Stamps the batch at the front of the queue for the journal, if there is an offset and a time for it.
    fn journal_front(&mut self, now_us: u64, ceiling_us: u64) -> Step<D::Bytes> {
        let Some(Pending::Append { batch, .. }) = self.pending.front() else {
            panic!("the front of the queue was an append");
        };
        let next_offset = self.watermarks.appended();
        if next_offset.checked_add(batch.message_count().into()).is_none() {
            self.refuse_front(AppendError::OffsetsExhausted { next_offset });
            return Step::Moved;
        }
        if batch.kept_header().is_none() && now_us.max(self.earliest_timestamp()) > ceiling_us {
            return self.retry_later();
        }
        let Some(Pending::Append { batch, ack, answer }) = self.pending.pop_front() else {
            panic!("the front of the queue was an append");
        };
        self.pending_bytes -= batch.len();
        let (stamped, urgency, ready) = self.stamp_for_journal(batch, ack, answer, now_us);
        self.ready.extend(ready);
        Step::Do(Action::Journal(stamped, urgency))
    }

    /// Adds a batch that the journal has accepted to the log.
    pub(crate) fn stamp_for_journal(
        &mut self,
        batch: AdmittedBatch,
        ack: Ack,
        answer: A,
        now_us: u64,
    ) -> Journaled<A> {
        let kept_us = batch.kept_header().map(|header| header.base_timestamp);
        let base_timestamp = kept_us.unwrap_or(now_us.max(self.earliest_timestamp()));
        let (base_offset, message_count) = (self.watermarks.appended(), batch.message_count());
        let end = base_offset + u64::from(message_count);
        let (_, header, bytes) = batch.stamp(self.partition_id, base_offset, base_timestamp);
        let is_due = |marks: Watermarks, config: &LogConfig| {
            end - marks.written() >= config.messages_required_to_save.into()
        };
        if is_due(self.watermarks, &self.config) {
            self.watermarks = self.watermarks();
        }
        self.watermarks.set_appended(end);
        self.count(message_count, bytes.len() as u64);
        let awaited = self.raise(ack);
        let urgency = Urgency {
            ack: if is_due(self.watermarks, &self.config) {
                awaited.max(Ack::Written)
            } else {
                awaited
            },
            flush_after: self.config.flush_after,
            flush_bytes: self.config.size_of_messages_required_to_save,
        };
        let journaling = self.journaling();
        (journaling.end, journaling.last_timestamp) = (end, base_timestamp);
        journaling.uncopied += bytes.len();
        journaling.is_used = true;
        let waiter =
            Waiter::Append(answer, Appended { base_offset, base_timestamp, message_count });
        let ready = match awaited {
            Ack::Appended => Some(waiter.fine()),
            _ => {
                journaling.waiting.push(awaited, end, waiter);
                None
            }
        };
        let entry = Entry {
            bytes,
            base_offset,
            base_timestamp,
            message_count,
            position: 0,
            may_be_torn: false,
            may_follow_loss: false,
        };
        (Stamped { header, entry, awaited }, urgency, ready)
    }
}
