//! After a fault: the old life ends, and recovery runs in place.
//!
//! Why this is a recovery and not a flag that is taken back: after a failed write nobody knows which
//! blocks hold what; after a failed sync what can be read need not be what a power cut leaves. So
//! everything above the durable mark is read, verified and written again (`recover/execute/rewrite`), and
//! what does not verify is cut. What was answered as `written` or `durable` is there afterwards.

use corelog_format::Mark;
use corelog_io::Platform;

use super::Partition;
use crate::batch::Answer;
use crate::condition::Condition;
use crate::error::{CloseError, OpenError, ReopenError};
use crate::recover::OpenReport;

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Ends the life of this partition, which had a fault, and begins a new one in the same place
    /// with the same configuration. The answer is a partition that takes appends; this one stays
    /// closed, whatever the answer is.
    ///
    /// First everything in flight ends, and only then files are closed and their locks let go:
    /// until then polls are served as before. A write that never comes back is waited for without
    /// end, as it might land in the new life. A caller that wants to know when that wait is over
    /// calls [`Partition::close`] first; this may be called behind it.
    ///
    /// Not cancel-safe: a dropped future leaves the partition closing or closed; open it again.
    ///
    /// # Errors
    /// See [`ReopenError`].
    pub async fn reopen(&self) -> Result<(Self, OpenReport), ReopenError> {
        if self.fault().is_none() {
            let is_closed = self.inner.view.status.holds(Condition::Closed);
            return Err(if is_closed { ReopenError::Closed } else { ReopenError::NotPoisoned });
        }
        // `Poisoned` is the expected result. While another close is in flight, the files are still locked.
        if matches!(self.close().await, Err(CloseError::Closed))
            && self.inner.close_promise.borrow().is_some()
        {
            return Err(ReopenError::Closed);
        }
        let synced = self.inner.appender.borrow().durable();
        self.open_successor(Some(synced)).await.map_err(ReopenError::Open)
    }

    /// Closes the partition so that its files can be changed and opened again.
    pub(super) async fn close_for_change(&self) -> Result<(), OpenError> {
        self.close().await.map_err(|error| match error {
            CloseError::Io(error) => error.into(),
            CloseError::Poisoned(fault) => fault.error.duplicate().into(),
            CloseError::Closed => OpenError::Locked { path: self.inner.view.location.dir.clone() },
        })
    }

    /// Opens this closed partition again, with the state that is not in its files.
    pub(super) async fn open_successor(
        &self,
        synced: Option<Mark>,
    ) -> Result<(Self, OpenReport), OpenError> {
        let inner = &self.inner;
        let (place, config) = (inner.view.location.as_ref().clone(), inner.config.as_ref().clone());
        if inner.view.status.holds(Condition::DirectoryLost) {
            return Box::pin(Self::open_lost(inner.shared.clone(), place, config)).await;
        }
        let journal = inner.journal_link.as_ref().map(|link| link.journal.clone());
        let (partition, report) =
            Self::open_with(inner.shared.clone(), journal, place, config, synced).await?;
        let new = &partition.inner;
        if let Some((new, old)) = new.tiering.as_ref().zip(inner.tiering.as_ref()) {
            new.inherit(old);
        }
        // No flush succeeds on a read-only file system, so a backup takes everything that polls serve.
        let serves_unsynced = !new.config.enforce_fsync
            && partition.fault().is_some_and(|it| it.error.is_read_only());
        new.is_durable_end_unknown
            .update(|it| it && (serves_unsynced || inner.is_durable_end_unknown.get()));
        partition.set_policy(inner.policy.get());
        new.view.visible.set(inner.view.visible.get());
        new.view.visible_start.set(inner.view.visible_start.get());
        new.files.pin.replace(inner.files.pin.borrow().clone());
        if let Some(repairer) = inner.repairer.get() {
            partition.set_repair_source(repairer.source.borrow().clone());
        }
        Ok((partition, report))
    }
}
