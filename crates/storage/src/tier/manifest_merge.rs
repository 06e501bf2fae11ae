//! Decides which segments count as published after the bucket's manifest was read. Performs no I/O.

use corelog_format::tier::{Fork, RemoteManifest, RemoteSegment};
use corelog_io::sort;

use super::manifest_rebuild::upload_id;

/// A sealed segment with local files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalSegment {
    pub(crate) base_offset: u64,
    pub(crate) end_offset: u64,
    pub(crate) bytes: Option<u64>,
    /// The timestamp of the last batch, if that batch is readable and was not adopted from another
    /// server.
    pub(crate) last_timestamp: Option<u64>,
    /// The batch that ends at `end` is damaged or missing.
    pub(crate) has_damaged_end: bool,
}

/// The local files of a log.
pub(crate) struct LocalLog {
    pub(crate) sealed: Vec<LocalSegment>,
    /// The first offset of the active segment.
    pub(crate) active_base: u64,
    pub(crate) forks: Vec<Fork>,
}

impl LocalLog {
    pub(crate) fn segment_containing(&self, offset: u64) -> Option<&LocalSegment> {
        let file = self.sealed.get(self.sealed.partition_point(|file| file.end_offset <= offset));
        file.filter(|file| file.base_offset <= offset)
    }

    /// Whether a local file continues after the last batch of the remote `segment`.
    pub(crate) fn has_file_extending_beyond(&self, segment: &RemoteSegment) -> bool {
        self.segment_containing(segment.end - 1).is_some_and(|file| {
            let is_longer = file.base_offset == segment.base && file.bytes > Some(segment.bytes);
            file.end_offset > segment.end && (!file.has_damaged_end || is_longer)
        })
    }

    /// True if a file has the offsets, the length and the last timestamp of `segment`.
    pub(crate) fn has_matching_file(&self, segment: &RemoteSegment) -> bool {
        self.segment_containing(segment.base).is_some_and(|file| {
            (file.base_offset, file.end_offset, file.bytes)
                == (segment.base, segment.end, Some(segment.bytes))
                && (segment.is_damaged
                    || file.last_timestamp.is_none_or(|last| last == segment.last_timestamp))
        })
    }
}

/// Returns the retained segments of the bucket's manifest (`in_bucket`) and of its local copy
/// (`local_copy`). If both list an upload of the same offsets, the later upload wins.
pub(crate) fn union_of_manifests(
    in_bucket: &RemoteManifest,
    local_copy: &RemoteManifest,
) -> Vec<RemoteSegment> {
    let is_replaced = |segment: &RemoteSegment, other: &RemoteManifest| {
        let mut overlapping = other.from(segment.base).iter().take_while(|s| s.base < segment.end);
        overlapping.any(|other| upload_id(other) > upload_id(segment))
    };
    let start = in_bucket.start.max(local_copy.start);
    let ours = local_copy.from(start).iter().filter(|segment| !is_replaced(segment, in_bucket));
    let theirs = in_bucket.from(start).iter().filter(|segment| !is_replaced(segment, local_copy));
    let mut all: Vec<RemoteSegment> = ours.chain(theirs).copied().collect();
    sort::by_key(&mut all, |segment| segment.base);
    all.dedup_by_key(|segment| segment.base);
    all
}

