//! Stamping and copying: a batch gets its offset and time, and its bytes go into the tail.

use corelog_format::{BATCH_HEADER_LEN, BatchHeader, IndexEntry, Mark};
use corelog_io::{BLOCK, Disk, align_down};

use super::states::{Roll, RollEvent};
use super::waiting::{Pending, Waiter};
use super::{Action, Appender, Current, Lent, Step};
use crate::batch::{Ack, Appended};
use crate::error::AppendError;
use crate::resources::tail_cache::BatchPlace;

impl<D: Disk, A> Appender<D, A> {
    /// The timestamp of a batch that is already stamped, if it continues the log at `next_offset`.
    pub(super) fn continues(
        &self,
        header: &BatchHeader,
        next_offset: u64,
    ) -> Result<u64, AppendError> {
        let last = self.last_timestamp();
        if header.partition_id != u64::from(self.partition_id) {
            let (expected, found) = (self.partition_id, header.partition_id);
            return Err(AppendError::WrongPartition { expected, found });
        }
        if header.base_offset != next_offset {
            return Err(AppendError::WrongOffset {
                expected: next_offset,
                found: header.base_offset,
            });
        }
        // The upper limit leaves room for later timestamps.
        match header.base_timestamp {
            found if found <= last || found > i64::MAX as u64 => {
                Err(AppendError::WrongTimestamp { last, found })
            }
            found => Ok(found),
        }
    }

    /// Turns a conditional append at the front of the queue into a flush if it would get another offset.
    /// A writer takes the conflict as proof that its earlier attempt is stored, so it must not be
    /// reported before the log has reached the requested level.
    pub(super) fn check_condition(&mut self) {
        let end = self.watermarks.appended();
        let conflicts = |work: &mut Pending<A>| matches!(work, Pending::Append { batch, .. } if !batch.allows_offset(end));
        if let Some(Pending::Append { batch, ack, answer }) = self.pending.pop_front_if(conflicts) {
            self.pending_bytes -= batch.len();
            self.pending.push_front(Pending::Flush { ack, waiter: Waiter::Conflict(answer, end) });
        }
    }

    /// The lowest timestamp that the next batch may get.
    pub(super) fn earliest_timestamp(&self) -> u64 {
        self.last_timestamp().max(self.floor_us).saturating_add(1)
    }

    /// What has to happen before the segment takes `len` more bytes, if anything.
    pub(super) fn make_room(&mut self, len: u64) -> Option<Step<D::Bytes>> {
        let end = self.tail.end();
        if end >= self.config.segment_bytes || self.roll == Roll::Failed {
            self.roll.apply(RollEvent::Requested);
            return Some(Step::Moved);
        }
        let to = self.space.needed(end + len)?;
        Some(match std::mem::replace(&mut self.busy.allocating, true) {
            true => Step::Blocked,
            false => Step::Do(Action::Allocate(to)),
        })
    }

    /// Stamps the batch at the front of the queue, if there is room, space and time for it. `kept_us`
    /// is the timestamp of one that is already stamped.
    pub(super) fn place(
        &mut self,
        lent: &Lent<'_, D>,
        len: u64,
        count: u32,
        kept_us: Option<u64>,
    ) -> Step<D::Bytes> {
        if let Some(step) = self.make_room(len) {
            return step;
        }
        if self.outruns_sync() {
            return self.retry_later();
        }
        if let Some(Pending::Append { ack, .. }) = self.pending.front()
            && self.raise(*ack) == Ack::Appended
            && !lent.scheduler.may_buffer(len as usize)
        {
            return Step::Blocked;
        }
        let end = self.tail.end();
        let base_offset = self.appended.next_offset;
        let Some(next_offset) = base_offset.checked_add(u64::from(count)) else {
            self.refuse_front(AppendError::OffsetsExhausted { next_offset: base_offset });
            return Step::Moved;
        };
        let earliest = self.earliest_timestamp();
        let base_timestamp = kept_us.unwrap_or_else(|| (lent.now_us)().max(earliest));
        if kept_us.is_none() && base_timestamp > lent.ceiling_us {
            return self.retry_later();
        }
        let Some(Pending::Append { batch, ack, answer }) = self.pending.pop_front() else {
            panic!("the front of the queue was an append");
        };
        self.space.note(len);
        self.pending_bytes -= batch.len();
        let (header, _, bytes) = batch.stamp(self.partition_id, base_offset, base_timestamp);
        let place =
            BatchPlace { base_offset, base_timestamp, message_count: count, position: end, len };
        debug_assert_eq!(place.end_offset(), next_offset);
        self.current =
            Some(Current { header, bytes, copied: 0, place, waiter: Some((ack, answer)) });
        Step::Moved
    }

