//! Truncates or resets a log, or widens its offset range. The partition is closed, its files are
//! changed, and it is opened again.
//!
//! Opening again discards every cache, hint and index that could describe the removed batches.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::{BatchHeader, IndexEntry, Mark};
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::Partition;
use super::files::LogFiles;
use super::removal_detection::FilesInPlace;
use crate::batch::{Ack, AppendResponder};
use crate::condition::Condition;
use crate::dir::PartitionDir;
use crate::dir::manifest::empty_segment_mark;
use crate::error::{AppendError, LogError, OpenError};
use crate::recover::plan::closed_log_change::ClosedLogChange;
use crate::recover::{self, OpenReport};
use crate::resources::FileOf;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::offsets_of;

/// The highest offset that a bucket's manifest can hold.
pub(super) const OFFSET_MAX: u64 = u64::MAX / 2;

/// A truncation or a reset of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Removes the batches from this offset on.
    Truncate(u64),
    /// Removes every batch; the log continues at this offset.
    Reset(u64),
}

/// A validated change of a log, which [`Partition::cut`] carries out.
#[derive(Debug)]
pub struct CutPlan {
    pub(super) plan: ClosedLogChange,
    pub(super) files_in_place: FilesInPlace,
    pub(super) _suspension: Suspension,
}

/// Keeps repairs from replacing a file, and retention from deleting one, while a plan exists.
type Suspension = [Arc<()>; 2];

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Waits for earlier appends and trims to finish, then validates the truncation or reset `cut`
    /// without changing anything. Make no other call that changes the partition between this and
    /// [`Partition::cut`].
    ///
    /// # Errors
    /// See [`LogError`].
    pub async fn plan_cut(&self, cut: Cut) -> Result<CutPlan, LogError> {
        let (files_in_place, _suspension) = self.quiesce().await?;
        let (Cut::Truncate(offset) | Cut::Reset(offset)) = cut;
        let last = self.inner.appender.borrow().appended_end();
        let start = self.watermarks().start();
        let end = last.next_offset;
        let visible = self.inner.view.visible_end_limit.get().clamp(start, end);
        // Evicted batches were visible when they were uploaded, and must not be truncated. The
        // visible end is not stored, so after a restart it may be below them.
        let visible = visible.max(self.inner.files.local_start_offset());
        let skips_ahead = self.inner.shared.has_replicas() && offset > end;
        let plan = match cut {
            _ if offset < visible => return Err(LogError::Visible { offset, visible }),
            // A tiered log cannot be reset, except on a replica to an offset beyond its end. That
            // only raises the start offset, like a trim, which the bucket manifest can record.
            Cut::Reset(_) if self.inner.view.remote.is_some() && !skips_ahead => {
                return Err(LogError::Tiered);
            }
            Cut::Reset(_) => ClosedLogChange::ResetToOffset(offset),
            Cut::Truncate(_) if offset == end => ClosedLogChange::Truncate(last),
            Cut::Truncate(_) if offset == start => {
                ClosedLogChange::Truncate(empty_segment_mark(start, 0))
            }
            Cut::Truncate(_) if offset < end => {
                boxed(self.inner.files.plan_truncation(offset)).await?
            }
            Cut::Truncate(_) => return Err(LogError::OutOfRange { offset, start, end }),
        };
        Ok(CutPlan { plan, files_in_place, _suspension })
    }

    /// Like [`Partition::plan_cut`], but plans to lower a replica's start to `offsets.start` and
    /// raise its end to `offsets.end`. The added offsets count as damaged until they are repaired.
    /// Returns `None` if the log already covers `offsets`.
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
        self.inner.running_trims.wait_until_idle().await;
        let is_guessed =
            self.inner.tiering.as_ref().is_some_and(|t| t.state().is_start_offset_unknown);
        let start = if is_guessed {
            self.inner.files.local_start_offset()
        } else {
            self.watermarks().start()
        };
        if start <= offsets.start && offsets.end <= self.watermarks().appended() {
            return Ok(None);
        }
        let (files_in_place, _suspension) = self.quiesce().await?;
        let plan = ClosedLogChange::ExtendToCoverOffsets(
            self.inner.appender.borrow().appended_end(),
            offsets,
        );
        Ok(Some(CutPlan { plan, files_in_place, _suspension }))
    }

    /// Waits until the segment files hold every batch and no longer change. They stay so while
    /// the result is held.
    pub(super) async fn quiesce(&self) -> Result<(FilesInPlace, Suspension), LogError> {
        self.flush(Ack::Written).await?;
        if self.inner.journal_link.is_some() {
            super::drain::drain(&self.inner).await?;
        }
        let retention_guard = Arc::clone(&self.inner.retention_blocker.suspension);
        self.inner.running_trims.wait_until_idle().await;
        let guards = [retention_guard, self.inner.repairer().suspend().await];
        let in_place = self.inner.prove_files_in_place().await;
        let in_place = in_place.map_err(|_| AppendError::OutOfService(Condition::FilesRemoved))?;
        let may_change = self.inner.files.snapshot_pin.borrow().are_all_revocable();
        may_change.then_some((in_place, guards)).ok_or(LogError::BackupRunning)
    }

    /// Closes this partition, carries out `plan` durably and returns the partition that replaces it.
    /// Not cancel-safe.
    ///
    /// # Errors
    /// The partition stays closed. After an error or a crash, opening it finds the new log or a prefix
    /// of the old one; a truncation never loses what it was to keep.
    pub async fn cut(&self, plan: CutPlan) -> Result<(Self, OpenReport), OpenError> {
        let inner = &self.inner;
        inner.is_replaced_by_new_instance.set(true);
        inner.files.snapshot_pin.borrow_mut().revoke_all();
        self.close_to_modify_files().await?;
        // Lowering the start offset lets deleted offsets be uploaded again. Clear the read cache,
        // so that its data from the deleted objects does not overlap with the new objects.
        if let (ClosedLogChange::ExtendToCoverOffsets(..), Some(tier)) =
            (&plan.plan, inner.shared.tier())
        {
            tier.cache.invalidate_partition(inner.view.location.incarnation);
        }
        let dir = PartitionDir::new(inner.shared.clone(), inner.view.location.clone());
        recover::apply_change(&dir, &inner.config, plan.plan).await?;
        boxed(self.open_new_instance(plan.files_in_place, None)).await
    }

    /// Whether [`Partition::cut`] has begun. If so, a poll that fails with `Closed` should be
    /// retried on the partition that replaces this one.
    pub fn is_replaced(&self) -> bool {
        self.inner.is_replaced_by_new_instance.get()
    }
}

