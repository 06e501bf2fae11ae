//! Chooses ranges of remote segments by their index, fetches them and verifies them.
//!
//! Nothing here waits: a caller gets an entry of the cache, or something to wait for.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use corelog_format::tier::{
    CATALOG_KEY, Found, RemoteManifest, RemoteSegment, Summary, Walk, manifest_key,
};
use corelog_format::{BATCH_BYTES_MAX, FileKind, INDEX_ENTRY_LEN, IndexEntry, checksum};
use corelog_io::store::{StoreError, StoreErrorKind, found};
use corelog_io::{Platform, Spawn};

use super::Tier;
use super::cache::{Batches, Content, Entry, Place};
use crate::signal::Wait;

/// The range of a sequential reader, and of any other.
pub(super) const RANGE_BYTES: u64 = 4 << 20;
const FIRST_RANGE_BYTES: u64 = 1 << 20;
/// On a slow link, ranges shrink until they arrive in this time, well within a poll's timeout.
const RANGE_US: u64 = 2_000_000;
const SLOW_RANGE_BYTES: u64 = 128 << 10;
/// Read-ahead grows with an eighth of what was read in sequence, up to this many of the longest ranges.
const AHEAD_FULL_RANGES: u64 = 4;
const AHEAD_RANGES_MAX: usize = 16;
/// Bytes that are verified before other tasks get a turn.
const SLICE_BYTES: usize = 1 << 20;

/// A segment in the bucket.
#[derive(Clone, Copy)]
pub(crate) struct Object {
    pub(crate) incarnation: u64,
    pub(crate) partition_id: u32,
    pub(crate) segment: RemoteSegment,
}

/// Why something is not in the cache.
pub(crate) enum Miss {
    /// It is being fetched.
    Fetching(Wait),
    /// It cannot be fetched yet, as when the cache is full of what other polls are waiting for.
    Later,
    /// The object does not exist.
    Missing,
    Failed(StoreError),
}

impl Content {
    fn miss(&self) -> Miss {
        match self {
            Content::Failed(error) => Miss::Failed(error.clone()),
            _ => Miss::Missing,
        }
    }
}

impl<P: Platform> Tier<P> {
    /// The entry with the range that holds `offset`. Begins to fetch it if necessary.
    pub(crate) fn range(
        self: &Rc<Self>,
        object: Object,
        offset: u64,
        is_ahead: bool,
    ) -> Result<Rc<Entry>, Miss> {
        let (key, now_us, segment) =
            ((object.incarnation, false, offset), self.now_us(), object.segment);
        if let Some(entry) = self.cache.holding(key, now_us) {
            return Ok(entry);
        }
        let before =
            offset.checked_sub(1).and_then(|last| self.cache.holding((key.0, false, last), now_us));
        let run = before.map_or(0, |before| before.run + before.len);
        let wanted = if run == 0 { FIRST_RANGE_BYTES } else { RANGE_BYTES };
        let share = self.cache.share(now_us).min(self.range_bytes.get());
        let cached = self.cache.after(key).unwrap_or(u64::MAX);
        let is_uncached =
            self.cache.after((key.0, false, segment.base)).is_none_or(|at| at >= segment.end);
        let (offsets, positions, hints) = match segment.bytes <= share && is_uncached {
            // A short segment needs no index.
            true => (segment.base..segment.end, 0..segment.bytes, None),
            false => self.with_index(object, is_ahead, |index| {
                cut(index, &segment, offset, wanted.min(share), cached)
            })?,
        };
        let about = (offsets.end, positions.end - positions.start, run);
        let entry = self.cache.reserve((key.0, false, offsets.start), about, is_ahead, now_us);
        let entry = entry.ok_or(Miss::Later)?;
        self.fill(&entry, async move |it| {
            it.fetch_batches(object, offsets, positions, hints).await
        });
        Ok(entry)
    }

