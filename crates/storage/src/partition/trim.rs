//! Prefix truncation: deletes the sealed segments that are entirely below an offset. `visible_start`
//! builds on it to delete messages exactly.
//!
//! | Step | State after a crash |
//! | --- | --- |
//! | The first retained offset is stored durably in the manifest | Files below it remain; recovery removes them and never serves them |
//! | `start` advances; polls, hints and handles release the data below it | The same |
//! | Index and log files are removed, oldest first | Some of the files remain |
//! | The directory is synced | No files remain, though any may after a power cut before the sync |
//!
//! So the log never starts before a start that was reported, and never has a hole. Appends continue
//! throughout. A poll that has a file open continues to read it, and a poll that was about to open
//! a deleted file restarts at the new start.
//!
//! A trim holds the manifest lock. So no index file is written concurrently, trims run one at a
//! time, and a close waits until the last file is removed. A close must wait because the reopened
//! partition may reuse the file names.

use std::rc::Rc;

use corelog_io::task::boxed;
use corelog_io::{IoError, IoOp, Platform};

use super::{Inner, Partition};
use crate::batch::AppendResponder;
use crate::canary::{self, Canary};
use crate::condition::Operation;
use crate::consumers::StoresOffsets;
use crate::dir::manifest::ManifestBounds;
use crate::error::{AppendError, TrimError};
use crate::notice::Notice;
use crate::resources::MetadataWork;
use crate::signal::Promise;
use crate::tier::deletion_permit::{DeletionDenial, DeletionPermit, DeletionReason};

/// The result of deleting a log's oldest segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trimmed {
    /// The new first retained offset.
    pub start: u64,
    /// The number of segments that were deleted.
    pub segments: usize,
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Deletes the oldest sealed segments whose messages are all below `up_to`. The active segment
    /// is never deleted. When the future completes, the new start is durable and the files are
    /// removed.
    ///
    /// Offsets do not change. A poll from an offset below the new start begins at the new start. If
    /// another trim is in progress, this one runs after it. Dropping the future does not cancel the
    /// trim.
    ///
    /// # Errors
    /// After [`TrimError::Manifest`] nothing was removed, and the partition remains usable. After
    /// [`TrimError::Remove`] the start has advanced, and the next recovery removes the remaining
    /// files.
    pub fn trim(&self, up_to: u64) -> impl Future<Output = Result<Trimmed, TrimError>> + use<P, A> {
        self.begin_trim(up_to, self.inner.requested_trim_reason())
    }

    /// Starts a trim, which deletes only if it gets a permit for `reason`.
    pub(super) fn begin_trim(
        &self,
        up_to: u64,
        reason: DeletionReason,
    ) -> impl Future<Output = Result<Trimmed, TrimError>> + use<P, A> {
        let (promise, done) = Promise::new();
        let inner = Rc::clone(&self.inner);
        let running = inner.running_trims.begin_task();
        self.inner.spawn(async move {
            let trimmed = boxed(trim(&inner, up_to, reason));
            let trimmed = inner.shared.run_metadata_work(MetadataWork::SegmentDeletion, trimmed);
            promise.resolve(trimmed.await);
            drop(running);
        });
        async move { done.await.unwrap_or(Err(TrimError::Closed)) }
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    pub(super) fn requested_trim_reason(&self) -> DeletionReason {
        // A replica's start is decided by its cluster, so the trim is allowed whatever the state of
        // the replica's bucket.
        match self.shared.has_replicas() {
            true => DeletionReason::TrimAlreadyCommitted,
            false => DeletionReason::TrimRequested { keeps_unconsumed: false },
        }
    }
}

