//! Decides whether a poll continues after offsets that cannot be served.

use std::cell::Cell;
use std::ops::Range;

use crate::error::PollError;
use crate::policy::OnGap;

/// The gaps of one partition.
pub(crate) struct Gaps {
    /// Ranges that a repair has recorded as lost.
    repaired: Vec<Range<u64>>,
    last_skipped: Cell<Option<u64>>,
}

impl Gaps {
    pub(crate) fn new(repaired: Vec<Range<u64>>) -> Self {
        Gaps { repaired, last_skipped: Cell::new(None) }
    }

    pub(crate) fn repaired(&self) -> &[Range<u64>] {
        &self.repaired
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
                let covers = |gap: &Range<u64>| gap.start <= first && resume <= gap.end;
                self.repaired.iter().any(covers).then_some(resume)?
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
