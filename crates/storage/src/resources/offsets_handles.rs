//! Keeps the handles of the consumer offsets files that were written last.
//!
//! The runtime relies on O_DSYNC only for blocks that the same handle has written and synced. A commit
//! through a new handle therefore costs a write and a sync, and one through a kept handle a single write.

use corelog_io::{File, IoError, Platform};

use super::{FileOf, PartitionResources};

/// A shard keeps one such handle for this many of [`SharedLimits::open_files`](crate::SharedLimits).
const READ_HANDLES_PER_OFFSETS_HANDLE: usize = 16;

impl<P: Platform> PartitionResources<P> {
    /// Returns the partition's kept handle if it refers to the same file as `opened`, which was just
    /// opened by its path, and otherwise `opened`.
    pub(crate) async fn prefer_kept_offsets_handle(
        &self,
        opened: FileOf<P>,
    ) -> Result<FileOf<P>, IoError> {
        let kept = self.take_offsets_handle().filter(|kept| kept.id() == opened.id());
        match kept {
            Some(kept) => opened.close().await.map(|()| kept),
            None => Ok(opened),
        }
    }

    /// Keeps `file` after a successful write, in place of the shard's oldest handle if necessary.
    pub(crate) async fn keep_offsets_handle(&self, file: FileOf<P>) -> Result<(), IoError> {
        let handles_max = self.shared.limits().open_files / READ_HANDLES_PER_OFFSETS_HANDLE;
        if file.id().is_none() || !self.may_cache(u64::MAX) {
            return file.close().await;
        }
        let surplus = {
            let mut handles = self.shared.inner.offsets_handles.borrow_mut();
            handles.push_back((self.instance_id, file));
            (handles.len() > handles_max).then(|| handles.pop_front()).flatten()
        };
        if let Some((_, surplus)) = surplus {
            // Its writes were durable when they returned, so an error loses nothing.
            let _ = surplus.close().await;
        }
        Ok(())
    }

    pub(super) fn take_offsets_handle(&self) -> Option<FileOf<P>> {
        let mut handles = self.shared.inner.offsets_handles.borrow_mut();
        let index = handles.iter().position(|(instance, _)| *instance == self.instance_id)?;
        handles.remove(index).map(|(_, file)| file)
    }
}
