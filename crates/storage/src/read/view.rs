//! The part of a partition that polls read: segments, index, cached tail and the end of the log.

use std::cell::{Cell, Ref, RefCell};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use corelog_format::Mark;
use corelog_io::{IoError, IoOp, Platform};

use super::{BatchSlicer, ForeignTimestamps, ReaderHints};
use crate::condition::{Condition, Operation, PartitionStatus, Verdict};
use crate::config::{Location, LogConfig};
use crate::error::PollError;
use crate::journal::backlog::Backlog;
use crate::resources::tail_cache::TailCache;
use crate::resources::{BytesOf, PartitionResources, Shared};
use crate::segment::index::SparseIndex;
use crate::segment::set::{Segments, log_path};
use crate::stats::PartitionCounters;
use crate::tier::Tier;
use crate::tier::remote::RemoteLog;

/// Read-only access to the write side of a log.
pub(crate) trait WriterView {
    fn extent(&self) -> LogExtent;

    /// The end of the batches appended to the segments. `durable_end` is the end of the synced
    /// ones.
    fn appended_end(&self) -> Mark;
    fn durable_end(&self) -> Mark;

    /// Borrows bytes of the active segment that have not been submitted in a write yet. Do not hold
    /// the borrow across an await.
    fn unsubmitted_bytes(&self, positions: Range<u64>) -> Ref<'_, [u8]>;
}

/// The kind of client that reads a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReaderKind {
    /// Receives only the messages that it selects, and only below the visible end.
    Consumer,
    /// A consumer that cannot accept a batch larger than this many bytes.
    ConsumerWithBatchSizeLimit(u32),
    /// Receives whole batches, even above the visible end, and never skips a gap.
    Replicator,
}

impl ReaderKind {
    /// Returns a consumer that accepts batches of up to `batch_max` bytes.
    pub(crate) fn with_batch_size_limit(batch_max: usize) -> ReaderKind {
        u32::try_from(batch_max)
            .map_or(ReaderKind::Consumer, ReaderKind::ConsumerWithBatchSizeLimit)
    }

    pub(super) fn batch_bytes_max(self) -> u64 {
        match self {
            ReaderKind::ConsumerWithBatchSizeLimit(bytes) => bytes.into(),
            ReaderKind::Consumer | ReaderKind::Replicator => u64::MAX,
        }
    }
}

/// The bounds of a log at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogExtent {
    /// First retained offset.
    pub(crate) start_offset: u64,
    /// The offset below which messages have the level that their appends requested, and may be
    /// polled.
    pub(crate) visible_end: u64,
    /// The offset below which messages have the topic's lowest level.
    pub(crate) retained_end: u64,
    /// The end of the data that has been written to the device.
    pub(crate) written_end: Mark,
    /// Timestamp of the last appended batch.
    pub(crate) last_timestamp: u64,
}

/// The read-only view of a log that polls use. It gives no way to append.
pub(crate) struct LogView<P: Platform> {
    pub(crate) shared: Shared<P>,
    pub(crate) location: Rc<Location>,
    pub(crate) config: Rc<LogConfig>,
    pub(crate) counters: PartitionCounters,
    pub(crate) status: PartitionStatus,
    pub(crate) writer_view: Rc<dyn WriterView>,
    pub(crate) segments: RefCell<Segments>,
    /// Index of the active segment.
    pub(crate) active_index: RefCell<SparseIndex>,
    pub(crate) tail_cache: Rc<RefCell<TailCache<BytesOf<P>>>>,
    /// Batches that are still in the journal. They begin at or below the end of the data written to
    /// the segment.
    pub(crate) backlog: Option<Rc<RefCell<Backlog>>>,
    /// The log's uploaded segments. Set if an object store is configured or already holds segments
    /// of this log.
    pub(crate) remote: Option<Rc<RemoteLog>>,
    pub(crate) reader_hints: RefCell<ReaderHints>,
    pub(crate) slicer: BatchSlicer,
    pub(crate) foreign_timestamps: ForeignTimestamps,
    /// A segment whose index proved wrong or too sparse in a lookup. The partition takes this value
    /// and rebuilds the index.
    pub(crate) segment_needing_index_rebuild: Cell<Option<u64>>,
    /// Polls see nothing from this offset on. `u64::MAX` unless the partition is a replica.
    pub(crate) visible_end_limit: Cell<u64>,
    /// Polls see nothing below this offset, even if the segment that holds it still exists.
    pub(crate) visible_start: Cell<u64>,
    /// The highest start that was set since the engine opened, without storing it.
    pub(crate) unstored_start: Cell<u64>,
    pub(crate) partition_resources: PartitionResources<P>,
}

