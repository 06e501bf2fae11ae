//! Decides where polls end. A batch is visible once it has reached the level that its append
//! requested, and so have all batches before it.

use std::collections::VecDeque;
use std::ops::Range;

use corelog_io::Disk;

use super::Appender;
use crate::batch::Ack;
use crate::canary::{self, Canary};
use crate::watermarks::Watermarks;

/// The offsets of the appends that requested one level and may not have reached it, in order.
/// Adjacent ranges are merged, so a partition whose appends all request the same level uses only
/// `last`.
#[derive(Debug, Default, Clone)]
struct AwaitedRanges {
    last: Range<u64>,
    earlier: VecDeque<Range<u64>>,
}

impl AwaitedRanges {
    /// `reached` is the level's watermark.
    fn push(&mut self, offsets: Range<u64>, reached: u64) {
        while self.earlier.pop_front_if(|range| range.end <= reached).is_some() {}
        if self.last.end == offsets.start {
            self.last.end = offsets.end;
            return;
        }
        let previous = std::mem::replace(&mut self.last, offsets);
        if previous.end > reached {
            self.earlier.push_back(previous);
        }
    }

    /// The first of the offsets that is not below `reached`.
    fn first_from(&self, reached: u64) -> Option<u64> {
        let index = self.earlier.partition_point(|range| range.end <= reached);
        let range = self.earlier.get(index).unwrap_or(&self.last);
        (range.end > reached).then(|| range.start.max(reached))
    }
}

/// The batches that are hidden until they are written or durable.
#[derive(Debug, Default, Clone)]
pub(crate) struct HiddenBatches {
    until_durable: AwaitedRanges,
    until_written: AwaitedRanges,
}

impl HiddenBatches {
    /// Hides `offsets`, which end the log, until they have reached `level`.
    pub(super) fn hide(&mut self, offsets: Range<u64>, level: Ack, marks: Watermarks) {
        match level {
            _ if canary::is_active(Canary::EarlyVisibility) => {}
            Ack::Appended => {}
            Ack::Written => self.until_written.push(offsets, marks.written()),
            Ack::Durable => self.until_durable.push(offsets, marks.durable()),
        }
    }

    /// Hides the offsets that `earlier` hid until they were durable, if they are still unsynced.
    fn inherit(&mut self, earlier: &HiddenBatches, marks: Watermarks) {
        let ranges = &earlier.until_durable;
        for range in ranges.earlier.iter().chain([&ranges.last]) {
            let unsynced = range.start.max(marks.durable())..range.end.min(marks.appended());
            if !unsynced.is_empty() {
                self.hide(unsynced, Ack::Durable, marks);
            }
        }
    }

    fn first_offset(&self, marks: Watermarks) -> Option<u64> {
        let unwritten = self.until_written.first_from(marks.written());
        let unsynced = self.until_durable.first_from(marks.durable());
        unwritten.into_iter().chain(unsynced).min()
    }
}

impl<D: Disk, A> Appender<D, A> {
    /// The level of the flush that lets the appends in flight advance, or `None` if all are visible
    /// or have failed.
    pub(crate) fn level_awaited_by_appends(&self) -> Option<Ack> {
        let hidden = &self.hidden_batches;
        let marks = self.watermarks;
        let is_copying = self.batch_being_copied.as_ref().is_some_and(|it| it.waiter.is_some());
        let awaited = [
            (Ack::Appended, self.pending_bytes > 0 || is_copying),
            (Ack::Durable, hidden.until_durable.first_from(marks.durable()).is_some()),
            (Ack::Written, hidden.until_written.first_from(marks.written()).is_some()),
        ];
        let level = awaited.into_iter().find_map(|(level, is_awaited)| is_awaited.then_some(level));
        level.filter(|_| self.fault.is_none())
    }

    /// The offset at which polls end.
    pub(crate) fn readable_end_offset(&self) -> u64 {
        // A hidden batch has a waiter, so the journal keeps `self.watermarks` current for it.
        let marks = if self.fault.is_some() { self.watermarks() } else { self.watermarks };
        self.hidden_batches.first_offset(marks).unwrap_or(u64::MAX).min(self.retained_end_offset())
    }

    /// The end of the batches that have the topic's lowest level, or after a fault, that are
    /// written. A replica's replicator may read them before they are visible.
    pub(crate) fn retained_end_offset(&self) -> u64 {
        match (self.config.enforce_fsync, &self.fault) {
            (true, _) => self.watermarks.durable(),
            (false, Some(_)) => self.watermarks().written(),
            (false, None) => self.watermarks.appended(),
        }
    }

    /// Keeps hiding the batches that `earlier`, this partition's previous instance, hid until they
    /// were durable, if recovery has kept them without being able to sync them.
    pub(crate) fn inherit_hidden_batches(&mut self, earlier: &Self) {
        self.hidden_batches.inherit(&earlier.hidden_batches, self.watermarks());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_hidden_offset_is_that_of_the_first_batch_below_its_level() {
        let mut hidden = HiddenBatches::default();
        let levels = [Ack::Appended, Ack::Durable, Ack::Appended, Ack::Written, Ack::Durable];
        for (offset, level) in (0..).zip(levels) {
            hidden.hide(offset..offset + 1, level, Watermarks::default());
        }
        let first_offset = |written, durable| {
            let mut marks = Watermarks::new(0, durable);
            marks.set_appended(5);
            marks.set_written(written);
            hidden.first_offset(marks)
        };
        assert_eq!([first_offset(0, 0), first_offset(5, 1)], [Some(1); 2]);
        assert_eq!([first_offset(2, 2), first_offset(4, 2)], [Some(3), Some(4)]);
        assert_eq!(first_offset(5, 5), None);
    }

    #[test]
    fn a_reopened_partition_hides_only_the_batches_that_requested_durability() {
        let written_to_9 = |durable| {
            let mut marks = Watermarks::new(0, durable);
            marks.set_appended(9);
            marks.set_written(9);
            marks
        };
        let (mut earlier, mut reopened) = <(HiddenBatches, HiddenBatches)>::default();
        earlier.hide(1..3, Ack::Durable, written_to_9(0));
        earlier.hide(6..12, Ack::Durable, written_to_9(0));
        reopened.inherit(&earlier, written_to_9(2));
        let first_offsets = [2, 3, 9].map(|durable| reopened.first_offset(written_to_9(durable)));
        assert_eq!(first_offsets, [Some(2), Some(6), None]);
    }

    #[test]
    fn ranges_that_have_reached_their_level_use_no_memory() {
        let mut ranges = AwaitedRanges::default();
        (0..1000).for_each(|index| ranges.push(2 * index + 1..2 * index + 2, index.max(2) * 2 - 4));
        assert_eq!(ranges.earlier.len(), 2);
    }
}