    /// The batches of an entry from [`Tier::range`].
    pub(crate) fn batches<'a>(&self, entry: &'a Entry) -> Result<&'a Batches, Miss> {
        match entry.content(self.now_us()).map_err(Miss::Fetching)? {
            Content::Batches(batches) => Ok(batches),
            other => Err(other.miss()),
        }
    }

    /// What `look` finds in the index of `object`. Begins to fetch that if necessary.
    pub(crate) fn with_index<T>(
        self: &Rc<Self>,
        object: Object,
        is_ahead: bool,
        look: impl FnOnce(&[IndexEntry]) -> T,
    ) -> Result<T, Miss> {
        let (segment, now_us) = (object.segment, self.now_us());
        let key = (object.incarnation, true, segment.base);
        let entry = match self.cache.holding(key, now_us) {
            Some(entry) => entry,
            None => {
                let about = (segment.end, segment.bytes / 2048, 0);
                let entry = self.cache.reserve(key, about, is_ahead, now_us).ok_or(Miss::Later)?;
                self.fill(&entry, async move |tier| {
                    Ok(tier.fetch_index(object).await?.map(Content::Index))
                });
                entry
            }
        };
        match entry.content(now_us).map_err(Miss::Fetching)? {
            Content::Index(index) => Ok(look(index)),
            other => Err(other.miss()),
        }
    }

    /// Begins to fetch what a sequential reader of `entry` will want next, once per entry.
    pub(crate) fn read_ahead(
        self: &Rc<Self>,
        entry: &Entry,
        holding: impl Fn(u64) -> Option<Object>,
    ) {
        if entry.has_led.replace(true) {
            return;
        }
        let (mut offset, mut ahead) = (entry.end, 0);
        let wanted = (entry.run / 8).clamp(1, AHEAD_FULL_RANGES * self.range_bytes.get());
        for _ in 0..AHEAD_RANGES_MAX {
            let Some(object) = holding(offset).filter(|_| ahead < wanted) else { return };
            match self.range(object, offset, true) {
                Ok(next) => (offset, ahead) = (next.end, ahead + next.len),
                Err(miss) => return entry.has_led.set(!matches!(miss, Miss::Fetching(_))),
            }
        }
    }

    /// Fills `entry` in a task of its own: the poll that asked may be gone before it ends.
    fn fill(
        self: &Rc<Self>,
        entry: &Rc<Entry>,
        fetch: impl AsyncFnOnce(&Self) -> Result<Option<Content>, StoreError> + 'static,
    ) {
        let (tier, entry) = (Rc::clone(self), Rc::clone(entry));
        self.platform.spawn().spawn(async move {
            let content = match fetch(&tier).await {
                Ok(content) => content.unwrap_or(Content::Missing),
                Err(error) => {
                    tier.count(|stats| stats.fetch_errors += 1);
                    Content::Failed(error)
                }
            };
            entry.fill(content, tier.now_us());
        });
    }

    /// Fetches a range, and once more if it is damaged. `None` if the object is missing.
    async fn fetch_batches(
        &self,
        object: Object,
        offsets: Range<u64>,
        positions: Range<u64>,
        mut hints: Option<Vec<IndexEntry>>,
    ) -> Result<Option<Content>, StoreError> {
        if object.segment.bytes == 0 {
            return Ok(None);
        }
        let mut is_repeat = false;
        loop {
            let Some(bytes) = self.get_log(object, positions.clone()).await? else {
                return Ok(None);
            };
            let known = hints.clone().unwrap_or_default();
            let mut walk =
                Walk::new(object.partition_id, offsets.clone(), positions.clone(), known);
            let (mut places, mut lost) = (Vec::new(), Vec::new());
            let mut note = |found| match found {
                Found::Batch(header, position) => places.push(Place {
                    base_offset: header.base_offset,
                    timestamp: header.base_timestamp,
                    count: header.message_count,
                    at: (position - positions.start) as u32,
                    len: header.batch_length as u32,
                }),
                Found::Lost(range) => lost.push(range),
            };
            for slice in bytes.chunks(SLICE_BYTES) {
                walk.feed(slice, &mut note);
                self.platform.spawn().yield_now().await;
            }
            walk.finish(&mut note);
            if lost.is_empty() || std::mem::replace(&mut is_repeat, true) {
                places.shrink_to_fit();
                return Ok(Some(Content::Batches(Batches { bytes, places, lost })));
            }
            if hints.is_none() {
                hints = self.fetch_index(object).await?;
            }
        }
    }

    /// The index, unless its object is missing or damaged in two reads.
    pub(crate) async fn stored_index(
        &self,
        object: Object,
    ) -> Result<Option<Vec<IndexEntry>>, StoreError> {
        let RemoteSegment { bytes: len, index_checksum, .. } = object.segment;
        let key = object.segment.key(object.incarnation, FileKind::Index);
        for _ in 0..2 {
            // An entry per smallest batch, and a byte more, so that the range is never empty.
            let bytes = self.get(&key, 0..len / 8 + 1).await?;
            if let Some(bytes) = bytes.filter(|bytes| checksum::xxh3(bytes) == index_checksum) {
                let entries = bytes.as_chunks::<INDEX_ENTRY_LEN>().0.iter();
                return Ok(Some(entries.map(IndexEntry::decode).collect()));
            }
        }
        Ok(None)
    }

    /// The index. If its object is missing or damaged, it is rebuilt from the log.
    async fn fetch_index(&self, object: Object) -> Result<Option<Vec<IndexEntry>>, StoreError> {
        let (len, stored) = (object.segment.bytes, self.stored_index(object).await?);
        // Earlier releases could end an index at damage, too far from the end for one range.
        let last = stored.as_ref().map(|index| index.last().map_or(0, |entry| entry.position));
        if last.is_some_and(|last| !object.segment.is_damaged || len <= last + BATCH_BYTES_MAX) {
            return Ok(stored);
        }
        let mut summary = Summary::new(object.walk(stored.unwrap_or_default()));
        for at in (0..len).step_by(SLICE_BYTES) {
            let range = at..len.min(at + SLICE_BYTES as u64);
            let Some(bytes) = self.get_log(object, range).await? else { return Ok(None) };
            summary.feed(&bytes);
        }
        summary.finish();
        Ok(Some(summary.index))
    }

    /// Bytes of the log. `None` only if it is missing from a bucket that should have it. Fails with
    /// `Conflict` if the bucket lists another object in its place.
    async fn get_log(
        &self,
        object: Object,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, StoreError> {
        let Object { incarnation, segment, .. } = object;
        if range.is_empty() {
            return Ok(Some(Bytes::new()));
        }
        let key = segment.key(incarnation, FileKind::Log);
        for _ in 0..2 {
            if let Some(bytes) = self.get(&key, range.clone()).await? {
                return Ok(Some(bytes));
            }
        }
        // A wrong or absent bucket answers in the same way, and must not make a reader skip.
        let manifest = match self.store.get(&manifest_key(incarnation)).await {
            // In a bucket that is present, a lost manifest is rebuilt like a damaged one.
            Err(error) if error.kind == StoreErrorKind::NotFound => {
                found(self.store.get_range(CATALOG_KEY, 0..1).await)?.ok_or(error)?;
                Bytes::new()
            }
            result => result?.0,
        };
        let is_listed =
            |stored: RemoteManifest| stored.holding(segment.base).is_none_or(|s| *s == segment);
        if RemoteManifest::decode(&manifest, incarnation).is_ok_and(is_listed) {
            // The bucket may have come back only after the log was requested.
            return found(self.store.get_range(&key, range).await);
        }
        let why =
            format!("{key} is missing, and the bucket's manifest differs from the local copy");
        Err(StoreError::new(StoreErrorKind::Conflict, why))
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        self.count(|stats| stats.fetches += 1);
        let began_us = self.now_us();
        let bytes = found(self.store.get_range(key, range).await)?;
        let len = bytes.as_ref().map_or(0, Bytes::len) as u64;
        self.count(|stats| stats.fetched_bytes += len);
        // A shorter read shows the latency, not the speed.
        if len >= SLOW_RANGE_BYTES {
            let in_time = len * RANGE_US / self.now_us().saturating_sub(began_us).max(1);
            self.range_bytes.set(in_time.clamp(SLOW_RANGE_BYTES, RANGE_BYTES));
        }
        Ok(bytes)
    }
}

/// Offsets, positions and index entries of a range of about `len` bytes that holds `offset`. It ends
/// at the offset `cached` at the latest.
fn cut(
    index: &[IndexEntry],
    segment: &RemoteSegment,
    offset: u64,
    len: u64,
    cached: u64,
) -> (Range<u64>, Range<u64>, Option<Vec<IndexEntry>>) {
    let (before, after) = index.split_at(index.partition_point(|e| e.base_offset <= offset));
    let (first, from) = before.last().map_or((segment.base, 0), |e| (e.base_offset, e.position));
    let inside = after.partition_point(|e| e.position < from + len && e.base_offset < cached);
    let (end, to) =
        after.get(inside).map_or((segment.end, segment.bytes), |e| (e.base_offset, e.position));
    // Only damage leaves more than a batch between two entries.
    let to = to.min(from + len + FIRST_RANGE_BYTES + BATCH_BYTES_MAX);
    (first..end, from..to, Some(after[..inside].to_vec()))
}
