//! Reads a partition's local records of the segments that tiering has uploaded to a bucket.

use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::names;
use corelog_format::tier::{Fork, MANIFEST_COPY_FILE, OWNER_FILE, RemoteManifest, RemoteSegment};
use corelog_format::{PartitionManifest, SLOT_LEN, TieredManifest, gap_file_name};
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;

use crate::scan::metadata_files::{data_dir_of_partition, read_small_file};
use crate::source::discover::sorted_dir_entries;

/// The tiering records of one partition.
#[derive(Debug)]
pub(crate) struct TieringState {
    dir: PathBuf,
    /// Retained offsets that have no local files.
    pub(crate) evicted_offsets: Range<u64>,
    /// The reason why the local copy of the bucket manifest is unusable.
    pub(crate) cached_bucket_manifest_error: Option<String>,
    published: PublishedSegments,
}

#[derive(Debug)]
enum PublishedSegments {
    /// The uploaded segments that were intact at upload and whose offsets have not been reassigned
    /// since by a restore or an accepted loss.
    Known(Vec<RemoteSegment>),
    /// The partition is tiered but has no usable copy of its bucket manifest. Any offset below this
    /// one may be in the bucket.
    PossiblyAnyBelowOffset(u64),
}

impl TieringState {
    pub(crate) fn read(dir: &Path) -> TieringState {
        let manifest = local_manifest(dir);
        let evicted = manifest.map_or(0..0, |it| it.log_start..it.local.first_offset);
        let bytes =
            read_small_file(&dir.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX).transpose();
        let is_tiered = bytes.is_some()
            || !evicted.is_empty()
            || data_dir_of_partition(dir).is_some_and(|root| root.join(OWNER_FILE).exists());
        let copy = bytes.zip(manifest).map(|(bytes, manifest)| {
            let bytes = bytes.map_err(|error| format!("cannot be read: {error}"))?;
            RemoteManifest::decode(&bytes, manifest.local.incarnation)
                .map_err(|why| why.to_string())
        });
        let published = match &copy {
            Some(Ok(copy)) => PublishedSegments::Known(usable_bucket_segments(dir, copy)),
            _ if is_tiered => PublishedSegments::PossiblyAnyBelowOffset(
                manifest.map_or(u64::MAX, |it| it.local.mark.segment),
            ),
            _ => PublishedSegments::Known(Vec::new()),
        };
        TieringState {
            dir: dir.to_owned(),
            evicted_offsets: evicted,
            cached_bucket_manifest_error: copy.and_then(Result::err),
            published,
        }
    }

    /// Returns advice on recovering the offsets `lost`, if the bucket has any of them and no repair
    /// has accepted their loss.
    pub(crate) fn recovery_advice(&self, lost: &Range<u64>) -> Option<String> {
        let (start, end, verb) = match &self.published {
            PublishedSegments::Known(segments) => {
                let overlaps = |it: &&RemoteSegment| it.base < lost.end && lost.start < it.end;
                (segments.iter().find(overlaps)?.base, segments.iter().rfind(overlaps)?.end, "are")
            }
            PublishedSegments::PossiblyAnyBelowOffset(end) => (0, *end, "may be"),
        };
        let start = start.max(lost.start);
        let end = end.min(lost.end);
        (start < end && !self.dir.join(gap_file_name(lost)).exists()).then(|| {
            format!(
                "offsets {start} to {} {verb} in the bucket; start the broker with --tier, which \
                 repairs them when they are polled or `corelog-broker scrub --data DIR` is run",
                end - 1
            )
        })
    }
}

/// The extent of the segments according to the manifest in `dir`, if that is readable.
pub(crate) fn local_manifest(dir: &Path) -> Option<TieredManifest> {
    Some(partition_manifest(dir)?.tiered)
}

/// The manifest in `dir`, if it is readable.
pub(crate) fn partition_manifest(dir: &Path) -> Option<PartitionManifest> {
    let bytes = read_small_file(&dir.join(names::MANIFEST_FILE), 1 << 20).ok()??;
    let mut slots = bytes.chunks(SLOT_LEN);
    Some(PartitionManifest::pick(slots.next()?, slots.next().unwrap_or_default()).ok()??.0)
}

fn usable_bucket_segments(dir: &Path, copy: &RemoteManifest) -> Vec<RemoteSegment> {
    let entries = sorted_dir_entries(dir).unwrap_or_default().into_iter();
    let forks: Vec<_> =
        entries.filter_map(|(it, _)| Fork::parse(it.file_name().to_str()?)).collect();
    let is_sound = |it: &RemoteSegment| {
        !it.is_damaged && !forks.iter().any(|fork| fork.excludes(it.end, it.last_timestamp))
    };
    copy.segments.iter().copied().filter(is_sound).collect()
}