    pub(super) fn copy(&mut self, lent: &Lent<'_, D>) -> Step<D::Bytes> {
        let Some(current) = &self.current else { return Step::Blocked };
        let left = current.bytes.len() - current.copied;
        if self.tail.is_full() && !self.grow_window(lent, left) {
            self.cut(lent.memory);
            return Step::Moved;
        }
        if self.tail.room() == 0 && self.writes.is_backed_up() {
            return Step::Blocked;
        }
        if self.tail.room() == 0 && !self.open_window(lent, left) {
            return self.retry_later();
        }
        let Some(current) = &mut self.current else { return Step::Blocked };
        let (header, bytes) = (&current.header[..], &current.bytes[..]);
        if current.copied < BATCH_HEADER_LEN {
            current.copied += self.tail.copy(&header[current.copied..]);
        }
        if current.copied >= BATCH_HEADER_LEN {
            current.copied += self.tail.copy(&bytes[current.copied..]);
        }
        if current.copied == bytes.len() {
            self.finish(lent);
        }
        Step::Moved
    }

    /// Opens a window for `left` bytes and the batches after them. False if no buffer is available.
    fn open_window(&mut self, lent: &Lent<'_, D>, left: usize) -> bool {
        let (start, carry) = (align_down(self.tail.end()), self.tail.carry_len());
        let known = left.max(self.uncopied()) + self.pending_bytes;
        if !lent.scheduler.may_hold(self.unwritten() + known) {
            return false;
        }
        let (mut capacity, usable) =
            self.sizing.next(start, carry, known, lent.scheduler.write_bytes());
        loop {
            match (lent.alloc)(capacity) {
                Some(buf) => {
                    self.tail.open(buf, usable);
                    return true;
                }
                // Scarce memory: a smaller window still makes progress.
                None if capacity > BLOCK => capacity /= 2,
                // A batch longer than the pool: the parts of it that are written make room.
                None if self.give_up_written(lent) => {}
                None => return false,
            }
        }
    }

    /// Drops this partition's written chunks, also those that the batch under way begins in. True
    /// where there were any. Not before everything appended is written: a poll may have served a
    /// batch whose head is in such a chunk and whose end is in flight.
    fn give_up_written(&self, lent: &Lent<'_, D>) -> bool {
        if self.written.position < self.appended.position {
            return false;
        }
        let mut memory = lent.memory.borrow_mut();
        let first = memory.first_chunk();
        let Some(last_written) = self.first_unwritten().checked_sub(1) else { return false };
        memory.evict(last_written);
        memory.first_chunk() > first
    }

    /// The batch is whole in memory: readers may see it.
    pub(super) fn placed(&mut self, lent: &Lent<'_, D>, place: BatchPlace) {
        assert_eq!(place.end(), self.tail.end(), "a batch ends where it was planned to end");
        self.appended = Mark {
            segment: self.appended.segment,
            position: place.end(),
            next_offset: place.end_offset(),
            last_timestamp: place.base_timestamp,
        };
        if let Some(journaling) = &mut self.journaling
            && place.base_offset < journaling.end
        {
            journaling.uncopied -= place.len as usize;
        }
        self.unsent_messages += u64::from(place.message_count);
        lent.memory.borrow_mut().push_batch(place);
        let BatchPlace { base_offset, base_timestamp, position, .. } = place;
        let entry = IndexEntry { base_offset, base_timestamp, position };
        lent.index.borrow_mut().note(entry, self.config.index_step);
    }

    /// The current batch is copied.
    fn finish(&mut self, lent: &Lent<'_, D>) {
        let Some(current) = self.current.take() else { return };
        let place = current.place;
        self.placed(lent, place);
        self.ends.push_back(self.appended);
        let Some((ack, answer)) = current.waiter else { return };
        self.watermarks.set_appended(self.appended.next_offset);
        self.count(place.message_count, place.len);
        let BatchPlace { base_offset, base_timestamp, message_count, .. } = place;
        let appended = Appended { base_offset, base_timestamp, message_count };
        self.wait(self.raise(ack), Waiter::Append(answer, appended));
    }

    /// Counts a batch that was appended.
    pub(super) fn count(&self, messages: u32, bytes: u64) {
        self.tally.add(|c| &c.batches, 1);
        self.tally.add(|c| &c.messages, messages.into());
        self.tally.add(|c| &c.bytes, bytes);
    }
}