/// Returns the segments of the [`union_of_manifests`] that belong to the local log. The local
/// segments after them still have to be uploaded.
///
/// # Errors
/// The offset at which `in_bucket` diverges from the local log.
pub(crate) fn merge_manifests_with_local_log(
    in_bucket: &RemoteManifest,
    local_copy: &RemoteManifest,
    local: &LocalLog,
) -> Result<Vec<RemoteSegment>, u64> {
    let first = local.sealed.first().map_or(local.active_base, |first| first.base_offset);
    // The first file may begin below the log's start: a trim may have moved the start since `local`
    // was described, and recovery keeps a trimmed file that may hold retained messages.
    let first = first.max(local_copy.start);
    if in_bucket.is_ended || in_bucket.start > first {
        return Err(first);
    }
    let mut merged = union_of_manifests(in_bucket, local_copy);
    let is_known = |segment: &RemoteSegment| local_copy.holding(segment.base) == Some(segment);
    // Logs that agree on a batch agree on all earlier ones.
    let agreed = merged.iter().rfind(|s| local.has_matching_file(s)).map_or(0, |last| last.end);
    for segment in in_bucket.from(agreed).iter().filter(|segment| !is_known(segment)) {
        let was_replaced = merged
            .binary_search_by_key(&segment.base, |s| s.base)
            .is_ok_and(|at| merged[at] != *segment);
        // A local file with a damaged end does not count as diverged. Repair and eviction compare
        // its remaining batches later.
        let is_lost_here =
            local.segment_containing(segment.end - 1).is_some_and(|file| file.has_damaged_end);
        if local.forks.iter().any(|fork| fork.excludes_segment(segment))
            || (segment.end > first && !is_lost_here && !was_replaced)
        {
            return Err(segment.base);
        }
    }
    // If one of the local manifest's two slots is damaged, recovery may start from an older durable
    // mark and reopen a sealed segment for appends. Such a segment must be uploaded again.
    while merged
        .pop_if(|last| last.end > local.active_base || local.has_file_extending_beyond(last))
        .is_some()
    {}
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remote_segment(base: u64) -> RemoteSegment {
        let end = base + 10;
        let last_timestamp = base + 9;
        RemoteSegment { base, end, bytes: 100, last_timestamp, ..RemoteSegment::default() }
    }

    fn local_segment(base: u64) -> LocalSegment {
        LocalSegment {
            base_offset: base,
            end_offset: base + 10,
            bytes: Some(100),
            last_timestamp: Some(base + 9),
            has_damaged_end: false,
        }
    }

    fn manifest_with_segments(bases: &[u64]) -> RemoteManifest {
        let segments = bases.iter().copied().map(remote_segment).collect();
        RemoteManifest { segments, ..RemoteManifest::default() }
    }

    fn merged_bases(
        stored: &[u64],
        known: &[u64],
        sealed: &[LocalSegment],
    ) -> Result<Vec<u64>, u64> {
        let local = LocalLog {
            sealed: sealed.into(),
            active_base: sealed.last().unwrap().end_offset,
            forks: vec![],
        };
        let merged = merge_manifests_with_local_log(
            &manifest_with_segments(stored),
            &manifest_with_segments(known),
            &local,
        )?;
        Ok(merged.iter().map(|segment| segment.base).collect())
    }

    #[test]
    fn segments_listed_in_the_bucket_but_not_in_the_local_manifest_copy_are_kept() {
        assert_eq!(
            merged_bases(&[0, 10, 20], &[0], &[local_segment(20), local_segment(30)]),
            Ok(vec![0, 10, 20])
        );
    }

    #[test]
    fn an_outdated_manifest_gets_the_segments_that_only_the_local_copy_lists() {
        assert_eq!(
            merged_bases(&[0], &[0, 10, 20], &[local_segment(20), local_segment(30)]),
            Ok(vec![0, 10, 20])
        );
        assert_eq!(merged_bases(&[], &[0, 10, 20], &[local_segment(20)]), Ok(vec![0, 10, 20]));
    }

    #[test]
    fn a_manifest_of_a_different_log_is_refused() {
        let other = LocalSegment { last_timestamp: Some(77), ..local_segment(10) };
        assert_eq!(merged_bases(&[0, 10], &[0], &[other]), Err(10));
        assert_eq!(merged_bases(&[0, 10], &[], &[local_segment(0)]), Err(10));
        let local = LocalLog { sealed: vec![local_segment(0)], active_base: 10, forks: vec![] };
        let trimmed = RemoteManifest { start: 10, ..manifest_with_segments(&[]) };
        assert_eq!(
            merge_manifests_with_local_log(&trimmed, &manifest_with_segments(&[]), &local),
            Err(0)
        );
    }

    #[test]
    fn a_damaged_object_belongs_to_a_former_history_only_if_a_batch_in_it_does() {
        let forks = vec![Fork { offset: 4, epoch: 8 }];
        let local = LocalLog { sealed: vec![local_segment(20)], active_base: 30, forks };
        for (last_timestamp, expected) in [(0, Ok(2)), (7, Err(10))] {
            let mut rebuilt = manifest_with_segments(&[0, 10]);
            rebuilt.segments[1] =
                RemoteSegment { is_damaged: true, last_timestamp, ..remote_segment(10) };
            let merged =
                merge_manifests_with_local_log(&rebuilt, &manifest_with_segments(&[]), &local);
            assert_eq!(merged.map(|segments| segments.len()), expected);
        }
    }

    #[test]
    fn an_uploaded_segment_stays_listed_if_its_file_is_lost_but_not_if_it_has_grown() {
        let before_gap = LocalSegment { end_offset: 20, has_damaged_end: true, ..local_segment(0) };
        assert_eq!(merged_bases(&[0, 10], &[], &[before_gap]), Ok(vec![0, 10]));
        assert_eq!(merged_bases(&[0, 10], &[0, 10], &[before_gap]), Ok(vec![0, 10]));
        let grown = LocalSegment { end_offset: 25, bytes: Some(150), ..local_segment(10) };
        assert_eq!(merged_bases(&[0, 10], &[0, 10], &[grown]), Ok(vec![0]));
        assert_eq!(merged_bases(&[0, 10], &[0, 10], &[local_segment(0)]), Ok(vec![0]));
    }

    #[test]
    fn a_trim_after_the_local_log_was_described_is_no_divergence() {
        let sealed = Vec::from([0, 10, 20].map(local_segment));
        let local = LocalLog { sealed, active_base: 30, forks: Vec::new() };
        let trimmed = RemoteManifest { start: 20, ..RemoteManifest::default() };
        let merged =
            merge_manifests_with_local_log(&manifest_with_segments(&[0]), &trimmed, &local);
        assert_eq!(merged, Ok(Vec::new()));
    }
}
