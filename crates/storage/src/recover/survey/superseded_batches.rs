//! Finds journaled batches whose offsets the log has issued again, which happens after an accepted
//! loss or a truncation.
//!
//! Within one history of a log, timestamps ascend with offsets. A journal therefore belongs to a
//! former history if the log has a batch that is at or before one of the journal's offsets but
//! newer than all journaled batches.

use std::rc::Rc;

use corelog_io::{File, IoError, Platform, found, sort};

use super::DirSurvey;
use crate::dir::DirReader;
use crate::dir::manifest::ManifestBounds;
use crate::journal::backlog::BacklogEntry;
use crate::recover::plan::RecoveryContext;
use crate::resources::scheduler::close_if_last_reference;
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
        let mut forks = Vec::from_iter(self.dir_metadata.forks.iter().map(|fork| fork.offset));
        sort::ascending(&mut forks);
        for fork in forks.into_iter().filter(|fork| *fork < last.end_offset()) {
            let reissued_us = match self.timestamp_at(dir, fork, config.index_step).await? {
                None if first.base_offset <= fork => {
                    self.last_durable_timestamp_if_offset_removed(fork)
                }
                stored => stored,
            };
            if reissued_us > Some(last.base_timestamp) {
                return Ok(journaled.iter().position(|entry| entry.end_offset() > fork));
            }
        }
        Ok(self.contradicts_durable_mark(last).then_some(0))
    }

    /// The timestamp of the batch that holds `offset`, if a local segment has it intact.
    async fn timestamp_at<P: Platform>(
        &self,
        dir: &DirReader<'_, P>,
        offset: u64,
        index_step: u64,
    ) -> Result<Option<u64>, IoError> {
        let Some(&segment) = self.segment_first_offsets.iter().rfind(|base| **base <= offset)
        else {
            return Ok(None);
        };
        let hint = dir.load_index(segment, index_step).await.entry_at_or_below_offset(offset);
        let Some(file) = found(dir.open(&self.file_name(segment)).await)? else { return Ok(None) };
        let len = file.len().await?;
        let file = Rc::new(file);
        let reached = find_batch_with_last_offset(
            &file,
            len,
            dir.location.partition_id,
            segment..offset + 1,
            hint,
        )
        .await?;
        close_if_last_reference(Some(file)).await?;
        Ok(reached.map(|reached| reached.batch.base_timestamp))
    }

    /// The timestamp of the last durable batch, if the batch at `offset` was evicted or trimmed.
    fn last_durable_timestamp_if_offset_removed(&self, offset: u64) -> Option<u64> {
        let ManifestBounds { local_start_offset: local_start, durable_mark: mark, .. } =
            self.bounds?;
        // If the segment was started after a loss, the timestamp in its mark is only an upper
        // bound.
        let may_follow_loss = !self.dir_metadata.damage_marker_offsets.is_empty()
            || !self.segment_first_offsets.contains(&mark.segment)
            || self.dir_metadata.forks.iter().any(|fork| fork.offset >= mark.next_offset);
        (offset < local_start && (mark.position > 0 || !may_follow_loss))
            .then_some(mark.last_timestamp)
    }

    /// Whether the journal's `last` batch reaches the durable mark but is older than the batch at
    /// the mark, which means that its offsets were assigned again. This also detects a restored
    /// backup, which has no record of the fork in its history. Returns false if a torn journal
    /// write is recorded, because that can leave such a batch too.
    fn contradicts_durable_mark(&self, last: &BacklogEntry) -> bool {
        self.dir_metadata.tears.is_empty()
            && self.durable_mark().is_some_and(|mark| {
                mark.position > 0
                    && last.end_offset() >= mark.next_offset
                    && last.base_timestamp < mark.last_timestamp
            })
    }
}
