//! Stamps a batch with its offset and timestamp, and copies its bytes into the tail buffer.

use corelog_format::{BATCH_HEADER_LEN, BatchHeader, IndexEntry, Mark};
use corelog_io::{BLOCK, Disk, align_down};

use super::buffer_sizing::BufferSize;
use super::requests::{PendingRequest, Waiter};
use super::states::{RollEvent, RollState};
use super::{Appender, BatchBeingCopied, StepContext, StepResult};
use crate::batch::{Ack, Appended, StampedParts};
use crate::error::AppendError;
use crate::resources::tail_cache::BatchLocation;

impl<D: Disk, A> Appender<D, A> {
    /// Checks that an already stamped batch continues the log at `next_offset`, and returns its
    /// timestamp.
    pub(super) fn check_continues_log(
        &self,
        header: &BatchHeader,
        next_offset: u64,
    ) -> Result<u64, AppendError> {
        let last = self.last_timestamp();
        if header.partition_id != u64::from(self.partition_id) {
            let expected = self.partition_id;
            let found = header.partition_id;
            return Err(AppendError::WrongPartition { expected, found });
        }
        if header.base_offset != next_offset {
            return Err(AppendError::WrongOffset {
                expected: next_offset,
                found: header.base_offset,
            });
        }
        // The upper limit ensures that later timestamps do not overflow.
        match header.base_timestamp {
            found if found <= last || found > i64::MAX as u64 => {
                Err(AppendError::WrongTimestamp { last, found })
            }
            found => Ok(found),
        }
    }

    /// If the conditional append at the front of the queue would get the wrong offset, turns it
    /// into a flush that reports the conflict on completion. A producer that retries an append
    /// treats a conflict as proof that its earlier attempt is stored, so the conflict must not be
    /// reported before the log has reached the requested durability level.
    pub(super) fn defer_offset_conflict_until_flushed(&mut self) {
        let end = self.watermarks.appended();
        let conflicts = |request: &mut PendingRequest<A>| matches!(request, PendingRequest::Append { batch, .. } if !batch.matches_required_offset(end));
        if let Some(PendingRequest::Append { batch, ack, responder }) =
            self.pending_requests.pop_front_if(conflicts)
        {
            self.pending_bytes -= batch.len();
            self.pending_requests.push_front(PendingRequest::Flush {
                ack,
                waiter: Waiter::AppendWithOffsetConflict(responder, end),
            });
        }
    }

    /// The lowest timestamp that the next batch may get.
    pub(super) fn min_next_timestamp(&self) -> u64 {
        self.highest_used_timestamp().saturating_add(1)
    }

    /// Starts the roll or the allocation that the segment needs for `len` more bytes. Returns
    /// `None` if they already fit.
    pub(super) fn ensure_segment_space(&mut self, len: u64) -> Option<StepResult<D::Bytes>> {
        let end = self.tail.end_position();
        if end >= self.segment_bytes {
            let bytes = self.segment_sizes.for_log(self.start_offset(), self.appended_end);
            self.set_segment_bytes(bytes);
        }
        if end >= self.segment_bytes || self.roll == RollState::Failed {
            self.roll.apply(RollEvent::Requested);
            return Some(StepResult::Progressed);
        }
        let to = self.preallocation.required_file_len(end + len)?;
        Some(self.begin_allocation(to))
    }

    /// Stamps the batch at the front of the queue, unless it must wait for disk space, buffer
    /// capacity or a timestamp. `existing_timestamp` is set for a batch that is already stamped.
    pub(super) fn stamp_first_pending_batch(
        &mut self,
        context: &StepContext<'_, D>,
        len: u64,
        count: u32,
        existing_timestamp: Option<u64>,
    ) -> StepResult<D::Bytes> {
        if let Some(step) = self.ensure_segment_space(len) {
            return step;
        }
        if let Some(PendingRequest::Append { ack, .. }) = self.pending_requests.front() {
            let level = self.effective_ack_level(*ack);
            // A durable append waits for a flush anyway.
            if level < Ack::Durable && context.scheduler.is_ahead_of_flush(self.unwritten_bytes()) {
                return self.retry_later();
            }
            if level == Ack::Appended && !context.scheduler.may_ack_before_write(len as usize) {
                return StepResult::Blocked;
            }
        }
        let end = self.tail.end_position();
        let base_offset = self.appended_end.next_offset;
        let Some(next_offset) = base_offset.checked_add(u64::from(count)) else {
            self.refuse_first_pending_request(AppendError::OffsetsExhausted {
                next_offset: base_offset,
            });
            return StepResult::Progressed;
        };
        let earliest = self.min_next_timestamp();
        let base_timestamp = existing_timestamp.unwrap_or_else(|| (context.now_us)().max(earliest));
        if existing_timestamp.is_none() && base_timestamp > context.max_assignable_timestamp_us {
            return self.retry_later();
        }
        let Some(PendingRequest::Append { batch, ack, responder }) =
            self.pending_requests.pop_front()
        else {
            panic!("the front of the queue was an append");
        };
        self.pending_bytes -= batch.len();
        let StampedParts { encoded_header: header, bytes, .. } =
            batch.stamp(self.partition_id, base_offset, base_timestamp);
        let location =
            BatchLocation { base_offset, base_timestamp, message_count: count, position: end, len };
        debug_assert_eq!(location.end_offset(), next_offset);
        self.batch_being_copied = Some(BatchBeingCopied {
            header,
            bytes,
            copied_bytes: 0,
            location,
            waiter: Some((ack, responder)),
        });
        StepResult::Progressed
    }

