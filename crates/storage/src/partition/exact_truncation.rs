//! Deletes a suffix of a log whose messages are visible, or restarts the log at a higher offset. Unlike
//! a replica's truncation, either takes effect at once: see `recover/plan/recorded_truncation.rs`.
//!
//! A batch that loses only some of its messages is not shortened in place, because a torn write would
//! destroy the others, and a backup may link to its segment. They become a new segment instead.

use corelog_format::names::KEPT_MESSAGES_FILE;
use corelog_format::{Mark, PendingTruncation, Truncation, UnverifiedBatch};
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::Partition;
use super::files::LogFiles;
use super::truncation::{BatchBefore, CutPlan, OFFSET_MAX};
use crate::batch::AppendResponder;
use crate::condition::Condition;
use crate::dir::manifest::empty_segment_mark;
use crate::dir::{FileContent, read_range_double_checked};
use crate::error::{AppendError, LogError};
use crate::recover::plan::closed_log_change::ClosedLogChange;
use crate::recover::plan::recorded_truncation::RecordedTruncation;

/// A change of a log's end that deletes visible messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewEnd {
    /// Deletes exactly the messages from this offset on.
    Truncate(u64),
    /// Deletes all messages. The log continues at this offset, which is not below its end.
    Restart(u64),
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Like [`Partition::plan_cut`], for a log that has no other copy. After an error or a crash in
    /// [`Partition::cut`], the log is either unchanged or has its new end. Returns `None` if there
    /// is nothing to change.
    ///
    /// # Errors
    /// See [`LogError`].
    pub async fn plan_new_end(&self, new_end: NewEnd) -> Result<Option<CutPlan>, LogError> {
        let inner = &self.inner;
        let has_repair_source = inner.repairer.get().is_some_and(|it| it.source.borrow().is_some());
        let has_bucket = inner.view.remote.is_some() || inner.files.had_bucket;
        if inner.shared.has_replicas() || has_bucket || has_repair_source {
            return Err(LogError::HasCopies);
        }
        // The consumer offsets may still have to be lowered for an earlier truncation.
        if inner.view.status.has_condition(Condition::OffsetsUnread) {
            return Err(AppendError::OutOfService(Condition::OffsetsUnread).into());
        }
        let (files_in_place, _suspension) = self.quiesce().await?;
        let start = self.visible_watermarks().start();
        let end = self.watermarks().appended();
        let timestamp = inner.appender.borrow().highest_used_timestamp();
        let (mark, pending, keeps_messages) = match new_end {
            NewEnd::Truncate(offset) if offset < start || offset > end => {
                return Err(LogError::NotStored { offset, start, end });
            }
            NewEnd::Restart(offset) if offset < end || offset > OFFSET_MAX => {
                return Err(LogError::RestartOutOfRange { offset, end });
            }
            NewEnd::Truncate(offset) if offset == end => return Ok(None),
            NewEnd::Truncate(offset) if offset > start => {
                let (mark, pending) = boxed(inner.files.prepare_end_at(offset)).await?;
                (mark, pending, true)
            }
            NewEnd::Truncate(offset) | NewEnd::Restart(offset) => {
                (empty_segment_mark(offset, timestamp), PendingTruncation::AtBatchEnd, false)
            }
        };
        let record = Truncation { timestamp, pending: Some(pending) };
        let truncation = RecordedTruncation { end: mark, keeps_messages, record };
        let plan = ClosedLogChange::RecordTruncation(truncation);
        Ok(Some(CutPlan { plan, files_in_place, _suspension }))
    }
}

impl<P: Platform> LogFiles<P> {
    /// Returns the end of the log without the messages from `offset` on. If that is inside a batch,
    /// it stores the batch's other messages durably in [`KEPT_MESSAGES_FILE`].
    async fn prepare_end_at(&self, offset: u64) -> Result<(Mark, PendingTruncation), LogError> {
        let damaged = || LogError::Damaged { offset };
        let last = self.find_batch_before(offset, None).await?;
        let batch_end = last.as_ref().map(|it| it.end).filter(|it| it.next_offset == offset);
        if let Some(end) = self.end_after_truncation(offset, batch_end) {
            return Ok((end, PendingTruncation::AtBatchEnd));
        }
        let BatchBefore { file, header, end } = last.ok_or_else(damaged)?;
        let position = end.position - header.batch_length;
        let bytes = read_range_double_checked(&*file, position..end.position).await?;
        let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify_stored).ok();
        let kept_count = (offset - header.base_offset) as u32;
        let slice = batch.and_then(|it| it.slice(0..kept_count)).ok_or_else(damaged)?;
        let kept = [&slice.header, &bytes[slice.frames]].concat();
        boxed(self.dir.write(KEPT_MESSAGES_FILE, FileContent::Bytes(&kept))).await?;
        self.dir.sync().await?;
        let end = Mark {
            segment: header.base_offset,
            position: kept.len() as u64,
            next_offset: offset,
            ..end
        };
        Ok((end, PendingTruncation::InsideBatch(position)))
    }
}
