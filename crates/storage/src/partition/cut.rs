//! Truncates, resets or widens a log: the partition closes, its files change, and a new one opens.
//!
//! Opening again discards every cache, hint and index that could describe the removed batches.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::{IndexEntry, Mark};
use corelog_io::{Open, Platform};

use super::Partition;
use crate::batch::{Ack, Answer};
use crate::dir::PartitionDir;
use crate::dir::manifest::empty_at;
use crate::error::{CloseError, LogError, OpenError};
use crate::recover::plan::change::Change;
use crate::recover::{self, OpenReport};
use crate::resources::scheduler::IoClass;
use crate::segment::audit::Audit;
use crate::segment::scanner::{ReadFault, Walker, expect_at};

/// Bytes read at once between an index entry and the cut.
const READ_BYTES: usize = 64 << 10;
/// The highest offset that a bucket's manifest can hold.
const OFFSET_MAX: u64 = u64::MAX / 2;

/// A change to the end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Removes the batches from this offset on.
    Truncate(u64),
    /// Removes every batch; the log continues at this offset.
    Reset(u64),
}

/// A change that [`Partition::plan_cut`] or [`Partition::plan_holes`] has accepted.
#[derive(Debug)]
pub struct CutPlan {
    plan: Change,
    /// No repair replaces a file while this exists.
    _hold: Arc<()>,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Waits for earlier appends and trims and checks `cut`, changing nothing. Make no other call that changes
    /// the partition between this and [`Partition::cut`].
    ///
    /// # Errors
    /// See [`LogError`].
    pub async fn plan_cut(&self, cut: Cut) -> Result<CutPlan, LogError> {
        let _hold = self.quiesce().await?;
        let (Cut::Truncate(offset) | Cut::Reset(offset)) = cut;
        let last = self.inner.appender.borrow().appended();
        let (start, end) = (self.watermarks().start(), last.next_offset);
        let visible = self.inner.view.visible.get().clamp(start, end);
        // Evicted batches were visible before the log was opened.
        let visible = visible.max(self.inner.files.local_start());
        let plan = match cut {
            _ if offset < visible => return Err(LogError::Visible { offset, visible }),
            // Beyond the end it is like a trim, which the bucket's manifest can follow.
            Cut::Reset(_) if self.inner.view.remote.is_some() && !self.skips_ahead(offset, end) => {
                return Err(LogError::Tiered);
            }
            Cut::Reset(_) => Change::Reset(offset),
            Cut::Truncate(_) if offset == end => Change::Truncate(last),
            Cut::Truncate(_) if offset == start => Change::Truncate(empty_at(start, 0)),
            Cut::Truncate(_) if offset < end => match self.mark_at(offset).await {
                Err(LogError::Damaged { .. }) => {
                    Change::TruncateDamaged { kept: self.sound_below(offset).await?, end: offset }
                }
                found => Change::Truncate(found?),
            },
            Cut::Truncate(_) => return Err(LogError::OutOfRange { offset, start, end }),
        };
        Ok(CutPlan { plan, _hold })
    }

    /// As [`Partition::plan_cut`], to lower a replica's start to `offsets.start` and raise its end to
    /// `offsets.end`. The added offsets count as damaged until they are repaired. `None` if the log
    /// reaches that far on both sides.
    ///
    /// # Errors
    /// See [`LogError`].
    pub async fn plan_holes(&self, offsets: Range<u64>) -> Result<Option<CutPlan>, LogError> {
        if !self.inner.shared.has_replicas() {
            return Err(LogError::NotReplica);
        }
        if offsets.end > OFFSET_MAX {
            return Err(LogError::OffsetTooHigh { offset: offsets.end });
        }
        self.flush(Ack::Written).await?;
        self.inner.trims.idle().await;
        let is_guessed = self.inner.tiering.as_ref().is_some_and(|t| t.state().is_start_unknown);
        let start =
            if is_guessed { self.inner.files.local_start() } else { self.watermarks().start() };
        if start <= offsets.start && offsets.end <= self.watermarks().appended() {
            return Ok(None);
        }
        let _hold = self.quiesce().await?;
        Ok(Some(CutPlan {
            plan: Change::Widen(self.inner.appender.borrow().appended(), offsets),
            _hold,
        }))
    }

    /// Waits until the files hold every batch and no longer change.
    async fn quiesce(&self) -> Result<Arc<()>, LogError> {
        self.flush(Ack::Written).await?;
        if self.inner.link.is_some() {
            super::drain::drain(&self.inner).await?;
        }
        self.inner.trims.idle().await;
        let hold = self.inner.repairer().hold().await;
        if self.inner.files.is_pinned() { Err(LogError::BackupRunning) } else { Ok(hold) }
    }

    fn skips_ahead(&self, offset: u64, end: u64) -> bool {
        self.inner.shared.has_replicas() && offset > end
    }

