//! An idle partition closes the handle of its active segment to stay within the shard's limit on
//! open files, and reopens it when needed. See `resources::open_files`.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use corelog_format::Mark;
use corelog_io::{File, IoError, Lookup, Platform, Spawn};

use super::Inner;
use crate::appender::Appender;
use crate::batch::AppendResponder;
use crate::notice::Notice;
use crate::resources::FileOf;
use crate::resources::open_files::{
    ActiveSegmentHandle, HandleCloseResult, HandleHolder, HandlePermit,
};
use crate::resources::scheduler::close_if_last_reference;

impl<P: Platform, A: AppendResponder> HandleHolder for Inner<P, A> {
    fn try_close_idle_handle(self: Rc<Self>) -> HandleCloseResult {
        match &*self.active_file.borrow() {
            None => return HandleCloseResult::NoHandle,
            // A task that has just finished its I/O may still hold the handle briefly.
            Some(active) if Rc::strong_count(&active.file) > 1 => return HandleCloseResult::Busy,
            Some(_) if self.was_file_recently_used.replace(false) => {
                return HandleCloseResult::Busy;
            }
            Some(_) => {}
        }
        if !self.update_appender(|appender| appender.begin_closing_file_if_idle()) {
            self.flush_to_release_file_handle();
            return HandleCloseResult::Busy;
        }
        let active = self.active_file.borrow_mut().take();
        let ActiveSegmentHandle { file, permit } = active.expect("the file was checked above");
        let permit = permit.into_closing();
        let inner = Rc::clone(&self);
        self.spawn_with_panic_cleanup(Appender::on_idle_file_closed, async move {
            inner.close_idle_file(file, permit).await
        });
        HandleCloseResult::Started
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    async fn close_idle_file(self: &Rc<Self>, file: Rc<FileOf<P>>, permit: HandlePermit) {
        // Some file systems report a lost write only when the file is closed.
        if let Err(error) = close_if_last_reference(Some(file)).await {
            self.poison(error);
        }
        // If the last batch went to the journal, the tail cache holds only older batches that a
        // drain copied. No poll is waiting for those, so their memory is freed.
        if self.appender.borrow().is_last_batch_journaled()
            && self.appender.borrow().fault().is_none()
        {
            self.view.tail_cache.borrow_mut().clear();
        }
        self.update_appender(|appender| appender.on_idle_file_closed());
        drop(permit);
        self.run_driver();
    }

    /// Reopens the active segment for the requests that are waiting for its handle.
    pub(super) async fn reopen_idle_file(self: &Rc<Self>) {
        let permit = self.shared.write_handle_limiter().acquire_permit().await;
        match self.open_active_segment().await {
            Ok(file) => {
                self.set_active_file(Rc::new(file), permit);
                self.update_appender(|appender| appender.on_file_opened());
            }
            Err(error) => {
                drop(permit);
                self.shared.notify_observer(&Notice::NoFile(&error));
                self.update_appender(|appender| appender.on_open_failed(Arc::new(error)));
            }
        }
        self.run_driver();
    }

    /// Whether the log, ending at `end`, is in the state that a clean close leaves: its file has
    /// the exact length and is durable, and its mark and index are stored. This also holds for a
    /// log that was opened and never appended to.
    pub(super) fn are_files_in_cleanly_closed_state(&self, end: Mark) -> bool {
        let appender = self.appender.borrow();
        appender.allocated_bytes() == end.position
            && appender.durable_end() == end
            && self.files.checkpoints.stored_mark() == end
            && self.active_index_file_change().is_none()
    }

    /// Opens and locks the active segment's file again.
    pub(super) async fn open_active_segment(self: &Rc<Self>) -> Result<FileOf<P>, IoError> {
        let active = self.view.segments.borrow().active_base_offset();
        let file = self.files.dir.open_and_lock_segment(active).await?;
        self.check_active_file_not_removed(Lookup::Found(file.id()))?;
        Ok(file)
    }

    /// Registers the active segment's `file`, which recovery opened, with the shard's open-file
    /// limit.
    pub(super) fn register_active_file(self: &Rc<Self>, file: Rc<FileOf<P>>) {
        let active_files = self.shared.write_handle_limiter();
        self.set_active_file(file, active_files.issue_permit_ignoring_limit());
        active_files.close_surplus_handles();
    }

    /// Stores `file` as the active segment's handle, together with its open-file `permit`.
    pub(super) fn set_active_file(self: &Rc<Self>, file: Rc<FileOf<P>>, permit: HandlePermit) {
        *self.active_file.borrow_mut() = Some(ActiveSegmentHandle { file, permit });
        let holder: Weak<Self> = Rc::downgrade(self);
        self.shared.write_handle_limiter().register_holder(holder);
    }

    /// Writes buffered data now, so that a partition waiting for a file handle does not also wait
    /// for this partition's `flush_after`.
    fn flush_to_release_file_handle(self: &Rc<Self>) {
        if self.update_appender(|appender| appender.try_expedite_flush()) {
            self.spawn_driver();
        }
    }

    /// If another partition is waiting for a file handle and this one has become idle, schedules a
    /// scan that closes idle partitions' files. The scan runs after the current task has finished.
    pub(super) fn schedule_closing_of_idle_files(self: &Rc<Self>) {
        let active_files = self.shared.write_handle_limiter();
        if !active_files.needs_more_handles_closed()
            || (self.journal_link.is_some() && self.active_file.borrow().is_none())
        {
            return;
        }
        self.flush_to_release_file_handle();
        if !self.appender.borrow().is_idle() || !active_files.try_mark_idle_handle_scan_scheduled()
        {
            return;
        }
        let active_files = Rc::clone(active_files);
        let spawn = self.shared.platform().spawn();
        let yielded = spawn.yield_now();
        spawn.spawn(async move {
            yielded.await;
            active_files.run_idle_handle_scan();
        });
    }
}