async fn trim<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
    up_to: u64,
    reason: DeletionReason,
) -> Result<Trimmed, TrimError> {
    if let DeletionReason::TrimRequested { .. } = reason {
        inner.view.status.wait_until_allowed_or_refused(Operation::Trim).await;
    }
    let spares_unread = reason.keeps_unconsumed() && !canary::is_active(Canary::IgnoredBarrier);
    let offsets = &inner.consumer_offsets;
    let first_needed = || offsets.first_needed_offset(inner.view.location.partition_id);
    if spares_unread && start_offset_after_trim(inner, up_to.min(first_needed())).is_some() {
        // The consumer offsets that allow this deletion must be durable first, or a crash could
        // move them back.
        inner.flush_offset_changes().await;
    }
    let mut manifest_lock = inner.files.checkpoints.lock_manifest().await;
    let permit = permit_unless_postponed(inner, reason)?;
    // A close waits for a trim that holds the manifest lock.
    let manifest = &mut manifest_lock.as_mut().ok_or(TrimError::Closed)?.manifest;
    // A consumer may have stored a lower offset while this task waited for the manifest lock.
    let up_to = match spares_unread {
        true => up_to.min(first_needed()).min(offsets.first_needed_offset_after_crash()),
        false => up_to,
    };
    let durable = inner.appender.borrow().durable_end();
    let start = inner.appender.borrow().start_offset();
    // Never delete a segment that is not fully durable, even if another segment follows it.
    let up_to = up_to.min(durable.segment).min(inner.view.visible_end_limit.get());
    let Some((first, permit)) = start_offset_after_trim(inner, up_to).zip(permit) else {
        return Ok(Trimmed { start, segments: 0 });
    };
    if inner.files.is_pinned_by_snapshot() {
        return Err(TrimError::BackupRunning);
    }
    if canary::is_active(Canary::EarlyUnlink) {
        let early: Vec<u64> =
            inner.view.segments.borrow().first_offsets().take_while(|s| *s < first).collect();
        let _ = inner.files.dir.remove_segments(&early).await;
    }
    let durable_mark =
        inner.files.checkpoints.mark_to_commit(manifest.bounds().durable_mark, durable);
    let bounds = ManifestBounds { durable_mark, ..manifest.bounds() }.with_start_offset(first);
    inner.files.commit_bounds(manifest, bounds).await.map_err(TrimError::Manifest)?;
    inner.update_appender(|appender| appender.on_trimmed(first));
    let before = inner.segment_count();
    let dropped = inner.files.stop_serving_segments_below(first);
    if let Some(remote) = &inner.view.remote {
        remote.manifest.borrow_mut().trim(first);
        remote.local_start_offset.set(manifest.bounds().local_start_offset);
    }
    let segments = before - inner.segment_count();
    inner.view.counters.add(|c| &c.dropped_segments, segments as u64);
    inner.shared.notify_observer(&Notice::Dropped { start: first, segments });
    inner.repairer.get().inspect(|repairer| repairer.forget_removed_segments());
    let removed = inner.files.remove_segment_files(&dropped, &permit).await;
    removed.map_err(|error| TrimError::Remove { start: first, error })?;
    Ok(Trimmed { start: first, segments })
}

/// Requests the permit for a trim. Returns `None` if the trim is postponed.
pub(super) fn permit_unless_postponed<P: Platform, A: AppendResponder>(
    inner: &Inner<P, A>,
    reason: DeletionReason,
) -> Result<Option<DeletionPermit>, TrimError> {
    match inner.files.deletion_permit(reason) {
        Ok(permit) => Ok(Some(permit)),
        Err(DeletionDenial::Postponed(_)) => Ok(None),
        Err(DeletionDenial::LocalDataMayBeOutdated) if inner.files.is_maintenance_allowed() => {
            Err(TrimError::NotCurrent)
        }
        Err(DeletionDenial::LocalDataMayBeOutdated) => Err(TrimError::Closed),
        Err(DeletionDenial::PartitionUnusable(why)) => Err(match inner.refusal_error(why) {
            AppendError::Poisoned(fault) => TrimError::Poisoned(fault),
            _ => TrimError::Manifest(IoError::other(IoOp::Open, &inner.view.location.dir, why)),
        }),
    }
}

/// Returns the log's start after deleting the segments entirely below `up_to`, or `None` if there
/// are no such segments.
pub(super) fn start_offset_after_trim<P: Platform, A: AppendResponder>(
    inner: &Inner<P, A>,
    up_to: u64,
) -> Option<u64> {
    let local = inner.view.segments.borrow();
    let Some(remote) = &inner.view.remote else {
        return Some(local.start_offset_after_trim(up_to))
            .filter(|first| *first != local.first_base_offset());
    };
    let first = if up_to < local.first_base_offset() {
        remote.start_offset_after_trim(up_to)
    } else {
        local.start_offset_after_trim(up_to)
    };
    (first > remote.manifest.borrow().start).then_some(first)
}
