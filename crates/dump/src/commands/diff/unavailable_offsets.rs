//! The offsets that `diff` cannot read, because they are evicted, deleted or missing.

use std::fmt;
use std::ops::Range;

use schemars::JsonSchema;
use serde::Serialize;

use crate::scan::gap_detection::AcceptedLosses;
use crate::scan::partition_watcher;
use crate::scan::visible_start::visible_start;
use crate::session::Session;
use crate::source::discover::{self, Partition};

/// The offsets `from..to`, which one side has only in its bucket.
#[derive(Serialize, JsonSchema)]
pub(super) struct EvictedRange {
    #[schemars(extend("enum" = ["A", "B"]))]
    side: char,
    from: u64,
    to: u64,
}

impl EvictedRange {
    pub(super) fn of_pair(pair: [Option<&Partition>; 2]) -> Vec<EvictedRange> {
        let sides = pair.into_iter().zip(['A', 'B']);
        sides
            .filter_map(|(partition, side)| EvictedRange::new(side, bucket_only_range(partition?)))
            .collect()
    }

    /// Returns `None` for an empty range.
    pub(super) fn new(side: char, offsets: Range<u64>) -> Option<EvictedRange> {
        (!offsets.is_empty()).then_some(EvictedRange { side, from: offsets.start, to: offsets.end })
    }
}

impl fmt::Display for EvictedRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = self.side;
        let from = self.from;
        let last = self.to - 1;
        write!(f, "offsets {from} to {last} were not compared: {side} has them only in its bucket")
    }
}

/// Returns the offsets that are currently only in the bucket: from the first message that is not
/// deleted to the first such message in a local file.
///
/// An engine updates both offsets in the manifest before it deletes a segment. If this is called
/// after reading the log, the result therefore reflects every segment that retention or eviction
/// removed during the read.
pub(super) fn bucket_only_range(partition: &Partition) -> Range<u64> {
    if let Some(manifest) = partition_watcher::current_manifest(partition) {
        let start = manifest.log_start.max(visible_start(partition));
        return start..manifest.local.first_offset.max(start);
    }
    let now =
        partition.has_all_segments.then(|| discover::relist_partition(&partition.dir)).flatten();
    let first = now.as_ref().unwrap_or(partition).segments.first();
    let start = first.and_then(|it| it.offset_in_name).unwrap_or(0);
    start..start
}

/// Counts the gaps that were found in `pair` as damage, unless both sides have the same gap or
/// retention explains it.
pub(super) fn flag_unexplained_gaps_as_damage(
    session: &mut Session,
    pair: [Option<&Partition>; 2],
) {
    let all = session.offset_gaps_by_partition.take().unwrap_or_default();
    let gaps = pair.map(|side| all.get(&side?.dir));
    for (own, other) in [(0, 1), (1, 0)] {
        let (Some(partition), Some(found)) = (pair[own], gaps[own]) else { continue };
        let start = bucket_only_range(partition).end;
        let other_start = pair[other].map_or(u64::MAX, |it| bucket_only_range(it).end);
        let accepted = AcceptedLosses::read(&partition.dir);
        let is_explained = |gap: &Range<u64>| {
            // The gap is harmless if it is before the first local offset. It is also harmless if it
            // ends at `u64::MAX`, which stands for the unknown end offset of a last segment that
            // was deleted during the read.
            let is_deleted = gap.end <= start || gap.end == u64::MAX;
            // If the operator has accepted this gap as lost and the other side no longer has these
            // offsets locally, assume that the other side had the same gap. That cannot be checked
            // any more.
            let was_shared = gap.end <= other_start && accepted.contains(gap);
            is_deleted || was_shared || gaps[other].is_some_and(|it| it.contains(gap))
        };
        if !found.iter().all(is_explained) {
            session.record_damage();
        }
    }
}