    pub(super) fn copy_batch_into_tail_buffer(
        &mut self,
        context: &StepContext<'_, D>,
    ) -> StepResult<D::Bytes> {
        let Some(current) = &self.batch_being_copied else { return StepResult::Blocked };
        let left = current.bytes.len() - current.copied_bytes;
        if self.tail.is_full() && !self.try_grow_tail_buffer(context, left) {
            self.queue_tail_write(context.tail_cache);
            return StepResult::Progressed;
        }
        if self.tail.free_bytes() == 0 && self.writes.is_full() {
            return StepResult::Blocked;
        }
        if self.tail.free_bytes() == 0 && !self.try_allocate_tail_buffer(context, left) {
            return self.retry_later();
        }
        let Some(current) = &mut self.batch_being_copied else { return StepResult::Blocked };
        let header = &current.header[..];
        let bytes = &current.bytes[..];
        if current.copied_bytes < BATCH_HEADER_LEN {
            current.copied_bytes += self.tail.copy_from(&header[current.copied_bytes..]);
        }
        if current.copied_bytes >= BATCH_HEADER_LEN {
            current.copied_bytes += self.tail.copy_from(&bytes[current.copied_bytes..]);
        }
        if current.copied_bytes == bytes.len() {
            self.finish_copied_batch(context);
        }
        StepResult::Progressed
    }

    /// Allocates a tail buffer for the `left` remaining bytes of the current batch, and for the
    /// batches after it. Returns false if no buffer is available.
    fn try_allocate_tail_buffer(&mut self, context: &StepContext<'_, D>, left: usize) -> bool {
        let start = align_down(self.tail.end_position());
        let carry = self.tail.partial_block_len();
        let waiting_bytes = left.max(self.undrained_bytes()) + self.pending_bytes;
        if !context.scheduler.may_hold_buffer_bytes(self.unwritten_bytes() + waiting_bytes) {
            return false;
        }
        let BufferSize { total_bytes: mut capacity, usable_bytes } = self
            .buffer_sizing
            .next_buffer_size(start, carry, waiting_bytes, context.scheduler.max_write_bytes());
        loop {
            match (context.alloc_buffer)(capacity) {
                Some(buf) => {
                    self.tail.install_buffer(buf, usable_bytes);
                    return true;
                }
                // Memory is scarce, but a smaller buffer still allows progress.
                None if capacity > BLOCK => capacity /= 2,
                // The batch may be larger than the buffer pool. Evicting its written parts frees
                // buffers.
                None if self.try_evict_written_tail_chunks(context) => {}
                None => return false,
            }
        }
    }

    /// Evicts this partition's written buffers (chunks) from the tail cache, including those that
    /// hold the beginning of the current batch. Returns whether there were any.
    ///
    /// Nothing is evicted until all appended batches are written. A batch whose end is still being
    /// written is already visible to polls, but cannot be read from the disk, so the chunk with its
    /// beginning must stay cached.
    fn try_evict_written_tail_chunks(&self, context: &StepContext<'_, D>) -> bool {
        if self.written_end.position < self.appended_end.position {
            return false;
        }
        let mut tail_cache = context.tail_cache.borrow_mut();
        let first = tail_cache.first_chunk_number();
        let Some(last_written) = self.first_incomplete_write_id().checked_sub(1) else {
            return false;
        };
        tail_cache.evict_through_chunk(last_written);
        tail_cache.first_chunk_number() > first
    }

    /// Records that a batch is completely copied, so that readers can see it.
    pub(super) fn record_copied_batch(
        &mut self,
        context: &StepContext<'_, D>,
        location: BatchLocation,
    ) {
        assert_eq!(
            location.end_position(),
            self.tail.end_position(),
            "a batch ends where it was planned to end"
        );
        self.appended_end = Mark {
            segment: self.appended_end.segment,
            position: location.end_position(),
            next_offset: location.end_offset(),
            last_timestamp: location.base_timestamp,
        };
        if let Some(journaling) = &mut self.journaling
            && location.base_offset < journaling.journaled_end_offset
        {
            journaling.undrained_bytes -= location.len as usize;
        }
        self.messages_in_tail_buffer += u64::from(location.message_count);
        context.tail_cache.borrow_mut().push_batch(location);
        let BatchLocation { base_offset, base_timestamp, position, .. } = location;
        let entry = IndexEntry { base_offset, base_timestamp, position };
        context.index.borrow_mut().record_batch(entry, self.config.index_step);
    }

    /// Completes the append of the current batch, after its last byte was copied.
    fn finish_copied_batch(&mut self, context: &StepContext<'_, D>) {
        let Some(current) = self.batch_being_copied.take() else { return };
        let location = current.location;
        self.record_copied_batch(context, location);
        self.unwritten_batch_ends.push_back(self.appended_end);
        let Some((ack, responder)) = current.waiter else { return };
        self.watermarks.set_appended(self.appended_end.next_offset);
        self.count_appended_batch(location.message_count, location.len);
        let BatchLocation { base_offset, base_timestamp, message_count, .. } = location;
        let appended = Appended { base_offset, base_timestamp, message_count };
        let level = self.effective_ack_level(ack);
        self.hidden_batches.hide(base_offset..location.end_offset(), level, self.watermarks);
        self.acknowledge_or_wait(level, Waiter::Append(responder, appended));
    }

    pub(super) fn count_appended_batch(&self, messages: u32, bytes: u64) {
        self.counters.add(|c| &c.batches, 1);
        self.counters.add(|c| &c.messages, messages.into());
        self.counters.add(|c| &c.bytes, bytes);
    }
}
