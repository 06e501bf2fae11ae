//! Compares the messages of two logs by offset.
//!
//! Each batch is verified, so equal headers, which include the checksum, mean equal messages.

use std::cmp::Ordering;
use std::ops::Range;

use corelog_format::names::CATALOG_FILE;
use schemars::JsonSchema;
use serde::Serialize;

use super::unavailable_offsets::{
    EvictedRange, bucket_only_range, flag_unexplained_gaps_as_damage,
};
use crate::failure::Failure;
use crate::scan::cursor::{BatchCursor, LocatedBatchHeader};
use crate::scan::metadata_files::data_dir_of_partition;
use crate::scan::partition_watcher::PartitionSnapshot;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::Partition;

/// The maximum number of differing ranges that are listed per partition.
const LISTED_DIFFERENCES_MAX: usize = 1_000;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum DifferenceKind {
    OnlyInA,
    OnlyInB,
    Different,
}

/// A reason, other than data loss, why one of the compared logs lacks offsets that the other has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OutOfRangeReason {
    BeforeStart,
    AfterEnd,
    /// The other side has no such partition. If its catalog requires the directory, partition
    /// discovery reports that separately.
    NoPartition,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct DifferingRange {
    pub(super) kind: DifferenceKind,
    pub(super) from: u64,
    pub(super) to: u64,
    #[serde(skip)]
    pub(super) outside: Option<OutOfRangeReason>,
}

#[derive(Default, Serialize, JsonSchema)]
pub(super) struct ComparisonByOffset {
    pub(super) identical_messages: u64,
    pub(super) identical_bytes: u64,
    pub(super) differences: Vec<DifferingRange>,
    /// Whether the list of differences was truncated.
    pub(super) more_differences: bool,
    pub(super) not_compared: Vec<EvictedRange>,
    /// Whether the logs differ at an offset that both should have.
    #[serde(skip)]
    pub(super) has_conflict: bool,
}

/// The read position in one of the two logs that are compared.
struct LogCursor<'a> {
    partition: &'a Partition,
    cursor: BatchCursor<'a>,
    next_batch: Option<LocatedBatchHeader>,
    /// If the log ends before this offset, it has lost messages.
    min_expected_end_offset: u64,
    /// The first offset of the log, if it cannot be derived from a manifest or a file name.
    start_offset_override: Option<u64>,
    /// The cached result of [`bucket_only_range`]. It is cleared whenever `next_batch` advances.
    bucket_only_offsets: Option<Range<u64>>,
    /// The first offset that was skipped because this side had it only in its bucket.
    first_skipped_evicted_offset: u64,
}

impl<'a> LogCursor<'a> {
    fn open(
        session: &mut Session,
        PartitionSnapshot { manifest, partition }: &'a PartitionSnapshot,
        everything: &'a Selection,
    ) -> Result<LogCursor<'a>, Failure> {
        if let Some(export) = partition.segments.iter().find(|it| it.is_export) {
            let why = "an export may repeat offsets, so it can only be compared with another file";
            return Err(Failure::unusable_path(&export.path, why));
        }
        let mut cursor = BatchCursor::new(partition, everything, Order::Forwards, 2);
        let next_batch = cursor.next(session)?;
        let has_catalog = || {
            data_dir_of_partition(&partition.dir).is_some_and(|it| it.join(CATALOG_FILE).exists())
        };
        let (fixed_start, min_end) = match (manifest, partition.segments.first()) {
            (Some(manifest), _) => (None, manifest.local.mark.next_offset),
            // The partition is in a data directory but its manifest is missing, so its true start
            // and end are unknown. Assume the widest range, so that every absent offset counts as a
            // conflict.
            (None, Some(_)) if partition.has_all_segments && has_catalog() => (Some(0), u64::MAX),
            (None, Some(file)) if file.offset_in_name.is_none() => {
                (next_batch.as_ref().map(|it| it.offsets().start), 0)
            }
            (None, _) => (None, 0),
        };
        Ok(LogCursor {
            partition,
            cursor,
            next_batch,
            min_expected_end_offset: min_end,
            start_offset_override: fixed_start,
            bucket_only_offsets: None,
            first_skipped_evicted_offset: u64::MAX,
        })
    }

    fn advance(&mut self, session: &mut Session) -> Result<(), Failure> {
        (self.next_batch, self.bucket_only_offsets) = (self.cursor.next(session)?, None);
        Ok(())
    }

    /// Returns why this side lacks the first of `offsets`, and shortens the range to the offsets
    /// that are absent for that same reason.
    fn explain_missing_offsets(&mut self, offsets: &mut Range<u64>) -> MissingOffsetsReason {
        let starts =
            self.bucket_only_offsets.get_or_insert_with(|| match self.start_offset_override {
                Some(start) => start..start,
                None => bucket_only_range(self.partition),
            });
        if offsets.start < starts.start {
            offsets.end = offsets.end.min(starts.start);
            MissingOffsetsReason::OutOfRange(OutOfRangeReason::BeforeStart)
        } else if offsets.start < starts.end {
            offsets.end = offsets.end.min(starts.end);
            self.first_skipped_evicted_offset =
                self.first_skipped_evicted_offset.min(offsets.start);
            MissingOffsetsReason::OnlyInBucket
        } else if self.next_batch.is_none() && offsets.start >= self.min_expected_end_offset {
            MissingOffsetsReason::OutOfRange(OutOfRangeReason::AfterEnd)
        } else {
            MissingOffsetsReason::Unexplained
        }
    }

    /// Returns the offsets that are only in the bucket now, or that were skipped for that reason
    /// during the comparison.
    fn evicted_offsets(&self) -> Range<u64> {
        let now = bucket_only_range(self.partition);
        now.start.min(self.first_skipped_evicted_offset)..now.end
    }
}

