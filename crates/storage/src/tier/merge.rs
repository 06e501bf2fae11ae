//! Decides which segments count as published after the bucket's manifest was read. Pure.

use corelog_format::tier::{RemoteManifest, RemoteSegment};

/// A sealed segment with local files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalSegment {
    pub(crate) base: u64,
    pub(crate) end: u64,
    pub(crate) bytes: Option<u64>,
    /// Of its last batch, if that is readable and was stamped here.
    pub(crate) last_timestamp: Option<u64>,
}

/// The local files of a log.
pub(crate) struct LocalLog<'a> {
    pub(crate) sealed: &'a [LocalSegment],
    /// The first offset of the active segment.
    pub(crate) active: u64,
}

/// The segments of `stored` that the log retains, followed by the evicted ones that only `known` has.
/// Local segments that `stored` lacks are uploaded again.
///
/// # Errors
/// The offset at which `stored` describes another log.
pub(crate) fn merge(
    stored: &RemoteManifest,
    known: &RemoteManifest,
    local: &LocalLog<'_>,
) -> Result<Vec<RemoteSegment>, u64> {
    let first = local.sealed.first().map_or(local.active, |first| first.base);
    if stored.is_ended || stored.start > first {
        return Err(first);
    }
    let mut merged = Vec::new();
    for segment in stored.from(known.start) {
        let place = local.sealed.binary_search_by_key(&segment.base, |local| local.base);
        let file = place.ok().map(|place| local.sealed[place]);
        let is_same = file.is_some_and(|file| {
            (file.end, file.bytes) == (segment.end, Some(segment.bytes))
                && (segment.is_damaged
                    || file.last_timestamp.is_none_or(|last| last == segment.last_timestamp))
        });
        if segment.end > first && !is_same {
            if known.holding(segment.base) != Some(segment) {
                return Err(segment.base);
            }
            // It was ours. If the file has shrunk or gone, the bucket has the better copy. If it has
            // grown, recovery has continued it after the manifest lost a slot.
            let has_grown = file.is_some_and(|file| {
                file.bytes.is_none_or(|bytes| bytes > segment.bytes) && file.end > segment.end
            });
            if has_grown || segment.end > local.active {
                break;
            }
        }
        merged.push(*segment);
    }
    let end = merged.last().map_or(stored.start, |last| last.end);
    merged.extend(known.from(end).iter().filter(|known| known.base >= end && known.end <= first));
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(base: u64) -> RemoteSegment {
        let (end, last_timestamp) = (base + 10, base + 9);
        RemoteSegment { base, end, bytes: 100, last_timestamp, ..RemoteSegment::default() }
    }

    fn file(base: u64) -> LocalSegment {
        LocalSegment { base, end: base + 10, bytes: Some(100), last_timestamp: Some(base + 9) }
    }

    fn manifest(bases: &[u64]) -> RemoteManifest {
        let segments = bases.iter().copied().map(segment).collect();
        RemoteManifest { segments, ..RemoteManifest::default() }
    }

    fn merged(stored: &[u64], known: &[u64], sealed: &[LocalSegment]) -> Result<Vec<u64>, u64> {
        let local = LocalLog { sealed, active: sealed.last().unwrap().end };
        let merged = merge(&manifest(stored), &manifest(known), &local)?;
        Ok(merged.iter().map(|segment| segment.base).collect())
    }

    #[test]
    fn a_write_whose_reply_was_lost_counts() {
        assert_eq!(merged(&[0, 10, 20], &[0], &[file(20), file(30)]), Ok(vec![0, 10, 20]));
    }

    #[test]
    fn an_outdated_manifest_gets_the_evicted_segments_and_the_rest_is_uploaded_again() {
        assert_eq!(merged(&[0], &[0, 10, 20], &[file(20), file(30)]), Ok(vec![0, 10]));
        assert_eq!(merged(&[], &[0, 10, 20], &[file(20)]), Ok(vec![0, 10]));
    }

    #[test]
    fn another_log_is_refused() {
        let other = LocalSegment { last_timestamp: Some(77), ..file(10) };
        assert_eq!(merged(&[0, 10], &[0], &[other]), Err(10));
        assert_eq!(merged(&[0, 10], &[], &[file(0)]), Err(10));
        let local = LocalLog { sealed: &[file(0)], active: 10 };
        let trimmed = RemoteManifest { start: 10, ..manifest(&[]) };
        assert_eq!(merge(&trimmed, &manifest(&[]), &local), Err(0));
    }

    #[test]
    fn a_lost_file_keeps_its_remote_copy_and_a_continued_one_replaces_it() {
        let before_gap = LocalSegment { end: 20, ..file(0) };
        assert_eq!(merged(&[0, 10], &[0, 10], &[before_gap]), Ok(vec![0, 10]));
        let grown = LocalSegment { end: 25, bytes: Some(150), ..file(10) };
        assert_eq!(merged(&[0, 10], &[0, 10], &[grown]), Ok(vec![0]));
        assert_eq!(merged(&[0, 10], &[0, 10], &[file(0)]), Ok(vec![0]));
    }
}
