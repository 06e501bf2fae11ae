//! Detects that a running journal's file was removed, moved or replaced.

use std::path::PathBuf;
use std::rc::Rc;

use corelog_io::{Disk, Platform};

use super::Journal;
use super::file::JournalFile;

impl<P: Platform> Journal<P> {
    /// Checks that the journal file is still at its path. If it is not, its batches are drained,
    /// and [`Partition::check_files`](crate::Partition::check_files) stops the appends.
    /// Cancel-safe.
    pub async fn check_file(&self) {
        // The file is not held during the lookup, so that a close can release it.
        let Some(path) = self.file_if_running().map(|file| file.path.clone()) else { return };
        let found = self.core.shared.platform().disk().look_up(vec![path]).await.pop();
        let Some(file) = self.file_if_running() else { return };
        let Some(is_removed) = found.and_then(|it| it.is_removed(file.id())) else { return };
        file.is_removed.set(is_removed);
        if is_removed {
            self.core.state.borrow_mut().request_drain_of_all_backlogs();
            self.core.run_steps();
        }
    }

    /// The journal's path, if the last check did not find its file there.
    pub(crate) fn path_if_removed(&self) -> Option<PathBuf> {
        let file = self.core.file.borrow();
        file.as_ref().filter(|file| file.is_removed.get()).map(|file| file.path.clone())
    }

    /// Returns the file only while the journal is running. Before that, its owner may remove the
    /// file and create another.
    fn file_if_running(&self) -> Option<Rc<JournalFile<P>>> {
        self.core.file.borrow().clone().filter(|_| self.core.state.borrow().is_running())
    }
}
