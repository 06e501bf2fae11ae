//! A shard's cache for remote reads. It holds verified ranges and indexes, shared by all readers.
//!
//! An entry counts against the budget from the moment it is requested. Entries that were read to
//! their end are evicted first, then the least recently used. Read-ahead never evicts an entry that
//! is being read.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::IndexEntry;
use corelog_format::tier::Lost;
use corelog_io::store::StoreError;

use super::has_elapsed;
use crate::signal::{Signal, SignalWait};

/// An entry that has not been used for this long is assumed to have no reader.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a fetched entry is pinned for the poll that requested it, and how long a failed fetch
/// is cached.
const FETCH_RESULT_RETENTION_TIME: Duration = Duration::from_secs(1);
/// The minimum cost of an entry in bytes, which bounds the number of entries.
const ENTRY_COST_BYTES_MIN: u64 = 16 << 10;
const FETCH_BYTES_PER_READER_MIN: u64 = 64 << 10;

/// What a cache entry holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EntryKind {
    Batches,
    Index,
}

/// Identifies a cache entry. The entries of one partition and kind are ordered by offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CacheKey {
    pub(crate) incarnation: u64,
    pub(crate) kind: EntryKind,
    /// The entry's first offset.
    pub(crate) offset: u64,
}

/// Why data is fetched from the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchReason {
    /// A poll needs it now.
    Poll,
    ReadAhead,
}

/// What is known about a [`CacheEntry`] before it is fetched.
pub(super) struct PlannedEntry {
    pub(super) end_offset: u64,
    pub(super) len: u64,
    pub(super) bytes_read_sequentially_before: u64,
}

/// The result of a fetch from the object store.
pub(crate) enum FetchedContent {
    Index(Vec<IndexEntry>),
    Batches(FetchedBatches),
    /// The object is missing.
    ObjectMissing,
    Failed(StoreError),
}

/// A fetched and verified range of a segment.
pub(crate) struct FetchedBatches {
    pub(crate) bytes: Bytes,
    /// The verified batches, ascending.
    pub(crate) locations: Vec<FetchedBatch>,
    /// The offset ranges that have no valid batch.
    pub(crate) damaged_ranges: Vec<Lost>,
}

/// The offsets, timestamp and position of a batch in [`FetchedBatches::bytes`].
#[derive(Clone, Copy)]
pub(crate) struct FetchedBatch {
    pub(crate) base_offset: u64,
    pub(crate) timestamp: u64,
    pub(crate) message_count: u32,
    pub(crate) position_in_buffer: u32,
    pub(crate) len: u32,
}

#[derive(Default)]
pub(crate) struct CacheEntry {
    /// The offset after the entry's last message.
    pub(crate) end_offset: u64,
    pub(crate) len: u64,
    /// The number of bytes that were read sequentially before this entry.
    pub(crate) bytes_read_sequentially_before: u64,
    /// Whether read-ahead has already been started from this entry.
    pub(crate) has_started_read_ahead: Cell<bool>,
    content: OnceCell<FetchedContent>,
    fetch_finished: Rc<Signal>,
    fetched_at_us: Cell<u64>,
    last_used_at_us: Cell<u64>,
    usage_state: Cell<EntryUsageState>,
    cost_bytes: Cell<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum EntryUsageState {
    /// A poll has requested the entry and has not read it yet.
    #[default]
    Requested,
    InUse,
    /// A reader has read the entry to its end.
    Consumed,
}

impl CacheEntry {
    /// Returns the entry's content or, if it is still being fetched, a future that completes when
    /// it arrives.
    pub(crate) fn content(&self, now_us: u64) -> Result<&FetchedContent, SignalWait> {
        self.last_used_at_us.set(now_us);
        let content = self.content.get();
        self.usage_state.set(if content.is_some() {
            EntryUsageState::InUse
        } else {
            EntryUsageState::Requested
        });
        content.ok_or_else(|| self.fetch_finished.wait())
    }

    /// Stores the result of the entry's fetch, and wakes the waiting polls.
    pub(super) fn complete_fetch(&self, content: FetchedContent, now_us: u64) {
        let cost = match &content {
            FetchedContent::Index(index) => size_of_val(&index[..]),
            FetchedContent::Batches(batches) => {
                batches.bytes.len() + size_of_val(&batches.locations[..])
            }
            FetchedContent::ObjectMissing | FetchedContent::Failed(_) => 0,
        };
        self.cost_bytes.set((cost as u64).max(ENTRY_COST_BYTES_MIN));
        self.fetched_at_us.set(now_us);
        self.last_used_at_us.set(now_us);
        let _ = self.content.set(content);
        self.fetch_finished.raise();
    }

    pub(crate) fn mark_consumed(&self) {
        self.usage_state.set(EntryUsageState::Consumed);
    }

    fn is_still_needed(&self, now_us: u64) -> bool {
        self.content.get().is_none()
            || (self.usage_state.get() != EntryUsageState::Consumed
                && !has_elapsed(IDLE_TIMEOUT, self.last_used_at_us.get(), now_us))
    }

