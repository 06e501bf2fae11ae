//! The part of a partition that polls read: segments, index, cached tail and the end of the log.

use std::cell::{Cell, Ref, RefCell};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use corelog_format::Mark;
use corelog_io::{IoError, IoOp, Platform};

use super::{BatchSlicer, ForeignTimestamps, Hints};
use crate::condition::{Condition, Operation, PartitionStatus, Verdict};
use crate::config::{LogConfig, Place};
use crate::error::PollError;
use crate::journal::backlog::Backlog;
use crate::resources::tail_cache::TailCache;
use crate::resources::{BytesOf, PartitionInstance, Shared};
use crate::segment::index::SparseIndex;
use crate::segment::set::{Segments, log_path};
use crate::stats::PartitionCounters;
use crate::tier::Tier;
use crate::tier::remote::RemoteLog;

/// Read-only access to the write side of a log.
pub(crate) trait LogEnd {
    /// The bounds of the log now.
    fn extent(&self) -> LogExtent;

    /// The ends of what the segments hold, and of what they hold durably.
    fn appended(&self) -> Mark;
    fn durable(&self) -> Mark;

    /// Bytes of the active segment that no write covers yet. Do not hold them across an await.
    fn unsent(&self, positions: Range<u64>) -> Ref<'_, [u8]>;
}

/// Who reads a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReaderKind {
    /// Gets the selected messages, below the visible end.
    Consumer,
    /// A consumer that has no memory for a batch of more bytes than this.
    Limited(u32),
    /// Gets whole batches, also above the visible end, and never skips a gap.
    Replicator,
}

impl ReaderKind {
    /// A consumer with a limit, in bytes per batch.
    pub(crate) fn with_batch_limit(batch_max: usize) -> ReaderKind {
        u32::try_from(batch_max).map_or(ReaderKind::Consumer, ReaderKind::Limited)
    }

    pub(super) fn batch_max(self) -> u64 {
        match self {
            ReaderKind::Limited(bytes) => bytes.into(),
            ReaderKind::Consumer | ReaderKind::Replicator => u64::MAX,
        }
    }
}

/// The bounds of a log at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogExtent {
    /// First retained offset.
    pub(crate) start: u64,
    /// The offset below which the topic's durability allows polls.
    pub(crate) visible: u64,
    /// End of what the device has.
    pub(crate) written: Mark,
    /// Timestamp of the last appended batch.
    pub(crate) last_timestamp: u64,
}

/// A log as its readers see it. Nothing reachable from here can append.
pub(crate) struct LogView<P: Platform> {
    pub(crate) shared: Shared<P>,
    pub(crate) location: Rc<Place>,
    pub(crate) config: Rc<LogConfig>,
    pub(crate) counters: PartitionCounters,
    pub(crate) status: PartitionStatus,
    pub(crate) end: Rc<dyn LogEnd>,
    pub(crate) segments: RefCell<Segments>,
    /// Index of the active segment.
    pub(crate) index: RefCell<SparseIndex>,
    pub(crate) tail_cache: Rc<RefCell<TailCache<BytesOf<P>>>>,
    /// Journaled batches. They begin at or below the end of what is written to the segment.
    pub(crate) backlog: Option<Rc<RefCell<Backlog>>>,
    /// With an object store, or with segments in one.
    pub(crate) remote: Option<Rc<RemoteLog>>,
    pub(crate) hints: RefCell<Hints>,
    pub(crate) slices: BatchSlicer,
    pub(crate) adopted: ForeignTimestamps,
    /// A segment whose index failed a lookup. The partition takes it and rebuilds the index.
    pub(crate) index_to_rebuild: Cell<Option<u64>>,
    /// Polls see nothing from this offset on. `u64::MAX` unless the partition is a replica.
    pub(crate) visible: Cell<u64>,
    /// Polls see nothing below this offset, although its segment may remain.
    pub(crate) visible_start: Cell<u64>,
    pub(crate) instance: PartitionInstance<P>,
}

