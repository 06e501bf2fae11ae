//! Finishes the active segment: seals it when it is full, and truncates it to its exact length when
//! the partition closes.
//!
//! A roll has these steps:
//!
//! 1. All writes complete.
//! 2. The file is truncated to its exact length and synced, so that nothing in the next segment can
//!    become durable before all of this one.
//! 3. The next file is created and the directory is synced, so that a crash cannot lose the file
//!    after a durable acknowledgement.
//! 4. Appends resume.
//! 5. The index is stored. It is only a hint, so a failure does not poison the partition.
//! 6. The durable mark advances.
//!
//! A crash between any two steps leaves what recovery expects: a complete segment, perhaps followed
//! by an empty one.

use std::rc::Rc;
use std::time::Duration;

use corelog_format::Mark;
use corelog_io::task::boxed;
use corelog_io::{Clock, File, IoError, Platform};

use super::{Inner, Partition, Retention};
use crate::batch::AppendResponder;
use crate::condition::Condition;
use crate::consumers::StoresOffsets;
use crate::dir::CreateSegmentError;
use crate::error::{AppendError, CloseError};
use crate::notice::Notice;
use crate::resources::FileOf;
use crate::resources::open_files::ActiveSegmentHandle;
use crate::resources::scheduler::close_if_last_reference;
use crate::segment::index::SparseIndex;
use crate::segment::set::SealedInfo;

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Seals the active segment before it is full, unless it is empty. Waits up to a second for that.
    pub(super) async fn roll_early(self: &Rc<Self>) {
        self.update_appender_and_run_driver(|appender| appender.roll_segment_before_full());
        self.wait_briefly_while(|| self.appender.borrow().is_rolling()).await;
    }

    /// Waits for background work to end, but at most a second, because a disk may hang.
    pub(super) async fn wait_briefly_while(&self, is_running: impl Fn() -> bool) {
        for _ in (0..1000).take_while(|_| is_running()) {
            self.shared.platform().clock().sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Seals the active segment and starts the next one. Appends resume as soon as the new segment
/// exists. A close also waits until the index and the mark are stored.
pub(super) async fn roll_and_checkpoint<P: Platform, A: AppendResponder>(inner: &Rc<Inner<P, A>>) {
    let end = inner.appender.borrow().appended_end();
    if let Some(index) = boxed(seal_and_start_next(inner, end)).await {
        inner.run_driver();
        inner.checkpoint_after_seal(end.segment, &index).await;
        inner.tiering.iter().for_each(|tiering| tiering.schedule_due_jobs());
        Partition { inner: Rc::clone(inner) }.delete_hidden_segments_in_background();
        if inner.policy.get().sealed_bytes.is_some() {
            // The next seal waits for this retention pass. If it fails, the periodic pass retries
            // and reports the failure.
            let _ = Partition { inner: Rc::clone(inner) }.retain(Retention::default()).await;
        }
    }
    inner.update_appender_and_run_driver(|appender| appender.on_seal_task_ended());
}

/// Returns the index of the sealed segment, or `None` if the next segment could not be started.
async fn seal_and_start_next<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
    end: Mark,
) -> Option<Rc<SparseIndex>> {
    if let Err(error) = boxed(truncate_and_sync_active_file(inner, end)).await {
        inner.poison(error);
        return None;
    }
    inner.update_appender_and_run_driver(|appender| appender.on_sealed(end));
    let next = async || {
        inner.prove_files_in_place().await.map_err(CreateSegmentError::Retryable)?;
        boxed(inner.files.dir.create_segment(end.next_offset)).await
    };
    let created = match next().await {
        Err(CreateSegmentError::Retryable(error))
            if inner.shared.try_reclaim_descriptors(&error).await =>
        {
            next().await
        }
        created => created,
    };
    let created = match created {
        Err(CreateSegmentError::Retryable(error)) if error.is_full() => {
            match boxed(inner.empty_active_file_if_hidden(end)).await {
                // The manifest names the next segment now, so the log cannot stay in this one.
                Ok(true) => next().await.map_err(|error| match error {
                    CreateSegmentError::Retryable(error) => CreateSegmentError::Fatal(error),
                    fatal => fatal,
                }),
                Ok(false) => Err(CreateSegmentError::Retryable(error)),
                Err(error) => Err(CreateSegmentError::Fatal(error)),
            }
        }
        created => created,
    };
    match created {
        // The partition was poisoned meanwhile.
        Ok(file) if inner.appender.borrow().fault().is_some() => drop(file.close().await),
        Ok(file) => return Some(activate_next_segment(inner, end, file)),
        Err(CreateSegmentError::Retryable(error)) => {
            match error.is_full() {
                true => inner.report_disk_full(&error),
                false => inner.shared.notify_observer(&Notice::NoFile(&error)),
            }
            inner.update_appender(|appender| appender.on_roll_failed(error));
        }
        Err(CreateSegmentError::Fatal(error)) => inner.poison(error),
    }
    None
}

/// Truncates the active file to its logical end, and syncs it.
async fn truncate_and_sync_active_file<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
    end: Mark,
) -> Result<(), IoError> {
    let file = match inner.active_file() {
        Some(file) => file,
        None => {
            // The partition is closing, and its file was closed earlier while idle. Reopen the file
            // without waiting for an open-file permit, which is safe because the number of
            // concurrent closes is limited too.
            let file = Rc::new(inner.open_active_segment().await?);
            inner.set_active_file(
                Rc::clone(&file),
                inner.shared.write_handle_limiter().issue_permit_ignoring_limit(),
            );
            file
        }
    };
    if inner.appender.borrow().must_sync_before_truncation() {
        inner.view.counters.add(|c| &c.syncs, 1);
        inner.shared.sync_log_file(&file).await?;
    }
    file.set_len(end.position).await?;
    inner.view.counters.add(|c| &c.syncs, 1);
    inner.shared.sync_log_file(&file).await
}

