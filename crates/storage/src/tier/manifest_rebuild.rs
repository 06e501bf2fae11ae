//! Rebuilds a lost or outdated manifest from a listing of the partition's objects.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use corelog_format::checksum::xxh3;
use corelog_format::tier::{
    ObjectError, PublishedManifest, RemoteManifest, RemoteSegment, Summary, Walk,
    is_kept_manifest_key, manifest_key, parse_restore_key,
};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, FileKind, IndexEntry, parse_gap_file_name};
use corelog_io::sort;
use corelog_io::store::{ObjectStore, Version, found};
use corelog_io::task::boxed;

use super::{TierError, upload};
use crate::segment::index;

const DOWNLOAD_CHUNK_BYTES: u64 = 1 << 20;
/// An upper bound on the offsets in a manifest.
const OFFSET_MAX: u64 = u64::MAX / 2;

/// The result of fetching a partition's manifest from the bucket.
pub(crate) struct FetchedManifest {
    /// The manifest, which is empty if `is_missing_or_damaged` is set.
    pub(crate) manifest: PublishedManifest,
    /// The manifest object's version, or `None` if the object does not exist.
    pub(crate) version: Option<Version>,
    /// The object is missing or damaged.
    pub(crate) is_missing_or_damaged: bool,
}

pub(crate) async fn fetch_manifest(
    store: &dyn ObjectStore,
    incarnation: u64,
) -> Result<FetchedManifest, TierError> {
    let key = manifest_key(incarnation);
    let mut version = None;
    // Read twice, so that a corrupted transfer is not mistaken for a damaged object.
    for _ in 0..2 {
        let bytes;
        (bytes, version) = found(store.get(&key).await)?.unzip();
        match bytes.map(|bytes| PublishedManifest::decode(&bytes, incarnation)) {
            Some(Ok(manifest)) => {
                return Ok(FetchedManifest { manifest, version, is_missing_or_damaged: false });
            }
            Some(Err(why @ ObjectError::Newer(_))) => return Err(TierError::Object { key, why }),
            Some(Err(_)) => {}
            None => break,
        }
    }
    let manifest =
        PublishedManifest::new(RemoteManifest { incarnation, ..RemoteManifest::default() }, 0);
    Ok(FetchedManifest { manifest, version, is_missing_or_damaged: true })
}

/// Returns the offset ranges of a partition that a repair has accepted as lost.
///
/// # Errors
/// The store cannot be read.
pub async fn recorded_gaps(
    store: &dyn ObjectStore,
    incarnation: u64,
) -> Result<Vec<Range<u64>>, TierError> {
    Ok(boxed(ObjectListing::load(store, incarnation))
        .await?
        .loss_markers()
        .map(|marker| marker.offsets)
        .collect())
}

/// An object that records an accepted loss.
pub(crate) struct LossMarker<'a> {
    pub(crate) key: &'a str,
    pub(crate) offsets: Range<u64>,
}

/// A log or index object in the bucket.
pub(crate) struct ListedObject<'a> {
    pub(crate) key: &'a str,
    pub(crate) segment: RemoteSegment,
    pub(crate) kind: FileKind,
}

/// The objects of one partition, and their lengths.
pub(crate) struct ObjectListing {
    incarnation: u64,
    object_len_by_key: BTreeMap<String, u64>,
    /// The segments listed in preserved manifests. These are manifests that were set aside in the
    /// bucket because they describe a former history of the log.
    former_history_segments: Vec<RemoteSegment>,
    /// The highest generation of a former history's manifest that is damaged. Its segments are
    /// unknown, so any object up to that generation may belong to it.
    max_generation_of_damaged_former_manifests: Option<u64>,
    /// The offset and generation of each restore, and of each rebuild of the manifest.
    restore_offsets_and_generations: Vec<(u64, u64)>,
    /// The offset below which the log was evicted. Below it, objects of any generation count as
    /// part of the log, because an earlier rebuild of the manifest may have listed older uploads.
    pub(crate) evicted_end: u64,
}

impl ObjectListing {
    pub(crate) async fn load(store: &dyn ObjectStore, incarnation: u64) -> Result<Self, TierError> {
        let objects = BTreeMap::from_iter(store.list(&incarnation.to_string()).await?);
        let mut preserved_segments = Vec::new();
        let mut preserved_up_to_generation = None;
        for key in objects.keys().filter(|key| is_kept_manifest_key(key)) {
            match RemoteManifest::decode(&store.get(key).await?.0, incarnation) {
                Ok(manifest) => preserved_segments.extend(manifest.segments),
                Err(_) => {
                    preserved_up_to_generation = preserved_up_to_generation
                        .max(key.rsplit('-').next().and_then(|n| n.parse().ok()))
                }
            }
        }
        sort::by_key(&mut preserved_segments, upload_id);
        let restores = objects.keys().filter_map(|key| parse_restore_key(key)).collect();
        Ok(ObjectListing {
            incarnation,
            object_len_by_key: objects,
            former_history_segments: preserved_segments,
            max_generation_of_damaged_former_manifests: preserved_up_to_generation,
            restore_offsets_and_generations: restores,
            evicted_end: 0,
        })
    }

