//! Measures the space that files take on the disk and in the bucket.

use std::collections::HashSet;
use std::fs::{self, Metadata};
use std::io;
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

pub(super) fn allocated_bytes(metadata: &Metadata) -> u64 {
    metadata.blocks() * STAT_BLOCK_BYTES
}

/// Measures allocated bytes as `du` counts them. A missing file counts as 0 bytes.
#[derive(Default)]
pub(super) struct DiskUsageMeter {
    /// The device and inode number of each measured directory, and of each file with several names.
    measured: HashSet<(u64, u64)>,
}

impl DiskUsageMeter {
    /// The bytes of `path` and everything below it. A symbolic link is followed only if it is `path`
    /// itself.
    pub(super) fn bytes_on_disk(
        &mut self,
        session: &mut Session,
        path: &Path,
    ) -> Result<u64, Failure> {
        let (bytes, failures) = self.measure(path, fs::metadata(path), Repeated::Counted);
        failures.into_iter().try_for_each(|failure| session.report_failure(failure))?;
        Ok(bytes)
    }

    /// The bytes at `path` that were not measured before. These files need not be the engine's, so
    /// no link is followed, and one that cannot be read causes only a warning.
    pub(super) fn further_bytes_on_disk(
        &mut self,
        session: &mut Session,
        path: &Path,
    ) -> Result<u64, Failure> {
        let (bytes, failures) = self.measure(path, fs::symlink_metadata(path), Repeated::Skipped);
        for failure in failures {
            session.print_diagnostic(format_args!("{failure}; its space is not counted"))?;
        }
        Ok(bytes)
    }

    fn measure(
        &mut self,
        path: &Path,
        metadata: io::Result<Metadata>,
        repeated: Repeated,
    ) -> (u64, Vec<Failure>) {
        let mut bytes = 0;
        let mut failures = Vec::new();
        let mut pending = vec![(path.to_owned(), metadata)];
        while let Some((path, metadata)) = pending.pop() {
            let entries = metadata.map_err(Failure::io(&path, "stat")).and_then(|it: Metadata| {
                let is_repeated =
                    (it.is_dir() || it.nlink() > 1) && !self.measured.insert((it.dev(), it.ino()));
                if is_repeated && repeated == Repeated::Skipped {
                    return Ok(Vec::new());
                }
                bytes += allocated_bytes(&it);
                if it.is_dir() { discover::sorted_dir_entries(&path) } else { Ok(Vec::new()) }
            });
            match entries {
                Ok(entries) => {
                    pending.extend(entries.iter().map(|(it, _)| (it.path(), it.metadata())))
                }
                Err(failure) if failure.is_not_found() => {}
                Err(failure) => failures.push(failure),
            }
        }
        (bytes, failures)
    }
}

/// What happens to a file that was already measured under another name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeated {
    Counted,
    Skipped,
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