enum MissingOffsetsReason {
    OutOfRange(OutOfRangeReason),
    OnlyInBucket,
    Unexplained,
}

/// Compares two logs. If only one is given, all of its offsets are listed as being on that side
/// only. Marks the session as having found damage if the logs differ at an offset that both should
/// have, or if one has an unexplained gap.
pub(super) fn compare(
    session: &mut Session,
    pair: [Option<&PartitionSnapshot>; 2],
) -> Result<ComparisonByOffset, Failure> {
    session.offset_gaps_by_partition = Some(Default::default());
    let mut result = ComparisonByOffset::default();
    let everything = Selection::everything();
    let mut open =
        |side: usize| pair[side].map(|it| LogCursor::open(session, it, &everything)).transpose();
    let mut sides = [open(0)?, open(1)?];
    // The offsets below `compared_to` have been compared. That offset may be inside a batch,
    // because the two sides may have different batch boundaries.
    let mut compared_to = 0;
    loop {
        let heads = sides.each_ref().map(|side| side.as_ref()?.next_batch.as_ref());
        let identical = match heads {
            [None, None] => break,
            [Some(a), Some(b)] if a.header == b.header => Some(a.header),
            _ => None,
        };
        let [a, b] = heads.map(|head| {
            let offsets = head.map_or(u64::MAX..u64::MAX, LocatedBatchHeader::offsets);
            offsets.start.max(compared_to)..offsets.end
        });
        let (kind, mut offsets) = match a.start.cmp(&b.start) {
            Ordering::Less => (DifferenceKind::OnlyInA, a.start..a.end.min(b.start)),
            Ordering::Greater => (DifferenceKind::OnlyInB, b.start..b.end.min(a.start)),
            Ordering::Equal => (DifferenceKind::Different, a.start..a.end.min(b.end)),
        };
        // The sides may have deleted different parts of the same batch.
        if let Some(header) = identical.filter(|_| kind == DifferenceKind::Different) {
            result.identical_messages += offsets.end.saturating_sub(offsets.start);
            result.identical_bytes += header.batch_length;
        } else if !offsets.is_empty() {
            let absence = match &mut sides[usize::from(kind == DifferenceKind::OnlyInA)] {
                _ if kind == DifferenceKind::Different => MissingOffsetsReason::Unexplained,
                Some(other) => other.explain_missing_offsets(&mut offsets),
                None => MissingOffsetsReason::OutOfRange(OutOfRangeReason::NoPartition),
            };
            match absence {
                MissingOffsetsReason::OutOfRange(outside) => {
                    result.add_difference(kind, &offsets, Some(outside))
                }
                MissingOffsetsReason::Unexplained => result.add_difference(kind, &offsets, None),
                MissingOffsetsReason::OnlyInBucket => {}
            }
        }
        compared_to = compared_to.max(offsets.end);
        for side in sides.iter_mut().flatten() {
            if side.next_batch.as_ref().is_some_and(|it| it.offsets().end <= compared_to) {
                side.advance(session)?;
            }
        }
    }
    if result.has_conflict {
        session.record_damage();
    }
    flag_unexplained_gaps_as_damage(session, pair.map(|side| Some(&side?.partition)));
    let named = sides.iter().zip(['A', 'B']);
    result.not_compared = named
        .filter_map(|(side, name)| EvictedRange::new(name, side.as_ref()?.evicted_offsets()))
        .collect();
    Ok(result)
}

impl ComparisonByOffset {
    fn add_difference(
        &mut self,
        kind: DifferenceKind,
        offsets: &Range<u64>,
        outside: Option<OutOfRangeReason>,
    ) {
        let Range { start: from, end: to } = *offsets;
        self.has_conflict |= outside.is_none();
        let is_full = self.differences.len() == LISTED_DIFFERENCES_MAX;
        match self.differences.last_mut() {
            Some(last) if (last.kind, last.to, last.outside) == (kind, from, outside) => {
                last.to = to
            }
            _ if is_full => self.more_differences = true,
            _ => self.differences.push(DifferingRange { kind, from, to, outside }),
        }
    }

    /// Merges the results of two logs that were each read alone.
    pub(super) fn merge(mut self, other: ComparisonByOffset) -> ComparisonByOffset {
        self.differences.extend(other.differences);
        self.more_differences |= other.more_differences;
        self.not_compared.extend(other.not_compared);
        self
    }
}
