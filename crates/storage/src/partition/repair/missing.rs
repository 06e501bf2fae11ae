//! Counts the messages that a replica lacks and may still get from another one.
//!
//! What every replica lacks does not count, because only an operator can resolve that.

use std::ops::Range;

use corelog_io::Platform;

use super::Repairer;
use crate::repair_source::SourceError;

impl<P: Platform> Repairer<P> {
    /// An upper bound: a segment counts whole until it has been checked.
    pub(crate) fn missing_messages(&self) -> u64 {
        if !self.has_peers() {
            return 0;
        }
        let (state, segments) = (self.state.borrow(), self.log.segments.borrow());
        let messages = |segment| self.retained(self.log.extent_of(segment).0);
        let mut missing = state.copying.map_or(0, |(_, left)| left);
        missing += state.unresolved().map(|it| state.missing(it, messages(it))).sum::<u64>();
        if !state.is_surveyed {
            let unchecked = segments.all().rev().skip(1).filter(|it| segments.facts(*it).is_none());
            let absent = self.retained(self.log.local_start()..segments.first());
            missing = missing.max(absent + unchecked.map(messages).sum::<u64>());
        }
        let objects =
            self.log.bucket_holes(true).into_iter().filter(|it| state.is_object_obtainable(it));
        let evicted = objects.map(|it| self.retained(it.start..it.end.min(self.log.local_start())));
        missing + evicted.sum::<u64>()
    }

    /// True if the loss of `lost` is accepted, or every replica has had its part in the `refusal`.
    pub(crate) async fn is_final(&self, lost: &Range<u64>, refusal: &SourceError) -> bool {
        let is_read = !matches!(refusal, SourceError::Unavailable(_));
        self.log.gaps.covers(lost) || (is_read && self.accepted_elsewhere(lost.start).await.is_ok())
    }

    /// Notes that no replica can improve the damaged object with `offsets`.
    pub(crate) fn object_refused(&self, offsets: &Range<u64>) {
        let refusals = &mut self.state.borrow_mut().object_refusals;
        refusals.retain(|(_, end), _| *end > self.log.end.extent().start);
        *refusals.entry((offsets.start, offsets.end)).or_default() += 1;
    }

    /// The number of `offsets` from the committed start on.
    pub(super) fn retained(&self, offsets: Range<u64>) -> u64 {
        offsets.end.saturating_sub(offsets.start.max(self.log.visible_start.get()))
    }
}