impl<P: Platform> LogFiles<P> {
    /// Plans the truncation of the log at `offset`, which must be above the log's start.
    pub(super) async fn plan_truncation(&self, offset: u64) -> Result<ClosedLogChange, LogError> {
        let last = self.find_batch_before(offset, None).await?;
        let end = last.map(|it| it.exact_end(offset)).transpose()?;
        Ok(match self.end_after_truncation(offset, end) {
            Some(mark) => ClosedLogChange::Truncate(mark),
            None => ClosedLogChange::TruncateDamaged {
                intact_end: boxed(self.end_of_last_intact_batch_below(offset)).await?,
                new_segment_offset: offset,
            },
        })
    }

    /// The end of the last intact batch below `offset`, in the segment that should hold
    /// `offset - 1`.
    async fn end_of_last_intact_batch_below(&self, offset: u64) -> Result<Option<Mark>, LogError> {
        let Some(segment) = self.segments.borrow().segment_containing(offset - 1) else {
            return Ok(None);
        };
        let audit =
            boxed(self.audit_and_confirm_damage(IoClass::Repair, self.segment_extent(segment)))
                .await?;
        let Some(run) = audit.runs.iter().rfind(|run| run.offsets.start < offset) else {
            return Ok(boxed(self.open_segment_file(segment))
                .await?
                .map(|_| empty_segment_mark(segment, 0)));
        };
        let base_offset = run.offsets.start;
        let position = run.positions.start;
        let from = IndexEntry { base_offset, base_timestamp: 0, position };
        let end = offset.min(run.offsets.end);
        let last = self.find_batch_before(end, Some(from)).await?;
        last.ok_or_else(|| self.inconsistent_reads_error(segment))?.exact_end(end).map(Some)
    }

    /// The log's end after a truncation at `offset`, given the end of the batch before it. If `offset`
    /// begins a segment, the previous one stays sealed, and may be damaged.
    pub(super) fn end_after_truncation(
        &self,
        offset: u64,
        batch_end: Option<Mark>,
    ) -> Option<Mark> {
        match self.segments.borrow().segment_containing(offset) == Some(offset) {
            true => Some(empty_segment_mark(offset, batch_end.map_or(0, |it| it.last_timestamp))),
            false => batch_end,
        }
    }

    /// Finds the batch that holds `offset - 1`, by a scan from `from` or else from the index. Returns
    /// `None` if damage keeps the scan from reaching it.
    pub(super) async fn find_batch_before(
        &self,
        offset: u64,
        from: Option<IndexEntry>,
    ) -> Result<Option<BatchBefore<P>>, LogError> {
        let Some(segment) = self.segments.borrow().segment_containing(offset - 1) else {
            return Ok(None);
        };
        let hint = match from {
            Some(_) => from,
            None => self.index_entry_at_or_below(segment, offset - 1).await,
        };
        let Some(file) = boxed(self.open_segment_file(segment)).await? else { return Ok(None) };
        let last = self.find_last_batch_in_file(&file, segment..offset, hint).await?;
        Ok(last.map(|last| {
            let end = Mark {
                segment,
                position: last.end_position,
                next_offset: offsets_of(&last.batch).end,
                last_timestamp: last.batch.base_timestamp,
            };
            BatchBefore { file: file.file, header: last.batch, end }
        }))
    }
}

/// The batch that holds the message before an offset.
pub(super) struct BatchBefore<P: Platform> {
    pub(super) file: Rc<FileOf<P>>,
    pub(super) header: BatchHeader,
    pub(super) end: Mark,
}

impl<P: Platform> BatchBefore<P> {
    /// The end of the batch, which must not hold `offset` too.
    fn exact_end(&self, offset: u64) -> Result<Mark, LogError> {
        match offsets_of(&self.header) {
            Range { start, end } if end > offset => {
                Err(LogError::InsideBatch { offset, start, end })
            }
            _ => Ok(Mark { next_offset: offset, ..self.end }),
        }
    }
}
