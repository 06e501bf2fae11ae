//! Decides whether a poll continues after offsets that cannot be served.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use crate::policy::OnGap;

/// The offset ranges of one partition whose loss was accepted, and the last gap that a poll
/// skipped.
pub(crate) struct AcceptedLosses {
    offset_ranges: RefCell<Vec<Range<u64>>>,
    last_skipped_to_offset: Cell<Option<u64>>,
}

impl AcceptedLosses {
    pub(crate) fn new(accepted: Vec<Range<u64>>) -> Self {
        AcceptedLosses {
            offset_ranges: RefCell::new(accepted),
            last_skipped_to_offset: Cell::new(None),
        }
    }

    pub(crate) fn offset_ranges(&self) -> Vec<Range<u64>> {
        self.offset_ranges.borrow().clone()
    }

    /// True if the loss of all of `offsets` was accepted.
    pub(crate) fn covers(&self, offsets: &Range<u64>) -> bool {
        self.first_uncovered(offsets.clone()).is_none()
    }

    /// True if the loss of any of `offsets` was accepted.
    pub(crate) fn overlaps(&self, offsets: &Range<u64>) -> bool {
        self.offset_ranges
            .borrow()
            .iter()
            .any(|gap| gap.start < offsets.end && offsets.start < gap.end)
    }

    /// Returns the first range within `offsets` whose loss has not been accepted.
    pub(crate) fn first_uncovered(
        &self,
        Range { mut start, end }: Range<u64>,
    ) -> Option<Range<u64>> {
        let gaps = self.offset_ranges.borrow();
        while let Some(gap) = gaps.iter().find(|gap| gap.contains(&start)) {
            start = gap.end;
        }
        let end = gaps.iter().map(|gap| gap.start).filter(|next| *next > start).fold(end, u64::min);
        (start < end).then_some(start..end)
    }

    pub(crate) fn record(&self, gap: Range<u64>) {
        if !self.covers(&gap) {
            self.offset_ranges.borrow_mut().push(gap);
        }
    }

    pub(crate) fn replace(&self, gap: &Range<u64>, parts: impl Iterator<Item = Range<u64>>) {
        let mut gaps = self.offset_ranges.borrow_mut();
        gaps.retain(|other| other != gap);
        gaps.extend(parts);
    }

    /// Forgets the gaps within `offsets`, which are readable again, and returns them.
    pub(crate) fn remove_within(&self, offsets: &Range<u64>) -> Vec<Range<u64>> {
        let is_filled = |gap: &mut Range<u64>| offsets.start <= gap.start && gap.end <= offsets.end;
        self.offset_ranges.borrow_mut().extract_if(.., is_filled).collect()
    }

    /// Returns the offset at which a poll continues after damage, if `rule` allows that. `wanted`
    /// is the offset that the poll tried to read, or `None` for a lookup by time. `resume` is the
    /// first offset after the damage, or `None` if the damage extends to the log's `end`.
    pub(crate) fn resume_offset(
        &self,
        rule: OnGap,
        wanted: Option<u64>,
        resume: Option<u64>,
        end: u64,
    ) -> Option<u64> {
        let end = resume.unwrap_or(end);
        let first = wanted.unwrap_or(end.saturating_sub(1));
        let next = match rule {
            OnGap::Skip if resume.is_some() => end,
            OnGap::Skip | OnGap::SkipRepaired => {
                self.first_uncovered(first..end).map_or(end, |open| open.start)
            }
            OnGap::Fail => return None,
        };
        (next > first).then_some(next)
    }

    /// Records a skip to `resume`, and returns whether it differs from the previous skip. A reader
    /// that waits at a gap at the end of the log repeats the same skip with every poll.
    pub(crate) fn record_skip_if_new(&self, resume: u64) -> bool {
        self.last_skipped_to_offset.replace(Some(resume)) != Some(resume)
    }
}
