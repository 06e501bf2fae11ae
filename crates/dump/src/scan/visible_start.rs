//! Reads a partition's visible start: the offset below which messages are deleted, although a
//! segment, a journal or the bucket may still hold them.

use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;

use crate::scan::metadata_files::read_small_file;
use crate::scan::tiered::partition_manifest;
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
