//! The queue of the active segment's writes, in file order. It decides which writes may be
//! dispatched, and tracks the completed prefix.
//!
//! Writes may complete out of order, and `written` is the end of the longest completed prefix. Two
//! writes that share a block, because the second rewrites the first one's partial last block, are
//! never in flight together.

use std::collections::VecDeque;

use corelog_io::align_up;

use super::tail::TailWrite;

/// The state of one write. It moves through the variants in order.
enum WriteState<S> {
    Queued(S),
    Dispatched,
    Done,
}

struct SegmentWrite<S> {
    start_position: u64,
    /// Logical end; the padded end is the next block boundary.
    end_position: u64,
    state: WriteState<S>,
}

/// A write that was just marked as in flight.
pub(crate) struct DispatchedWrite<S> {
    pub(crate) id: u64,
    pub(crate) bytes: S,
    /// The position in the file.
    pub(crate) position: u64,
}

/// The queue of one partition's writes.
pub(crate) struct WriteQueue<S> {
    queue: VecDeque<SegmentWrite<S>>,
    /// The id of the first write in the queue. Ids are consecutive and never reused.
    first_incomplete_id: u64,
    in_flight: usize,
    in_flight_limit: usize,
}

impl<S> WriteQueue<S> {
    /// Creates a queue that allows up to `in_flight_limit` writes in flight.
    pub(crate) fn new(in_flight_limit: usize) -> Self {
        assert!(in_flight_limit > 0, "at least one write must be allowed in flight");
        WriteQueue { queue: VecDeque::new(), first_incomplete_id: 0, in_flight: 0, in_flight_limit }
    }

