//! Deletes the segments that are wholly below the visible start. If the log has no visible message,
//! that includes the active segment, which is rolled first.
//!
//! If the disk is too full for the roll's new file, the active file is emptied first. The manifest
//! then already names the next segment, and after a crash recovery removes the old file and creates it.
//! A partition that a full disk has left read-only cannot roll, so it leaves that step to its reopen.
//!
//! A retention pass ignores these segments, and an idle log does not roll. So whatever prevents the
//! deletion, such as a backup, an I/O error or a refused permit, it is retried for as long as such a
//! segment exists. The attempts begin whenever one can appear: at startup, when the visible start
//! rises, after a roll, and after an upload round, which may have read the bucket's manifest.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::Mark;
use corelog_io::task::boxed;
use corelog_io::{Clock, File, IoError, Platform, Spawn};

use super::trim::start_offset_after_trim;
use super::{Inner, Partition};
use crate::batch::AppendResponder;
use crate::dir::manifest::{ManifestBounds, empty_segment_mark};
use crate::error::TrimError;
use crate::recover::OpenReport;
use crate::tier::deletion_permit::DeletionReason;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A failed roll is retried less often, because it delays appends and is reported each time.
const ROLL_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The state of the deletion of a partition's hidden segments.
#[derive(Default)]
pub(super) struct HiddenSegmentDeletion {
    is_retry_scheduled: Cell<bool>,
    /// The last segment whose roll was requested because the log had no visible message. That roll
    /// stays due while later batches are only in the journal.
    segment_to_roll: Cell<Option<u64>>,
}

