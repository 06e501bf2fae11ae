//! A shard's memory for remote reads: verified ranges and indexes, shared by all readers.
//!
//! An entry counts against the budget from the moment it is requested. Entries that were read to their
//! end go first, then the least recently used. Read-ahead never displaces one that is being read.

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

/// An entry that nobody has used for this long has no reader.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a fetched entry is kept for the poll that asked for it, and a failure for all polls.
const FRESH_PERIOD: Duration = Duration::from_secs(1);
/// The least that an entry counts for, which bounds their number.
const COST_MIN: u64 = 16 << 10;
const RANGE_MIN: u64 = 64 << 10;

/// Incarnation, whether it is an index, and first offset.
pub(crate) type CacheKey = (u64, bool, u64);

/// What a fetch brought.
pub(crate) enum FetchedContent {
    Index(Vec<IndexEntry>),
    FetchedBatches(FetchedBatches),
    /// The object is missing.
    Missing,
    Failed(StoreError),
}

/// A range of a segment.
pub(crate) struct FetchedBatches {
    pub(crate) bytes: Bytes,
    /// The verified batches, ascending.
    pub(crate) locations: Vec<FetchedBatch>,
    /// All other offsets.
    pub(crate) lost: Vec<Lost>,
}

/// A batch in [`Batches::bytes`].
#[derive(Clone, Copy)]
pub(crate) struct FetchedBatch {
    pub(crate) base_offset: u64,
    pub(crate) timestamp: u64,
    pub(crate) message_count: u32,
    pub(crate) at: u32,
    pub(crate) len: u32,
}

#[derive(Default)]
pub(crate) struct CacheEntry {
    /// The offset after its last.
    pub(crate) end: u64,
    pub(crate) len: u64,
    /// Bytes that were read in sequence before it.
    pub(crate) sequential_bytes: u64,
    /// Read-ahead was begun from it.
    pub(crate) has_started_read_ahead: Cell<bool>,
    content: OnceCell<FetchedContent>,
    arrived: Rc<Signal>,
    arrived_us: Cell<u64>,
    used_us: Cell<u64>,
    stage: Cell<EntryStage>,
    cost: Cell<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum EntryStage {
    /// A poll has asked for it and not yet seen it.
    #[default]
    Requested,
    InUse,
    /// A reader has reached its end.
    Consumed,
}

impl CacheEntry {
    /// Its content, or something that ends when that arrives.
    pub(crate) fn content(&self, now_us: u64) -> Result<&FetchedContent, SignalWait> {
        self.used_us.set(now_us);
        let content = self.content.get();
        self.stage.set(if content.is_some() { EntryStage::InUse } else { EntryStage::Requested });
        content.ok_or_else(|| self.arrived.wait())
    }

    /// Stores the result of its fetch.
    pub(super) fn fill(&self, content: FetchedContent, now_us: u64) {
        let cost = match &content {
            FetchedContent::Index(index) => size_of_val(&index[..]),
            FetchedContent::FetchedBatches(batches) => {
                batches.bytes.len() + size_of_val(&batches.locations[..])
            }
            FetchedContent::Missing | FetchedContent::Failed(_) => 0,
        };
        self.cost.set((cost as u64).max(COST_MIN));
        self.arrived_us.set(now_us);
        self.used_us.set(now_us);
        let _ = self.content.set(content);
        self.arrived.raise();
    }

    pub(crate) fn mark_consumed(&self) {
        self.stage.set(EntryStage::Consumed);
    }

    fn is_live(&self, now_us: u64) -> bool {
        self.content.get().is_none()
            || (self.stage.get() != EntryStage::Consumed
                && !has_elapsed(IDLE_TIMEOUT, self.used_us.get(), now_us))
    }

    fn is_pinned(&self, now_us: u64) -> bool {
        self.content.get().is_none()
            || (self.stage.get() == EntryStage::Requested
                && !has_elapsed(FRESH_PERIOD, self.arrived_us.get(), now_us))
    }