    /// Whether no write is queued or in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether the queue has reached its maximum length, so that no more buffers may be filled.
    /// Without this limit, a partition with a hung write would take all of the shard's buffers and
    /// starve the other partitions.
    pub(crate) fn is_full(&self) -> bool {
        self.queue.len() >= 2 * self.in_flight_limit
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// The id of the first write that has not completed.
    pub(crate) fn first_incomplete_id(&self) -> u64 {
        self.first_incomplete_id
    }

    /// Frees the queue's unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }

    /// Queues a write, which must continue the previous one.
    pub(crate) fn push(&mut self, write: TailWrite<S>) {
        if let Some(last) = self.queue.back() {
            assert!(
                write.start_position >= last.start_position
                    && write.new_data_position == last.end_position,
                "writes must be contiguous"
            );
        }
        let TailWrite { bytes, start_position: start, end_position: end, .. } = write;
        self.queue.push_back(SegmentWrite {
            start_position: start,
            end_position: end,
            state: WriteState::Queued(bytes),
        });
    }

    /// The index of the next write that may be dispatched.
    ///
    /// A write waits only for its predecessor, and only if they share a block. That is enough even
    /// if three writes share a block, because the second is dispatched only after the first has
    /// completed.
    pub(crate) fn next_dispatchable_index(&self) -> Option<usize> {
        if self.in_flight == self.in_flight_limit {
            return None;
        }
        let is_queued = |write: &SegmentWrite<S>| matches!(write.state, WriteState::Queued(_));
        (0..self.queue.len())
            .find(|&i| is_queued(&self.queue[i]) && self.shares_no_block_with_incomplete_write(i))
    }

    /// The bytes of the file that write `index` covers, without its padding.
    pub(crate) fn file_range(&self, index: usize) -> std::ops::Range<u64> {
        self.queue[index].start_position..self.queue[index].end_position
    }

    /// Whether write `index` shares no block with an incomplete earlier write.
    fn shares_no_block_with_incomplete_write(&self, index: usize) -> bool {
        let Some(before) = index.checked_sub(1).map(|index| &self.queue[index]) else {
            return true;
        };
        align_up(before.end_position) <= self.queue[index].start_position
            || matches!(before.state, WriteState::Done)
    }

    /// Marks write `index` as in flight.
    pub(crate) fn dispatch(&mut self, index: usize) -> DispatchedWrite<S> {
        let write = &mut self.queue[index];
        let WriteState::Queued(bytes) = std::mem::replace(&mut write.state, WriteState::Dispatched)
        else {
            panic!("only a queued write is dispatched");
        };
        self.in_flight += 1;
        DispatchedWrite {
            id: self.first_incomplete_id + index as u64,
            bytes,
            position: write.start_position,
        }
    }

    /// Records that a write has failed. It is no longer in flight, and the completed prefix never
    /// passes it.
    pub(crate) fn on_failed(&mut self, _id: u64) {
        self.in_flight -= 1;
    }

    /// Discards the queued writes after a fault. No write may be in flight.
    pub(crate) fn discard_all(&mut self) {
        assert_eq!(self.in_flight, 0, "no write may be in flight");
        self.queue.clear();
    }

    /// Records that write `id` has completed. Returns the new end of the completed prefix, if it
    /// has advanced.
    pub(crate) fn on_completed(&mut self, id: u64) -> Option<u64> {
        let index = usize::try_from(id - self.first_incomplete_id)
            .expect("ids count from the queue's front");
        let state = &mut self.queue[index].state;
        assert!(matches!(state, WriteState::Dispatched), "a completion for a write not in flight");
        *state = WriteState::Done;
        self.in_flight -= 1;
        let mut end = None;
        while let Some(write) = self.queue.front()
            && matches!(write.state, WriteState::Done)
        {
            end = Some(write.end_position);
            self.queue.pop_front();
            self.first_incomplete_id += 1;
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail_write(start: u64, from: u64, end: u64) -> TailWrite<u64> {
        TailWrite {
            bytes: end,
            start_position: start,
            new_data_position: from,
            end_position: end,
            buffer_len: 4096,
        }
    }

    /// Dispatches the next write that is ready, and returns its id.
    fn dispatch_next(writes: &mut WriteQueue<u64>) -> Option<u64> {
        writes.next_dispatchable_index().map(|index| writes.dispatch(index).id)
    }

    #[test]
    fn disjoint_writes_run_concurrently_but_the_written_position_advances_in_order() {
        let mut writes = WriteQueue::new(8);
        for i in 0..3 {
            writes.push(tail_write(i * 4096, i * 4096, (i + 1) * 4096));
        }
        let ids: Vec<u64> = std::iter::from_fn(|| dispatch_next(&mut writes)).collect();
        assert_eq!(ids, [0, 1, 2]);
        assert_eq!(writes.on_completed(2), None);
        assert_eq!(writes.on_completed(0), Some(4096));
        assert_eq!(writes.on_completed(1), Some(3 * 4096));
        assert!(writes.is_empty());
    }

    #[test]
    fn writes_that_share_a_block_are_dispatched_one_at_a_time() {
        let mut writes = WriteQueue::new(8);
        writes.push(tail_write(0, 0, 100));
        writes.push(tail_write(0, 100, 200));
        writes.push(tail_write(0, 200, 8192));
        writes.push(tail_write(8192, 8192, 9000));
        assert_eq!(dispatch_next(&mut writes), Some(0));
        assert_eq!(
            dispatch_next(&mut writes),
            Some(3),
            "a write that shares no block need not wait"
        );
        assert_eq!(dispatch_next(&mut writes), None);
        assert_eq!(writes.on_completed(0), Some(100));
        assert_eq!(dispatch_next(&mut writes), Some(1));
        assert_eq!(dispatch_next(&mut writes), None);
        assert_eq!(writes.on_completed(3), None);
        assert_eq!(writes.on_completed(1), Some(200));
        assert_eq!(dispatch_next(&mut writes), Some(2));
        assert_eq!(writes.on_completed(2), Some(9000));
    }

    #[test]
    fn no_write_is_dispatched_beyond_the_in_flight_limit() {
        let mut writes = WriteQueue::new(1);
        writes.push(tail_write(0, 0, 4096));
        writes.push(tail_write(4096, 4096, 8192));
        assert_eq!(dispatch_next(&mut writes), Some(0));
        assert_eq!(dispatch_next(&mut writes), None);
        assert_eq!(writes.in_flight(), 1);
    }
}
