//! The most damage that a case is allowed to cause.

use std::collections::BTreeSet;
use std::ops::Range;

use super::reference_dir::ReferencePartition;

/// The damage that a case may cause in one partition. The default allows none.
#[derive(Debug, Clone, Default)]
pub(super) struct ExpectedDamage {
    /// The indices of the batches whose bytes are changed or missing. They may be reported as
    /// corrupt instead of being served.
    pub(super) damaged_batch_indexes: BTreeSet<usize>,
    /// Batches from this index on are above the durable mark, so recovery may truncate them as a
    /// torn tail. It must report that, and keep the intact ones in quarantine.
    pub(super) may_truncate_from_batch: Option<usize>,
    /// The partition may fail to open with an error, because the fault needs manual repair.
    pub(super) may_fail_to_open: bool,
    /// Files are misplaced, so the engine may have to scan the whole log, and may report errors
    /// even if it serves every batch in the end.
    pub(super) may_report_errors: bool,
    /// The fault removes data without leaving evidence in the files. Batches above the durable mark
    /// then look as if they were never written, so they may be missing without a report.
    pub(super) may_lose_batches_silently: bool,
    /// Journaled batches with known offsets are lost. The first startup must report them.
    pub(super) must_report_lost_journal_batches: bool,
    /// The journal may have lost the partition's last batches, so the partition must be read-only
    /// until the loss is accepted.
    pub(super) must_be_read_only: bool,
}

impl ExpectedDamage {
    /// Returns the damage allowed when the given bytes of a segment are changed.
    pub(super) fn for_byte_range(
        partition: &ReferencePartition,
        segment: u64,
        bytes: Range<u64>,
    ) -> ExpectedDamage {
        let mut expect = ExpectedDamage::default();
        expect.add_byte_range(partition, segment, bytes);
        expect
    }

    pub(super) fn add_byte_range(
        &mut self,
        partition: &ReferencePartition,
        segment: u64,
        bytes: Range<u64>,
    ) {
        let all = partition.batches.iter().enumerate();
        let touched = all.clone().filter(|(_, batch)| {
            batch.segment_base_offset == segment
                && batch.position < bytes.end
                && bytes.start < batch.end_position()
        });
        let touched: Vec<usize> = touched.map(|(number, _)| number).collect();
        let mark = partition.durable_mark;
        let is_above =
            segment > mark.segment || segment == mark.segment && bytes.end > mark.position;
        if is_above {
            // Recovery may truncate from the first batch that ends after the first changed byte
            // above the durable mark. This holds even if the change hit only zero padding and no
            // batch.
            let from = bytes.start.max(if segment == mark.segment { mark.position } else { 0 });
            let following = all.clone().find(|(_, batch)| {
                batch.segment_base_offset > segment
                    || batch.segment_base_offset == segment && batch.end_position() > from
            });
            let first = following.map_or(partition.batches.len(), |(number, _)| number);
            self.may_truncate_from_batch =
                Some(self.may_truncate_from_batch.map_or(first, |cut| cut.min(first)));
        }
        self.damaged_batch_indexes.extend(touched);
    }

    /// Allows for a whole segment being changed or missing.
    pub(super) fn add_whole_segment(&mut self, partition: &ReferencePartition, segment: u64) {
        self.add_byte_range(partition, segment, 0..u64::MAX);
    }

    pub(super) fn leaves_log_intact(&self) -> bool {
        self.damaged_batch_indexes.is_empty()
            && self.may_truncate_from_batch.is_none()
            && !self.may_report_errors
    }
}
