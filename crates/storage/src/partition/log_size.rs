//! The current size of a log.

use corelog_format::tier::RemoteSegment;
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::{Inner, Partition};
use crate::batch::AppendResponder;
use crate::segment::scanner::position_of_batch;

/// The current size of a log, excluding data deleted by retention, trimming or a purge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSize {
    /// Segments, the active one included.
    pub segments: usize,
    /// The bytes of all batches with a message that is not deleted, including those not yet written.
    /// The share of an evicted segment that is deleted in part is estimated.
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
    /// `bytes` and `disk_bytes`. It also counts a segment whose deleted batches are still included in
    /// `bytes`.
    pub unmeasured_segments: usize,
}

/// The deleted batches at the beginning of the segment that holds the visible start.
#[derive(Clone, Copy, Default)]
pub(super) struct HiddenPrefix {
    /// The visible start at the time of the measurement.
    visible_start: u64,
    segment: u64,
    bytes: u64,
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Returns the size of the log. The first call looks up the length of each segment that was
    /// sealed before the partition was opened. If the log starts inside a segment, it also reads the
    /// batch headers after the nearest index entry. Cancel-safe.
    pub async fn figures(&self) -> LogSize {
        boxed(self.inner.files.measure_sealed_file_lens()).await;
        self.inner.files.verify_suspected_segments();
        self.inner.measure_hidden_prefix().await;
        self.known_figures()
    }

    /// The size of the log, as far as it is known without I/O.
    pub fn known_figures(&self) -> LogSize {
        let view = &self.inner.view;
        let appender = self.inner.appender.borrow();
        let segments = view.segments.borrow();
        let sealed: u64 = segments.sealed_file_sizes().flatten().sum();
        let evicted = view.remote.as_ref().map_or(0, |remote| {
            remote
                .evicted_segments(segments.first_base_offset())
                .iter()
                .map(|segment| segment.bytes)
                .sum()
        });
        let active = appender.appended_end().position;
        let end = view.visible_end();
        LogSize {
            segments: self.inner.segment_count(),
            bytes: (evicted + sealed + active + appender.undrained_bytes() as u64)
                .saturating_sub(self.inner.hidden_bytes()),
            messages: end.saturating_sub(appender.start_offset().max(view.visible_start.get())),
            last_offset: end.checked_sub(1),
            disk_bytes: sealed + active.max(appender.allocated_bytes()),
            unmeasured_segments: segments.sealed_file_sizes().filter(Option::is_none).count()
                + usize::from(self.inner.segment_with_unmeasured_prefix().is_some()),
        }
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// The bytes of the retained batches below the visible start, as far as they are known.
    fn hidden_bytes(&self) -> u64 {
        let view = &self.view;
        let segments = self.view.segments.borrow();
        let start = view.visible_start.get();
        let active = self.appender.borrow().appended_end();
        if start <= self.appender.borrow().start_offset() {
            return 0;
        }
        let evicted = view.remote.as_ref().map_or(0, |remote| {
            let hidden_share = |it: &RemoteSegment| {
                let hidden = u128::from(start.clamp(it.base, it.end) - it.base);
                (u128::from(it.bytes) * hidden / u128::from(it.end - it.base)) as u64
            };
            remote.evicted_segments(segments.first_base_offset()).iter().map(hidden_share).sum()
        });
        let sealed = segments.first_offsets().skip(1).zip(segments.sealed_file_sizes());
        let sealed: u64 =
            sealed.take_while(|(end, _)| *end <= start).filter_map(|(_, bytes)| bytes).sum();
        let prefix = match self.hidden_prefix.get() {
            _ if start >= active.next_offset => active.position,
            prefix if segments.segment_containing(start) == Some(prefix.segment) => prefix.bytes,
            _ => 0,
        };
        let journaled: usize = view.query_backlog(|backlog| {
            let undrained = backlog.entries_ending_after(active.next_offset);
            undrained.take_while(|it| it.end_offset() <= start).map(|it| it.bytes.len()).sum()
        });
        evicted + sealed + prefix + journaled as u64
    }

    /// The local segment that holds the visible start, if its hidden prefix can be measured and has
    /// not been.
    fn segment_with_unmeasured_prefix(&self) -> Option<u64> {
        let start = self.view.visible_start.get();
        let is_due = start != self.hidden_prefix.get().visible_start
            && start < self.appender.borrow().written_end().next_offset;
        self.view.segments.borrow().segment_containing(start).filter(|base| is_due && *base < start)
    }

    /// Finds the position of the batch that holds the visible start. If that batch cannot be read, the
    /// whole segment counts as visible.
    pub(super) async fn measure_hidden_prefix(&self) {
        let Some(segment) = self.segment_with_unmeasured_prefix() else { return };
        let log = &self.files;
        let visible_start = self.view.visible_start.get();
        let locate = async {
            let hint = log.index_entry_at_or_below(segment, visible_start).await;
            let file = boxed(log.open_segment_file(segment)).await.ok()??;
            let find = |from| position_of_batch(&*file.file, from, visible_start);
            let hinted = match hint {
                Some(entry) => find((entry.base_offset, entry.position)).await,
                None => None,
            };
            match hinted {
                None => find((segment, 0)).await,
                found => found,
            }
        };
        let bytes = boxed(locate).await.unwrap_or(0);
        self.hidden_prefix.set(HiddenPrefix { visible_start, segment, bytes });
    }
}
