//! An idle appender's file may be closed to save file descriptors. It is reopened before the next
//! batch is appended to it, and before the next sync.

use std::sync::Arc;

use corelog_io::{Disk, IoError};

use super::states::{JournalMode, RollEvent};
use super::{Action, Appender};
use crate::error::AppendError;

impl<D: Disk, A> Appender<D, A> {
    /// Requests that the file be reopened, unless it is already being opened or closed.
    pub(super) fn request_file_reopen(&mut self) -> Option<Action<D::Bytes>> {
        if self.in_flight.opening_file || self.in_flight.closing_idle_file {
            return None;
        }
        self.in_flight.opening_file = true;
        Some(Action::OpenFile)
    }

    /// Whether the appender can do without its file handle until the next request arrives.
    pub(crate) fn is_idle(&self) -> bool {
        let is_closing = !self.lifecycle.is_open();
        // A partition that waits for journal space counts as idle. The number of open files is
        // limited, so the drain that would free the space may have to wait until this file is
        // closed.
        let awaits_journal = self.is_in_mode(JournalMode::AwaitsSpace);
        // A drain or a roll that a fault has interrupted never ends, so it must not keep the file
        // open.
        let is_in_progress =
            self.fault.is_none() && (self.is_draining() || self.roll.blocks_appends());
        (self.pending_requests.is_empty() || awaits_journal)
            && self.waiters.is_empty()
            && !(is_closing || is_in_progress)
            && self.is_quiescent()
    }

    /// Records that the idle file is being closed, until [`Appender::on_idle_file_closed`] is
    /// called. Returns false if the handle is still needed.
    pub(crate) fn begin_closing_file_if_idle(&mut self) -> bool {
        if !self.is_idle() {
            return false;
        }
        self.in_flight.closing_idle_file = true;
        true
    }

    /// Requests that buffered bytes are written without waiting for `flush_after`, because other
    /// partitions wait for a file handle. Returns whether this changed anything.
    pub(crate) fn try_expedite_flush(&mut self) -> bool {
        self.tail.is_dirty() && !std::mem::replace(&mut self.is_flush_due, true)
    }

    /// Records that the file is closed and may be reopened. The queues are shrunk too. Otherwise
    /// each of many partitions would keep the memory that its longest burst needed.
    pub(crate) fn on_idle_file_closed(&mut self) {
        self.mark_operation_finished(|in_flight| &mut in_flight.closing_idle_file);
        self.pending_requests.shrink_to_fit();
        self.unwritten_batch_ends.shrink_to_fit();
        self.ready_responses.shrink_to_fit();
        self.waiters.shrink();
        self.writes.shrink();
        self.tail.shrink();
        self.journaling.iter_mut().for_each(|journaling| journaling.waiters.shrink());
    }

    /// Records that the file was reopened.
    pub(crate) fn on_file_opened(&mut self) {
        self.mark_operation_finished(|in_flight| &mut in_flight.opening_file);
    }

    /// Handles a failure to reopen the file. The requests that needed it are refused, and the next
    /// request tries again.
    pub(crate) fn on_open_failed(&mut self, error: Arc<IoError>) {
        self.mark_operation_finished(|in_flight| &mut in_flight.opening_file);
        self.roll.apply(RollEvent::FileOpenFailed);
        let error = AppendError::NoFile(error);
        // Only a flush can be waiting for a sync while the file is closed.
        self.waiters.fail_durable_waiters_above(0, &error, &mut self.ready_responses);
        self.refuse_next_batch(error);
    }
}