    /// A failure or damage is not believed for long: the store may have recovered.
    fn has_expired(&self, now_us: u64) -> bool {
        let lasts = match self.content.get() {
            Some(FetchedContent::Failed(_) | FetchedContent::Missing) => FRESH_PERIOD,
            Some(FetchedContent::FetchedBatches(batches)) if !batches.lost.is_empty() => {
                IDLE_TIMEOUT
            }
            _ => return false,
        };
        has_elapsed(lasts, self.arrived_us.get(), now_us)
    }
}

pub(crate) struct RemoteCache {
    entries: RefCell<BTreeMap<CacheKey, Rc<CacheEntry>>>,
    limit: u64,
}

impl RemoteCache {
    pub(super) fn new(limit: usize) -> Self {
        RemoteCache { entries: RefCell::default(), limit: limit as u64 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.entries.borrow().values().map(|entry| entry.cost.get()).sum()
    }

    /// The entry of `key`'s kind that holds its offset.
    pub(crate) fn find(&self, key: CacheKey, now_us: u64) -> Option<Rc<CacheEntry>> {
        let mut entries = self.entries.borrow_mut();
        let (found, entry) = entries.range((key.0, key.1, 0)..=key).next_back()?;
        let (found, entry) = (*found, Rc::clone(entry));
        if entry.has_expired(now_us) {
            entries.remove(&found);
            return None;
        }
        (key.2 < entry.end).then_some(entry)
    }

    /// Drops the entries of a partition, one of whose objects was replaced.
    pub(crate) fn invalidate_partition(&self, incarnation: u64) {
        self.entries.borrow_mut().retain(|key, _| key.0 != incarnation);
    }

    /// The first offset of the next entry of `key`'s kind.
    pub(super) fn next_cached_offset(&self, key: CacheKey) -> Option<u64> {
        let range = (key.0, key.1, key.2 + 1)..=(key.0, key.1, u64::MAX);
        self.entries.borrow().range(range).next().map(|(key, _)| key.2)
    }

    /// The longest range that lets every reader keep one.
    pub(super) fn reader_share(&self, now_us: u64) -> u64 {
        let live = self.entries.borrow().values().filter(|entry| entry.is_live(now_us)).count();
        (self.limit * 3 / 4 / (live as u64 + 1)).max(RANGE_MIN)
    }

    /// Makes room for an entry that is about to be fetched. `None` if there is none now.
    pub(super) fn reserve(
        &self,
        key: CacheKey,
        (end, len, sequential_bytes): (u64, u64, u64),
        is_ahead: bool,
        now_us: u64,
    ) -> Option<Rc<CacheEntry>> {
        let mut bytes = self.bytes();
        let (mut entries, cost) = (self.entries.borrow_mut(), len.max(COST_MIN));
        let stays = |entry: &CacheEntry| match is_ahead {
            true => entry.is_live(now_us),
            false => entry.is_pinned(now_us),
        };
        let staying: u64 = entries.values().filter(|e| stays(e)).map(|e| e.cost.get()).sum();
        let fits = match is_ahead {
            true => staying + cost <= self.limit / 2,
            // A batch that exceeds the cache is read alone.
            false => staying + cost <= self.limit || staying == 0,
        };
        if !fits {
            return None;
        }
        while bytes + cost > self.limit {
            let others = entries.iter().filter(|(_, entry)| !stays(entry));
            let oldest =
                others.min_by_key(|(_, entry)| (entry.is_live(now_us), entry.used_us.get()));
            let Some(oldest) = oldest.map(|(key, _)| *key) else { break };
            bytes -= entries.remove(&oldest).map_or(0, |entry| entry.cost.get());
        }
        let stage = Cell::new(if is_ahead { EntryStage::InUse } else { EntryStage::Requested });
        let entry = Rc::new(CacheEntry {
            end,
            len,
            sequential_bytes,
            stage,
            cost: cost.into(),
            ..CacheEntry::default()
        });
        entries.insert(key, Rc::clone(&entry));
        Some(entry)
    }
}
