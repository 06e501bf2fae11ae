//! Finds journaled batches whose offsets the log has issued again, which happens after an accepted
//! loss or a truncation.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::{BatchHeader, IndexEntry, ReassignmentEvidence};
use corelog_io::task::boxed;
use corelog_io::{File, IoError, Platform, found};

use super::DirSurvey;
use crate::dir::DirReader;
use crate::dir::manifest::ManifestBounds;
use crate::recover::plan::RecoveryContext;
use crate::resources::scheduler::close_if_last_reference;
use crate::segment::audit::{SegmentAudit, SegmentExtent};
use crate::segment::index::SparseIndex;
use crate::segment::scanner::find_batch_with_last_offset;

impl DirSurvey {
    /// Returns how many of the first journaled batches precede the last truncation. Without a
    /// manifest, only a later batch that reuses their offsets shows that.
    pub(in crate::recover) fn voided_journal_batch_count(
        &self,
        &RecoveryContext { journaled, is_replica, .. }: &RecoveryContext<'_>,
    ) -> usize {
        let last_voided = match self.bounds {
            Some(ManifestBounds { truncation, .. }) => {
                journaled.iter().rposition(|it| truncation.voids_journaled_batch(it.base_timestamp))
            }
            None if is_replica => None,
            None => journaled.windows(2).rposition(|it| it[1].base_offset < it[0].end_offset()),
        };
        last_voided.map_or(0, |index| index + 1)
    }

    /// Returns the index of the first journaled batch whose offsets the log has since issued again.
    /// Reads segments only if the log has a recorded fork.
    pub(in crate::recover) async fn first_superseded_journal_batch<P: Platform>(
        &self,
        dir: &DirReader<'_, P>,
        &RecoveryContext { journaled, config, .. }: &RecoveryContext<'_>,
    ) -> Result<Option<usize>, IoError> {
        let Some((first, last)) = journaled.first().zip(journaled.last()) else { return Ok(None) };
        let mark = self.durable_mark();
        let evidence = ReassignmentEvidence {
            journaled_offsets: first.base_offset..last.end_offset(),
            last_journaled_timestamp: last.base_timestamp,
            forks: self.dir_metadata.forks.iter().map(|fork| fork.offset).collect(),
            mark,
            first_local_offset: self.bounds.map_or(0, |bounds| bounds.local_start_offset),
            has_mark_segment: mark
                .is_some_and(|mark| self.segment_first_offsets.contains(&mark.segment)),
            has_damage_marker: !self.dir_metadata.damage_marker_offsets.is_empty(),
            has_tear: !self.dir_metadata.tears.is_empty(),
        };
        let mut stored = Vec::new();
        for offsets in evidence.offsets_to_look_up() {
            stored.push(self.first_intact_timestamp(dir, offsets, config.index_step).await?);
        }
        let reassigned = evidence.first_reassigned_offset(&stored);
        Ok(reassigned.and_then(|offset| journaled.iter().position(|it| it.end_offset() > offset)))
    }

    /// The timestamp of the first intact local batch that holds any of `offsets`.
    async fn first_intact_timestamp<P: Platform>(
        &self,
        dir: &DirReader<'_, P>,
        offsets: Range<u64>,
        index_step: u64,
    ) -> Result<Option<u64>, IoError> {
        let segments = &self.segment_first_offsets;
        let first = segments.iter().rposition(|base| *base <= offsets.start).unwrap_or(0);
        let ends = segments.iter().copied().chain([u64::MAX]).skip(first + 1);
        let extents = segments[first..].iter().copied().zip(ends);
        for (segment, end) in extents.take_while(|(base, _)| *base < offsets.end) {
            let offset = offsets.start.max(segment);
            let index = dir.load_index(segment, index_step).await;
            let Some(file) = found(dir.open(&self.file_name(segment)).await)? else { continue };
            let file = Rc::new(file);
            let partition_id = dir.location.partition_id;
            let batch =
                first_intact_batch(&file, partition_id, segment..end, offset, &index).await?;
            close_if_last_reference(Some(file)).await?;
            if let Some(batch) = batch {
                return Ok((batch.base_offset < offsets.end).then_some(batch.base_timestamp));
            }
        }
        Ok(None)
    }
}

/// Returns the batch that holds `offset` in the file with the offsets `segment`, or else the next intact one.
async fn first_intact_batch<F: File>(
    file: &Rc<F>,
    partition_id: u32,
    segment: Range<u64>,
    offset: u64,
    index: &SparseIndex,
) -> Result<Option<BatchHeader>, IoError> {
    let len = file.len().await?;
    let find = |offset: u64, hint| {
        boxed(find_batch_with_last_offset(file, len, partition_id, segment.start..offset + 1, hint))
    };
    if let Some(reached) = find(offset, index.entry_at_or_below_offset(offset)).await? {
        return Ok(Some(reached.batch));
    }
    // After a lost header, the audit needs the index or the end offset to confirm the next batch.
    let extent = SegmentExtent { offsets: segment.clone(), bytes: len };
    let hints = index.entries().to_vec();
    let audit =
        SegmentAudit::of_file(&**file, partition_id, extent, hints, &|_| boxed(async { Ok(()) }));
    let runs = boxed(audit).await?.runs;
    let Some(run) = runs.iter().find(|run| run.offsets.end > offset) else { return Ok(None) };
    let base_offset = run.offsets.start;
    let hint = IndexEntry { base_offset, base_timestamp: 0, position: run.positions.start };
    Ok(find(offset.max(base_offset), Some(hint)).await?.map(|reached| reached.batch))
}
