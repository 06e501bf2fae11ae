//! When the durable mark is stored: at most 64 MiB or one second behind what is synced.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::{Mark, index_file_name};
use corelog_io::{Clock, File, IoError, Open, Platform};

use super::Inner;
use super::files::LogFiles;
use crate::batch::Answer;
use crate::dir::manifest::ManifestState;
use crate::notice::Notice;
use crate::resources::BytesOf;
use crate::resources::scheduler::IoClass;
use crate::segment::index::{self, IndexWrite, SparseIndex};
use crate::segment::set::index_path;
use crate::signal::Signal;

const LAG_BYTES_MAX: u64 = 64 << 20;
/// Fewer index entries are not worth their I/O if a partition uses the journal: recovery walks that much more
/// instead. Truncating the index to its length costs a read and a second write.
const UNSAVED_INDEX_ENTRIES_MIN: usize = 12;
const LAG_TIME_MAX: Duration = Duration::from_secs(1);

/// The marker, and whether someone is storing it or about to. Whoever has the marker may also write
/// index files: so no two tasks write one.
#[derive(Default)]
pub(super) struct CheckpointState {
    /// `None` while a task has it.
    manifest: Cell<Option<ManifestState>>,
    /// The partition is closed, so nothing more is stored.
    is_closed: Cell<bool>,
    unlocked: Rc<Signal>,
    stored_mark: Cell<Mark>,
    /// A task waits for its time to store the mark.
    has_timed_checkpoint: Cell<bool>,
    /// A task stores the mark as soon as it gets the marker.
    has_immediate_checkpoint: Cell<bool>,
    /// The last attempt failed: the next one waits for its time.
    last_store_failed: Cell<bool>,
    /// Recovery was not completed. The mark stays, or the next one would take its remaining steps for done.
    is_frozen: bool,
}

impl CheckpointState {
    pub(super) fn new(manifest: ManifestState, is_frozen: bool) -> Self {
        let stored_mark = Cell::new(manifest.bounds().mark);
        CheckpointState {
            stored_mark,
            manifest: Cell::new(Some(manifest)),
            is_frozen,
            ..CheckpointState::default()
        }
    }

    /// Takes the marker, waiting for whoever has it; `None` after the end.
    pub(super) async fn lock_manifest(&self) -> Option<ManifestGuard<'_>> {
        while !self.is_closed.get() {
            match self.manifest.take() {
                Some(manifest) => return Some(ManifestGuard { checkpoints: self, manifest }),
                None => self.unlocked.wait().await,
            }
        }
        None
    }

    /// The mark as it is stored.
    pub(super) fn stored_mark(&self) -> Mark {
        self.stored_mark.get()
    }

    /// Whether a task is about to store the mark, at once or in its time: one of each is enough.
    fn scheduled_flag(&self, now: bool) -> &Cell<bool> {
        if now { &self.has_immediate_checkpoint } else { &self.has_timed_checkpoint }
    }

    pub(super) async fn wait_until_closed(&self) {
        while !self.is_closed.get() {
            self.unlocked.wait().await;
        }
    }

    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.unlocked.raise();
    }
}

/// The marker while someone has it. It goes back when this is dropped, by a panic as well: a close
/// waits for it.
pub(super) struct ManifestGuard<'a> {
    checkpoints: &'a CheckpointState,
    pub(super) manifest: ManifestState,
}

