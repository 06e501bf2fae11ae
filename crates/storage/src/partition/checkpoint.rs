//! Checkpoints: stores the durable mark, so that it lags the synced data by at most 64 MiB or one
//! second.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::{Mark, index_file_name};
use corelog_io::task::boxed;
use corelog_io::{Clock, File, IoError, Open, Platform};

use super::Inner;
use super::files::LogFiles;
use crate::batch::AppendResponder;
use crate::dir::Durability;
use crate::dir::manifest::{ManifestBounds, ManifestState};
use crate::notice::Notice;
use crate::resources::scheduler::IoClass;
use crate::resources::{BytesOf, FileOf};
use crate::segment::index::{self, IndexFileChange, IndexWrite, SparseIndex};
use crate::segment::set::index_path;
use crate::signal::Signal;

const CHECKPOINT_LAG_BYTES_MAX: u64 = 64 << 20;
/// A partition that uses the journal stores its index only when it has this many new entries. Fewer
/// are not worth the I/O: besides the write itself, truncating the index file to its exact length
/// costs a read and a second write. Recovery scans the part of the segment that is not indexed.
const MIN_NEW_ENTRIES_TO_SAVE_INDEX: usize = 12;
/// With a denser index than one entry per this many bytes, proportionally more entries are needed.
const INDEX_SAVE_STEP_BYTES: u64 = 64 << 10;
const CHECKPOINT_DELAY_MAX: Duration = Duration::from_secs(1);

/// An async lock for the manifest state, and the state of scheduled checkpoints. Only the holder of
/// the lock may write index files, so two tasks never write the same index.
#[derive(Default)]
pub(super) struct CheckpointState {
    /// `None` while a task holds the lock.
    manifest: Cell<Option<ManifestState>>,
    /// The partition is closed, so nothing more is stored.
    is_closed: Cell<bool>,
    manifest_unlocked: Rc<Signal>,
    stored_mark: Cell<Mark>,
    /// Whether the file may still hold the bounds of a failed commit.
    needs_rollback: Cell<bool>,
    /// Whether a task will store the mark when its timer expires.
    is_timed_checkpoint_scheduled: Cell<bool>,
    /// Whether a task will store the mark as soon as it gets the lock.
    is_immediate_checkpoint_scheduled: Cell<bool>,
    /// Whether the last attempt to store the mark failed. If so, the next attempt waits for the
    /// timer.
    last_store_failed: Cell<bool>,
    /// Whether recovery was left incomplete. The mark must then not move, or the next recovery
    /// would skip the remaining steps.
    is_durable_mark_frozen: bool,
}

impl CheckpointState {
    pub(super) fn new(manifest: ManifestState, is_frozen: bool) -> Self {
        let stored_mark = Cell::new(manifest.bounds().durable_mark);
        CheckpointState {
            stored_mark,
            manifest: Cell::new(Some(manifest)),
            is_durable_mark_frozen: is_frozen,
            ..CheckpointState::default()
        }
    }

    /// Waits for the manifest lock. Returns `None` once the partition is closed.
    pub(super) async fn lock_manifest(&self) -> Option<ManifestGuard<'_>> {
        while !self.is_closed.get() {
            match self.manifest.take() {
                Some(manifest) => return Some(ManifestGuard { checkpoints: self, manifest }),
                None => self.manifest_unlocked.wait().await,
            }
        }
        None
    }

    /// The durable mark that the manifest currently holds.
    pub(super) fn stored_mark(&self) -> Mark {
        self.stored_mark.get()
    }

    /// The durable mark to commit with a trim, if the log is durable up to `durable_end`.
    pub(super) fn mark_to_commit(&self, stored: Mark, durable_end: Mark) -> Mark {
        if self.is_durable_mark_frozen { stored } else { durable_end }
    }

    /// Returns the flag that records whether an immediate checkpoint or a timed checkpoint is
    /// scheduled. One of each kind is enough.
    fn checkpoint_scheduled_flag(&self, is_immediate: bool) -> &Cell<bool> {
        if is_immediate {
            &self.is_immediate_checkpoint_scheduled
        } else {
            &self.is_timed_checkpoint_scheduled
        }
    }

    pub(super) async fn wait_until_closed(&self) {
        while !self.is_closed.get() {
            self.manifest_unlocked.wait().await;
        }
    }

    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.manifest_unlocked.raise();
    }
}

