//! One memory budget for the two kinds of buffers cached for readers: chunks (the written buffers
//! of each log's tail) and windows (ranges read from files).
//!
//! Either kind may use the memory that the other does not need, and each keeps half when both want
//! more. So a consumer of old data does not evict the tails, and appends do not evict read-ahead
//! data. While no poll reads from the tails, windows that are still needed may take up to seven
//! eighths.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use corelog_io::SharedBytes;

use super::read_window::ReadWindow;
use super::reader_count::SequentialReaderCounter;
use super::tail_cache::{ChunkMemoryUsage, TailCache};
use super::window_cache::{READER_IDLE_AFTER_TICKS, WindowCache, WindowUsageState};

pub(super) struct BufferCache<S> {
    limit_bytes: usize,
    /// The written chunks of all tails, oldest first. Some may already have been dropped, for
    /// example after a segment roll.
    tail_chunks: VecDeque<CachedChunk<S>>,
    chunk_memory_usage: Rc<ChunkMemoryUsage>,
    pub(super) windows: WindowCache<S>,
    pub(super) readers: SequentialReaderCounter,
    /// The tick (second) at which a poll was last served from a partition's cached tail.
    pub(super) last_tail_read_tick: u64,
}

struct CachedChunk<S> {
    tail_cache: Weak<RefCell<TailCache<S>>>,
    chunk_number: u64,
}

impl<S: SharedBytes> CachedChunk<S> {
    fn is_in_memory(&self) -> bool {
        self.tail_cache
            .upgrade()
            .is_some_and(|tail_cache| tail_cache.borrow().first_chunk_number() <= self.chunk_number)
    }
}

/// A buffer that was evicted from the cache. Drop it only while the cache is not borrowed.
pub(super) enum EvictedBuffer<S> {
    Chunk { tail_cache: Weak<RefCell<TailCache<S>>>, chunk_number: u64 },
    Window(Rc<ReadWindow<S>>),
}

impl<S: SharedBytes> EvictedBuffer<S> {
    /// Releases the cache's reference to the bytes. Readers that hold the bytes can still use them.
    pub(super) fn drop_bytes(self) {
        match self {
            EvictedBuffer::Chunk { tail_cache, chunk_number: number } => {
                if let Some(tail_cache) = tail_cache.upgrade() {
                    tail_cache.borrow_mut().evict_through_chunk(number);
                }
            }
            EvictedBuffer::Window(window) => drop(window),
        }
    }
}