    /// Closes this partition, carries out `plan` durably and returns the partition that replaces it.
    /// Not cancel-safe.
    ///
    /// # Errors
    /// The partition stays closed. After an error or a crash, opening it finds the new log or a prefix
    /// of the old one; a truncation never loses what it was to keep.
    pub async fn cut(&self, plan: CutPlan) -> Result<(Self, OpenReport), OpenError> {
        let inner = &self.inner;
        inner.is_replaced.set(true);
        match self.close().await {
            Ok(()) => {}
            Err(CloseError::Io(error)) => return Err(error.into()),
            Err(CloseError::Poisoned(fault)) => return Err(fault.error.duplicate().into()),
            Err(CloseError::Closed) => {
                return Err(OpenError::Locked { path: inner.view.place.dir.clone() });
            }
        }
        // Cached ranges of trimmed objects would overlap those of the new ones.
        if let (Change::Widen(..), Some(tier)) = (&plan.plan, inner.shared.tier()) {
            tier.cache.forget(inner.view.place.incarnation);
        }
        let dir = PartitionDir::new(inner.shared.clone(), Rc::clone(&inner.view.place));
        recover::change(&dir, &inner.config, plan.plan).await?;
        self.successor(None).await
    }

    /// True once [`Partition::cut`] has begun: a poll that fails with `Closed` belongs to the successor.
    pub fn is_replaced(&self) -> bool {
        self.inner.is_replaced.get()
    }

    /// The end of a log that stops at `offset`, which is above the start.
    async fn mark_at(&self, offset: u64) -> Result<Mark, LogError> {
        let begins_segment = self.inner.view.segments.borrow().holding(offset) == Some(offset);
        match self.batch_ending_at(offset).await {
            // The previous segment stays sealed.
            Ok(mark) if begins_segment => Ok(Mark { segment: offset, position: 0, ..mark }),
            Err(LogError::Damaged { .. }) if begins_segment => Ok(empty_at(offset, 0)),
            found => found,
        }
    }

    /// The end of the last sound batch below `offset` in the file that should hold `offset - 1`.
    async fn sound_below(&self, offset: u64) -> Result<Option<Mark>, LogError> {
        let inner = &self.inner;
        let Some(segment) = inner.view.segments.borrow().holding(offset - 1) else {
            return Ok(None);
        };
        let extent = inner.files.extent_of(segment);
        let audit = async || {
            inner.files.audit(IoClass::Repair, extent.clone(), inner.files.unpaced()).await
        };
        let audit = Audit::confirmed(segment..offset, audit).await?;
        let audit = audit.ok_or_else(|| inner.files.unstable(segment))?;
        let Some(run) = audit.runs.iter().rfind(|run| run.offsets.start < offset) else {
            let path = inner.view.log_path(segment);
            return match inner.shared.open(&path, Open::default()).await {
                Err(error) if error.is_not_found() => Ok(None),
                opened => Ok(opened.map(|_| Some(empty_at(segment, 0)))?),
            };
        };
        let from = IndexEntry {
            base_offset: run.offsets.start,
            base_timestamp: 0,
            position: run.positions.start,
        };
        let found = self.walk_to(segment, from, offset.min(run.offsets.end)).await?;
        Ok(Some(found.ok_or_else(|| inner.files.unstable(segment))?))
    }

    async fn batch_ending_at(&self, offset: u64) -> Result<Mark, LogError> {
        let inner = &self.inner;
        let segment = inner.view.segments.borrow().holding(offset - 1);
        let segment = segment.ok_or(LogError::Damaged { offset })?;
        let is_active = segment == inner.view.segments.borrow().active();
        let entry = if is_active {
            inner.view.index.borrow().at_offset(offset - 1)
        } else {
            inner.files.stored_index(segment).await.and_then(|index| index.at_offset(offset - 1))
        };
        let origin = IndexEntry { base_offset: segment, base_timestamp: 0, position: 0 };
        // If the index is wrong, the whole segment is walked.
        for from in entry.into_iter().chain([origin]) {
            if let Some(mark) = self.walk_to(segment, from, offset).await? {
                return Ok(mark);
            }
        }
        Err(LogError::Damaged { offset })
    }

    /// The end of the batch that ends at `offset`, if sound batches lead there.
    async fn walk_to(
        &self,
        segment: u64,
        from: IndexEntry,
        offset: u64,
    ) -> Result<Option<Mark>, LogError> {
        let inner = &self.inner;
        let file = match inner.shared.open(&inner.view.log_path(segment), Open::default()).await {
            Err(error) if error.is_not_found() => return Ok(None),
            opened => Rc::new(opened?),
        };
        let expect = expect_at(inner.view.place.partition_id, from.base_offset);
        let mut walker = Walker::new(file, from.position, u64::MAX, u64::MAX, expect, READ_BYTES);
        loop {
            let header = match walker.next().await {
                Ok(Some(batch)) => batch.header,
                Err(ReadFault::Io(error)) if !error.is_unreadable() => return Err(error.into()),
                Ok(None) | Err(_) => return Ok(None),
            };
            let (start, end) = (header.base_offset, header.end_offset().unwrap_or(u64::MAX));
            if end > offset {
                return Err(LogError::InsideBatch { offset, start, end });
            }
            if end == offset {
                let (position, last_timestamp) = (walker.position(), header.base_timestamp);
                return Ok(Some(Mark { segment, position, next_offset: offset, last_timestamp }));
            }
        }
    }
}
