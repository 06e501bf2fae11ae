//! Reopens a poisoned partition: closes it, and runs recovery in the same directory.
//!
//! Clearing the poisoned flag would not be enough. After a failed write, the contents of the blocks
//! are unknown. After a failed sync, data that can be read may not survive a power cut. So
//! everything above the durable mark is read, verified and written again
//! (`recover/execute/rewrite`), and data that does not verify is truncated. Batches that were
//! acknowledged as `written` or `durable` are preserved.

use std::sync::Arc;

use corelog_format::{Mark, OffsetEntry};
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::Partition;
use super::control::PartitionControl;
use super::removal_detection::FilesInPlace;
use crate::batch::AppendResponder;
use crate::condition::Condition;
use crate::error::{CloseError, Fault, OpenError, ReopenError};
use crate::recover::OpenReport;

/// What an earlier instance of the partition in this process knew, and its files may not show.
#[derive(Default)]
pub(super) struct Predecessor {
    /// How far a poisoned instance had synced the segments.
    pub(super) synced_end: Option<Mark>,
    /// Its consumer offsets, if it knew them all.
    pub(super) consumer_offsets: Option<Vec<OffsetEntry>>,
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Closes this poisoned partition, and opens a new instance in the same directory with the same
    /// configuration. The returned partition accepts appends. This instance stays closed, whatever
    /// the result.
    ///
    /// All I/O in flight completes before the files are closed and unlocked, and polls are served
    /// until then. There is no timeout for a write that hangs, because it could otherwise land in
    /// the new instance's files. To find out when that wait is over, call [`Partition::close`]
    /// first, and then this method.
    ///
    /// Not cancel-safe: a dropped future leaves the partition closing or closed, and it must be
    /// opened again.
    ///
    /// # Errors
    /// See [`ReopenError`].
    pub async fn reopen(&self) -> Result<(Self, OpenReport), ReopenError> {
        if self.fault().is_none() {
            let is_closed = self.inner.view.status.has_condition(Condition::Closed);
            return Err(if is_closed { ReopenError::Closed } else { ReopenError::NotPoisoned });
        }
        // A close of a poisoned partition normally returns `Poisoned`. If another close is still in
        // flight instead, the files are still locked.
        if matches!(self.close().await, Err(CloseError::Closed))
            && self.inner.close_promise.borrow().is_some()
        {
            return Err(ReopenError::Closed);
        }
        let synced = self.inner.appender.borrow().durable_end();
        let in_place = self.inner.prove_files_in_place().await;
        let in_place = in_place.map_err(|error| ReopenError::Open(error.into()))?;
        boxed(self.open_new_instance(in_place, Some(synced))).await.map_err(ReopenError::Open)
    }

    /// The fault of this partition, if a reopen may drop appends that were acknowledged. A replica
    /// gets those again from its log or its peers.
    pub fn fault_that_loses_appends(&self) -> Option<Arc<Fault>> {
        let marks = self.watermarks();
        let may_lose = self.inner.has_early_acks.get() && !self.inner.shared.has_replicas();
        self.fault().filter(|_| may_lose && marks.written() < marks.appended())
    }

    /// Closes the partition so that its files can be changed and opened again.
    pub(super) async fn close_to_modify_files(&self) -> Result<(), OpenError> {
        self.close().await.map_err(|error| match error {
            CloseError::Io(error) => error.into(),
            CloseError::Poisoned(fault) => fault.error.duplicate().into(),
            CloseError::Closed => OpenError::Locked { path: self.inner.view.location.dir.clone() },
        })
    }

    /// Opens a new instance of this closed partition, and copies over the state that is not stored
    /// in its files.
    pub(super) async fn open_new_instance(
        &self,
        _: FilesInPlace,
        synced_end: Option<Mark>,
    ) -> Result<(Self, OpenReport), OpenError> {
        let inner = &self.inner;
        let location = inner.view.location.as_ref().clone();
        let config = inner.config.as_ref().clone();
        if inner.view.status.has_condition(Condition::DirectoryLost) {
            return boxed(Self::open_lost(inner.shared.clone(), location, config)).await;
        }
        let journal = inner.journal_link.as_ref().map(|link| link.journal.clone());
        let (partition, report) = boxed(Self::open_with_optional_journal(
            inner.shared.clone(),
            journal,
            location,
            config,
            Predecessor { synced_end, consumer_offsets: inner.consumer_offset_entries() },
        ))
        .await?;
        let new = &partition.inner;
        if let Some((new, old)) = new.tiering.as_ref().zip(inner.tiering.as_ref()) {
            new.inherit_bucket_state(old);
        }
        // On a read-only file system, recovery cannot sync the log, but polls still serve the
        // unsynced batches of the weaker levels. Keep `is_durable_end_unknown` set in that case,
        // because it makes a backup include the unsynced part too.
        let serves_unsynced = !new.config.enforce_fsync
            && partition.fault().is_some_and(|it| it.error.is_read_only());
        new.is_durable_end_unknown
            .update(|it| it && (serves_unsynced || inner.is_durable_end_unknown.get()));
        new.update_appender(|appender| appender.inherit_hidden_batches(&inner.appender.borrow()));
        partition.set_policy(inner.policy.get());
        new.consumer_offsets.inherit_groups(&inner.consumer_offsets);
        new.view.visible_end_limit.set(inner.view.visible_end_limit.get());
        // A stored start is not carried over: recovery has read it, and lowered it if the log was cut.
        new.view.unstored_start.set(inner.view.unstored_start.get());
        new.files.raise_visible_start(inner.view.unstored_start.get());
        new.files.snapshot_pin.replace(inner.files.snapshot_pin.borrow().clone());
        if let Some(repairer) = inner.repairer.get() {
            partition.set_repair_source(repairer.source.borrow().clone());
        }
        partition.delete_hidden_segments_in_background();
        Ok((partition, report))
    }
}