impl<S: SharedBytes> BufferCache<S> {
    pub(super) fn new(limit: usize) -> Self {
        BufferCache {
            limit_bytes: limit,
            tail_chunks: VecDeque::new(),
            chunk_memory_usage: Rc::default(),
            windows: WindowCache::new(),
            readers: SequentialReaderCounter::default(),
            last_tail_read_tick: 0,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.chunk_memory_usage.bytes.get() + self.windows.memory_bytes()
    }

    pub(super) fn push_chunk(&mut self, tail_cache: &Rc<RefCell<TailCache<S>>>, number: u64) {
        // Prune the entries of dropped chunks. Eviction also removes them, but runs only while the
        // cache is full.
        if self.tail_chunks.len() > 2 * self.chunk_memory_usage.chunks.get() {
            self.tail_chunks.retain(CachedChunk::is_in_memory);
        }
        tail_cache.borrow_mut().charge_chunk_memory(number, &self.chunk_memory_usage);
        self.tail_chunks
            .push_back(CachedChunk { tail_cache: Rc::downgrade(tail_cache), chunk_number: number });
    }

    /// The number of bytes that windows may use while readers still need them.
    pub(super) fn read_window_budget_bytes(&self) -> usize {
        let has_tail_readers =
            self.readers.current_tick() <= self.last_tail_read_tick + READER_IDLE_AFTER_TICKS;
        self.limit_bytes
            - self
                .chunk_memory_usage
                .bytes
                .get()
                .min(self.limit_bytes / if has_tail_readers { 2 } else { 8 })
    }

    /// Each sequential reader's share of the window budget, in bytes. Short scans inflate the
    /// reader count, so a minimum share applies while most of the budget is unused.
    pub(super) fn bytes_per_reader(&self) -> usize {
        let budget = self.read_window_budget_bytes();
        let needed =
            self.windows.memory_bytes() - self.windows.bytes_in_state(WindowUsageState::Consumed);
        let floor = if needed < budget / 2 { budget.min(128 << 10) } else { 0 };
        (budget / self.readers.recent_reader_count()).max(floor)
    }

    /// True if `window` can be read ahead without evicting a window that is still needed.
    pub(super) fn can_read_ahead(&self, window: &ReadWindow<S>) -> bool {
        let ahead =
            self.windows.bytes_in_state(WindowUsageState::ReadAhead) + window.memory_bytes();
        ahead <= self.limit_bytes / 2
            && ahead + self.windows.bytes_in_state(WindowUsageState::InUse)
                <= self.read_window_budget_bytes()
    }

    /// Evicts one buffer, if a budget is exceeded.
    pub(super) fn evict_excess(&mut self) -> Option<EvictedBuffer<S>> {
        if self.memory_bytes() <= self.limit_bytes {
            return None;
        }
        let allowed = match self.windows.bytes_in_state(WindowUsageState::Consumed) {
            0 => self.read_window_budget_bytes(),
            _ => self.limit_bytes / 2,
        };
        if self.windows.memory_bytes() > allowed || self.chunk_memory_usage.chunks.get() == 0 {
            return self.windows.evict().map(EvictedBuffer::Window);
        }
        self.evict_chunk()
    }

    /// Evicts the oldest written chunk.
    pub(super) fn evict_chunk(&mut self) -> Option<EvictedBuffer<S>> {
        let CachedChunk { tail_cache, chunk_number: number } = self.tail_chunks.pop_front()?;
        Some(EvictedBuffer::Chunk { tail_cache, chunk_number: number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::tail_cache::Chunk;

    type TestCache = BufferCache<Rc<[u8]>>;

    fn unread_window(from: u64, blocks: u64) -> Rc<ReadWindow<Rc<[u8]>>> {
        ReadWindow::unread(from, from + blocks * 4096)
    }

    fn cache_one_block_chunk(cache: &mut TestCache, tail_cache: &Rc<RefCell<TailCache<Rc<[u8]>>>>) {
        let chunk = Chunk {
            bytes: [].into(),
            buffer_file_position: 0,
            new_data_start: 0,
            new_data_end: 0,
            memory_bytes: 4096,
            usage_guard: None,
        };
        let number = tail_cache.borrow_mut().push_chunk(chunk);
        cache.push_chunk(tail_cache, number);
    }

    /// Evicts until the cache fits. Returns one letter per eviction: `c` for a chunk, `w` for a
    /// window.
    fn evict_all_excess(cache: &mut TestCache) -> String {
        let mut evictions = String::new();
        while let Some(evicted) = cache.evict_excess() {
            evictions.push(if matches!(evicted, EvictedBuffer::Chunk { .. }) { 'c' } else { 'w' });
            evicted.drop_bytes();
        }
        evictions
    }

    #[test]
    fn tail_buffers_and_read_windows_each_keep_half_of_an_overfull_cache() {
        // (chunks, windows, expected evictions). Each buffer is one block, and the budget is eight
        // blocks.
        for (chunks, windows, evictions) in [
            (8, 0, ""),
            (0, 8, ""),
            (10, 0, "cc"),
            (0, 10, "ww"),
            (8, 3, "ccc"),
            (3, 8, "www"),
            (6, 6, "wwcc"),
            (100, 4, &"c".repeat(96)),
        ] {
            let mut cache = TestCache::new(8 * 4096);
            let tail_cache = Rc::new(RefCell::new(TailCache::new(0)));
            (0..chunks).for_each(|_| cache_one_block_chunk(&mut cache, &tail_cache));
            for n in 0..windows {
                cache.windows.insert(1, 0, &unread_window(n * 4096, 1), WindowUsageState::Consumed);
            }
            assert_eq!(
                evict_all_excess(&mut cache),
                evictions,
                "{chunks} chunks, {windows} windows"
            );
        }
    }

    #[test]
    fn chunks_dropped_by_their_log_are_removed_from_the_cache_accounting() {
        let mut cache = TestCache::new(8 * 4096);
        let [idle, busy] = [(); 2].map(|()| Rc::new(RefCell::new(TailCache::new(0))));
        cache_one_block_chunk(&mut cache, &idle);
        for _ in 0..100 {
            (0..3).for_each(|_| cache_one_block_chunk(&mut cache, &busy));
            assert_eq!(
                (evict_all_excess(&mut cache), cache.memory_bytes()),
                (String::new(), 4 * 4096)
            );
            busy.borrow_mut().reset_for_new_segment();
            assert_eq!(cache.memory_bytes(), 4096);
            assert!(cache.tail_chunks.len() <= 9, "{}", cache.tail_chunks.len());
        }
        cache_one_block_chunk(&mut cache, &busy);
        busy.borrow_mut().clear();
        drop(idle);
        assert_eq!(cache.memory_bytes(), 0);
    }

    #[test]
    fn read_ahead_is_limited_to_half_of_the_budget() {
        let mut cache = TestCache::new(8 * 4096);
        assert!(
            cache.can_read_ahead(&unread_window(0, 4))
                && !cache.can_read_ahead(&unread_window(0, 5))
        );
        let first = unread_window(0, 3);
        cache.windows.insert(1, 0, &first, WindowUsageState::ReadAhead);
        assert!(!cache.can_read_ahead(&unread_window(4 * 4096, 1)), "three blocks cost four");
        cache.windows.touch(1, 0, &first, WindowUsageState::InUse);
        assert!(cache.can_read_ahead(&unread_window(4 * 4096, 4)));
    }
}
