//! Chooses ranges of remote segments using their index, fetches them and verifies them.
//!
//! Callers never block here. They get a cache entry, or a future to wait on.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use corelog_format::tier::{
    CATALOG_KEY, Found, RemoteManifest, RemoteSegment, Summary, Walk, manifest_key,
};
use corelog_format::{BATCH_BYTES_MAX, FileKind, INDEX_ENTRY_LEN, IndexEntry, checksum};
use corelog_io::store::{StoreError, StoreErrorKind, found};
use corelog_io::task::boxed;
use corelog_io::{Platform, Spawn};

use super::Tier;
use super::cache::{
    CacheEntry, CacheKey, EntryKind, FetchReason, FetchedBatch, FetchedBatches, FetchedContent,
    PlannedEntry,
};
use crate::signal::SignalWait;

/// The size of a fetch for a sequential reader. Other readers fetch `NON_SEQUENTIAL_FETCH_BYTES`.
pub(super) const SEQUENTIAL_FETCH_BYTES: u64 = 4 << 20;
const NON_SEQUENTIAL_FETCH_BYTES: u64 = 1 << 20;
/// On a slow link, ranges shrink until they arrive in this time, well within a poll's timeout.
const TARGET_FETCH_DURATION_US: u64 = 2_000_000;
const FETCH_BYTES_MIN: u64 = 128 << 10;
/// The read-ahead distance is an eighth of the bytes read sequentially, up to this many ranges of
/// the maximum size.
const READ_AHEAD_FULL_SIZE_RANGES_MAX: u64 = 4;
const READ_AHEAD_RANGES_MAX: usize = 16;
/// The number of bytes verified before yielding to other tasks.
const VERIFIED_BYTES_PER_YIELD: usize = 1 << 20;

/// A segment in the bucket.
#[derive(Clone, Copy)]
pub(crate) struct SegmentObject {
    pub(crate) incarnation: u64,
    pub(crate) partition_id: u32,
    pub(crate) segment: RemoteSegment,
}

/// The reason why the cache cannot supply a range or an index.
pub(crate) enum CacheMiss {
    /// It is being fetched.
    Fetching(SignalWait),
    /// It cannot be fetched yet, for example because the cache is full of entries that other polls
    /// are waiting for.
    RetryLater,
    /// The object does not exist.
    ObjectMissing,
    Failed(StoreError),
}

/// A range of a log object that is fetched at once.
struct FetchRange {
    offsets: Range<u64>,
    positions: Range<u64>,
    /// The index entries inside the range; `None` if the index was not read.
    hints: Option<Vec<IndexEntry>>,
}

impl FetchedContent {
    fn to_miss(&self) -> CacheMiss {
        match self {
            FetchedContent::Failed(error) => CacheMiss::Failed(error.clone()),
            _ => CacheMiss::ObjectMissing,
        }
    }
}

impl<P: Platform> Tier<P> {
    /// Returns the cache entry whose range contains `offset`, and starts fetching the range if
    /// necessary.
    pub(crate) fn get_or_fetch_range(
        self: &Rc<Self>,
        object: SegmentObject,
        offset: u64,
        reason: FetchReason,
    ) -> Result<Rc<CacheEntry>, CacheMiss> {
        let key = CacheKey { incarnation: object.incarnation, kind: EntryKind::Batches, offset };
        let now_us = self.now_us();
        let segment = object.segment;
        if let Some(entry) = self.cache.entry_containing_offset(key, now_us) {
            return Ok(entry);
        }
        let before = offset.checked_sub(1).and_then(|last| {
            self.cache.entry_containing_offset(CacheKey { offset: last, ..key }, now_us)
        });
        let sequential_bytes =
            before.map_or(0, |before| before.bytes_read_sequentially_before + before.len);
        let wanted =
            if sequential_bytes == 0 { NON_SEQUENTIAL_FETCH_BYTES } else { SEQUENTIAL_FETCH_BYTES };
        let share = self.cache.max_fetch_bytes_per_reader(now_us).min(self.max_fetch_bytes.get());
        let cached = self.cache.next_cached_offset(key).unwrap_or(u64::MAX);
        let is_uncached = self
            .cache
            .next_cached_offset(CacheKey { offset: segment.base, ..key })
            .is_none_or(|at| at >= segment.end);
        let range = match segment.bytes <= share && is_uncached {
            // A small segment is fetched whole, without its index.
            true => FetchRange {
                offsets: segment.base..segment.end,
                positions: 0..segment.bytes,
                hints: None,
            },
            false => self.with_index(object, reason, |index| {
                range_to_fetch(index, &segment, offset, wanted.min(share), cached)
            })?,
        };
        let planned = PlannedEntry {
            end_offset: range.offsets.end,
            len: range.positions.end - range.positions.start,
            bytes_read_sequentially_before: sequential_bytes,
        };
        let key = CacheKey { offset: range.offsets.start, ..key };
        let entry = self.cache.reserve_entry_for_fetch(key, planned, reason, now_us);
        let entry = entry.ok_or(CacheMiss::RetryLater)?;
        self.spawn_fetch(&entry, async move |it| it.fetch_batches(object, range).await);
        Ok(entry)
    }

