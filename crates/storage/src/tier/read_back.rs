//! Downloads a whole log object in bounded memory, to verify it.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::checksum::Xxh3Stream;
use corelog_format::tier::{CATALOG_KEY, Summary, Walk, manifest_key};
use corelog_format::{FileKind, IndexEntry};
use corelog_io::store::found;
use corelog_io::task::boxed;
use corelog_io::{Platform, Spawn};

use super::fetch::SegmentObject;
use super::upload::SummarizedSegment;
use super::{Tier, TierError, has_elapsed, upload};
use crate::segment::audit::{SegmentAudit, Throttle};

pub(super) const DOWNLOAD_CHUNK_BYTES: u64 = 1 << 20;
/// The maximum number of chunks of one object that are downloaded concurrently.
pub(super) const CHUNKS_IN_FLIGHT_MAX: usize = 8;
/// Concurrency grows only while chunks arrive within this time, so that a slow link stays usable
/// for polls.
const SLOW_DOWNLOAD_THRESHOLD: Duration = Duration::from_millis(500);

impl<P: Platform> Tier<P> {
    /// Fails unless the store has the partition's manifest or the catalog. An unmounted directory or a
    /// misrouted proxy reports every object as missing, which proves nothing about any of them.
    pub(crate) async fn check_bucket_reachable(&self, incarnation: u64) -> Result<(), TierError> {
        for key in [&manifest_key(incarnation), CATALOG_KEY] {
            if found(self.store.get_range(key, 0..1).await)?.is_some() {
                return Ok(());
            }
        }
        Err(TierError::unavailable(
            "the store reports every object as missing; check its URL, mount or proxy",
        ))
    }

    /// Repeats the read of a log object that was reported as missing. Returns no bytes if the
    /// object really is missing.
    async fn retry_read_after_not_found(
        &self,
        object: SegmentObject,
        range: Range<u64>,
    ) -> Result<Bytes, TierError> {
        self.check_bucket_reachable(object.incarnation).await?;
        let key = object.segment.key(object.incarnation, FileKind::Log);
        Ok(found(self.store.get_range(&key, range).await)?.unwrap_or_default())
    }

    /// Whether the log object exists and has its full length. The segment must not be empty.
    pub(crate) async fn has_full_length(&self, object: SegmentObject) -> Result<bool, TierError> {
        let key = object.segment.key(object.incarnation, FileKind::Log);
        let range = object.segment.bytes - 1..object.segment.bytes;
        let last = match found(self.store.get_range(&key, range.clone()).await)? {
            Some(last) => last,
            None => self.retry_read_after_not_found(object, range).await?,
        };
        Ok(!last.is_empty())
    }

    /// Whether the index object exists and is valid.
    pub(crate) async fn has_valid_index(&self, object: SegmentObject) -> Result<bool, TierError> {
        if boxed(self.download_index(object)).await?.is_some() {
            return Ok(true);
        }
        self.check_bucket_reachable(object.incarnation).await?;
        Ok(boxed(self.download_index(object)).await?.is_some())
    }

    /// Whether the log object matches the checksum recorded at its upload, in at least one of two
    /// reads.
    pub(crate) async fn is_log_intact(
        &self,
        object: SegmentObject,
        pace: &Throttle<'_>,
    ) -> Result<bool, TierError> {
        for _ in 0..2 {
            let mut sum = Xxh3Stream::default();
            boxed(self.download_log_object(object, pace, &mut |bytes| sum.update(bytes))).await?;
            if sum.finish() == object.segment.checksum {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Downloads the log object and finds its valid batches. A missing object has none.
    pub(crate) async fn audit(
        &self,
        object: SegmentObject,
        pace: &Throttle<'_>,
    ) -> Result<SegmentAudit, TierError> {
        let hints = boxed(self.download_index(object)).await?.unwrap_or_default();
        let mut audit = SegmentAudit::default();
        let mut walk = object.new_batch_walk(hints);
        let mut record = |found| audit.record_batch_or_lost_range(&found);
        boxed(self.download_log_object(object, pace, &mut |bytes| walk.feed(bytes, &mut record)))
            .await?;
        walk.finish(&mut record);
        Ok(audit)
    }

    /// Rebuilds the index from the log if the index object is missing or damaged. Returns true if
    /// it uploaded a rebuilt index.
    pub(crate) async fn repair_index_if_damaged(
        &self,
        object: SegmentObject,
        pace: &Throttle<'_>,
    ) -> Result<bool, TierError> {
        if boxed(self.download_index(object)).await?.is_some() {
            return Ok(false);
        }
        let mut summary = Summary::new(object.new_batch_walk(Vec::new()));
        boxed(self.download_log_object(object, pace, &mut |bytes| summary.feed(bytes))).await?;
        let SummarizedSegment { segment: rebuilt, index } =
            upload::finish_summary(object.segment, &mut summary);
        let is_original = rebuilt.index_checksum == object.segment.index_checksum;
        if is_original {
            let key = object.segment.key(object.incarnation, FileKind::Index);
            self.store.put(&key, index).await?;
        }
        Ok(is_original)
    }

    async fn download_log_object(
        &self,
        object: SegmentObject,
        pace: &Throttle<'_>,
        feed: &mut dyn FnMut(&[u8]),
    ) -> Result<(), TierError> {
        let key = object.segment.key(object.incarnation, FileKind::Log);
        let len = object.segment.bytes;
        let _permits = self
            .verification_permits
            .acquire(CHUNKS_IN_FLIGHT_MAX.min(len.div_ceil(DOWNLOAD_CHUNK_BYTES) as usize))
            .await;
        let range = |at: u64| at..len.min(at + DOWNLOAD_CHUNK_BYTES);
        let request = |at| (at, self.now_us(), self.store.get_range(&key, range(at)));
        let mut requests = (0..len).step_by(DOWNLOAD_CHUNK_BYTES as usize).map(request);
        let mut in_flight = VecDeque::new();
        let mut window = 1_usize;
        loop {
            in_flight.extend(requests.by_ref().take(window.saturating_sub(in_flight.len())));
            let Some((at, since_us, piece)) = in_flight.pop_front() else { return Ok(()) };
            let piece = match found(piece.await)? {
                Some(piece) => piece,
                None => self.retry_read_after_not_found(object, range(at)).await?,
            };
            if piece.is_empty() {
                return Ok(());
            }
            let is_slow = has_elapsed(SLOW_DOWNLOAD_THRESHOLD, since_us, self.now_us());
            window = if is_slow { 1 } else { CHUNKS_IN_FLIGHT_MAX.min(window + 1) };
            self.update_stats(|stats| stats.verified_bytes += piece.len() as u64);
            feed(&piece);
            pace(piece.len() as u64).await?;
            self.platform.spawn().yield_now().await;
        }
    }
}

impl SegmentObject {
    /// Returns a walk that verifies the batches of the whole log object.
    pub(super) fn new_batch_walk(&self, hints: Vec<IndexEntry>) -> Walk {
        let segment = &self.segment;
        Walk::new(self.partition_id, segment.base..segment.end, 0..segment.bytes, hints)
    }
}
