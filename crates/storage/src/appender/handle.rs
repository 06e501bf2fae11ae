//! The active file's handle may be given up while the appender rests, and is asked for again before
//! anything is stamped or synced.

use std::sync::Arc;

use corelog_io::{Disk, IoError};

use super::states::{Mode, RollEvent};
use super::{Action, Appender};
use crate::error::AppendError;

impl<D: Disk, A> Appender<D, A> {
    /// Asks for the handle, once.
    pub(super) fn open_file(&mut self) -> Option<Action<D::Bytes>> {
        if self.busy.opening || self.busy.parking {
            return None;
        }
        self.busy.opening = true;
        Some(Action::OpenFile)
    }

    /// True where nothing needs the handle until the next call comes.
    pub(crate) fn is_at_rest(&self) -> bool {
        let is_over = !self.lifecycle.is_open();
        // Room in the journal may depend on a drain that needs this handle.
        let awaits_journal = self.is_in(Mode::AwaitsRoom);
        // A drain or a roll that a fault has interrupted never ends.
        let is_under_way = self.fault.is_none() && (self.is_draining() || self.roll.blocks());
        (self.pending.is_empty() || awaits_journal)
            && self.waiting.is_empty()
            && !(is_over || is_under_way)
            && self.is_quiet()
    }

    /// The handle is given up, until [`Appender::parked`]. False where it is needed.
    pub(crate) fn begin_parking(&mut self) -> bool {
        if !self.is_at_rest() {
            return false;
        }
        self.busy.parking = true;
        true
    }

    /// Others wait for the handle: bytes that only wait for `flush_after` go now. True where that is
    /// news.
    pub(crate) fn hasten(&mut self) -> bool {
        self.tail.is_dirty() && !std::mem::replace(&mut self.flush_now, true)
    }

    /// The file is closed, and may be opened again. The queues go with it: else every partition would
    /// keep what its longest burst has needed, however many partitions there are.
    pub(crate) fn parked(&mut self) {
        self.end_step(|busy| &mut busy.parking);
        self.pending.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.ready.shrink_to_fit();
        self.waiting.shrink();
        self.writes.shrink();
        self.tail.shrink();
        self.journaling.iter_mut().for_each(|journaling| journaling.waiting.shrink());
    }

    /// The file is open again.
    pub(crate) fn file_opened(&mut self) {
        self.end_step(|busy| &mut busy.opening);
    }

    /// The file could not be opened again. Whoever needed it is answered; the next one tries anew.
    pub(crate) fn no_file(&mut self, error: Arc<IoError>) {
        self.end_step(|busy| &mut busy.opening);
        self.roll.apply(RollEvent::NoFile);
        let error = AppendError::NoFile(error);
        // Only a flush can wait for a sync without having kept the handle.
        self.waiting.refuse_above(0, &error, &mut self.ready);
        self.refuse_next(error);
    }
}
