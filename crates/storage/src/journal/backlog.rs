//! A partition's journaled batches, kept in memory until they are in a segment and below the
//! durable mark in the manifest.

use std::collections::VecDeque;
use std::collections::vec_deque::Iter;

use bytes::Bytes;

/// One stamped batch.
#[derive(Debug, Clone)]
pub(crate) struct BacklogEntry {
    /// The encoded batch. It is empty for a recovered record whose batch is damaged.
    pub(crate) bytes: Bytes,
    pub(crate) base_offset: u64,
    pub(crate) base_timestamp: u64,
    pub(crate) message_count: u32,
    /// The position in the journal's ring of the group (the records written together) that contains
    /// the batch.
    pub(crate) ring_position: u64,
    /// Whether the batch was recovered from a position after a torn write, so that its predecessors
    /// may be missing.
    pub(crate) may_follow_torn_write: bool,
    /// Whether the batch was recovered from a journal that has lost synced records, so that its
    /// predecessors may be missing.
    pub(crate) may_follow_lost_records: bool,
}

impl BacklogEntry {
    pub(crate) fn end_offset(&self) -> u64 {
        self.base_offset + u64::from(self.message_count)
    }
}

/// A partition's journaled batches, in offset order. While the partition is open, they have no gap.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    entries: VecDeque<BacklogEntry>,
    bytes: usize,
    /// The end offset of the last batch. It is cached here because every step of the partition
    /// reads it, and the entry is rarely in the CPU's cache.
    end_offset: u64,
    /// The number of batches that the last drain released. About as many are expected to accumulate
    /// again.
    last_drain_batch_count: usize,
}

impl Backlog {
    pub(crate) fn new(entries: Vec<BacklogEntry>) -> Self {
        let bytes = entries.iter().map(|entry| entry.bytes.len()).sum();
        let end_offset = entries.last().map_or(0, BacklogEntry::end_offset);
        Backlog { entries: entries.into(), bytes, end_offset, last_drain_batch_count: 0 }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn first(&self) -> Option<&BacklogEntry> {
        self.entries.front()
    }

    /// The offset after the last batch; 0 if there is none.
    pub(crate) fn end_offset(&self) -> u64 {
        if self.entries.is_empty() { 0 } else { self.end_offset }
    }

    pub(crate) fn contains_offset(&self, offset: u64) -> bool {
        self.first().is_some_and(|first| first.base_offset <= offset) && offset < self.end_offset()
    }

    /// The batches that end after `offset`.
    pub(crate) fn entries_ending_after(&self, offset: u64) -> Iter<'_, BacklogEntry> {
        self.entries.range(self.entries.partition_point(|entry| entry.end_offset() <= offset)..)
    }

    /// The offset after the last batch whose group begins below `position`; 0 if there is none.
    pub(crate) fn end_offset_below_ring_position(&self, position: u64) -> u64 {
        let count = match self.entries.back() {
            Some(last) if last.ring_position < position => self.entries.len(),
            _ => self.entries.partition_point(|entry| entry.ring_position < position),
        };
        count.checked_sub(1).map_or(0, |last| self.entries[last].end_offset())
    }

    /// Offset of the first batch at or after `time`.
    pub(crate) fn first_offset_at_time(&self, time: u64) -> Option<u64> {
        let index = self.entries.partition_point(|entry| entry.base_timestamp < time);
        self.entries.get(index).map(|entry| entry.base_offset)
    }

    pub(crate) fn push(&mut self, entry: BacklogEntry) {
        self.bytes += entry.bytes.len();
        self.end_offset = entry.end_offset();
        let len = self.entries.len();
        if len == self.entries.capacity() {
            // Doubling the capacity would waste tens of MiB across many partitions.
            let likely = self.last_drain_batch_count.saturating_sub(len).min(4 * len + 4);
            self.entries.reserve_exact(likely.max(len / 4) + 2);
        }
        self.entries.push_back(entry);
    }

    /// Drops the batches below `offset`, and returns their total length in bytes.
    pub(crate) fn release_batches_below(&mut self, offset: u64) -> usize {
        let count = self.entries.partition_point(|entry| entry.end_offset() <= offset);
        let released = self.entries.drain(..count).map(|entry| entry.bytes.len()).sum();
        (self.bytes, self.last_drain_batch_count) = (self.bytes - released, count);
        self.entries.shrink_to(2 * self.entries.len());
        released
    }
}
