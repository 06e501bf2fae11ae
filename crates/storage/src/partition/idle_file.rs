//! An idle partition closes the handle of its active segment to stay within the shard's limit on
//! open files, and reopens it when needed. See `resources::open_files`.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use corelog_format::Mark;
use corelog_io::{File, IoError, Lookup, Platform, Spawn};

use super::Inner;
use crate::appender::Appender;
use crate::batch::Answer;
use crate::notice::Notice;
use crate::resources::FileOf;
use crate::resources::open_files::{ActiveFile, HandleHolder, HandlePermit, ParkResult};
use crate::resources::scheduler::close_if_last;

impl<P: Platform, A: Answer> HandleHolder for Inner<P, A> {
    fn park(self: Rc<Self>) -> ParkResult {
        match &*self.file.borrow() {
            None => return ParkResult::NoHandle,
            // A task that has just finished its I/O may still hold the handle briefly.
            Some(active) if Rc::strong_count(&active.file) > 1 => return ParkResult::Busy,
            Some(_) if self.was_file_used.replace(false) => return ParkResult::Busy,
            Some(_) => {}
        }
        if !self.update_appender(|appender| appender.begin_parking()) {
            self.flush_before_parking();
            return ParkResult::Busy;
        }
        let active = self.file.borrow_mut().take();
        let ActiveFile { file, permit } = active.expect("it was there a moment ago");
        let (permit, inner) = (permit.parking(), Rc::clone(&self));
        self.spawn_step(
            Appender::on_parked,
            async move { inner.close_parked_file(file, permit).await },
        );
        ParkResult::Started
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    async fn close_parked_file(self: &Rc<Self>, file: Rc<FileOf<P>>, permit: HandlePermit) {
        // Some file systems report a lost write only when the file is closed.
        if let Err(error) = close_if_last(Some(file)).await {
            self.poison(error);
        }
        // If the last batch went to the journal, the tail cache holds only older batches that a
        // drain copied. No poll is waiting for those, so their memory is freed.
        if self.appender.borrow().ends_in_journal() && self.appender.borrow().fault().is_none() {
            self.view.tail_cache.borrow_mut().clear();
        }
        self.update_appender(|appender| appender.on_parked());
        drop(permit);
        self.run_driver();
    }

    /// Reopens the active segment for the requests that are waiting for its handle.
    pub(super) async fn unpark(self: &Rc<Self>) {
        let permit = self.shared.active_files().acquire_permit().await;
        match self.open_active().await {
            Ok(file) => {
                self.set_active_file(Rc::new(file), permit);
                self.update_appender(|appender| appender.on_file_opened());
            }
            Err(error) => {
                drop(permit);
                self.shared.notify(&Notice::NoFile(&error));
                self.update_appender(|appender| appender.on_open_failed(Arc::new(error)));
            }
        }
        self.run_driver();
    }

    /// Whether the log, ending at `end`, is in the state that a clean close leaves: its file has
    /// the exact length and is durable, and its mark and index are stored. This also holds for a
    /// log that was opened and never appended to.
    pub(super) fn is_in_closed_state(&self, end: Mark) -> bool {
        let appender = self.appender.borrow();
        appender.allocated_bytes() == end.position
            && appender.durable() == end
            && self.files.checkpoints.stored_mark() == end
            && !self.view.index.borrow().is_unsaved()
    }

    /// Opens and locks the active segment's file again.
    pub(super) async fn open_active(self: &Rc<Self>) -> Result<FileOf<P>, IoError> {
        let active = self.view.segments.borrow().active();
        let file = self.files.dir.lock_segment(active, self.config.enforce_fsync).await?;
        self.verify_active_file(Lookup::Found(file.id()))?;
        Ok(file)
    }

    /// Registers the active segment's `file`, which recovery opened, with the shard's open-file
    /// limit.
    pub(super) fn register_active_file(self: &Rc<Self>, file: Rc<FileOf<P>>) {
        let active_files = self.shared.active_files();
        self.set_active_file(file, active_files.force_permit());
        active_files.park_surplus();
    }

    /// Stores `file` as the active segment's handle, together with its open-file `permit`.
    pub(super) fn set_active_file(self: &Rc<Self>, file: Rc<FileOf<P>>, permit: HandlePermit) {
        *self.file.borrow_mut() = Some(ActiveFile { file, permit });
        let holder: Weak<Self> = Rc::downgrade(self);
        self.shared.active_files().register_holder(holder);
    }

    /// Writes buffered data now, so that a partition waiting for a file handle does not also wait
    /// for this partition's `flush_after`.
    fn flush_before_parking(self: &Rc<Self>) {
        if self.update_appender(|appender| appender.expedite_flush()) {
            self.spawn_driver();
        }
    }

    /// If another partition is waiting for a file handle and this one has become idle, schedules a
    /// scan that closes idle partitions' files. The scan runs after the current task has finished.
    pub(super) fn schedule_parking_scan(self: &Rc<Self>) {
        let active_files = self.shared.active_files();
        if !active_files.needs_parking()
            || (self.journal_link.is_some() && self.file.borrow().is_none())
        {
            return;
        }
        self.flush_before_parking();
        if !self.appender.borrow().is_idle() || !active_files.try_schedule_scan() {
            return;
        }
        let (active_files, spawn) = (Rc::clone(active_files), self.shared.platform().spawn());
        let yielded = spawn.yield_now();
        spawn.spawn(async move {
            yielded.await;
            active_files.run_scan();
        });
    }
}
