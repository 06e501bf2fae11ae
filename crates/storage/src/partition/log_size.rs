//! The current size of a log.

use corelog_io::Platform;

use super::Partition;
use crate::batch::Answer;

/// The current size of a log, excluding data deleted by retention, trimming or a purge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Figures {
    /// Segments, the active one included.
    pub segments: usize,
    /// The bytes of all batches, including those not yet written.
    pub bytes: u64,
    /// Messages that polls can see.
    pub messages: u64,
    /// The offset of the last visible message, even if it was since deleted, or `None` if there
    /// never was one.
    pub last_offset: Option<u64>,
    /// The length of the local segment files, including preallocated space. It excludes evicted segments,
    /// indexes and the journal.
    pub disk_bytes: u64,
    /// The number of sealed segments whose length is not known yet, and is therefore missing from
    /// `bytes` and `disk_bytes`.
    pub unmeasured_segments: usize,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Returns the size of the log. Like [`Partition::sealed_segments`], the first call reads the
    /// end of each segment that was sealed before the partition was opened. Cancel-safe.
    pub async fn figures(&self) -> Figures {
        self.inner.files.local_sealed_segments().await;
        self.known_figures()
    }

    /// The size of the log, as far as it is known without I/O.
    pub fn known_figures(&self) -> Figures {
        let (view, appender) = (&self.inner.view, self.inner.appender.borrow());
        let segments = view.segments.borrow();
        let sealed: u64 = segments.sealed_file_sizes().flatten().sum();
        let evicted = view.remote.as_ref().map_or(0, |remote| {
            remote
                .evicted_segments(segments.first_base_offset())
                .iter()
                .map(|segment| segment.bytes)
                .sum()
        });
        let (active, end) = (appender.appended_end().position, view.visible_end());
        Figures {
            segments: self.inner.segment_count(),
            bytes: evicted + sealed + active + appender.undrained_bytes() as u64,
            messages: end.saturating_sub(appender.start_offset().max(view.visible_start.get())),
            last_offset: end.checked_sub(1),
            disk_bytes: sealed + active.max(appender.allocated_bytes()),
            unmeasured_segments: segments.sealed_file_sizes().filter(Option::is_none).count(),
        }
    }
}