/// Makes `file` the active segment, and returns the sealed segment's index. `file` is empty, and
/// its directory entry is durable.
fn activate_next_segment<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
    sealed: Mark,
    file: FileOf<P>,
) -> Rc<SparseIndex> {
    let mark = Mark { segment: sealed.next_offset, position: 0, ..sealed };
    let index = Rc::new(inner.view.active_index.take());
    {
        let mut segments = inner.view.segments.borrow_mut();
        segments.set_sealed_info(sealed.segment, SealedInfo::sealed_at(sealed));
        segments.push(mark.segment);
    }
    inner.view.partition_resources.cache_index(sealed.segment, &index);
    inner.view.tail_cache.borrow_mut().reset_for_new_segment();
    inner.active_file_id.set(file.id());
    if let Some(active) = &mut *inner.active_file.borrow_mut() {
        active.file = Rc::new(file);
    }
    inner.update_appender(|appender| appender.on_rolled(mark, 0));
    inner.view.counters.add(|c| &c.sealed_segments, 1);
    inner.report_space_available();
    let segment = sealed.segment;
    let bytes = sealed.position;
    let next = mark.segment;
    inner.shared.notify_observer(&Notice::Sealed { segment, bytes, next });
    index
}

/// Closes the partition's files. The caller ensures that all writes have completed, or that the
/// partition is poisoned.
pub(super) async fn close<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
) -> Result<(), CloseError> {
    if let Some(repairer) = inner.repairer.get() {
        boxed(repairer.close()).await;
    }
    let offsets = inner.close_offsets().await;
    let fault = inner.appender.borrow().fault().cloned();
    let mut result = match fault {
        // A partition without a directory has accepted no appends.
        Some(_) if inner.view.status.has_condition(Condition::DirectoryLost) => Ok(()),
        Some(fault) => {
            // A write of the durable mark must finish before a reopened partition writes its own. A
            // failure only leaves the stored mark lagging, which is safe.
            let _ = boxed(inner.checkpoint_on_close(None)).await;
            Err(CloseError::Poisoned(fault))
        }
        None => boxed(close_cleanly(inner)).await.and(offsets.map_err(CloseError::from)),
    };
    if let Some(error) = inner.appender.borrow().drain_failure().and_then(AppendError::io_error) {
        // The drain has failed, so the rest of the backlog stays in the journal.
        result = result.and(Err(error.duplicate().into()));
    }
    // Polls read through their own handles, so this is the last reference, and closing it releases
    // the file lock.
    if let Some(ActiveSegmentHandle { file, permit: _permit }) = inner.active_file.take() {
        result = result.and(close_if_last_reference(Some(file)).await.map_err(CloseError::from));
    }
    // Remember the last timestamp, so that timestamps keep increasing even if the log is unreadable
    // when it is next opened. A timestamp above the clock's upper bound is ignored, because this
    // server cannot have assigned it.
    let stamped = inner.appender.borrow().last_timestamp();
    if stamped <= inner.shared.platform().clock().ceiling_us() {
        inner.shared.record_last_timestamp(&inner.view.location, stamped);
    }
    inner.view.partition_resources.release_cached_resources();
    result
}

async fn close_cleanly<P: Platform, A: AppendResponder>(
    inner: &Rc<Inner<P, A>>,
) -> Result<(), CloseError> {
    let end = inner.appender.borrow().appended_end();
    if inner.are_files_in_cleanly_closed_state(end) {
        return Ok(boxed(inner.checkpoint_on_close(Some(end))).await?);
    }
    if let Err(error) = boxed(truncate_and_sync_active_file(inner, end)).await {
        let _ = boxed(inner.checkpoint_on_close(None)).await;
        return Err(error.into());
    }
    inner.update_appender(|appender| appender.on_sealed(end));
    boxed(inner.checkpoint_on_close(Some(end))).await?;
    inner.files.dir.sync().await?;
    Ok(())
}
