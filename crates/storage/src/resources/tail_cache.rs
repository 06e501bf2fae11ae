//! The in-memory cache of a log's newest data: the buffers submitted for writing, which readers may
//! still use, and the position of each batch in them. Positions are byte positions in the active
//! segment's file.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use corelog_io::SharedBytes;

/// The offsets, timestamp and file position of one appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchLocation {
    pub(crate) base_offset: u64,
    pub(crate) base_timestamp: u64,
    pub(crate) message_count: u32,
    pub(crate) position: u64,
    pub(crate) len: u64,
}

impl BatchLocation {
    pub(crate) fn end_offset(&self) -> u64 {
        self.base_offset + u64::from(self.message_count)
    }

    pub(crate) fn end_position(&self) -> u64 {
        self.position + self.len
    }
}

/// A buffer that was submitted for writing. `bytes` begins at `buffer_file_position`, and
/// `new_data_start..new_data_end` is the range that it added to the file.
pub(crate) struct Chunk<S> {
    pub(crate) bytes: S,
    pub(crate) buffer_file_position: u64,
    pub(crate) new_data_start: u64,
    pub(crate) new_data_end: u64,
    /// The memory that the chunk occupies, in bytes.
    pub(crate) memory_bytes: usize,
    /// Set once the chunk is written and counts against the cache's budget.
    pub(crate) usage_guard: Option<ChunkUsageGuard>,
}

/// The number and total size of the chunks that count against a cache's budget.
#[derive(Default)]
pub(super) struct ChunkMemoryUsage {
    pub(super) chunks: Cell<usize>,
    pub(super) bytes: Cell<usize>,
}

/// One chunk's share of [`ChunkMemoryUsage`]. It is subtracted automatically when the chunk is
/// dropped.
pub(crate) struct ChunkUsageGuard {
    total: Rc<ChunkMemoryUsage>,
    bytes: usize,
}

impl Drop for ChunkUsageGuard {
    fn drop(&mut self) {
        self.total.chunks.update(|chunks| chunks - 1);
        self.total.bytes.update(|bytes| bytes - self.bytes);
    }
}

/// Contiguous chunks up to the tail buffer's first unsubmitted byte, and the batches that begin in
/// or after those chunks.
pub(crate) struct TailCache<S> {
    chunks: VecDeque<Chunk<S>>,
    /// The sequence number of the first chunk. Numbers are never reset.
    first_chunk_number: u64,
    batches: VecDeque<BatchLocation>,
    /// The first file position that is in memory: the first chunk's `new_data_start` or, without
    /// chunks, the start of the bytes that are not yet submitted for writing.
    first_position: u64,
}

/// Shrinks a list whose capacity is far above its length. A list of steady length is not
/// reallocated.
fn shrink_if_mostly_empty<T>(list: &mut VecDeque<T>) {
    const CAPACITY_NOT_WORTH_SHRINKING: usize = 16;
    if list.capacity() > CAPACITY_NOT_WORTH_SHRINKING.max(8 * list.len()) {
        list.shrink_to(2 * list.len());
    }
}

impl<S: SharedBytes> TailCache<S> {
    /// Creates an empty cache for a segment whose data ends at position `end`.
    pub(crate) fn new(end: u64) -> Self {
        TailCache {
            chunks: VecDeque::new(),
            first_chunk_number: 0,
            batches: VecDeque::new(),
            first_position: end,
        }
    }

    /// Empties the cache for a new, empty segment.
    pub(crate) fn reset_for_new_segment(&mut self) {
        self.first_chunk_number += self.chunks.len() as u64;
        self.chunks.clear();
        self.batches.clear();
        self.first_position = 0;
    }

    /// Records the location of an appended batch, unless its first chunk was evicted while the rest
    /// of the batch was still being copied.
    pub(crate) fn push_batch(&mut self, batch: BatchLocation) {
        if batch.position >= self.first_position {
            self.batches.push_back(batch);
        }
    }

