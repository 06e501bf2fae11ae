//! Where the disk lied or rotted: what may be missing there, and no more than that.
//!
//! Damage is known as bytes of segment files. Which batches they are follows from the lengths of
//! the batches before them in the file, as batches lie back to back.

use std::collections::BTreeSet;
use std::ops::Range;

use corelog_format::Mark;
use corelog_storage::From;

use super::{BatchState, Oracle, Violation};

/// A poll's answer that names damage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CorruptionReport {
    #[expect(dead_code, reason = "for the message")]
    pub(crate) segment: u64,
    #[expect(dead_code, reason = "for the message")]
    pub(crate) position: u64,
    pub(crate) resume: Option<u64>,
}

#[derive(Default)]
pub(super) struct KnownDamage {
    /// First offset of the segment, and the bytes of its file.
    damaged_ranges: Vec<(u64, Range<u64>)>,
    /// First offsets of all segments.
    segments: BTreeSet<u64>,
    /// Everything from here on may be cut at the next opening: damage above the mark is a torn
    /// tail.
    truncatable_from: Option<u64>,
    /// Offsets whose batches a damaged journal cannot deliver.
    lost_from_journal: Vec<Range<u64>>,
    /// The first of them that no opening has dealt with, and whether the log may end there.
    journal_loss: Option<u64>,
    ends_at_journal_loss: bool,
}

impl KnownDamage {
    pub(super) fn has_any(&self) -> bool {
        !self.damaged_ranges.is_empty() || !self.lost_from_journal.is_empty()
    }

    /// What is still owed of `promised`.
    pub(super) fn required_end(&self, guaranteed_end: u64) -> u64 {
        let loss = self.journal_loss.filter(|_| self.ends_at_journal_loss);
        self.truncatable_from.into_iter().chain(loss).fold(guaranteed_end, u64::min)
    }

    /// The segments that begin at or before `offset`, and the offset itself.
    pub(super) fn segments_up_to(&self, offset: u64) -> Vec<u64> {
        self.segments.range(..=offset).copied().chain([offset]).collect()
    }

    fn segment_of(&self, offset: u64) -> u64 {
        self.segments.range(..=offset).next_back().copied().unwrap_or(0)
    }

    /// Damaged bytes of a segment.
    fn ranges_in(&self, segment: u64) -> impl Iterator<Item = &Range<u64>> {
        self.damaged_ranges.iter().filter(move |(of, _)| *of == segment).map(|(_, range)| range)
    }
}

impl Oracle {
    /// These bytes of a segment's file are not what they should be. Up to `u64::MAX`: they could
    /// not be read, which is no reason to cut them.
    pub(crate) fn record_damage(&mut self, segment: u64, bytes: Range<u64>) {
        self.damage.damaged_ranges.push((segment, bytes));
    }

    /// Damage has taken the journal's copy of these offsets. They may be missing, but stay taken.
    pub(crate) fn record_journal_loss(&mut self, offsets: Range<u64>) {
        let first = self.damage.journal_loss.unwrap_or(u64::MAX).min(offsets.start);
        self.damage.journal_loss = Some(first);
        self.damage.lost_from_journal.push(offsets);
    }

    /// Replay has left a gap before the journal's batches. That is allowed where the log could be cut.
    pub(crate) fn record_replay_gap(&mut self, gap: Range<u64>) {
        if self.damage.truncatable_from.is_some_and(|from| from <= gap.start) {
            self.damage.lost_from_journal.push(gap);
        }
    }

    /// That damage was reported as a loss of unknown victims, or looks like a torn write.
    pub(crate) fn allow_end_at_journal_loss(&mut self) {
        self.damage.ends_at_journal_loss = true;
    }

    /// What the last crash was allowed to take below `end` may be missing, with its offsets taken.
    pub(crate) fn allow_torn_journal_below(&mut self, end: u64) {
        self.damage
            .lost_from_journal
            .extend((self.kill_safe_end < end).then_some(self.kill_safe_end..end));
    }

    /// The log ends at `end` now. An interrupted start may have continued it in a new segment, after bytes that it
    /// could not read. That shows in an end beyond all appends, or in the damage that the start has `recorded`.
    pub(crate) fn infer_skipped_bytes(&mut self, end: u64, recorded: &[u64]) {
        let open = self.sent.iter().filter(|sent| sent.state == BatchState::Unknown);
        let most: usize = open.map(|sent| sent.batch.frame_ends.len()).sum();
        let known = self.known_end();
        let segment = self.damage.segment_of(known.saturating_sub(1));
        if end > known + most as u64 || (end > known && recorded.contains(&segment)) {
            let position =
                self.known_batches_in(segment).last().map_or(0, |(_, _, bytes)| bytes.end);
            self.record_damage(segment, position..u64::MAX);
        }
    }

    /// The segments that are there now.
    pub(crate) fn set_segments(&mut self, segments: BTreeSet<u64>) {
        self.damage.segments = segments;
    }

    /// Whether an opening may find damage.
    pub(crate) fn expects_damage(&self) -> bool {
        self.damage.has_any()
    }

