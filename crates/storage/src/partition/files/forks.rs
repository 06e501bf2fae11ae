//! The offsets at which an open log has left the history of its other copies.

use std::rc::Rc;

use corelog_format::tier::Fork;
use corelog_io::{IoError, Platform};

use crate::batch::Answer;
use crate::partition::Inner;

impl<P: Platform, A: Answer> Inner<P, A> {
    pub(in crate::partition) fn forks(&self) -> Vec<Fork> {
        self.repairs.get().map(|repairs| repairs.forks.borrow().clone()).unwrap_or_default()
    }

    /// Adds a fork that has its file.
    pub(in crate::partition) fn add_fork(&self, fork: Fork) {
        self.repairs().forks.borrow_mut().push(fork);
    }

    /// Stores `fork` durably, unless a stored one implies it.
    pub(in crate::partition) async fn record_fork(
        self: &Rc<Self>,
        fork: Fork,
    ) -> Result<(), IoError> {
        if !self
            .forks()
            .iter()
            .any(|known| known.offset <= fork.offset && known.epoch >= fork.epoch)
        {
            self.dir.record(&fork.file_name()).await?;
            self.add_fork(fork);
        }
        Ok(())
    }

    /// Removes the forks that exclude one of this log's own published segments, as after the right files
    /// were put back.
    pub(in crate::partition) async fn forget_disproved_forks(&self) {
        let Some(remote) = &self.view.remote else { return };
        for fork in self.forks() {
            let first = remote.known.borrow().from(fork.offset).first().copied();
            if first.is_some_and(|first| fork.excludes(first.end, first.last_timestamp))
                && let Some(_marker) = self.marks.take().await
                && self.dir.remove(&fork.file_name()).await.is_ok()
            {
                self.repairs().forks.borrow_mut().retain(|known| *known != fork);
            }
        }
    }
}
