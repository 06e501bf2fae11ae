//! Distinguishes raw exports from segments.
//!
//! `extract` writes batches one after the other without framing. If they are consecutive, the file
//! is a valid segment and needs no special treatment. Otherwise its content looks like a segment
//! that has lost batches, so it counts as an export only if nothing indicates a segment: neither
//! its name, nor an index beside it, nor preallocated zeros. An export with a segment's name has a
//! marker file.

use std::path::{Path, PathBuf};

use corelog_format::names::{EXPORT_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, MANIFEST_FILE, with_suffix};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, FileKind, parse_file_name};

use super::discover::{Segment, parent_or_current_dir, partition_id};
use super::mmap::AccessPattern;
use super::{AccessOptions, input, kind};
use crate::failure::{EscapedPath, Failure};
use crate::scan::resync::{self, NextBatchSearchBudget, NextBatchSearchResult};
use crate::scan::seek::is_batch_intact;

/// The notice that commands print when they read an export.
pub(crate) const READ_AS_EXPORT_NOTICE: &str =
    "read as an export, because its batches are not consecutive; gaps are not checked";

/// Returns the path of the marker file for an export at `path`, or `None` if it needs no marker
/// because it is not named like a segment.
pub(crate) fn marker_path_for(path: &Path) -> Option<PathBuf> {
    let name = kind::name_without_copy_suffix(path)?;
    let (_, kind) = parse_file_name(name)?;
    (kind == FileKind::Log).then(|| with_suffix(&path.with_file_name(name), EXPORT_SUFFIX))
}

pub(super) fn is_marker(path: &Path) -> bool {
    marker_path_for(&with_suffix(path, LOG_SUFFIX)).is_some_and(|marker| marker == path)
}

/// Whether `file` is an export whose batches are not consecutive. Returns false for an unreadable
/// file, whose error the command reports later.
pub(super) fn is_export(file: &Segment) -> bool {
    let may_be_export = |path: &Path| match marker_path_for(path) {
        Some(marker) => marker.exists() && is_outside_partition(path),
        None => !with_suffix(path, INDEX_SUFFIX).exists() && !kind::is_quarantined_log_tail(path),
    };
    // The file may be a segment that is reached through a symbolic link or redirected to standard
    // input, so also check the name of the resolved path.
    let path = if input::is_stdin(&file.path) { Path::new("/proc/self/fd/0") } else { &file.path };
    may_be_export(path)
        && path.canonicalize().ok().is_none_or(|target| may_be_export(&target))
        && has_nonconsecutive_batches(file).unwrap_or(false)
}

/// Returns the advice to rename `file`, if the apparent damage in header field `field` at
/// `position` could mean that it is an export with a segment's name and no marker file.
pub(crate) fn hint_to_rename_possible_export(
    file: &Segment,
    position: u64,
    field: &str,
) -> Option<String> {
    let is_jump = position > 0 && ["partition_id", "base_offset"].contains(&field);
    (is_jump && file.offset_in_name.is_some() && is_outside_partition(&file.path)).then(|| {
        let path = EscapedPath(&file.path);
        format!("{path}: if extract wrote this file, rename it to export.bin to read all of it")
    })
}

/// Whether nothing beside the file indicates that it belongs to a partition.
fn is_outside_partition(path: &Path) -> bool {
    let manifest = path.with_file_name(MANIFEST_FILE);
    let dir = parent_or_current_dir(path);
    !manifest.exists() && !with_suffix(path, INDEX_SUFFIX).exists() && partition_id(dir).is_none()
}

/// Whether the file has no trailing zeros and its intact batches are discontinuous: they belong to
/// different partitions, or two adjacent ones have non-consecutive offsets.
fn has_nonconsecutive_batches(file: &Segment) -> Result<bool, Failure> {
    // Looking up the file's lock is slow, and makes no difference here.
    let mut source = file.open(AccessOptions { ignore_locks: true, ..AccessOptions::default() })?;
    // All readers of a temporary copy share its file status flags, so do not set O_DIRECT on one.
    if file.temporary_copy.is_none() {
        source.bypass_page_cache();
    }
    source.set_pattern(AccessPattern::Sparse);
    let mut at = 0;
    let mut has_jump = false;
    let mut previous: Option<BatchHeader> = None;
    // The partition id of the first intact batch.
    let mut partition = None;
    let mut budget = NextBatchSearchBudget::for_file_len(source.len());
    // Fewer bytes than a header may be a truncated header, and are ignored.
    while source.len() - at >= BATCH_HEADER_LEN as u64 {
        let parsed = BatchHeader::parse(source.read_window(at, BATCH_HEADER_LEN as u64)?);
        let Some(header) = parsed.ok().filter(|it| it.batch_length <= source.len() - at) else {
            if source.is_zero_to_end(at)? {
                return Ok(false);
            }
            match resync::find_next_batch(&mut source, at, None, &mut budget)? {
                NextBatchSearchResult::FoundAt(next) if next > at => (at, previous) = (next, None),
                _ => break,
            }
            continue;
        };
        let before = previous.filter(|it| !are_consecutive(it, &header));
        let is_new = before.is_some() || partition != Some(header.partition_id);
        if !has_jump && is_new && is_batch_intact(&mut source, at, &header)? {
            has_jump = *partition.get_or_insert(header.partition_id) != header.partition_id;
            if let Some(before) = before {
                has_jump |= is_batch_intact(&mut source, at - before.batch_length, &before)?;
            }
        }
        source.set_pattern(AccessPattern::for_headers_of_batches(header.batch_length));
        (at, previous) = (at + header.batch_length, Some(header));
    }
    Ok(has_jump)
}

/// Whether `next` may follow `previous` in a segment.
pub(crate) fn are_consecutive(previous: &BatchHeader, next: &BatchHeader) -> bool {
    previous.partition_id == next.partition_id && previous.end_offset() == Some(next.base_offset)
}
