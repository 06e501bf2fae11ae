//! Reads a partition's visible start: the offset below which messages are deleted, although a
//! segment, a journal or the bucket may still hold them.

use std::ops::Range;

use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;

use crate::failure::Failure;
use crate::scan::cursor::BatchCursor;
use crate::scan::gap_detection::last_base_offset;
use crate::scan::metadata_files::read_small_file;
use crate::scan::select::Selection;
use crate::scan::tiered::{local_manifest, partition_manifest};
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::Partition;

/// Returns the visible start, which exceeds the end of the log if the log has lost its tail.
/// Returns 0 if it hides nothing, without a readable manifest, and for files that were named
/// individually.
pub(crate) fn visible_start(partition: &Partition) -> u64 {
    let dir = &partition.dir;
    let Some(manifest) = partition.has_all_segments.then(|| partition_manifest(dir)).flatten()
    else {
        return 0;
    };
    let copy =
        read_small_file(&dir.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX).ok().flatten();
    let copy =
        copy.and_then(|it| PublishedManifest::decode(&it, manifest.tiered.local.incarnation).ok());
    let start = manifest.visible_start.max(copy.map_or(0, |it| it.visible_start));
    if start > manifest.tiered.log_start { start } else { 0 }
}

/// The offsets from the start of the log to its end.
pub(crate) fn retained_offsets(
    session: &mut Session,
    partition: &Partition,
) -> Result<Range<u64>, Failure> {
    let manifest = local_manifest(&partition.dir);
    let start =
        manifest.map(|it| it.log_start).or_else(|| partition.segments.first()?.offset_in_name);
    let known =
        manifest.map(|it| it.local.mark.next_offset).max(last_base_offset(partition)).unwrap_or(0);
    let tail = Selection {
        offsets: known..u64::MAX,
        includes_deleted_messages: true,
        ..Selection::everything()
    };
    let last = BatchCursor::new(partition, &tail, Order::Backwards, 1).next(session)?;
    let end = last.map_or(known, |it| it.offsets().end);
    Ok(start.unwrap_or(0).max(visible_start(partition).min(end))..end)
}

/// Prints a notice if the partitions have no messages, which explains an empty output.
pub(crate) fn report_if_all_are_empty(
    session: &mut Session,
    partitions: &[Partition],
) -> Result<(), Failure> {
    // Damage outside the selection must not change the exit code.
    let mut silent = Session::silent(session.file_access);
    silent.journal_cache = session.journal_cache.clone();
    let mut deleted = 0_u64;
    for partition in partitions {
        match partition.has_all_segments.then(|| retained_offsets(&mut silent, partition)) {
            Some(Ok(offsets)) if offsets.is_empty() => {
                deleted = deleted.saturating_add(offsets.end)
            }
            _ => return Ok(()),
        }
    }
    match deleted {
        _ if !(session.is_exit_code_zero() && silent.is_exit_code_zero()) => Ok(()),
        0 => session.print_diagnostic("no messages are stored"),
        _ => session
            .print_diagnostic(format_args!("no messages are stored; all {deleted} were deleted")),
    }
}
