//! The active file's handle may be given up while the appender rests, and is asked for again before
//! anything is stamped or synced.

use std::sync::Arc;

use corelog_io::{Disk, IoError};

use super::states::{JournalMode, RollEvent};
use super::{Action, Appender};
use crate::error::AppendError;

impl<D: Disk, A> Appender<D, A> {
    /// Asks for the handle, once.
    pub(super) fn open_file(&mut self) -> Option<Action<D::Bytes>> {
        if self.in_flight.opening || self.in_flight.closing_idle_file {
            return None;
        }
        self.in_flight.opening = true;
        Some(Action::OpenFile)
    }

    /// True where nothing needs the handle until the next call comes.
    pub(crate) fn is_idle(&self) -> bool {
        let is_closing = !self.lifecycle.is_open();
        // Room in the journal may depend on a drain that needs this handle.
        let awaits_journal = self.is_in_mode(JournalMode::AwaitsSpace);
        // A drain or a roll that a fault has interrupted never ends.
        let is_in_progress =
            self.fault.is_none() && (self.is_draining() || self.roll.blocks_appends());
        (self.pending.is_empty() || awaits_journal)
            && self.waiters.is_empty()
            && !(is_closing || is_in_progress)
            && self.is_quiescent()
    }

    /// The handle is given up, until [`Appender::parked`]. False where it is needed.
    pub(crate) fn begin_parking(&mut self) -> bool {
        if !self.is_idle() {
            return false;
        }
        self.in_flight.closing_idle_file = true;
        true
    }

    /// Others wait for the handle: bytes that only wait for `flush_after` go now. True where that is
    /// news.
    pub(crate) fn expedite_flush(&mut self) -> bool {
        self.tail.is_dirty() && !std::mem::replace(&mut self.flush_now, true)
    }

    /// The file is closed, and may be opened again. The queues go with it: else every partition would
    /// keep what its longest burst has needed, however many partitions there are.
    pub(crate) fn on_parked(&mut self) {
        self.end_step(|busy| &mut busy.closing_idle_file);
        self.pending.shrink_to_fit();
        self.unwritten_batch_ends.shrink_to_fit();
        self.ready_responses.shrink_to_fit();
        self.waiters.shrink();
        self.writes.shrink();
        self.tail.shrink();
        self.journaling.iter_mut().for_each(|journaling| journaling.waiters.shrink());
    }

    /// The file is open again.
    pub(crate) fn on_file_opened(&mut self) {
        self.end_step(|busy| &mut busy.opening);
    }

    /// The file could not be opened again. Whoever needed it is answered; the next one tries anew.
    pub(crate) fn on_open_failed(&mut self, error: Arc<IoError>) {
        self.end_step(|busy| &mut busy.opening);
        self.roll.apply(RollEvent::OpenFailed);
        let error = AppendError::NoFile(error);
        // Only a flush can wait for a sync without having kept the handle.
        self.waiters.refuse_above(0, &error, &mut self.ready_responses);
        self.refuse_next_batch(error);
    }
}
