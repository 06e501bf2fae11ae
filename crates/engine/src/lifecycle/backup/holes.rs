//! Completes a partition's copy from the bucket, where its local files were missing or damaged. All
//! functions block.
//!
//! The copy's files may be hard links to the engine's, so they are replaced and never written. A
//! replica's segment boundaries need not match those of its objects.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::names::{PartitionDirEntry, REPAIR_TEMPORARY_SUFFIX};
use corelog_format::tier::{RemoteManifest, RemoteSegment};
use corelog_format::{IndexEntry, index_file_name, segment_file_name};
use corelog_io::{IoError, IoOp, sort};
use corelog_storage::Snapshot;

use super::BackupError;
use super::remote::{PartitionDownload, seek_batch};
use crate::data_dir::list_dir;
use crate::lifecycle::backup_copier::{to_io_error, write_new_file};
use crate::lifecycle::tier::download::first_uncovered_range;

/// A downloaded segment that has yet to take its place in the copy.
struct Replacement {
    base_offset: u64,
    file: TemporaryFile,
    index: Vec<IndexEntry>,
}

/// Removes the file at its path when dropped, unless it was renamed.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl PartitionDownload<'_> {
    /// Replaces each sealed file of the copy that lacks offsets, if the objects of `known` hold all
    /// that it should. Other holes stay in `snapshot`, also after an error.
    pub(super) fn fill_holes(
        &self,
        snapshot: &mut Snapshot,
        known: &RemoteManifest,
        downloaded_bytes: &mut u64,
    ) -> Result<(), BackupError> {
        let missing = snapshot.missing();
        if missing.is_empty() {
            return Ok(());
        }
        let is_complete = |offsets: &Range<u64>| !missing.iter().any(|it| overlap(it, offsets));
        for extent in self.sealed_extents(snapshot)?.into_iter().filter(|it| !is_complete(it)) {
            // A file that only lacks its successors is kept.
            let file = fs::metadata(self.destination_dir.join(segment_file_name(extent.start)));
            let kept = known.holding(extent.start).filter(|it| {
                it.base == extent.start
                    && is_complete(&(it.base..it.end))
                    && file.is_ok_and(|file| file.len() == it.bytes)
            });
            let offsets = kept.map_or(extent.start, |it| it.end)..extent.end;
            let Some(objects) = objects_covering(snapshot, known, &offsets) else { continue };
            if let Some(replacements) = self.download_all(&objects, &offsets, downloaded_bytes)? {
                self.install(offsets.start, replacements)?;
                snapshot.set_segment_verified(&extent, Vec::new());
            }
        }
        Ok(())
    }

    /// Divides the offsets between the evicted ones and the active segment at the copy's files.
    fn sealed_extents(&self, snapshot: &Snapshot) -> Result<Vec<Range<u64>>, IoError> {
        let start = snapshot.evicted().end;
        let end = snapshot.end().segment;
        let mut bounds = Vec::from([start, end]);
        for file in list_dir(self.destination_dir)? {
            if let PartitionDirEntry::Segment(base) = PartitionDirEntry::classify(file.file_name())
            {
                bounds.push(base);
            }
        }
        bounds.retain(|it| (start..=end).contains(it));
        sort::ascending(&mut bounds);
        bounds.dedup();
        Ok(bounds.windows(2).map(|pair| pair[0]..pair[1]).collect())
    }

    /// Downloads the parts of `objects` that hold `offsets`. Returns `None` if one is damaged.
    fn download_all(
        &self,
        objects: &[RemoteSegment],
        offsets: &Range<u64>,
        downloaded_bytes: &mut u64,
    ) -> Result<Option<Vec<Replacement>>, BackupError> {
        let download = |segment: &RemoteSegment| {
            let part = offsets.start.max(segment.base)..offsets.end.min(segment.end);
            let path =
                self.destination_dir.join(segment_file_name(part.start) + REPAIR_TEMPORARY_SUFFIX);
            let file = TemporaryFile(path);
            let object = self.download_log(segment, &file.0)?;
            *downloaded_bytes += object.downloaded_bytes;
            let log = File::open(&file.0).map_err(to_io_error(IoOp::Open, &file.0))?;
            let seek = |offset| {
                seek_batch(&log, &object, segment.base..offset)
                    .map_err(to_io_error(IoOp::Read, &file.0))
            };
            let (first, from) = seek(part.start)?;
            let (next, to) = seek(part.end)?;
            if (first..next) != part || object.lost_offsets.iter().any(|it| overlap(it, &part)) {
                return Ok(None);
            }
            keep_range(log, &file.0, from..to).map_err(to_io_error(IoOp::Write, &file.0))?;
            let entries = object.index.iter().filter(|it| part.contains(&it.base_offset));
            // An index must begin with the first batch. A missing one is rebuilt when it is needed.
            let index = if from == 0 { entries.copied().collect() } else { Vec::new() };
            Ok(Some(Replacement { base_offset: part.start, file, index }))
        };
        objects.iter().map(download).collect()
    }

    /// Puts `replacements` in the place of the copy of `segment`, if there is one.
    fn install(&self, segment: u64, replacements: Vec<Replacement>) -> Result<(), IoError> {
        let dir = self.destination_dir;
        for old in [segment_file_name(segment), index_file_name(segment)].map(|it| dir.join(it)) {
            if old.exists() {
                fs::remove_file(&old).map_err(to_io_error(IoOp::Remove, &old))?;
            }
        }
        for Replacement { base_offset, file, index } in replacements {
            let path = dir.join(segment_file_name(base_offset));
            fs::rename(&file.0, &path).map_err(to_io_error(IoOp::Rename, &path))?;
            if !index.is_empty() {
                let index: Vec<u8> = index.iter().flat_map(IndexEntry::encode).collect();
                write_new_file(&dir.join(index_file_name(base_offset)), &index)?;
            }
        }
        Ok(())
    }
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

/// Returns the objects that hold the `offsets` which a backup needs, or `None` if one of those is in no
/// object, or in one that is known to be damaged.
fn objects_covering(
    snapshot: &Snapshot,
    known: &RemoteManifest,
    offsets: &Range<u64>,
) -> Option<Vec<RemoteSegment>> {
    let is_needed = |it: &RemoteSegment| {
        let part = offsets.start.max(it.base)..offsets.end.min(it.end);
        first_uncovered_range(&[part], snapshot.given_up()).is_some()
    };
    let objects = known.from(offsets.start).iter().take_while(|it| it.base < offsets.end);
    let objects = Vec::from_iter(objects.filter(|it| !it.is_damaged && is_needed(it)).copied());
    let covered = objects.iter().map(|it| it.base..it.end).chain(snapshot.given_up());
    first_uncovered_range(std::slice::from_ref(offsets), covered).is_none().then_some(objects)
}

/// Durably reduces the file at `path`, which `log` reads, to the bytes at `positions`.
fn keep_range(mut log: File, path: &Path, positions: Range<u64>) -> io::Result<()> {
    let len = positions.end - positions.start;
    let mut kept = File::options().write(true).open(path)?;
    if positions.start > 0 {
        fs::remove_file(path)?;
        kept = File::create_new(path)?;
        log.seek(SeekFrom::Start(positions.start))?;
        io::copy(&mut log.take(len), &mut kept)?;
    }
    kept.set_len(len)?;
    kept.sync_all()
}
