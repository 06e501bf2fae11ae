//! The visible start: the offset below which messages are deleted, although a segment may still hold
//! them. Other systems call raising it "delete records".
//!
//! | Step | State after a crash |
//! | --- | --- |
//! | The messages below the offset become durable | The log is unchanged |
//! | The offset is stored in the manifest, in place, so that a full disk does not prevent it | The messages are hidden |
//! | Polls begin at the offset | The same |
//! | The segments wholly below it are deleted, by `hidden_segments` | The next startup deletes the rest |
//!
//! A stored start never exceeds the end of the log, so it cannot hide a later message. If recovery
//! finds a shorter log, it lowers the start before the partition accepts an append.

use std::rc::Rc;

use corelog_io::task::boxed;
use corelog_io::{IoError, Platform};

use super::files::LogFiles;
use super::trim::permit_unless_postponed;
use super::{Inner, Partition, Trimmed};
use crate::batch::{Ack, AppendResponder};
use crate::canary::{self, Canary};
use crate::condition::Operation;
use crate::dir::manifest::ManifestBounds;
use crate::error::{AppendError, TrimError};
use crate::resources::MetadataWork;
use crate::semaphore::SemaphorePermit;
use crate::signal::Promise;
use crate::tier::deletion_permit::DeletionReason;
use crate::watermarks::Watermarks;

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Deletes exactly the messages below `offset`, whether or not consumers have read them. When the
    /// future completes, no later poll returns one of them, also after a power loss. Segments that
    /// hold no other message are removed before that, or after a running backup.
    ///
    /// The deletion follows the appends that were made before this call. Dropping the future does not
    /// cancel it.
    ///
    /// # Errors
    /// [`TrimError::BeyondEnd`], and the errors of [`Partition::trim`] except `BackupRunning`. After
    /// [`TrimError::Remove`] the messages are deleted.
    pub fn delete_before(
        &self,
        offset: u64,
    ) -> impl Future<Output = Result<Trimmed, TrimError>> + use<P, A> {
        let flushed = (offset > self.watermarks().durable()).then(|| self.flush(Ack::Durable));
        let (promise, done) = Promise::new();
        let partition = self.clone();
        let running = self.inner.running_trims.begin_task();
        let unstored = self.inner.unstored_trims.begin_task();
        self.inner.spawn(async move {
            let flushed = match flushed {
                Some(flushed) => flushed.await,
                None => Ok(()),
            };
            promise.resolve(match flushed {
                Ok(()) => {
                    let trimmed = boxed(partition.store_start_and_free_space(offset, unstored));
                    partition.inner.shared.run_metadata_work(MetadataWork::ExactTrim, trimmed).await
                }
                Err(AppendError::Poisoned(fault)) => Err(TrimError::Poisoned(fault)),
                Err(error) => Err(error
                    .io_error()
                    .map_or(TrimError::Closed, |error| TrimError::Manifest(error.duplicate()))),
            });
            drop(running);
        });
        async move { done.await.unwrap_or(Err(TrimError::Closed)) }
    }

    /// Whether a [`Partition::delete_before`] has yet to hide its messages or to fail.
    pub fn has_unstored_trims(&self) -> bool {
        !self.inner.unstored_trims.is_idle()
    }

    /// Completes when [`Partition::has_unstored_trims`] is false. The caller must start no further
    /// trim meanwhile.
    pub async fn finish_storing_trims(&self) {
        self.inner.unstored_trims.wait_until_idle().await;
    }

    async fn store_start_and_free_space(
        &self,
        offset: u64,
        unstored: SemaphorePermit,
    ) -> Result<Trimmed, TrimError> {
        let inner = &self.inner;
        let dropped_segments = || inner.view.counters.partition_snapshot().dropped_segments;
        let dropped_before = dropped_segments();
        self.store_visible_start(offset).await?;
        drop(unstored);
        inner.tiering.iter().for_each(|tiering| tiering.schedule_due_jobs());
        self.delete_hidden_segments().await?;
        inner.measure_hidden_prefix().await;
        let segments = (dropped_segments() - dropped_before) as usize;
        Ok(Trimmed { start: self.visible_watermarks().start(), segments })
    }

    async fn store_visible_start(&self, offset: u64) -> Result<(), TrimError> {
        let inner = &self.inner;
        let reason = self.inner.requested_trim_reason();
        if let DeletionReason::TrimRequested { .. } = reason {
            inner.view.status.wait_until_allowed_or_refused(Operation::Trim).await;
        }
        let mut manifest_lock = inner.files.checkpoints.lock_manifest().await;
        let _permit = permit_unless_postponed(inner, reason)?.ok_or(TrimError::NotCurrent)?;
        let manifest = &mut manifest_lock.as_mut().ok_or(TrimError::Closed)?.manifest;
        let bounds = manifest.bounds();
        // An inferred start does not hide what the bucket holds below it.
        let start = if bounds.may_have_inferred_start() { 0 } else { self.watermarks().start() };
        if offset <= start.max(bounds.visible_start_offset) {
            return Ok(());
        }
        let end = self.watermarks().durable().min(inner.view.visible_end_limit.get());
        if offset > end {
            return Err(TrimError::BeyondEnd { offset, end });
        }
        // A recovery that cannot write takes the durable end from the mark, so it must not lag.
        let durable_end = inner.appender.borrow().durable_end();
        let durable_mark = inner.files.checkpoints.mark_to_commit(bounds.durable_mark, durable_end);
        let bounds = ManifestBounds { visible_start_offset: offset, durable_mark, ..bounds };
        if !canary::is_active(Canary::UnstoredStart) {
            inner.files.commit_bounds(manifest, bounds).await.map_err(TrimError::Manifest)?;
        }
        inner.files.raise_visible_start(offset);
        Ok(())
    }

    /// Hides the messages below `start` from polls, and deletes the segments wholly below it in the
    /// background, after any backup. A value below an earlier one has no effect. Unlike
    /// [`Partition::delete_before`], this does not store `start`, which may be beyond the end.
    pub fn set_start(&self, start: u64) {
        let previous = self.inner.view.visible_start.get();
        self.inner.view.unstored_start.update(|it| it.max(start));
        self.inner.files.raise_visible_start(start);
        // Report a consumer that loses unread messages only if retention ignores consumers.
        // Otherwise the cluster never deletes unread messages, and a consumer seems to be behind
        // `start` only because its latest offset has not reached this replica yet.
        if self.inner.policy.get().ignore_consumers {
            self.report_unread_messages_deleted(previous.max(self.watermarks().start())..start);
        }
        self.delete_hidden_segments_in_background();
    }

    /// Returns the watermarks as consumers see them: their start is the first message that is not
    /// deleted, where polls begin.
    pub fn visible_watermarks(&self) -> Watermarks {
        let mut marks = self.watermarks();
        let end = match self.inner.shared.has_replicas() {
            // A replica's start may not be stored.
            true => marks.durable(),
            false => self.readable_end().clamp(marks.durable(), marks.written()),
        };
        let start = self.inner.view.visible_start.get().clamp(marks.start(), end);
        // A recovery that cannot write serves batches that it does not know to be durable. A power
        // loss cannot affect those among them that are deleted.
        marks.raise(Ack::Durable, start);
        marks.set_start(start);
        marks
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Lowers the visible start to `end`, the end of the recovered log. That must be durable before
    /// any append, or the old start would hide new messages after the next restart.
    pub(super) async fn limit_visible_start(self: &Rc<Self>, end: u64) -> Result<(), IoError> {
        if self.view.visible_start.get() <= end {
            return Ok(());
        }
        self.view.visible_start.set(end);
        let manifest_lock = self.files.checkpoints.lock_manifest().await;
        let is_writable =
            self.appender.borrow().fault().is_none() && !canary::is_active(Canary::StaleStart);
        let Some(mut lock) = manifest_lock.filter(|_| is_writable) else { return Ok(()) };
        let bounds = ManifestBounds { visible_start_offset: end, ..lock.manifest.bounds() };
        self.files.commit_bounds(&mut lock.manifest, bounds).await
    }
}

impl<P: Platform> LogFiles<P> {
    /// Hides the messages below `start`. Returns whether that changed the visible start.
    pub(super) fn raise_visible_start(&self, start: u64) -> bool {
        self.visible_start.replace(start.max(self.visible_start.get())) < start
    }

    /// The visible start to record in the bucket's manifest. A cluster keeps it in its own log instead,
    /// so that nodes of an earlier release can still read the manifest.
    pub(super) fn visible_start_for_bucket(&self) -> u64 {
        let is_omitted = self.shared.has_replicas() || canary::is_active(Canary::UnpublishedStart);
        if is_omitted { 0 } else { self.visible_start.get() }
    }
}
