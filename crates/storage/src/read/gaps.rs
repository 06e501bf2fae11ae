//! Decides whether a poll continues after offsets that cannot be served.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use crate::error::PollError;
use crate::policy::OnGap;

/// The gaps of one partition.
pub(crate) struct Gaps {
    /// Ranges that a repair has recorded as lost.
    repaired: RefCell<Vec<Range<u64>>>,
    last_skipped: Cell<Option<u64>>,
}

impl Gaps {
    pub(crate) fn new(repaired: Vec<Range<u64>>) -> Self {
        Gaps { repaired: RefCell::new(repaired), last_skipped: Cell::new(None) }
    }

    pub(crate) fn repaired(&self) -> Vec<Range<u64>> {
        self.repaired.borrow().clone()
    }

    /// True if a repair has recorded all of `offsets` as lost.
    pub(crate) fn covers(&self, offsets: &Range<u64>) -> bool {
        self.repaired
            .borrow()
            .iter()
            .any(|gap| gap.start <= offsets.start && offsets.end <= gap.end)
    }

    pub(crate) fn record(&self, gap: Range<u64>) {
        if !self.covers(&gap) {
            self.repaired.borrow_mut().push(gap);
        }
    }

    /// Forgets the gaps within `offsets`, which are readable again, and returns them.
    pub(crate) fn fill(&self, offsets: &Range<u64>) -> Vec<Range<u64>> {
        let is_filled = |gap: &mut Range<u64>| offsets.start <= gap.start && gap.end <= offsets.end;
        self.repaired.borrow_mut().extract_if(.., is_filled).collect()
    }

    /// The offset at which a poll continues after `error`, if it may. `wanted` is `None` for a
    /// lookup by time.
    pub(crate) fn resume(
        &self,
        rule: OnGap,
        wanted: Option<u64>,
        error: &PollError,
    ) -> Option<u64> {
        let resume = match (rule, error) {
            (
                OnGap::Skip,
                PollError::Corrupt { resume_offset, .. }
                | PollError::Unreadable { resume_offset, .. },
            ) => (*resume_offset)?,
            (OnGap::SkipRepaired, PollError::Corrupt { resume_offset, .. }) => {
                let resume = (*resume_offset)?;
                let first = wanted.unwrap_or(resume.saturating_sub(1));
                self.covers(&(first..resume)).then_some(resume)?
            }
            _ => return None,
        };
        wanted.is_none_or(|wanted| resume > wanted).then_some(resume)
    }

    /// False for a repeat of the last skip: a reader waiting at a gap at the end of the log skips
    /// it with every poll.
    pub(crate) fn is_new(&self, resume: u64) -> bool {
        self.last_skipped.replace(Some(resume)) != Some(resume)
    }
}
