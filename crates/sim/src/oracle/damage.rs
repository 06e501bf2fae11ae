//! The oracle's model of injected damage. It determines which batches may be missing because of
//! that damage. Any other missing batch is a violation.
//!
//! Damage is recorded as byte ranges of segment files. Batches are stored back to back, so the
//! lengths of the preceding batches determine which batches a range affects.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use corelog_format::Mark;
use corelog_storage::From;

use super::{BatchState, Oracle, Violation};

/// The location of the corruption that a poll reported.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CorruptionReport {
    #[expect(dead_code, reason = "for the message")]
    pub(crate) segment: u64,
    #[expect(dead_code, reason = "for the message")]
    pub(crate) position: u64,
    pub(crate) resume_offset: Option<u64>,
}

#[derive(Default)]
pub(super) struct KnownDamage {
    /// Each entry is a segment's first offset and a damaged byte range of its file.
    damaged_bytes_by_segment: Vec<(u64, Range<u64>)>,
    segment_first_offsets: BTreeSet<u64>,
    /// The offsets of removed segments that follow a trimmed file which has returned.
    pub(super) holes_among_trimmed_files: Vec<Range<u64>>,
    /// Recovery may truncate the log from this offset, because it treats damage above the durable
    /// mark as a torn tail. This holds until a recovery finishes: an interrupted one may already
    /// have truncated the log, and then moved the mark past that offset by replaying the journal.
    first_offset_recovery_may_truncate: Option<u64>,
    /// The durable mark when the latest recovery began.
    mark_before_recovery: Mark,
    /// The offset ranges whose batches were lost to journal damage.
    offsets_lost_from_journal: Vec<Range<u64>>,
    /// The first offset that was lost to journal damage since the last recovery.
    journal_loss_start_offset: Option<u64>,
    log_may_end_at_journal_loss: bool,
}

impl KnownDamage {
    pub(super) fn has_any(&self) -> bool {
        !self.damaged_bytes_by_segment.is_empty()
            || !self.offsets_lost_from_journal.is_empty()
            || !self.holes_among_trimmed_files.is_empty()
    }

    /// Whether a read error has hidden the rest of a segment from a recovery.
    pub(super) fn has_unreadable_tail(&self) -> bool {
        self.damaged_bytes_by_segment.iter().any(|(_, bytes)| bytes.end == u64::MAX)
    }

    /// Lowers `guaranteed_end` to the first offset at which damage allows the log to end.
    pub(super) fn required_end_offset(&self, guaranteed_end: u64) -> u64 {
        let loss = self.journal_loss_start_offset.filter(|_| self.log_may_end_at_journal_loss);
        self.first_offset_recovery_may_truncate
            .into_iter()
            .chain(loss)
            .fold(guaranteed_end, u64::min)
    }

    /// Of the segments that were deleted, only the damaged ones are known. A poll may report such
    /// damage just before the deletion.
    fn first_offset_of_segment_containing(&self, offset: u64) -> u64 {
        let existing = self.segment_first_offsets.range(..=offset).next_back().copied();
        let damaged = self.damaged_bytes_by_segment.iter().map(|(segment, _)| *segment);
        existing.or_else(|| damaged.filter(|segment| *segment <= offset).max()).unwrap_or(0)
    }

    /// Returns the damaged byte ranges of a segment.
    fn damaged_byte_ranges_in(&self, segment: u64) -> impl Iterator<Item = &Range<u64>> {
        self.damaged_bytes_by_segment
            .iter()
            .filter(move |(of, _)| *of == segment)
            .map(|(_, range)| range)
    }
}

impl Oracle {
    /// Records that these bytes of a segment are damaged. A range that ends at `u64::MAX` means
    /// that they were unreadable, which does not allow recovery to truncate them.
    pub(crate) fn record_damage(&mut self, segment: u64, bytes: Range<u64>) {
        self.damage.damaged_bytes_by_segment.push((segment, bytes));
    }

    /// Records that damage destroyed the journal's copy of these offsets. Their batches may be
    /// missing, but the offsets must not be reused.
    pub(crate) fn record_journal_loss(&mut self, offsets: Range<u64>) {
        let first = self.damage.journal_loss_start_offset.unwrap_or(u64::MAX).min(offsets.start);
        self.damage.journal_loss_start_offset = Some(first);
        self.damage.offsets_lost_from_journal.push(offsets);
    }

    /// Records that recovery reported missing offsets between the end of the segments and the
    /// batches that it replayed from the journal. The gap is allowed only if injected damage let
    /// recovery truncate the log at or before it.
    pub(crate) fn record_replay_gap(&mut self, gap: Range<u64>) {
        if self.damage.first_offset_recovery_may_truncate.is_some_and(|from| from <= gap.start) {
            self.damage.offsets_lost_from_journal.push(gap);
        }
    }

    /// Allows the log to end at the first lost batch. This applies if the journal cannot identify
    /// the lost batches, or the damage resembles a torn write.
    pub(crate) fn allow_log_end_at_journal_loss(&mut self) {
        self.damage.log_may_end_at_journal_loss = true;
    }

