//! The drain: the backlog's batches are copied into the tail, and so reach the segment.

use std::rc::Rc;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, BatchHeader};
use corelog_io::Disk;

use super::states::Mode;
use super::waiting::{Pending, Waiter};
use super::{Appender, Current, Lent, Step};
use crate::batch::Ack;
use crate::error::AppendError;
use crate::journal::backlog::Entry;
use crate::resources::tail_cache::BatchPlace;
use crate::signal::Promise;

impl<D: Disk, A> Appender<D, A> {
    /// Why the backlog is not drained.
    pub(crate) fn drain_failure(&self) -> Option<&AppendError> {
        self.journaling.as_ref()?.failure.as_ref()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.journaling.as_ref().is_some_and(|j| j.drain_to > self.appended.next_offset)
    }

    /// Where `entry` goes if it is copied next.
    fn place_of(&self, entry: &Entry) -> BatchPlace {
        let Entry { base_offset, base_timestamp, message_count, .. } = *entry;
        let (position, len) = (self.tail.end(), entry.bytes.len() as u64);
        BatchPlace { base_offset, base_timestamp, message_count, position, len }
    }

    /// The batch that the drain copies next.
    pub(super) fn next_to_drain(&self) -> Option<(BatchPlace, Bytes)> {
        let journaling = self.journaling.as_ref().filter(|_| self.is_draining())?;
        let backlog = journaling.backlog.borrow();
        let entry = backlog.after(self.appended.next_offset).next()?;
        Some((self.place_of(entry), entry.bytes.clone()))
    }

    /// Copies more of the backlog; `None` if no drain is under way.
    pub(super) fn drain(&mut self, lent: &Lent<'_, D>) -> Option<Step<D::Bytes>> {
        if self.is_draining() && !lent.has_file {
            return Some(self.open_file().map_or(Step::Blocked, Step::Do));
        }
        let (place, bytes) = self.next_to_drain()?;
        // To wait for space in the middle of a window would split its write.
        let wanted = match self.tail.is_dirty() {
            true => 0,
            false => self.space.plan_drain(place.position, self.uncopied() as u64),
        };
        if let Some(step) = self.make_room(place.len.max(wanted)) {
            return Some(step);
        }
        assert_eq!(place.base_offset, self.appended.next_offset, "the backlog continues the log");
        if bytes.len() <= self.tail.room() {
            self.copy_whole_batches(lent);
            return Some(Step::Moved);
        }
        let header = *bytes.first_chunk::<BATCH_HEADER_LEN>().expect("a batch has a header");
        debug_assert!(BatchHeader::parse(&header).is_ok());
        self.current = Some(Current { header, bytes, copied: 0, place, waiter: None });
        Some(Step::Moved)
    }

    /// Copies batches as long as the open window and the segment have room for them.
    fn copy_whole_batches(&mut self, lent: &Lent<'_, D>) {
        let backlog = Rc::clone(&self.journaling().backlog);
        let backlog = backlog.borrow();
        let entries = backlog.after(self.appended.next_offset);
        lent.memory
            .borrow_mut()
            .expect_batches(entries.len().min(self.tail.room() / BATCH_HEADER_LEN));
        for entry in entries {
            let place = self.place_of(entry);
            let fits = entry.bytes.len() <= self.tail.room()
                && place.position < self.config.segment_bytes
                && place.end() <= self.space.reserved();
            if !fits || !self.is_draining() {
                break;
            }
            self.tail.copy(&entry.bytes);
            self.placed(lent, place);
        }
        // A window is written as a whole, so only its last batch can end what is written.
        self.ends.push_back(self.appended);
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
        self.end_shortcut();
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

    /// The stored mark has reached `next_offset`, and the journal has released what is below.
    pub(crate) fn mark_stored(&mut self, next_offset: u64, is_replayed: bool) {
        let Some(journaling) = &mut self.journaling else { return };
        journaling.wants_drain = false;
        if journaling.mode == Mode::Replay {
            journaling.backlog.borrow_mut().release(next_offset);
            if is_replayed {
                journaling.mode.change(Mode::Queued);
            }
        }
        if journaling.uncopied == 0 {
            journaling.failure = None;
        }
    }
}
