//! What a log holds now, in the figures that brokers show.

use corelog_io::Platform;

use super::Partition;
use crate::batch::Answer;

/// The current size of a log, excluding data deleted by retention, trimming or a purge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Figures {
    /// Segments, the active one included.
    pub segments: usize,
    /// The bytes of their batches, including those not yet written.
    pub bytes: u64,
    /// Messages that polls can see.
    pub messages: u64,
    /// The offset of the last visible message, even if it was since deleted, or `None` if there
    /// never was one.
    pub last_offset: Option<u64>,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// What the log holds. Costs what [`Partition::sealed_segments`] does, which is I/O at the first
    /// time only. Cancel-safe.
    pub async fn figures(&self) -> Figures {
        let looked = self.inner.files.local_segments().await;
        // From here on nothing waits: all of it is of one moment.
        let (segments, appender) =
            (self.inner.view.segments.borrow(), self.inner.appender.borrow());
        // Of one whose end is damaged the length is not kept.
        let looked_at = |first: u64| {
            let place = looked.binary_search_by_key(&first, |segment| segment.first_offset);
            place.ok().and_then(|place| looked[place].bytes)
        };
        let sealed = segments.all().take(segments.len() - 1);
        let bytes = sealed.map(|first| match segments.facts(first) {
            Some(facts) => facts.bytes,
            None => looked_at(first).unwrap_or(0),
        });
        let evicted =
            self.inner.view.remote.as_ref().map(|remote| remote.evicted(segments.first()));
        let bytes =
            bytes.chain(evicted.iter().flat_map(|all| all.iter().map(|evicted| evicted.bytes)));
        let end = self.inner.view.visible_end();
        Figures {
            segments: self.inner.segment_count(),
            bytes: bytes.sum::<u64>() + appender.appended().position + appender.uncopied() as u64,
            messages: end.saturating_sub(appender.start().max(self.inner.view.visible_start.get())),
            last_offset: end.checked_sub(1),
        }
    }
}
