//! Detects that the files which receive a partition's appends were removed, moved or replaced.
//!
//! Writes to such a file still succeed, but the next recovery would not find them. An open partition
//! never renames or removes its active segment, so that path must always refer to the same file. The
//! lookup also covers every directory above it.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_io::{Disk, IoError, IoOp, Lookup, Platform};

use super::control::PartitionControl;
use super::{Inner, Partition};
use crate::batch::AppendResponder;
use crate::condition::Condition;
use crate::notice::Notice;

/// Proof that a partition's files were still at their paths. Opening it again requires one, because
/// recovery would treat whatever is at those paths as the log.
#[derive(Debug)]
pub(super) struct FilesInPlace(());

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Sets or clears [`Condition::FilesRemoved`] for `partitions`, which should share a
    /// [device](Self::device), with one request to the disk. It also applies the last result of
    /// [`Journal::check_file`](crate::Journal::check_file). Cancel-safe.
    pub async fn check_files(partitions: &[Self]) {
        let (watched, paths): (Vec<_>, Vec<_>) = partitions
            .iter()
            .filter_map(|it| {
                Some((
                    (&it.inner, it.inner.active_segment_base_offset()),
                    it.inner.path_to_check_for_removal()?,
                ))
            })
            .unzip();
        let Some((first, _)) = watched.first() else { return };
        let found = first.shared.platform().disk().look_up(paths).await;
        for ((inner, segment), found) in watched.into_iter().zip(found) {
            // Ignore the result if the segment was sealed during the lookup, because its file may
            // then have been legitimately deleted, evicted or replaced by a repair.
            if inner.active_segment_base_offset() == segment {
                inner.update_removed_condition(found);
            }
        }
    }

    /// Whether the partition is in the condition [`Condition::FilesRemoved`].
    pub fn has_removed_files(&self) -> bool {
        self.inner.view.status.has_condition(Condition::FilesRemoved)
    }

    /// The [device](corelog_io::File::device) of its files, if that is known.
    pub fn device(&self) -> Option<u64> {
        self.inner.device_id
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    fn active_segment_base_offset(&self) -> u64 {
        self.view.segments.borrow().active_base_offset()
    }

    /// Returns the path that must exist, if any. A failed recovery may not have created an empty
    /// active segment, or the directory of an empty log.
    fn path_to_check_for_removal(&self) -> Option<PathBuf> {
        let end = self.appender.borrow().written_end();
        if self.view.status.has_condition(Condition::DirectoryLost) {
            None
        } else if self.device_id.is_some() || end.position > 0 {
            Some(self.view.log_path(self.active_segment_base_offset()))
        } else {
            (end.next_offset > 0).then(|| self.view.location.dir.clone())
        }
    }

    /// Fails if the active segment's file is no longer at its path. After a roll or a recovery, no
    /// check would detect that.
    pub(super) async fn prove_files_in_place(self: &Rc<Self>) -> Result<FilesInPlace, IoError> {
        let paths = Vec::from_iter(self.path_to_check_for_removal());
        let found = self.shared.platform().disk().look_up(paths).await;
        found.into_iter().try_for_each(|found| self.check_active_file_not_removed(found))?;
        Ok(FilesInPlace(()))
    }

    /// Fails if `found`, the result of looking up the active segment's path, is not that segment's
    /// file.
    pub(super) fn check_active_file_not_removed(
        self: &Rc<Self>,
        found: Lookup,
    ) -> Result<(), IoError> {
        if found.is_removed(self.active_file_id.get()) != Some(true) {
            return Ok(());
        }
        self.update_removed_condition(found);
        let path = self.view.log_path(self.active_segment_base_offset());
        Err(IoError::other(IoOp::Open, path, Condition::FilesRemoved))
    }

    fn update_removed_condition(self: &Rc<Self>, found: Lookup) {
        let journal = self.journal_link.as_ref().and_then(|link| link.journal.path_if_removed());
        match (found.is_removed(self.active_file_id.get()), journal) {
            (Some(true), _) => {
                self.set_removed_condition(self.path_to_check_for_removal().as_deref())
            }
            (None, None) => {}
            (_, journal) => self.set_removed_condition(journal.as_deref()),
        }
    }

    fn set_removed_condition(self: &Rc<Self>, path: Option<&Path>) {
        let status = &self.view.status;
        let is_removed = path.is_some();
        // Ignore a closed partition: a deletion, purge or truncation closes it first, and then
        // removes files on purpose.
        if status.has_condition(Condition::Closed)
            || status.has_condition(Condition::FilesRemoved) == is_removed
        {
            return;
        }
        self.shared.notify_observer(&path.map_or(Notice::FilesReturned, Notice::FilesRemoved));
        Rc::clone(self).set_conditions(&[(Condition::FilesRemoved, is_removed)]);
        if !is_removed {
            self.tiering.iter().for_each(|tiering| tiering.schedule_due_jobs());
            self.repairer.get().into_iter().for_each(|repairer| repairer.resume());
        }
    }
}
