//! The local file changes of a take-over. Each is atomic, durable and idempotent, and deletes no
//! message.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::names::{self, CONSUMER_OFFSETS_FILE, Sibling};
use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest};
use corelog_format::{
    OFFSET_ENTRIES_MAX, OffsetEntry, OffsetFile, OffsetFileError, OffsetTable, PartitionManifest,
    QUARANTINE_DIR, SLOT_LEN, gap_file_name, segment_file_name,
};
use corelog_io::{IoError, IoOp};
use corelog_shard::PartitionId;
use corelog_storage::MANIFEST_FILE;

use crate::catalog::PartitionEntry;
use crate::data_dir::durable::{self, rename};
use crate::data_dir::proven;
use crate::data_dir::{DataDir, create_dirs, read_file_prefix, sync_dir};
use crate::lifecycle::backup_copier::{to_io_error, write_new_file};
use crate::lifecycle::tier::local_log::LocalLog;
use crate::lifecycle::tier::log_comparison::LogComparison;
use crate::lifecycle::tier::restore::partition_files;

pub(super) fn replace_file_durably(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IoError> {
    durable::replace(path, names::TAKE_OVER_TEMPORARY_FILE, bytes, mode)
}

fn first_unused(mut paths: impl Iterator<Item = PathBuf>) -> PathBuf {
    paths.find(|path| fs::symlink_metadata(path).is_err()).expect("there are unused names")
}

fn link_or_copy(from: &Path, to: &Path) -> Result<(), IoError> {
    let copy = |_| proven::copy(from, to).and_then(|_| File::open(to)?.sync_all());
    proven::hard_link(from, to).or_else(copy).map_err(to_io_error(IoOp::Write, to))
}

/// Keeps a copy of a file that is about to be replaced, as `NAME.old-N`, if the file exists.
pub(crate) fn save_old_copy(path: &Path) -> Result<(), IoError> {
    if path.is_file() {
        link_or_copy(path, &first_unused(names::old_copy_paths(path)))
    } else {
        Ok(())
    }
}

/// Renames a partition's directory to a path that the engine never removes, and returns that path.
/// A directory on another file system stays on that file system.
pub(super) fn move_partition_dir_aside(
    dir: &DataDir,
    id: PartitionId,
    incarnation: u64,
) -> Result<PathBuf, IoError> {
    let from = dir.partition_dir(id);
    let PartitionId { stream, topic, partition } = id;
    create_dirs(&dir.trash_dir())?;
    let in_trash =
        dir.trash_dir().join(names::trash_entry_name(stream, topic, partition, incarnation));
    let mut to = first_unused(Sibling::Kept.paths(&in_trash, 1));
    match rename(&from, &to) {
        Err(error) if error.source.kind() == ErrorKind::CrossesDevices => {
            to = first_unused(Sibling::Kept.paths(&from, 1));
            rename(&from, &to)?;
        }
        Err(error) if error.source.kind() == ErrorKind::ResourceBusy => {
            let why = std::io::Error::other("it is a mount point; unmount it and take over again");
            return Err(IoError::new(IoOp::Rename, from, why));
        }
        moved => moved?,
    }
    Ok(to)
}

/// Returns the temporary path at which [`create_partition_dir`] prepares a partition's directory.
pub(super) fn staging_dir_path(dir: &DataDir, id: PartitionId) -> PathBuf {
    names::staging_path(&dir.partition_dir(id))
}

/// Creates a partition directory that continues the bucket's log. Returns the path at which the
/// previous directory is kept, if there was one.
///
/// The segments of the `previous` log are also linked or copied into the new directory. There, the
/// engine removes a segment only after verifying or repairing its object in the bucket. The
/// previous directory therefore never holds the only intact copy of a segment.
pub(super) fn create_partition_dir(
    dir: &DataDir,
    entry: &PartitionEntry,
    manifest: PublishedManifest,
    gaps: &[Range<u64>],
    previous: Option<&LocalLog>,
) -> Result<Option<PathBuf>, IoError> {
    let path = dir.partition_dir(entry.id);
    let draft = staging_dir_path(dir, entry.id);
    let _ = proven::remove_dir_all(&draft);
    create_dirs(&draft)?;
    if let Some(log) = previous {
        for base in log
            .segment_base_offsets
            .iter()
            .filter(|base| (manifest.start..log.end_offset).contains(base))
        {
            let name = segment_file_name(*base);
            link_or_copy(&log.path.join(&name), &draft.join(name))?;
        }
    }
    for (name, bytes) in partition_files(entry, manifest, gaps) {
        write_new_file(&draft.join(name), &bytes)?;
    }
    sync_dir(&draft)?;
    let is_occupied =
        path.is_symlink() || fs::read_dir(&path).is_ok_and(|mut it| it.next().is_some());
    let kept = is_occupied
        .then(|| move_partition_dir_aside(dir, entry.id, entry.incarnation))
        .transpose()?;
    rename(&draft, &path).map(|()| kept)
}

/// Makes `log` continue with `manifest` when it is next opened. Local segments below the bucket's
/// start will be deleted, so they are quarantined if the comparison was inconclusive. Returns the
/// quarantine directory in that case.
pub(super) fn adopt_bucket_manifest(
    log: &LocalLog,
    manifest: &PublishedManifest,
    comparison: LogComparison,
) -> Result<Option<PathBuf>, IoError> {
    let is_trimmed = log.first_local_offset < manifest.start.min(log.end_offset);
    let kept = (comparison == LogComparison::Inconclusive && is_trimmed)
        .then(|| log.path.join(QUARANTINE_DIR));
    if let Some(kept) = &kept {
        create_dirs(kept)?;
        for base in log.segment_base_offsets.iter().filter(|base| **base < manifest.start) {
            let name = segment_file_name(*base);
            let copies = (1..).map(|copy| kept.join(names::kept_segment_name(*base, copy)));
            link_or_copy(&log.path.join(name), &first_unused(copies))?;
        }
        sync_dir(kept)?;
    }
    for fork in &log.recorded_history_forks {
        let is_disproved = match comparison {
            LogComparison::Diverged(_) => false,
            LogComparison::Same { end_offset: end, common_batch_timestamp: timestamp }
                if fork.excludes(end, timestamp) =>
            {
                true
            }
            // A fork records where the local log may have reused the bucket's offsets. If the log
            // has no message at or after the fork's offset, none was reused.
            _ => (log.end_offset..manifest.end()).contains(&fork.offset),
        };
        if is_disproved {
            durable::remove(&log.path.join(fork.file_name()))?;
        }
    }
    if manifest.segments != log.bucket_manifest_copy.segments
        || manifest.first_visible_offset() > log.first_retained_offset
        || manifest.first_visible_offset() < log.bucket_manifest_copy.visible_start
    {
        let mut copy = manifest.clone();
        copy.offsets.clear();
        replace_file_durably(&log.path.join(MANIFEST_COPY_FILE), &copy.encode(), 0o644)?;
    }
    Ok(kept)
}

/// Moves the start of `log` back to the bucket's start. Segments that were trimmed only locally then
/// count as evicted, and messages that were hidden only locally are visible again.
pub(super) fn undo_local_trims(
    log: &LocalLog,
    manifest: &PublishedManifest,
) -> Result<(), IoError> {
    let path = log.path.join(MANIFEST_FILE);
    let slots = read_file_prefix(&path, 2 * SLOT_LEN)?;
    let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
    // Without a valid local manifest, recovery takes the start from the copy of the bucket's
    // manifest.
    let Ok(Some((original, _))) = PartitionManifest::pick(a, b) else { return Ok(()) };
    let mut stored = original;
    stored.visible_start = stored.visible_start.min(manifest.first_visible_offset());
    let first_in_bucket = manifest.segments.first().map(|first| first.base.max(manifest.start));
    if first_in_bucket.is_some_and(|first| first < log.first_retained_offset) {
        stored.tiered.log_start = manifest.start;
        if manifest.end() < log.first_retained_offset {
            // These messages were trimmed before they were uploaded.
            let create_empty = |name| replace_file_durably(&log.path.join(name), &[], 0o644);
            create_empty(gap_file_name(&(manifest.end()..log.first_retained_offset)))?;
            if log.first_local_offset == log.first_retained_offset {
                // The end of the bucket's log is derived from its last segment, so create an empty
                // segment that stands for the trimmed offsets. Otherwise a restore from the bucket
                // would assign these offsets again.
                if !log.segment_base_offsets.contains(&manifest.end()) {
                    create_empty(segment_file_name(manifest.end()))?;
                }
                stored.tiered.local.first_offset = manifest.end();
            }
        }
    }
    if stored == original {
        return Ok(());
    }
    let slots = [(); 2].map(|()| {
        stored.tiered.local.sequence += 1;
        stored.encode()
    });
    replace_file_durably(&path, slots.as_flattened(), 0o644)
}

/// Reads the partition's consumer offsets. Returns `None` if their file is missing or damaged.
pub(super) fn read_consumer_offsets(
    log: &LocalLog,
    incarnation: u64,
) -> Result<Option<Vec<OffsetEntry>>, IoError> {
    let path = log.path.join(CONSUMER_OFFSETS_FILE);
    let bytes = read_file_prefix(&path, 2 * OffsetTable::slot_len(OFFSET_ENTRIES_MAX))?;
    match OffsetFile::decode(&bytes, Some(incarnation)) {
        Ok(file) => Ok(Some(file.table.entries)),
        Err(
            OffsetFileError::Blank
            | OffsetFileError::Damaged
            | OffsetFileError::OtherIncarnation(_),
        ) => Ok(None),
        Err(OffsetFileError::Newer(newer)) => {
            Err(IoError::new(IoOp::Read, path, std::io::Error::other(newer.to_string())))
        }
    }
}

pub(super) fn store_consumer_offsets(
    log: &LocalLog,
    incarnation: u64,
    entries: &[OffsetEntry],
) -> Result<(), IoError> {
    if read_consumer_offsets(log, incarnation)?.unwrap_or_default() == entries {
        return Ok(());
    }
    let path = log.path.join(CONSUMER_OFFSETS_FILE);
    let entries = entries.to_vec();
    let slot_len = OffsetTable::slot_len(entries.len());
    let mut table = OffsetTable { sequence: 0, incarnation, entries };
    let mut bytes = vec![0; 2 * slot_len];
    for slot in bytes.chunks_mut(slot_len) {
        table.sequence += 1;
        table.encode(slot);
    }
    replace_file_durably(&path, &bytes, 0o644)
}
