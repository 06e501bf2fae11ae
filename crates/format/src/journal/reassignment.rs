//! Decides whether a log has assigned the offsets of journaled batches again, which happens after a
//! restore or an accepted loss. Recovery sets such batches aside, and the inspector predicts that.
//!
//! Within one history of a log, timestamps ascend with offsets. A journal therefore belongs to a
//! former history if the log has a batch that is at or before one of the journal's offsets but
//! newer than all journaled batches.
//!
//! A replica's recovery does not apply this rule, because replication decides which batches it keeps.

use std::ops::Range;

use crate::Mark;

/// What a partition's directory and its journaled batches show, before any segment is read.
#[derive(Debug, Clone)]
pub struct ReassignmentEvidence {
    /// The offsets from the start of the first journaled batch to the end of the last.
    pub journaled_offsets: Range<u64>,
    /// The timestamp of the last journaled batch.
    pub last_journaled_timestamp: u64,
    /// The offsets of the recorded forks, in any order.
    pub forks: Vec<u64>,
    /// The durable mark, if the manifest is valid.
    pub mark: Option<Mark>,
    /// The first offset that was neither trimmed nor evicted, or 0 without a manifest.
    pub first_local_offset: u64,
    /// Whether the mark's segment has a file.
    pub has_mark_segment: bool,
    /// Whether any segment is recorded as damaged.
    pub has_damage_marker: bool,
    /// Whether an earlier replay has recorded a torn journal write.
    pub has_tear: bool,
}

impl ReassignmentEvidence {
    /// The ranges for which [`Self::first_reassigned_offset`] needs a stored timestamp. Each begins
    /// at a fork, so a log without forks needs no read.
    pub fn offsets_to_look_up(&self) -> impl Iterator<Item = Range<u64>> {
        let end = self.journaled_offsets.end;
        self.forks.iter().map(move |fork| *fork..end).filter(|offsets| !offsets.is_empty())
    }

    /// Returns the offset above which the journaled batches are obsolete.
    ///
    /// For each of [`Self::offsets_to_look_up`], `stored_timestamps` has the timestamp of the first
    /// intact local batch that holds any of them. The lookup must go on after a damaged batch,
    /// because damage is no evidence that the offsets are unused.
    pub fn first_reassigned_offset(&self, stored_timestamps: &[Option<u64>]) -> Option<u64> {
        let lookups = self.offsets_to_look_up().zip(stored_timestamps);
        let reassigned = lookups.filter(|(offsets, stored)| {
            stored.or_else(|| self.timestamp_after_removed_fork(offsets.start))
                > Some(self.last_journaled_timestamp)
        });
        let first = reassigned.map(|(offsets, _)| offsets.start).min();
        first.or(self.contradicts_mark().then_some(0))
    }

    /// The timestamp of the last durable batch, if the journal begins at or before `fork` and the
    /// batch there was evicted or trimmed.
    fn timestamp_after_removed_fork(&self, fork: u64) -> Option<u64> {
        let mark = self.mark?;
        // If the segment was started after a loss, the timestamp in its mark is only an upper bound.
        let may_follow_loss = self.has_damage_marker
            || !self.has_mark_segment
            || self.forks.iter().any(|fork| *fork >= mark.next_offset);
        let is_removed = (self.journaled_offsets.start..self.first_local_offset).contains(&fork);
        (is_removed && (mark.position > 0 || !may_follow_loss)).then_some(mark.last_timestamp)
    }

    /// Whether the last journaled batch reaches the durable mark but is older than the batch there.
    /// This also detects a restored backup, which has no record of the fork in its history. A torn
    /// journal write can leave such a batch too, and replay deals with that.
    fn contradicts_mark(&self) -> bool {
        !self.has_tear
            && self.mark.is_some_and(|mark| {
                mark.position > 0
                    && self.journaled_offsets.end >= mark.next_offset
                    && self.last_journaled_timestamp < mark.last_timestamp
            })
    }
}
