//! Counts or downloads the part of a snapshot that is only in the bucket. All functions block, and
//! none writes to the bucket.

use std::cell::OnceCell;
use std::fs::{self, File};
use std::io;
use std::iter::once;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment, manifest_key};
use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, FileKind, IndexEntry, index_file_name, segment_file_name,
};
use corelog_io::IoOp;
use corelog_io::store::{ObjectStore, StoreError, WHOLE_OBJECT_BYTES_MAX, found};
use corelog_storage::Snapshot;
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use super::BackupError;
use super::progress::ProgressCounters;
use crate::catalog::PartitionEntry;
use crate::data_dir::{create_dirs, read_file_prefix};
use crate::lifecycle::backup_copier::{Copier, INDEX_BYTES_MAX, to_io_error, write_new_file};
use crate::lifecycle::tier::download::{
    DownloadedSegment, Downloader, first_uncovered_range, segment_verifier,
};

/// A download is synced after this many bytes, because a long sync would stall appends on the same
/// file system.
const BYTES_PER_SYNC: u64 = 16 << 20;
/// How often to check whether the backup was cancelled, while waiting for the object store.
const CANCELLATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The size of the part of a snapshot that is only in the bucket.
pub(super) struct BucketOnlySize {
    pub(super) messages: u64,
    /// As far as it is known.
    pub(super) bytes: u64,
}

pub(super) fn bucket_only_size(snapshot: &Snapshot) -> BucketOnlySize {
    let omitted = snapshot.omitted();
    let whole_objects = published_segments(snapshot, snapshot.remote())
        .filter(|object| omitted.iter().any(|it| it.start <= object.base && object.end <= it.end));
    BucketOnlySize {
        messages: omitted.iter().map(|it| it.end - it.start).sum(),
        bytes: whole_objects.map(|it| it.bytes).sum(),
    }
}

/// Returns the end offset of the prefix of `segment` that no local file holds, if there is such a
/// prefix. A replica's segment boundaries need not match those of its objects.
fn bucket_only_prefix_end_offset(snapshot: &Snapshot, segment: &RemoteSegment) -> Option<u64> {
    let end = local_base_offsets_within(snapshot, segment).first().copied().unwrap_or(segment.end);
    (segment.base < end && snapshot.lacks_all(&(segment.base..end))).then_some(end)
}

/// Follows the batches of the downloaded log `file`, which begins at offset `start`, up to the offset
/// `end`. Returns the offset and the position that it has reached, which damage may make lower.
pub(super) fn seek_batch(
    file: &File,
    object: &DownloadedSegment,
    Range { start, end }: Range<u64>,
) -> io::Result<(u64, u64)> {
    let hint = object.index.iter().rfind(|entry| entry.base_offset < end);
    let (mut next, mut position) = hint.map_or((start, 0), |it| (it.base_offset, it.position));
    let mut header = [0; BATCH_HEADER_LEN];
    while next < end && position + BATCH_HEADER_LEN as u64 <= object.downloaded_bytes {
        file.read_exact_at(&mut header, position)?;
        let Some(batch) = BatchHeader::parse(&header).ok().filter(|it| it.base_offset == next)
        else {
            break;
        };
        next += u64::from(batch.message_count);
        position += batch.batch_length;
    }
    Ok((next, position))
}

/// Truncates the downloaded log at `path` before the batch at offset `end`. If damage prevents
/// finding that batch, the remaining offsets count as lost.
fn truncate_log(
    path: &Path,
    object: &mut DownloadedSegment,
    Range { start, end }: Range<u64>,
) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let (next, position) = seek_batch(&file, object, start..end)?;
    object.index.retain(|entry| entry.base_offset < end);
    let lost =
        object.lost_offsets.iter().map(|it| it.start..it.end.min(end)).chain(once(next..end));
    object.lost_offsets = lost.filter(|it| !it.is_empty()).collect();
    object.downloaded_bytes = object.downloaded_bytes.min(position);
    file.set_len(object.downloaded_bytes)?;
    file.sync_all()
}

/// Returns the segments of the manifest `known` that are sealed in `snapshot`.
fn published_segments<'a>(
    snapshot: &'a Snapshot,
    known: Option<&'a RemoteManifest>,
) -> impl Iterator<Item = &'a RemoteSegment> {
    let known = known.map_or(&[][..], |known| known.from(snapshot.evicted().start));
    known.iter().filter(|segment| segment.end <= snapshot.end().segment)
}

/// Returns the evicted offsets that the local copy of the bucket's manifest does not list. That
/// copy can lag on a full disk.
fn evicted_offsets_not_in_manifest(snapshot: &Snapshot) -> Range<u64> {
    let evicted = snapshot.evicted();
    snapshot.remote().map_or(0, RemoteManifest::end).max(evicted.start)..evicted.end
}

