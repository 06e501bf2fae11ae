//! What may be missing after a case, and no more than that.

use std::collections::BTreeSet;
use std::ops::Range;

use super::reference::Partition;

/// What a case may do to one partition. By default nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct ExpectedDamage {
    /// Batches, by number, whose bytes are not in their place: not served, but named.
    pub(super) damaged_batches: BTreeSet<usize>,
    /// Batches from this one on may be cut as a torn tail, which the opening reports: nothing calls
    /// them durable. Those that are whole go to quarantine.
    pub(super) may_truncate_from: Option<usize>,
    /// The partition may refuse to be opened, with the reason: it takes a person to mend it.
    pub(super) may_fail_to_open: bool,
    /// Nothing of the partition is left: it may begin again, which the opening reports.
    pub(super) may_restart_empty: bool,
    /// Index entries and batches are not where they were: the whole log may need a walk, and polls
    /// may name what is wrong although all is served in the end.
    pub(super) may_report_errors: bool,
    /// A file went without a trace: what no mark calls durable may be missing without a word.
    pub(super) may_lose_silently: bool,
    /// Journaled batches are lost and their offsets are known: the first opening must report them.
    pub(super) has_journal_gap: bool,
    /// A journal may have lost the partition's last batches: it must be read-only until that is accepted.
    pub(super) must_be_read_only: bool,
}

impl ExpectedDamage {
    /// Bytes of a log that are not what they were.
    pub(super) fn for_byte_range(
        partition: &Partition,
        segment: u64,
        bytes: Range<u64>,
    ) -> ExpectedDamage {
        let mut expect = ExpectedDamage::default();
        expect.add_byte_range(partition, segment, bytes);
        expect
    }

    pub(super) fn add_byte_range(
        &mut self,
        partition: &Partition,
        segment: u64,
        bytes: Range<u64>,
    ) {
        let all = partition.batches.iter().enumerate();
        let touched = all.clone().filter(|(_, batch)| {
            batch.segment == segment
                && batch.position < bytes.end
                && bytes.start < batch.end_position()
        });
        let touched: Vec<usize> = touched.map(|(number, _)| number).collect();
        let mark = partition.mark;
        let is_above =
            segment > mark.segment || segment == mark.segment && bytes.end > mark.position;
        if is_above {
            // The first batch that ends behind the place: also where only zeros were changed.
            let from = bytes.start.max(if segment == mark.segment { mark.position } else { 0 });
            let following = all.clone().find(|(_, batch)| {
                batch.segment > segment || batch.segment == segment && batch.end_position() > from
            });
            let first = following.map_or(partition.batches.len(), |(number, _)| number);
            self.may_truncate_from =
                Some(self.may_truncate_from.map_or(first, |cut| cut.min(first)));
        }
        self.damaged_batches.extend(touched);
    }

    /// A whole log is not what it was, or not there.
    pub(super) fn add_whole_segment(&mut self, partition: &Partition, segment: u64) {
        self.add_byte_range(partition, segment, 0..u64::MAX);
    }

    pub(super) fn is_harmless(&self) -> bool {
        self.damaged_batches.is_empty()
            && self.may_truncate_from.is_none()
            && !self.may_report_errors
    }
}