/// Exclusive access to the manifest state. The lock is released on drop, even during a panic,
/// because a close waits for it.
pub(super) struct ManifestGuard<'a> {
    checkpoints: &'a CheckpointState,
    pub(super) manifest: ManifestState,
}

impl Drop for ManifestGuard<'_> {
    fn drop(&mut self) {
        self.checkpoints.stored_mark.set(self.manifest.bounds().durable_mark);
        self.checkpoints.needs_rollback.set(self.manifest.needs_rollback());
        self.checkpoints.manifest.set(Some(std::mem::take(&mut self.manifest)));
        self.checkpoints.manifest_unlocked.raise();
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Schedules a checkpoint after the `durable` watermark has advanced.
    pub(super) fn schedule_checkpoint(self: &Rc<Self>) {
        if self.journal_link.as_ref().is_some_and(|link| link.is_draining()) {
            return;
        }
        let durable = self.appender.borrow().durable_end();
        let checkpoints = &self.files.checkpoints;
        let stored = checkpoints.stored_mark.get();
        let lags_far = durable.segment != stored.segment
            || durable.position.saturating_sub(stored.position) >= CHECKPOINT_LAG_BYTES_MAX;
        self.spawn_checkpoint(lags_far && !checkpoints.last_store_failed.get());
    }

    /// Starts a task that stores the mark or rolls back a failed commit, unless there is one.
    pub(super) fn spawn_checkpoint(self: &Rc<Self>, is_immediate: bool) {
        if self.files.checkpoints.checkpoint_scheduled_flag(is_immediate).replace(true) {
            return;
        }
        let wait = if is_immediate { Duration::ZERO } else { CHECKPOINT_DELAY_MAX };
        let sleep = self.shared.platform().clock().sleep(wait);
        let this = Rc::clone(self);
        self.spawn(async move {
            sleep.await;
            let store = boxed(async {
                let guard = this.files.checkpoints.lock_manifest().await;
                this.files.checkpoints.checkpoint_scheduled_flag(is_immediate).set(false);
                boxed(this.store_checkpoint(guard)).await;
            });
            boxed(this.shared.run_background_store(store, boxed(std::future::pending()))).await;
            let checkpoints = &this.files.checkpoints;
            let may_store = !checkpoints.is_closed.get() && !checkpoints.is_durable_mark_frozen;
            if checkpoints.needs_rollback.get() && may_store {
                this.spawn_checkpoint(false);
            }
        });
    }

    /// Stores the durable mark immediately, without waiting for the checkpoint timer.
    pub(super) async fn checkpoint_without_delay(&self) {
        boxed(self.store_checkpoint(self.files.checkpoints.lock_manifest().await)).await;
    }

    async fn store_checkpoint(&self, guard: Option<ManifestGuard<'_>>) {
        let Some(guard) = guard else { return };
        let durable = self.appender.borrow().durable_end();
        let skips_index = durable == self.files.checkpoints.stored_mark()
            || (self.appender.borrow().is_last_batch_journaled() && !self.is_index_save_due());
        // An error is ignored. The stored mark then lags until the next sync, which is always safe.
        let _ = match skips_index {
            true => self.store_mark(guard, durable, Durability::Synced).await,
            false => self.store_index_and_mark(guard, durable, Durability::Unsynced).await,
        };
    }

    /// Stores the index of the segment that was just sealed, and then the mark.
    pub(super) async fn checkpoint_after_seal(&self, sealed: u64, index: &SparseIndex) {
        let Some(guard) =
            boxed(self.files.save_sealed_index(sealed, index, Durability::Synced)).await
        else {
            return;
        };
        let mark = self.appender.borrow().durable_end();
        // An error is ignored. The stored mark then lags until the next sync, which is always safe.
        let _ = self.store_index_and_mark(guard, mark, Durability::Unsynced).await;
    }

    /// Stores the mark and the active index now, and returns the mark. `None` if the partition is closed.
    pub(super) async fn checkpoint_with_index(&self) -> Option<Mark> {
        let guard = self.files.checkpoints.lock_manifest().await?;
        let mark = self.appender.borrow().durable_end();
        // An error is ignored, because it is always safe for the stored mark to lag.
        let _ = self.store_index_and_mark(guard, mark, Durability::Unsynced).await;
        Some(mark)
    }

    /// Stores the mark after a drain has synced the segment. Also stores the index if it has enough
    /// new entries.
    pub(super) async fn checkpoint_after_drain(&self) {
        let Some(guard) = self.files.checkpoints.lock_manifest().await else { return };
        let mark = self.appender.borrow().durable_end();
        if self.is_index_save_due() {
            let _ = boxed(self.save_active_index(Durability::Unsynced)).await;
        }
        // An error is ignored, because the drain is retried if the stored mark lags.
        let _ = self.store_mark(guard, mark, Durability::Unsynced).await;
    }

    fn is_index_save_due(&self) -> bool {
        let density = (INDEX_SAVE_STEP_BYTES / self.view.config.index_step).max(1) as usize;
        self.view.active_index.borrow().unsaved_entries() >= MIN_NEW_ENTRIES_TO_SAVE_INDEX * density
    }

    /// Stores the index and the mark for the last time, at `end`. After a fault, `end` is `None`.
    /// The durable end is then stored instead, if the disk allows it, so that recovery truncates
    /// nothing below it.
    pub(super) async fn checkpoint_on_close(&self, end: Option<Mark>) -> Result<(), IoError> {
        let Some(guard) = self.files.checkpoints.lock_manifest().await else { return Ok(()) };
        let mark = end.unwrap_or(self.appender.borrow().durable_end());
        let result =
            self.store_index_and_mark(guard, mark, Durability::synced_if(end.is_some())).await;
        if !self.files.checkpoints.is_durable_mark_frozen
            && !self.files.checkpoints.last_store_failed.get()
            && let Some(mut guard) = self.files.checkpoints.lock_manifest().await
            && let Err(error) = self.files.dir.copy_mark_to_older_slot(&mut guard.manifest).await
        {
            self.shared.notify_observer(&Notice::MarkLags(&error));
        }
        self.files.checkpoints.close();
        result
    }

    /// Stores the active segment's index and then the mark. A mark that is not ahead of the stored
    /// one is skipped.
    async fn store_index_and_mark(
        &self,
        guard: ManifestGuard<'_>,
        mark: Mark,
        index_durability: Durability,
    ) -> Result<(), IoError> {
        // The index is a hint: if it cannot be stored now, it is stored or rebuilt later.
        let _ = boxed(self.save_active_index(index_durability)).await;
        self.store_mark(guard, mark, Durability::Synced).await
    }

    async fn store_mark(
        &self,
        mut guard: ManifestGuard<'_>,
        mark: Mark,
        durability: Durability,
    ) -> Result<(), IoError> {
        let manifest = &mut guard.manifest;
        let before = manifest.bounds().durable_mark;
        let ahead = (mark.next_offset, mark.segment, mark.position)
            > (before.next_offset, before.segment, before.position);
        let result = match (self.files.checkpoints.is_durable_mark_frozen, ahead) {
            (true, _) => Ok(()),
            (false, true) => self.files.dir.advance_durable_mark(manifest, mark, durability).await,
            (false, false) => self.files.dir.roll_back_manifest(manifest).await,
        };
        self.files.checkpoints.last_store_failed.set(result.is_err());
        if let Err(error) = &result {
            self.shared.notify_observer(&Notice::MarkLags(error));
        }
        self.release_journaled_batches(manifest.bounds().durable_mark.next_offset);
        result
    }

    /// What the index file of the active segment needs, if anything.
    pub(super) fn active_index_file_change(&self) -> Option<IndexFileChange> {
        let segment_bytes = self.appender.borrow().appended_end().position;
        self.view.active_index.borrow().change_for_active_file(segment_bytes)
    }

    /// Brings the index file of the active segment up to date.
    async fn save_active_index(&self, durability: Durability) -> Result<(), IoError> {
        let active = self.view.segments.borrow().active_base_offset();
        let entries = match self.active_index_file_change() {
            None => return Ok(()),
            Some(IndexFileChange::Empty) => {
                boxed(self.files.empty_index(active)).await.map(|()| 0)?
            }
            Some(IndexFileChange::WriteEntries) => {
                let alloc = |len| self.shared.alloc(len);
                let write = self.view.active_index.borrow().prepare_write(alloc);
                let Some(write) = write else { return Ok(()) };
                boxed(self.files.write_index(active, write, durability)).await?
            }
        };
        // A roll may have replaced the index with that of the next segment meanwhile.
        if self.view.segments.borrow().active_base_offset() == active {
            self.view.active_index.borrow_mut().mark_saved(entries);
        }
        Ok(())
    }
}