/// Returns the base offsets of the local segments that begin within `segment`.
fn local_base_offsets_within<'a>(snapshot: &'a Snapshot, segment: &RemoteSegment) -> &'a [u64] {
    let below = |offset| snapshot.sealed().partition_point(|base| *base < offset);
    &snapshot.sealed()[below(segment.base)..below(segment.end)]
}

/// The download of one partition.
pub(super) struct PartitionDownload<'a> {
    pub(super) store: Option<&'a (dyn ObjectStore + Send + Sync)>,
    pub(super) entry: &'a PartitionEntry,
    /// The partition's directory in the backup.
    pub(super) destination_dir: &'a Path,
    /// Receives the error after which only evicted segments are still requested.
    pub(super) store_error: &'a OnceCell<StoreError>,
    /// Receives the name of the first object that lacks messages.
    pub(super) lost_object: &'a OnceCell<String>,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
    pub(super) progress: &'a ProgressCounters,
}

impl PartitionDownload<'_> {
    /// Downloads the published segments whose files in `from` are missing or damaged, and returns
    /// the bytes downloaded. Afterwards `snapshot` no longer refers to the bucket, and counts what
    /// the bucket lacks as missing.
    pub(super) fn download_missing_or_damaged_segments(
        &self,
        snapshot: &mut Snapshot,
        from: &Path,
        copier: &mut Copier<'_>,
    ) -> Result<u64, BackupError> {
        create_dirs(self.destination_dir)?;
        let unlisted = self.fetch_segment_list(evicted_offsets_not_in_manifest(snapshot))?;
        let mut bytes = 0;
        let mut unordered_end = 0;
        let known = self.known_manifest(snapshot, from);
        let published = published_segments(snapshot, known.as_ref()).copied();
        let segments = Vec::from_iter(published.chain(unlisted));
        let listed = segments.iter().map(|segment| segment.base..segment.end);
        let evicted = [snapshot.evicted()];
        if first_uncovered_range(&evicted, listed.chain(snapshot.given_up())).is_some() {
            self.note_lost_object(&manifest_key(self.entry.incarnation));
        }
        let damaged = snapshot.missing();
        // Each evicted offset is missing until it has been downloaded.
        snapshot.set_verified(&evicted[0], evicted.to_vec());
        for segment in &segments {
            let local = local_base_offsets_within(snapshot, segment);
            let path = from.join(segment_file_name(segment.base));
            // Use the bucket's object instead of a local file that is known to be damaged, unless
            // the file is longer: it may then hold batches that the object lacks.
            let is_replaced = local == [segment.base]
                && self.store.is_some()
                && !fs::metadata(&path).is_ok_and(|file| file.len() > segment.bytes)
                && damaged.iter().any(|it| it.start < segment.end && segment.base < it.end);
            let Some(end) = bucket_only_prefix_end_offset(snapshot, segment)
                .or(is_replaced.then_some(segment.end))
            else {
                continue;
            };
            let copy = self.destination_dir.join(segment_file_name(segment.base));
            // If the bucket cannot replace a local file, the rest of the backup is still saved.
            let is_evicted = segment.base < evicted[0].end;
            if !is_evicted && (self.store.is_none() || self.store_error.get().is_some()) {
                continue;
            }
            let mut object = match self.download_log(segment, &copy) {
                Err(BackupError::Store(error)) if !is_evicted => {
                    self.store_error.get_or_init(|| error);
                    fs::remove_file(&copy).map_err(to_io_error(IoOp::Remove, &copy))?;
                    continue;
                }
                downloaded => downloaded?,
            };
            if end < segment.end {
                truncate_log(&copy, &mut object, segment.base..end)
                    .map_err(to_io_error(IoOp::Write, &copy))?;
            }
            let beyond = |lost: &[Range<u64>], other: &[Range<u64>]| {
                first_uncovered_range(lost, other.iter().cloned().chain(snapshot.given_up()))
            };
            // If both the local file and the bucket's object are damaged, keep the local file
            // unless the object has messages that it lacks.
            if is_replaced
                && !object.lost_offsets.is_empty()
                && let Some(lost) = self.offsets_lost_locally(segment, from, copier)
                && beyond(&lost, &object.lost_offsets).is_none()
            {
                fs::remove_file(&copy).map_err(to_io_error(IoOp::Remove, &copy))?;
                snapshot.set_verified(&(segment.base..segment.end), lost);
                continue;
            }
            if beyond(&object.lost_offsets, &[]).is_some() {
                self.note_lost_object(&segment.key(self.entry.incarnation, FileKind::Log));
                snapshot.set_segment_verified(&(segment.base..end), object.lost_offsets.clone());
            }
            let index: Vec<u8> = object.index.iter().flat_map(IndexEntry::encode).collect();
            write_new_file(&self.destination_dir.join(index_file_name(segment.base)), &index)?;
            bytes += object.downloaded_bytes;
            snapshot.set_verified(&(segment.base..end), object.lost_offsets);
            unordered_end = if segment.time_goes_back { segment.end } else { unordered_end };
        }
        snapshot.make_self_contained(unordered_end);
        Ok(bytes)
    }

    /// Returns the partition's list of its objects. If no tier is configured and nothing was evicted,
    /// the partition does not keep it in memory, so it is read from `from`.
    pub(super) fn known_manifest(
        &self,
        snapshot: &Snapshot,
        from: &Path,
    ) -> Option<RemoteManifest> {
        snapshot.remote().cloned().or_else(|| {
            let bytes =
                read_file_prefix(&from.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX as usize)
                    .ok()?;
            RemoteManifest::decode(&bytes, self.entry.incarnation).ok()
        })
    }

    /// Reads the bucket's manifest and returns the segments that cover `offsets`, or none if it
    /// does not cover them.
    fn fetch_segment_list(&self, offsets: Range<u64>) -> Result<Vec<RemoteSegment>, BackupError> {
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        let key = manifest_key(self.entry.incarnation);
        let stored = self
            .block_on_unless_cancelled(async {
                Ok(found(self.require_object_store()?.get(&key).await)?)
            })?
            .and_then(|(bytes, _)| RemoteManifest::decode(&bytes, self.entry.incarnation).ok())
            .filter(|m| !m.is_ended && m.start <= offsets.start && m.end() >= offsets.end);
        let Some(stored) = stored else { return Ok(Vec::new()) };
        Ok(stored.from(offsets.start).iter().filter(|s| s.base < offsets.end).copied().collect())
    }

    /// Downloads the segment's log to `path`, even if it is damaged.
    pub(super) fn download_log(
        &self,
        segment: &RemoteSegment,
        path: &Path,
    ) -> Result<DownloadedSegment, BackupError> {
        let store = self.require_object_store()?;
        let file = File::create(path).map_err(to_io_error(IoOp::Open, path))?;
        let write = |bytes: &[u8], at: u64| {
            if at > 0 && at.is_multiple_of(BYTES_PER_SYNC) {
                file.sync_data().map_err(to_io_error(IoOp::Sync, path))?;
            }
            self.progress.add(bytes.len() as u64);
            Ok(file.write_all_at(bytes, at).map_err(to_io_error(IoOp::Write, path))?)
        };
        let object = self.block_on_unless_cancelled(Downloader::default().download_segment(
            store,
            self.entry.incarnation,
            self.entry.id.partition,
            segment,
            write,
        ))?;
        file.set_len(object.downloaded_bytes).map_err(to_io_error(IoOp::Write, path))?;
        file.sync_all().map_err(to_io_error(IoOp::Sync, path))?;
        Ok(object)
    }

    /// Returns the offsets that the segment's file in `from` lacks, or `None` if the file cannot be
    /// read.
    fn offsets_lost_locally(
        &self,
        segment: &RemoteSegment,
        from: &Path,
        copier: &mut Copier<'_>,
    ) -> Option<Vec<Range<u64>>> {
        let index =
            read_file_prefix(&from.join(index_file_name(segment.base)), INDEX_BYTES_MAX as usize);
        let mut summary =
            segment_verifier(self.entry.id.partition, segment, &index.unwrap_or_default());
        let feed = |bytes: &[u8]| {
            summary.feed(bytes);
            Ok(())
        };
        copier
            .read_chunks(&from.join(segment_file_name(segment.base)), segment.bytes, feed)
            .ok()?;
        summary.finish();
        Some(summary.lost_offsets)
    }

    /// Blocks on `work`, and fails with `Closed` if the backup is cancelled first.
    fn block_on_unless_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let closed = async {
            while !(self.is_cancelled)() {
                Delay::new(CANCELLATION_CHECK_INTERVAL).await;
            }
            Err(BackupError::Closed)
        };
        block_on(or(closed, work))
    }

    fn require_object_store(&self) -> Result<&(dyn ObjectStore + Send + Sync), BackupError> {
        self.store.ok_or(BackupError::NoTier { partition: self.entry.id })
    }

    fn note_lost_object(&self, key: &str) {
        let location = self.store.map_or("", |store| store.location());
        self.lost_object.get_or_init(|| format!("{location}/{key}"));
    }
}
