//! Counts or downloads the part of a snapshot that is only in the bucket. Blocks, and never writes there.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use corelog_format::checksum::xxh3;
use corelog_format::tier::{
    MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment, Summary, Walk, manifest_key,
};
use corelog_format::{FileKind, IndexEntry, index_file_name, segment_file_name};
use corelog_io::IoOp;
use corelog_io::store::{ObjectStore, Request, WHOLE_OBJECT_BYTES_MAX, found};
use corelog_storage::Snapshot;
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use super::BackupError;
use crate::catalog::Entry;
use crate::data_dir::{create_dirs, read_small};
use crate::lifecycle::copy::{Copier, failed, write};

const RANGE_BYTES: u64 = 4 << 20;
const RANGES_IN_FLIGHT: usize = 4;
/// A long sync would stall appends on the same file system.
const SYNC_BYTES: u64 = 4 * RANGE_BYTES;
/// How often a wait for the store checks whether the engine was closed.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The messages and the known bytes of `snapshot` that are only in the bucket.
pub(super) fn omitted(snapshot: &Snapshot) -> (u64, u64) {
    let unlisted = unlisted(snapshot);
    let missing = published(snapshot, snapshot.remote())
        .filter(|segment| local_files(snapshot, segment).is_empty());
    missing.fold((unlisted.end.saturating_sub(unlisted.start), 0), |(messages, bytes), segment| {
        (messages + segment.end - segment.base, bytes + segment.bytes)
    })
}

/// The segments of `known` that are sealed in `snapshot`.
fn published<'a>(
    snapshot: &'a Snapshot,
    known: Option<&'a RemoteManifest>,
) -> impl Iterator<Item = &'a RemoteSegment> {
    let known = known.map_or(&[][..], |known| known.from(snapshot.evicted().start));
    known.iter().filter(|segment| segment.end <= snapshot.end().segment)
}

/// Evicted offsets that only the bucket's manifest lists. The local copy lags on a full disk.
fn unlisted(snapshot: &Snapshot) -> Range<u64> {
    let evicted = snapshot.evicted();
    snapshot.remote().map_or(0, RemoteManifest::end).max(evicted.start)..evicted.end
}

/// The local segments that begin within `segment`.
fn local_files<'a>(snapshot: &'a Snapshot, segment: &RemoteSegment) -> &'a [u64] {
    let below = |offset| snapshot.sealed().partition_point(|base| *base < offset);
    &snapshot.sealed()[below(segment.base)..below(segment.end)]
}

/// The download of one partition.
pub(super) struct Download<'a> {
    pub(super) store: Option<&'a (dyn ObjectStore + Send + Sync)>,
    pub(super) entry: &'a Entry,
    /// The partition's directory in the backup.
    pub(super) to: &'a Path,
    pub(super) is_closed: &'a dyn Fn() -> bool,
}