impl<P: Platform> LogFiles<P> {
    /// Stores `bounds` durably. After an error, checkpoints are repeated until one has rolled them
    /// back. Otherwise a much later crash could complete a failed trim, although consumers have come
    /// to need its messages.
    pub(super) async fn commit_bounds(
        &self,
        manifest: &mut ManifestState,
        bounds: ManifestBounds,
    ) -> Result<(), IoError> {
        let committed = boxed(self.dir.commit_manifest(manifest, bounds)).await;
        committed.inspect_err(|_| self.partition().schedule_timed_checkpoint())
    }

    /// Stores the index of a sealed segment, and returns the manifest lock that it acquired to do
    /// so. An index that cannot be stored is rebuilt later.
    pub(super) async fn save_sealed_index(
        &self,
        sealed: u64,
        index: &SparseIndex,
        durability: Durability,
    ) -> Option<ManifestGuard<'_>> {
        let guard = self.checkpoints.lock_manifest().await?;
        // A trim may have removed the segment meanwhile. An index file without its log would never
        // be deleted.
        let is_kept = self.segments.borrow().first_base_offset() <= sealed;
        if is_kept && let Some(write) = index.prepare_write(|len| self.shared.alloc(len)) {
            let _ = boxed(self.write_index(sealed, write, durability)).await;
        }
        Some(guard)
    }

    /// Writes the new entries to the index file of `segment`, and returns the number of entries in
    /// the file.
    async fn write_index(
        &self,
        segment: u64,
        write: IndexWrite<BytesOf<P>>,
        durability: Durability,
    ) -> Result<usize, IoError> {
        let file = self.open_or_create_index(segment).await?;
        let file = self.shared.scheduled_file(IoClass::Metadata, file);
        let entries = write.write_to(&file).await?.total_entries;
        if durability.is_synced() {
            file.sync().await?;
        }
        file.close().await?;
        Ok(entries)
    }

    /// Creates the index file of `segment`, or removes what an earlier log has left in it.
    async fn empty_index(&self, segment: u64) -> Result<(), IoError> {
        let file = self.open_or_create_index(segment).await?;
        file.set_len(0).await?;
        file.close().await
    }

    async fn open_or_create_index(&self, segment: u64) -> Result<FileOf<P>, IoError> {
        let how = Open { write: true, ..index::OPEN_OPTIONS };
        match self.shared.open_file(&index_path(&self.location.dir, segment), how).await {
            Err(error) if error.is_not_found() => {
                self.dir.create(&index_file_name(segment), how).await
            }
            opened => opened,
        }
    }
}
