//! Counts the messages that a replica lacks and may still get from another replica.
//!
//! Messages that every replica lacks do not count, because only an operator can resolve their loss.

use std::ops::Range;

use corelog_io::Platform;

use super::Repairer;
use crate::partition::files::DamagedObjects;
use crate::repair_source::SourceError;

impl<P: Platform> Repairer<P> {
    /// Returns an upper bound on the missing messages. All messages of a segment count until it has
    /// been checked.
    pub(crate) fn missing_message_count(&self) -> u64 {
        if !self.has_peers() {
            return 0;
        }
        let state = self.state.borrow();
        let segments = self.log.segments.borrow();
        let messages =
            |segment| self.count_retained_offsets(self.log.segment_extent(segment).offsets);
        let mut missing = state.repairing_segment_and_messages_left.map_or(0, |(_, left)| left);
        missing += state
            .unresolved_segments()
            .map(|it| state.messages_awaiting_repair(it, messages(it)))
            .sum::<u64>();
        if !state.is_missing_segment_scan_done {
            let unchecked = segments
                .first_offsets()
                .rev()
                .skip(1)
                .filter(|it| segments.sealed_info(*it).is_none());
            let absent = self.count_retained_offsets(
                self.log.local_start_offset()..segments.first_base_offset(),
            );
            missing = missing.max(absent + unchecked.map(messages).sum::<u64>());
        }
        let objects = self
            .log
            .offsets_missing_from_bucket(DamagedObjects::Missing)
            .into_iter()
            .filter(|it| state.may_object_be_repairable(it));
        let evicted = objects.map(|it| {
            self.count_retained_offsets(it.start..it.end.min(self.log.local_start_offset()))
        });
        missing + evicted.sum::<u64>()
    }

    /// Whether retrying is pointless: either the loss of `lost` was accepted, or `refusal` is
    /// definite and every replica is reachable.
    pub(crate) async fn is_source_error_final(
        &self,
        lost: &Range<u64>,
        refusal: &SourceError,
    ) -> bool {
        let is_read = !matches!(refusal, SourceError::Unavailable(_));
        self.log.accepted_losses.covers(lost)
            || (is_read && self.loss_accepted_by_peers(lost.start).await.is_ok())
    }

    /// Counts an attempt in which no replica could supply a batch that the damaged object at
    /// `offsets` lacks.
    pub(crate) fn count_failed_object_repair(&self, offsets: &Range<u64>) {
        let refusals = &mut self.state.borrow_mut().fetch_misses_by_object_range;
        refusals.retain(|(_, end), _| *end > self.log.writer_view.extent().start_offset);
        *refusals.get_or_insert_with((offsets.start, offsets.end), Default::default) += 1;
    }

    /// Returns how many of `offsets` are at or above the log's committed start offset.
    pub(super) fn count_retained_offsets(&self, offsets: Range<u64>) -> u64 {
        offsets.end.saturating_sub(offsets.start.max(self.log.visible_start.get()))
    }
}