    /// Whether `upload` was made by a former owner and abandoned by a later restore.
    pub(crate) fn is_abandoned_by_restore(&self, upload: &RemoteSegment) -> bool {
        self.restore_offsets_and_generations
            .iter()
            .any(|(offset, generation)| upload.base >= *offset && upload.generation < *generation)
    }

    /// Whether the log object of `segment` exists and has the right length.
    pub(crate) fn has_complete_log_object(&self, segment: &RemoteSegment) -> bool {
        self.object_len_by_key.get(&segment.key(self.incarnation, FileKind::Log))
            == Some(&segment.bytes)
    }

    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.object_len_by_key.contains_key(key)
    }

    pub(crate) fn has_index(&self, segment: &RemoteSegment) -> bool {
        self.object_len_by_key.contains_key(&segment.key(self.incarnation, FileKind::Index))
    }

    pub(crate) fn loss_markers(&self) -> impl Iterator<Item = LossMarker<'_>> {
        self.object_len_by_key.keys().filter_map(|key| {
            Some(LossMarker { key, offsets: parse_gap_file_name(key.split_once('/')?.1)? })
        })
    }

    /// The log and index objects that do not belong to a former history of the log, ordered by
    /// first offset.
    pub(crate) fn segment_objects(&self) -> impl Iterator<Item = ListedObject<'_>> {
        self.object_len_by_key.iter().filter_map(|(key, &bytes)| {
            let (segment, kind) = RemoteSegment::of_key(key)?;
            let is_preserved = Some(segment.generation)
                <= self.max_generation_of_damaged_former_manifests
                || self
                    .former_history_segments
                    .binary_search_by_key(&upload_id(&segment), upload_id)
                    .is_ok();
            (!is_preserved).then_some(ListedObject {
                key,
                segment: RemoteSegment { bytes, ..segment },
                kind,
            })
        })
    }

    /// Returns the log objects from offset `end` on that an owner of `generation` or later has
    /// uploaded. Any generation is accepted below `evicted_end`, and if a later owner has rebuilt the
    /// manifest, because that rebuild has accepted any.
    pub(crate) fn log_objects_from(&self, end: u64, generation: u64) -> Vec<RemoteSegment> {
        let was_rebuilt =
            self.restore_offsets_and_generations.iter().any(|(_, by)| *by > generation);
        let logs = self.segment_objects().filter(|ListedObject { segment: log, kind, .. }| {
            *kind == FileKind::Log
                && (end..OFFSET_MAX).contains(&log.base)
                && (log.generation >= generation || was_rebuilt || log.base < self.evicted_end)
                && !self.is_abandoned_by_restore(log)
        });
        let mut logs: Vec<RemoteSegment> = logs.map(|object| object.segment).collect();
        sort::by_key(&mut logs, |log| (log.base, !self.has_index(log), Reverse(upload_id(log))));
        logs
    }

    /// Appends to `manifest` the log objects that continue it, downloading each to compute its
    /// entry. Gaps and damage are accepted below the offset `published`. Above it they are the
    /// remains of failed uploads, and are skipped.
    pub(crate) async fn extend_manifest(
        &self,
        store: &dyn ObjectStore,
        manifest: &mut RemoteManifest,
        published: u64,
    ) -> Result<(), TierError> {
        let logs = self.log_objects_from(manifest.end(), manifest.generation);
        for attempts in logs.chunk_by(|a, b| a.base == b.base) {
            let base = attempts[0].base;
            if base < manifest.end() || (base > manifest.end() && base > published) {
                continue;
            }
            let next = logs.get(logs.partition_point(|log| log.base <= base)).map(|log| log.base);
            // A damaged object reaches up to the next one, but not into the local files, which
            // replace the missing objects between the two.
            let limit = if base < self.evicted_end { self.evicted_end } else { u64::MAX };
            let next = next.map(|next| next.min(limit));
            let mut best = None;
            for log in attempts.iter().filter(|log| base < published || self.has_index(log)) {
                // Try twice, in case a transfer was corrupted.
                for _ in 0..2 {
                    if best.is_none_or(|best: RemoteSegment| best.is_damaged) {
                        let found = boxed(self.compute_manifest_entry(store, *log, next)).await?;
                        best = found.filter(|found| !found.is_damaged).or(best).or(found);
                    }
                }
            }
            if let Some(best) = best.filter(|best| base < published || !best.is_damaged) {
                manifest.last_timestamp = manifest.last_timestamp.max(best.last_timestamp);
                manifest.segments.push(best);
            }
        }
        Ok(())
    }

    /// Replaces the missing or damaged log objects in `manifest` by other uploads of the same
    /// bytes, which an outdated manifest does not list. These are usually later uploads, but a
    /// rebuild may have kept an earlier one.
    pub(crate) async fn replace_damaged_log_objects(
        &self,
        store: &dyn ObjectStore,
        manifest: &mut RemoteManifest,
    ) -> Result<(), TierError> {
        for uploads in self.log_objects_from(manifest.start, 0).chunk_by(|a, b| a.base == b.base) {
            let Ok(at) = manifest.segments.binary_search_by_key(&uploads[0].base, |s| s.base)
            else {
                continue;
            };
            let listed = manifest.segments[at];
            let mut others = uploads
                .iter()
                .map(|it| RemoteSegment {
                    generation: it.generation,
                    attempt: it.attempt,
                    ..listed
                })
                .filter(|other| *other != listed)
                .peekable();
            if others.peek().is_none() || self.is_intact(store, listed).await? {
                continue;
            }
            for other in others {
                if self.is_intact(store, other).await? {
                    manifest.segments[at] = other;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Whether the log object of `segment` matches its checksum, in at least one of two reads.
    async fn is_intact(
        &self,
        store: &dyn ObjectStore,
        segment: RemoteSegment,
    ) -> Result<bool, TierError> {
        let read = async || {
            let found =
                boxed(self.compute_manifest_entry(store, segment, Some(segment.end))).await?;
            Ok::<_, TierError>(found.is_some_and(|found| found.checksum == segment.checksum))
        };
        Ok(self.has_complete_log_object(&segment) && (read().await? || read().await?))
    }

    /// Downloads `log` and computes its manifest entry. `next` is the first offset of the following
    /// log object. Returns `None` if the end offset cannot be determined.
    async fn compute_manifest_entry(
        &self,
        store: &dyn ObjectStore,
        log: RemoteSegment,
        next: Option<u64>,
    ) -> Result<Option<RemoteSegment>, TierError> {
        let [key, index] =
            [FileKind::Log, FileKind::Index].map(|kind| log.key(self.incarnation, kind));
        let index = found(store.get_range(&index, 0..log.bytes / 8 + 1).await)?.unwrap_or_default();
        let hints: Vec<IndexEntry> = index.as_chunks().0.iter().map(IndexEntry::decode).collect();
        let mut partition_id = None;
        for at in [0, hints.last().map_or(0, |last| last.position.min(log.bytes))] {
            if partition_id.is_none() {
                let header = store.get_range(&key, at..at + BATCH_HEADER_LEN as u64).await?;
                partition_id =
                    BatchHeader::parse(&header).ok().map(|header| header.partition_id as u32);
            }
        }
        let walk =
            Walk::new(partition_id.unwrap_or(0), log.base..OFFSET_MAX, 0..log.bytes, hints.clone());
        let mut summary = Summary::new(walk);
        for at in (0..log.bytes).step_by(DOWNLOAD_CHUNK_BYTES as usize) {
            summary
                .feed(&store.get_range(&key, at..log.bytes.min(at + DOWNLOAD_CHUNK_BYTES)).await?);
        }
        let mut log = upload::finish_summary(log, &mut summary).segment;
        // The walk expects batches up to `OFFSET_MAX`, so even an intact log reports one loss,
        // which begins at its end.
        let is_damaged =
            log.bytes == 0 || summary.lost.as_ref().is_some_and(|lost| lost.position < log.bytes);
        let end = summary.sound_end().max(next.filter(|_| is_damaged).unwrap_or(0));
        // Keep the stored index if it is consistent, because a reader needs it to skip past damage.
        if summary.confirms(&hints) {
            log.index_checksum = xxh3(&index::encode(&hints));
        }
        Ok((end > log.base).then_some(RemoteSegment { end, is_damaged, ..log }))
    }
}

impl FetchedManifest {
    /// Completes the manifest from the objects alone, for a reader without local files.
    pub(crate) async fn complete_from_objects(
        &mut self,
        store: &dyn ObjectStore,
    ) -> Result<(), TierError> {
        let manifest = &mut self.manifest.manifest;
        if !manifest.is_ended {
            let listing = boxed(ObjectListing::load(store, manifest.incarnation)).await?;
            listing.replace_damaged_log_objects(store, manifest).await?;
            boxed(listing.extend_manifest(
                store,
                manifest,
                if self.is_missing_or_damaged { u64::MAX } else { 0 },
            ))
            .await?;
        }
        if self.is_missing_or_damaged {
            manifest.start = manifest.segments.first().map_or(0, |first| first.base);
        }
        Ok(())
    }
}

/// The numbers that make up a segment's object keys. A later upload of the same segment compares
/// higher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UploadId {
    generation: u64,
    attempt: u64,
    base_offset: u64,
}

pub(crate) fn upload_id(segment: &RemoteSegment) -> UploadId {
    UploadId { generation: segment.generation, attempt: segment.attempt, base_offset: segment.base }
}