impl<P: Platform> LogView<P> {
    /// Returns the offsets that `reader` may read.
    pub(crate) fn readable_offsets(&self, reader: ReaderKind) -> Result<Range<u64>, PollError> {
        let mut extent = self.writer_view.extent();
        if !self.status.allows(Operation::Poll) {
            return Err(PollError::Closed);
        }
        // A leader sends a batch to its followers while it writes its own copy.
        if matches!(reader, ReaderKind::Replicator) && self.shared.has_replicas() {
            extent.visible_end = extent.retained_end;
        }
        let end =
            self.readable_end(extent).min(self.first_hidden_offset(reader, extent.start_offset));
        Ok(match reader {
            ReaderKind::Consumer | ReaderKind::ConsumerWithBatchSizeLimit(_) => {
                extent.start_offset.max(self.visible_start.get().min(end))..end
            }
            ReaderKind::Replicator => extent.start_offset..end,
        })
    }

    /// The offset at which consumers' polls end.
    pub(crate) fn visible_end(&self) -> u64 {
        let extent = self.writer_view.extent();
        self.readable_end(extent)
            .min(self.first_hidden_offset(ReaderKind::Consumer, extent.start_offset))
    }

    /// The object store and this log's remote state, if a store is configured.
    pub(crate) fn bucket(&self) -> Option<(&Rc<Tier<P>>, &RemoteLog)> {
        self.shared.tier().zip(self.remote.as_deref())
    }

    /// Returns a `PollError` if the partition's current condition does not allow `operation`.
    pub(crate) fn check_status_allows(&self, operation: Operation) -> Result<(), PollError> {
        self.status.check_not_refused(operation).map_err(|condition| match condition {
            Condition::Stopping | Condition::Closed => PollError::Closed,
            _ => IoError::new(IoOp::Fetch, &self.location.dir, std::io::Error::other(condition))
                .into(),
        })
    }

    /// Checks that damaged messages may be reported as lost. Fails while the bucket's manifest
    /// could still list a copy of them. The error is `Fetching` if the partition is going to read
    /// that manifest.
    pub(crate) fn check_damage_may_be_reported_as_loss(&self) -> Result<(), PollError> {
        match self.status.verdict(Operation::ConfirmLoss) {
            Verdict::Wait(_) => {
                self.check_status_allows(Operation::Maintain).and(Err(PollError::Fetching))
            }
            Verdict::Proceed | Verdict::Fail(_) => self.check_status_allows(Operation::ConfirmLoss),
        }
    }

    /// The first offset that is hidden from `reader`, in a log that begins at `start`.
    pub(crate) fn first_hidden_offset(&self, reader: ReaderKind, start: u64) -> u64 {
        match reader {
            ReaderKind::Consumer | ReaderKind::ConsumerWithBatchSizeLimit(_) => {
                self.visible_end_limit.get().max(start)
            }
            ReaderKind::Replicator => u64::MAX,
        }
    }

    /// The offset up to which batches can be read. A batch larger than the buffer pool may be
    /// partly on disk and partly in the tail buffer. That batch and all later ones become readable
    /// only once it is written.
    pub(crate) fn readable_end(&self, extent: LogExtent) -> u64 {
        let written = extent.written_end.next_offset.max(self.query_backlog(Backlog::end_offset));
        if extent.visible_end > written && !self.tail_cache.borrow().holds_all_from(written) {
            return written;
        }
        extent.visible_end
    }

    /// Applies `query` to the backlog. Returns the default value if the partition has no journal.
    pub(crate) fn query_backlog<T: Default>(&self, query: impl FnOnce(&Backlog) -> T) -> T {
        self.backlog.as_ref().map(|backlog| query(&backlog.borrow())).unwrap_or_default()
    }

    /// Records that a batch of `segment` was found `distance` bytes after its index entry. Marks
    /// the index for a rebuild if that is too far, or if some entries did not point at a batch
    /// (`had_bad_entries`).
    pub(super) fn flag_index_if_sparse_or_wrong(
        &self,
        segment: u64,
        distance: u64,
        had_bad_entries: bool,
    ) {
        if had_bad_entries || distance >= 2 * self.config.index_step {
            self.segment_needing_index_rebuild.set(Some(segment));
        }
    }

    /// Notes that a reader has met damage or a missing file in `segment`, and continues without
    /// reporting an error. The partition verifies each such segment once, and records its damage.
    pub(crate) fn suspect_segment(&self, segment: u64) {
        let first = self.segments.borrow().first_base_offset();
        self.reader_hints.borrow_mut().suspect_segment(segment, first);
    }

    /// Drops the cached state of all sealed segments. Called when one of their files was replaced.
    pub(crate) fn invalidate_sealed_caches(&self) {
        let active = self.segments.borrow().active_base_offset();
        self.reader_hints.borrow_mut().forget_segments_before(active);
        self.foreign_timestamps.forget_segments_before(active);
        self.partition_resources.drop_caches_of_segments_below(active);
    }

    pub(crate) fn log_path(&self, segment: u64) -> PathBuf {
        log_path(&self.location.dir, segment)
    }
}