impl Download<'_> {
    /// Downloads the published segments whose files in `from` are missing or damaged, and returns their
    /// bytes. Afterwards `snapshot` does not refer to the bucket.
    pub(super) fn run(
        &self,
        snapshot: &mut Snapshot,
        from: &Path,
        copier: &mut Copier<'_>,
    ) -> Result<u64, BackupError> {
        create_dirs(self.to)?;
        let unlisted = self.look_up(unlisted(snapshot))?;
        let (mut bytes, mut unordered_end) = (0, 0);
        // Without a tier, a partition that has evicted nothing does not keep this in memory.
        let known = snapshot.remote().cloned().or_else(|| {
            let bytes =
                read_small(&from.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX as usize).ok()?;
            RemoteManifest::decode(&bytes, self.entry.incarnation).ok()
        });
        for segment in published(snapshot, known.as_ref()).chain(&unlisted) {
            let local = local_files(snapshot, segment);
            let path = from.join(segment_file_name(segment.base));
            // A file that has grown may hold batches that the object lacks.
            let is_replaced = local == [segment.base]
                && self.store.is_some()
                && !segment.is_damaged
                && !fs::metadata(&path).is_ok_and(|file| file.len() > segment.bytes)
                && copier.checksum(&path).ok() != Some(segment.checksum);
            if !local.is_empty() && !is_replaced {
                continue;
            }
            if self.segment(segment)? {
                bytes += segment.bytes;
                unordered_end = if segment.time_goes_back { segment.end } else { unordered_end };
            } else if local.is_empty() {
                let key = segment.key(self.entry.incarnation, FileKind::Log);
                return Err(self.unusable(&key, segment.base..segment.end));
            }
        }
        snapshot.make_self_contained(unordered_end);
        Ok(bytes)
    }

    /// The segments of `offsets` in the bucket's manifest.
    fn look_up(&self, offsets: Range<u64>) -> Result<Vec<RemoteSegment>, BackupError> {
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        let key = manifest_key(self.entry.incarnation);
        let stored = self
            .wait(self.store()?.get(&key))?
            .and_then(|(bytes, _)| RemoteManifest::decode(&bytes, self.entry.incarnation).ok())
            .filter(|m| !m.is_ended && m.start <= offsets.start && m.end() >= offsets.end)
            .ok_or_else(|| self.unusable(&key, offsets.clone()))?;
        Ok(stored.from(offsets.start).iter().filter(|s| s.base < offsets.end).copied().collect())
    }

    /// Creates the segment's log and index. False if its object is missing or damaged.
    fn segment(&self, segment: &RemoteSegment) -> Result<bool, BackupError> {
        let path = self.to.join(segment_file_name(segment.base));
        let index = match self.log(segment, &path) {
            Ok(None) | Err(BackupError::Store(_)) => self.log(segment, &path),
            first => first,
        };
        let Some(index) = index? else {
            fs::remove_file(&path).map_err(failed(IoOp::Remove, &path))?;
            return Ok(false);
        };
        let index: Vec<u8> = index.iter().flat_map(IndexEntry::encode).collect();
        write(&self.to.join(index_file_name(segment.base)), &index)?;
        Ok(true)
    }

    /// Downloads the log to `path`. Returns its index if it has the manifest's checksum.
    fn log(
        &self,
        segment: &RemoteSegment,
        path: &Path,
    ) -> Result<Option<Vec<IndexEntry>>, BackupError> {
        let RemoteSegment { base, end, bytes: len, .. } = *segment;
        let (store, key) = (self.store()?, segment.key(self.entry.incarnation, FileKind::Log));
        let walk = Walk::new(self.entry.id.partition, base..end, 0..len, self.hints(segment)?);
        let mut summary = Summary::new(walk);
        let mut file = File::create(path).map_err(failed(IoOp::Open, path))?;
        let mut requests = (0..len)
            .step_by(RANGE_BYTES as usize)
            .map(|at| store.get_range(&key, at..len.min(at + RANGE_BYTES)));
        let mut in_flight: VecDeque<_> = requests.by_ref().take(RANGES_IN_FLIGHT).collect();
        while let Some(request) = in_flight.pop_front() {
            let Some(bytes) = self.wait(request)? else { return Ok(None) };
            in_flight.extend(requests.next());
            summary.feed(&bytes);
            file.write_all(&bytes).map_err(failed(IoOp::Write, path))?;
            if summary.bytes.is_multiple_of(SYNC_BYTES) {
                file.sync_data().map_err(failed(IoOp::Sync, path))?;
            }
        }
        file.sync_all().map_err(failed(IoOp::Sync, path))?;
        Ok((summary.finish() == segment.checksum).then_some(summary.index))
    }

    /// The index of a segment that was uploaded with damage. It locates the batches after the damage.
    fn hints(&self, segment: &RemoteSegment) -> Result<Vec<IndexEntry>, BackupError> {
        if !segment.is_damaged {
            return Ok(Vec::new());
        }
        let key = segment.key(self.entry.incarnation, FileKind::Index);
        let index = self.wait(self.store()?.get(&key))?.map(|(bytes, _)| bytes);
        let index = index.filter(|bytes| xxh3(bytes) == segment.index_checksum).unwrap_or_default();
        Ok(index.as_chunks().0.iter().map(IndexEntry::decode).collect())
    }

    /// `None` if the object does not exist.
    fn wait<T>(&self, request: Request<T>) -> Result<Option<T>, BackupError> {
        let closed = async {
            while !(self.is_closed)() {
                Delay::new(CHECK_EVERY).await;
            }
            Err(BackupError::Closed)
        };
        block_on(or(closed, async { found(request.await).map_err(BackupError::Store) }))
    }

    fn store(&self) -> Result<&(dyn ObjectStore + Send + Sync), BackupError> {
        self.store.ok_or(BackupError::NoTier { partition: self.entry.id })
    }

    fn unusable(&self, key: &str, offsets: Range<u64>) -> BackupError {
        let object = format!("{}/{key}", self.store.map_or("", |store| store.location()));
        BackupError::Object { partition: self.entry.id, offsets, object }
    }
}