    /// Allows the batches among `offsets` that were not guaranteed to survive the last crash to be
    /// missing. Their offsets stay assigned.
    pub(crate) fn allow_unsynced_batch_loss_in(&mut self, offsets: Range<u64>) {
        let unsynced = offsets.start.max(self.end_offset_surviving_kill)..offsets.end;
        self.damage.offsets_lost_from_journal.extend((!unsynced.is_empty()).then_some(unsynced));
    }

    /// A recovery may skip unreadable bytes, continue the log in a new segment, and crash before it
    /// reports that. This detects the case afterwards, and records the skipped bytes as damage.
    /// Either the log's `end` is higher than all sent batches can account for, or the segment is in
    /// `recorded`, the segments that earlier recoveries found damaged, and was not truncated. The
    /// skipped bytes may begin wherever a write [may be torn](Oracle::may_be_torn).
    pub(crate) fn infer_damage_skipped_by_recovery(&mut self, end: u64, recorded: &[u64]) {
        let unacknowledged = self.sent.iter().filter(|sent| sent.state == BatchState::Unknown);
        let max_messages: usize =
            unacknowledged.map(|sent| sent.batch.frame_end_positions.len()).sum();
        let known = self.known_end_offset();
        let segment =
            self.damage.first_offset_of_segment_containing(known.min(end).saturating_sub(1));
        // A new segment may begin below the known end, if the last batch was lost in the crash.
        let is_untruncated = end >= known || self.damage.segment_first_offsets.contains(&end);
        if end > known + max_messages as u64 || (is_untruncated && recorded.contains(&segment)) {
            let position = self
                .batch_offsets_and_byte_ranges(segment)
                .take_while(|(_, end, _)| *end <= self.end_offset_surviving_kill)
                .last()
                .map_or(0, |(_, _, bytes)| bytes.end);
            self.record_damage(segment, position..u64::MAX);
        }
        // The skipped bytes may be in a newer segment, in which no batch was acknowledged.
        if end > known + max_messages as u64 && self.damage.segment_first_offsets.contains(&known) {
            self.record_damage(known, 0..u64::MAX);
        }
    }

    /// Sets the first offsets of the segments that exist now.
    pub(crate) fn set_segment_first_offsets(&mut self, segments: BTreeSet<u64>) {
        self.damage.segment_first_offsets = segments;
    }

    /// Whether recovery may find damage.
    pub(crate) fn expects_damage(&self) -> bool {
        self.damage.has_any()
    }

    /// Records that a recovery begins with this durable `mark`.
    pub(crate) fn record_recovery_start(&mut self, mark: Mark) {
        self.damage.mark_before_recovery = mark;
        self.allow_truncation_at_damage_above(mark);
    }

    /// Allows recovery to truncate the log at the first damage above the durable `mark`. Call it
    /// also when a bit flips during recovery, which may read the byte before or after the flip.
    pub(crate) fn allow_truncation_at_damage_above(&mut self, mark: Mark) {
        let damaged = self.damage.damaged_bytes_by_segment.iter();
        self.damage.first_offset_recovery_may_truncate = damaged
            .filter_map(|(segment, bytes)| self.first_offset_damaged_above(mark, *segment, bytes))
            .chain(self.damage.first_offset_recovery_may_truncate)
            .min();
    }

    /// Returns the first offset above `mark` that damage to these bytes of `segment` affects.
    fn first_offset_damaged_above(
        &self,
        mark: Mark,
        segment: u64,
        bytes: &Range<u64>,
    ) -> Option<u64> {
        let above = match segment.cmp(&mark.segment) {
            std::cmp::Ordering::Less => return None,
            std::cmp::Ordering::Equal => mark.position,
            std::cmp::Ordering::Greater => 0,
        };
        (bytes.end > above && bytes.end != u64::MAX)
            .then(|| self.first_offset_affected_by_damage_at(segment, bytes.start.max(above)))
    }

    /// Records that the disk lost or misdirected a write of the running recovery, which rewrites
    /// the batches above the mark. If that recovery walks the log again, as it does when space runs
    /// out, it finds damage above the mark like any that preceded it.
    pub(crate) fn record_bad_write_during_open(&mut self, segment: u64, bytes: Range<u64>) {
        self.record_damage(segment, bytes);
        self.allow_truncation_at_damage_above(self.damage.mark_before_recovery);
    }

    /// Records that recovery has finished, with the log ending at `end`.
    pub(super) fn reset_allowed_losses_after_open(&mut self, end: u64) {
        self.damage.first_offset_recovery_may_truncate = None;
        (self.damage.journal_loss_start_offset, self.damage.log_may_end_at_journal_loss) =
            (None, false);
        self.damage
            .offsets_lost_from_journal
            .iter_mut()
            .for_each(|lost| lost.end = lost.end.min(end));
    }