impl Drop for ManifestGuard<'_> {
    fn drop(&mut self) {
        self.checkpoints.stored_mark.set(self.manifest.bounds().mark);
        self.checkpoints.manifest.set(Some(std::mem::take(&mut self.manifest)));
        self.checkpoints.unlocked.raise();
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    /// `durable` has moved: see that the mark follows.
    pub(super) fn schedule_checkpoint(self: &Rc<Self>) {
        if self.journal_link.as_ref().is_some_and(|link| link.is_draining()) {
            return;
        }
        let durable = self.appender.borrow().durable();
        let checkpoints = &self.files.marks;
        let stored = checkpoints.stored_mark.get();
        let far = durable.segment != stored.segment
            || durable.position.saturating_sub(stored.position) >= LAG_BYTES_MAX;
        let now = far && !checkpoints.last_store_failed.get();
        if checkpoints.scheduled_flag(now).replace(true) {
            return;
        }
        let wait = if now { Duration::ZERO } else { LAG_TIME_MAX };
        let sleep = self.shared.platform().clock().sleep(wait);
        let this = Rc::clone(self);
        self.spawn(async move {
            sleep.await;
            let guard = this.files.marks.lock_manifest().await;
            this.files.marks.scheduled_flag(now).set(false);
            this.store_checkpoint(guard).await;
        });
    }

    /// Stores the mark now, instead of when its timer ends.
    pub(super) async fn checkpoint_without_delay(&self) {
        self.store_checkpoint(self.files.marks.lock_manifest().await).await;
    }

    async fn store_checkpoint(&self, guard: Option<ManifestGuard<'_>>) {
        let Some(guard) = guard else { return };
        let durable = self.appender.borrow().durable();
        let skips_index = durable == self.files.marks.stored_mark()
            || (self.appender.borrow().ends_in_journal() && !self.is_index_due());
        // After an error the mark lags until the next sync, which is always allowed.
        let _ = match skips_index {
            true => self.store_mark(guard, durable, true).await,
            false => self.store_index_and_mark(guard, durable, false).await,
        };
    }

    /// The segment before the active one is sealed: stores its index, and the mark.
    pub(super) async fn checkpoint_seal(&self, sealed: u64, index: &SparseIndex) {
        let Some(guard) = self.files.save_sealed_index(sealed, index, true).await else { return };
        let mark = self.appender.borrow().durable();
        // The mark lags until the next sync tries again: that is always allowed.
        let _ = self.store_index_and_mark(guard, mark, false).await;
    }

    /// Stores the mark and the active index now, and returns the mark. `None` if the partition is closed.
    pub(super) async fn checkpoint_now(&self) -> Option<Mark> {
        let guard = self.files.marks.lock_manifest().await?;
        let mark = self.appender.borrow().durable();
        // A lagging mark is always allowed.
        let _ = self.store_index_and_mark(guard, mark, false).await;
        Some(mark)
    }

    /// A drain has synced the segment: stores the mark, and the index if enough of it is new.
    pub(super) async fn checkpoint_drain(&self) {
        let Some(guard) = self.files.marks.lock_manifest().await else { return };
        let mark = self.appender.borrow().durable();
        if self.is_index_due() {
            let _ = self.save_index(false).await;
        }
        // The drain tries again.
        let _ = self.store_mark(guard, mark, false).await;
    }

    fn is_index_due(&self) -> bool {
        self.view.index.borrow().unsaved_entries() >= UNSAVED_INDEX_ENTRIES_MIN
    }

    /// Stores the index and the mark for the last time, at `end`. After a fault there is no `end`: the durable
    /// end is stored instead, if the disk allows it, so that recovery truncates nothing below it.
    pub(super) async fn checkpoint_close(&self, end: Option<Mark>) -> Result<(), IoError> {
        let Some(guard) = self.files.marks.lock_manifest().await else { return Ok(()) };
        let mark = end.unwrap_or(self.appender.borrow().durable());
        let result = self.store_index_and_mark(guard, mark, end.is_some()).await;
        if !self.files.marks.is_frozen
            && !self.files.marks.last_store_failed.get()
            && let Some(mut guard) = self.files.marks.lock_manifest().await
            && let Err(error) = self.files.dir.mirror_mark(&mut guard.manifest).await
        {
            self.shared.notify(&Notice::MarkLags(&error));
        }
        self.files.marks.close();
        result
    }

    /// Stores the mark, and the active index beside it. Marks never go back: an older one is skipped.
    async fn store_index_and_mark(
        &self,
        guard: ManifestGuard<'_>,
        mark: Mark,
        durable: bool,
    ) -> Result<(), IoError> {
        // The index is a hint: if it cannot be stored now, it is stored or rebuilt later.
        let _ = self.save_index(durable).await;
        self.store_mark(guard, mark, true).await
    }

    async fn store_mark(
        &self,
        mut guard: ManifestGuard<'_>,
        mark: Mark,
        is_flushed: bool,
    ) -> Result<(), IoError> {
        let manifest = &mut guard.manifest;
        let before = manifest.bounds().mark;
        let ahead = (mark.next_offset, mark.segment, mark.position)
            > (before.next_offset, before.segment, before.position);
        let result = match (self.files.marks.is_frozen, ahead) {
            (true, _) => Ok(()),
            (false, true) => self.files.dir.advance_mark(manifest, mark, is_flushed).await,
            (false, false) => self.files.dir.roll_back_manifest(manifest).await,
        };
        self.files.marks.last_store_failed.set(result.is_err());
        if let Err(error) = &result {
            self.shared.notify(&Notice::MarkLags(error));
        }
        self.release_journaled_batches(manifest.bounds().mark.next_offset);
        result
    }

    /// Brings the index file of the active segment up to date.
    async fn save_index(&self, durable: bool) -> Result<(), IoError> {
        let active = self.view.segments.borrow().active();
        let write = self.view.index.borrow().prepare_write(|len| self.shared.alloc(len));
        let Some(write) = write else { return Ok(()) };
        let entries = self.files.write_index(active, write, durable).await?;
        // A roll may have put the next segment's index in its place.
        if self.view.segments.borrow().active() == active {
            self.view.index.borrow_mut().mark_saved(entries);
        }
        Ok(())
    }
}

impl<P: Platform> LogFiles<P> {
    /// Stores the index of a sealed segment, and returns the marker that it took for that. An index that
    /// cannot be stored is rebuilt later.
    pub(super) async fn save_sealed_index(
        &self,
        sealed: u64,
        index: &SparseIndex,
        durable: bool,
    ) -> Option<ManifestGuard<'_>> {
        let guard = self.marks.lock_manifest().await?;
        // An index without its log would stay for good, if a trim has removed that meanwhile.
        let is_kept = self.segments.borrow().first() <= sealed;
        if is_kept && let Some(write) = index.prepare_write(|len| self.shared.alloc(len)) {
            let _ = self.write_index(sealed, write, durable).await;
        }
        Some(guard)
    }

    /// Writes what is new to the index file of `segment`; says how many entries it has then.
    async fn write_index(
        &self,
        segment: u64,
        write: IndexWrite<BytesOf<P>>,
        durable: bool,
    ) -> Result<usize, IoError> {
        let shared = &self.shared;
        let path = index_path(&self.location.dir, segment);
        let how = Open { write: true, ..index::OPEN_OPTIONS };
        let file = match shared.open(&path, how).await {
            Err(error) if error.is_not_found() => {
                self.dir.create(&index_file_name(segment), how).await?
            }
            opened => opened?,
        };
        let file = shared.scheduled(IoClass::Metadata, file);
        let entries = write.run(&file).await?;
        if durable {
            file.sync().await?;
        }
        file.close().await?;
        Ok(entries)
    }
}