/// The segments that a background attempt may delete.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The first attempt does not roll. It may follow a roll that has just failed, and on a full disk
    /// it frees the space that a roll needs.
    Sealed,
    SealedAndActive,
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Deletes the hidden segments for the caller that has stored the visible start. Those that cannot
    /// be deleted now are left to the background.
    pub(super) async fn delete_hidden_segments(&self) -> Result<(), TrimError> {
        // The sealed segments go first, because a roll needs space.
        let mut result = self.trim_to_visible_start().await;
        if self.inner.files.is_trimmable_despite_fault.get() {
            let end = self.inner.appender.borrow().durable_end();
            // After an error the reopen completes the deletion.
            if result.is_ok() && end.position > 0 {
                let _ = boxed(self.inner.empty_active_file_if_hidden(end)).await;
            }
        } else if result.is_ok() && self.roll_if_all_hidden().await {
            result = self.trim_to_visible_start().await;
        }
        self.delete_hidden_segments_in_background();
        result
    }

    /// Lets a partition that has just been opened read-only be trimmed, if the disk is merely full: its
    /// segments are intact and durable, and the stored mark is in the last one.
    pub(super) fn allow_trims_if_only_space_is_lacking(&self, report: &OpenReport) {
        let inner = &self.inner;
        let last_segment = inner.appender.borrow().durable_end().segment;
        inner.files.is_trimmable_despite_fault.set(
            self.fault().is_some_and(|fault| fault.error.is_full())
                && report.damage.is_empty()
                && !inner.is_durable_end_unknown.get()
                && inner.files.checkpoints.stored_mark().segment == last_segment
                && inner.tiering.is_none()
                && !inner.shared.has_replicas(),
        );
    }

    /// Fails only if files could not be removed, which no later trim retries.
    async fn trim_to_visible_start(&self) -> Result<(), TrimError> {
        match boxed(self.trim(self.inner.view.visible_start.get())).await {
            Err(TrimError::Remove { error, .. }) => {
                Err(TrimError::Remove { start: self.visible_watermarks().start(), error })
            }
            _ => Ok(()),
        }
    }

    /// Seals the active segment if the log has no visible message, or had none when an earlier roll
    /// of that segment failed. Returns whether it tried.
    async fn roll_if_all_hidden(&self) -> bool {
        let inner = &self.inner;
        if self.is_all_hidden() && inner.appender.borrow().undrained_bytes() > 0 {
            inner.spawn_drain();
            inner.wait_briefly_while(|| inner.journal_link().is_draining()).await;
        }
        let is_due = || self.is_all_hidden() || self.is_requested_roll_outstanding();
        // A request to roll is ignored while the previous roll is in flight.
        inner.wait_briefly_while(|| is_due() && inner.appender.borrow().is_rolling()).await;
        if !is_due() {
            return false;
        }
        let active = inner.appender.borrow().appended_end().segment;
        inner.hidden_segment_deletion.segment_to_roll.set(Some(active));
        inner.roll_early().await;
        true
    }

    fn is_all_hidden(&self) -> bool {
        self.inner.view.visible_start.get() >= self.watermarks().appended()
    }

    fn is_requested_roll_outstanding(&self) -> bool {
        let end = self.inner.appender.borrow().appended_end();
        self.inner.hidden_segment_deletion.segment_to_roll.get() == Some(end.segment)
            && end.position > 0
            && end.next_offset <= self.inner.view.visible_start.get()
    }

    /// Whether the active segment must be rolled so that it can be deleted. That is never done for a
    /// start that is kept elsewhere, which may be beyond the end of the log.
    fn is_active_segment_hidden(&self) -> bool {
        let inner = &self.inner;
        let has_batches =
            inner.appender.borrow().appended_end().segment < self.watermarks().appended();
        !inner.shared.has_replicas()
            && !self.has_unstored_start()
            && ((has_batches && self.is_all_hidden()) || self.is_requested_roll_outstanding())
    }

    fn has_unstored_start(&self) -> bool {
        self.inner.view.unstored_start.get() > 0
    }

    fn has_hidden_segments_to_delete(&self) -> bool {
        let start = self.inner.view.visible_start.get();
        start > 0
            && self.inner.files.is_maintenance_allowed()
            && (start_offset_after_trim(&self.inner, start).is_some()
                || self.is_active_segment_hidden())
    }

    /// Deletes the hidden segments, if there are any, and retries until none is left or the partition
    /// is closed or poisoned.
    pub(super) fn delete_hidden_segments_in_background(&self) {
        self.spawn_deletion_attempt(Scope::Sealed);
    }

    fn spawn_deletion_attempt(&self, scope: Scope) {
        if !self.has_hidden_segments_to_delete() {
            return;
        }
        let partition = self.clone();
        self.inner.spawn(async move {
            let delay = boxed(partition.attempt_deletion(scope)).await;
            if partition.has_hidden_segments_to_delete() {
                partition.schedule_deletion_retry(delay);
            }
        });
    }

    /// Deletes what is allowed now. Returns how long a retry must wait.
    async fn attempt_deletion(&self, scope: Scope) -> Duration {
        // No caller is requesting the deletion below a stored start, so it follows the rules of
        // retention.
        let reason = match self.has_unstored_start() {
            true => self.inner.requested_trim_reason(),
            false => DeletionReason::Retention { keeps_unconsumed: false },
        };
        if self.inner.files.deletion_permit(reason).is_err() {
            return RETRY_DELAY;
        }
        let has_tried_roll = scope == Scope::SealedAndActive
            && self.is_active_segment_hidden()
            && self.roll_if_all_hidden().await;
        // After an error the segments are still hidden, or are files that the next recovery removes.
        let _ = self.begin_trim(self.inner.view.visible_start.get(), reason).await;
        if has_tried_roll { ROLL_RETRY_DELAY } else { RETRY_DELAY }
    }

    /// Schedules another attempt unless one is scheduled, without keeping the partition alive.
    fn schedule_deletion_retry(&self, delay: Duration) {
        if self.inner.hidden_segment_deletion.is_retry_scheduled.replace(true) {
            return;
        }
        let platform = self.inner.shared.platform();
        let sleep = platform.clock().sleep(delay);
        let weak = Rc::downgrade(&self.inner);
        platform.spawn().spawn(async move {
            sleep.await;
            let Some(inner) = weak.upgrade() else { return };
            inner.hidden_segment_deletion.is_retry_scheduled.set(false);
            Partition { inner }.spawn_deletion_attempt(Scope::SealedAndActive);
        });
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Frees the space of the active segment, which ends at `end`, if a stored trim has deleted
    /// all of its messages. After `true` or an error, nothing more may be stored in that segment.
    pub(super) async fn empty_active_file_if_hidden(&self, end: Mark) -> Result<bool, IoError> {
        let Some(mut lock) = self.files.checkpoints.lock_manifest().await else { return Ok(false) };
        let bounds = lock.manifest.bounds();
        let file = self.active_file();
        let is_due = bounds.visible_start_offset >= end.next_offset
            && !self.shared.has_replicas()
            && self.files.deletion_permit(self.requested_trim_reason()).is_ok()
            && !self.files.is_pinned_by_snapshot();
        let Some(file) = file.filter(|_| is_due) else { return Ok(false) };
        if file.is_linked().await.unwrap_or(true) {
            return Ok(false);
        }
        let durable_mark = empty_segment_mark(end.next_offset, end.last_timestamp);
        let bounds = ManifestBounds { durable_mark, ..bounds }.with_start_offset(end.next_offset);
        if self.files.commit_bounds(&mut lock.manifest, bounds).await.is_err() {
            return Ok(false);
        }
        file.set_len(0).await?;
        file.sync().await.map(|()| true)
    }
}