    /// Returns the base offset of the first batch in `segment` that ends after `position`, or else
    /// the end of its known batches.
    pub(super) fn first_offset_affected_by_damage_at(&self, segment: u64, position: u64) -> u64 {
        let mut last = segment;
        for (base, end, bytes) in self.batch_offsets_and_byte_ranges(segment) {
            if bytes.end > position {
                return base;
            }
            last = end;
        }
        last
    }

    /// Whether a write may have been torn at `position` of a segment. That is impossible within a
    /// batch that must survive a crash.
    pub(crate) fn may_be_torn(&self, segment: u64, position: u64) -> bool {
        self.batch_at(segment, position).is_none_or(|it| it.end > self.end_offset_surviving_kill)
    }

    /// Returns the offsets of the known batch at `position` of a segment.
    pub(crate) fn batch_at(&self, segment: u64, position: u64) -> Option<Range<u64>> {
        let mut known = self.batch_offsets_and_byte_ranges(segment);
        known.find(|(_, _, bytes)| bytes.end > position).map(|(base, end, _)| base..end)
    }

    /// Returns the base offset, end offset and byte range of each known batch of a segment, up to
    /// the first gap.
    fn batch_offsets_and_byte_ranges(
        &self,
        segment: u64,
    ) -> impl Iterator<Item = (u64, u64, Range<u64>)> {
        let next_segment = self.damage.segment_first_offsets.range(segment + 1..).next().copied();
        let mut next = segment;
        let mut position = 0;
        self.batches_by_base_offset.range(segment..next_segment.unwrap_or(u64::MAX)).map_while(
            move |(base, entry)| {
                if *base != next {
                    return None;
                }
                let len = self.sent[entry.batch_number].batch.bytes.len() as u64;
                let bytes = position..position + len;
                (next, position) = (entry.end_offset, bytes.end);
                Some((*base, entry.end_offset, bytes))
            },
        )
    }

    /// Whether damage may hide the message at `offset`: its segment is damaged at or before its
    /// batch, a journal lost it, or its trimmed segment was removed.
    fn may_be_hidden_by_damage(&self, offset: u64) -> bool {
        let segment = self.damage.first_offset_of_segment_containing(offset);
        let batch = self.batch_offsets_and_byte_ranges(segment).find(|(_, end, _)| *end > offset);
        // If the oracle does not know the batch's position in the file, any damage in the segment
        // may precede the batch and hide it.
        let end = batch.map_or(u64::MAX, |(_, _, bytes)| bytes.end);
        self.damage.damaged_byte_ranges_in(segment).any(|damaged| damaged.start < end)
            || self.damage.offsets_lost_from_journal.iter().any(|lost| lost.contains(&offset))
            || self.damage.holes_among_trimmed_files.iter().any(|hole| hole.contains(&offset))
    }

    /// Checks that injected damage explains the corruption that a poll reported.
    ///
    /// `log_starts` spans the log's start before and after the poll. A poll below the start begins
    /// at the start, and a concurrent trim may take effect before or after the poll reads it.
    pub(crate) fn check_corruption_report(
        &self,
        from: From,
        log_starts: RangeInclusive<u64>,
        reported: CorruptionReport,
    ) -> Result<(), Violation> {
        if !self.damage.has_any() {
            return Err("no disk lied".to_owned());
        }
        let From::Offset(offset) = from else { return Ok(()) };
        let firsts = offset.max(*log_starts.start())..=offset.max(*log_starts.end());
        let Some(first) = firsts.clone().find(|first| self.may_be_hidden_by_damage(*first)) else {
            return Err(format!("nothing is wrong at {firsts:?} or before it in its segment"));
        };
        match reported.resume_offset {
            Some(resume) if resume <= first => Err(format!("resumes at {resume}, not behind it")),
            _ => Ok(()),
        }
    }

    /// Checks that damage explains why no message of `offsets` was served.
    pub(crate) fn check_skipped_offsets(&self, offsets: Range<u64>) -> Result<(), Violation> {
        let mut known = self.batches_by_base_offset.range(offsets.clone());
        match known.find(|(base, _)| !self.may_be_hidden_by_damage(**base)) {
            Some((base, _)) => Err(format!("offset {base} of {offsets:?} is intact, and skipped")),
            None => Ok(()),
        }
    }

    pub(super) fn damage_explains_gap(&self, from: u64, to: u64) -> bool {
        (from..to).contains(&self.damage.first_offset_of_segment_containing(to))
            || self.may_be_hidden_by_damage(from)
    }

    /// Returns the base offset, timestamp and position of each known batch of a segment, as an
    /// index would list them.
    pub(crate) fn batch_offsets_times_and_positions(&self, segment: u64) -> Vec<(u64, u64, u64)> {
        let known = self.batch_offsets_and_byte_ranges(segment);
        known
            .map(|(base, _, bytes)| {
                (base, self.batches_by_base_offset[&base].timestamp, bytes.start)
            })
            .collect()
    }
}