    /// Reserves capacity for `count` more batches.
    pub(crate) fn reserve_batches(&mut self, count: usize) {
        self.batches.reserve(count);
    }

    /// Adds a submitted buffer and returns its sequence number.
    pub(crate) fn push_chunk(&mut self, chunk: Chunk<S>) -> u64 {
        if let Some(last) = self.chunks.back() {
            assert_eq!(last.new_data_end, chunk.new_data_start, "chunks must be contiguous");
        }
        self.chunks.push_back(chunk);
        self.first_chunk_number + self.chunks.len() as u64 - 1
    }

    /// Returns chunk `number`, or `None` if it was evicted or does not exist yet.
    pub(crate) fn chunk(&self, number: u64) -> Option<&Chunk<S>> {
        let index = usize::try_from(number.checked_sub(self.first_chunk_number)?).ok()?;
        self.chunks.get(index)
    }

    /// Adds chunk `number`, which must be in memory, to `total` for as long as it stays there.
    pub(super) fn charge_chunk_memory(&mut self, number: u64, total: &Rc<ChunkMemoryUsage>) {
        let chunk = &mut self.chunks[(number - self.first_chunk_number) as usize];
        total.chunks.update(|chunks| chunks + 1);
        total.bytes.update(|bytes| bytes + chunk.memory_bytes);
        chunk.usage_guard =
            Some(ChunkUsageGuard { total: Rc::clone(total), bytes: chunk.memory_bytes });
    }

    /// The number of the oldest cached chunk or, if there is none, of the next chunk.
    pub(crate) fn first_chunk_number(&self) -> u64 {
        self.first_chunk_number
    }

    /// Whether every batch from `offset` on is completely in memory.
    pub(crate) fn holds_all_from(&self, offset: u64) -> bool {
        self.batches.front().is_some_and(|batch| batch.base_offset <= offset)
    }

    /// Drops chunk `number` and all before it. Readers that hold their bytes keep them.
    pub(crate) fn evict_through_chunk(&mut self, number: u64) {
        while self.first_chunk_number <= number
            && let Some(chunk) = self.chunks.pop_front()
        {
            self.first_chunk_number += 1;
            self.first_position = chunk.new_data_end;
        }
        while self.batches.front().is_some_and(|batch| batch.position < self.first_position) {
            self.batches.pop_front();
        }
        // The cache's budget does not count the lists' own memory, so release their spare capacity
        // along with the chunks.
        shrink_if_mostly_empty(&mut self.chunks);
        shrink_if_mostly_empty(&mut self.batches);
    }

    /// Drops all data of an idle partition, and frees the lists' memory.
    pub(crate) fn clear(&mut self) {
        self.evict_through_chunk(u64::MAX);
        self.chunks.shrink_to_fit();
        self.batches.shrink_to_fit();
    }

    /// Drops the batches that begin at or after `position`, which is a batch boundary, and the
    /// chunks that hold only such batches. The last chunk then ends at `position` at the latest.
    pub(crate) fn truncate(&mut self, position: u64) {
        while self.batches.back().is_some_and(|batch| batch.position >= position) {
            self.batches.pop_back();
        }
        while self.chunks.back().is_some_and(|chunk| chunk.new_data_start >= position) {
            self.chunks.pop_back();
        }
        if let Some(last) = self.chunks.back_mut() {
            last.new_data_end = last.new_data_end.min(position);
        }
    }

    /// The batches that are completely in memory, oldest first.
    pub(crate) fn batches(&self) -> &VecDeque<BatchLocation> {
        &self.batches
    }

    /// Returns the index of the batch that contains `offset`, if that batch is in memory.
    pub(crate) fn batch_index_for_offset(&self, offset: u64) -> Option<usize> {
        let first = self.batches.front()?;
        if offset < first.base_offset {
            return None;
        }
        let index = self.batches.partition_point(|batch| batch.end_offset() <= offset);
        (index < self.batches.len()).then_some(index)
    }

