//! The oracle's checks of exact trims, which move the log's start to any offset.
//!
//! | guarantee | checked in |
//! | --- | --- |
//! | an acknowledged trim has taken effect, and is never undone while the manifest is intact | [`Oracle::record_exact_trim`] |
//! | a trim is refused only if its offset is beyond the end | [`Oracle::check_exact_trim_beyond_end`] |
//! | a start that was stored for a longer log hides no new message | [`Oracle::lower_exact_starts_to_end`] |

use corelog_storage::Ack;

use super::{Oracle, Violation};

impl Oracle {
    /// Records a request to delete the messages below `offset`. Returns false if the start could
    /// already be at that offset.
    pub(crate) fn record_exact_trim_request(&mut self, offset: u64) -> bool {
        self.exact_starts.insert(offset)
    }

    /// Records that no request for `offset` has had an effect.
    pub(crate) fn withdraw_exact_trim_request(&mut self, offset: u64) {
        self.exact_starts.remove(&offset);
    }

    /// Records and checks the acknowledgement of a trim to `offset`, which reported `start`.
    pub(crate) fn record_exact_trim(
        &mut self,
        offset: u64,
        start: u64,
        before: u64,
        latest_us: u64,
    ) -> Result<(), Violation> {
        if start < offset {
            return Err(format!("the log begins at {start} after a trim to {offset}"));
        }
        self.record_ack_level_reached(offset.min(self.known_end_offset()), Ack::Durable);
        self.check_start_offset(start, before, latest_us)
    }

    /// Checks the refusal of a trim to `offset`, which was requested when the log reached `end`.
    pub(crate) fn check_exact_trim_beyond_end(offset: u64, end: u64) -> Result<(), Violation> {
        if offset <= end {
            return Err(format!("a trim to {offset} is refused, but the log reached {end}"));
        }
        Ok(())
    }

    /// Whether an exact trim may have moved the start to `start`.
    pub(crate) fn is_exact_start(&self, start: u64) -> bool {
        self.exact_starts.contains(&start)
    }

    /// Records that the manifest may have been lost, so that the messages in the remaining segments
    /// may be visible again.
    pub(crate) fn allow_loss_of_exact_start(&mut self) {
        self.retention.start_offset = self.retention.segment_start_offset;
    }

    /// Records that the recovered log ends at `end`. If it accepts appends, it issues the offsets
    /// from there on again, and earlier requests must not hide them.
    pub(crate) fn lower_exact_starts_to_end(&mut self, end: u64, accepts_appends: bool) {
        if self.is_exact_start(self.start_offset()) {
            let lowest = end.max(self.retention.segment_start_offset);
            self.retention.start_offset = self.start_offset().min(lowest);
        }
        if self.exact_starts.last().is_some_and(|highest| *highest > end) {
            self.exact_starts.retain(|start| *start < end || !accepts_appends);
            self.exact_starts.insert(end);
        }
    }
}