    fn is_pinned(&self, now_us: u64) -> bool {
        self.content.get().is_none()
            || (self.usage_state.get() == EntryUsageState::Requested
                && !has_elapsed(FETCH_RESULT_RETENTION_TIME, self.fetched_at_us.get(), now_us))
    }

    /// Whether a cached failure or damaged range has expired. These expire soon, because the store
    /// may have recovered.
    fn is_expired_failure(&self, now_us: u64) -> bool {
        let lifetime = match self.content.get() {
            Some(FetchedContent::Failed(_) | FetchedContent::ObjectMissing) => {
                FETCH_RESULT_RETENTION_TIME
            }
            Some(FetchedContent::Batches(batches)) if !batches.damaged_ranges.is_empty() => {
                IDLE_TIMEOUT
            }
            _ => return false,
        };
        has_elapsed(lifetime, self.fetched_at_us.get(), now_us)
    }
}

pub(crate) struct RemoteCache {
    entries: RefCell<BTreeMap<CacheKey, Rc<CacheEntry>>>,
    limit_bytes: u64,
}

impl RemoteCache {
    pub(super) fn new(limit: usize) -> Self {
        RemoteCache { entries: RefCell::default(), limit_bytes: limit as u64 }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.entries.borrow().values().map(|entry| entry.cost_bytes.get()).sum()
    }

    /// Returns the entry that contains the offset in `key`, for the same partition and kind (index
    /// or batches).
    pub(crate) fn entry_containing_offset(
        &self,
        key: CacheKey,
        now_us: u64,
    ) -> Option<Rc<CacheEntry>> {
        let mut entries = self.entries.borrow_mut();
        let (found, entry) = entries.range(CacheKey { offset: 0, ..key }..=key).next_back()?;
        let found = *found;
        let entry = Rc::clone(entry);
        if entry.is_expired_failure(now_us) {
            entries.remove(&found);
            return None;
        }
        (key.offset < entry.end_offset).then_some(entry)
    }

    /// Drops all entries of a partition. Called when one of its objects was replaced.
    pub(crate) fn invalidate_partition(&self, incarnation: u64) {
        self.entries.borrow_mut().retain(|key, _| key.incarnation != incarnation);
    }

    /// Returns the first offset of the next entry after `key`, for the same partition and kind.
    pub(super) fn next_cached_offset(&self, key: CacheKey) -> Option<u64> {
        let range =
            CacheKey { offset: key.offset + 1, ..key }..=CacheKey { offset: u64::MAX, ..key };
        self.entries.borrow().range(range).next().map(|(key, _)| key.offset)
    }

    /// The largest range size at which the cache can hold one range for every reader.
    pub(super) fn max_fetch_bytes_per_reader(&self, now_us: u64) -> u64 {
        let live =
            self.entries.borrow().values().filter(|entry| entry.is_still_needed(now_us)).count();
        (self.limit_bytes * 3 / 4 / (live as u64 + 1)).max(FETCH_BYTES_PER_READER_MIN)
    }

    /// Inserts an entry that is about to be fetched, evicting others as needed. Returns `None` if
    /// there is currently no space.
    pub(super) fn reserve_entry_for_fetch(
        &self,
        key: CacheKey,
        planned: PlannedEntry,
        reason: FetchReason,
        now_us: u64,
    ) -> Option<Rc<CacheEntry>> {
        let PlannedEntry { end_offset, len, bytes_read_sequentially_before } = planned;
        let mut bytes = self.used_bytes();
        let mut entries = self.entries.borrow_mut();
        let cost = len.max(ENTRY_COST_BYTES_MIN);
        let is_protected = |entry: &CacheEntry| match reason {
            FetchReason::ReadAhead => entry.is_still_needed(now_us),
            FetchReason::Poll => entry.is_pinned(now_us),
        };
        let protected_bytes: u64 =
            entries.values().filter(|e| is_protected(e)).map(|e| e.cost_bytes.get()).sum();
        let fits = match reason {
            FetchReason::ReadAhead => protected_bytes + cost <= self.limit_bytes / 2,
            // A batch larger than the cache is admitted when no other entry is pinned.
            FetchReason::Poll => protected_bytes + cost <= self.limit_bytes || protected_bytes == 0,
        };
        if !fits {
            return None;
        }
        while bytes + cost > self.limit_bytes {
            let others = entries.iter().filter(|(_, entry)| !is_protected(entry));
            let oldest = others.min_by_key(|(_, entry)| {
                (entry.is_still_needed(now_us), entry.last_used_at_us.get())
            });
            let Some(oldest) = oldest.map(|(key, _)| *key) else { break };
            bytes -= entries.remove(&oldest).map_or(0, |entry| entry.cost_bytes.get());
        }
        let stage = Cell::new(match reason {
            FetchReason::ReadAhead => EntryUsageState::InUse,
            FetchReason::Poll => EntryUsageState::Requested,
        });
        let entry = Rc::new(CacheEntry {
            end_offset,
            len,
            bytes_read_sequentially_before,
            usage_state: stage,
            cost_bytes: cost.into(),
            ..CacheEntry::default()
        });
        entries.insert(key, Rc::clone(&entry));
        Some(entry)
    }
}