impl<P: Platform> LogView<P> {
    /// First retained offset and the end of what may be read.
    pub(crate) fn readable_range(&self, reader: ReaderKind) -> Result<(u64, u64), PollError> {
        let extent = self.end.extent();
        if !self.status.allows(Operation::Poll) {
            return Err(PollError::Closed);
        }
        let end = self.readable_end(extent).min(self.visibility_limit(reader, extent.start));
        Ok(match reader {
            ReaderKind::Consumer | ReaderKind::Limited(_) => {
                (extent.start.max(self.visible_start.get().min(end)), end)
            }
            ReaderKind::Replicator => (extent.start, end),
        })
    }

    /// The offset at which consumers' polls end.
    pub(crate) fn visible_end(&self) -> u64 {
        let extent = self.end.extent();
        self.readable_end(extent).min(self.visibility_limit(ReaderKind::Consumer, extent.start))
    }

    /// The object store and this log's part of it, if one is configured.
    pub(crate) fn bucket(&self) -> Option<(&Rc<Tier<P>>, &RemoteLog)> {
        self.shared.tier().zip(self.remote.as_deref())
    }

    /// Fails with a poll's error if the condition refuses `operation`.
    pub(crate) fn check(&self, operation: Operation) -> Result<(), PollError> {
        self.status.check(operation).map_err(|condition| match condition {
            Condition::Stopping | Condition::Closed => PollError::Closed,
            _ => IoError::new(IoOp::Fetch, &self.location.dir, std::io::Error::other(condition))
                .into(),
        })
    }

    /// Fails while the bucket's manifest may still reveal a copy of damaged messages. The error is
    /// `Fetching` if the partition is going to read that manifest.
    pub(crate) fn confirm_loss(&self) -> Result<(), PollError> {
        match self.status.verdict(Operation::ConfirmLoss) {
            Verdict::Wait(_) => self.check(Operation::Maintain).and(Err(PollError::Fetching)),
            Verdict::Proceed | Verdict::Fail(_) => self.check(Operation::ConfirmLoss),
        }
    }

    /// The offset from which a log that begins at `start` is hidden from `reader`.
    pub(crate) fn visibility_limit(&self, reader: ReaderKind, start: u64) -> u64 {
        match reader {
            ReaderKind::Consumer | ReaderKind::Limited(_) => self.visible.get().max(start),
            ReaderKind::Replicator => u64::MAX,
        }
    }

    /// Where stored batches can be read. A batch that is longer than the pool may be partly on the disk and partly in
    /// the tail: it, and what follows, becomes readable when it is written.
    pub(crate) fn readable_end(&self, extent: LogExtent) -> u64 {
        let written = extent.written.next_offset.max(self.query_backlog(Backlog::end_offset));
        if extent.visible > written && !self.tail_cache.borrow().holds_all_from(written) {
            return written;
        }
        extent.visible
    }

    /// What `look` finds in the backlog; the default if the partition has no journal.
    pub(crate) fn query_backlog<T: Default>(&self, query: impl FnOnce(&Backlog) -> T) -> T {
        self.backlog.as_ref().map(|backlog| query(&backlog.borrow())).unwrap_or_default()
    }

    /// Notes that a batch of `segment` was found `distance` bytes after its index entry; `lied` if
    /// other entries pointed at no batch.
    pub(super) fn record_index_lookup(&self, segment: u64, distance: u64, had_bad_entries: bool) {
        if had_bad_entries || distance >= 2 * self.config.index_step {
            self.index_to_rebuild.set(Some(segment));
        }
    }

    /// Drops what is cached of the sealed segments, one of whose files was replaced.
    pub(crate) fn invalidate_sealed_caches(&self) {
        let active = self.segments.borrow().active();
        self.hints.borrow_mut().trim(active);
        self.adopted.trim(active);
        self.instance.release_segments_below(active);
    }

    pub(crate) fn log_path(&self, segment: u64) -> PathBuf {
        log_path(&self.location.dir, segment)
    }
}