    /// The partition is about to be opened, with the durable mark there.
    pub(crate) fn prepare_for_open(&mut self, mark: Mark) {
        let mut truncatable_from = None;
        for (segment, bytes) in &self.damage.damaged_ranges {
            let above = match segment.cmp(&mark.segment) {
                std::cmp::Ordering::Less => continue,
                std::cmp::Ordering::Equal => mark.position,
                std::cmp::Ordering::Greater => 0,
            };
            if bytes.end > above && bytes.end != u64::MAX {
                let touched = self.first_affected_offset(*segment, bytes.start.max(above));
                truncatable_from =
                    Some(truncatable_from.map_or(touched, |from: u64| from.min(touched)));
            }
        }
        self.damage.truncatable_from = truncatable_from;
    }

    /// A bit has flipped while the partition is being opened, with the durable mark there by then:
    /// whether the opening has read it before, nobody knows.
    pub(crate) fn record_bit_flip_during_open(&mut self, mark: Mark) {
        let before = self.damage.truncatable_from;
        self.prepare_for_open(mark);
        let both = [before, self.damage.truncatable_from];
        self.damage.truncatable_from = both.into_iter().flatten().min();
    }

    /// The opening is over, and the log ends at `end`.
    pub(super) fn finish_open(&mut self, end: u64) {
        self.damage.truncatable_from = None;
        (self.damage.journal_loss, self.damage.ends_at_journal_loss) = (None, false);
        self.damage.lost_from_journal.iter_mut().for_each(|lost| lost.end = lost.end.min(end));
    }

    /// The first batch of `segment` that ends behind `position`, or where what is known of it ends.
    fn first_affected_offset(&self, segment: u64, position: u64) -> u64 {
        let mut last = segment;
        for (base, end, bytes) in self.known_batches_in(segment) {
            if bytes.end > position {
                return base;
            }
            last = end;
        }
        last
    }

    /// Whether a write may have been interrupted at `position` of a segment: not where a batch is known
    /// to stand that a crash must not take.
    pub(crate) fn may_be_torn(&self, segment: u64, position: u64) -> bool {
        let mut known = self.known_batches_in(segment);
        let touched = known.find(|(_, _, bytes)| bytes.end > position);
        touched.is_none_or(|(_, end, _)| end > self.kill_safe_end)
    }

    /// What is known of a segment from its start on without a gap: base and end offset, and bytes.
    fn known_batches_in(&self, segment: u64) -> impl Iterator<Item = (u64, u64, Range<u64>)> {
        let next_segment = self.damage.segments.range(segment + 1..).next().copied();
        let (mut next, mut position) = (segment, 0);
        self.log.range(segment..next_segment.unwrap_or(u64::MAX)).map_while(move |(base, entry)| {
            if *base != next {
                return None;
            }
            let len = self.sent[entry.call].batch.bytes.len() as u64;
            let bytes = position..position + len;
            (next, position) = (entry.end, bytes.end);
            Some((*base, entry.end, bytes))
        })
    }

    /// Whether damage may hide the message at `offset`: some lies in its segment, at its batch or
    /// before it.
    fn may_be_hidden_by_damage(&self, offset: u64) -> bool {
        let segment = self.damage.segment_of(offset);
        let batch = self.known_batches_in(segment).find(|(_, end, _)| *end > offset);
        // What cannot be placed lies behind a gap, which is damage itself.
        let end = batch.map_or(u64::MAX, |(_, _, bytes)| bytes.end);
        self.damage.ranges_in(segment).any(|harm| harm.start < end)
            || self.damage.lost_from_journal.iter().any(|lost| lost.contains(&offset))
    }

    /// Whether a poll may answer with this.
    pub(crate) fn check_corruption_report(
        &self,
        from: From,
        reported: CorruptionReport,
    ) -> Result<(), Violation> {
        if !self.damage.has_any() {
            return Err("no disk lied".to_owned());
        }
        let From::Offset(offset) = from else { return Ok(()) };
        if !self.may_be_hidden_by_damage(offset) {
            return Err(format!("nothing is wrong at {offset} or before it in its segment"));
        }
        match reported.resume {
            Some(resume) if resume <= offset => Err(format!("resumes at {resume}, not behind it")),
            _ => Ok(()),
        }
    }

    /// Whether damage explains that nothing of `offsets` was served.
    pub(crate) fn check_skipped_offsets(&self, offsets: Range<u64>) -> Result<(), Violation> {
        let mut known = self.log.range(offsets.clone());
        match known.find(|(base, _)| !self.may_be_hidden_by_damage(**base)) {
            Some((base, _)) => Err(format!("offset {base} of {offsets:?} is intact, and skipped")),
            None => Ok(()),
        }
    }

    pub(super) fn explains_hole(&self, from: u64, to: u64) -> bool {
        (from..to).contains(&self.damage.segment_of(to)) || self.may_be_hidden_by_damage(from)
    }

    /// Where the batches of a segment begin, with their offset and time: what an index might say.
    pub(crate) fn index_entries(&self, segment: u64) -> Vec<(u64, u64, u64)> {
        let known = self.known_batches_in(segment);
        known.map(|(base, _, bytes)| (base, self.log[&base].time, bytes.start)).collect()
    }
}
