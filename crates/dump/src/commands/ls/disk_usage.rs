//! Measures the space that files take on the disk and in the bucket.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corelog_format::TieredManifest;
use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;

use crate::failure::Failure;
use crate::scan::metadata_files::read_small_file;
use crate::session::Session;
use crate::source::discover;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// The allocated bytes of `path` and everything below it, as `du` counts them. A symbolic link is
/// followed only if it is `path` itself. A missing file counts as 0 bytes.
pub(super) fn bytes_on_disk(session: &mut Session, path: &Path) -> Result<u64, Failure> {
    let (mut bytes, mut pending) = (0, vec![(path.to_owned(), fs::metadata(path))]);
    while let Some((path, metadata)) = pending.pop() {
        let entries = metadata.map_err(Failure::io(&path, "stat")).and_then(|it: Metadata| {
            bytes += it.blocks() * STAT_BLOCK_BYTES;
            if it.is_dir() { discover::sorted_dir_entries(&path) } else { Ok(Vec::new()) }
        });
        match entries {
            Ok(entries) => pending.extend(entries.iter().map(|(it, _)| (it.path(), it.metadata()))),
            Err(failure) if failure.is_not_found() => {}
            Err(failure) => session.report_failure(failure)?,
        }
    }
    Ok(bytes)
}

/// The messages and bytes that the partition in `dir` has only in its bucket. The bytes are unknown
/// without a current copy of the bucket's manifest.
pub(super) fn evicted_messages_and_bytes(
    dir: &Path,
    manifest: &TieredManifest,
) -> (u64, Option<u64>) {
    let offsets = manifest.log_start..manifest.local.first_offset;
    if offsets.is_empty() {
        return (0, Some(0));
    }
    let copy =
        read_small_file(&dir.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX).ok().flatten();
    let copy = copy.and_then(|it| RemoteManifest::decode(&it, manifest.local.incarnation).ok());
    let Some(copy) = copy.filter(|it| it.end() >= offsets.end) else {
        return (offsets.end - offsets.start, None);
    };
    let segments =
        copy.segments.iter().filter(|it| offsets.start < it.end && it.base < offsets.end);
    let (messages, bytes) = segments.fold((0, 0_u64), |(messages, bytes), it| {
        let count = it.end.min(offsets.end).saturating_sub(it.base.max(offsets.start));
        (count.saturating_add(messages), bytes.saturating_add(it.bytes))
    });
    (messages, Some(bytes))
}