    /// The batches of an entry from [`Tier::get_or_fetch_range`].
    pub(crate) fn cached_batches<'a>(
        &self,
        entry: &'a CacheEntry,
    ) -> Result<&'a FetchedBatches, CacheMiss> {
        match entry.content(self.now_us()).map_err(CacheMiss::Fetching)? {
            FetchedContent::Batches(batches) => Ok(batches),
            other => Err(other.to_miss()),
        }
    }

    /// Applies `query` to the index of `object`. Starts fetching the index if it is not cached.
    pub(crate) fn with_index<T>(
        self: &Rc<Self>,
        object: SegmentObject,
        reason: FetchReason,
        query: impl FnOnce(&[IndexEntry]) -> T,
    ) -> Result<T, CacheMiss> {
        let segment = object.segment;
        let now_us = self.now_us();
        let key = CacheKey {
            incarnation: object.incarnation,
            kind: EntryKind::Index,
            offset: segment.base,
        };
        let entry = match self.cache.entry_containing_offset(key, now_us) {
            Some(entry) => entry,
            None => {
                let planned = PlannedEntry {
                    end_offset: segment.end,
                    len: segment.bytes / 2048,
                    bytes_read_sequentially_before: 0,
                };
                let entry = self
                    .cache
                    .reserve_entry_for_fetch(key, planned, reason, now_us)
                    .ok_or(CacheMiss::RetryLater)?;
                self.spawn_fetch(&entry, async move |tier| {
                    Ok(boxed(tier.download_or_rebuild_index(object))
                        .await?
                        .map(FetchedContent::Index))
                });
                entry
            }
        };
        match entry.content(now_us).map_err(CacheMiss::Fetching)? {
            FetchedContent::Index(index) => Ok(query(index)),
            other => Err(other.to_miss()),
        }
    }

    /// Starts fetching the ranges that a sequential reader of `entry` will need next. This happens
    /// once per entry.
    pub(crate) fn read_ahead(
        self: &Rc<Self>,
        entry: &CacheEntry,
        object_containing: impl Fn(u64) -> Option<SegmentObject>,
    ) {
        if entry.has_started_read_ahead.replace(true) {
            return;
        }
        let mut offset = entry.end_offset;
        let mut ahead = 0;
        let wanted = (entry.bytes_read_sequentially_before / 8)
            .clamp(1, READ_AHEAD_FULL_SIZE_RANGES_MAX * self.max_fetch_bytes.get());
        for _ in 0..READ_AHEAD_RANGES_MAX {
            let Some(object) = object_containing(offset).filter(|_| ahead < wanted) else { return };
            match self.get_or_fetch_range(object, offset, FetchReason::ReadAhead) {
                Ok(next) => (offset, ahead) = (next.end_offset, ahead + next.len),
                Err(miss) => {
                    return entry
                        .has_started_read_ahead
                        .set(!matches!(miss, CacheMiss::Fetching(_)));
                }
            }
        }
    }

    /// Fills `entry` in a separate task, because the poll that requested it may be dropped before
    /// the fetch completes.
    fn spawn_fetch(
        self: &Rc<Self>,
        entry: &Rc<CacheEntry>,
        fetch: impl AsyncFnOnce(&Self) -> Result<Option<FetchedContent>, StoreError> + 'static,
    ) {
        let tier = Rc::clone(self);
        let entry = Rc::clone(entry);
        self.platform.spawn().spawn(async move {
            let content = match fetch(&tier).await {
                Ok(content) => content.unwrap_or(FetchedContent::ObjectMissing),
                Err(error) => {
                    tier.update_stats(|stats| stats.fetch_errors += 1);
                    FetchedContent::Failed(error)
                }
            };
            entry.complete_fetch(content, tier.now_us());
        });
    }

    /// Fetches and verifies a range, and retries once if it is damaged. Returns `None` if the
    /// object is missing.
    async fn fetch_batches(
        &self,
        object: SegmentObject,
        range: FetchRange,
    ) -> Result<Option<FetchedContent>, StoreError> {
        let FetchRange { offsets, positions, mut hints } = range;
        if object.segment.bytes == 0 {
            return Ok(None);
        }
        let mut is_repeat = false;
        loop {
            let Some(bytes) = self.get_log_range(object, positions.clone()).await? else {
                return Ok(None);
            };
            let known = hints.clone().unwrap_or_default();
            let mut walk =
                Walk::new(object.partition_id, offsets.clone(), positions.clone(), known);
            let mut locations = Vec::new();
            let mut lost = Vec::new();
            let mut record = |found| match found {
                Found::Batch(header, position) => locations.push(FetchedBatch {
                    base_offset: header.base_offset,
                    timestamp: header.base_timestamp,
                    message_count: header.message_count,
                    position_in_buffer: (position - positions.start) as u32,
                    len: header.batch_length as u32,
                }),
                Found::Lost(range) => lost.push(range),
            };
            for slice in bytes.chunks(VERIFIED_BYTES_PER_YIELD) {
                walk.feed(slice, &mut record);
                self.platform.spawn().yield_now().await;
            }
            walk.finish(&mut record);
            if lost.is_empty() || std::mem::replace(&mut is_repeat, true) {
                locations.shrink_to_fit();
                return Ok(Some(FetchedContent::Batches(FetchedBatches {
                    bytes,
                    locations,
                    damaged_ranges: lost,
                })));
            }
            if hints.is_none() {
                hints = boxed(self.download_or_rebuild_index(object)).await?;
            }
        }
    }

    /// Downloads the index. Returns `None` if its object is missing or damaged in two consecutive
    /// reads.
    pub(crate) async fn download_index(
        &self,
        object: SegmentObject,
    ) -> Result<Option<Vec<IndexEntry>>, StoreError> {
        let RemoteSegment { bytes: len, index_checksum, .. } = object.segment;
        let key = object.segment.key(object.incarnation, FileKind::Index);
        for _ in 0..2 {
            // Request enough for one entry per batch of the smallest size, plus one byte so that
            // the range is never empty.
            let bytes = self.get_range(&key, 0..len / 8 + 1).await?;
            if let Some(bytes) = bytes.filter(|bytes| checksum::xxh3(bytes) == index_checksum) {
                let entries = bytes.as_chunks::<INDEX_ENTRY_LEN>().0.iter();
                return Ok(Some(entries.map(IndexEntry::decode).collect()));
            }
        }
        Ok(None)
    }

    /// Downloads the index, or rebuilds it from the log if its object is missing or damaged.
    async fn download_or_rebuild_index(
        &self,
        object: SegmentObject,
    ) -> Result<Option<Vec<IndexEntry>>, StoreError> {
        let len = object.segment.bytes;
        let stored = boxed(self.download_index(object)).await?;
        // In an object uploaded by an earlier release, the index of a damaged segment may end at
        // the damage. Rebuild it if the rest of the segment is too long to fetch at once.
        let last = stored.as_ref().map(|index| index.last().map_or(0, |entry| entry.position));
        if last.is_some_and(|last| !object.segment.is_damaged || len <= last + BATCH_BYTES_MAX) {
            return Ok(stored);
        }
        let mut summary = Summary::new(object.new_batch_walk(stored.unwrap_or_default()));
        for at in (0..len).step_by(VERIFIED_BYTES_PER_YIELD) {
            let range = at..len.min(at + VERIFIED_BYTES_PER_YIELD as u64);
            let Some(bytes) = self.get_log_range(object, range).await? else { return Ok(None) };
            summary.feed(&bytes);
        }
        summary.finish();
        Ok(Some(summary.index))
    }

    /// Downloads a range of a segment's log. Returns `None` only if the object is missing from a
    /// bucket that should have it. Fails with `Conflict` if the bucket's manifest lists a different
    /// object for the segment.
    async fn get_log_range(
        &self,
        object: SegmentObject,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, StoreError> {
        let SegmentObject { incarnation, segment, .. } = object;
        if range.is_empty() {
            return Ok(Some(Bytes::new()));
        }
        let key = segment.key(incarnation, FileKind::Log);
        for _ in 0..2 {
            if let Some(bytes) = self.get_range(&key, range.clone()).await? {
                return Ok(Some(bytes));
            }
        }
        // A wrong or absent bucket also reports the object as missing, and that must not make a
        // reader skip messages.
        let manifest = match self.store.get(&manifest_key(incarnation)).await {
            // If the catalog exists, the bucket is reachable, and a missing manifest is treated
            // like a damaged one.
            Err(error) if error.kind == StoreErrorKind::NotFound => {
                found(self.store.get_range(CATALOG_KEY, 0..1).await)?.ok_or(error)?;
                Bytes::new()
            }
            result => result?.0,
        };
        let is_listed =
            |stored: RemoteManifest| stored.holding(segment.base).is_none_or(|s| *s == segment);
        if RemoteManifest::decode(&manifest, incarnation).is_ok_and(is_listed) {
            // Try once more, because the bucket may have become reachable only after the earlier
            // requests.
            return found(self.store.get_range(&key, range).await);
        }
        let why =
            format!("{key} is missing, and the bucket's manifest differs from the local copy");
        Err(StoreError::new(StoreErrorKind::Conflict, why))
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        self.update_stats(|stats| stats.fetches += 1);
        let began_us = self.now_us();
        let bytes = found(self.store.get_range(key, range).await)?;
        let len = bytes.as_ref().map_or(0, Bytes::len) as u64;
        self.update_stats(|stats| stats.fetched_bytes += len);
        // The duration of a smaller read reflects latency, not bandwidth.
        if len >= FETCH_BYTES_MIN {
            let in_time =
                len * TARGET_FETCH_DURATION_US / self.now_us().saturating_sub(began_us).max(1);
            self.max_fetch_bytes.set(in_time.clamp(FETCH_BYTES_MIN, SEQUENTIAL_FETCH_BYTES));
        }
        Ok(bytes)
    }
}

/// Returns a range of about `len` bytes that contains `offset`. It ends no later than
/// `next_cached_offset`, the next offset that is already in the cache.
fn range_to_fetch(
    index: &[IndexEntry],
    segment: &RemoteSegment,
    offset: u64,
    len: u64,
    next_cached_offset: u64,
) -> FetchRange {
    let (before, after) = index.split_at(index.partition_point(|e| e.base_offset <= offset));
    let (first, from) = before.last().map_or((segment.base, 0), |e| (e.base_offset, e.position));
    let inside =
        after.partition_point(|e| e.position < from + len && e.base_offset < next_cached_offset);
    let (end, to) =
        after.get(inside).map_or((segment.end, segment.bytes), |e| (e.base_offset, e.position));
    // Limit the length, because two entries can be far apart if the segment is damaged.
    let to = to.min(from + len + NON_SEQUENTIAL_FETCH_BYTES + BATCH_BYTES_MAX);
    FetchRange { offsets: first..end, positions: from..to, hints: Some(after[..inside].to_vec()) }
}