    /// Returns the index of the first batch at or after `timestamp`, unless an earlier batch that
    /// is not in memory could match too.
    pub(crate) fn batch_index_for_time(&self, timestamp: u64) -> Option<usize> {
        let first = self.batches.front()?;
        if first.base_timestamp >= timestamp {
            return None;
        }
        let index = self.batches.partition_point(|batch| batch.base_timestamp < timestamp);
        (index < self.batches.len()).then_some(index)
    }

    /// Calls `visit` with a buffer and a range in it for each part of `from..to` that is in a
    /// chunk, in order. Returns the position from which the rest must be read from the tail
    /// buffer's unsubmitted bytes.
    pub(crate) fn visit_range(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(&S, std::ops::Range<usize>),
    ) -> u64 {
        let mut at = from;
        let mut index = self.chunks.partition_point(|chunk| chunk.new_data_end <= at);
        while at < to
            && let Some(chunk) = self.chunks.get(index)
        {
            let end = chunk.new_data_end.min(to);
            visit(
                &chunk.bytes,
                (at - chunk.buffer_file_position) as usize
                    ..(end - chunk.buffer_file_position) as usize,
            );
            at = end;
            index += 1;
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(buffer_start: u64, from: u64, end: u64) -> Chunk<Rc<[u8]>> {
        let bytes: Rc<[u8]> = (buffer_start..end).map(|i| i as u8).collect();
        Chunk {
            bytes,
            buffer_file_position: buffer_start,
            new_data_start: from,
            new_data_end: end,
            memory_bytes: 4096,
            usage_guard: None,
        }
    }

    fn batch_at(base_offset: u64, position: u64, len: u64) -> BatchLocation {
        let base_timestamp = 100 + base_offset;
        BatchLocation { base_offset, base_timestamp, message_count: 2, position, len }
    }

    fn sample_cache() -> TailCache<Rc<[u8]>> {
        let mut cache = TailCache::new(10);
        for (n, position) in [(0, 10), (2, 30), (4, 50), (6, 70)] {
            cache.push_batch(batch_at(n, position, 20));
        }
        assert_eq!(cache.push_chunk(chunk(0, 10, 40)), 0);
        assert_eq!(cache.push_chunk(chunk(32, 40, 75)), 1);
        cache
    }

    #[test]
    fn a_range_read_spans_cached_chunks_and_stops_where_the_last_chunk_ends() {
        let cache = sample_cache();
        let mut got = Vec::new();
        let rest = cache.visit_range(30, 90, |bytes, range| got.extend_from_slice(&bytes[range]));
        assert_eq!(rest, 75);
        assert_eq!(got, (30..75).map(|i| i as u8).collect::<Vec<_>>());
        assert_eq!(cache.visit_range(80, 90, |_, _| panic!("only in the tail")), 80);
    }

    #[test]
    fn evicting_a_chunk_drops_the_batches_that_begin_in_it() {
        let mut cache = sample_cache();
        cache.evict_through_chunk(0);
        assert_eq!(cache.batches().front().map(|b| b.base_offset), Some(4), "30..50 straddled");
        assert_eq!(cache.batch_index_for_offset(3), None);
        assert_eq!(cache.batch_index_for_offset(5), Some(0));
        assert_eq!(cache.batch_index_for_offset(8), None);
        cache.evict_through_chunk(7);
        assert!(cache.batches().is_empty(), "70..90 straddles the chunk and the tail");
        cache.push_batch(batch_at(8, 90, 5));
        assert_eq!(cache.batch_index_for_offset(9), Some(0));
    }

    #[test]
    fn a_timestamp_lookup_succeeds_only_if_no_evicted_batch_can_match() {
        let cache = sample_cache();
        assert_eq!(cache.batch_index_for_time(100), None, "an evicted batch might match too");
        assert_eq!(cache.batch_index_for_time(101), Some(1));
        assert_eq!(cache.batch_index_for_time(107), None);
    }
}
