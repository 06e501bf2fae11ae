//! Stores forks. A fork is an offset from which offsets were assigned a second time, so that the
//! log may differ from its other copies.

use corelog_format::tier::Fork;
use corelog_io::task::boxed;
use corelog_io::{IoError, Platform};

use super::LogFiles;

impl<P: Platform> LogFiles<P> {
    pub(crate) fn history_forks(&self) -> Vec<Fork> {
        self.history_forks.borrow().clone()
    }

    /// Durably records `fork`, a point from which offsets were assigned a second time. Does nothing
    /// if a stored fork already covers it, with an offset at least as low and a time at least as
    /// late.
    pub(crate) async fn record_history_fork(&self, fork: Fork) -> Result<(), IoError> {
        let implies = |known: &Fork| known.offset <= fork.offset && known.epoch >= fork.epoch;
        if !self.history_forks().iter().any(implies) {
            boxed(self.dir.create_marker_file(&fork.file_name())).await?;
            self.history_forks.borrow_mut().push(fork);
        }
        Ok(())
    }

    /// Removes each recorded fork according to which one of this log's own published segments would
    /// belong to another history. Such a record is obsolete, because an operator has put the
    /// correct files back.
    pub(crate) async fn remove_obsolete_history_forks(&self) {
        let Some(remote) = &self.remote else { return };
        for fork in self.history_forks() {
            let first = remote.manifest.borrow().from(fork.offset).first().copied();
            if first.is_some_and(|first| fork.excludes_segment(&first))
                && let Some(_manifest_lock) = self.checkpoints.lock_manifest().await
                && self.dir.remove(&fork.file_name()).await.is_ok()
            {
                self.history_forks.borrow_mut().retain(|known| *known != fork);
            }
        }
    }
}
